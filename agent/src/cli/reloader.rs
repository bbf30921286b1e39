//! Applies a changed configuration to a running agent, for SIGHUP and `weft reload`.
//!
//! A reload reads and validates everything before it changes anything.

use std::collections::BTreeSet;
use std::hash::RandomState;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tracing::{error, info, warn};
use weft::Key;
use weft::mesh::KeyId;

use super::notify::{Topic, set_status};
use super::secrets::{Secrets, read_secrets};
use crate::config::reload::{
    ConfigSources, KEY_SETTING, LOG_SETTING, SecretDigests, TOKEN_SETTING, reloadable_changes,
    restart_changes,
};
use crate::config::{self, AgentConfig, ConfigError};
use crate::http::types::{ReloadResponse, SCHEMA};
use crate::http::{Admin, ReloadError};
use crate::telemetry::logs::LogFilter;

/// Timeout for reading the files, shorter than the default timeout of `weft reload`.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// The configuration that the agent started with, and where to read it again.
pub(super) struct Baseline {
    sources: ConfigSources,
    config: AgentConfig,
    hasher: RandomState,
    digests: SecretDigests,
}

impl Baseline {
    pub(super) fn new(sources: ConfigSources, config: &AgentConfig) -> Result<Self, ConfigError> {
        let hasher = RandomState::new();
        let digests = SecretDigests::read(config, &hasher)?;
        Ok(Self { sources, config: config.clone(), hasher, digests })
    }

    /// Reads and validates all files as at startup. Blocks on the file system.
    fn reread(&self) -> Result<Reread, ConfigError> {
        self.sources.check_rereadable()?;
        let config = config::load_sources(&self.sources)?;
        let secrets = read_secrets(&config)?;
        let digests = SecretDigests::read(&config, &self.hasher)?;
        Ok(Reread { config, secrets, digests })
    }
}

/// A valid configuration with the contents of its files.
struct Reread {
    config: AgentConfig,
    secrets: Secrets,
    digests: SecretDigests,
}

/// Reloads the configuration of one agent.
pub(super) struct Reloader {
    baseline: Arc<Baseline>,
    /// The configuration of the latest reload. Its lock admits one reload at a time.
    latest: Arc<Mutex<AgentConfig>>,
    admin: Admin,
    log: LogFilter,
}

impl Reloader {
    pub(super) fn new(baseline: Baseline, admin: Admin, log: LogFilter) -> Self {
        let latest = Arc::new(Mutex::new(baseline.config.clone()));
        Self { baseline: Arc::new(baseline), latest, admin, log }
    }

    /// Reloads the configuration, and reports the result in the log and to systemd.
    pub(super) async fn reload(&self) -> Result<ReloadResponse, ReloadError> {
        let result = self.try_reload().await;
        match &result {
            Ok(ReloadResponse { applied, restart_required, warnings, .. }) => {
                for warning in warnings {
                    warn!("{warning}");
                }
                info!(?applied, "configuration reloaded");
                if restart_required.is_empty() {
                    set_status(Topic::Reload, "");
                } else {
                    warn!(settings = ?restart_required, "restart the agent to apply these changes");
                    let settings = restart_required.join(", ");
                    set_status(Topic::Reload, &format!("restart required for {settings}"));
                }
            }
            Err(problem) => {
                error!("configuration not reloaded: {problem}");
                set_status(Topic::Reload, &format!("configuration not reloaded: {problem}"));
            }
        }
        result
    }

    async fn try_reload(&self) -> Result<ReloadResponse, ReloadError> {
        let read = tokio::time::timeout(READ_TIMEOUT, self.read()).await;
        let (mut latest, reread) = read.ok().flatten().ok_or(ReloadError::Stalled)?;
        let Reread { mut config, secrets, digests } =
            reread.map_err(|error| ReloadError::Invalid(error.to_string()))?;
        // The seeds of a configuration with another transport are for after the restart.
        if config.broker.value.is_some() != self.baseline.config.broker.value.is_some() {
            config.seeds = latest.seeds.clone();
        }

        // This is the only step that waits, so a cancelled reload applies all or nothing.
        let mesh = self.admin.mesh();
        mesh.set_seeds(&config.seeds.value).await.expect("invariant: seeds are validated on load");
        mesh.set_health_rules(config.health_rules()).expect("invariant: validated on load");
        let mut applied = reloadable_changes(&latest, &config);
        if self.log.get() != config.log.value {
            self.log.set(&config.log.value).expect("invariant: the filter is validated on load");
            applied.push(LOG_SETTING);
        }

        let mut restart = BTreeSet::from_iter(restart_changes(&self.baseline.config, &config));
        restart.extend(self.baseline.digests.changes(&digests));
        if !is_keyring(&secrets.keys, &mesh.status().keys) {
            restart.insert(KEY_SETTING);
        }
        match secrets.token {
            Some(token) => applied.extend(self.admin.set_token(token).then_some(TOKEN_SETTING)),
            // The new settings may allow that only on another address than the one in use.
            None => restart.extend(self.admin.has_token().then_some(TOKEN_SETTING)),
        }
        let warnings = config.warnings.clone();
        *latest = config;
        Ok(ReloadResponse {
            schema: SCHEMA,
            applied: applied.into_iter().map(str::to_owned).collect(),
            restart_required: restart.into_iter().map(str::to_owned).collect(),
            warnings,
        })
    }

    /// Reads the files on another thread. That thread keeps the lock, so a stalled file system
    /// blocks one thread however often the reload is retried.
    async fn read(&self) -> Option<(OwnedMutexGuard<AgentConfig>, Result<Reread, ConfigError>)> {
        let latest = Arc::clone(&self.latest).lock_owned().await;
        let baseline = Arc::clone(&self.baseline);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // Unlike `spawn_blocking`, this does not panic if the process may start no more threads.
        let thread = std::thread::Builder::new().name("weft-reload".to_owned());
        thread.spawn(move || drop(sender.send((latest, baseline.reread())))).ok()?;
        receiver.await.ok()
    }
}

/// Returns whether `keys` are those in use, which `weft keys` may have changed since startup. Only
/// the position of the first key matters.
fn is_keyring(keys: &[Key], in_use: &[KeyId]) -> bool {
    let ids: Vec<KeyId> = keys.iter().map(Key::id).collect();
    ids.first() == in_use.first()
        && ids.len() == in_use.len()
        && ids.iter().all(|id| in_use.contains(id))
}
