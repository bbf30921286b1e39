//! Per-origin record streams: sequence numbers, duplicate and gap detection, and the log.
//!
//! A batch is applied completely or not at all. Applying one twice is harmless, but missing one is
//! not.
//!
//! All streams share one log, which evicts the oldest batches first. A stream's *floor* is the
//! lowest sequence number that the log can supply, and summaries describe the evicted records.
//! Other modules decide when to request or send records.

mod lifecycle;
mod log;
mod markers;
mod positions;
mod summary;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::error::DropReason;
use crate::id::{Origin, PeerId, Seq};
use crate::limits::{ADVANCED_MAX, DIGEST_BUCKETS, FORGOTTEN_MAX, GAPS_MAX, STREAMS_MAX};
use crate::range_set::RangeSet;
use crate::rng::mix;
use crate::shards::Touched;
use crate::time::Instant;
use crate::wire::batch::Batch;
use crate::wire::seal::BodyBuffer;
use crate::wire::section::{Head, StreamRange};

use self::log::Log;
pub(crate) use self::markers::Marker;
pub use self::markers::MarkerBasis;
pub use self::positions::Marks;

pub use self::lifecycle::OriginState;
pub(crate) use self::log::LogConfig;

/// Maximum length of a stream that a joining peer pulls from the start, if all its records are
/// still available. A longer stream is adopted at its head, and the caches are flushed.
pub const JOIN_PULL_RECORDS_MAX: u64 = 4_096;

/// The result of receiving a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// Every record in it was applied before.
    Duplicate,
    /// The batch has new records and must be applied.
    Fresh,
}

/// A snapshot of the local state of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamView {
    /// The stream's origin.
    pub origin: Origin,
    /// All records up to this sequence number are applied.
    pub applied: Seq,
    /// The highest sequence number known to exist.
    pub head: Seq,
    /// The lowest sequence number that the local log can supply. Above `head` if it has none.
    pub floor: Seq,
    /// The number of records up to `head` that are not applied.
    pub missing: u64,
    /// The size of the stream's batches in the log, in bytes.
    pub log_bytes: usize,
    /// The state of the origin.
    pub state: OriginState,
    /// Whether the stream has ended at `head`: it is fully applied and nothing more is expected.
    pub ended: bool,
}

#[derive(Clone, Debug, Default)]
struct Stream {
    /// The position at which this peer started tracking the stream.
    start: u64,
    /// The position up to which every record is applied.
    applied: u64,
    /// Records applied beyond a gap. All are greater than `applied + 1`.
    out_of_order: RangeSet,
    /// The highest sequence number known to exist. At least `applied` and everything in
    /// `out_of_order`.
    head: u64,
    /// Whether this peer adopted the stream at a head while joining.
    adopted: bool,
    /// Whether another peer relies on this one to pass the stream on.
    is_vouched: bool,
    /// The head when this peer finished joining, or when it later first learned of the stream.
    initial_head: u64,
    /// The peer that most recently revealed missing records.
    revealed_by: Option<PeerId>,
    /// When `head` last advanced.
    moved_at: Instant,
    /// The state of the origin, which last changed at `state_changed_at`.
    state: OriginState,
    state_changed_at: Instant,
    /// Whether the stream had ended, or was too old or large to replay, at the last review.
    is_history: bool,
}

impl Stream {
    fn apply(&mut self, lo: u64, hi: u64) {
        if lo <= self.applied + 1 {
            self.applied = self.applied.max(hi);
        } else {
            self.out_of_order.insert(lo, hi);
        }
        self.out_of_order.remove_to(self.applied);
        while let Some(end) = self.out_of_order.take_adjacent(self.applied) {
            self.applied = self.applied.max(end);
        }
    }

    fn contains(&self, lo: u64, hi: u64) -> bool {
        hi <= self.applied || self.out_of_order.gaps(lo.max(self.applied + 1), hi).next().is_none()
    }

    fn missing(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.out_of_order.gaps(self.applied + 1, self.head)
    }
}

/// The streams whose applied positions have advanced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advanced {
    /// These streams, at most [`ADVANCED_MAX`].
    Some(BTreeSet<Origin>),
    /// Any stream may have advanced.
    All,
}

