//! The users file, a subset of Redis' ACL file, and password authentication.

use std::collections::BTreeMap;
use std::fmt;

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

use super::categories::Categories;
use super::permissions::{Patterns, Permissions, Selector};

/// The user of connections that have not authenticated, and of `AUTH password`.
pub(crate) const DEFAULT_USER: &str = "default";

type PasswordHash = [u8; 32];

/// The users that may connect.
///
/// By default there is one unrestricted user, `default`, without a password.
#[derive(Clone)]
pub struct Users {
    by_name: BTreeMap<String, User>,
}

/// An error in a users file. Its text never quotes the file, since any word might be a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct UsersError(Problem);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("no user is enabled; add a line such as `user default on >PASSWORD ~* &* +@all`")]
    NoUsers,
    #[error("line {line}: {reason}")]
    Line { line: usize, reason: &'static str },
    #[error("line {line}, word {word}: {reason}")]
    Rule { line: usize, word: usize, reason: &'static str },
}

#[derive(Clone)]
struct User {
    is_enabled: bool,
    accepts_any_password: bool,
    passwords: Vec<PasswordHash>,
    permissions: Permissions,
}

impl Users {
    /// Parses a users file, which has one line per user in the syntax of Redis' ACL files.
    ///
    /// ```
    /// let users = weft_resp::Users::parse(
    ///     "# The web tier may not flush or reconfigure the cache.
    ///      user web on >s3cret ~session:* &* +@all -@dangerous",
    /// )?;
    /// assert!(users.requires_password());
    /// # Ok::<(), weft_resp::UsersError>(())
    /// ```
    ///
    /// A user starts disabled and without permissions. Rules apply from left to right:
    ///
    /// | Rules | Effect |
    /// |---|---|
    /// | `on`, `off` | Enable or disable the user |
    /// | `>password`, `#sha256` | Add a password, or its SHA-256 hash in hexadecimal |
    /// | `<password`, `!sha256` | Remove a password |
    /// | `nopass` | Accept any password |
    /// | `~pattern`, `allkeys` | Allow keys |
    /// | `&pattern`, `allchannels` | Allow pub/sub channels |
    /// | `+command`, `+command\|subcommand`, `+@category`, `allcommands` | Allow commands |
    /// | The same with `-`, `nocommands` | Deny commands |
    /// | `resetpass`, `resetkeys`, `resetchannels`, `reset` | Undo earlier rules |
    ///
    /// A `#` at the start of a line, or on its own, starts a comment. Unlike in Redis, the user
    /// `default` is disabled unless the file defines it.
    ///
    /// # Errors
    ///
    /// Fails if a line is invalid, or if no user is enabled.
    pub fn parse(text: &str) -> Result<Self, UsersError> {
        let mut by_name = BTreeMap::new();
        for (line, content) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let invalid = |reason| UsersError(Problem::Line { line, reason });
            let mut words = content.split_ascii_whitespace().take_while(|&word| word != "#");
            let name = match (words.next(), words.next()) {
                (None, _) => continue,
                (Some(first), _) if first.starts_with('#') => continue,
                (Some("user"), Some(name)) => name,
                _ if content.contains('\u{a0}') => {
                    return Err(invalid("contains a non-breaking space; use ordinary spaces"));
                }
                _ => return Err(invalid("expected `user NAME RULE...`, or `#` before a comment")),
            };
            if name.starts_with(['>', '#']) || name.contains(char::is_control) {
                return Err(invalid("invalid user name; write `user NAME on >PASSWORD ...`"));
            }
            let mut user = User::DISABLED;
            for (word, rule) in (3..).zip(words) {
                user.apply(rule)
                    .map_err(|reason| UsersError(Problem::Rule { line, word, reason }))?;
            }
            if user.is_enabled && !user.accepts_any_password && user.passwords.is_empty() {
                return Err(invalid(
                    "the user has no password; add `>PASSWORD`, `nopass` or `off`",
                ));
            }
            if by_name.insert(name.to_owned(), user).is_some() {
                return Err(invalid("the user is already defined; put all its rules on one line"));
            }
        }
        if !by_name.values().any(|user| user.is_enabled) {
            return Err(UsersError(Problem::NoUsers));
        }
        Ok(Self { by_name })
    }

    /// Returns whether every enabled user needs a password.
    pub fn requires_password(&self) -> bool {
        !self.by_name.values().any(User::is_open)
    }

    /// Returns the permissions of a connection that has not authenticated, if it has any.
    pub(crate) fn anonymous(&self) -> Option<&Permissions> {
        self.by_name.get(DEFAULT_USER).filter(|user| user.is_open()).map(|user| &user.permissions)
    }

    /// Returns the user's permissions if the password is correct. Hashes are compared in constant
    /// time, and the password is hashed even if the user does not exist.
    pub(crate) fn authenticate(&self, user: &[u8], password: &[u8]) -> Option<&Permissions> {
        let given = std::hint::black_box(hash(password));
        let user = self.by_name.get(std::str::from_utf8(user).ok()?)?;
        let matches =
            user.passwords.iter().fold(Choice::from(0), |any, known| any | known.ct_eq(&given));
        let is_accepted = user.is_enabled && (user.accepts_any_password || bool::from(matches));
        is_accepted.then_some(&user.permissions)
    }

    /// Returns the user, the command and the subcommand of each rule that names a command.
    pub(crate) fn named_commands(&self) -> impl Iterator<Item = (&str, &str, Option<&str>)> {
        self.by_name.iter().flat_map(|(name, user)| {
            user.permissions.named_commands().map(|(command, word)| (name.as_str(), command, word))
        })
    }

    /// Returns the names of all users, in order.
    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }
}

