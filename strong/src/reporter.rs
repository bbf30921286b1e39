//! Sends the voters this peer's wall clock, and the groups whose locks may still be held.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::holders::Holders;
use crate::limits::LOCK_TTL_MAX;
use crate::message::{Link, Message, Report};
use crate::status::Role;

/// Reports have no timer, so an idle client sends none. The loss of a voter wakes it.
const INTERVAL: Duration = Duration::from_secs(1);
/// The version of a voter that sends [`Message::HasHadLocks`].
const LOCKS_VERSION: u32 = 3;

#[derive(Default)]
pub(crate) struct Reporter {
    holders: Holders,
    /// The connected voters whose state has had a lock request.
    pub(crate) with_locks: BTreeSet<Link>,
    /// The voters that have had a report in this interval.
    informed: BTreeSet<Link>,
    interval_ends_at: Duration,
}

impl Reporter {
    /// Notes the groups that may be renewing locks now.
    pub(crate) fn observe(&mut self, cx: &Context) {
        for (link, leader) in cx.voters.iter().filter(|(_, voter)| voter.role == Role::Leader) {
            let Some(group) = &leader.group else { continue };
            let is_used = leader.usage.revision > group.first_revision;
            if (self.with_locks.contains(link) || is_used && leader.version < LOCKS_VERSION)
                && self.holders.extend(group.id, LOCK_TTL_MAX, cx.now)
            {
                self.informed.clear();
            }
        }
    }

    /// Sends the reports that are due. A new voter does not wait for the next interval.
    pub(crate) fn send(&mut self, undated: Option<u64>, cx: &mut Context) {
        self.observe(cx);
        if cx.now >= self.interval_ends_at {
            self.interval_ends_at = cx.now + INTERVAL;
            self.informed.clear();
        }
        for &link in cx.voters.keys().filter(|&&link| self.informed.insert(link)) {
            let holders = self.holders.remaining(cx.now);
            let report = Report { wall_us: cx.wall_us, undated, holders };
            cx.messages.push((link, Message::Report(report)));
        }
    }
}