impl Advanced {
    fn add(&mut self, origin: Origin) {
        if let Self::Some(origins) = self
            && origins.insert(origin)
            && origins.len() > ADVANCED_MAX
        {
            *self = Self::All;
        }
    }
}

/// The state of every stream that this peer tracks.
#[derive(Debug)]
pub(crate) struct Streams {
    own: Origin,
    streams: BTreeMap<Origin, Stream>,
    /// The number of streams ever tracked. Unlike the current count, this reveals new streams even
    /// if as many were removed.
    tracked_total: u64,
    log: Log,
    buckets: [u64; DIGEST_BUCKETS],
    joined: bool,
    /// The positions of a previous process, after a warm restart. If set, no records are skipped
    /// while joining.
    resumed: Option<BTreeMap<Origin, u64>>,
    /// See [`Streams::finish_resuming`].
    has_resumed: bool,
    adopted: bool,
    /// When any head last advanced.
    moved_at: Instant,
    /// The markers of the streams that are forgotten or retired.
    forgotten: BTreeMap<Origin, Marker>,
    /// The retired streams, oldest first. Some may have reopened since.
    retired: VecDeque<Origin>,
    lost: Vec<StreamRange>,
    advanced: Advanced,
}

/// Returns the digest bucket of an origin (W-19).
#[must_use]
pub(crate) fn bucket_of(origin: Origin) -> usize {
    let mixed = mix(origin.peer.0 ^ origin.boot.0.rotate_left(32));
    usize::try_from(mixed % DIGEST_BUCKETS as u64).expect("invariant: below DIGEST_BUCKETS")
}

/// Returns a stream's contribution to its bucket's fingerprint. Zero for an empty stream, which
/// peers need not know about.
fn stream_fingerprint(origin: Origin, head: u64) -> u64 {
    if head == 0 { 0 } else { mix(mix(origin.peer.0) ^ mix(origin.boot.0).rotate_left(7) ^ head) }
}

impl Streams {
    /// Creates the state of a peer that has not issued or received any records.
    #[must_use]
    pub(crate) fn new(own: Origin, log: LogConfig) -> Self {
        let mut streams = BTreeMap::new();
        streams.insert(own, Stream::default());
        Self {
            own,
            streams,
            tracked_total: 1,
            log: Log::new(log),
            buckets: [0; DIGEST_BUCKETS],
            joined: false,
            resumed: None,
            has_resumed: false,
            adopted: false,
            moved_at: Instant::ZERO,
            forgotten: BTreeMap::new(),
            retired: VecDeque::new(),
            lost: Vec::new(),
            advanced: Advanced::All,
        }
    }

    /// Returns `true` if a newly discovered stream is pulled from its start instead of adopted.
    pub(crate) const fn pulls_from_start(&self) -> bool {
        self.joined || self.resumed.is_some()
    }

    /// Returns this peer's origin.
    #[must_use]
    pub(crate) const fn own(&self) -> Origin {
        self.own
    }

    /// Starts a new local stream after a change of identity. The old stream stays, and is served
    /// like a remote one.
    pub(crate) fn rename_own(&mut self, own: Origin) {
        self.own = own;
        self.streams.entry(own).or_default();
        self.tracked_total += 1;
        self.advanced.add(own);
    }

    /// Returns `true` once this peer has adopted the heads of a mesh.
    #[must_use]
    pub(crate) const fn joined(&self) -> bool {
        self.joined
    }

    /// Completes joining. Returns `true` if records were skipped, so the caches must be flushed.
    pub(crate) fn finish_joining(&mut self) -> bool {
        self.joined = true;
        self.streams.values_mut().for_each(|stream| stream.initial_head = stream.head);
        self.advanced = Advanced::All;
        std::mem::take(&mut self.adopted)
    }

    /// Returns `true` if the record is known to predate this peer's joining or its first contact
    /// with the stream.
    #[must_use]
    pub(crate) fn is_past(&self, origin: Origin, seq: Seq) -> bool {
        !self.joined || self.streams.get(&origin).is_some_and(|stream| seq.0 <= stream.initial_head)
    }

    fn advance_head(&mut self, origin: Origin, head: u64, now: Instant) {
        let Some(stream) = self.streams.get_mut(&origin) else { return };
        if head > stream.head {
            self.buckets[bucket_of(origin)] ^=
                stream_fingerprint(origin, stream.head) ^ stream_fingerprint(origin, head);
            stream.head = head;
            stream.moved_at = now;
            self.moved_at = now;
        }
    }

