//! Spreads the effect of `CONFIG SET` to all agents, including those that start or return later.
//!
//! For each parameter the last writer wins. An agent that starts later with a changed flag keeps
//! that flag, and does not pass the override on, so a rolling restart ends it. The flag applies
//! only to that agent, because one mistyped limit must not evict the data of all.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::{After, MemberId};
use weft::status::{Finding, Severity, code};

use super::{Engine, admin};
use crate::bugs::Bug;
use crate::config::Config;
use crate::leader::{Flags, Message, Override};

#[derive(Debug)]
pub(super) struct Overrides {
    /// The settings with which this agent started.
    initial: Config,
    pub(super) flags: Flags,
    /// The latest override of each parameter, and when it had the age that it states.
    latest: BTreeMap<String, (Override, Duration)>,
    pub(super) findings: Vec<Finding>,
}

impl Overrides {
    pub(super) fn new(config: &Config) -> Self {
        let values = admin::shared_settings(config).into_iter().collect();
        let flags = Flags { values, superseded: BTreeMap::new() };
        Self { initial: config.clone(), flags, latest: BTreeMap::new(), findings: Vec::new() }
    }

    /// Returns the names of the parameters that are overridden on this agent.
    pub(super) fn names(&self) -> Vec<&str> {
        self.active().map(|(name, _)| name.as_str()).collect()
    }

    /// Returns this agent's overridden settings, except those that another's flags supersede.
    pub(super) fn settings_for(&self, other: Option<&Flags>) -> Vec<(String, String)> {
        self.active()
            .filter(|(name, (it, _))| other.is_none_or(|flags| !flags.supersede(name, it)))
            .map(|(name, (it, _))| (name.clone(), it.value.clone()))
            .collect()
    }

    fn active(&self) -> impl Iterator<Item = (&String, &(Override, Duration))> {
        self.latest.iter().filter(|(name, (it, _))| !self.flags.supersede(name, it))
    }
}

impl Engine {
    /// Applies a `CONFIG SET` of this agent's client, or one from a [`Message::Configure`].
    pub(super) fn override_settings(&mut self, settings: Vec<(String, String)>) {
        let versions = self.overrides.latest.values().map(|(it, _)| it.version.saturating_add(1));
        let version = versions.fold(self.keyspace.now_ms(), i64::max);
        self.on_undated_overrides(
            settings.into_iter().map(|(name, value)| (name, (version, value))).collect(),
        );
    }

    /// Applies overrides as if they had just replaced the flags of all known agents.
    pub(super) fn on_undated_overrides(&mut self, overrides: BTreeMap<String, (i64, String)>) {
        let dated = overrides.into_iter().filter_map(|(name, (version, value))| {
            let name = admin::shared_name(&name)?;
            let agents = self.agreement.all_flags().chain([(&self.name, &self.overrides.flags)]);
            let replaced = agents
                .filter_map(|(agent, flags)| Some((agent.clone(), flags.values.get(name)?.clone())))
                .collect();
            Some((name.to_owned(), Override { version, value, age: Duration::ZERO, replaced }))
        });
        self.on_overrides(dated.collect());
    }

    pub(super) fn on_overrides(&mut self, overrides: BTreeMap<String, Override>) {
        let (uptime, mut has_superseded) = (self.now.saturating_sub(self.started_at), false);
        let Overrides { flags, latest, .. } = &mut self.overrides;
        for (name, new) in overrides {
            let known = latest.get(&name).map(|(it, _)| (it.version, &it.value));
            let order = Some((new.version, &new.value)).cmp(&known);
            let Some(flag) = flags.values.get(&name).filter(|_| order.is_ge()) else { continue };
            if new.age > uptime
                && !new.has_replaced(&self.name, flag)
                && !Bug::IgnoresChangedFlags.is(self.election.bug)
            {
                has_superseded |= !flags.supersede(&name, &new);
                flags.superseded.insert(name.clone(), new.version);
            } else if order.is_gt() && name == "maxmemory" {
                self.agreement.confirm_limit();
            }
            if order.is_gt() {
                latest.insert(name, (new, self.now));
            }
        }
        self.apply_overrides();
        if has_superseded {
            tracing::info!("a changed flag takes precedence over an earlier CONFIG SET");
            for member in self.election.members().collect::<Vec<_>>() {
                self.announce_settings(member);
            }
        }
    }

    fn apply_overrides(&mut self) {
        let before = self.config.clone();
        admin::apply_shared(&mut self.config, &admin::shared_settings(&self.overrides.initial));
        admin::apply_shared(&mut self.config, &self.overrides.settings_for(None));
        let describe = |(setting, [flag, value]): (&str, [String; 2])| {
            let message = format!("CONFIG SET has changed {setting} from {flag} to {value}");
            let remedy = format!(
                "set --{setting} to keep it once all agents stop, or undo it with CONFIG SET"
            );
            Finding::new(code::SETTINGS_OVERRIDDEN, Severity::Info, message, remedy)
        };
        for change in admin::differences(&before, &self.config) {
            tracing::warn!("{}", describe(change).message);
        }
        self.overrides.findings =
            admin::differences(&self.overrides.initial, &self.config).map(describe).collect();
        self.keyspace.events = self.config.keyspace_events;
        self.agreement.configure(&self.overrides);
        self.compare_settings();
    }

    /// Tells an agent that has just appeared.
    pub(super) fn welcome_with_overrides(&mut self, to: MemberId) {
        if !self.overrides.latest.is_empty() && !Bug::WithholdsOverrides.is(self.election.bug) {
            self.send_overrides(to);
        }
    }

    /// Tells all agents of a client's `CONFIG SET`. The channel is ordered, so the leader knows
    /// before this agent's next write.
    pub(super) fn announce_overrides(&mut self) {
        for to in self.election.members().collect::<Vec<_>>() {
            self.send_overrides(to);
        }
    }

    fn send_overrides(&mut self, to: MemberId) {
        let mut dated = BTreeMap::new();
        for (name, (it, at)) in self.overrides.active() {
            let age = it.age.saturating_add(self.now.saturating_sub(*at));
            dated.insert(name.clone(), Override { age, ..it.clone() });
        }
        self.send(to, &Message::DatedOverrides(dated), After::Nothing);
    }
}
