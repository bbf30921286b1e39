//! Serves the requests in the mailbox, once per iteration of the event loop.
//!
//! A token or an acknowledgement covers every record that was queued before the request, so these
//! requests wait here until those records have sequence numbers. Other requests go straight to
//! their services.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::BootTime;
use weft_proto::event::Marks;
use weft_proto::id::{Origin, Seq};
use weft_proto::member::MemberEvent;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::note::Priority;

use super::ack_waits::AckWaits;
use super::token_waits::TokenWaits;
use crate::mailbox::{ACKS_MAX, AckRequest, Mailbox, Request};
use crate::registry::Registry;
use crate::rpc::Endpoint;
use crate::types::{ConsistencyToken, TOKEN_POSITIONS_MAX};

/// The fewest sleepers among which cancelled ones are looked for.
const SLEEPERS_CLEANUP_MIN: usize = 2 * ACKS_MAX;
/// A token includes the streams that advanced within this window: records that the writer may have
/// seen but other peers may not have received yet.
const RECENT_STREAM_WINDOW: Duration = Duration::from_secs(60);

/// A place in the publish queue: the number of records of each priority before it, since the start.
pub(super) type QueuePosition = [u64; Priority::COUNT];

/// Mailbox requests that are still pending.
#[derive(Default)]
pub(crate) struct Requests {
    /// Records taken from the queue since the start, by priority.
    dequeued: [u64; Priority::COUNT],
    /// The sequence numbers that they used: one for each key of a group, one for each fragment of a
    /// large write, and none for a refused write.
    numbered: u64,
    /// For each large write with unpublished fragments, the normal records taken before it.
    fragmented: VecDeque<u64>,
    /// Requests that wait for queued records, with one FIFO queue per priority.
    deferred: [BarrierQueue; Priority::COUNT],
    acks: AckWaits,
    rpc: Endpoint,
    position_requests: Vec<oneshot::Sender<Option<Marks>>>,
    token_waits: TokenWaits,
    /// Sleeping callers by deadline, then in order of arrival.
    sleepers: BTreeMap<(BootTime, u64), oneshot::Sender<()>>,
    sleeps_started: u64,
    /// The sleepers left by the last cleanup, each of which had a waiting caller. The next cleanup
    /// runs at twice that number, which bounds both memory and the work per sleeper.
    sleepers_kept: usize,
}

/// The requests of one priority that wait for queued records. The first `ready` of them are served
/// once the dequeued records have sequence numbers.
#[derive(Debug, Default)]
struct BarrierQueue {
    entries: Vec<(Barrier, Deferred)>,
    ready: usize,
}

impl BarrierQueue {
    fn mark_ready(&mut self, dequeued: &[u64; Priority::COUNT], numbered: u64) {
        while let Some((barrier, _)) = self.entries.get_mut(self.ready)
            && barrier.queued.iter().zip(dequeued).all(|(queued, dequeued)| queued <= dequeued)
        {
            barrier.numbered = numbered;
            self.ready += 1;
        }
    }
}

/// The position in the publish queue at which a request was made.
#[derive(Clone, Copy, Debug)]
struct Barrier {
    /// The total number of records to dequeue, by priority, before the request is ready.
    queued: [u64; Priority::COUNT],
    /// The number of sequence numbers used when the request became ready. This may include later
    /// records that overtook others.
    numbered: u64,
}

/// A request that is served once all earlier records have sequence numbers.
#[derive(Debug)]
enum Deferred {
    Token(oneshot::Sender<ConsistencyToken>),
    FullToken(oneshot::Sender<ConsistencyToken>),
    Acks(AckRequest),
}

impl Deferred {
    const fn deadline(&self) -> Option<Instant> {
        if let Self::Acks(request) = self { request.deadline } else { None }
    }
}

impl Requests {
    /// Accounts for a dequeued record that uses `seq_count` sequence numbers.
    pub(crate) fn on_dequeued(&mut self, priority: Priority, seq_count: usize) {
        self.dequeued[priority as usize] += 1;
        self.numbered += seq_count as u64;
        self.mark_ready();
    }

    /// Accounts for a dequeued write that will be published in fragments. Requests made after it
    /// was queued wait for its last fragment.
    pub(crate) fn on_dequeued_fragmented(&mut self, priority: Priority) {
        self.fragmented.push_back(self.dequeued[Priority::Normal as usize]);
        self.on_dequeued(priority, 0);
    }

