//! What readers of the log ask, who go on where they were: how far each stream is applied, and the
//! batches that are still there.

use super::Node;
use crate::id::{Origin, Seq};
use crate::time::Instant;
use crate::wire::batch::Batch;

impl Node {
    /// Every stream: the number after which this peer took it up, and that up to which all of it is applied
    /// or given up. A joiner takes streams up at their heads.
    pub fn held_streams(&self) -> impl Iterator<Item = (Origin, Seq, Seq)> {
        self.streams.begun()
    }

    /// The last of these numbers for one stream.
    #[must_use]
    pub fn held_of(&self, origin: Origin) -> Seq {
        self.streams.marks(origin).0
    }

    /// Whether a record was issued before this peer had joined, or met its stream, as far as it knows.
    #[must_use]
    pub fn is_past(&self, origin: Origin, seq: Seq) -> bool {
        self.streams.is_past(origin, seq)
    }

    /// Whether a stream has not ended, as far as this peer knows, or not everybody has all of it.
    #[must_use]
    pub fn tracks(&self, origin: Origin) -> bool {
        self.streams.marks(origin).1 > Seq(0)
    }

    /// The batches that overlap a range and are in the log, ascending. Evicted ones leave holes.
    pub fn logged(&self, origin: Origin, lo: Seq, hi: Seq) -> impl Iterator<Item = &Batch> {
        self.streams.logged(origin, lo, hi)
    }

    /// When this peer issued one of its records, if that is in the log.
    #[must_use]
    pub fn issued_at(&self, seq: Seq) -> Option<Instant> {
        self.streams.logged_at(self.origin(), seq)
    }

    /// Streams that were forgotten within the last day: their last numbers, and when that was.
    pub fn forgotten_streams(&self) -> impl Iterator<Item = (Origin, Seq, Instant)> {
        self.streams.all_forgotten()
    }
}
