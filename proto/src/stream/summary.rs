//! Summaries of evicted records: the shards of each namespace that they affected.
//!
//! History degrades in three steps. Records are first kept in the log. On eviction, their sequence
//! numbers and shards are added to the stream's summaries. If summaries use too much memory,
//! adjacent ones of the largest stream are merged, which loses precision but not coverage. If that
//! is not enough, or after a day, only the applied positions remain.

use std::collections::{BTreeMap, VecDeque};

use crate::id::{KeyHasher, Origin};
use crate::limits::{SUMMARY_AGE, SUMMARY_RANGES_MAX, SUMMARY_RECORDS};
use crate::range_set::RangeSet;
use crate::shards::{ShardSet, Touched, shard_of};
use crate::time::Instant;
use crate::wire::batch::{Batch, Records};
use crate::wire::lease::LeaseRecord;
use crate::wire::push::PushRecord;
use crate::wire::record::RecordKind;
use crate::wire::value::{ValueChange, ValueRecord};

/// Memory overhead of a summary in bytes, excluding its ranges and namespaces.
const SUMMARY_OVERHEAD_BYTES: usize = 128;
const RANGE_BYTES: usize = 16;
/// Memory per namespace: a shard set, the name and a map entry.
const NAMESPACE_ENTRY_BYTES: usize = 32 + 64 + 48;
/// Maximum number of ranges in a merged summary. Beyond this, the older summary is dropped to save
/// memory.
const MERGED_RANGES_MAX: usize = 4 * SUMMARY_RANGES_MAX;

#[derive(Debug)]
struct Summary {
    seqs: RangeSet,
    touched: Touched,
    /// When its latest record was evicted.
    evicted_at: Instant,
}

impl Summary {
    fn bytes(&self) -> usize {
        SUMMARY_OVERHEAD_BYTES
            + self.seqs.ranges() * RANGE_BYTES
            + self.touched.within().len() * NAMESPACE_ENTRY_BYTES
    }

    fn is_full(&self) -> bool {
        self.seqs.count() >= SUMMARY_RECORDS || self.seqs.ranges() >= SUMMARY_RANGES_MAX
    }

    fn extend(&mut self, lo: u64, hi: u64, add_shards: impl FnOnce(&mut Touched), now: Instant) {
        self.seqs.insert(lo, hi);
        add_shards(&mut self.touched);
        self.evicted_at = self.evicted_at.max(now);
    }
}

/// Adds the shards that a logged batch affects to `touched`. The batch was validated before it was
/// logged.
pub(super) fn add_affected_shards(batch: &Batch, hasher: &KeyHasher, touched: &mut Touched) {
    let Some(body) = batch.reopen() else {
        *touched = Touched::everything();
        return;
    };
    body.for_each_run(|run| {
        let mut shards = ShardSet::NONE;
        match (run.kind, &run.records) {
            (RecordKind::Key, records) => {
                records.for_each_hash(hasher, |hash| shards.insert(shard_of(hash)));
            }
            (RecordKind::Push, Records::Texts(texts)) => {
                for text in texts {
                    match PushRecord::read(text) {
                        Some(push) => shards.insert(shard_of(hasher.hash(push.key))),
                        None => shards = ShardSet::ALL,
                    }
                }
            }
            (RecordKind::Message, _) => return,
            (RecordKind::Value, Records::Texts(texts)) => {
                for text in texts {
                    match ValueRecord::read(text) {
                        Some(value) if value.change != ValueChange::Clear => {
                            shards.insert(shard_of(hasher.hash(value.key)));
                        }
                        _ => shards = ShardSet::ALL,
                    }
                }
            }
            // Lease renewals are frequent and invalidate nothing.
            (RecordKind::Lease, Records::Texts(texts))
                if texts.iter().all(|text| LeaseRecord::only_keeps(text)) => {}
            // The keys that other records cover are unknown here.
            _ => shards = ShardSet::ALL,
        }
        touched.add_by_name(run.namespace, &shards);
    });
}

#[derive(Debug)]
pub(super) struct Summaries {
    /// The summaries of each stream, in eviction order.
    streams: BTreeMap<Origin, VecDeque<Summary>>,
    bytes: usize,
    bytes_max: usize,
}

