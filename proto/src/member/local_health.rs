//! Lifeguard's local health multiplier: an unhealthy peer is slower to suspect others.
//!
//! A peer that receives no packets, runs its timers late, or is itself suspected probes less often
//! and extends its suspicion timeouts, until its own probes succeed again.

use std::time::Duration;

use foca::Incarnation;

use crate::time::Instant;

/// The worst score: probes and suspicions then take five times as long.
const SCORE_MAX: u32 = 4;
/// Timers that fire this late mean that the process did not run: an answer may be waiting.
pub(super) const LATE: Duration = Duration::from_millis(50);

/// How well this peer itself does.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    score: u32,
    heard_at: Instant,
    /// Which of our incarnations was last accused: the same news comes many times.
    accused: Option<Incarnation>,
}

impl LocalHealth {
    /// How many times as long as usual things take; 1 in good health.
    pub(super) const fn patience(&self) -> u32 {
        self.score + 1
    }

    fn worse(&mut self) {
        self.score = (self.score + 1).min(SCORE_MAX);
    }

    /// A packet came from a member.
    pub(super) fn heard(&mut self, now: Instant) {
        self.heard_at = now;
    }

    /// A probe of ours was answered.
    pub(super) fn answered(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// A probe of ours failed that took `period`. With no one of `others` heard in that time, it may
    /// well be us.
    pub(super) fn probe_failed(&mut self, now: Instant, others: usize, period: Duration) {
        if others > 0 && now >= self.heard_at + period {
            self.worse();
        }
    }

    /// Timers fire this late.
    pub(super) fn late(&mut self, by: Duration) {
        if by > LATE {
            self.worse();
        }
    }

    /// Another member suspects us.
    pub(super) fn accused(&mut self, incarnation: Incarnation) {
        if self.accused != Some(incarnation) {
            self.accused = Some(incarnation);
            self.worse();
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
    fn who_doubts_itself_takes_longer_until_its_probes_succeed() {
        let mut health = LocalHealth::default();
        assert_eq!(health.patience(), 1);
        health.late(LATE);
        assert_eq!(health.patience(), 1);
        for _ in 0..10 {
            health.late(LATE * 2);
        }
        assert_eq!(health.patience(), SCORE_MAX + 1);
        (0..10).for_each(|_| health.answered());
        assert_eq!(health.patience(), 1);
    }
}
