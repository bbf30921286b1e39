//! Sends calls to the leader, and repeats them until they end.
//!
//! Channels report every loss, so an attempt is repeated only if the leader has refused it, has lost
//! its link or was replaced. A command keeps its position in the session across attempts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use super::clocks::Clocks;
use super::discovery::{Discovery, Leader};
use crate::context::Context;
use crate::error::{Error, Outage};
use crate::event::CallId;
use crate::limits::{CALL_TIMEOUT, CALLS_MAX, SESSION_WINDOW};
use crate::message::{Attempt, Chunk, Link, ToVoter};
use crate::request::{Command, Position, Query, Reply, Request};
use crate::row::Row;
use crate::state::Outcome;
use crate::transfer::{Received, Receiver};

/// The pause after a refusal, which is usually followed by the announcement of another leader.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The most bytes of transactions in flight and of the results that they can have. More could
/// overflow a channel, whose reset would cause all of them to be sent again.
const TRAFFIC_BYTES_MAX: usize = 64 << 20;
/// The pause between the chunks of a backup from this peer's own voter. Without it, one pass would
/// copy the whole state, and the leader would send no heartbeat during the copy.
const LOCAL_CHUNK_DELAY: Duration = Duration::from_micros(200);
/// How often the voters are probed while a call is slow.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A query that waits for a change counts as slow only this close to its timeout, which leaves the
/// time to find out which voters are silent.
const WAIT_PROBED_LAST: Duration = Duration::from_millis(1_500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    Host(CallId),
    Backup(CallId),
    /// A step of the lock request with this ID.
    Lock(CallId),
    /// A release, and the request whose host awaits it.
    Release(Option<CallId>),
    Session,
}

#[derive(Debug)]
pub(super) enum Work {
    Request(Request),
    /// A command after which the one at this position is never executed.
    Cancelling(Command, Option<Position>),
    Backup,
}

#[derive(Debug)]
pub(super) struct Finished {
    pub(super) number: u64,
    pub(super) caller: Caller,
    pub(super) result: Result<Reply, Error>,
    pub(super) position: Option<Position>,
    /// The rows of a backup.
    pub(super) rows: Vec<Row>,
}

#[derive(Debug)]
struct Call {
    caller: Caller,
    work: Work,
    /// The share of [`TRAFFIC_BYTES_MAX`] that an attempt takes.
    bytes: usize,
    slow_at: Duration,
    deadline: Duration,
    /// The position in this peer's session.
    position: Option<Position>,
    /// The number of the attempt that awaits its outcome.
    attempt: Option<u64>,
    /// Whether an earlier attempt has ended without an outcome.
    is_in_doubt: bool,
    backup: Receiver<Vec<Row>>,
}

#[derive(Debug, Default)]
struct Session {
    id: Option<u64>,
    is_opening: bool,
    next_seq: u64,
    awaited: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    calls: BTreeMap<u64, Call>,
    /// Numbers both calls and attempts.
    last_number: u64,
    session: Session,
    /// The commands that wait for a position, by urgency and number. Locks go first.
    unsequenced: BTreeSet<(bool, u64)>,
    /// The calls that can be sent, by whether they count as traffic and by number.
    unsent: BTreeSet<(bool, u64)>,
    traffic: usize,
    /// The call of each attempt. All were sent to `target`.
    attempts: BTreeMap<u64, u64>,
    target: Option<Leader>,
    deadlines: BTreeSet<(Duration, u64)>,
    retry_at: Option<Duration>,
    probe_at: Duration,
    /// When to continue each backup from this peer's own voter, with its group and attempt.
    local_chunks: Vec<(Duration, u64, u64)>,
    finished: VecDeque<Finished>,
    pub(super) retries: u64,
    pub(super) clocks: Clocks,
}