    /// Starts tracking a stream after position `applied`, unless it is already tracked.
    fn track(&mut self, origin: Origin, applied: u64, now: Instant) -> Result<(), DropReason> {
        if self.streams.contains_key(&origin) {
            return Ok(());
        }
        // Read this before evicting: forgetting another stream may displace this entry.
        let known = self.forgotten.get(&origin).map_or(0, |marker| marker.last.0);
        let known = known.max(self.resumed_position(origin));
        if self.streams.len() >= STREAMS_MAX {
            self.evict_stream(now);
        }
        if self.streams.len() >= STREAMS_MAX {
            return Err(DropReason::StreamLimit);
        }
        self.adopted |= applied > 0;
        // A forgotten stream was fully applied.
        self.forgotten.remove(&origin);
        let (applied, adopted) = (applied.max(known), applied > 0);
        let (moved_at, state_changed_at) = (now, now);
        let start = applied;
        let stream =
            Stream { start, applied, adopted, moved_at, state_changed_at, ..Stream::default() };
        self.streams.insert(origin, stream);
        self.tracked_total += 1;
        self.log.start_stream(origin, applied + 1);
        self.advance_head(origin, applied, now);
        self.advanced.add(origin);
        Ok(())
    }

    /// Returns the first sequence number of the next local batch.
    #[must_use]
    pub(crate) fn next_own(&self) -> Seq {
        Seq(self.streams.get(&self.own).map_or(0, |stream| stream.head) + 1)
    }

    /// Logs a local batch, which must begin at [`Streams::next_own`].
    pub(crate) fn issue(&mut self, batch: Batch, now: Instant) {
        debug_assert_eq!(batch.first, self.next_own(), "local sequence numbers must be contiguous");
        let (own, last) = (self.own, batch.last().0);
        if let Some(stream) = self.streams.get_mut(&own) {
            stream.apply(batch.first.0, last);
            self.advanced.add(own);
        }
        self.advance_head(own, last, now);
        self.log.push(own, batch, now);
    }

    /// Returns `true` if all of `first..=last` is applied, so the batch need not be decoded.
    #[must_use]
    pub(crate) fn is_duplicate(&self, origin: Origin, first: Seq, last: Seq) -> bool {
        match self.streams.get(&origin) {
            Some(stream) => stream.contains(first.0, last.0),
            None => self.forgotten(origin).is_some_and(|last_seq| last <= last_seq),
        }
    }

    /// Copies a batch's bytes into a buffer for the log.
    pub(crate) fn copy_of(&mut self, wire: &[u8]) -> Arc<BodyBuffer> {
        self.log.copy_buffer(wire)
    }

    /// Marks a batch as applied and logs it.
    ///
    /// # Errors
    /// Returns [`DropReason::StreamLimit`] or [`DropReason::GapLimit`] at those limits. Only the
    /// head is updated, so that the batch is pulled later.
    pub(crate) fn receive(
        &mut self,
        origin: Origin,
        batch: Batch,
        now: Instant,
    ) -> Result<Receipt, DropReason> {
        let (first, last) = (batch.first.0, batch.last().0);
        // A joining peer adopts a stream at the first batch it sees. The flush that completes
        // joining covers the earlier records.
        self.track(origin, if self.pulls_from_start() { 0 } else { first - 1 }, now)?;
        self.advance_head(origin, last, now);
        let stream = self.streams.get_mut(&origin).ok_or(DropReason::StreamLimit)?;
        if stream.contains(first, last) {
            return Ok(Receipt::Duplicate);
        }
        if first > stream.applied + 1 && stream.out_of_order.ranges() >= GAPS_MAX {
            return Err(DropReason::GapLimit);
        }
        stream.apply(first, last);
        self.advanced.add(origin);
        self.log.push(origin, batch, now);
        Ok(Receipt::Fresh)
    }

    /// Starts tracking the stream of a peer that announces itself, even if the stream is empty.
    ///
    /// # Errors
    /// Returns [`DropReason::StreamLimit`] if too many streams are tracked.
    pub(crate) fn ensure_tracked(
        &mut self,
        origin: Origin,
        now: Instant,
    ) -> Result<(), DropReason> {
        self.track(origin, 0, now)
    }

