//! Loads encryption keys and bearer tokens from the environment or from files.
//!
//! A secret file is rejected if it is group-writable or accessible to other users. Errors give the
//! line number and never the contents.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use weft::Key;
use weft::text::{self, TextError};
use weft_proto::id::Label;
use weft_proto::key::Keyring;
use zeroize::Zeroizing;

use super::error::ConfigError;
use super::path::expand_home;
use super::schema::Sourced;

/// Size limit of a secret file. It fits several keys with comments; a larger file is a mistake.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A string that is redacted in `Debug` output and zeroized on drop.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(Zeroizing<String>);

impl Secret {
    pub(crate) fn new(text: &str) -> Self {
        Self(Zeroizing::new(text::trim(text).to_owned()))
    }

    /// Reads and decodes text. Input of more than `bytes_max` bytes is refused, not truncated.
    pub(crate) fn read(reader: impl Read, bytes_max: u64) -> Result<Self, String> {
        match text::read_to_string(reader, bytes_max) {
            Ok(text) => Ok(Self(Zeroizing::new(text))),
            Err(TextError::Io(error)) => Err(format!("cannot read: {error}")),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The source of a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SecretConfig {
    None,
    /// The value of an environment variable.
    Inline(Secret),
    /// A file that is read at startup.
    File(PathBuf),
}

impl Sourced<SecretConfig> {
    /// Reads the secret and parses it with `parse`. Returns `None` if it is not configured.
    pub(crate) fn read<T>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let origin = self.origin.clone();
        match &self.value {
            SecretConfig::None => Ok(None),
            SecretConfig::Inline(secret) => parse(secret.text())
                .map(Some)
                .map_err(|problem| ConfigError::BadValue { origin, problem }),
            SecretConfig::File(path) => {
                let parsed = read_secret(path).and_then(|secret| parse(secret.text()));
                parsed.map(Some).map_err(|problem| ConfigError::BadValue {
                    origin,
                    problem: format!("{}: {problem}", secret_file_name(path)),
                })
            }
        }
    }
}

/// Reads the mesh keys. The first one encrypts outgoing packets. Returns an empty list if
/// encryption is not configured.
pub(crate) fn read_keys(secret: &Sourced<SecretConfig>) -> Result<Vec<Key>, ConfigError> {
    let parse_keyring = |text: &str| {
        let keys = parse_keys(text)?;
        // Rejects duplicate keys and too many keys.
        Keyring::new(keys.clone()).map_err(|error| error.to_string())?;
        Ok(keys)
    };
    Ok(secret.read(parse_keyring)?.unwrap_or_default())
}

/// Parses one key per line, skipping blank lines and `#` comments.
pub(crate) fn parse_keys(text: &str) -> Result<Vec<Key>, String> {
    let keys = text::entries(text).map(|(line, key)| parse_key(line, key));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    if keys.is_empty() {
        return Err("contains no key; generate one with `weft keys new`".to_owned());
    }
    Ok(keys)
}

fn parse_key(line: usize, text: &str) -> Result<Key, String> {
    text.parse()
        .map_err(|error| format!("line {line}: {error}; generate a key with `weft keys new`"))
}

/// Encryption keys for links to other regions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkKeys {
    /// The key for links that have no entry in `by_region`.
    fallback: Option<Key>,
    by_region: BTreeMap<String, Key>,
}

impl LinkKeys {
    /// Parses lines of the form `KEY` or `REGION KEY`, skipping blank lines and `#` comments.
    fn parse(text: &str) -> Result<Self, String> {
        let mut keys = Self::default();
        for (line, entry) in text::entries(text) {
            let (region, key) = match entry.split_once(char::is_whitespace) {
                Some((region, key)) => (Some(region), key),
                None => (None, entry),
            };
            if region.is_some_and(|region| Label::new(region).is_err()) {
                return Err(format!("line {line}: invalid region name; use REGION KEY, or KEY"));
            }
            let key = parse_key(line, key)?;
            let previous = match region {
                Some(region) => keys.by_region.insert(region.to_owned(), key),
                None => keys.fallback.replace(key),
            };
            if previous.is_some() {
                return Err(format!("line {line}: duplicate key entry for the same links"));
            }
        }
        Ok(keys)
    }

