//! Decides whether a peer that has met only joining peers may found a mesh without waiting.
//!
//! Two joining peers normally wait for an established member, because a restarted seed and a new
//! peer would otherwise overlook the mesh that is about to find them.

use std::time::Duration;

use super::Node;
use super::lifecycle::JOIN_TIMEOUT;
use crate::time::{Instant, Now};

/// The evidence that no mesh existed before this peer started.
#[derive(Debug)]
pub(super) struct Founding {
    started_at: Instant,
    /// Whether this peer expected no others, or had already waited for them, when it met the first.
    was_alone: bool,
    /// Whether a hello request has arrived. The members of a mesh could then have found it too.
    pub(super) is_sought: bool,
}

impl Founding {
    pub(super) const fn new(now: Instant) -> Self {
        Self { started_at: now, was_alone: false, is_sought: false }
    }

    pub(super) fn on_first_member(&mut self, now: Instant, expected_others: bool) {
        self.was_alone = !expected_others || now >= self.started_at + JOIN_TIMEOUT;
    }
}

impl Node {
    /// Returns `true` if this peer was alone until processes that have just started found it.
    pub(super) fn is_founder(&self, now: Now) -> bool {
        // An older member suggests that a partition has healed. Clock skew only causes the wait.
        let mut ages = self.membership.live().map(|it| it.boot.0.abs_diff(now.wall.as_micros()));
        self.founding.was_alone
            && self.founding.is_sought
            && ages.all(|age| Duration::from_micros(age) < JOIN_TIMEOUT)
    }
}
