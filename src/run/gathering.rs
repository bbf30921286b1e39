//! Decides when the event loop lets records gather in the publish queue, over a broker.
//!
//! Each message costs the broker and every peer a system call, and a loop that follows a fast
//! publisher record by record competes with it for the queue's cache lines. After a burst, records
//! of normal priority therefore stay queued for a short time. The loop still handles packets,
//! commands and high-priority records.

use std::time::Duration;

use weft_proto::time::Instant;

/// The smallest number of records that counts as a burst.
const BURST_RECORDS: usize = 64;
const BURST_PAUSE: Duration = Duration::from_millis(1);
/// A burst of this size is followed by the longer pause, which fills about half a message at full
/// speed.
const LARGE_BURST_RECORDS: usize = 256;
const LARGE_BURST_PAUSE: Duration = Duration::from_millis(4);
/// The pause after any record while the broker is disconnected. Larger batches take less of the log
/// and are fetched faster afterwards.
const OUTAGE_PAUSE: Duration = Duration::from_millis(5);
/// The time in which a fast publisher fills one slot. A pause ends before the queue would be full.
const PAUSE_PER_SLOT: Duration = Duration::from_nanos(500);

/// The outcome of one iteration of the event loop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Iteration {
    pub(super) dequeued: usize,
    pub(super) still_queued: usize,
    pub(super) is_connected: bool,
}

/// The current pause, and the size of the burst that will decide the next one.
#[derive(Debug)]
pub(super) struct Gathering {
    pause_max: Duration,
    burst_records: usize,
    until: Option<Instant>,
}

impl Gathering {
    pub(super) fn new(queue_capacity: usize) -> Self {
        let slots = u32::try_from(queue_capacity).unwrap_or(u32::MAX);
        Self { pause_max: PAUSE_PER_SLOT * slots, burst_records: 0, until: None }
    }

    /// Returns the end of the current pause.
    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.until
    }

    /// Ends the pause if it is due, and returns `true` if records must stay queued.
    pub(super) fn begin_iteration(&mut self, now: Instant) -> bool {
        self.until = self.until.filter(|until| now < *until);
        self.until.is_some()
    }

    /// Starts a pause if the iteration has finished a burst.
    pub(super) fn end_iteration(&mut self, now: Instant, iteration: Iteration) {
        if self.until.is_some() {
            return;
        }
        self.burst_records = self.burst_records.saturating_add(iteration.dequeued);
        if iteration.still_queued >= LARGE_BURST_RECORDS {
            return;
        }
        let pause = match std::mem::take(&mut self.burst_records) {
            1.. if !iteration.is_connected => OUTAGE_PAUSE,
            LARGE_BURST_RECORDS.. => LARGE_BURST_PAUSE,
            BURST_RECORDS.. => BURST_PAUSE,
            _ => return,
        };
        self.until = Some(now + pause.min(self.pause_max));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::ZERO;

    fn drained(dequeued: usize) -> Iteration {
        Iteration { dequeued, still_queued: 0, is_connected: true }
    }

    fn pause_after(capacity: usize, iterations: &[Iteration]) -> Option<Duration> {
        let mut gathering = Gathering::new(capacity);
        iterations.iter().for_each(|iteration| gathering.end_iteration(START, *iteration));
        gathering.deadline().map(|until| until.saturating_since(START))
    }

    #[test]
    fn pause_depends_on_the_burst_and_the_connection() {
        assert_eq!(pause_after(65_536, &[drained(63); 10]), None);
        assert_eq!(pause_after(65_536, &[drained(64)]), Some(BURST_PAUSE));
        assert_eq!(pause_after(65_536, &[drained(256)]), Some(LARGE_BURST_PAUSE));
        let outage = |dequeued| Iteration { is_connected: false, ..drained(dequeued) };
        assert_eq!(pause_after(65_536, &[outage(0)]), None);
        assert_eq!(pause_after(65_536, &[outage(1)]), Some(OUTAGE_PAUSE));
    }

    #[test]
    fn backlog_is_drained_before_a_pause() {
        let backlog = Iteration { still_queued: 1_000, ..drained(1_000) };
        assert_eq!(pause_after(65_536, &[backlog]), None);
        assert_eq!(pause_after(65_536, &[backlog, drained(1)]), Some(LARGE_BURST_PAUSE));
    }

    #[test]
    fn small_queue_shortens_the_pause() {
        assert_eq!(pause_after(1_000, &[drained(300)]), Some(Duration::from_micros(500)));
    }

    #[test]
    fn pause_ends_at_its_deadline_and_is_not_extended() {
        let mut gathering = Gathering::new(65_536);
        gathering.end_iteration(START, drained(64));
        let halfway = START + BURST_PAUSE / 2;
        assert!(gathering.begin_iteration(halfway));
        gathering.end_iteration(halfway, drained(1_000));
        assert!(!gathering.begin_iteration(START + BURST_PAUSE));
        assert_eq!(gathering.deadline(), None);
    }
}
