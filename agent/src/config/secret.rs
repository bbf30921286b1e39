//! Loads encryption keys and bearer tokens from the environment or from files.

use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) use weft::setting::secret::{Secret, parse_keys, read_secret, secret_file_name};
use weft::setting::secret::{parse_key, parse_keyring, read_keyring};
use weft::{Key, text};
use weft_proto::id::Label;

use super::error::ConfigError;
use super::schema::Sourced;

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
    match &secret.value {
        SecretConfig::File(path) => read_keyring(path)
            .map_err(|problem| ConfigError::BadValue { origin: secret.origin.clone(), problem }),
        _ => Ok(secret.read(parse_keyring)?.unwrap_or_default()),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
