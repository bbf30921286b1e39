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
pub struct FlushPart {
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
struct Flushing {
    range: StreamRange,
    whole: Touched,
    parts: VecDeque<Touched>,
    due: Instant,
}

/// The flushes in progress, at most one per stream.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    under_way: BTreeMap<Origin, Flushing>,
}

/// Returns the shards of one part. Taking every sixteenth shard spreads each part evenly over the
/// caches.
fn part(at: usize) -> ShardSet {
    let mut shards = ShardSet::NONE;
    (at..SHARDS).step_by(FLUSH_PARTS).for_each(|shard| shards.insert(shard));
    shards
}

impl Flushes {
    pub(super) fn start(
        &mut self,
        range: StreamRange,
        whole: Touched,
        now: Instant,
        rng: &mut Rng,
    ) {
        let mut parts: Vec<Touched> = (0..FLUSH_PARTS)
            .map(|at| whole.restricted_to(&part(at)))
            .filter(|part| !part.is_nothing())
            .collect();
        for at in (1..parts.len()).rev() {
            parts.swap(at, rng.below(at + 1));
        }
        let parts = parts.into();
        self.under_way.insert(range.origin, Flushing { range, whole, parts, due: now });
    }

    pub(super) fn is_under_way(&self, origin: Origin) -> bool {
        self.under_way.contains_key(&origin)
    }

    /// Returns the next part that is due.
    pub(super) fn next(&mut self, now: Instant, rng: &mut Rng) -> Option<FlushPart> {
        let (&origin, flushing) = self.under_way.iter_mut().find(|(_, one)| one.due <= now)?;
        let part = flushing.parts.pop_front().unwrap_or_default();
        let ends = flushing.parts.is_empty();
        let (range, whole) = (flushing.range, flushing.whole.clone());
        if ends {
            self.under_way.remove(&origin);
        } else {
            // Uniform between zero and twice the mean delay.
            let parts = u32::try_from(FLUSH_PARTS).unwrap_or(u32::MAX);
            let pause = FLUSH_SPREAD / parts / 50 * u32::try_from(rng.below(101)).unwrap_or(50);
            flushing.due = now + pause;
        }
        Some(FlushPart { range, now: part, whole, ends })
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.under_way.values().map(|one| one.due).min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::id::{Boot, Namespace, PeerId, Seq};

    fn run(whole: &Touched) -> (Touched, usize, Duration) {
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        let range = StreamRange { origin, lo: Seq(1), hi: Seq(2) };
        let (mut flushes, mut rng) = (Flushes::default(), Rng::new(7));
        let start = Instant::from_nanos(1_000);
        flushes.start(range, whole.clone(), start, &mut rng);
        let (mut dropped, mut parts, mut now) = (Touched::default(), 0, start);
        while let Some(at) = flushes.poll_timeout() {
            now = now.max(at);
            let part = flushes.next(now, &mut rng).unwrap();
            assert_eq!(part.ends, !flushes.is_under_way(origin));
            dropped.merge(&part.now);
            parts += 1;
        }
        (dropped, parts, now.saturating_since(start))
    }

    #[test]
    fn the_parts_of_a_large_flush_are_spread_and_make_up_the_whole() {
        let (dropped, parts, took) = run(&Touched::everything());
        assert!(dropped.is_everything());
        assert_eq!(parts, FLUSH_PARTS);
        assert!(took > FLUSH_SPREAD / 4 && took <= 2 * FLUSH_SPREAD, "{took:?}");
    }

    #[test]
    fn a_flush_of_one_shard_is_done_at_once() {
        let (mut whole, mut shards) = (Touched::default(), ShardSet::NONE);
        shards.insert(77);
        whole.add(&Namespace::new("a").unwrap(), &shards);
        assert_eq!(run(&whole), (whole, 1, Duration::ZERO));
    }
}
