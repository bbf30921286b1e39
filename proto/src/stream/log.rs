//! The retransmission log: batches of all streams, with one size and age limit and FIFO eviction.
//!
//! Local and remote batches are stored alike, so surviving peers can serve a dead origin's records.
//! A full log first replaces long keys with their hashes, oldest first, so that they do not shorten
//! the retention of other records. Records below a stream's *floor* have been evicted, and only
//! their summary remains for a while.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::summary::{Summaries, add_affected_shards};
use crate::id::{KeyHasher, Origin};
use crate::limits::{LOG_AGE_DEFAULT, LOG_BYTES_DEFAULT, SUMMARY_BYTES_MAX, WINDOW_BYTES_MAX};
use crate::shards::Touched;
use crate::time::Instant;
use crate::wire::batch::{Batch, Scratch};
use crate::wire::seal::BodyBuffer;

/// Configuration of the log and its summaries.
#[derive(Clone, Debug)]
pub(crate) struct LogConfig {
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
    pub(crate) const fn new(hasher: KeyHasher) -> Self {
        Self {
            bytes_max: LOG_BYTES_DEFAULT,
            age_max: LOG_AGE_DEFAULT,
            summary_bytes_max: SUMMARY_BYTES_MAX,
            hasher,
        }
    }
}

/// Maximum number of batches expired per call, so that a burst expires a few milliseconds of work
/// at a time.
const EXPIRED_PER_CALL_MAX: usize = 512;
/// Interval between sweeps for expired summaries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Memory overhead of a batch in bytes: map nodes, the shared header and its entry in `order`.
const BATCH_OVERHEAD_BYTES: usize = 128;

/// A batch's keys are worth hashing only if its size exceeds twice that of the hashes by at least
/// this many bytes.
const LONG_KEYS_BYTES_MIN: usize = 256;

/// A batch is bulky above this cost per record, which covers a full key in a batch of its own.
/// Larger records are mostly values, of which a replica needs only the last.
const BULKY_RECORD_BYTES: usize = 512;

fn has_long_keys(batch: &Batch) -> bool {
    batch.wire.len() >= LONG_KEYS_BYTES_MIN + 16 * batch.count as usize
}

#[derive(Debug, Default)]
struct StreamLog {
    /// Runs of consecutive batches that arrived in order, keyed by the run's original first
    /// sequence number. Most streams have one run. Batches that fill a gap start their own.
    runs: BTreeMap<u64, VecDeque<Batch>>,
    floor: u64,
    bytes: usize,
    /// The cost of the bulky batches so far, including evicted ones.
    bulky_bytes: usize,
    /// Whether the stream is forgotten. If so, this entry is removed with its last batch.
    forgotten: bool,
}

impl StreamLog {
    /// Returns the key of the run that a batch starting at `first` extends or starts.
    fn run_key_for(&self, first: u64) -> u64 {
        let is_adjacent =
            |run: &VecDeque<Batch>| run.back().is_some_and(|last| last.last().0 + 1 == first);
        let before = self.runs.range(..first).next_back();
        before.filter(|(_, run)| is_adjacent(run)).map_or(first, |(&run, _)| run)
    }
}

#[derive(Debug)]
pub(super) struct Log {
    streams: BTreeMap<Origin, StreamLog>,
    /// The run and arrival time of every batch, in arrival order. The next batch to evict is
    /// therefore always the first of its run.
    order: VecDeque<(Origin, u64, Instant)>,
    /// The first sequence numbers of batches that may have long keys, in arrival order, each with the
    /// value of `pushed_bytes` after it.
    long_keys: VecDeque<(Origin, u64, u64)>,
    /// The original cost of all batches so far.
    pushed_bytes: u64,
    bytes: usize,
    config: LogConfig,
    summaries: Summaries,
    swept_at: Instant,
    /// The buffer of the last evicted batch, kept for reuse.
    spare: Option<Arc<BodyBuffer>>,
    scratch: Scratch,
}

fn cost(batch: &Batch) -> usize {
    batch.wire.len() + BATCH_OVERHEAD_BYTES
}

