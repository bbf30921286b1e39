//! Collects unrecoverable ranges, so that one flush covers everything that an absence has lost.
//!
//! A returning peer finds its losses one stream at a time. Each range counts as missing until the
//! flush, so the watermark, tokens and acknowledgements wait for it, while repair continues beyond.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{GapRepair, Repair};
use crate::id::{Origin, Seq};
use crate::shards::Touched;
use crate::stream::Streams;
use crate::time::Instant;
use crate::wire::section::StreamRange;

/// The wait for a further loss: a round of freshness queries, which reveals the remaining gaps.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// The wait for gaps whose repair makes no progress: two of the longest pull timeouts.
const STALL_TIME: Duration = Duration::from_secs(2);
/// The longest delay of a flush, for a peer that keeps losing records.
pub(crate) const FLUSH_DELAY_MAX: Duration = Duration::from_secs(5);
/// The number of ranges at which the flush is due at once. Their summaries take up to 1 kB each on
/// the wire.
const RANGES_MAX: usize = 4_096;
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// A range that no peer can supply, and the shards that it may have affected.
pub(crate) type Loss = (StreamRange, Touched);

/// The losses that the next flush will cover.
#[derive(Debug, Default)]
pub(super) struct Losses {
    ranges: Vec<Loss>,
    /// The end of each stream's last range.
    ends: BTreeMap<Origin, Seq>,
    /// When the first and the latest loss were found, if a flush is pending.
    found: Option<(Instant, Instant)>,
    /// When a pull last recovered records.
    pub(super) progress_at: Instant,
    review_at: Instant,
}

impl Losses {
    /// Returns up to `limit` missing ranges of a stream that are not known to be lost.
    pub(super) fn missing(
        &self,
        streams: &Streams,
        origin: Origin,
        limit: usize,
    ) -> Vec<(Seq, Seq)> {
        streams.missing_after(origin, self.ends.get(&origin).copied().unwrap_or_default(), limit)
    }

    pub(super) fn origins(&self) -> impl Iterator<Item = &Origin> {
        self.ends.keys()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.found.map(|_| self.review_at)
    }
}

impl Repair {
    /// Schedules a flush, or postpones the pending one, and adds a loss to it.
    pub(crate) fn defer_flush(&mut self, loss: Option<Loss>, now: Instant) {
        let losses = &mut self.losses;
        losses.found = Some((losses.found.map_or(now, |(first, _)| first), now));
        losses.ends.extend(loss.iter().map(|(range, _)| (range.origin, range.hi)));
        losses.ranges.extend(loss);
        self.flushes.is_immediate = true;
    }

    /// Returns the losses of the pending flush if it is due, which it is at once if `is_urgent`.
    pub(crate) fn take_losses(
        &mut self,
        streams: &Streams,
        is_urgent: bool,
        now: Instant,
    ) -> Option<Vec<Loss>> {
        let (first, latest) = self.losses.found?;
        self.losses.review_at = now + REVIEW_INTERVAL;
        let losses = &self.losses;
        let is_decided = |(&origin, gap): (&Origin, &GapRepair)| {
            let probable = gap.probable_loss(origin, streams).map(|(range, _)| range.hi);
            let lost = probable.max(losses.ends.get(&origin).copied()).unwrap_or_default();
            streams.missing_after(origin, lost, 1).is_empty()
        };
        let is_settled = now >= latest + SETTLE_TIME
            && self.flushes.poll_timeout().is_none()
            && (now >= latest.max(losses.progress_at) + STALL_TIME
                || self.gaps.iter().all(is_decided));
        let is_overdue = now >= first + FLUSH_DELAY_MAX || losses.ranges.len() >= RANGES_MAX;
        (is_urgent || is_settled || is_overdue).then(|| {
            self.flushes.is_immediate = false;
            std::mem::take(&mut self.losses).ranges
        })
    }

    /// Returns the gaps that some peer has evicted, but that still lack witnesses. A departed
    /// origin that this peer takes for live is one cause. Each would soon need a flush of its own.
    pub(crate) fn probable_losses(&self, streams: &Streams) -> Vec<Loss> {
        self.gaps.iter().filter_map(|(&origin, gap)| gap.probable_loss(origin, streams)).collect()
    }
}

impl GapRepair {
    fn probable_loss(&self, origin: Origin, streams: &Streams) -> Option<Loss> {
        (!self.gone.is_empty() && streams.position(origin).next().0 == self.lowest).then(|| {
            let (hi, touched) = self.lost_range();
            (StreamRange { origin, lo: Seq(self.lowest), hi }, touched)
        })
    }
}
