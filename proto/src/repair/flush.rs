//! Staggered flushes, which avoid a cache stampede after unrecoverable loss.
//!
//! Emptying a cache at once would send all its misses to the source together, from every peer that
//! lost the same range. A flush therefore invalidates shards in up to [`FLUSH_PARTS`] parts over
//! about [`FLUSH_SPREAD`], in an order and at intervals that are random on each peer. The range
//! counts as missing until the last part, so nothing that depends on it advances early.

use std::collections::{BTreeMap, VecDeque};

use crate::id::Origin;
use crate::limits::{FLUSH_PARTS, FLUSH_SPREAD};
use crate::rng::Rng;
use crate::shards::{SHARDS, ShardSet, Touched};
use crate::time::Instant;
use crate::wire::section::StreamRange;

const _: () = assert!(SHARDS.is_multiple_of(FLUSH_PARTS));

/// One part of a flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FlushPart {
    /// The unrecoverable range.
    pub range: StreamRange,
    /// The shards to invalidate in this part.
    pub now: Touched,
    /// The shards that all parts invalidate together.
    pub whole: Touched,
    /// Whether this is the last part, which completes the range.
    pub ends: bool,
}

#[derive(Debug)]
struct ActiveFlush {
    range: StreamRange,
    affected: Touched,
    parts: VecDeque<Touched>,
    due: Instant,
}

/// The flushes in progress, at most one per stream.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    active: BTreeMap<Origin, ActiveFlush>,
    /// Whether a range has only one part, because it joins a flush that has been staggered.
    pub(super) is_immediate: bool,
}

/// Returns the shards of one part. Taking every sixteenth shard spreads each part evenly over the
/// caches.
fn shards_of_part(index: usize) -> ShardSet {
    let mut shards = ShardSet::NONE;
    (index..SHARDS).step_by(FLUSH_PARTS).for_each(|shard| shards.insert(shard));
    shards
}

impl Flushes {
    pub(super) fn start(
        &mut self,
        range: StreamRange,
        affected: Touched,
        now: Instant,
        rng: &mut Rng,
    ) {
        let mut parts: Vec<Touched> = (0..FLUSH_PARTS)
            .map(|index| affected.restricted_to(&shards_of_part(index)))
            .filter(|part| !part.is_nothing())
            .collect();
        for index in (1..parts.len()).rev() {
            parts.swap(index, rng.below(index + 1));
        }
        let parts = if self.is_immediate { [affected.clone()].into() } else { parts.into() };
        self.active.insert(range.origin, ActiveFlush { range, affected, parts, due: now });
    }

    pub(super) fn cancel(&mut self, origin: Origin) {
        self.active.remove(&origin);
    }

    pub(super) fn is_active(&self, origin: Origin) -> bool {
        self.active.contains_key(&origin)
    }

    /// Returns the next part that is due.
    pub(super) fn next(&mut self, now: Instant, rng: &mut Rng) -> Option<FlushPart> {
        let (&origin, flush) = self.active.iter_mut().find(|(_, flush)| flush.due <= now)?;
        let part = flush.parts.pop_front().unwrap_or_default();
        let ends = flush.parts.is_empty();
        let (range, whole) = (flush.range, flush.affected.clone());
        if ends {
            self.active.remove(&origin);
        } else {
            // Uniform between zero and twice the mean delay.
            let parts = u32::try_from(FLUSH_PARTS).unwrap_or(u32::MAX);
            let delay = FLUSH_SPREAD / parts / 50 * u32::try_from(rng.below(101)).unwrap_or(50);
            flush.due = now + delay;
        }
        Some(FlushPart { range, now: part, whole, ends })
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.active.values().map(|flush| flush.due).min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::id::{Boot, Namespace, PeerId, Seq};

    fn run(affected: &Touched) -> (Touched, usize, Duration) {
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        let range = StreamRange { origin, lo: Seq(1), hi: Seq(2) };
        let (mut flushes, mut rng) = (Flushes::default(), Rng::new(7));
        let start = Instant::from_nanos(1_000);
        flushes.start(range, affected.clone(), start, &mut rng);
        let (mut dropped, mut parts, mut now) = (Touched::default(), 0, start);
        while let Some(at) = flushes.poll_timeout() {
            now = now.max(at);
            let part = flushes.next(now, &mut rng).unwrap();
            assert_eq!(part.ends, !flushes.is_active(origin));
            dropped.merge(&part.now);
            parts += 1;
        }
        (dropped, parts, now.saturating_since(start))
    }

    #[test]
    fn large_flush_is_staggered_and_covers_all_shards() {
        let (dropped, parts, elapsed) = run(&Touched::everything());
        assert!(dropped.is_everything());
        assert_eq!(parts, FLUSH_PARTS);
        assert!(elapsed > FLUSH_SPREAD / 4 && elapsed <= 2 * FLUSH_SPREAD, "{elapsed:?}");
    }

    #[test]
    fn single_shard_flush_completes_immediately() {
        let (mut affected, mut shards) = (Touched::default(), ShardSet::NONE);
        shards.insert(77);
        affected.add(&Namespace::new("a").unwrap(), &shards);
        assert_eq!(run(&affected), (affected, 1, Duration::ZERO));
    }
}
