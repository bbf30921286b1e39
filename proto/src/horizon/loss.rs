//! Detects sustained packet loss from freshness queries, which are never sent twice.

use std::time::Duration;

use crate::time::Instant;

/// Of the last 32 replies, this many must each have followed unanswered queries, which takes a loss
/// of about a tenth. An outage of any length counts once.
const GAPS_MIN: u32 = 4;
/// Loss is over when no reply has followed a gap for this long.
const GAP_AGE_MAX: Duration = Duration::from_secs(10);

/// The recent replies of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Loss {
    sent: u64,
    answered: u64,
    /// One bit for each reply, which is set if the previous query had none.
    gaps: u32,
    gap_at: Instant,
}

impl Loss {
    /// Returns the number of a new query to the member.
    pub(super) const fn on_query(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    pub(super) fn on_reply(&mut self, number: u64, now: Instant) {
        if (self.answered + 1..=self.sent).contains(&number) {
            let follows_gap = number > self.answered + 1;
            (self.answered, self.gaps) = (number, self.gaps << 1 | u32::from(follows_gap));
            if follows_gap {
                self.gap_at = now;
            }
        }
    }

    pub(super) fn is_sustained(&self, now: Instant) -> bool {
        self.gaps.count_ones() >= GAPS_MIN && now < self.gap_at + GAP_AGE_MAX
    }
}