impl Summaries {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { streams: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Records that `lo..=hi` is unavailable. `add_shards` adds the shards that those records
    /// affected.
    pub(super) fn add(
        &mut self,
        origin: Origin,
        lo: u64,
        hi: u64,
        add_shards: impl FnOnce(&mut Touched),
        now: Instant,
    ) {
        let summaries = self.streams.entry(origin).or_default();
        if summaries.back().is_none_or(Summary::is_full) {
            let (seqs, touched) = (RangeSet::new(), Touched::default());
            let summary = Summary { seqs, touched, evicted_at: now };
            self.bytes += summary.bytes();
            summaries.push_back(summary);
        }
        let current =
            summaries.back_mut().expect("invariant: a summary was pushed if there was none");
        self.bytes -= current.bytes();
        current.extend(lo, hi, add_shards, now);
        self.bytes += current.bytes();
        while self.bytes > self.bytes_max {
            self.degrade();
        }
    }

    /// Frees memory by merging the two oldest summaries of the stream that has the most. If no
    /// stream has two, drops the oldest summary.
    fn degrade(&mut self) {
        let Some((&origin, summaries)) = self.streams.iter_mut().max_by_key(|(_, all)| all.len())
        else {
            return;
        };
        if summaries.len() > 1
            && let Some(older) = summaries.pop_front()
            && let Some(next) = summaries.front_mut()
        {
            self.bytes -= older.bytes() + next.bytes();
            if older.seqs.ranges() + next.seqs.ranges() <= MERGED_RANGES_MAX {
                for (lo, hi) in older.seqs.iter() {
                    next.extend(lo, hi, |touched| touched.merge(&older.touched), older.evicted_at);
                }
            }
            self.bytes += next.bytes();
            return;
        }
        let oldest =
            self.streams.iter().filter_map(|(&o, all)| Some((all.front()?.evicted_at, o))).min();
        self.forget(oldest.map_or(origin, |(_, origin)| origin));
    }

    /// Drops summaries older than [`SUMMARY_AGE`].
    pub(super) fn expire(&mut self, now: Instant) {
        let bytes = &mut self.bytes;
        self.streams.retain(|_, summaries| {
            while summaries.front().is_some_and(|oldest| oldest.evicted_at + SUMMARY_AGE <= now) {
                *bytes -= summaries.pop_front().map_or(0, |summary| summary.bytes());
            }
            !summaries.is_empty()
        });
    }

    /// Drops all summaries of a stream.
    pub(super) fn forget(&mut self, origin: Origin) {
        for summary in self.streams.remove(&origin).into_iter().flatten() {
            self.bytes -= summary.bytes();
        }
    }