impl Log {
    pub(super) fn new(config: LogConfig) -> Self {
        let summaries = Summaries::new(config.summary_bytes_max);
        Self {
            streams: BTreeMap::new(),
            order: VecDeque::new(),
            long_keys: VecDeque::new(),
            pushed_bytes: 0,
            bytes: 0,
            config,
            summaries,
            swept_at: Instant::ZERO,
            spare: None,
            scratch: Scratch::default(),
        }
    }

    /// Copies the bytes of a batch that may be logged, reusing the buffer of the last evicted batch
    /// if it has the same length.
    pub(super) fn copy_buffer(&mut self, wire: &[u8]) -> Arc<BodyBuffer> {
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

    /// Starts a stream's log at `floor`.
    ///
    /// Discards batches left from before the stream was forgotten, because their sequence numbers
    /// may be received again.
    pub(super) fn start_stream(&mut self, origin: Origin, floor: u64) {
        if let Some(stream) = self.streams.remove(&origin)
            && !stream.runs.is_empty()
        {
            self.bytes -= stream.bytes;
            self.order.retain(|&(entry_origin, ..)| entry_origin != origin);
            self.long_keys.retain(|&(entry_origin, ..)| entry_origin != origin);
        }
        self.streams.entry(origin).or_default().floor = floor;
    }

    pub(super) fn push(&mut self, origin: Origin, batch: Batch, now: Instant) {
        let stream = self.streams.entry(origin).or_default();
        stream.bytes += cost(&batch);
        self.bytes += cost(&batch);
        if cost(&batch) > BULKY_RECORD_BYTES * batch.count as usize {
            stream.bulky_bytes = stream.bulky_bytes.saturating_add(cost(&batch));
        }
        self.pushed_bytes += cost(&batch) as u64;
        if has_long_keys(&batch) {
            self.long_keys.push_back((origin, batch.first.0, self.pushed_bytes));
        }
        let run = stream.run_key_for(batch.first.0);
        stream.runs.entry(run).or_default().push_back(batch);
        self.order.push_back((origin, run, now));
        while self.bytes > self.config.bytes_max && self.order.len() > 1 {
            if !self.hash_long_keys() {
                self.evict(now);
            }
        }
    }

    /// Returns the arrival time of the batch that contains `seq`, if it is still logged. Linear in
    /// the number of later batches.
    pub(super) fn arrival_time(&self, origin: Origin, seq: u64) -> Option<Instant> {
        let (&run_key, run) = self.streams.get(&origin)?.runs.range(..=seq).next_back()?;
        let index = run.partition_point(|batch| batch.last().0 < seq);
        run.get(index).filter(|batch| batch.first.0 <= seq)?;
        let mut run_entries = self
            .order
            .iter()
            .filter(|&&(entry_origin, run, _)| (entry_origin, run) == (origin, run_key));
        run_entries.nth_back(run.len() - 1 - index).map(|&(.., at)| at)
    }

    /// Replaces the keys of the oldest batch in `long_keys` with their hashes. Returns `true` if
    /// this freed memory.
    ///
    /// Examines one batch per call, so that many batches with long tags or prefixes, which cannot
    /// be hashed, do not cause a stall.
    fn hash_long_keys(&mut self) -> bool {
        // The newest batches stay whole, because they repair lost packets.
        let whole_bytes = WINDOW_BYTES_MAX.min(self.config.bytes_max / 4) as u64;
        let oldest = self.long_keys.front().filter(|it| it.2 + whole_bytes <= self.pushed_bytes);
        let Some(&(origin, first, _)) = oldest else { return false };
        self.long_keys.pop_front();
        let Some(stream) = self.streams.get_mut(&origin) else { return false };
        let Some((_, run)) = stream.runs.range_mut(..=first).next_back() else { return false };
        let index = run.partition_point(|batch| batch.first.0 < first);
        let Some(batch) = run.get_mut(index) else { return false };
        let Some(hashed) = batch.with_keys_hashed(&self.config.hasher, &mut self.scratch) else {
            return false;
        };
        let saved = cost(batch) - cost(&hashed);
        *batch = hashed;
        stream.bytes -= saved;
        self.bytes -= saved;
        true
    }

    /// Evicts the oldest batch and adds it to the summaries.
    fn evict(&mut self, now: Instant) {
        let Some((origin, run_key, _)) = self.order.pop_front() else { return };
        let Some(stream) = self.streams.get_mut(&origin) else { return };
        let Some(run) = stream.runs.get_mut(&run_key) else { return };
        let Some(batch) = run.pop_front() else { return };
        if run.is_empty() {
            stream.runs.remove(&run_key);
        } else if run.len() < run.capacity() / 4 {
            run.shrink_to(run.capacity() / 2);
        }
        let (first, last) = (batch.first.0, batch.last().0);
        if self.long_keys.front().is_some_and(|it| (it.0, it.1) == (origin, first)) {
            self.long_keys.pop_front();
        }
        stream.floor = stream.floor.max(last + 1);
        stream.bytes -= cost(&batch);
        if stream.forgotten && stream.runs.is_empty() {
            self.streams.remove(&origin);
        }
        self.bytes -= cost(&batch);
        let hasher = &self.config.hasher;
        self.summaries.add(
            origin,
            first,
            last,
            |touched| add_affected_shards(&batch, hasher, touched),
            now,
        );
        self.spare = Some(batch.wire);
    }

    /// Evicts expired batches and summaries. Cheap if none has expired.
    pub(super) fn expire(&mut self, now: Instant) {
        let oldest = |log: &Self| log.order.front().map(|&(_, _, at)| at);
        for _ in 0..EXPIRED_PER_CALL_MAX {
            if oldest(self).is_none_or(|at| now < at + self.config.age_max) {
                break;
            }
            self.evict(now);
        }
        if now >= self.swept_at + SWEEP_INTERVAL {
            self.swept_at = now;
            self.summaries.expire(now);
        }
    }

    /// Records the shards that an unrecoverable range may have affected.
    pub(super) fn add_summary(
        &mut self,
        origin: Origin,
        lo: u64,
        hi: u64,
        touched: &Touched,
        now: Instant,
    ) {
        self.summaries.add(origin, lo, hi, |existing| existing.merge(touched), now);
    }

    /// Marks a stream as forgotten. Its batches are evicted normally, because a peer may still be
    /// pulling them.
    pub(super) fn forget(&mut self, origin: Origin) {
        if let Some(stream) = self.streams.get_mut(&origin) {
            stream.forgotten = true;
            if stream.runs.is_empty() {
                self.streams.remove(&origin);
            }
        }
    }

    /// Returns the summary of the records from `lo`. See [`Summaries::prefix`].
    pub(super) fn summary(&self, origin: Origin, lo: u64, hi: u64) -> (u64, Option<Touched>) {
        self.summaries.prefix(origin, lo, hi)
    }

    /// Returns the lowest sequence number from which all applied records are logged. At least 1.
    pub(super) fn floor(&self, origin: Origin) -> u64 {
        self.streams.get(&origin).map_or(1, |stream| stream.floor.max(1))
    }

    pub(super) fn range(&self, origin: Origin, lo: u64, hi: u64) -> impl Iterator<Item = &Batch> {
        let stream = self.streams.get(&origin);
        stream.into_iter().flat_map(move |stream| {
            // The last run that starts below the range may overlap it.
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

    pub(super) fn bulky_bytes_of(&self, origin: Origin) -> usize {
        self.streams.get(&origin).map_or(0, |stream| stream.bulky_bytes)
    }

    pub(super) const fn bytes(&self) -> (usize, usize) {
        (self.bytes, self.config.bytes_max)
    }

    pub(super) const fn summary_bytes(&self) -> usize {
        self.summaries.bytes()
    }

    pub(super) fn check_invariants(&self) {
        let batches = || self.streams.values().flat_map(|stream| stream.runs.values()).flatten();
        assert_eq!(
            batches().count(),
            self.order.len(),
            "each batch must have one entry in the eviction order"
        );
        let bytes: usize = batches().map(cost).sum();
        assert_eq!(bytes, self.bytes, "byte count out of sync");
        let is_logged = |&(origin, first, _): &(Origin, u64, u64)| {
            self.range(origin, first, first).next().is_some_and(|batch| batch.first.0 == first)
        };
        assert!(self.long_keys.iter().all(is_logged), "long-key queue refers to an evicted batch");
        let max = self.config.bytes_max;
        assert!(self.bytes <= max || self.order.len() == 1, "log exceeds its size limit");
        self.summaries.check_invariants();
    }
}
