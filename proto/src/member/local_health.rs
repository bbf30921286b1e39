//! Lifeguard's local health multiplier: an unhealthy peer is slower to suspect others.
//!
//! A peer that receives no packets, runs its timers late, or is itself suspected probes less often
//! and extends its suspicion timeouts, until its own probes succeed again.

use std::time::Duration;

use foca::Incarnation;

use crate::time::Instant;

/// The worst score, at which probe intervals and suspicion timeouts are five times as long.
const SCORE_MAX: u32 = 4;
/// A timer that fires later than this indicates that the process was paused, so replies may be
/// waiting in the socket.
pub(super) const LATE_THRESHOLD: Duration = Duration::from_millis(50);

/// This peer's own health score. Zero is healthy.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    score: u32,
    /// The whole probe periods that a round trip can take on this peer's network.
    pub(super) latency: u32,
    last_received: Instant,
    /// The incarnation of this peer that was last suspected. Gossip repeats each suspicion, which
    /// must count only once.
    suspected_incarnation: Option<Incarnation>,
}

impl LocalHealth {
    /// Returns the multiplier for probe intervals and timeouts, which is 1 when healthy.
    pub(super) const fn multiplier(&self) -> u32 {
        self.score + self.latency + 1
    }

    fn degrade(&mut self) {
        self.score = (self.score + 1).min(SCORE_MAX);
    }

    /// Records that a packet arrived from a member.
    pub(super) fn on_packet(&mut self, now: Instant) {
        self.last_received = now;
    }

    /// Records that a probe was acknowledged.
    pub(super) fn on_ack(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Records a failed probe that took `period`. If there are `others` and none sent anything in
    /// that time, the fault is probably local.
    pub(super) fn on_probe_failed(&mut self, now: Instant, others: usize, period: Duration) {
        if others > 0 && now >= self.last_received + period {
            self.degrade();
        }
    }

    /// Records how late a timer fired.
    pub(super) fn on_timer_delay(&mut self, delay: Duration) {
        if delay > LATE_THRESHOLD {
            self.degrade();
        }
    }

    /// Records that another member suspects this peer.
    pub(super) fn on_suspected(&mut self, incarnation: Incarnation) {
        if self.suspected_incarnation != Some(incarnation) {
            self.suspected_incarnation = Some(incarnation);
            self.degrade();
        }
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        assert!(self.score <= SCORE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiplier_rises_with_late_timers_and_recovers_with_acks() {
        let mut health = LocalHealth::default();
        assert_eq!(health.multiplier(), 1);
        health.on_timer_delay(LATE_THRESHOLD);
        assert_eq!(health.multiplier(), 1);
        for _ in 0..10 {
            health.on_timer_delay(LATE_THRESHOLD * 2);
        }
        assert_eq!(health.multiplier(), SCORE_MAX + 1);
        (0..10).for_each(|_| health.on_ack());
        assert_eq!(health.multiplier(), 1);
    }
}