    /// Returns the end of the longest prefix of `lo..=hi` that is either fully summarised or not
    /// summarised at all, and the affected shards in the first case.
    pub(super) fn prefix(&self, origin: Origin, lo: u64, hi: u64) -> (u64, Option<Touched>) {
        let mut known = RangeSet::new();
        let summaries = || self.streams.get(&origin).into_iter().flatten();
        for (from, to) in summaries().flat_map(|summary| summary.seqs.iter()) {
            known.insert(from.max(lo), to.min(hi));
        }
        if !known.contains(lo) {
            return (known.iter().next().map_or(hi, |(from, _)| from - 1), None);
        }
        let end = known.gaps(lo, hi).next().map_or(hi, |(from, _)| from - 1);
        let mut touched = Touched::default();
        for summary in summaries() {
            // A sequence number can be evicted twice, so merge every summary that overlaps.
            if summary.seqs.iter().any(|(from, to)| from <= end && lo <= to) {
                touched.merge(&summary.touched);
            }
        }
        (end, Some(touched))
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn check_invariants(&self) {
        let all = || self.streams.values().flatten();
        assert_eq!(all().map(Summary::bytes).sum::<usize>(), self.bytes, "byte count out of sync");
        assert!(self.bytes <= self.bytes_max, "summaries exceed their size limit");
        for summary in all() {
            summary.seqs.check_invariants();
            summary.touched.check_invariants();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock::hlc::Hlc;
    use crate::id::{Boot, ClusterName, KeyHash, Namespace, PeerId, Seq};
    use crate::shards::SHARDS;
    use crate::wire::batch::BatchBuilder;
    use crate::wire::record::Record;

    const NOW: Instant = Instant::ZERO;

    fn origin(n: u64) -> Origin {
        Origin { peer: PeerId(n), boot: Boot(1) }
    }

    fn touching(name: &str, shard: usize) -> impl FnOnce(&mut Touched) {
        move |touched| {
            let mut shards = ShardSet::NONE;
            shards.insert(shard);
            touched.add_by_name(name, &shards);
        }
    }

    #[test]
    fn prefix_ends_at_coverage_boundary() {
        let mut summaries = Summaries::new(1 << 20);
        summaries.add(origin(1), 11, 20, touching("a", 1), NOW);
        summaries.add(origin(1), 21, 30, touching("b", 2), NOW);
        summaries.add(origin(1), 41, 50, touching("c", 3), NOW);
        assert_eq!(summaries.prefix(origin(1), 1, 100), (10, None));
        let (end, touched) = summaries.prefix(origin(1), 15, 100);
        assert_eq!(
            (end, touched.unwrap().within().len()),
            (30, 3),
            "one summary covers all three ranges"
        );
        assert_eq!(summaries.prefix(origin(1), 31, 35), (35, None));
        assert_eq!(summaries.prefix(origin(1), 31, 45), (40, None));
        assert_eq!(summaries.prefix(origin(2), 1, 9), (9, None));
        summaries.check_invariants();
    }

    #[test]
    fn lease_renewal_affects_no_shards_and_revocation_affects_all() {
        let (hasher, users) =
            (ClusterName::new("a").unwrap().key_hasher(), Namespace::new("users").unwrap());
        for (lifetime_ms, expected_shards) in [(30_000, 0), (0, SHARDS)] {
            let text = LeaseRecord { lifetime_ms, name: b"login" }.text();
            let record = Record { text: Some(&text), ..Record::key(&users, KeyHash(0)) };
            let mut builder = BatchBuilder::default();
            assert!(builder.push(&Record { kind: RecordKind::Lease, ..record }, 1_000));
            let mut touched = Touched::default();
            add_affected_shards(&builder.finish(Seq(1), Hlc(0)), &hasher, &mut touched);
            let shards = touched.within().map(|(_, shards)| shards.len()).sum::<usize>();
            assert_eq!(shards, expected_shards);
        }
    }

    #[test]
    fn size_limit_merges_summaries_before_dropping_streams() {
        let mut summaries = Summaries::new(4_096);
        for n in 0..1_000_u64 {
            let shard = usize::try_from(n % 256).unwrap();
            summaries.add(origin(1), n * 1_024 + 1, (n + 1) * 1_024, touching("a", shard), NOW);
            summaries.check_invariants();
        }
        let (end, old) = summaries.prefix(origin(1), 1, 1_024_000);
        assert_eq!(end, 1_024_000);
        assert!(
            old.unwrap().within().all(|(_, shards)| shards.is_all()),
            "merged summaries keep their coverage"
        );
        let (_, recent) = summaries.prefix(origin(1), 999 * 1_024 + 1, 1_024_000);
        assert_eq!(recent.unwrap().within().map(|(_, shards)| shards.len()).sum::<usize>(), 1);
        for peer in 2..100 {
            summaries.add(
                origin(peer),
                1,
                1_024,
                touching("a", 1),
                NOW + Duration::from_secs(peer),
            );
            summaries.check_invariants();
        }
        assert_eq!(
            summaries.prefix(origin(1), 1, 9),
            (9, None),
            "the oldest stream is dropped first"
        );
        assert!(summaries.prefix(origin(99), 1, 9).1.is_some());
    }

    #[test]
    fn summaries_expire_at_age_limit() {
        let mut summaries = Summaries::new(1 << 20);
        summaries.add(origin(1), 1, 1_024, touching("a", 1), NOW);
        summaries.expire(NOW + SUMMARY_AGE - Duration::from_secs(1));
        assert!(summaries.prefix(origin(1), 1, 1).1.is_some());
        summaries.expire(NOW + SUMMARY_AGE);
        assert_eq!(summaries.prefix(origin(1), 1, 1).1, None);
        assert_eq!(summaries.bytes(), 0);
    }
}
