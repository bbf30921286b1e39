//! When a sender repeats its head to the receivers that have not acknowledged it.
//!
//! A beacon reveals a lost last batch, and requests an acknowledgement. Each batch postpones the
//! beacons for loss, because it serves the same purpose. It does not postpone those that something
//! is waiting for.

use std::time::Duration;

use crate::limits::BEACON_DELAYS;
use crate::time::Instant;

/// Delays of the beacons that a caller or a full send window is waiting for. The first is also the
/// least time between two of them.
const REQUEST_DELAYS: [Duration; 3] =
    [Duration::from_millis(5), Duration::from_millis(25), Duration::from_millis(125)];

/// The start of a series of beacons, and how many of them have been sent.
type Series = Option<(Instant, usize)>;

#[derive(Debug, Default)]
pub(super) struct Beacons {
    after_batch: Series,
    requested: Series,
    last_sent_at: Instant,
}

impl Beacons {
    pub(super) const fn on_batch(&mut self, now: Instant) {
        self.after_batch = Some((now, 0));
    }

    /// Requests a beacon at once, if none was sent just before.
    pub(super) fn request_now(&mut self, now: Instant) {
        self.request_by(now.max(self.last_sent_at + REQUEST_DELAYS[0]));
    }

    /// Requests a beacon after the time that acknowledgements in flight need to arrive.
    pub(super) fn request_soon(&mut self, now: Instant) {
        self.request_by(now + REQUEST_DELAYS[0]);
    }

    /// Like [`request_soon`](Self::request_soon), unless earlier requests are still being repeated.
    pub(super) const fn keep_requesting(&mut self, now: Instant) {
        if self.requested.is_none() {
            self.restart_requests(now);
        }
    }

    pub(super) const fn restart_requests(&mut self, now: Instant) {
        self.requested = Some((now, 0));
    }

    fn request_by(&mut self, first: Instant) {
        if next_of(self.requested, REQUEST_DELAYS).is_none_or(|next| next > first) {
            self.requested = Some((first - REQUEST_DELAYS[0], 0));
        }
    }

    /// Cancels all beacons, because every receiver has acknowledged the head.
    pub(super) const fn cancel(&mut self) {
        (self.after_batch, self.requested) = (None, None);
    }

    /// Returns `true` if a beacon is due, and counts it as sent.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        let advance = |series: &mut Series, delays: [Duration; 3]| {
            let is_due = next_of(*series, delays).is_some_and(|next| next <= now);
            if is_due {
                *series = series.map(|(start, sent)| (start, sent + 1));
                series.take_if(|(_, sent)| *sent == delays.len());
            }
            is_due
        };
        let is_due = advance(&mut self.after_batch, BEACON_DELAYS)
            | advance(&mut self.requested, REQUEST_DELAYS);
        if is_due {
            self.last_sent_at = now;
        }
        is_due
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let after_batch = next_of(self.after_batch, BEACON_DELAYS);
        after_batch.into_iter().chain(next_of(self.requested, REQUEST_DELAYS)).min()
    }
}

fn next_of(series: Series, delays: [Duration; 3]) -> Option<Instant> {
    series.map(|(start, sent)| start + delays[sent])
}