    /// Records a head that another peer reported. Returns `true` if records are missing locally.
    ///
    /// # Errors
    /// Returns [`DropReason::StreamLimit`] if too many streams are tracked.
    pub(crate) fn hear(
        &mut self,
        head: Head,
        from: PeerId,
        now: Instant,
    ) -> Result<bool, DropReason> {
        let known = self.forgotten(head.origin).unwrap_or_default();
        if head.origin == self.own || head.head.0 == 0 || head.head <= known {
            return Ok(false);
        }
        let is_short = head.floor.0 <= 1 && head.head.0 <= JOIN_PULL_RECORDS_MAX;
        let pull_all = self.pulls_from_start() || (is_short && !head.origin.is_retirement());
        // A peer that joins later is tracked before it has records, so an untracked stream is an
        // old one.
        let is_old = !self.streams.contains_key(&head.origin);
        self.track(head.origin, if pull_all { 0 } else { head.head.0 }, now)?;
        self.advance_head(head.origin, head.head.0, now);
        let stream = self.streams.get_mut(&head.origin).ok_or(DropReason::StreamLimit)?;
        if is_old {
            stream.initial_head = head.head.0;
        }
        let missing = stream.missing().next().is_some();
        if missing {
            stream.revealed_by = Some(from);
        }
        Ok(missing)
    }

    /// Records the peer that revealed a gap by sending a later batch.
    pub(crate) fn revealed(&mut self, origin: Origin, from: PeerId) {
        if let Some(stream) = self.streams.get_mut(&origin) {
            stream.revealed_by = Some(from);
        }
    }

    /// Returns the peer that most recently revealed a gap in this stream.
    #[must_use]
    pub(crate) fn revealed_by(&self, origin: Origin) -> Option<PeerId> {
        self.streams.get(&origin)?.revealed_by
    }

    /// Returns up to `limit` missing ranges of a stream, in ascending order.
    #[cfg(test)]
    pub(crate) fn missing(&self, origin: Origin, limit: usize) -> Vec<(Seq, Seq)> {
        self.missing_after(origin, Seq(0), limit)
    }

    /// Returns up to `limit` missing ranges of a stream above `after`, in ascending order.
    pub(crate) fn missing_after(
        &self,
        origin: Origin,
        after: Seq,
        limit: usize,
    ) -> Vec<(Seq, Seq)> {
        self.streams.get(&origin).map_or_else(Vec::new, |stream| {
            let gaps = stream.missing().filter(|&(_, hi)| hi > after.0).take(limit);
            gaps.map(|(lo, hi)| (Seq(lo).max(after.next()), Seq(hi))).collect()
        })
    }

    /// Returns `true` if any record up to the stream's head is missing.
    #[must_use]
    pub(crate) fn is_missing(&self, origin: Origin) -> bool {
        self.streams.get(&origin).is_some_and(|stream| stream.missing().next().is_some())
    }

    /// Marks an unrecoverable range as applied after its flush, and keeps `touched` as its summary
    /// for other peers.
    pub(crate) fn give_up(&mut self, range: StreamRange, touched: &Touched, now: Instant) {
        let StreamRange { origin, lo, hi } = range;
        let Some(stream) = self.streams.get_mut(&origin) else { return };
        let hi = hi.0.min(stream.head);
        if lo.0 > hi {
            return;
        }
        stream.apply(lo.0, hi);
        self.advanced.add(origin);
        if !touched.is_everything() {
            self.log.add_summary(origin, lo.0, hi, touched, now);
        }
    }

