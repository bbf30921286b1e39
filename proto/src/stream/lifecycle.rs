//! The lifecycle of a stream: open, ended and forgotten.
//!
//! A stream whose origin is gone has *ended* once all its known records are applied and it has been
//! quiet for a while. An ending is provisional: a higher sequence number, or the origin's return,
//! reopens the stream.
//!
//! When every peer that could need the stream has reported the same ending, it is *forgotten*. Only
//! its [`Marker`] is kept, for a day unless the stream is retired. Its records stay in the log
//! until normal eviction, because a peer that has just joined may still be pulling them.

use super::{Marker, MarkerBasis, Stream, Streams, bucket_of, stream_fingerprint};
use crate::id::{Origin, PeerId, Seq};
use crate::limits::{ENDED_AFTER, FORGOTTEN_AGE};
use crate::time::Instant;
use crate::wire::section::StreamRange;

/// The bytes of bulky batches up to which a joining peer replays a stream, so that a few values
/// cause no flush.
const REPLAY_BULKY_BYTES_MAX: usize = 64 << 10;

/// The known state of the process that issues a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OriginState {
    /// The origin is live, or presumed live.
    #[default]
    Open,
    /// The origin was declared down or is known only indirectly. It may only be partitioned.
    Down,
    /// The origin left gracefully.
    Closed,
    /// A newer generation of the same peer is known.
    Superseded,
}

impl OriginState {
    /// Returns `true` if no more records are expected, except any that a partition still hides.
    #[must_use]
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Closed | Self::Superseded)
    }
}

impl Stream {
    /// Returns `true` if the origin is gone, all known records are applied, and neither the head
    /// nor the state has changed for [`ENDED_AFTER`].
    fn has_ended(&self, now: Instant) -> bool {
        let is_quiet = |at: Instant| now >= at + ENDED_AFTER;
        self.state != OriginState::Open
            && self.applied == self.head
            && is_quiet(self.moved_at)
            && is_quiet(self.state_changed_at)
    }
}

impl Streams {
    /// Updates the state of each stream's origin from the membership, as given by `state_of`.
    ///
    /// A newer stream of the same peer takes precedence over `state_of`, and a graceful leave is
    /// remembered after the membership has forgotten it.
    pub(crate) fn review(&mut self, now: Instant, state_of: impl Fn(Origin) -> OriginState) {
        let own = self.own;
        let mut newer: Option<PeerId> = None;
        for (&origin, stream) in self.streams.iter_mut().rev() {
            let state = match state_of(origin) {
                _ if origin == own => OriginState::Open,
                _ if origin.is_retirement() => OriginState::Closed,
                OriginState::Open => OriginState::Open,
                _ if newer == Some(origin.peer) => OriginState::Superseded,
                OriginState::Down if stream.state.is_over() => stream.state,
                state => state,
            };
            newer = Some(origin.peer);
            if state != stream.state {
                (stream.state, stream.state_changed_at) = (state, now);
            }
            stream.is_history = stream.has_ended(now);
        }
        // Retired streams leave by count, and are usually the only ones here.
        if self.forgotten.len() > self.retired.len() {
            self.forgotten.retain(|_, marker| marker.is_retired || marker.at + FORGOTTEN_AGE > now);
        }
        // An empty stream has no ending to agree on, so it is dropped without reports.
        let log = &mut self.log;
        self.streams.retain(|&origin, stream| {
            let empty = stream.head == 0 && stream.has_ended(now);
            if empty {
                log.forget(origin);
            }
            !empty
        });
    }

    /// Stops offering joining peers the streams that began before `wall_ms`, and those of large
    /// records. Call it after a review.
    ///
    /// Each peer that replays a stream logs it again, so a chain of joiners would offer it forever,
    /// and the next one would flush when the origin reports its first records as gone.
    pub(crate) fn mark_history(&mut self, wall_ms: u64) {
        for (&origin, stream) in self.streams.iter_mut().filter(|(_, it)| !it.is_history) {
            let first = self.log.range(origin, 1, 1).next();
            stream.is_history = first.is_some_and(|batch| batch.base.millis() < wall_ms)
                || self.log.bulky_bytes_of(origin) > REPLAY_BULKY_BYTES_MAX;
        }
    }