    pub(crate) fn get(&self, region: &str) -> Option<&Key> {
        self.by_region.get(region).or(self.fallback.as_ref())
    }
}

/// Reads the link keys, and checks that every link has one. Falls back to the mesh key if no link
/// keys are configured.
pub(crate) fn read_link_keys(
    secret: &Sourced<SecretConfig>,
    links: &[String],
    mesh_key: Option<&Key>,
) -> Result<LinkKeys, ConfigError> {
    let read = secret.read(LinkKeys::parse)?;
    let keys =
        read.unwrap_or_else(|| LinkKeys { fallback: mesh_key.cloned(), ..LinkKeys::default() });
    let regions = links.iter().map(|link| link.split('=').next().unwrap_or_default());
    if let Some(region) = regions.into_iter().find(|region| keys.get(region).is_none()) {
        let problem = format!("no key for the link to {region:?}: add one to the link key file");
        return Err(ConfigError::BadValue { origin: secret.origin.clone(), problem });
    }
    Ok(keys)
}

/// Detects an entry such as `US KEY` or `us: KEY`, which leaves the link to `us` on the default
/// key.
pub(super) fn link_key_warning(secret: &Sourced<SecretConfig>, links: &[String]) -> Option<String> {
    let keys = secret.read(LinkKeys::parse).ok()??;
    let normalize =
        |name: &str| name.trim_matches(|c: char| c.is_ascii_punctuation()).to_lowercase();
    let regions = links.iter().filter_map(|link| link.split('=').next());
    regions.filter(|region| !keys.by_region.contains_key(*region)).find_map(|region| {
        let entry = keys.by_region.keys().find(|entry| normalize(entry) == normalize(region))?;
        let origin = &secret.origin;
        Some(format!("{origin}: the key for {entry:?} is not used; did you mean {region:?}?"))
    })
}

/// Names a secret file in a message, unless the name may be the secret itself, given by mistake.
pub(crate) fn secret_file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // File names of this length usually consist of words, and generated secrets have digits.
    if text::may_be_secret(&name) && name.contains(|c: char| c.is_ascii_digit()) && !path.exists() {
        return "the file (name not shown, because it looks like a secret)".to_owned();
    }
    path.display().to_string()
}

/// Reads a file that only its owner, and optionally its group, may read.
pub(crate) fn read_secret(path: &Path) -> Result<Secret, String> {
    let file = weft::file::open(&expand_home(path)?).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => format!(
            "cannot read: {error}; run as the file's owner, or under systemd pass the file with \
             LoadCredential"
        ),
        _ => format!("cannot read: {error}"),
    })?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        let metadata = file.metadata().map_err(|error| format!("cannot read: {error}"))?;
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o027 != 0 {
            return Err(format!(
                "accessible to other users (mode {mode:03o}): run chmod 600 on it, and replace the \
                 secret if it may have been exposed"
            ));
        }
    }
    Secret::read(file, FILE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_keys_skips_comments_and_blank_lines() {
        let (a, b) = ("01".repeat(32), "02".repeat(32));
        let text = format!("# the mesh\n{a} # since May\n\n  {b}\n");
        let keys = parse_keys(&text).expect("two keys");
        assert_eq!(keys, [a.parse().expect("a key"), b.parse().expect("a key")]);
        assert!(parse_keys("# none\n").expect_err("empty").starts_with("contains no key"));
        let secret = format!("{a}\n{b}x\n");
        let error = parse_keys(&secret).expect_err("too long");
        assert!(error.starts_with("line 2: ") && !error.contains("02"), "{error}");
    }

    #[test]
    fn link_key_falls_back_to_the_default_entry() {
        let [a, b] = ["01", "02"].map(|byte| byte.repeat(32));
        let keys = LinkKeys::parse(&format!("{a}\nus  {b} # over the ocean\n")).expect("two keys");
        let key_for = |region| keys.get(region).cloned();
        assert_eq!((key_for("ap"), key_for("us")), (a.parse().ok(), b.parse().ok()));
        assert_eq!(LinkKeys::parse(&format!("us {a}")).expect("one key").get("ap"), None);
        let error = LinkKeys::parse(&format!("us {a}\nus {b}")).expect_err("duplicate entry");
        assert!(error.starts_with("line 2: ") && !error.contains("02"), "{error}");
    }

    #[test]
    fn oversized_secret_is_rejected_not_truncated() {
        assert_eq!(Secret::read(&b"1234"[..], 4), Ok(Secret::new("1234")));
        let error = Secret::read(&b"12345"[..], 4).expect_err("too long");
        assert_eq!(error, "exceeds the limit of 4 bytes");
    }

    #[cfg(unix)]
    #[test]
    fn secret_file_with_loose_permissions_is_rejected() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("key");
        std::fs::write(&path, "secret").expect("write file");
        for (mode, is_accepted) in [(0o600, true), (0o440, true), (0o644, false), (0o660, false)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))
                .expect("set permissions");
            assert_eq!(read_secret(&path).is_ok(), is_accepted, "mode {mode:o}");
        }
        assert!(read_secret(dir.path()).is_err() && read_secret(&dir.path().join("no")).is_err());
    }
}
