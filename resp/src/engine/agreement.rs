//! Compares the settings that must be equal on all agents, and limits the harm of a difference.
//!
//! - A client cannot use a database that is another namespace on the leader than on its agent.
//!   A leader yields to a majority that agrees on other namespaces.
//! - The memory limit and the eviction policy are the median of all agents' settings, so one agent
//!   cannot evict the data of the others. An agent that is alone keeps the limit that it last shared
//!   for an hour, and does not shrink data that it has restored or copied for a day.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::{After, MemberId};
use weft::status::{Finding, Severity, code};

use super::overrides::Overrides;
use super::regions::MemorySettings;
use super::{Engine, admin};
use crate::bugs::Bug;
use crate::config::{Config, DATABASES, DatabaseSet, Eviction};
use crate::keyspace::Packing;
use crate::leader::{Flags, MAJORITY_WAIT, MINORITY_WAIT, Message};

/// More than one write adds to the memory of an agent that is at its limit.
const OVERSHOOT_BYTES: usize = 2 << 20;
/// The setting by which an agent of 0.1.3 announces that it unpacks the collections that regions
/// share whenever it leads.
pub(super) const UNPACKS_SHARED: (&str, &str) = ("resp-regions-upgraded", "false");

#[derive(Debug, Default)]
pub(super) struct Agreement {
    /// The namespace of each of this agent's databases, once they are open.
    pub(super) namespaces: Vec<String>,
    /// The settings of the other agents, including missing ones, by name.
    others: BTreeMap<String, Announced>,
    /// The flags of those agents.
    flags: BTreeMap<String, (MemberId, Flags)>,
    /// The agents whose databases are not all this agent's, with those that differ.
    foreign: BTreeMap<MemberId, DatabaseSet>,
    pub(super) findings: Vec<Finding>,
    /// The least memory limit while no other agent confirms a lower one, and until when.
    floor: Option<(usize, Duration)>,
    /// Whether the index is taking in data that this agent did not admit under its own limit.
    pub(super) is_inheriting: bool,
}

#[derive(Debug)]
struct Announced {
    member: MemberId,
    namespaces: Vec<String>,
    config: Config,
    /// The values of those [`limits`] that it has announced.
    limits: [Option<String>; 4],
    /// Whether it has announced [`UNPACKS_SHARED`].
    unpacks_shared: bool,
}

impl Agreement {
    /// Applies a `CONFIG SET`, which all agents receive.
    pub(super) fn configure(&mut self, overrides: &Overrides) {
        for (name, other) in &mut self.others {
            let flags = self.flags.get(name).map(|(_, flags)| flags);
            admin::apply_shared(&mut other.config, &overrides.settings_for(flags));
        }
    }

    /// Notes that an operator has set the memory limit.
    pub(super) const fn confirm_limit(&mut self) {
        self.floor = None;
    }

    pub(super) fn all_flags(&self) -> impl Iterator<Item = (&String, &Flags)> {
        self.flags.iter().map(|(name, (_, flags))| (name, flags))
    }

    /// Returns whether an agent of this region would unpack shared collections if it led.
    pub(super) fn has_unpacking_agent(&self) -> bool {
        self.others.values().any(|other| other.unpacks_shared)
    }

    /// Returns the databases that are other namespaces on `member`.
    pub(super) fn foreign_databases(&self, member: Option<MemberId>) -> DatabaseSet {
        member.and_then(|member| self.foreign.get(&member)).copied().unwrap_or_default()
    }
}

impl Engine {
    pub(super) fn announce_settings(&mut self, to: MemberId) {
        self.send(to, &Message::Flags(self.overrides.flags.clone()), After::Nothing);
        let namespaces = self.agreement.namespaces.clone();
        if !namespaces.is_empty() {
            let mut settings = admin::shared_settings(&self.config);
            settings.extend(limits(&self.config).map(|(name, value)| (name.to_owned(), value)));
            self.send(to, &Message::Settings { namespaces, settings }, After::Nothing);
        }
    }

    pub(super) fn on_flags(&mut self, member: MemberId, flags: Flags) {
        let Some(name) = self.election.name_of(member) else { return };
        self.agreement.flags.insert(name.to_owned(), (member, flags));
    }

