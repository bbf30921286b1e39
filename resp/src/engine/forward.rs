//! A client's request, from the time that it needs the leader until its outcome arrives.
//!
//! A request is executed at most once. It is sent again only after the receiver has refused it, and
//! otherwise fails with an error that says whether it may have run. Closing the connection instead
//! would make common clients repeat the command. The request carries its deadline, so that the
//! leader does not start it after its client has got an error.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use weft::extension::{After, MESSAGE_BYTES_MAX, MemberId};

use super::Engine;
use super::client::{Activity, ClientId, Ending, Pending};
use crate::acl::Categories;
use crate::bugs::Bug;
use crate::command::args::is;
use crate::command::{self, Error, Refusal};
use crate::leader::{Commands, Message, Outcome, RemoteClock, Request};

/// How long a command waits for the leader. It covers the detection of a crash and an election.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A request must start this long before its timeout, which leaves time for the response.
const RESPONSE_TIME: Duration = Duration::from_millis(250);
/// A small request first gets only this long to start. If contact with the leader is lost, its
/// client must wait for that time to pass.
const FIRST_ATTEMPT_TIME: Duration = Duration::from_secs(1);
const SMALL_REQUEST_BYTES_MAX: usize = 256 << 10;
/// How long after a refusal requests wait, so that the agents can agree on a leader.
const RETRY_DELAY: Duration = Duration::from_millis(20);

const NOT_EXECUTED: Error = Error::fixed(Refusal::NoLeader.text());
const UNKNOWN_OUTCOME: Error = Error::fixed(
    "ERR contact with the leader was lost; the command may or may not have been executed",
);

/// The requests of this agent's clients, of which each has at most one.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Clients whose requests wait for a leader, oldest first.
    unsent: VecDeque<ClientId>,
    sent: BTreeMap<u64, ClientId>,
    last_id: u64,
    /// No request is sent before this time.
    retry_at: Duration,
    /// The clocks of the live agents.
    pub(super) clocks: BTreeMap<MemberId, RemoteClock>,
}

impl Requests {
    /// Returns when unsent requests can next make progress without an event, if they can.
    pub(super) fn retry_at(&self, now: Duration) -> Option<Duration> {
        Some(self.retry_at).filter(|&at| at > now && !self.unsent.is_empty())
    }
}

impl Engine {
    /// Runs commands on the leader, or on this agent if they are `is_local`. The client waits.
    pub(super) fn request(&mut self, id: ClientId, commands: Commands, is_local: bool) {
        let mut pending = self.new_request(id, commands, is_local);
        let client = &mut self.clients[id];
        pending.is_pop = command::find(client.last_command.1.as_bytes())
            .is_some_and(|spec| spec.is(Categories::BLOCKING) && spec.is_write());
        // A pop that is pipelined behind another does not show that the first item was handled.
        client.has_item &= !pending.is_pop || client.output.len() > 0;
        self.submit(id, pending);
    }

    pub(super) fn new_request(
        &self,
        id: ClientId,
        commands: Commands,
        is_local: bool,
    ) -> Box<Pending> {
        let client = &self.clients[id];
        let publications = commands.iter().filter_map(|args| {
            let is_shard = is(args[0], "spublish");
            let channel = *args.get(1).filter(|_| is_shard || is(args[0], "publish"))?;
            Some(((is_shard, channel.to_vec()), self.subscribers.count(channel, is_shard)))
        });
        let permissions = client.permissions.as_deref();
        let request = Request {
            client: id.number,
            db: client.db,
            protocol: client.output.reply.protocol,
            subscribers: publications.collect(),
            commands,
            transaction: None,
            permissions: permissions.filter(|permissions| !permissions.is_unrestricted()).cloned(),
            wants_read_keys: client.tracks_reads(),
            wants_digests: client.tracking.as_ref().is_some_and(|tracking| tracking.is_noloop),
        };
        let deadline = self.now;
        Box::new(Pending {
            request,
            is_local: is_local && (self.is_strong(id) || !self.forwards_reads()),
            lapses_at: None,
            is_strong: false,
            is_pop: false,
            queued: None,
            by_digest: None,
            sent: None,
            arriving: None,
            deadline,
        })
    }