    /// Accounts for `seq_count` records of a batch that still counts as queued, or that bypasses
    /// the queue.
    pub(crate) const fn on_partly_published(&mut self, seq_count: usize) {
        self.numbered += seq_count as u64;
    }

    /// Accounts for one published fragment of the oldest fragmented write.
    pub(crate) fn on_fragment_published(&mut self, is_last: bool) {
        self.numbered += 1;
        if is_last {
            self.fragmented.pop_front();
            self.mark_ready();
        }
    }

    fn mark_ready(&mut self) {
        let mut published = self.dequeued;
        self.fragmented
            .front()
            .into_iter()
            .for_each(|&at| published[Priority::Normal as usize] = at);
        self.deferred.iter_mut().for_each(|queue| queue.mark_ready(&published, self.numbered));
    }

    /// Returns the position behind the records that are `queued`.
    pub(super) fn queue_end(&self, queued: [usize; Priority::COUNT]) -> QueuePosition {
        std::array::from_fn(|at| self.dequeued[at] + queued[at] as u64)
    }

    /// Returns `true` if every record before `position` has been dequeued.
    pub(super) fn has_passed(&self, position: QueuePosition) -> bool {
        position.iter().zip(&self.dequeued).all(|(before, dequeued)| before <= dequeued)
    }

    /// Returns the sequence numbers that the accounted records have used.
    pub(crate) const fn numbered(&self) -> u64 {
        self.numbered
    }

    /// Returns `true` if a request waits for records of normal priority to be published.
    pub(crate) const fn awaits_records(&self) -> bool {
        let queue = &self.deferred[Priority::Normal as usize];
        queue.ready < queue.entries.len()
    }