    pub(super) fn on_settings(
        &mut self,
        member: MemberId,
        namespaces: Vec<String>,
        settings: &[(String, String)],
    ) {
        let Some(name) = self.election.name_of(member) else { return };
        let mut config = Config::default();
        admin::apply_shared(&mut config, settings);
        let value = |(name, _)| settings.iter().find(|it| it.0 == name).map(|it| it.1.clone());
        let limits = limits(&config).map(value);
        let unpacks_shared =
            settings.iter().any(|(name, value)| (name.as_str(), value.as_str()) == UNPACKS_SHARED);
        let announced = Announced { member, namespaces, config, limits, unpacks_shared };
        self.agreement.others.insert(name.to_owned(), announced);
        self.agreement.configure(&self.overrides);
        self.compare_settings();
    }

    pub(super) fn choose_packing(&mut self, spans_regions: bool) {
        // A leader of 0.1.3 unpacks by rewriting the header and deleting the removals. That would
        // undo a concurrent change of the TTL, or the addition of an element that was removed.
        let would_be_unpacked = spans_regions
            && (self.agreement.has_unpacking_agent()
                || self.regions.has_unpacking_region(self.now));
        self.keyspace.packing = if would_be_unpacked || Bug::NeverPacks.is(self.election.bug) {
            Packing::Never
        } else if spans_regions {
            // Another region has its own leader.
            Packing::New
        } else {
            // An agent that has left may restart apart. Its entries would outrank a packed edit.
            let uncertainty = self.election.uncertainty().max(self.keyspace.retention.elements);
            match (self.progress.recovering_since, uncertainty) {
                (None, Duration::ZERO) => Packing::Always,
                (None, MAJORITY_WAIT) => Packing::Majority,
                _ => Packing::New,
            }
        };
        let is_outnumbered = self.election.uncertainty() == MINORITY_WAIT;
        let packs_new = self.keyspace.packing == Packing::New;
        self.keyspace.set_awaits_majority(is_outnumbered && packs_new && !spans_regions);
    }

    /// Forgets the settings of agents that are neither present nor missing.
    pub(super) fn prune_settings(&mut self) {
        self.agreement.flags.retain(|name, (member, _)| {
            self.election.name_of(*member).is_some() || self.election.is_missing(name)
        });
        let count = self.agreement.others.len();
        self.agreement.others.retain(|name, other| {
            self.election.name_of(other.member).is_some() || self.election.is_missing(name)
        });
        let has_expired = self.agreement.floor.take_if(|(_, until)| self.now >= *until).is_some();
        if count > 0 && self.agreement.others.is_empty() {
            // The last other agent may only be restarting.
            let until = self.now + MAJORITY_WAIT;
            self.agreement.floor = self.keyspace.agreed_limit.map(|(bytes, _)| (bytes, until));
        }
        if self.agreement.others.len() < count || has_expired {
            self.compare_settings();
        }
    }

    /// Protects restored or copied data that exceeds this agent's limit by more than a few writes
    /// can. Agents with a higher limit may have it too.
    pub(super) fn inherit_data(&mut self) {
        let used = self.keyspace.used_bytes();
        if self.config.max_memory.is_some_and(|max| used - OVERSHOOT_BYTES.min(used / 5) > max) {
            self.agreement.floor = Some((used, self.now + MINORITY_WAIT));
            self.compare_settings();
        }
    }

    /// Returns the settings that apply to this agent's writes, which are those of its leader.
    pub(super) fn leader_config(&self) -> &Config {
        let mut others = self.agreement.others.values();
        let leader = others.find(|other| self.election.followed() == Some(other.member));
        leader.map_or(&self.config, |leader| &leader.config)
    }

    /// Returns whether most agents agree on other namespaces than this one's. As their leader, it
    /// would keep them from their databases.
    pub(super) fn is_outvoted(&self) -> bool {
        let Agreement { others, foreign, .. } = &self.agreement;
        let ranked: Vec<_> = self.election.ranked().collect();
        let is_foreign =
            |it: &&Announced| foreign.contains_key(&it.member) && ranked.contains(&it.member);
        let foreign = || others.values().filter(is_foreign);
        let votes =
            |one: &Announced| foreign().filter(|it| it.namespaces == one.namespaces).count();
        foreign().any(|one| 2 * votes(one) > ranked.len() + 1)
    }

