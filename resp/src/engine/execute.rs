//! Executes requests, and on the leader serves those of the other agents.

use std::collections::{BTreeSet, VecDeque};
use std::mem::{replace, take};
use std::time::Duration;

use weft::extension::{After, MESSAGE_BYTES_MAX, MemberId};

use super::Engine;
use super::forward::REQUEST_TIMEOUT;
use super::large_replies::Transfers;
use super::transaction::aborted;
use super::watch::Watcher;
use crate::acl::Permissions;
use crate::bugs::Bug;
use crate::command::args::is;
use crate::command::{self, Context, Effects, Error, Refusal};
use crate::config::DATABASES;
use crate::keyspace::WARMED_MAX;
use crate::leader::{Message, Outcome, Request};
use crate::protocol::Reply;

/// How long a request may wait here. Its refusal must arrive before its client's timeout.
const QUEUE_TIME_MAX: Duration = REQUEST_TIMEOUT.saturating_sub(Duration::from_secs(1));
/// The most bytes of requests and responses that wait. Further requests are refused.
const QUEUED_BYTES_MAX: usize = 256 << 20;
/// The memory charged for a request in addition to its commands.
const REQUEST_OVERHEAD_BYTES: usize = 256;
/// How long a pass may execute requests. A longer one would look like a pause of this agent.
const PASS_TIME_MAX: Duration = Duration::from_millis(100);

/// A request that seems older than this has not lapsed only because the wall clocks disagree.
const CLOCK_LEAD_MAX_MS: i64 = 1_000 * (REQUEST_TIMEOUT.as_secs().cast_signed() + 1);

/// The requests of other agents.
#[derive(Debug, Default)]
pub(super) struct Served {
    waiting: VecDeque<Incoming>,
    /// Encoded responses, each with the batch that must complete before it is sent, its receiver
    /// and its request's ID.
    responses: VecDeque<(u64, MemberId, u64, Vec<u8>)>,
    queued_bytes: usize,
    pub(super) transfers: Transfers,
    /// The agents for which a response has waited on other peers' writes, since the last of those
    /// reached the index. Further responses need only wait for this agent's own.
    pub(super) caught_up: BTreeSet<MemberId>,
}

#[derive(Debug)]
struct Incoming {
    from: MemberId,
    id: u64,
    request: Request,
    /// The request is refused from this time on.
    deadline: Duration,
    /// The time on the sender's wall clock, or the maximum if it is unknown.
    unix_ms: i64,
}

impl Incoming {
    const fn bytes(&self) -> usize {
        REQUEST_OVERHEAD_BYTES + self.request.commands.bytes()
    }
}

impl Served {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.responses.is_empty() && self.transfers.is_empty()
    }

    /// Turns the responses that depend on a batch after `completed` into refusals.
    pub(super) fn refuse_after(&mut self, completed: u64) {
        for (batch, _, id, response) in self.responses.iter_mut().filter(|it| it.0 > completed) {
            self.queued_bytes -= response.len();
            (*batch, *response) =
                (completed, Message::Response { id: *id, outcome: None }.encode());
            self.queued_bytes += response.len();
        }
    }

    /// Drops the waiting requests of an agent, or of one of its clients, after a reset or a
    /// disconnection.
    pub(super) fn forget(&mut self, from: MemberId, client: Option<u64>) {
        self.waiting.retain(|incoming| {
            let is_match =
                incoming.from == from && client.is_none_or(|id| id == incoming.request.client);
            self.queued_bytes -= if is_match { incoming.bytes() } else { 0 };
            !is_match
        });
    }
}

impl Engine {
    /// Lets an agent express the deadlines of its requests on this agent's clock.
    pub(super) fn send_clock(&mut self, to: MemberId) {
        self.send(to, &Message::Clock { now: self.now }, After::Nothing);
    }

    pub(super) fn on_request(
        &mut self,
        from: MemberId,
        id: u64,
        request: Request,
        (deadline, unix_ms): (Duration, i64),
    ) {
        if self.served.queued_bytes > QUEUED_BYTES_MAX || request.db >= DATABASES {
            return self.send(from, &Message::Response { id, outcome: None }, After::Nothing);
        }
        let deadline =
            if Bug::IgnoresDeadlines.is(self.election.bug) { Duration::MAX } else { deadline };
        let deadline = deadline.min(self.now + QUEUE_TIME_MAX);
        let incoming = Incoming { from, id, request, deadline, unix_ms };
        self.served.queued_bytes += incoming.bytes();
        self.served.waiting.push_back(incoming);
    }

