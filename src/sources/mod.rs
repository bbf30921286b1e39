//! Reports the database tables that no agent follows any more. For Weft's own crates.
//!
//! A follower has one metadata entry for each of its pairs of table and namespace. Every peer
//! remembers the entry of the follower that started last, so a new mapping replaces the old one, and
//! reports it while no live member follows that mapping. Once that follower has gone, the oldest
//! peers repeat the entry in their own metadata, so that it reaches new peers. So does a peer that
//! has restored the entry from a file, unless another member has it too.
//!
//! The key is `weft.source.1.ID`, where 1 is the format's version. The value is
//! `STATE STAMP MAPPING LABEL`, with hexadecimal numbers. The highest stamp wins, and then a
//! retirement.

mod entries;
pub(crate) mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use weft_proto::time::Instant;

pub use self::entries::TABLES_MAX;
use self::entries::{EXPECTED, Entry, FOLLOWS, RETIRED};
pub(crate) use self::entries::{Entries, merge};
use crate::finding::{Finding, Severity, code};
use crate::log;
use crate::tree::CollectTree as _;

/// The oldest peers, which repeat entries. If all did, each would store a copy for every member.
pub(crate) const REPEATERS: usize = 8;
/// The findings of each code, and the tables that one finding names.
const LISTED_MAX: usize = 4;
/// Allows for the restart of a follower, and for the news of one to reach a new peer.
const GRACE: Duration = Duration::from_secs(10);

const KEY_PREFIX: &str = "weft.source.1.";
/// Ends the key of a repeated entry, so that it does not replace that of a follower.
const REPEAT_SUFFIX: &str = ".seen";
/// The metadata entry with the state of a peer's files, if it saves its roster.
pub(crate) const SAVE_STATE_KEY: &str = "weft.sources-file";
pub(crate) const SAVING: &str = "saving";
pub(crate) const SAVED: &str = "saved";
pub(crate) const SAVE_FAILED: &str = "failed";

type Facts = BTreeMap<String, String>;

/// Returns the metadata entry of a follower that started at the wall-clock time `stamp`.
#[must_use]
pub fn announcement(id: u64, stamp: u64, mapping: u64, label: &str) -> (String, String) {
    let entry = Entry { stamp, is_retired: false, mapping, label: label.to_owned() };
    (format!("{KEY_PREFIX}{id:x}"), entry.encode(FOLLOWS))
}

/// Returns whether a member with this metadata follows a source.
#[must_use]
pub fn is_follower(facts: &BTreeMap<String, String>) -> bool {
    facts.iter().any(|(key, value)| key.starts_with(KEY_PREFIX) && value.starts_with(FOLLOWS))
}

/// Returns whether a member with this metadata will remember the sources after a restart.
#[must_use]
pub fn is_saved_by(facts: &BTreeMap<String, String>) -> bool {
    facts.get(SAVE_STATE_KEY).is_some_and(|it| it != SAVE_FAILED)
}

/// Returns whether a member with this metadata repeats the retirement of the source `name`, and has
/// nothing left to save.
#[must_use]
pub fn has_retired(facts: &BTreeMap<String, String>, name: &str) -> bool {
    let Some(stamp) = stamp_of(name) else { return false };
    let values = facts.iter().filter(|(key, _)| key.starts_with(KEY_PREFIX));
    let mut entries = values.filter_map(|(_, value)| Some(Entry::decode(value)?.1));
    // If an earlier follower still runs, its mapping replaces the retired one under the next stamp.
    entries.any(|it| it.stamp == stamp.saturating_add((!it.is_retired).into()))
        && facts.get(SAVE_STATE_KEY).is_none_or(|it| it == SAVED)
}

/// Returns whether `name` has the form that a finding gives to `weft forget`.
#[must_use]
pub fn is_source_name(name: &str) -> bool {
    stamp_of(name).is_some()
}

fn stamp_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix("source-").filter(|it| it.len() == 16)?, 16).ok()
}

/// The tables that the agents of this mesh follow or have followed.
#[derive(Default)]
pub(crate) struct SourceRoster {
    entries: Entries,
    /// The restored entries that are in no member's metadata so far, and when they were restored.
    restored_at: BTreeMap<String, Instant>,
    /// When to report each entry that has no follower.
    report_at: BTreeMap<String, Instant>,
    /// The entries that this peer repeats in its metadata.
    repeated: Entries,
    /// Whether an operator has retired an entry here, which only this peer can tell the others.
    has_retired: bool,
    deadline: Option<Instant>,
    findings: Vec<Finding>,
}

impl SourceRoster {
    /// Starts with the entries that an earlier process has saved.
    pub(crate) fn restore(now: Instant, entries: Entries) -> Self {
        let restored_at = entries.keys().map(|key| (key.clone(), now)).collect_tree();
        Self { entries, restored_at, ..Self::default() }
    }

