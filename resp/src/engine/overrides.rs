//! Spreads the effect of `CONFIG SET` to all agents, including those that start or return later.
//!
//! For each parameter the last writer wins. An override lasts as long as any agent runs.

use std::collections::BTreeMap;

use weft::extension::{After, MemberId};

use super::{Engine, admin};
use crate::bugs::Bug;
use crate::leader::Message;

/// The version and value of each parameter. A version is a Unix time in milliseconds, or higher.
pub(super) type Overrides = BTreeMap<String, (i64, String)>;

impl Engine {
    /// Applies a `CONFIG SET` of this agent's client, or of an agent of release `fc357ba`.
    pub(super) fn override_settings(&mut self, settings: Vec<(String, String)>) {
        let versions = self.overrides.values().map(|(version, _)| version.saturating_add(1));
        let version = versions.fold(self.keyspace.now_ms(), i64::max);
        self.on_overrides(
            settings.into_iter().map(|(name, value)| (name, (version, value))).collect(),
        );
    }

    pub(super) fn on_overrides(&mut self, overrides: Overrides) {
        let mut changed = Vec::new();
        for (name, new) in overrides {
            if let Some(name) = admin::shared_name(&name)
                && self.overrides.get(name) < Some(&new)
            {
                changed.push((name.to_owned(), new.1.clone()));
                self.overrides.insert(name.to_owned(), new);
            }
        }
        let before = self.config.clone();
        admin::apply_shared(&mut self.config, &changed);
        for (setting, [old, new]) in admin::differences(&before, &self.config) {
            tracing::warn!(
                "CONFIG SET has changed {setting} from {old} to {new} until all agents stop"
            );
        }
        self.keyspace.events = self.config.keyspace_events;
        self.agreement.configure(&changed);
        self.compare_settings();
    }

    /// Tells an agent that has just appeared.
    pub(super) fn welcome_with_overrides(&mut self, to: MemberId) {
        if !self.overrides.is_empty() && !Bug::WithholdsOverrides.is(self.election.bug) {
            self.send(to, &Message::Overrides(self.overrides.clone()), After::Nothing);
        }
    }

    /// Tells all agents of a client's `CONFIG SET`. The channel is ordered, so the leader knows
    /// before this agent's next write.
    pub(super) fn announce_overrides(&mut self, settings: Vec<(String, String)>) {
        let (current, released) =
            (Message::Overrides(self.overrides.clone()), Message::Configure { settings });
        for to in self.election.members().collect::<Vec<_>>() {
            let message = if self.requests.clocks.contains_key(&to) { &current } else { &released };
            self.send(to, message, After::Nothing);
        }
    }

    pub(super) fn overridden_settings(&self) -> Vec<(String, String)> {
        self.overrides.iter().map(|(name, (_, value))| (name.clone(), value.clone())).collect()
    }
}