    /// Executes waiting requests while this agent can, and refuses those that it will not execute.
    pub(super) fn serve_requests(&mut self) {
        while let Some(deadline) = self.served.waiting.front().map(|next| next.deadline) {
            let has_lapsed = self.extension.now() >= deadline;
            let is_refused = has_lapsed || !self.election.is_chosen();
            if !is_refused && (!self.can_execute() || self.served.transfers.is_full()) {
                break;
            }
            let Some(incoming) = self.served.waiting.pop_front() else { break };
            let Incoming { from, id, ref request, .. } = incoming;
            // An old reading of this clock makes the sender's deadlines too early, so renew it.
            if has_lapsed {
                self.send_clock(from);
            }
            // With the earlier of two clocks, an absolute deadline never ends a key too soon.
            let own_ms = self.keyspace.now_ms();
            if (0..own_ms - CLOCK_LEAD_MAX_MS).contains(&incoming.unix_ms) {
                self.keyspace.borrow_time(incoming.unix_ms);
            }
            let mut outcome = (!is_refused).then(|| self.execute(Some(from), request, false));
            outcome.iter_mut().for_each(|outcome| self.split_replies(from, id, outcome));
            self.keyspace.set_time(self.now, own_ms);
            self.announce_changes(None);
            let mut response = Message::Response { id, outcome }.encode();
            if response.len() > MESSAGE_BYTES_MAX {
                let outcome = Some(refusal(request, &reply_too_large(MESSAGE_BYTES_MAX)));
                response = Message::Response { id, outcome }.encode();
            }
            self.served.queued_bytes = self.served.queued_bytes + response.len() - incoming.bytes();
            let batch = self.current_batch();
            self.served.responses.push_back((batch, from, id, response));
        }
        self.send_responses();
    }

    /// Sends the responses whose writes have their sequence numbers.
    pub(super) fn send_responses(&mut self) {
        while self.served.responses.front().is_some_and(|next| next.0 <= self.progress.completed)
            && let Some((_, to, _, response)) = self.served.responses.pop_front()
        {
            self.served.queued_bytes -= response.len();
            // An outcome can also depend on the writes of a Rust peer or of another leader.
            let is_behind =
                self.served.caught_up.insert(to) && !Bug::OmitsForeignWrites.is(self.election.bug);
            let after = if is_behind { After::AllWrites } else { After::OwnWrites };
            let after =
                if Bug::RespondsEarly.is(self.election.bug) { After::Nothing } else { after };
            self.extension.send(to, response, after);
        }
    }

    /// Runs a request of the agent `from`, or of this one. Unless it `is_local`, this agent must
    /// be the leader.
    pub(super) fn execute(
        &mut self,
        from: Option<MemberId>,
        request: &Request,
        is_local: bool,
    ) -> Outcome {
        let watcher = Watcher { agent: from, client: request.client };
        let mut outcome = Outcome { db: request.db, ..Outcome::default() };
        // The request's agent, or this one when it queued the request, took the database for weak.
        if self.is_strong_request(request) {
            self.watches.remove(watcher);
            return refusal(request, &self.modes.disagreement(request.db));
        }
        let read_only = Error::fixed("ERR Write commands are not allowed from read-only scripts.");
        let write_refusal = if is_local { Some(read_only) } else { self.write_refusal() };
        // Before the watches are checked, so that evicting a watched key aborts the transaction.
        let has_room = match write_refusal.is_none().then(|| self.make_room_for_request(request)) {
            Some(Err(error)) => {
                self.watches.remove(watcher);
                return aborted(request, &error);
            }
            room => room == Some(Ok(true)),
        };
        if let Some(count) = request.transaction.filter(|&count| count > 0) {
            outcome.is_aborted = !self.watches.finish(watcher, count, &self.keyspace)
                && !Bug::IgnoresWatches.is(self.election.bug);
            if outcome.is_aborted {
                return outcome;
            }
        }
        let read_keys = request.wants_read_keys.then(Vec::new);
        let foreign_databases =
            self.agreement.foreign_databases(from.or_else(|| self.election.followed()));
        let mut effects =
            Effects { write_refusal, foreign_databases, has_room, read_keys, ..Effects::default() };
        effects.extra_output_bytes = self.extra_output_bytes;
        self.run_request(from, request, &mut effects)
    }