    pub(crate) const fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Reads the names and metadata of the live members. Returns the entries for this peer to set.
    ///
    /// The metadata of the `outdated` members may be that of earlier processes with their names.
    pub(crate) fn update<'a>(
        &mut self,
        now: Instant,
        is_repeater: bool,
        members: impl Iterator<Item = (&'a str, &'a Facts)>,
        outdated: &BTreeSet<&str>,
    ) -> Facts {
        // Each distinct set of tables and mappings, with the name of one agent that follows it.
        let mut followers = BTreeMap::new();
        let (mut running, mut confirmed) = (BTreeSet::new(), BTreeSet::new());
        for (name, facts) in members {
            let mut followed = BTreeMap::new();
            let facts = facts.range::<str, _>((Bound::Included(KEY_PREFIX), Bound::Unbounded));
            for (key, value) in facts.take_while(|(key, _)| key.starts_with(KEY_PREFIX)) {
                let Some((state, entry)) = Entry::decode(value) else { continue };
                if state == FOLLOWS {
                    followed.insert(&**key, entry.mapping);
                    running.insert(entry.stamp);
                    confirmed.extend((!outdated.contains(name)).then_some((&**key, entry.mapping)));
                }
                let key = key.strip_suffix(REPEAT_SUFFIX).unwrap_or(key);
                if merge(&mut self.entries, key, entry) {
                    self.restored_at.remove(key);
                }
            }
            if !followed.is_empty() {
                followers.insert(followed, name);
            }
        }
        self.repeated.retain(|key, _| self.entries.contains_key(key));
        // Before repeating a restored entry, a peer waits to learn whether another member has it.
        // The oldest peers wait less, so that the rest of a restarted fleet hears from them first.
        let restored_wait = if is_repeater { GRACE / 3 } else { GRACE };
        let (mut changed, mut differences) = (Facts::new(), BTreeMap::<_, Vec<_>>::new());
        let previous = std::mem::take(&mut self.report_at);
        for (key, entry) in &mut self.entries {
            let own =
                followers.iter().filter_map(|(tables, name)| Some((*tables.get(&**key)?, *name)));
            let (mappings, names): (BTreeSet<u64>, BTreeSet<&str>) = own.unzip();
            if names.len() > 1 {
                differences.entry(names).or_default().push(entry.label.clone());
            }
            // A follower that started before the retired one must be missed too when it stops.
            let survivor = mappings.iter().find(|&&it| confirmed.contains(&(&**key, it)));
            if let Some(&mapping) = survivor.filter(|_| entry.is_retired) {
                entry.stamp = entry.stamp.saturating_add(1);
                (entry.is_retired, entry.mapping) = (false, mapping);
            } else if !entry.is_retired && !mappings.contains(&entry.mapping) {
                self.report_at.insert(key.clone(), *previous.get(key).unwrap_or(&(now + GRACE)));
            }
            let must_repeat =
                self.restored_at.get(key).map_or(is_repeater, |&at| at + restored_wait <= now);
            if (must_repeat || self.has_retired)
                && !running.contains(&entry.stamp)
                && self.repeated.insert(key.clone(), entry.clone()).as_ref() != Some(entry)
            {
                let state = if entry.is_retired { RETIRED } else { EXPECTED };
                changed.insert(format!("{key}{REPEAT_SUFFIX}"), entry.encode(state));
            }
        }
        self.report(now, &differences);
        changed
    }

    /// Retires the tables without a follower that have this name. Returns whether there were any.
    pub(crate) fn retire(&mut self, name: &str) -> bool {
        let mut is_known = false;
        for (key, entry) in &mut self.entries {
            if entry.name() == name && (entry.is_retired || self.report_at.contains_key(key)) {
                (entry.is_retired, is_known) = (true, true);
            }
        }
        self.has_retired |= is_known;
        is_known
    }

    pub(crate) fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns when the next finding is due.
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    fn report(&mut self, now: Instant, differences: &BTreeMap<BTreeSet<&str>, Vec<String>>) {
        self.deadline = self.report_at.values().copied().filter(|at| *at > now).min();
        let mut unfollowed = BTreeMap::<_, Vec<_>>::new();
        for (key, _) in self.report_at.iter().filter(|(_, at)| **at <= now) {
            let entry = &self.entries[key];
            unfollowed.entry(entry.name()).or_default().push(entry.label.clone());
        }
        let unfollowed = unfollowed.iter().take(LISTED_MAX).map(|(name, labels)| {
            let message = format!(
                "no agent follows {} as last configured, so database changes leave stale values",
                list(labels)
            );
            let remedy = format!(
                "start an agent with that [[source]], or run `weft forget {name}` if it was \
                 removed on purpose"
            );
            Finding::new(code::SOURCE_UNFOLLOWED, Severity::Warning, message, remedy)
        });
        let differences = differences.iter().take(LISTED_MAX).map(|(names, labels)| {
            let message = format!(
                "{} follow {} with different [[source]] tables, so one cannot replace another",
                Vec::from_iter(names.iter().copied().take(LISTED_MAX)).join(" and "),
                list(labels)
            );
            let remedy = "restart them with the same tables";
            Finding::new(code::SOURCE_MAPPINGS_DIFFER, Severity::Warning, message, remedy)
        });
        let findings = Vec::from_iter(unfollowed.chain(differences));
        for finding in findings.iter().filter(|it| !self.findings.contains(it)) {
            let warning = finding.to_string();
            log::warn!("{warning}");
        }
        self.findings = findings;
    }
}

fn list(labels: &[String]) -> String {
    match labels.split_at(labels.len().min(LISTED_MAX)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}
