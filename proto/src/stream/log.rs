//! The retransmission log: batches of all streams, with one size and age limit and FIFO eviction.
//!
//! Local and remote batches are stored alike, so surviving peers can serve a dead origin's records.
//! A full log first replaces long keys with their hashes, oldest first, so that they do not shorten
//! the retention of other records. Records below a stream's *floor* have been evicted, and only
//! their summary remains for a while.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::summary::{Summaries, touch};
use crate::id::{KeyHasher, Origin};
use crate::limits::{LOG_AGE_DEFAULT, LOG_BYTES_DEFAULT, SUMMARY_BYTES_MAX};
use crate::shards::Touched;
use crate::time::Instant;
use crate::wire::batch::Batch;
use crate::wire::seal::BodyBuffer;

/// Configuration of the log and its summaries.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// Maximum total size of the batches, in bytes.
    pub bytes_max: usize,
    /// How long a batch is kept.
    pub age_max: Duration,
    /// Maximum total size of the summaries, in bytes.
    pub summary_bytes_max: usize,
    /// The hasher for batches that carry full keys.
    pub hasher: KeyHasher,
}

impl LogConfig {
    /// Returns the default limits.
    #[must_use]
    pub const fn new(hasher: KeyHasher) -> Self {
        Self {
            bytes_max: LOG_BYTES_DEFAULT,
            age_max: LOG_AGE_DEFAULT,
            summary_bytes_max: SUMMARY_BYTES_MAX,
            hasher,
        }
    }
}

/// Batches that go for their age in one turn: a burst goes as it came, some milliseconds at a time.
const EXPIRE_PER_TURN: usize = 512;
/// Old summaries are looked for this often.
const SWEEP_EVERY: Duration = Duration::from_secs(60);

/// What a batch costs beside its bytes: map nodes, the shared header, the order entry.
const BATCH_COST: usize = 128;

/// A batch that takes less, with twice what hashes take for its records, has no keys worth shortening.
const LONG_BYTES: usize = 256;

fn has_long_keys(batch: &Batch) -> bool {
    batch.wire.len() >= LONG_BYTES + 16 * batch.count as usize
}

#[derive(Debug, Default)]
struct StreamLog {
    /// Batches without a gap that came one after the other, by the number with which the first of
    /// them began. Most streams have one such run; what filled a hole has its own.
    runs: BTreeMap<u64, VecDeque<Batch>>,
    floor: u64,
    bytes: usize,
    /// The stream is forgotten: this goes with its last batch.
    forgotten: bool,
}

impl StreamLog {
    /// The run that a batch from `first` on continues, or begins.
    fn run_of(&self, first: u64) -> u64 {
        let ends_before =
            |run: &VecDeque<Batch>| run.back().is_some_and(|last| last.last().0 + 1 == first);
        let before = self.runs.range(..first).next_back();
        before.filter(|(_, run)| ends_before(run)).map_or(first, |(&run, _)| run)
    }
}

#[derive(Debug)]
pub(super) struct Log {
    streams: BTreeMap<Origin, StreamLog>,
    /// The run of every batch, in the order of arrival, and when that was. So the next one to go is
    /// the first of its run.
    order: VecDeque<(Origin, u64, Instant)>,
    /// Batches that may have long keys, by their first numbers, in the order of arrival.
    long: VecDeque<(Origin, u64)>,
    bytes: usize,
    config: LogConfig,
    summaries: Summaries,
    swept_at: Instant,
    /// What the last batch to go lay in.
    spare: Option<Arc<BodyBuffer>>,
}

fn cost(batch: &Batch) -> usize {
    batch.wire.len() + BATCH_COST
}

impl Log {
    pub(super) fn new(config: LogConfig) -> Self {
        let summaries = Summaries::new(config.summary_bytes_max);
        Self {
            streams: BTreeMap::new(),
            order: VecDeque::new(),
            long: VecDeque::new(),
            bytes: 0,
            config,
            summaries,
            swept_at: Instant::ZERO,
            spare: None,
        }
    }