    /// Returns `true` if [`serve`](Self::serve) has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.deferred.iter().all(|queue| queue.entries.is_empty())
            && self.token_waits.is_idle()
            && self.sleepers.is_empty()
            && self.position_requests.is_empty()
            && self.acks.is_idle()
    }

    /// Drains the mailbox. `queued` is called afterwards, so its result includes every record that
    /// was queued before a request.
    pub(crate) fn accept(
        &mut self,
        mailbox: &Mailbox,
        queued: impl FnOnce() -> [usize; Priority::COUNT],
    ) {
        let requests = mailbox.take();
        if requests.is_empty() {
            return;
        }
        let barrier = Barrier { queued: self.queue_end(queued()), numbered: 0 };
        for request in requests {
            match request {
                Request::Issue(reply) => {
                    self.deferred[Priority::Normal as usize]
                        .entries
                        .push((barrier, Deferred::Token(reply)));
                }
                Request::IssueFull(reply) => {
                    let request = Deferred::FullToken(reply);
                    self.deferred[Priority::Normal as usize].entries.push((barrier, request));
                }
                Request::Positions(reply) => self.position_requests.push(reply),
                Request::Call(call) => self.rpc.call(call),
                Request::Respond(id, reply) => self.rpc.respond(id, reply),
                Request::Ack(request) => {
                    let mut barrier = barrier;
                    if request.priority == Priority::High {
                        barrier.queued[Priority::Normal as usize] = 0;
                    }
                    self.deferred[request.priority as usize]
                        .entries
                        .push((barrier, Deferred::Acks(request)));
                }
                Request::Reach { token, deadline, on_reached } => {
                    self.token_waits.add(token, deadline, on_reached);
                }
                Request::Sleep(deadline, timer) => self.sleep(deadline, timer),
            }
        }
        self.mark_ready();
    }

    /// Drives outgoing and incoming RPCs. Call this before sending packets.
    pub(crate) fn drive_rpc(&mut self, node: &mut Node, registry: &Registry, now: Instant) {
        self.rpc.drive(node, registry.rpc(), now);
        node.displaced_members().iter().for_each(|&peer| self.rpc.abandon(peer));
    }

    pub(crate) fn handle_member_event(&mut self, event: &MemberEvent) {
        if let MemberEvent::Left(member) = event {
            self.rpc.abandon(member.peer());
        }
    }

    /// Handles a message from a member. Returns `false` if it is not an RPC message.
    pub(crate) fn handle_message(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        message: (Origin, &[u8]),
        now: Instant,
    ) -> bool {
        self.rpc.handle_message(node, registry.rpc(), message, now)
    }

    /// Completes the requests that are ready. Call this after the node has numbered the dequeued
    /// records and its outputs have been applied.
    pub(crate) fn serve(&mut self, node: &mut Node, now: Now) {
        if self.deferred.iter().any(|queue| queue.ready > 0) {
            let (mut token, mut full_token) = (None, None);
            let ready = self.deferred.iter_mut();
            let ready =
                ready.flat_map(|queue| queue.entries.drain(..std::mem::take(&mut queue.ready)));
            for (barrier, request) in ready {
                match request {
                    Deferred::Token(reply) => {
                        let token = token.get_or_insert_with(|| issue_token(node, now));
                        // The caller may have stopped waiting.
                        let _ = reply.send(token.clone());
                    }
                    Deferred::FullToken(reply) => {
                        let token = full_token.get_or_insert_with(|| issue_full_token(node));
                        let _ = reply.send(token.clone());
                    }
                    Deferred::Acks(request) => {
                        // Earlier records may belong to a previous stream of this process. A wait
                        // for one of those fails, because its channel is dropped.
                        let own = node.origin();
                        let earlier = node.records_issued() - node.applied_of(own).0;
                        let seq = match request.record {
                            Some((boot, seq)) => (boot == own.boot.0).then_some(seq),
                            None => barrier.numbered.checked_sub(earlier).map(Seq),
                        };
                        if let Some(seq) = seq.filter(|&seq| seq > Seq(0) || earlier == 0) {
                            self.acks.begin(node, now, seq, request);
                        }
                    }
                }
            }
        }
        let is_overdue = |(_, it): &mut (_, Deferred)| it.deadline().is_some_and(|at| at <= now.at);
        for queue in &mut self.deferred {
            for (_, request) in queue.entries.extract_if(.., is_overdue) {
                if let Deferred::Acks(request) = request {
                    // No peer can have acknowledged the next record, so the report lists all.
                    self.acks.begin(node, now, node.applied_of(node.origin()).next(), request);
                }
            }
        }
        for reply in self.position_requests.drain(..) {
            // The caller may have given up.
            let _ = reply.send(node.marks_to_resume());
        }
        self.acks.serve(node, now);
        self.token_waits.serve(node, now);
        while let Some(sleeper) = self.sleepers.first_entry()
            && sleeper.key().0.as_nanos() <= now.at.as_nanos()
        {
            sleeper.remove();
        }
    }

    fn sleep(&mut self, deadline: BootTime, timer: oneshot::Sender<()>) {
        if self.sleepers.len() >= SLEEPERS_CLEANUP_MIN.max(2 * self.sleepers_kept) {
            self.sleepers.retain(|_, timer| !timer.is_closed());
            self.sleepers_kept = self.sleepers.len();
        }
        self.sleeps_started += 1;
        self.sleepers.insert((deadline, self.sleeps_started), timer);
    }

    /// Returns the earliest timeout of any pending request.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let sleeper = self.sleepers.keys().next().map(|(at, _)| Instant::from_nanos(at.as_nanos()));
        let due = [self.token_waits.deadline(), sleeper, self.acks.deadline(), self.rpc.deadline()];
        let queued = self.deferred.iter().flat_map(|queue| &queue.entries);
        due.into_iter().chain(queued.map(|(_, request)| request.deadline())).flatten().min()
    }
}

/// Returns a token with this peer's head and its applied positions in recently active streams.
fn issue_token(node: &Node, now: Now) -> ConsistencyToken {
    let own = node.origin();
    let since = now.at - RECENT_STREAM_WINDOW;
    let mut recent: Vec<_> =
        node.moved_lately(since).filter(|(_, position)| position.0 != own).collect();
    if recent.len() >= TOKEN_POSITIONS_MAX {
        static REPORTED: std::sync::Once = std::sync::Once::new();
        REPORTED.call_once(|| {
            crate::log::warn!(
                "more peers are writing than a consistency token can name; a token that must \
                 cover other peers' writes needs ConsistencyToken::exhaustive"
            );
        });
    }
    // Most recent first: older records have had more time to reach every peer.
    recent.sort_by_key(|&(at, _)| std::cmp::Reverse(at));
    let recent = recent.into_iter().map(|(_, position)| position);
    let positions = std::iter::once((own, node.applied_of(own))).chain(recent);
    ConsistencyToken::new(positions.filter(|(_, seq)| seq.0 > 0).take(TOKEN_POSITIONS_MAX))
}

/// Returns a token for everything that the local caches reflect. Forgotten streams are omitted,
/// because every live peer has applied them, and a retirement stands for its streams.
fn issue_full_token(node: &Node) -> ConsistencyToken {
    ConsistencyToken::untruncated(node.greatest_applied().collect())
}