    pub(super) fn submit(&mut self, id: ClientId, mut pending: Box<Pending>) {
        // The request is counted when its outcome arrives.
        self.stop_timing();
        (pending.sent, pending.lapses_at) = (None, None);
        pending.deadline = self.now + REQUEST_TIMEOUT;
        pending.is_strong = self.is_strong_request(&pending.request);
        let (is_strong, db) = (pending.is_strong, pending.request.db);
        self.clients[id].activity = Activity::Requesting(pending);
        if self.withhold_pop(id) {
            return;
        }
        if is_strong {
            let submitted = self.modes.check_agreement(db);
            #[cfg(feature = "strong")]
            let submitted = submitted.and_then(|()| self.submit_strong(id));
            submitted.unwrap_or_else(|error| self.fail_request(id, &error));
        } else if !self.route(id) {
            self.requests.unsent.push_back(id);
        }
    }

    /// Executes or sends the requests that have waited, as far as that is possible now.
    pub(super) fn route_unsent(&mut self) {
        for id in take(&mut self.requests.unsent) {
            if self.withhold_pop(id) || self.route(id) {
                self.runnable.push(id);
            } else {
                self.requests.unsent.push_back(id);
            }
        }
    }

    /// Executes or sends a client's request. Returns `false` if it has to wait.
    fn route(&mut self, id: ClientId) -> bool {
        let (can_execute, is_idle) = (self.can_execute(), self.is_idle());
        let Some(client) = self.clients.get_mut(id) else { return true };
        let Activity::Requesting(pending) = &mut client.activity else { return true };
        if pending.sent.is_some() || pending.is_strong {
            return true;
        }
        if can_execute || pending.is_local && !self.progress.is_overdue {
            let Activity::Requesting(pending) = take(&mut client.activity) else { return true };
            let outcome = self.execute(None, &pending.request, pending.is_local);
            self.complete(id, pending, outcome);
            return true;
        }
        let start_by = pending.deadline.saturating_sub(RESPONSE_TIME);
        let is_due =
            is_idle && !pending.is_local && (self.requests.retry_at..start_by).contains(&self.now);
        let Some(leader) = self.election.followed().filter(|_| is_due) else { return false };
        let Some(&clock) = self.requests.clocks.get(&leader) else { return false };
        self.requests.last_id += 1;
        let request_id = self.requests.last_id;
        let request = pending.request.clone();
        let is_small = request.commands.bytes() <= SMALL_REQUEST_BYTES_MAX;
        let start_by = match pending.lapses_at {
            None if is_small => start_by.min(self.now + FIRST_ATTEMPT_TIME),
            _ => start_by,
        };
        let deadline = clock.reached_by(start_by);
        let unix_ms = self.keyspace.now_ms();
        let message = Message::RequestUntil { id: request_id, deadline, request, unix_ms }.encode();
        if message.len() > MESSAGE_BYTES_MAX {
            let error = format!("ERR the request exceeds {MESSAGE_BYTES_MAX} bytes; split it");
            self.fail_request(id, &Error::new(error));
            return true;
        }
        pending.sent = Some((leader, request_id));
        pending.lapses_at = Some(start_by + RESPONSE_TIME);
        if client.watches > 0 {
            client.watched_at = Some(leader);
        }
        self.counters.forwarded += pending.request.commands.len() as u64;
        self.requests.sent.insert(request_id, id);
        self.extension.send(leader, message, After::Nothing);
        true
    }

    /// Returns a request that still waits for an agent, and its client.
    pub(super) fn sent_request(
        &mut self,
        to: MemberId,
        request_id: u64,
    ) -> Option<(ClientId, &mut Pending)> {
        let id = *self.requests.sent.get(&request_id)?;
        let Activity::Requesting(pending) = &mut self.clients[id].activity else { return None };
        (pending.sent == Some((to, request_id))).then_some((id, pending))
    }

    pub(super) fn on_response(
        &mut self,
        from: MemberId,
        request_id: u64,
        mut outcome: Option<Outcome>,
    ) {
        if let Some(outcome) = outcome.take_if(|it| it.is_incomplete()) {
            return self.fetch_piece(from, request_id, outcome);
        }
        let Some((id, _)) = self.sent_request(from, request_id) else { return };
        let Some(mut pending) = self.abandon_request(id) else { return };
        if let Some(outcome) = outcome {
            self.refusals.unanswered = None;
            self.progress.is_behind |= self.progress.recovering_since.is_some();
            self.complete(id, pending, outcome);
            self.runnable.push(id);
        } else {
            pending.sent = None;
            self.clients[id].activity = Activity::Requesting(pending);
            self.requests.retry_at = self.now + RETRY_DELAY;
            self.requests.unsent.push_back(id);
        }
    }