    /// Runs the commands of a request on the engine's keyspace.
    pub(super) fn run_request(
        &mut self,
        from: Option<MemberId>,
        request: &Request,
        effects: &mut Effects,
    ) -> Outcome {
        let watcher = Watcher { agent: from, client: request.client };
        let mut outcome = Outcome::default();
        let mut reply = Reply::new(request.protocol);
        self.keyspace.select(request.db);
        let is_atomic = request.transaction.is_some() && self.keyspace.open_savepoint();
        let mut ahead = request.commands.iter();
        let (mut commands, mut timed_until) =
            (request.commands.iter().enumerate().peekable(), self.extension.now());
        while let Some((index, args)) = commands.next() {
            if index % WARMED_MAX == 0 && request.commands.len() > 1 {
                self.keyspace.warm(request.db, |add| {
                    let keys = ahead.by_ref().take(WARMED_MAX).filter_map(|it| it.get(1).copied());
                    keys.for_each(|key| add(key, false));
                });
            }
            let start = reply.bytes.len();
            let result = if is(args[0], "watch") {
                self.watches.add(watcher, &args[1..], &self.keyspace).map(|()| reply.ok())
            } else {
                self.run_in_request(request, &args, (&mut reply, effects))
            };
            let max = effects.output_bytes_max(&self.config);
            let too_large = if is_atomic { replies_too_large } else { reply_too_large };
            let fits = |()| if reply.bytes.len() > max { Err(too_large(max)) } else { Ok(()) };
            if let Err(error) = result.and_then(fits) {
                if is_atomic && error.is_limit() {
                    self.keyspace.roll_back();
                    self.progress.is_overdue |= self.extension.now() > self.now + PASS_TIME_MAX;
                    return aborted(request, &error);
                }
                reply.bytes.truncate(start);
                reply.error(error.text());
            }
            outcome.lengths.push(reply.bytes.len() - start);
            let is_in_run = self.is_brief(&args, reply.bytes.len() - start)
                && commands
                    .peek()
                    .is_some_and(|(next, its)| next % WARMED_MAX != 0 && its[0] == args[0]);
            let now = (!is_in_run).then(|| self.extension.now());
            outcome
                .details
                .times
                .push(now.map(|now| now.saturating_sub(replace(&mut timed_until, now))));
            if request.transaction.is_none() {
                self.keyspace.journal().end_group();
            }
            // Only a blocking command on its own waits.
            let is_alone = || request.transaction.is_none() && command::find(args[0]).is_some();
            outcome.block = effects.block.take().filter(|_| is_alone());
        }
        let script_calls = take(&mut effects.script_calls).into_iter();
        outcome.details.script_calls =
            script_calls.map(|(name, it)| (name.to_owned(), it)).collect();
        outcome.details.stream_ids = take(&mut effects.stream_ids);
        self.keyspace.release_savepoint();
        self.keyspace.journal().end_group();
        self.progress.is_overdue |= self.extension.now() > self.now + PASS_TIME_MAX;
        if request.wants_digests && from.is_some() {
            outcome.digests = self.keyspace.touched_digests().collect();
        }
        let (db, read_keys) =
            (self.keyspace.selected(), effects.read_keys.take().unwrap_or_default());
        Outcome { replies: reply.bytes, db, read_keys, ..outcome }
    }

    fn run_in_request(
        &mut self,
        request: &Request,
        args: &[&[u8]],
        (reply, effects): (&mut Reply, &mut Effects),
    ) -> Result<(), Error> {
        let subscribers = |channel: &[u8], is_shard| {
            let counted = request.subscribers.get(&(is_shard, channel.to_vec())).copied();
            counted.unwrap_or_else(|| self.subscribers.count(channel, is_shard))
        };
        let unrestricted = Permissions::all();
        let mut cx = Context {
            keys: &mut self.keyspace,
            reply,
            rng: &mut self.rng,
            permissions: request.permissions.as_ref().unwrap_or(&unrestricted),
            config: &self.config,
            subscribers: &subscribers,
            clock: &|| self.extension.now(),
            effects,
        };
        if let Some(spec) = command::find(args[0]) {
            return command::execute(&mut cx, spec, args);
        }
        let is_read_only = is(args[0], "eval_ro");
        if !(is_read_only || is(args[0], "eval")) || args.len() < 3 {
            return Err(Error::unknown_command(args));
        }
        self.scripts.eval(&mut cx, args, is_read_only)
    }

    /// Returns the error for writes while too few agents follow this one.
    pub(super) fn write_refusal(&self) -> Option<Error> {
        self.lacks_replicas(self.config.min_replicas_to_write)
            .then_some(Error::fixed(Refusal::NoReplicas.text()))
    }

    pub(super) fn lacks_replicas(&self, wanted: usize) -> bool {
        wanted > 0 && self.election.expected_followers() < wanted
    }
}

/// Returns an outcome in which every command of a request gets the same error.
fn refusal(request: &Request, error: &Error) -> Outcome {
    let mut reply = Reply::new(request.protocol);
    reply.error(error.text());
    let count = request.commands.len();
    let (replies, lengths) = (reply.bytes.repeat(count), vec![reply.bytes.len(); count]);
    Outcome { replies, lengths, db: request.db, ..Outcome::default() }
}

fn replies_too_large(max: usize) -> Error {
    Error::limit(format!("ERR the replies exceed the output limit of {max} bytes; split it"))
}

fn reply_too_large(max: usize) -> Error {
    Error::new(format!(
        "ERR the command was executed, but its reply exceeds the limit of {max} bytes"
    ))
}