    /// Returns the state of a stream's origin at the last review, or `None` if it is not tracked.
    #[must_use]
    pub(crate) fn origin_state(&self, origin: Origin) -> Option<OriginState> {
        self.streams.get(&origin).map(|stream| stream.state)
    }

    /// Returns the ended streams and their final sequence numbers.
    pub(crate) fn ended(&self, now: Instant) -> impl Iterator<Item = (Origin, Seq)> {
        self.streams
            .iter()
            .filter(move |(_, stream)| stream.head > 0 && stream.has_ended(now))
            // Only a later retirement may remove one.
            .filter(|(origin, _)| !origin.is_retirement())
            .map(|(&origin, stream)| (origin, Seq(stream.head)))
    }

    /// Returns a stream's final sequence number, if it has ended.
    #[must_use]
    pub(crate) fn ending_of(&self, origin: Origin, now: Instant) -> Option<Seq> {
        self.streams.get(&origin).filter(|s| s.has_ended(now)).map(|s| Seq(s.head))
    }

    /// Returns the final sequence number of a forgotten stream.
    #[must_use]
    pub(crate) fn forgotten(&self, origin: Origin) -> Option<Seq> {
        self.forgotten.get(&origin).map(|marker| marker.last)
    }

    /// Returns all forgotten streams, with their final sequence numbers and the times at which they
    /// were forgotten.
    pub(crate) fn all_forgotten(&self) -> impl Iterator<Item = (Origin, Seq, Instant)> {
        let markers = self.markers().filter(|(_, marker)| marker.last.0 > 0);
        markers.map(|(origin, marker)| (origin, marker.last, marker.at))
    }

    /// Forgets a stream's positions. Its batches stay in the log until they are evicted.
    pub(crate) fn forget(&mut self, origin: Origin, now: Instant) {
        if let Some(stream) = self.untrack(origin) {
            self.insert_marker(origin, Marker::new(Seq(stream.head), now, MarkerBasis::Agreement));
        }
    }

    pub(super) fn untrack(&mut self, origin: Origin) -> Option<Stream> {
        let stream = self.streams.remove(&origin)?;
        self.buckets[bucket_of(origin)] ^= stream_fingerprint(origin, stream.head);
        self.log.forget(origin);
        Some(stream)
    }

    /// Resumes tracking a forgotten stream from its ending, because its origin has returned.
    pub(crate) fn reopen(&mut self, origin: Origin, now: Instant) {
        if self.forgotten.contains_key(&origin) {
            // Fails only at the stream limit, as for any other stream.
            let _ = self.track(origin, 0, now);
        }
    }

    /// Frees a slot by forgetting the least recently active stream whose origin is gone.
    ///
    /// Fully applied streams are preferred. If an incomplete one is evicted, its missing records
    /// are reported through [`Streams::take_lost`].
    pub(super) fn evict_stream(&mut self, now: Instant) {
        let candidates =
            self.streams.iter().filter(|(_, stream)| stream.state != OriginState::Open);
        let oldest = candidates.min_by_key(|(origin, stream)| {
            (origin.is_retirement(), stream.applied < stream.head, stream.moved_at)
        });
        let Some((&origin, stream)) = oldest else { return };
        if let Some((lo, _)) = stream.missing().next() {
            let hi = Seq(stream.head);
            self.lost.push(StreamRange { origin, lo: Seq(lo), hi });
        }
        self.forget(origin, now);
    }

    /// Removes and returns the missing ranges of streams evicted at the stream limit. The caller
    /// must flush everything for them.
    pub(crate) fn take_lost(&mut self) -> Vec<StreamRange> {
        std::mem::take(&mut self.lost)
    }
}