    /// Fails the requests that were sent to an agent whose responses may have been lost, each as
    /// soon as that agent can no longer start it.
    pub(super) fn fail_requests_to(&mut self, member: MemberId) {
        for id in self.requests.sent.values().copied().collect::<Vec<_>>() {
            let Activity::Requesting(pending) = &mut self.clients[id].activity else { continue };
            let Some((_, request_id)) = pending.sent.filter(|&(to, _)| to == member) else {
                continue;
            };
            if Bug::ResendsUnknown.is(self.election.bug) {
                self.on_response(member, request_id, None);
                continue;
            }
            match pending.lapses_at.filter(|&at| at > self.now) {
                Some(at) => pending.deadline = at,
                None => self.fail_request(id, &UNKNOWN_OUTCOME),
            }
        }
    }

    /// Fails the requests whose deadlines are before `now`.
    pub(super) fn expire_requests(&mut self, now: Duration) {
        #[cfg(feature = "strong")]
        self.expire_strong(now);
        let waiting = self.requests.unsent.iter().chain(self.requests.sent.values());
        for id in waiting.copied().collect::<Vec<_>>() {
            if let Some(Activity::Requesting(pending)) = self.clients.get(id).map(|c| &c.activity)
                && pending.deadline <= now
                && !pending.is_strong
            {
                self.refusals.unanswered.get_or_insert((self.now, self.now)).1 = self.now;
                let error = if pending.sent.is_some() { UNKNOWN_OUTCOME } else { NOT_EXECUTED };
                self.fail_request(id, &error);
            }
        }
    }

    /// Stops waiting for a client's request, and returns it.
    pub(super) fn abandon_request(&mut self, id: ClientId) -> Option<Box<Pending>> {
        let Activity::Requesting(pending) = take(&mut self.clients[id].activity) else {
            return None;
        };
        if let Some((_, request_id)) = pending.sent {
            self.requests.sent.remove(&request_id);
        }
        Some(pending)
    }

    pub(super) fn fail_request(&mut self, id: ClientId, error: &Error) {
        let Some(pending) = self.abandon_request(id) else { return };
        self.stop_blocking(id);
        if pending.arriving.as_ref().is_some_and(|it| it.has_begun()) {
            return self.close(id, Ending::Now);
        }
        let replies = if pending.queued.is_some() { 1 } else { pending.request.commands.len() };
        if pending.queued.is_some() {
            self.unwatch(id);
        }
        if !self.clients[id].is_muted {
            (0..replies).for_each(|_| self.reply_error(id, error));
        }
        // At shutdown no further pass runs the client.
        self.mark_ready(id);
        self.runnable.push(id);
    }

    /// Delivers the outcome of a request to its client, which becomes idle or parked.
    pub(super) fn complete(&mut self, id: ClientId, pending: Box<Pending>, mut outcome: Outcome) {
        if let Some(block) = outcome.block.take() {
            return self.park(id, pending, block, &outcome.details.stream_ids);
        }
        self.stop_blocking(id);
        self.count_request(id, &pending, &outcome);
        let client = &mut self.clients[id];
        if client.ending == Ending::Now {
            return self.announce_changes(None);
        }
        let start = client.output.reply.bytes.len();
        client.has_item |= pending.is_pop;
        client.db = outcome.db.min(crate::config::DATABASES - 1);
        match &pending.queued {
            Some(queued) => {
                self.finish_transaction(id, queued, outcome.is_aborted, outcome.replies())
            }
            None => client.output.reply.raw(&outcome.replies),
        }
        let client = &mut self.clients[id];
        if let Some(arriving) = &pending.arriving {
            arriving.finish(&mut client.output.reply.bytes, start);
        }
        // Clearing the flag keeps the dispatcher from discarding the invalidations that follow.
        if take(&mut client.is_muted) {
            client.output.truncate(start);
        }
        if pending.sent.is_some() {
            return self.settle_forwarded_tracking(id, outcome);
        }
        if !pending.is_local && !pending.is_strong {
            self.hold_reply(id, start);
        }
        outcome.read_keys.into_iter().for_each(|key| self.track(id, key));
        self.announce_changes(Some(id));
    }
}