    /// A copy of these bytes, for a batch that may come here. In a full log the last one to go makes
    /// room for it where it lay, if it was as long.
    pub(super) fn copy_of(&mut self, wire: &[u8]) -> Arc<BodyBuffer> {
        if let Some(mut spare) = self.spare.take()
            && let Some(buffer) = Arc::get_mut(&mut spare)
            && buffer.len() == wire.len()
        {
            buffer.copy_from_slice(wire);
            return spare;
        }
        let mut buffer = BodyBuffer::with_capacity(wire.len());
        buffer.extend_from_slice(wire);
        Arc::new(buffer)
    }

    /// Notes where a stream was taken up: nothing below can be supplied, not even what is left of it from
    /// before it was forgotten, since its numbers may come again.
    pub(super) fn begin(&mut self, origin: Origin, floor: u64) {
        if let Some(stream) = self.streams.remove(&origin)
            && !stream.runs.is_empty()
        {
            self.bytes -= stream.bytes;
            self.order.retain(|&(of, ..)| of != origin);
            self.long.retain(|&(of, _)| of != origin);
        }
        self.streams.entry(origin).or_default().floor = floor;
    }

    pub(super) fn push(&mut self, origin: Origin, batch: Batch, now: Instant) {
        let stream = self.streams.entry(origin).or_default();
        stream.bytes += cost(&batch);
        self.bytes += cost(&batch);
        if has_long_keys(&batch) {
            self.long.push_back((origin, batch.first.0));
        }
        let run = stream.run_of(batch.first.0);
        stream.runs.entry(run).or_default().push_back(batch);
        self.order.push_back((origin, run, now));
        while self.bytes > self.config.bytes_max && self.order.len() > 1 {
            if !self.shorten() {
                self.evict(now);
            }
        }
    }

    /// When the batch with a record came, if it is still here. Takes a step for each batch that came since.
    pub(super) fn came_at(&self, origin: Origin, seq: u64) -> Option<Instant> {
        let (&number, run) = self.streams.get(&origin)?.runs.range(..=seq).next_back()?;
        let place = run.partition_point(|batch| batch.last().0 < seq);
        run.get(place).filter(|batch| batch.first.0 <= seq)?;
        let mut of_run = self.order.iter().filter(|&&(of, run, _)| (of, run) == (origin, number));
        of_run.nth_back(run.len() - 1 - place).map(|&(.., at)| at)
    }

    /// The oldest batch with long keys goes on with their hashes. Returns whether that made room: one look
    /// each time, so that many batches with long tags or prefixes, which stay as they are, hold up nobody.
    fn shorten(&mut self) -> bool {
        let Some((origin, first)) = self.long.pop_front() else { return false };
        let Some(stream) = self.streams.get_mut(&origin) else { return false };
        let Some((_, run)) = stream.runs.range_mut(..=first).next_back() else { return false };
        let at = run.partition_point(|batch| batch.first.0 < first);
        let Some(batch) = run.get_mut(at) else { return false };
        let Some(short) = batch.with_keys_hashed(&self.config.hasher) else { return false };
        let saved = cost(batch) - cost(&short);
        *batch = short;
        stream.bytes -= saved;
        self.bytes -= saved;
        true
    }

    /// The oldest batch makes room: from now on only its summary can be had.
    fn evict(&mut self, now: Instant) {
        let Some((origin, number, _)) = self.order.pop_front() else { return };
        let Some(stream) = self.streams.get_mut(&origin) else { return };
        let Some(run) = stream.runs.get_mut(&number) else { return };
        let Some(batch) = run.pop_front() else { return };
        if run.is_empty() {
            stream.runs.remove(&number);
        } else if run.len() < run.capacity() / 4 {
            run.shrink_to(run.capacity() / 2);
        }
        let (first, last) = (batch.first.0, batch.last().0);
        if self.long.front() == Some(&(origin, first)) {
            self.long.pop_front();
        }
        stream.floor = stream.floor.max(last + 1);
        stream.bytes -= cost(&batch);
        if stream.forgotten && stream.runs.is_empty() {
            self.streams.remove(&origin);
        }
        self.bytes -= cost(&batch);
        let hasher = &self.config.hasher;
        self.summaries.add(origin, first, last, |touched| touch(&batch, hasher, touched), now);
        self.spare = Some(batch.wire);
    }