    /// Draws the consequences of all agents' settings. Call it when any of them has changed.
    pub(super) fn compare_settings(&mut self) {
        let Agreement { namespaces, others, foreign, floor, .. } = &mut self.agreement;
        let configs = || others.values().map(|other| &other.config).chain([&self.config]);
        let max_bytes = upper_median(configs().map(|it| it.max_memory.unwrap_or(usize::MAX)));
        let policies = [Eviction::AllKeysLru, Eviction::VolatileLru, Eviction::NoEviction];
        let caution = |config: &Config| policies.iter().position(|&it| it == config.eviction);
        let policy = policies[upper_median(configs().filter_map(caution))];
        let announced = if max_bytes == usize::MAX { 0 } else { max_bytes };
        self.regions.settings = MemorySettings { max_bytes: announced, policy };
        let applies = others.is_empty() && policy != Eviction::NoEviction;
        let floor = floor.map(|(bytes, _)| bytes).filter(|&it| applies && it > max_bytes);
        let unconfirmed = floor.map(|_| unconfirmed_limit(&self.name, max_bytes));
        let max_bytes = floor.unwrap_or(max_bytes);
        self.keyspace.agreed_limit =
            (!Bug::TrustsOwnLimit.is(self.election.bug)).then_some((max_bytes, policy));

        let mut findings = Vec::from_iter(self.modes.differences());
        foreign.clear();
        for (name, other) in
            others.iter().filter(|(_, it)| self.election.name_of(it.member).is_some())
        {
            let pairs = (0..DATABASES).zip(namespaces.iter().zip(&other.namespaces));
            for (db, (here, there)) in pairs.filter(|(_, (here, there))| here != there) {
                foreign.entry(other.member).or_default().insert(db);
                let values = [here, there].map(|namespace| format!("{db}={namespace}"));
                findings.push((name.clone(), "resp-database", values));
            }
            let limits = limits(&self.config).into_iter().zip(other.limits.clone());
            let limits =
                limits.filter_map(|((setting, here), there)| Some((setting, [here, there?])));
            let differences = admin::differences(&self.config, &other.config)
                .chain(limits.filter(|(_, [here, there])| here != there));
            findings.extend(differences.map(|(setting, values)| (name.clone(), setting, values)));
        }
        // One finding covers all the agents that have the same other value.
        let mut causes = BTreeMap::new();
        for (peer, setting, values) in findings {
            causes.entry((setting, values)).and_modify(|(_, more)| *more += 1).or_insert((peer, 0));
        }
        let findings = causes.into_iter().map(|((setting, [here, there]), (peer, more))| {
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            let message =
                format!("{setting} is {here} on {} but {there} on {peer}{more}", self.name);
            let note = if setting == "resp-maxmemory" {
                ", which defaults to --replicated-limit"
            } else {
                ""
            };
            let remedy = format!("give all agents the same --{setting}{note}");
            Finding::new(code::SETTINGS_MISMATCH, Severity::Warning, message, remedy).about(peer)
        });
        let known =
            std::mem::replace(&mut self.agreement.findings, findings.chain(unconfirmed).collect());
        for finding in self.agreement.findings.iter().filter(|finding| !known.contains(finding)) {
            tracing::warn!("{finding}");
        }
    }
}

/// Returns the limits that the leader applies to the commands of all agents.
fn limits(config: &Config) -> [(&'static str, String); 4] {
    [
        ("resp-max-request", config.max_request_bytes.to_string()),
        ("resp-max-output", config.max_output_bytes.to_string()),
        ("resp-script-timeout", weft::text::duration::format(config.script_timeout)),
        ("resp-script-memory", config.script_memory_bytes.to_string()),
    ]
}

fn unconfirmed_limit(name: &str, max_bytes: usize) -> Finding {
    let message = format!(
        "resp-maxmemory is {max_bytes} on {name}, which does not evict down to that yet, because \
         its data was stored under a higher limit or by an earlier release"
    );
    let remedy =
        format!("raise --resp-maxmemory, or confirm it with `CONFIG SET maxmemory {max_bytes}`");
    Finding::new(code::SETTINGS_MISMATCH, Severity::Warning, message, remedy)
}

fn upper_median(values: impl Iterator<Item = usize>) -> usize {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values[values.len() / 2]
}
