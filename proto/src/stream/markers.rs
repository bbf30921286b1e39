//! Markers: the final positions of streams that are no longer tracked.
//!
//! A marker recognises late heads, and satisfies consistency tokens. Losing one costs a repair.

use super::Streams;
use crate::id::{Origin, Seq};
use crate::limits::FORGOTTEN_MAX;
use crate::time::Instant;

/// What a peer remembers of a stream that it has applied completely and no longer tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Marker {
    /// The final sequence number.
    pub last: Seq,
    /// When this peer stopped tracking the stream.
    pub at: Instant,
    /// Why this peer stopped tracking the stream.
    pub basis: MarkerBasis,
    /// Whether a retirement stands for the stream, so that it is no longer listed.
    pub is_retired: bool,
    /// Whether the stream was retired although later records may exist beyond a partition.
    pub is_presumed: bool,
}

/// The event that created a [`Marker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MarkerBasis {
    /// Every member reported that it has the stream (W-30).
    Agreement,
    /// This peer applied a retirement. Other members may still lack the stream.
    Retirement,
    /// The stream predates this peer, which skipped all of it when it joined.
    Join,
}

impl Marker {
    pub(super) const fn new(last: Seq, at: Instant, basis: MarkerBasis) -> Self {
        Self { last, at, basis, is_retired: false, is_presumed: false }
    }
}

impl Streams {
    pub(crate) fn marker(&self, origin: Origin) -> Option<Marker> {
        self.forgotten.get(&origin).copied()
    }

    pub(crate) fn markers(&self) -> impl Iterator<Item = (Origin, Marker)> {
        self.forgotten.iter().map(|(&origin, &marker)| (origin, marker))
    }

    pub(crate) fn is_retired(&self, origin: Origin) -> bool {
        self.marker(origin).is_some_and(|marker| marker.is_retired)
    }

    /// Returns the last `count` streams that were retired, oldest first.
    pub(crate) fn last_retired(&self, count: usize) -> impl Iterator<Item = Origin> {
        self.retired.iter().copied().skip(self.retired.len().saturating_sub(count))
    }

    pub(super) fn insert_marker(&mut self, origin: Origin, marker: Marker) {
        if self.forgotten.len() >= FORGOTTEN_MAX {
            // A stream that is still listed needs its marker more.
            let oldest = self.markers().min_by_key(|(_, marker)| (!marker.is_retired, marker.at));
            if let Some((oldest, _)) = oldest {
                self.forgotten.remove(&oldest);
            }
        }
        self.forgotten.insert(origin, marker);
        self.advanced.add(origin);
    }

    /// Adopts a member's marker while joining. Returns `false` if the stream is already tracked.
    pub(crate) fn copy_marker(&mut self, origin: Origin, last: Seq, now: Instant) -> bool {
        let is_untracked = !self.streams.contains_key(&origin);
        if is_untracked && self.forgotten(origin) < Some(last) {
            self.adopted |= last.0 > 0;
            self.insert_marker(origin, Marker::new(last, now, MarkerBasis::Join));
        }
        is_untracked
    }

    /// Stops tracking a stream that a joining peer heard of before its marker at `last`.
    pub(crate) fn yield_to_marker(&mut self, origin: Origin, last: Seq) {
        if origin != self.own && self.marks(origin).1 <= last {
            self.untrack(origin);
        }
    }

    /// Retires a stream that is fully applied, and keeps the last `markers_max` such markers.
    pub(crate) fn retire(
        &mut self,
        origin: Origin,
        is_presumed: bool,
        now: Instant,
        markers_max: usize,
    ) {
        if self.marker(origin).is_none() {
            let (start, head) = self.untrack(origin).map_or((0, 0), |it| (it.start, it.head));
            let basis = if start == head { MarkerBasis::Join } else { MarkerBasis::Retirement };
            self.insert_marker(origin, Marker::new(Seq(head), now, basis));
        }
        let Some(marker) = self.forgotten.get_mut(&origin) else { return };
        if marker.is_retired {
            marker.is_presumed &= is_presumed;
            return;
        }
        (marker.is_retired, marker.is_presumed) = (true, is_presumed);
        self.retired.push_back(origin);
        while self.retired.len() > markers_max {
            if let Some(oldest) = self.retired.pop_front().filter(|&it| self.is_retired(it)) {
                self.forgotten.remove(&oldest);
            }
        }
    }
}