    /// Lets go of what is too old. Cheap while nothing is.
    pub(super) fn expire(&mut self, now: Instant) {
        let oldest = |log: &Self| log.order.front().map(|&(_, _, at)| at);
        for _ in 0..EXPIRE_PER_TURN {
            if oldest(self).is_none_or(|at| now < at + self.config.age_max) {
                break;
            }
            self.evict(now);
        }
        if now >= self.swept_at + SWEEP_EVERY {
            self.swept_at = now;
            self.summaries.expire(now);
        }
    }

    /// Records that nobody could supply: what they may have touched is all that is known of them.
    pub(super) fn sum_up(
        &mut self,
        origin: Origin,
        lo: u64,
        hi: u64,
        touched: &Touched,
        now: Instant,
    ) {
        self.summaries.add(origin, lo, hi, |held| held.merge(touched), now);
    }

    /// A stream is tracked no more. Its batches leave in their turn, since someone may be fetching them.
    pub(super) fn forget(&mut self, origin: Origin) {
        if let Some(stream) = self.streams.get_mut(&origin) {
            stream.forgotten = true;
            if stream.runs.is_empty() {
                self.streams.remove(&origin);
            }
        }
    }

    /// What the records from `lo` on touched; see [`Summaries::prefix`].
    pub(super) fn summary(&self, origin: Origin, lo: u64, hi: u64) -> (u64, Option<Touched>) {
        self.summaries.prefix(origin, lo, hi)
    }

    /// The least number from which on the log has what was applied; at least 1.
    pub(super) fn floor(&self, origin: Origin) -> u64 {
        self.streams.get(&origin).map_or(1, |stream| stream.floor.max(1))
    }

    pub(super) fn range(&self, origin: Origin, lo: u64, hi: u64) -> impl Iterator<Item = &Batch> {
        let stream = self.streams.get(&origin);
        stream.into_iter().flat_map(move |stream| {
            // The run that begins below the range may reach into it.
            let start = stream.runs.range(..=lo).next_back().map_or(lo, |(&run, _)| run);
            stream.runs.range(start..=hi).flat_map(move |(_, run)| {
                let start = run.partition_point(|batch| batch.last().0 < lo);
                run.range(start..).take_while(move |batch| batch.first.0 <= hi)
            })
        })
    }

    pub(super) fn bytes_of(&self, origin: Origin) -> usize {
        self.streams.get(&origin).map_or(0, |stream| stream.bytes)
    }

    pub(super) const fn bytes(&self) -> (usize, usize) {
        (self.bytes, self.config.bytes_max)
    }

    pub(super) const fn summary_bytes(&self) -> usize {
        self.summaries.bytes()
    }

    pub(super) fn check_invariants(&self) {
        let batches = || self.streams.values().flat_map(|stream| stream.runs.values()).flatten();
        assert_eq!(batches().count(), self.order.len(), "each batch has one place in the order");
        let bytes: usize = batches().map(cost).sum();
        assert_eq!(bytes, self.bytes, "bytes are counted");
        let is_there = |&(origin, first): &(Origin, u64)| {
            self.range(origin, first, first).next().is_some_and(|batch| batch.first.0 == first)
        };
        assert!(self.long.iter().all(is_there), "long keys are sought in batches that are gone");
        let max = self.config.bytes_max;
        assert!(self.bytes <= max || self.order.len() == 1, "the budget holds");
        self.summaries.check_invariants();
    }
}
