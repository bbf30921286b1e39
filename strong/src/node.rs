//! One peer's part in strong mode: a client, and optionally a voter.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use crate::client::Client;
use crate::context::Context;
use crate::event::{CallId, Config, Now, Output};
use crate::message::{Announcement, Link, Message, ToClient};
use crate::reporter::Reporter;
use crate::request::{LockSpec, Request};
use crate::status::{Fault, Metrics};
use crate::voter::Voter;

/// The state machine of one peer. `P` identifies another peer's process.
///
/// The host works in passes. It collects its inputs, reads the clock, calls [`begin`](Self::begin),
/// passes the inputs, calls [`finish`](Self::finish) and performs the
/// [outputs](Self::poll_output). The next pass is due when there is input, or at the
/// [deadline](Self::deadline).
///
/// Peers must be connected by reliable, ordered channels that report every loss.
pub struct Node<P> {
    cx: Context,
    client: Client,
    voter: Option<Voter>,
    reporter: Reporter,
    links: BTreeMap<P, Link>,
    peers: BTreeMap<Link, P>,
    last_link: Link,
    /// The announcement that the other peers have.
    announced: Option<Announcement>,
    outputs: VecDeque<Output<P>>,
}

impl<P: Copy + Ord> Node<P> {
    /// Creates a node.
    #[must_use]
    pub fn new(config: Config, now: Now) -> Self {
        let mut cx = Context::new(config.seed, config.bug, now);
        Self {
            client: Client::new(now.at),
            voter: config.voter.map(|config| Voter::new(config, &mut cx)),
            reporter: Reporter::default(),
            cx,
            links: BTreeMap::new(),
            peers: BTreeMap::new(),
            last_link: Link::LOCAL,
            announced: None,
            outputs: VecDeque::new(),
        }
    }

    /// Begins a pass. `now` must have been read after the inputs were collected, because times to
    /// live count from it. `is_discovering` says that reachable peers may not be connected yet; a
    /// voter creates no group meanwhile.
    pub fn begin(&mut self, now: Now, is_discovering: bool) {
        (self.cx.now, self.cx.wall_us) = (now.at, now.wall_us);
        self.cx.is_discovering = is_discovering;
        self.cx.is_networked |= is_discovering;
        // Before the inputs, which may end the link to a leader.
        self.reporter.observe(&self.cx);
    }

    /// Identifies the boot of the host, from which [`Now::at`] must then count. A single voter uses
    /// it to measure its downtime on that clock. Call this before the first pass.
    #[doc(hidden)]
    pub const fn set_boot_id(&mut self, boot_id: Option<u128>) {
        self.cx.boot_id = boot_id;
    }

    /// Reports why this peer cannot find any other, as `cause; remedy`. Problems and errors then
    /// give this text, because the voters that seem to be missing may well be running.
    pub fn set_isolation(&mut self, isolation: Option<Arc<String>>) {
        self.cx.isolation = isolation;
    }

    /// Reports whether this peer has seeds but has met no other peer. A voter creates no group
    /// during that wait, because the mesh may already have one.
    pub const fn set_awaits_seeds(&mut self, awaits_seeds: bool) {
        self.cx.awaits_seeds = awaits_seeds;
    }

    /// Reports the peers whose messages arrive only through a third one.
    pub fn set_relayed(&mut self, peers: &[P]) {
        self.cx.relayed = peers.iter().filter_map(|peer| self.links.get(peer).copied()).collect();
    }

    /// Reports that the channel to a peer has opened, or has restarted after a loss.
    pub fn handle_connected(&mut self, peer: P) {
        self.handle_disconnected(peer);
        self.last_link.0 += 1;
        self.links.insert(peer, self.last_link);
        self.peers.insert(self.last_link, peer);
        self.announce_to(self.last_link);
        if self.reporter.with_locks.contains(&Link::LOCAL) {
            self.cx.send(self.last_link, Message::HasHadLocks);
        }
    }

