//! The reader's side of a read lease.
//!
//! Nothing happens when the leader changes or its link breaks: every leader delays its replies until
//! the leases that it cannot reach have ended. The cache is cleared when the next lease begins.

use std::time::Duration;

use super::discovery::Leader;
use crate::context::Context;
use crate::event::{LeaseEvent, Output};
use crate::limits::{LEASE_DURATION, trusted_part};
use crate::message::{LeaseTicket, Link, ToVoter};
use crate::txn::Key;

/// Two renewals in a row can be late without ending the lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// The link to the leader, and its name for an unbroken series of invalidations.
type Registration = (Link, (u64, u64));

#[derive(Debug, Default)]
pub(super) struct Lease {
    namespaces: Vec<String>,
    epoch: u64,
    current: Option<(Registration, Duration)>,
    /// The leader that was last asked.
    leader: Option<Leader>,
    renew_at: Duration,
}

impl Lease {
    pub(super) fn set_namespaces(&mut self, namespaces: Vec<String>, cx: &mut Context) {
        *self = Self { namespaces, epoch: self.epoch + 1, ..Self::default() };
        cx.emit(Output::Lease(LeaseEvent::Clear));
    }

    /// Returns the lease, so that writes do not wait for it. Returns the leader's link if there was
    /// a lease.
    pub(super) fn end(&mut self, cx: &mut Context) -> Option<Link> {
        let leader = self.leader.filter(|_| self.current.is_some());
        self.set_namespaces(Vec::new(), cx);
        let Leader { link, group, .. } = leader?;
        cx.send_to_voter(link, group, ToVoter::EndLease);
        Some(link)
    }

    pub(super) fn handle_grant(
        &mut self,
        ticket: LeaseTicket,
        from: Registration,
        cx: &mut Context,
    ) {
        let until = ticket.sent_at.saturating_add(trusted_part(LEASE_DURATION));
        if ticket.epoch != self.epoch || ticket.sent_at > cx.now || until <= cx.now {
            return;
        }
        if self.current.is_none_or(|(old, old_until)| old != from || old_until <= cx.now) {
            cx.emit(Output::Lease(LeaseEvent::Clear));
        }
        self.current = Some((from, until));
        cx.emit(Output::Lease(LeaseEvent::ValidUntil(until)));
    }

    pub(super) fn advance(&mut self, leader: Option<Leader>, cx: &mut Context) {
        let is_new = std::mem::replace(&mut self.leader, leader) != leader;
        if let Some(Leader { link, group, .. }) = leader
            && !self.namespaces.is_empty()
            && (is_new || cx.now >= self.renew_at)
        {
            self.renew_at = cx.now + RENEWAL_INTERVAL;
            let ticket = LeaseTicket { sent_at: cx.now, epoch: self.epoch };
            cx.send_to_voter(link, group, ToVoter::Lease(ticket, self.namespaces.clone()));
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        (self.leader.is_some() && !self.namespaces.is_empty()).then_some(self.renew_at)
    }
}

pub(super) fn handle_invalidation(
    (from, group): (Link, u64),
    index: u64,
    keys: Vec<Key>,
    cx: &mut Context,
) {
    cx.emit(Output::Lease(LeaseEvent::Invalidate(keys)));
    cx.send_to_voter(from, group, ToVoter::Invalidated(index));
}
