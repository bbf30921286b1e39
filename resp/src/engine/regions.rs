//! Compares the memory settings of regions, and evicts no key that another region's policy keeps.
//!
//! An eviction is a deletion, which gateways forward. Each region's leader therefore keeps a
//! *notice* in every database that has keys, so it reaches exactly the regions that share them.
//!
//! A notice is a hidden entry without a metadata tag, which the index of every release skips. Its
//! key is [`PREFIX`] and the region's name. Its value is the limit in decimal, or 0 if there is
//! none, a space and the policy's name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft::extension::{Change, ChangeKind, Entry, HIDDEN_TAG, SetOptions};
use weft::status::{Finding, Severity, code};

use super::Engine;
use crate::bugs::Bug;
use crate::config::{DATABASES, Eviction};
use crate::leader::MAJORITY_WAIT;

/// It begins like the key of an element, so watchers skip it. Its last byte is the format version.
const PREFIX: &[u8] = b"\0eweft.memory\x01";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// A region counts for as long as it does for expiry after its link has failed.
const TTL: Duration = MAJORITY_WAIT.saturating_add(RENEWAL_INTERVAL);
/// The least time between two writes, so that two leaders that disagree cause little traffic.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// The most regions that are remembered for each database.
const REGIONS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Regions {
    /// This agent's region, once the databases may be shared with others.
    own: Option<String>,
    /// The limit and the policy on which this region's agents agree.
    pub(super) settings: MemorySettings,
    /// The notices in each database, by region, with their deadlines.
    notices: [BTreeMap<String, (MemorySettings, Duration)>; DATABASES],
    next_write: Duration,
    /// The number of batches that began with notices.
    pub(super) batches: u64,
    pub(super) findings: Vec<Finding>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MemorySettings {
    /// Zero if there is no limit.
    pub(super) max_bytes: usize,
    pub(super) policy: Eviction,
}

impl MemorySettings {
    /// A later release may add words, or a policy, which then counts as `noeviction`.
    fn decode(value: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(value).ok()?.split(' ');
        let max_bytes = words.next()?.parse().ok()?;
        Some(Self { max_bytes, policy: words.next()?.parse().unwrap_or_default() })
    }

    fn encode(self) -> String {
        format!("{} {}", self.max_bytes, self.policy)
    }
}

impl Regions {
    /// Takes in an entry of a database, if it is a notice.
    pub(super) fn observe(&mut self, db: usize, entry: &Entry, deadline: Option<Duration>) {
        if let Some(region) = entry.key().strip_prefix(PREFIX)
            && entry.tags().eq([HIDDEN_TAG])
            && let Some(notice) = MemorySettings::decode(entry.value()).zip(deadline)
            && self.notices[db].len() < REGIONS_MAX
        {
            self.notices[db].insert(String::from_utf8_lossy(region).into_owned(), notice);
        }
    }
}

impl Engine {
    /// Follows the notices in databases that may be shared with other regions.
    pub(super) fn observe_regions(&mut self, changes: &[Change]) {
        let regions = &mut self.regions;
        regions.own.get_or_insert_with(|| self.host.region());
        for Change { namespace: db, kind, .. } in changes {
            match kind {
                ChangeKind::Set(entry, deadline) => regions.observe(*db, entry, *deadline),
                // The other regions' settings still hold until they renew their notices.
                ChangeKind::Cleared => {
                    regions.notices[*db].retain(|region, _| Some(region) != regions.own.as_ref());
                }
                _ => {}
            }
        }
    }

    /// Draws the consequences of the other regions' notices.
    pub(super) fn compare_regions(&mut self) {
        let Regions { own: Some(own), settings, notices, findings, .. } = &mut self.regions else {
            return;
        };
        let mut current = BTreeSet::new();
        for (notices, allowed) in notices.iter_mut().zip(&mut self.keyspace.allowed_eviction) {
            notices.retain(|_, (_, deadline)| self.now < *deadline);
            *allowed = Eviction::AllKeysLru;
            for (region, (there, _)) in notices.iter().filter(|(region, _)| *region != own) {
                if !Bug::IgnoresOtherRegions.is(self.election.bug) {
                    *allowed = allowed.within(there.policy);
                }
                current.extend((there != settings).then(|| mismatch(*settings, region, *there)));
            }
        }
        for finding in current.iter().filter(|finding| !findings.contains(finding)) {
            tracing::warn!("{finding}");
        }
        *findings = current.into_iter().collect();
    }

    /// Writes this region's notices that are missing, outdated or due. Call it on the leader.
    pub(super) fn renew_notices(&mut self) {
        let regions = &mut self.regions;
        let Some(own) = regions.own.as_ref().filter(|_| self.now >= regions.next_write) else {
            return;
        };
        for db in 0..DATABASES {
            let (notice, has_keys) = (regions.notices[db].get(own), self.keyspace.counts(db).0 > 0);
            let is_outdated = notice.is_some_and(|(settings, _)| *settings != regions.settings);
            let is_due = notice.is_none_or(|(_, deadline)| *deadline < self.now + MAJORITY_WAIT);
            if is_outdated || has_keys && is_due {
                regions.batches += u64::from(self.keyspace.journal_bytes() == 0);
                regions.next_write = self.now + WRITE_INTERVAL;
                let (key, value) = ([PREFIX, own.as_bytes()].concat(), regions.settings.encode());
                let options =
                    SetOptions { ttl: Some(TTL), tags: &[HIDDEN_TAG], keeps_version: false };
                let batch = self.keyspace.journal();
                batch.set(db, &key, value.as_bytes(), options).expect("invariant: it is short");
                batch.end_group();
            }
        }
    }
}

fn mismatch(here: MemorySettings, region: &str, there: MemorySettings) -> Finding {
    let effect = match here.policy.within(there.policy) {
        _ if here.policy == there.policy && here.policy != Eviction::NoEviction => {
            "the lower limit evicts the keys of both".to_owned()
        }
        policy if here.policy != there.policy => {
            format!("{policy} applies to their shared databases")
        }
        _ => "the writes of one can overfill the other".to_owned(),
    };
    let [here, there] = [here, there].map(|it| format!("{} with {}", it.max_bytes, it.policy));
    let message =
        format!("resp-maxmemory is {here} here but {there} in region {region}, so {effect}");
    let remedy = "give all regions the same --resp-maxmemory and --resp-maxmemory-policy";
    Finding::new(code::SETTINGS_MISMATCH, Severity::Warning, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_keeps_its_encoding() {
        let settings = MemorySettings { max_bytes: 7, policy: Eviction::VolatileLru };
        assert!(PREFIX.starts_with(weft::extension::ELEMENT_PREFIX));
        assert_eq!(settings.encode(), "7 volatile-lru");
        assert_eq!(MemorySettings::decode(b"7 volatile-lru later"), Some(settings));
        assert_eq!(MemorySettings::decode(b"0 later-policy"), Some(MemorySettings::default()));
    }
}
