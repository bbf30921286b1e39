//! Read access to stream positions and logged batches, for readers that resume from a cursor.

use super::Node;
use crate::id::{Origin, Seq};
use crate::stream::Marker;
use crate::time::Instant;
use crate::wire::batch::Batch;

impl Node {
    /// Returns each stream with two positions: where this peer adopted it, and up to where every
    /// record is applied or flushed. A joining peer adopts streams at their heads.
    pub fn held_streams(&self) -> impl Iterator<Item = (Origin, Seq, Seq)> {
        self.streams.begun()
    }

    /// Returns the position up to which every record of a stream is applied or flushed.
    #[must_use]
    pub fn held_of(&self, origin: Origin) -> Seq {
        self.streams.marks(origin).0
    }

    /// Returns `true` if the record is known to predate this peer's joining or its first contact
    /// with the stream.
    #[must_use]
    pub fn is_past(&self, origin: Origin, seq: Seq) -> bool {
        self.streams.is_past(origin, seq)
    }

    /// Returns `true` if the stream has records, and is neither forgotten nor retired.
    #[must_use]
    pub fn tracks(&self, origin: Origin) -> bool {
        self.streams.marks(origin).1 > Seq(0)
    }

    /// Returns the logged batches that overlap a range, in order. Evicted batches leave gaps.
    pub fn logged(&self, origin: Origin, lo: Seq, hi: Seq) -> impl Iterator<Item = &Batch> {
        self.streams.logged(origin, lo, hi)
    }

    /// Returns when this peer issued one of its records, if the record is still in the log.
    #[must_use]
    pub fn issued_at(&self, seq: Seq) -> Option<Instant> {
        self.streams.logged_at(self.origin(), seq)
    }

    /// Returns the streams that were recently forgotten or retired, with their final sequence
    /// numbers and the times at which this peer stopped tracking them.
    pub fn forgotten_streams(&self) -> impl Iterator<Item = (Origin, Seq, Instant)> {
        self.streams.all_forgotten().filter(|(origin, ..)| !origin.is_retirement())
    }

    /// Returns what this peer remembers of a stream that it no longer tracks.
    #[must_use]
    pub fn marker(&self, origin: Origin) -> Option<Marker> {
        self.streams.marker(origin)
    }

    /// Returns all markers, including those of retirements and of empty streams.
    pub fn markers(&self) -> impl Iterator<Item = (Origin, Marker)> {
        self.streams.markers()
    }
}
