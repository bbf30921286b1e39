//! Rereading the configuration of a running agent, and finding the settings that have changed.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;

use super::error::ConfigError;
use super::layer::Layer;
use super::path::expand_home;
use super::resp::USERS;
use super::schema::Sourced;
use super::settings::{
    self, AgentConfig, HEALTH_MAX_LATENCY, HEALTH_MAX_PENDING, HEALTH_MIN_SUCCESS_RATE, HTTP_TOKEN,
    HTTP_TOKEN_FILE, KEY_FILE, LINK_KEY_FILE, LOG, SEED,
};
use super::sink::{SINK, SinkConfig};
use super::source::SOURCE;

/// The names of the settings whose value in effect is compared outside this module.
pub(crate) const LOG_SETTING: &str = LOG.key;
pub(crate) const TOKEN_SETTING: &str = HTTP_TOKEN_FILE.key;
pub(crate) const KEY_SETTING: &str = KEY_FILE.key;

/// The settings that a reload applies, other than the log filter and the bearer token.
const RELOADABLE: [&str; 4] =
    [SEED.key, HEALTH_MIN_SUCCESS_RATE.key, HEALTH_MAX_PENDING.key, HEALTH_MAX_LATENCY.key];

/// The flags and the file that an agent was started with.
#[derive(Clone, Debug)]
pub(crate) struct ConfigSources {
    pub(super) flags: Layer,
    pub(super) file: Option<PathBuf>,
}

impl ConfigSources {
    /// Rejects a file that can be read only once. A second read of a pipe would block, or return
    /// nothing and so reset every setting to its default.
    pub(crate) fn check_rereadable(&self) -> Result<(), ConfigError> {
        let Some(path) = self.file.as_deref().and_then(|path| expand_home(path).ok()) else {
            return Ok(());
        };
        if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            let reason = "only a regular file can be reloaded; restart the agent instead".into();
            return Err(ConfigError::Unreadable { path: path.display().to_string(), reason });
        }
        Ok(())
    }
}

/// Digests of the secret files that only a restart reads. They reveal an edit without keeping the
/// secrets in memory.
#[derive(Debug)]
pub(crate) struct SecretDigests([(&'static str, Option<u64>); 2]);

impl SecretDigests {
    /// Reads the files. Only digests from the same `hasher` are comparable.
    pub(crate) fn read(config: &AgentConfig, hasher: &RandomState) -> Result<Self, ConfigError> {
        let digest = |text: &str| Ok(hasher.hash_one(text));
        Ok(Self([
            (LINK_KEY_FILE.key, config.link_key.read(digest)?),
            (USERS.key, config.resp.users.read(digest)?),
        ]))
    }

    /// Returns the settings whose files have other contents in `other`.
    pub(crate) fn changes<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = &'static str> + 'a {
        self.0.iter().zip(&other.0).filter(|(old, new)| old != new).map(|(old, _)| old.0)
    }
}

/// Returns the changed settings that a reload applies, other than the log filter and the token.
pub(crate) fn reloadable_changes(old: &AgentConfig, new: &AgentConfig) -> Vec<&'static str> {
    changes(old, new).filter(|key| RELOADABLE.contains(key)).collect()
}

/// Returns the changed settings that only a restart applies.
pub(crate) fn restart_changes(old: &AgentConfig, new: &AgentConfig) -> Vec<&'static str> {
    let compared_elsewhere = [LOG.key, HTTP_TOKEN.key, HTTP_TOKEN_FILE.key];
    let needs_restart = |key: &&str| !RELOADABLE.contains(key) && !compared_elsewhere.contains(key);
    let is_kept = |sink: &Sourced<SinkConfig>| new.sinks.iter().any(|new| new.value == sink.value);
    let has_same_sinks = old.sinks.len() == new.sinks.len() && old.sinks.iter().all(is_kept);
    let has_same_sources =
        old.sources.iter().map(|it| &it.value).eq(new.sources.iter().map(|it| &it.value));
    let tables = [(!has_same_sinks).then_some(SINK), (!has_same_sources).then_some(SOURCE)];
    changes(old, new).filter(needs_restart).chain(tables.into_iter().flatten()).collect()
}

/// Compares the printed values, so that a new setting is covered without being listed here.
fn changes<'a>(
    old: &'a AgentConfig,
    new: &'a AgentConfig,
) -> impl Iterator<Item = &'static str> + 'a {
    let pairs = settings::entries(old).zip(settings::entries(new));
    pairs.filter(|((_, old), (_, new))| old.value != new.value).map(|((setting, _), _)| setting.key)
}