    /// Evicts log contents that exceed their age limit.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.log.expire(now);
    }

    /// Returns the summary of evicted records from `lo`: the last sequence number that it covers,
    /// at most `hi`, and the affected shards, or `None` if they are unknown.
    #[must_use]
    pub(crate) fn summary(&self, origin: Origin, lo: Seq, hi: Seq) -> (Seq, Option<Touched>) {
        let (end, touched) = self.log.summary(origin, lo.0, hi.0);
        (Seq(end), touched)
    }

    /// Returns the logged batches that overlap a range, in ascending order.
    pub(crate) fn logged(&self, origin: Origin, lo: Seq, hi: Seq) -> impl Iterator<Item = &Batch> {
        self.log.range(origin, lo.0, hi.0)
    }

    /// Returns when a record was logged, if it is still in the log.
    #[must_use]
    pub(crate) fn logged_at(&self, origin: Origin, seq: Seq) -> Option<Instant> {
        self.log.arrival_time(origin, seq.0)
    }

    /// Returns the parts of `lo..=hi` that are applied, whether or not they are still logged.
    #[must_use]
    pub(crate) fn applied_within(&self, origin: Origin, lo: Seq, hi: Seq) -> RangeSet {
        let mut applied = RangeSet::new();
        if let Some(stream) = self.streams.get(&origin) {
            applied.insert(lo.0, hi.0.min(stream.applied));
            for (from, to) in stream.out_of_order.iter() {
                applied.insert(from.max(lo.0), to.min(hi.0));
            }
        } else if let Some(last_seq) = self.forgotten(origin) {
            applied.insert(lo.0, hi.0.min(last_seq.0));
        }
        applied
    }

    /// Returns the streams whose applied position or known state changed since the last call.
    pub(crate) fn take_advanced(&mut self) -> Advanced {
        std::mem::replace(&mut self.advanced, Advanced::Some(BTreeSet::new()))
    }

    /// Returns when this peer last saw the stream's head advance.
    #[must_use]
    pub(crate) fn moved_at(&self, origin: Origin) -> Instant {
        self.streams.get(&origin).map_or(Instant::ZERO, |stream| stream.moved_at)
    }

    /// Returns a stream's contiguous applied position and the highest sequence number seen.
    #[must_use]
    pub(crate) fn marks(&self, origin: Origin) -> (Seq, Seq) {
        self.streams
            .get(&origin)
            .map_or_else(Default::default, |stream| (Seq(stream.applied), Seq(stream.head)))
    }

    /// Returns the position up to which a stream is applied, whether or not it is still tracked.
    pub(crate) fn position(&self, origin: Origin) -> Seq {
        let tracked = self.streams.get(&origin).map(|stream| Seq(stream.applied));
        tracked.or_else(|| self.forgotten(origin)).unwrap_or_default()
    }

    /// Takes responsibility for passing a stream on. Returns `false` if it is not applied up to
    /// `position`, or if a joining peer has only adopted it at its head.
    pub(crate) fn vouch(&mut self, origin: Origin, position: Seq) -> bool {
        let Some(stream) = self.streams.get_mut(&origin) else {
            return position <= self.forgotten(origin).unwrap_or_default();
        };
        let is_applied = position.0 <= stream.applied && (self.joined || !stream.adopted);
        stream.is_vouched |= is_applied && position.0 > 0;
        is_applied
    }

    /// Returns the streams that this peer has [vouched](Self::vouch) for, with their positions.
    pub(crate) fn vouched(&self) -> impl Iterator<Item = (Origin, Seq)> {
        let vouched = self.streams.iter().filter(|(_, stream)| stream.is_vouched);
        vouched.map(|(&origin, stream)| (origin, Seq(stream.applied)))
    }

    /// Returns the total number of streams ever tracked.
    #[must_use]
    pub(crate) const fn taken_up(&self) -> u64 {
        self.tracked_total
    }

    /// Returns each stream with its contiguous applied position and its head, ordered by origin.
    pub(crate) fn all_marks(&self) -> impl Iterator<Item = (Origin, Seq, Seq)> {
        self.streams.iter().map(|(&o, stream)| (o, Seq(stream.applied), Seq(stream.head)))
    }

    /// Returns each stream's highest applied sequence number, ignoring gaps, ordered by origin.
    pub(crate) fn greatest_applied(&self) -> impl Iterator<Item = (Origin, Seq)> {
        let greatest = |stream: &Stream| stream.out_of_order.last().unwrap_or(stream.applied);
        self.streams.iter().map(move |(&origin, stream)| (origin, Seq(greatest(stream))))
    }

    /// Returns each stream with the position at which this peer adopted it and its contiguous
    /// applied position, ordered by origin.
    pub(crate) fn begun(&self) -> impl Iterator<Item = (Origin, Seq, Seq)> {
        self.streams.iter().map(|(&o, stream)| (o, Seq(stream.start), Seq(stream.applied)))
    }

    /// Returns the fingerprint of all heads, by bucket.
    #[must_use]
    pub(crate) const fn fingerprint(&self) -> [u64; DIGEST_BUCKETS] {
        self.buckets
    }

    fn head_of(&self, origin: Origin, stream: &Stream) -> Head {
        // A floor above the head makes a joining peer adopt the stream instead of replaying it.
        let is_history = stream.is_history || origin.is_retirement() && stream.applied > 0;
        let floor = if is_history { stream.head + 1 } else { self.log.floor(origin) };
        Head { origin, head: Seq(stream.head), floor: Seq(floor) }
    }

    /// Returns the head of this peer's stream.
    #[must_use]
    pub(crate) fn own_head(&self) -> Head {
        let empty = Head { origin: self.own, head: Seq(0), floor: Seq(1) };
        self.streams.get(&self.own).map_or(empty, |stream| self.head_of(self.own, stream))
    }

    /// Returns the heads of the non-empty streams in the buckets that `wanted` selects.
    pub(crate) fn heads(&self, wanted: impl Fn(usize) -> bool) -> impl Iterator<Item = Head> {
        self.streams
            .iter()
            .filter(move |(origin, stream)| stream.head > 0 && wanted(bucket_of(**origin)))
            .map(|(&origin, stream)| self.head_of(origin, stream))
    }

    /// Returns `true` if any head has advanced since `since`.
    #[must_use]
    pub(crate) fn any_moved_since(&self, since: Instant) -> bool {
        self.moved_at >= since
    }

    /// Returns up to `limit` heads that have advanced since `since`.
    pub(crate) fn moved_since(&self, since: Instant, limit: usize) -> impl Iterator<Item = Head> {
        // Avoid scanning every stream for each packet while the mesh is idle.
        let streams = (self.moved_at >= since).then_some(&self.streams);
        streams
            .into_iter()
            .flatten()
            .filter(move |(_, stream)| stream.head > 0 && stream.moved_at >= since)
            .take(limit)
            .map(|(&origin, stream)| self.head_of(origin, stream))
    }

    /// Returns a snapshot of every stream, for status output.
    pub(crate) fn views(&self, now: Instant) -> impl Iterator<Item = StreamView> {
        self.streams.iter().map(move |(&origin, stream)| StreamView {
            origin,
            applied: Seq(stream.applied),
            head: Seq(stream.head),
            floor: Seq(self.log.floor(origin)),
            missing: stream.missing().map(|(lo, hi)| hi - lo + 1).sum(),
            log_bytes: self.log.bytes_of(origin),
            state: stream.state,
            ended: self.ending_of(origin, now).is_some(),
        })
    }

    /// Returns the log's current and maximum size, in bytes.
    #[must_use]
    pub(crate) const fn log_bytes(&self) -> (usize, usize) {
        self.log.bytes()
    }

    /// Returns the size of the summaries of evicted records, in bytes.
    #[must_use]
    pub(crate) const fn summary_bytes(&self) -> usize {
        self.log.summary_bytes()
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        let mut buckets = [0; DIGEST_BUCKETS];
        for (&origin, stream) in &self.streams {
            stream.out_of_order.check_invariants();
            assert!(stream.applied <= stream.head, "{origin}: applied position exceeds head");
            assert!(
                stream.out_of_order.last().unwrap_or(0) <= stream.head,
                "{origin}: applied range exceeds head"
            );
            assert!(
                !stream.out_of_order.contains(stream.applied + 1),
                "{origin}: applied position not advanced"
            );
            assert!(stream.out_of_order.ranges() <= GAPS_MAX + 1, "{origin}: too many gaps");
            buckets[bucket_of(origin)] ^= stream_fingerprint(origin, stream.head);
        }
        assert_eq!(buckets, self.buckets, "fingerprint out of sync");
        assert!(self.streams.len() <= STREAMS_MAX, "too many streams");
        assert!(self.forgotten.len() <= FORGOTTEN_MAX, "too many forgotten streams");
        let tracked = |origin| self.streams.contains_key(origin);
        assert!(!self.forgotten.keys().any(tracked), "stream is both forgotten and tracked");
        self.log.check_invariants();
    }
}

#[cfg(test)]
mod tests;
