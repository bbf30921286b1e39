//! Compares the memory settings of regions, and evicts no key that another region's policy keeps.
//!
//! An eviction is a deletion, which gateways forward. Each region's leader therefore keeps a
//! *notice* in every database that has keys, so it reaches exactly the regions that share them.
//!
//! A notice is a hidden entry without a metadata tag, which the index of every release skips. Its
//! key is [`PREFIX`] and the region's name. Its value is the limit in decimal, or 0 if there is
//! none, a space and the policy's name. A space and [`KEEPS_PACKED`] follow, unless the region may
//! have a leader of 0.1.3 that unpacks collections.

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
const KEEPS_PACKED: &str = "packs";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// A region counts for as long as it does for expiry after its link has failed.
const TTL: Duration = MAJORITY_WAIT.saturating_add(RENEWAL_INTERVAL);
/// The least time between two writes, so that two leaders that disagree cause little traffic.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the first notice of another region may take to follow this region's. That region writes
/// it once the first key has arrived.
const FIRST_NOTICE_WAIT: Duration = Duration::from_secs(5);
/// The most regions that are remembered for each database.
const REGIONS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Regions {
    /// This agent's region, once the databases may be shared with others.
    own: Option<String>,
    /// The limit and the policy on which this region's agents agree.
    pub(super) settings: MemorySettings,
    /// The notices in each database, by region, with their deadlines.
    notices: [BTreeMap<String, (Notice, Duration)>; DATABASES],
    /// Since when there have been notices without interruption.
    has_notices_since: Option<Duration>,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Notice {
    settings: MemorySettings,
    /// Whether every agent of the region leaves packed collections as they are.
    keeps_packed: bool,
}

impl Notice {
    /// A later release may add words, or a policy, which then counts as `noeviction`.
    fn decode(value: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(value).ok()?.split(' ');
        let max_bytes = words.next()?.parse().ok()?;
        let policy = words.next()?.parse().unwrap_or_default();
        let keeps_packed = words.any(|word| word == KEEPS_PACKED);
        Some(Self { settings: MemorySettings { max_bytes, policy }, keeps_packed })
    }

    fn encode(self) -> String {
        let MemorySettings { max_bytes, policy } = self.settings;
        if self.keeps_packed {
            format!("{max_bytes} {policy} {KEEPS_PACKED}")
        } else {
            format!("{max_bytes} {policy}")
        }
    }
}

impl Regions {
    /// Takes in an entry of a database, if it is a notice.
    pub(super) fn observe(&mut self, db: usize, entry: &Entry, deadline: Option<Duration>) {
        if let Some(region) = entry.key().strip_prefix(PREFIX)
            && entry.tags().eq([HIDDEN_TAG])
            && let Some(notice) = Notice::decode(entry.value()).zip(deadline)
            && self.notices[db].len() < REGIONS_MAX
        {
            self.notices[db].insert(String::from_utf8_lossy(region).into_owned(), notice);
        }
    }

    /// Returns whether the leader of another region may unpack the collections that it receives.
    pub(super) fn has_unpacking_region(&self, now: Duration) -> bool {
        // Only time tells a region that has yet to answer from one that does not exist.
        let awaits_notices =
            self.has_notices_since.is_none_or(|since| now < since + FIRST_NOTICE_WAIT);
        let notices = self.notices.iter().flatten();
        let mut others = notices.filter(|(region, _)| Some(*region) != self.own.as_ref());
        awaits_notices || others.any(|(_, (notice, _))| !notice.keeps_packed)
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
        let Regions { own: Some(own), settings, notices, has_notices_since, findings, .. } =
            &mut self.regions
        else {
            return;
        };
        let has_notices = notices.iter().any(|notices| !notices.is_empty());
        *has_notices_since = has_notices.then(|| has_notices_since.unwrap_or(self.now));
        let mut current = BTreeSet::new();
        for (notices, allowed) in notices.iter_mut().zip(&mut self.keyspace.allowed_eviction) {
            notices.retain(|_, (_, deadline)| self.now < *deadline);
            *allowed = Eviction::AllKeysLru;
            for (region, (notice, _)) in notices.iter().filter(|(region, _)| *region != own) {
                let there = &notice.settings;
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
        let keeps_packed = !self.agreement.has_unpacking_agent();
        let current = Notice { settings: regions.settings, keeps_packed };
        for db in 0..DATABASES {
            let (notice, has_keys) = (regions.notices[db].get(own), self.keyspace.counts(db).0 > 0);
            let is_outdated = notice.is_some_and(|(written, _)| *written != current);
            let is_due = notice.is_none_or(|(_, deadline)| *deadline < self.now + MAJORITY_WAIT);
            if is_outdated || has_keys && is_due {
                regions.batches += u64::from(self.keyspace.journal_bytes() == 0);
                regions.next_write = self.now + WRITE_INTERVAL;
                let (key, value) = ([PREFIX, own.as_bytes()].concat(), current.encode());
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
        for (keeps_packed, text) in [(false, "7 volatile-lru"), (true, "7 volatile-lru packs")] {
            let notice = Notice { settings, keeps_packed };
            assert_eq!(notice.encode(), text);
            assert_eq!(Notice::decode(text.as_bytes()), Some(notice));
            assert_eq!(Notice::decode(format!("{text} later").as_bytes()), Some(notice));
        }
        assert_eq!(Notice::decode(b"0 later-policy").unwrap().settings, MemorySettings::default());
    }
}
