//! Read access to stream positions and logged batches, for readers that resume from a cursor.

use super::Node;
use crate::id::{Origin, Seq};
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

    /// Returns `true` if the stream is not known to have ended, or some member lacks part of it.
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

    /// Returns the streams forgotten in the last day, with their final sequence numbers and the
    /// times at which they were forgotten.
    pub fn forgotten_streams(&self) -> impl Iterator<Item = (Origin, Seq, Instant)> {
        self.streams.all_forgotten()
    }
}