    /// Reports that the channel to a peer has closed.
    pub fn handle_disconnected(&mut self, peer: P) {
        let Some(link) = self.links.remove(&peer) else { return };
        self.peers.remove(&link);
        self.cx.voters.remove(&link);
        self.cx.readings.remove(&link);
        self.reporter.with_locks.remove(&link);
        self.client.handle_disconnected(link, &mut self.cx);
        self.voter.iter_mut().for_each(|voter| voter.handle_disconnected(link));
    }

    /// Handles a message from a peer. One that cannot be decoded is ignored, because a later release
    /// may have sent it.
    pub fn handle_message(&mut self, peer: P, bytes: &[u8]) {
        if let (Some(&link), Ok(message)) = (self.links.get(&peer), postcard::from_bytes(bytes)) {
            self.dispatch(link, message);
        }
    }

    /// Reports the result of [`Output::Write`]. An error, which should name its cause and remedy,
    /// stops the voter.
    pub fn handle_written(&mut self, result: Result<(), String>) {
        if let Some(voter) = &mut self.voter {
            voter.handle_written(result, &mut self.cx);
        }
    }

    /// Starts a call, which ends with [`Output::Reply`] after at most `timeout`.
    pub fn call(&mut self, id: CallId, request: Request, timeout: Duration) {
        self.client.call(id, request, timeout, &mut self.cx);
    }

    /// Abandons a call or a backup. No output follows, and a command may still be executed.
    pub fn cancel(&mut self, id: CallId) {
        self.client.cancel(id, &mut self.cx);
    }

    /// Asks all voters for their state. [`Output::Status`] follows within a second.
    pub fn request_status(&mut self, id: CallId) {
        self.client.request_status(id, &mut self.cx);
    }

    /// Starts copying the group's state, which ends with [`Output::Backup`].
    pub fn request_backup(&mut self, id: CallId, timeout: Duration) {
        self.client.request_backup(id, timeout, &mut self.cx);
    }

    /// Requests a lock and keeps renewing the request. Progress is reported by [`Output::Lock`].
    ///
    /// `timeout` limits how long joining the queue may take, not the wait in it.
    pub fn acquire(&mut self, id: CallId, spec: LockSpec, timeout: Duration) {
        self.client.acquire(id, spec, timeout, &mut self.cx);
    }

    /// Releases a lock, or leaves its queue. Does nothing if the request has ended.
    pub fn release(&mut self, id: CallId) {
        self.client.release(id, &mut self.cx);
    }

    /// Stops renewing a held lock because the host has seen its deadline pass, and lets it expire.
    /// [`LockEvent::Lost`](crate::LockEvent::Lost) follows, unless the request has ended.
    pub fn abandon(&mut self, id: CallId) {
        self.client.abandon(id, &mut self.cx);
    }

    /// Keeps a read lease for exactly these namespaces, as reported by [`Output::Lease`]. There may
    /// be at most [`LEASED_NAMESPACES_MAX`](crate::limits::LEASED_NAMESPACES_MAX).
    pub fn lease(&mut self, namespaces: Vec<String>) {
        self.client.lease(namespaces, &mut self.cx);
    }

    /// Returns the read lease and starts handing over the leadership, if this peer has them.
    pub fn leave(&mut self) {
        self.client.leave(&mut self.cx);
        self.voter.iter_mut().for_each(Voter::leave);
    }

    /// Returns whether the handover is complete or impossible, and all releases have ended. The
    /// host should not wait for this indefinitely.
    #[must_use]
    pub fn has_left(&self) -> bool {
        !self.client.is_releasing() && self.voter.as_ref().is_none_or(Voter::has_left)
    }

    /// Ends all calls, lock requests and the lease, because the host is stopping.
    pub fn stop(&mut self) {
        self.client.stop(&mut self.cx);
        self.cx.messages.clear();
        self.collect_outputs();
    }