impl Calls {
    /// Starts a call, and returns its number.
    pub(super) fn start(
        &mut self,
        caller: Caller,
        work: Work,
        timeout: Duration,
        cx: &mut Context,
    ) -> u64 {
        self.last_number += 1;
        let (number, deadline) = (self.last_number, cx.now.saturating_add(timeout));
        let work = match work {
            Work::Request(Request::Command(Command::Txn(txn))) if txn.is_read_only() => {
                Work::Request(Request::Query(Query::Txn(txn)))
            }
            work => work,
        };
        let slow_at = match &work {
            Work::Request(Request::Query(Query::Grant(_) | Query::Lock { after: Some(_), .. })) => {
                deadline.saturating_sub(WAIT_PROBED_LAST)
            }
            _ => cx.now,
        };
        let validity = match &work {
            Work::Request(Request::Query(Query::Txn(txn))) => txn.traffic_max(),
            Work::Request(Request::Command(command) | Request::CommandAt(_, command)) => {
                match command {
                    Command::Txn(txn) => txn.traffic_max(),
                    command => command.validate().map(|()| 0),
                }
            }
            _ => Ok(0),
        };
        let bytes = *validity.as_ref().unwrap_or(&0);
        let is_full = self.calls.len() >= CALLS_MAX && matches!(caller, Caller::Host(_));
        if self.calls.is_empty() {
            self.probe_at = cx.now + PROBE_INTERVAL;
        }
        let (slow_at, backup) = (slow_at + PROBE_INTERVAL, Receiver::default());
        let (position, attempt, is_in_doubt) = (None, None, false);
        let call =
            Call { caller, work, bytes, slow_at, deadline, position, attempt, is_in_doubt, backup };
        self.calls.insert(number, call);
        self.deadlines.insert((deadline, number));
        match validity {
            Err(error) => self.finish(number, Err(error), cx),
            Ok(_) if is_full => {
                let text = format!("this peer has {CALLS_MAX} unfinished calls; await some first");
                self.finish(number, Err(Error::Full(text)), cx);
            }
            Ok(_) => self.enqueue(number),
        }
        number
    }

    /// Abandons a call, and returns its position if it has one.
    pub(super) fn cancel(&mut self, number: u64, cx: &mut Context) -> Option<Position> {
        if let Some(index) = self.finished.iter().position(|it| it.number == number) {
            return self.finished.remove(index)?.position;
        }
        self.remove(number, cx)?.position
    }

    pub(super) fn stop(&mut self, cx: &mut Context) {
        while let Some((&number, call)) = self.calls.first_key_value() {
            let unknown = || Error::Indeterminate(Outage::new("this peer has left the mesh"));
            self.finish(number, Err(if call.may_apply() { unknown() } else { Error::Stopped }), cx);
        }
    }

    pub(super) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    pub(super) fn poll_finished(&mut self) -> Option<Finished> {
        self.finished.pop_front()
    }

    pub(super) fn handle_outcome(
        &mut self,
        attempt: (Link, u64),
        outcome: Outcome,
        cx: &mut Context,
    ) {
        let Some((number, call)) = self.call_of(attempt) else { return };
        call.attempt = None;
        call.is_in_doubt |= outcome == Outcome::Unknown;
        let (is_in_doubt, position, bytes) = (call.is_in_doubt, call.position, call.bytes);
        self.traffic -= bytes;
        self.attempts.remove(&attempt.1);
        match outcome {
            Outcome::Done(Err(Error::SessionExpired)) => {
                if position.is_some_and(|it| self.session.id == Some(it.session)) {
                    self.session = Session::default();
                }
                if is_in_doubt {
                    let outage = Outage::new("the session expired before the result arrived");
                    self.finish(number, Err(Error::Indeterminate(outage)), cx);
                } else if position.is_some() {
                    // No attempt was executed, so a new session cannot cause a duplicate.
                    self.calls.entry(number).and_modify(|call| call.position = None);
                    self.enqueue(number);
                } else {
                    self.finish(number, Err(Error::SessionExpired), cx);
                }
            }
            Outcome::Done(result) => self.finish(number, result, cx),
            Outcome::Deferred | Outcome::Unknown => {
                self.retry_at.get_or_insert(cx.now + RETRY_DELAY);
                self.retries += 1;
                self.enqueue(number);
            }
        }
    }

