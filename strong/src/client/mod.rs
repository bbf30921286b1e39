//! The client, which every peer has: calls, lock requests and the read lease.

mod calls;
mod clocks;
mod discovery;
mod inquiry;
mod lease;
mod locks;
mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use self::calls::{Caller, Calls, Finished, Work};
use self::discovery::Discovery;
use self::inquiry::Inquiry;
use self::lease::Lease;
use self::locks::Locks;
use crate::context::Context;
use crate::error::Error;
use crate::event::{Backup, CallId, Output};
use crate::message::{Link, ToClient};
use crate::request::{LockSpec, Request};
use crate::state::Outcome;
use crate::status::{Fault, Metrics};

pub(crate) struct Client {
    discovery: Discovery,
    calls: Calls,
    /// The number that each of the host's calls has in `calls`.
    numbers: BTreeMap<CallId, u64>,
    locks: Locks,
    lease: Lease,
    lease_returned_to: Option<Link>,
    /// The requests for the status, oldest first.
    statuses: Vec<(CallId, Inquiry)>,
    metrics: Metrics,
}

impl Client {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            discovery: Discovery::new(now),
            calls: Calls::default(),
            numbers: BTreeMap::new(),
            locks: Locks::default(),
            lease: Lease::default(),
            lease_returned_to: None,
            statuses: Vec::new(),
            metrics: Metrics::default(),
        }
    }

    pub(crate) fn handle_announcement(&mut self, from: Link, cx: &mut Context) {
        self.discovery.update(from, cx);
    }

    pub(crate) fn handle_disconnected(&mut self, link: Link, cx: &mut Context) {
        self.calls.clocks.remove(link);
        self.discovery.update(link, cx);
    }

    pub(crate) fn handle_message(&mut self, from: Link, message: ToClient, cx: &mut Context) {
        match message {
            ToClient::Outcome(attempt, outcome) => {
                if let Outcome::Done(Ok(reply)) = &outcome {
                    self.discovery.note_reply(from, reply, cx);
                }
                self.calls.handle_outcome((from, attempt), outcome, cx);
            }
            ToClient::RolledBack => self.discovery.handle_rollback(from, cx),
            ToClient::Clock(reading) => self.calls.clocks.update(from, reading, cx.now),
            ToClient::Chunk(attempt, chunk) => self.calls.handle_chunk((from, attempt), chunk, cx),
            ToClient::Invalidate(index, keys) => {
                lease::handle_invalidation((from, self.discovery.group_id()), index, keys, cx);
            }
            ToClient::Grant(ticket, registration) => {
                self.lease.handle_grant(ticket, (from, registration), cx);
            }
        }
    }

    pub(crate) fn call(
        &mut self,
        id: CallId,
        request: Request,
        timeout: Duration,
        cx: &mut Context,
    ) {
        let number = self.calls.start(Caller::Host(id), Work::Request(request), timeout, cx);
        self.numbers.insert(id, number);
    }

    pub(crate) fn request_backup(&mut self, id: CallId, timeout: Duration, cx: &mut Context) {
        let number = self.calls.start(Caller::Backup(id), Work::Backup, timeout, cx);
        self.numbers.insert(id, number);
    }

    pub(crate) fn cancel(&mut self, id: CallId, cx: &mut Context) {
        if let Some(number) = self.numbers.remove(&id) {
            self.calls.cancel(number, cx);
        }
    }

    pub(crate) fn request_status(&mut self, id: CallId, cx: &mut Context) {
        self.discovery.probe(cx);
        self.statuses.push((id, Inquiry::new(cx.now)));
    }

    pub(crate) fn acquire(
        &mut self,
        id: CallId,
        spec: LockSpec,
        timeout: Duration,
        cx: &mut Context,
    ) {
        self.locks.acquire(id, (spec, timeout), &mut self.calls, cx);
    }

    pub(crate) fn release(&mut self, id: CallId, cx: &mut Context) {
        self.locks.release(id, &mut self.calls, cx);
    }

    pub(crate) fn abandon(&mut self, id: CallId, cx: &mut Context) {
        self.locks.abandon(id, &mut self.calls, cx);
    }

    pub(crate) fn leave(&mut self, cx: &mut Context) {
        if let Some(link) = self.lease.end(cx) {
            // Channels are ordered, so the answer shows that the end of the lease has arrived.
            self.discovery.probe(cx);
            self.lease_returned_to = Some(link);
        }
    }

    /// Returns whether the release of a lock or of the lease is in progress.
    pub(crate) fn is_releasing(&self) -> bool {
        self.locks.releasing > 0
            || self.lease_returned_to.is_some_and(|link| self.discovery.awaits_answer(link))
    }

    pub(crate) fn lease(&mut self, namespaces: Vec<String>, cx: &mut Context) {
        self.lease.set_namespaces(namespaces, cx);
    }

    pub(crate) fn stop(&mut self, cx: &mut Context) {
        self.locks.stop(cx);
        self.calls.stop(cx);
        self.deliver(cx);
        self.lease.set_namespaces(Vec::new(), cx);
        self.report_statuses(true, cx);
    }

    pub(crate) fn advance(&mut self, cx: &mut Context) {
        // Before any reply is delivered, so that a late one cannot revive a lock.
        self.locks.advance(&mut self.calls, cx);
        loop {
            self.deliver(cx);
            self.calls.advance(&mut self.discovery, cx);
            if !self.calls.has_finished() {
                break;
            }
        }
        self.lease.advance(self.discovery.leader(cx.now), cx);
        self.report_statuses(false, cx);
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        let status = self.statuses.iter().map(|(_, inquiry)| inquiry.deadline()).min();
        let timers = [self.calls.deadline(), self.locks.deadline(), self.lease.deadline(), status];
        timers.into_iter().flatten().min()
    }

    pub(crate) fn metrics(&self) -> Metrics {
        Metrics {
            retries: self.calls.retries,
            locks_held: self.locks.held,
            locks_lost: self.locks.lost,
            has_leader: self.discovery.has_leader(),
            leader_changes: self.discovery.leader_changes,
            problem: self.discovery.refusal.clone(),
            ..self.metrics.clone()
        }
    }

    pub(crate) fn faults(&self, cx: &Context) -> Vec<Fault> {
        self.discovery.faults(cx)
    }

    fn deliver(&mut self, cx: &mut Context) {
        while let Some(finished) = self.calls.poll_finished() {
            let (Caller::Host(id) | Caller::Backup(id)) = finished.caller else {
                self.locks.handle_finished(finished, &mut self.calls, cx);
                continue;
            };
            if self.numbers.remove(&id).is_none() {
                continue;
            }
            let Finished { caller, result, rows, .. } = finished;
            *match result {
                Ok(_) => &mut self.metrics.calls_ok,
                Err(Error::Indeterminate(_)) => &mut self.metrics.calls_indeterminate,
                Err(_) => &mut self.metrics.calls_failed,
            } += 1;
            if let Caller::Backup(_) = caller {
                let group =
                    result.and_then(|_| self.discovery.group.clone().ok_or(Error::NotConfigured));
                cx.emit(Output::Backup(id, group.map(|group| Backup { group, rows })));
            } else {
                cx.emit(Output::Reply(id, result));
            }
        }
    }

    fn report_statuses(&mut self, is_stopping: bool, cx: &mut Context) {
        self.statuses.retain_mut(|(id, inquiry)| {
            let status = inquiry.poll(&mut self.discovery, is_stopping, cx);
            status.map(|status| cx.emit(Output::Status(*id, status))).is_none()
        });
    }
}
