//! Suspends failure detection while this peer's own network is down.
//!
//! When a broker fails, every peer loses every other. If the failure detector kept running, each
//! peer would declare the others down, exclude them from its watermark and serve stale entries as
//! fresh. A driver that can test its network therefore confirms it regularly, and the membership
//! timers run only while a confirmation is valid. They treat the gap like a pause of the process.

use std::time::Duration;

use super::Node;
use crate::limits::AWAY_MAX;
use crate::time::{Instant, Now};

/// After an outage, the timers stay suspended for as long again, up to this limit, so that the other
/// peers can reconnect and refute suspicions from its beginning.
const RECONNECT_ALLOWANCE_MAX: Duration = Duration::from_secs(1);

/// After an outage, a peer without members waits this many hello periods before it assumes that it
/// is still alone. Others may have started and published in that time.
const REDISCOVERY_PERIODS: u32 = 2;

/// The driver's confirmations of its network.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// When the latest confirmation expires, or `None` if the driver gives none.
    valid_until: Option<Instant>,
    /// When the timers may run again after the latest outage.
    resume_at: Instant,
    /// When any peer that started during the latest outage should have been discovered.
    rediscovered_at: Instant,
    /// Whether the confirmation had expired when the timers were last due.
    has_expired: bool,
}

impl Confirmations {
    /// Returns when to run the membership timers, given their own deadline.
    pub(super) fn defer(&self, deadline: Option<Instant>) -> Option<Instant> {
        deadline.filter(|_| !self.has_expired).map(|at| at.max(self.resume_at))
    }
}

impl Node {
    /// Reports that the network works, for example because a message came back through a broker.
    ///
    /// After the first call, the node assumes that its network is down whenever `validity` passes
    /// without another. It then suspects no member, and its watermark stops.
    pub fn confirm_network(&mut self, now: Now, validity: Duration) {
        let expiry = self.confirmations.valid_until.replace(now.at + validity);
        let gap = expiry.map_or(Duration::ZERO, |at| now.at.saturating_since(at));
        if !gap.is_zero() {
            let resume_at = now.at + gap.min(RECONNECT_ALLOWANCE_MAX);
            self.confirmations.resume_at = resume_at;
            self.confirmations.rediscovered_at =
                resume_at + self.membership.multicast_period() * REDISCOVERY_PERIODS;
        }
        // No member was declared down here, so their return will not cause this flush.
        if gap >= AWAY_MAX {
            self.flush_for_forgotten(now);
        }
        self.set_expired(now.at, false);
    }

    /// Reports that a response from another peer can take `round_trip`. If that exceeds the probe
    /// period, failure detection slows down in proportion.
    pub fn allow_round_trip(&mut self, round_trip: Duration) {
        self.membership.allow_round_trip(round_trip);
    }

    /// Runs the membership timers that are due, unless the network is down.
    pub(super) fn run_membership_timers(&mut self, now: Instant) {
        let has_expired = self.confirmations.valid_until.is_some_and(|at| at <= now);
        self.set_expired(now, has_expired);
        if !has_expired && self.confirmations.resume_at <= now {
            self.membership.handle_timeout(now);
        }
    }

    fn set_expired(&mut self, now: Instant, has_expired: bool) {
        self.confirmations.has_expired = has_expired;
        self.horizon.set_cut_off(has_expired || now < self.confirmations.rediscovered_at);
    }
}