    pub(super) fn handle_chunk(&mut self, attempt: (Link, u64), chunk: Chunk, cx: &mut Context) {
        let group = self.target.map_or(0, |target| target.group);
        let Some((number, call)) = self.call_of(attempt) else { return };
        match call.backup.receive(chunk, Vec::extend) {
            Received::Part if attempt.0 == Link::LOCAL => {
                self.local_chunks.push((cx.now + LOCAL_CHUNK_DELAY, group, attempt.1));
            }
            Received::Part => cx.send_to_voter(attempt.0, group, ToVoter::NextChunk(attempt.1)),
            Received::Broken => self.handle_outcome(attempt, Outcome::Deferred, cx),
            Received::Complete(rows) => {
                let Some(Call { caller, .. }) = self.remove(number, cx) else { return };
                let result = Ok(Reply::Done);
                self.finished.push_back(Finished { number, caller, result, position: None, rows });
            }
        }
    }

    /// Ends the calls that have timed out, and sends those that can be sent.
    pub(super) fn advance(&mut self, discovery: &mut Discovery, cx: &mut Context) {
        let now = cx.now;
        for (_, group, attempt) in self.local_chunks.extract_if(.., |(at, ..)| *at <= now) {
            cx.send_to_voter(Link::LOCAL, group, ToVoter::NextChunk(attempt));
        }
        let is_unconfigured = discovery.is_unconfigured(cx);
        while let Some(&(deadline, number)) = self.deadlines.first()
            && (deadline <= cx.now || is_unconfigured)
        {
            let error = discovery.timeout_error(self.calls[&number].may_apply(), cx);
            self.finish(number, Err(error), cx);
        }
        if cx.now >= self.probe_at {
            self.probe_at = cx.now + PROBE_INTERVAL;
            if self.calls.values().any(|call| call.slow_at <= cx.now) {
                discovery.probe(cx);
            }
        }
        let leader = discovery.leader(cx.now);
        let is_replaced = |old: Leader| {
            leader.is_some_and(|new| new != old) || !cx.voters.contains_key(&old.link)
        };
        if self.target.is_some_and(is_replaced) {
            self.abandon_target(cx);
        }
        self.retry_at.take_if(|at| *at <= cx.now);
        if let Some(leader) = leader.filter(|_| self.retry_at.is_none()) {
            self.target = Some(leader);
            self.assign_positions(cx);
            while let Some(&(is_traffic, number)) = self.unsent.first()
                && (!is_traffic || self.traffic < TRAFFIC_BYTES_MAX)
            {
                self.unsent.pop_first();
                self.send(number, leader, cx);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        let &(timeout, _) = self.deadlines.first()?;
        let chunks = self.local_chunks.iter().map(|&(at, ..)| at);
        chunks.chain(self.retry_at).chain([timeout, self.probe_at]).min()
    }

    fn call_of(&mut self, (link, attempt): (Link, u64)) -> Option<(u64, &mut Call)> {
        self.target.filter(|target| target.link == link)?;
        let number = *self.attempts.get(&attempt)?;
        Some((number, self.calls.get_mut(&number)?))
    }

    fn enqueue(&mut self, number: u64) {
        let call = &self.calls[&number];
        let is_command =
            matches!(call.work, Work::Request(Request::Command(_)) | Work::Cancelling(..));
        if is_command && call.position.is_none() {
            self.unsequenced.insert((matches!(call.caller, Caller::Host(_)), number));
        } else {
            self.unsent.insert((call.bytes > 0, number));
        }
    }

    fn abandon_target(&mut self, cx: &mut Context) {
        let Some(Leader { link, group, .. }) = self.target.take() else { return };
        (self.retry_at, self.traffic) = (None, 0);
        for (attempt, number) in take(&mut self.attempts) {
            cx.send_to_voter(link, group, ToVoter::Cancel(attempt));
            self.calls.entry(number).and_modify(|it| (it.attempt, it.is_in_doubt) = (None, true));
            self.retries += 1;
            self.enqueue(number);
        }
    }

    fn assign_positions(&mut self, cx: &mut Context) {
        let Some(session) = self.session.id else {
            if !self.unsequenced.is_empty() && !self.session.is_opening {
                self.session.is_opening = true;
                self.start(Caller::Session, Work::Request(Request::OpenSession), CALL_TIMEOUT, cx);
            }
            return;
        };
        let Session { next_seq, awaited, .. } = &mut self.session;
        while awaited.first().is_none_or(|floor| *next_seq - floor < SESSION_WINDOW)
            && let Some((_, number)) = self.unsequenced.pop_first()
        {
            awaited.insert(*next_seq);
            let position = Position { session, seq: *next_seq, floor: *next_seq };
            self.calls.entry(number).and_modify(|call| call.position = Some(position));
            self.unsent.insert((self.calls[&number].bytes > 0, number));
            *next_seq += 1;
        }
    }

    fn send(&mut self, number: u64, leader: Leader, cx: &mut Context) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        let own = |command: &Command, cancelled: Option<Position>| {
            let mut position = call.position.expect("invariant: it was assigned a position");
            if self.session.id == Some(position.session) {
                position.floor = self.session.awaited.first().copied().unwrap_or(position.seq);
            }
            let cancels = cancelled.filter(|it| it.session == position.session).map(|it| it.seq);
            Attempt::Command { position, cancels, command: command.clone() }
        };
        let attempt = match &call.work {
            Work::Request(Request::Command(command)) => own(command, None),
            Work::Cancelling(command, cancelled) => own(command, *cancelled),
            Work::Request(Request::CommandAt(position, command)) => {
                Attempt::Command { position: *position, cancels: None, command: command.clone() }
            }
            Work::Request(Request::OpenSession) => Attempt::OpenSession,
            Work::Request(Request::Query(query)) => Attempt::Query(query.clone()),
            Work::Request(Request::Change(change)) => {
                Attempt::Change { change: change.clone(), is_retry: call.is_in_doubt }
            }
            Work::Backup => Attempt::Backup,
        };
        self.last_number += 1;
        call.attempt = Some(self.last_number);
        self.attempts.insert(self.last_number, number);
        self.traffic += call.bytes;
        // A transaction must not start after its caller's timeout. A late release is still useful.
        let is_txn = matches!(attempt, Attempt::Command { command: Command::Txn(_), .. });
        let message = match self.clocks.reached_by(leader.link, call.deadline).filter(|_| is_txn) {
            Some(deadline) => ToVoter::AttemptUntil(self.last_number, deadline, attempt),
            None => ToVoter::Attempt(self.last_number, attempt),
        };
        cx.send_to_voter(leader.link, leader.group, message);
    }

    fn remove(&mut self, number: u64, cx: &mut Context) -> Option<Call> {
        let call = self.calls.remove(&number)?;
        self.deadlines.remove(&(call.deadline, number));
        self.unsequenced.remove(&(matches!(call.caller, Caller::Host(_)), number));
        self.unsent.remove(&(call.bytes > 0, number));
        if let (Some(attempt), Some(Leader { link, group, .. })) = (call.attempt, self.target) {
            self.attempts.remove(&attempt);
            self.traffic -= call.bytes;
            cx.send_to_voter(link, group, ToVoter::Cancel(attempt));
        }
        if let Some(position) = call.position.filter(|it| self.session.id == Some(it.session)) {
            self.session.awaited.remove(&position.seq);
        }
        Some(call)
    }

    fn finish(&mut self, number: u64, result: Result<Reply, Error>, cx: &mut Context) {
        let Some(Call { caller, position, .. }) = self.remove(number, cx) else { return };
        if caller != Caller::Session {
            return self.finished.push_back(Finished {
                number,
                caller,
                result,
                position,
                rows: Vec::new(),
            });
        }
        self.session = Session::default();
        match result {
            Ok(Reply::Session(id)) => self.session.id = Some(id),
            Err(error @ Error::Full(_)) => {
                for (_, number) in take(&mut self.unsequenced) {
                    self.finish(number, Err(error.clone()), cx);
                }
            }
            _ => {}
        }
    }
}

impl Call {
    /// Returns whether an attempt may have had an effect, or may still have one.
    const fn may_apply(&self) -> bool {
        let is_harmless = matches!(
            self.work,
            Work::Backup | Work::Request(Request::Query(_) | Request::OpenSession)
        );
        !is_harmless && (self.is_in_doubt || self.attempt.is_some())
    }
}
