//! Decides when records of normal priority stay in the publish queue, to share a later packet.
//!
//! Each packet costs every peer a system call, and a loop that follows a fast publisher record by
//! record competes with it for the queue's cache lines. A short pause therefore follows each burst,
//! and a pause of the [send interval](crate::MeshBuilder::send_interval) follows any record. The
//! peer still handles packets, commands and high-priority records.
//!
//! Held records count as queued, so responses to freshness queries wait for them.

use std::time::Duration;

use weft_proto::time::Instant;

/// The smallest number of records that counts as a burst.
const BURST_RECORDS: usize = 64;
const BURST_PAUSE: Duration = Duration::from_millis(1);
/// Over a broker, a burst of this size is followed by the longer pause, which fills about half a
/// message at full speed.
const LARGE_BURST_RECORDS: usize = 256;
const LARGE_BURST_PAUSE: Duration = Duration::from_millis(4);
/// The same over UDP, where only a publisher near full speed gains more than the latency costs.
const LARGE_UDP_BURST_RECORDS: usize = 1_024;
/// The pause after any record while the broker is disconnected. Larger batches take less of the log
/// and are fetched faster afterwards.
const OUTAGE_PAUSE: Duration = Duration::from_millis(5);

/// The transport of a peer's packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Carrier {
    /// A standalone mesh, which has no timer to end a pause.
    #[default]
    None,
    Udp,
    Broker {
        is_connected: bool,
    },
}

/// The current pause, and the size of the burst that will decide the next one.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    pub(crate) carrier: Carrier,
    pub(crate) send_interval: Duration,
    burst_records: usize,
    until: Option<Instant>,
}

impl Gathering {
    /// Returns the end of the current pause.
    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.until
    }

    /// Ends the pause if its time is up or queued records are due. Returns `true` if it continues.
    #[inline]
    pub(super) fn poll(&mut self, now: Instant, is_due: impl FnOnce() -> bool) -> bool {
        self.until = self.until.filter(|until| now < *until && !is_due());
        self.until.is_some()
    }

    /// Starts a pause after some records were published, unless a backlog remains.
    pub(super) fn on_published(&mut self, now: Instant, records: usize, still_queued: usize) {
        if self.until.is_some() {
            return;
        }
        self.burst_records = self.burst_records.saturating_add(records);
        if still_queued >= LARGE_BURST_RECORDS {
            return;
        }
        let pause = match (self.carrier, std::mem::take(&mut self.burst_records)) {
            (Carrier::Broker { is_connected: false }, _) => OUTAGE_PAUSE,
            (Carrier::Broker { .. }, LARGE_BURST_RECORDS..)
            | (Carrier::Udp, LARGE_UDP_BURST_RECORDS..) => LARGE_BURST_PAUSE,
            (Carrier::Broker { .. } | Carrier::Udp, BURST_RECORDS..) => BURST_PAUSE,
            _ => Duration::ZERO,
        };
        let pause = pause.max(self.send_interval);
        self.until = (!pause.is_zero()).then(|| now + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::ZERO;
    const BROKER: Carrier = Carrier::Broker { is_connected: true };

    /// Returns the pause after iterations that each published and left the given numbers of
    /// records.
    fn pause_after(carrier: Carrier, iterations: &[(usize, usize)]) -> Option<Duration> {
        let mut gathering = Gathering { carrier, ..Gathering::default() };
        iterations.iter().for_each(|&(records, left)| gathering.on_published(START, records, left));
        gathering.deadline().map(|until| until.saturating_since(START))
    }

    #[test]
    fn pause_depends_on_the_burst_and_the_carrier() {
        assert_eq!(pause_after(BROKER, &[(63, 0); 10]), None);
        assert_eq!(pause_after(BROKER, &[(64, 0)]), Some(BURST_PAUSE));
        assert_eq!(pause_after(BROKER, &[(256, 0)]), Some(LARGE_BURST_PAUSE));
        assert_eq!(pause_after(Carrier::Udp, &[(1_023, 0)]), Some(BURST_PAUSE));
        assert_eq!(pause_after(Carrier::Udp, &[(1_024, 0)]), Some(LARGE_BURST_PAUSE));
        assert_eq!(pause_after(Carrier::None, &[(256, 0)]), None);
        let outage = Carrier::Broker { is_connected: false };
        assert_eq!(pause_after(outage, &[(1, 0)]), Some(OUTAGE_PAUSE));
    }

    #[test]
    fn backlog_is_drained_before_a_pause() {
        assert_eq!(pause_after(BROKER, &[(1_000, 1_000)]), None);
        assert_eq!(pause_after(BROKER, &[(1_000, 1_000), (1, 0)]), Some(LARGE_BURST_PAUSE));
    }

    #[test]
    fn pause_ends_at_its_deadline_and_is_not_extended() {
        let mut gathering = Gathering { carrier: BROKER, ..Gathering::default() };
        gathering.on_published(START, 64, 0);
        let halfway = START + BURST_PAUSE / 2;
        assert!(gathering.poll(halfway, || false));
        gathering.on_published(halfway, 1_000, 0);
        assert!(!gathering.poll(START + BURST_PAUSE, || false));
        assert_eq!(gathering.deadline(), None);
    }
}