    /// Ends a pass: runs the timers, and produces the outputs.
    pub fn finish(&mut self) {
        loop {
            self.reporter.send(self.voter.as_ref().and_then(Voter::undated), &mut self.cx);
            self.client.advance(&mut self.cx);
            let has_local = self.route_messages();
            if let Some(voter) = &mut self.voter {
                voter.advance(&mut self.cx);
                if voter.usage().lock_requests > 0 && self.reporter.with_locks.insert(Link::LOCAL) {
                    // Ahead of the grant, so that its receiver cannot miss this.
                    let news = self.peers.keys().map(|&link| (link, Message::HasHadLocks));
                    self.cx.messages.splice(..0, news);
                }
                if let Some(news) = voter.announcement_unlike(self.announced.as_ref()) {
                    self.announced = Some(news);
                    let links: Vec<_> = self.peers.keys().copied().chain([Link::LOCAL]).collect();
                    links.into_iter().for_each(|link| self.announce_to(link));
                }
            }
            if !self.route_messages() && !has_local {
                return self.collect_outputs();
            }
        }
    }

    /// Returns the next output.
    pub fn poll_output(&mut self) -> Option<Output<P>> {
        self.outputs.pop_front()
    }

    /// Returns when the next pass is due if there is no input.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        let voter = self.voter.as_ref().and_then(Voter::deadline);
        self.client.deadline().into_iter().chain(voter).min()
    }

    /// Returns this peer's counters.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics { voter: self.voter.as_ref().map(Voter::metrics), ..self.client.metrics() }
    }

    /// Returns the faults that this peer knows of without asking any other.
    #[doc(hidden)]
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let mut faults = self.client.faults(&self.cx);
        let limits = self.voter.iter().flat_map(|voter| voter.usage().reached_limits());
        faults.extend(limits.map(|text| Fault::Full(format!("in the strong group, {text}"))));
        faults
    }

    fn announce_to(&mut self, link: Link) {
        if let Some(announcement) = self.voter.as_ref().and_then(Voter::announcement) {
            // This peer's own attempts arrive in the pass that sends them, and need no deadline.
            if link != Link::LOCAL {
                self.cx.send_to_client(link, ToClient::Clock(self.cx.now));
            }
            self.cx.send(link, Message::Announce(Box::new(announcement)));
        }
    }

    fn dispatch(&mut self, from: Link, message: Message) {
        match message {
            Message::Announce(announcement) => {
                self.cx.note_announcement(from, *announcement);
                self.client.handle_announcement(from, &mut self.cx);
            }
            Message::Report(report) => self.cx.note_report(from, report),
            Message::HasHadLocks => _ = self.reporter.with_locks.insert(from),
            Message::Probe => self.announce_to(from),
            Message::ToClient(message) => self.client.handle_message(from, message, &mut self.cx),
            Message::ToVoter(group, message) => {
                if let Some(voter) = &mut self.voter {
                    voter.handle_message(from, group, message, &mut self.cx);
                }
            }
        }
    }

    /// Delivers this peer's messages to itself, and encodes the others. Returns whether there were
    /// any of the first kind.
    fn route_messages(&mut self) -> bool {
        let mut has_local = false;
        while !self.cx.messages.is_empty() {
            // An acknowledgement of an invalidation must follow the invalidation.
            self.collect_outputs();
            for (link, message) in take(&mut self.cx.messages) {
                if link == Link::LOCAL {
                    has_local = true;
                    self.dispatch(link, message);
                } else if let Some(&peer) = self.peers.get(&link) {
                    self.outputs.push_back(Output::Send(peer, crate::encode(&message)));
                }
            }
        }
        has_local
    }

    fn collect_outputs(&mut self) {
        self.outputs.extend(self.cx.outputs.drain(..).map(Output::cast));
    }
}

impl<P> std::fmt::Debug for Node<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("peers", &self.peers.len()).finish_non_exhaustive()
    }
}
