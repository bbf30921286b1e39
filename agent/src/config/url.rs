//! URLs in settings, which may contain passwords and tokens.

use std::fmt;

use super::secret::Secret;

/// The options that are printed, in addition to the paths of files.
const PUBLIC_OPTIONS: [&str; 5] = ["insecure", "maxlen", "region", "sasl", "stream"];

/// A URL whose `Display` and `Debug` forms have only the scheme and the hosts.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SecretUrl(Secret);

impl SecretUrl {
    /// Checks only that `text` starts with a scheme. The error does not quote it.
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let url = Self(Secret::new(text));
        let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '+';
        match url.expose().split_once("://") {
            Some((scheme, _)) if !scheme.is_empty() && scheme.chars().all(is_valid) => Ok(url),
            _ => Err("invalid URL: it has no scheme; write it like redis://HOST:PORT".to_owned()),
        }
    }

    /// Returns the whole URL, including its secrets.
    pub(super) fn expose(&self) -> &str {
        self.0.text()
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.expose().contains('@')
    }

    pub(super) fn is_http(&self) -> bool {
        let scheme = self.expose().split("://").next().unwrap_or_default();
        ["http", "https"].iter().any(|http| scheme.eq_ignore_ascii_case(http))
    }

    /// Returns the whole URL if it has no place for a secret. That of an HTTP server can have one
    /// anywhere.
    pub(super) fn public(&self) -> Option<&str> {
        let query = self.expose().split_once('?').map_or("", |(_, query)| query);
        let mut names = query.split_terminator('&').filter_map(|option| option.split('=').next());
        let is_public = names.all(|name| name.ends_with("_file") || PUBLIC_OPTIONS.contains(&name));
        (is_public && !self.has_credentials() && !self.is_http()).then(|| self.expose())
    }
}

impl fmt::Display for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, rest) = self.expose().split_once("://").unwrap_or_default();
        // An `@` after a `?` can end a password or belong to an option, so neither side is safe.
        let is_ambiguous = rest.split_once('?').is_some_and(|(_, query)| query.contains('@'));
        // The path of an HTTP URL can have one too.
        let is_ambiguous = is_ambiguous || self.is_http() && rest.contains('@');
        let rest = if is_ambiguous { "..." } else { rest.rsplit('@').next().unwrap_or_default() };
        let rest = rest.replace(&format!("{scheme}://"), "");
        let hosts = rest.split(['/', '?', '#']).next().unwrap_or_default();
        write!(f, "{scheme}://{}", hosts.escape_debug())
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretUrl({self})")
    }
}

/// Returns the text after `://` if it has credentials or options, which errors must not repeat.
pub(crate) fn sensitive_part(text: &str) -> Option<&str> {
    text.split_once("://").map(|(_, rest)| rest).filter(|rest| rest.contains(['@', '?']))
}