impl Default for Users {
    fn default() -> Self {
        let user = User {
            is_enabled: true,
            accepts_any_password: true,
            passwords: Vec::new(),
            permissions: Permissions::all(),
        };
        Self { by_name: BTreeMap::from([(DEFAULT_USER.to_owned(), user)]) }
    }
}

/// Shows only names: an unsalted hash is enough to recover a weak password.
impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

impl User {
    const DISABLED: Self = Self {
        is_enabled: false,
        accepts_any_password: false,
        passwords: Vec::new(),
        permissions: Permissions::none(),
    };

    fn is_open(&self) -> bool {
        self.is_enabled && self.accepts_any_password
    }

    fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_enabled = true,
            "off" => self.is_enabled = false,
            keyword @ ("nopass" | "resetpass") => {
                self.accepts_any_password = keyword == "nopass";
                self.passwords.clear();
            }
            "allkeys" => *self.permissions.keys_mut() = Patterns::All,
            "resetkeys" => *self.permissions.keys_mut() = Patterns::NONE,
            "allchannels" => *self.permissions.channels_mut() = Patterns::All,
            "resetchannels" => *self.permissions.channels_mut() = Patterns::NONE,
            "allcommands" | "+@all" => self.permissions.reset_commands(true),
            "nocommands" | "-@all" => self.permissions.reset_commands(false),
            "reset" => *self = Self::DISABLED,
            // ACL SAVE writes these. They concern only RESTORE, which is not supported.
            "sanitize-payload" | "skip-sanitize-payload" => {}
            _ => return self.apply_with_operand(rule),
        }
        Ok(())
    }

    fn apply_with_operand(&mut self, rule: &str) -> Result<(), &'static str> {
        match rule.split_at_checked(1).unwrap_or_default() {
            (">" | "<", "") => {
                return Err("the password is empty; write it directly after the sign");
            }
            ("~" | "&", "") => {
                return Err("the pattern is empty; write it directly after the sign");
            }
            (">", password) => self.add_password(hash(password.as_bytes())),
            ("#", digits) => self.add_password(parse_hash(digits)?),
            ("<", password) => self.remove_password(hash(password.as_bytes()))?,
            ("!", digits) => self.remove_password(parse_hash(digits)?)?,
            ("~", pattern) => self.permissions.keys_mut().add(pattern),
            ("&", pattern) => self.permissions.channels_mut().add(pattern),
            ("+", commands) => self.permissions.add_rule(true, parse_selector(commands)?),
            ("-", commands) => self.permissions.add_rule(false, parse_selector(commands)?),
            ("%", _) => {
                return Err(
                    "`%R~` and `%W~` are not supported; use `~PATTERN` with `+@read` or `+@write`",
                );
            }
            ("(", _) => return Err("selectors are not supported; define a separate user"),
            _ => {
                return Err(
                    "unknown rule; expected `on`, `off`, `>PASSWORD`, `#SHA256`, `nopass`, \
                            `~KEYS`, `&CHANNELS`, `+COMMAND`, `-COMMAND`, `+@CATEGORY` or `-@CATEGORY`",
                );
            }
        }
        Ok(())
    }

    fn add_password(&mut self, password: PasswordHash) {
        self.accepts_any_password = false;
        self.passwords.push(password);
    }

    fn remove_password(&mut self, password: PasswordHash) -> Result<(), &'static str> {
        if !self.passwords.contains(&password) {
            return Err("the user does not have the password to remove; delete this rule");
        }
        self.passwords.retain(|known| *known != password);
        Ok(())
    }
}

fn hash(password: &[u8]) -> PasswordHash {
    Sha256::digest(password).into()
}

fn parse_hash(digits: &str) -> Result<PasswordHash, &'static str> {
    hex::FromHex::from_hex(digits).map_err(|_| {
        "a password hash has 64 hexadecimal digits; use `printf %s PASSWORD | sha256sum`, or put a \
         space after `#` to start a comment"
    })
}

fn parse_selector(text: &str) -> Result<Selector, &'static str> {
    if let Some(name) = text.strip_prefix('@') {
        return Categories::from_name(name.as_bytes())
            .map(Selector::Category)
            .ok_or("unknown category; use one that ACL CAT lists, such as `@read` or `@write`");
    }
    let is_name = |name: &str| {
        !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    match text.split_once('|') {
        None if is_name(text) => Ok(Selector::Command(text.to_owned())),
        Some((command, word)) if is_name(command) && is_name(word) => {
            Ok(Selector::Subcommand(command.to_owned(), word.to_owned()))
        }
        _ => Err("invalid command name; expected `COMMAND`, `COMMAND|SUBCOMMAND` or `@CATEGORY`"),
    }
}
