//! The work of a leader during one term: proposing commands, confirming reads and replying.

mod embargo;
mod leases;
mod members;
mod parked;
mod transfers;
mod witnesses;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use self::embargo::Embargo;
use self::leases::Leases;
use self::members::Members;
use self::parked::Parked;
use self::transfers::Transfers;
use self::witnesses::Witnesses;
use super::ageing::Ageing;
use super::consensus::Consensus;
use crate::bugs::Bug;
use crate::context::Context;
use crate::group::Membership;
use crate::message::{Attempt, LeaseTicket, Link, ToClient, ToVoter};
use crate::request::{Command, Query};
use crate::row::RowKey;
use crate::state::{Change, Effects, Outcome, State};
use crate::timeline::{Timeline, unix_ms};

/// The most requests and replies that wait here. Further requests are deferred.
const BACKLOG_MAX: usize = 1 << 18;
/// The most expiries that are proposed at once, so that commands can pass between them.
const EXPIRIES_MAX: usize = 256;
/// When to propose an expiry again that has not been applied.
const EXPIRY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The version of a voter that applies [`Change::AcquireFromReserve`].
const RESERVE_VERSION: u32 = 2;

/// A request that is answered once the leadership is confirmed.
enum Read {
    Query((Link, u64), Query),
    Backup((Link, u64)),
    Lease(Link, LeaseTicket, Vec<String>),
    Witness(Link),
}

/// The reads that arrived before one exchange of heartbeats began.
struct Round {
    number: u64,
    /// The index that they must reflect, once a majority has answered.
    index: Option<u64>,
    reads: Vec<Read>,
}

pub(super) struct Leader {
    pub(super) term: u64,
    /// The changes to propose, each with the link and number of its attempt.
    proposals: Vec<(Option<(Link, u64)>, Change)>,
    /// The attempts in the log, by index.
    proposed: BTreeMap<u64, (Link, u64)>,
    /// The index of the last expiry or block of grants in the log.
    last_expiry: u64,
    /// The values that were due before this time have been deleted.
    pub(super) expired_until: Duration,
    reads: Vec<Read>,
    rounds: VecDeque<Round>,
    last_round: u64,
    parked: Parked,
    leases: Leases,
    members: Members,
    transfers: Transfers,
    witnesses: Witnesses,
    embargo: Embargo,
}

impl Leader {
    pub(super) fn new((group, term): (u64, u64), chunk_bytes: usize, now: Duration) -> Self {
        Self {
            term,
            proposals: Vec::new(),
            proposed: BTreeMap::new(),
            last_expiry: 0,
            expired_until: Duration::ZERO,
            reads: Vec::new(),
            rounds: VecDeque::new(),
            last_round: 0,
            parked: Parked::default(),
            leases: Leases::new(term, now),
            members: Members::new(group, now),
            transfers: Transfers::new(group, chunk_bytes),
            witnesses: Witnesses::default(),
            embargo: Embargo::new(group),
        }
    }

    /// Returns whether the requests of a client may be served.
    pub(super) fn admits(&self, link: Link) -> bool {
        self.witnesses.admits(link)
    }

    pub(super) fn problem(&self, state: &State, cx: &Context) -> Option<String> {
        let embargo = || Some(state.explain_block(self.embargo.unenforced(state, cx)?));
        self.witnesses.problem().or_else(embargo).or_else(|| state.grant_block(cx.now))
    }

    pub(super) fn heard_from(&mut self, id: u64, now: Duration) {
        self.members.heard_from(id, now);
    }

    pub(super) fn successor(
        &self,
        consensus: &Consensus,
        members: &Membership,
        now: Duration,
    ) -> Option<u64> {
        let others = members.voters.iter().map(|voter| voter.id).filter(|&id| id != consensus.id());
        others.filter(|&id| self.members.is_live(id, now)).max_by_key(|&id| consensus.matched(id))
    }

    pub(super) fn has_recent_snapshot(&self, now: Duration) -> bool {
        self.transfers.is_catching_up(now)
    }

    pub(super) fn send_snapshot(
        &mut self,
        to: u64,
        consensus: &mut Consensus,
        state: &State,
        cx: &mut Context,
    ) {
        if self.witnesses.has_lost_writes() {
            // The snapshot could replace the only copy of the writes that this leader lacks.
            return consensus.report_snapshot(to, false);
        }
        self.transfers.start_snapshot(to, state, consensus, cx);
    }

    pub(super) fn handle_disconnected(&mut self, link: Link) {
        for reads in self.rounds.iter_mut().map(|round| &mut round.reads).chain([&mut self.reads]) {
            reads.retain(|read| !matches!(read, Read::Query((from, _), _) if *from == link));
        }
        self.parked.remove_link(link);
        self.witnesses.remove(link);
        self.members.cancel(|caller| caller.0 == link);
    }

    pub(super) fn handle_message(
        &mut self,
        from: Link,
        message: ToVoter,
        (consensus, state): (&mut Consensus, &State),
        cx: &mut Context,
    ) {
        match message {
            ToVoter::Attempt(number, attempt) => {
                self.handle_attempt((from, number), attempt, state, cx)
            }
            ToVoter::Seen(seen) if !cx.has_bug(Bug::IgnoresWitnesses) => {
                let is_new = self.witnesses.add(from, seen, (self.term, state.meta()));
                self.reads.extend(is_new.then_some(Read::Witness(from)));
            }
            ToVoter::Cancel(number) => self.cancel((from, number)),
            ToVoter::NextChunk(number) => {
                if let Some(chunk) = self.transfers.continue_backup((from, number), cx.now) {
                    cx.send_to_client(from, ToClient::Chunk(number, chunk));
                }
            }
            ToVoter::Lease(ticket, namespaces) if self.backlog() < BACKLOG_MAX => {
                self.reads.push(Read::Lease(from, ticket, namespaces));
            }
            ToVoter::Invalidated(index) => self.leases.handle_ack(from, index, cx.now),
            ToVoter::EndLease => self.leases.end(from),
            ToVoter::SnapshotReceived(id) => self.transfers.continue_snapshot(id, consensus, cx),
            _ => {}
        }
    }

    pub(super) fn confirm(&mut self, round: u64, index: u64) {
        for confirmed in self.rounds.iter_mut().filter(|it| it.number <= round) {
            confirmed.index.get_or_insert(index);
        }
    }

    /// Handles the entry that `state` has just applied.
    pub(super) fn handle_applied(
        &mut self,
        (outcome, effects): (Option<Outcome>, Effects),
        state: &State,
        cx: &Context,
    ) {
        let index = state.meta().index;
        if state.meta().term == self.term {
            self.witnesses.inherit(state.meta().revision);
        }
        self.leases.invalidate(index, &effects.keys, cx.now);
        if let (Some(caller), Some(outcome)) = (self.proposed.remove(&index), outcome) {
            self.leases.reply(index, caller, outcome);
        }
        for (caller, result) in self.parked.take_answered(&effects.locks, state) {
            self.leases.reply(index, caller, Outcome::Done(result));
        }
    }

    pub(super) fn advance(
        &mut self,
        consensus: &mut Consensus,
        (state, ageing): (&mut State, &Ageing),
        cx: &mut Context,
    ) {
        // Until then, this leader may not know all committed entries.
        if state.meta().term == self.term {
            self.serve_reads(consensus, (state, &ageing.timeline), cx);
            if self.witnesses.has_lost_writes() {
                self.embargo.handle_lost_writes(cx);
            }
            if state.meta().index >= self.last_expiry {
                self.expired_until = state.next_value_expiry().unwrap_or(cx.now).min(cx.now);
                let block = self.embargo.change(state, cx);
                let due = std::iter::from_fn(|| state.poll_expiry(cx.now, EXPIRY_RETRY_DELAY));
                // The end of an earlier block would also end this one.
                let due = due.take(EXPIRIES_MAX).filter(|change| {
                    block.is_none() || !matches!(change, Change::Expire(RowKey::Meta, _))
                });
                let changes = block.clone().into_iter().chain(due);
                self.proposals.extend(changes.map(|change| (None, change)));
            }
            let change = self.leases.poll_change(state.meta(), cx.now);
            self.proposals.extend(change.map(|change| (None, change)));
        }
        self.propose(consensus, ageing.date(cx).map(unix_ms), cx);
        self.transfers.expire(consensus, cx);
        self.leases.release(state.meta(), cx);
    }

    /// Takes the next step of a change of the voters. The current membership must be durable.
    pub(super) fn change_members(
        &mut self,
        consensus: &mut Consensus,
        state: &State,
        cx: &mut Context,
    ) {
        if state.meta().term == self.term {
            self.members.advance(consensus, state.meta(), cx);
        }
    }

    /// Returns when [`advance`](Self::advance) has work that cannot wait for the next tick.
    pub(super) fn deadline(&self, state: &State) -> Option<Duration> {
        let can_expire = state.meta().term == self.term && state.meta().index >= self.last_expiry;
        state.next_expiry().filter(|_| can_expire).into_iter().chain(self.leases.deadline()).min()
    }

    /// Tells all waiting clients to try another leader.
    pub(super) fn resign(self, cx: &mut Context) {
        let reads = self.rounds.into_iter().flat_map(|round| round.reads).chain(self.reads);
        let reads = reads.filter_map(|read| match read {
            Read::Query(caller, _) | Read::Backup(caller) => Some(caller),
            Read::Lease(..) | Read::Witness(_) => None,
        });
        let unproposed = self.proposals.into_iter().filter_map(|(caller, _)| caller);
        let deferred = unproposed
            .chain(reads)
            .chain(self.parked.into_callers())
            .chain(self.transfers.into_callers());
        let unknown = self
            .proposed
            .into_values()
            .chain(self.leases.into_callers())
            .chain(self.members.into_callers());
        let outcomes = deferred
            .map(|it| (it, Outcome::Deferred))
            .chain(unknown.map(|it| (it, Outcome::Unknown)));
        for ((link, attempt), outcome) in outcomes {
            cx.send_to_client(link, ToClient::Outcome(attempt, outcome));
        }
    }

    fn backlog(&self) -> usize {
        let reads =
            self.rounds.iter().map(|round| round.reads.len()).sum::<usize>() + self.reads.len();
        let commands = self.proposals.len() + self.proposed.len();
        reads + commands + self.parked.len() + self.leases.held() + self.members.waiting()
    }

    fn handle_attempt(
        &mut self,
        caller: (Link, u64),
        attempt: Attempt,
        state: &State,
        cx: &mut Context,
    ) {
        let is_withheld = matches!(attempt, Attempt::Command { command: Command::Acquire(..), .. })
            && self.embargo.unenforced(state, cx).is_some();
        if is_withheld || self.backlog() >= BACKLOG_MAX {
            return cx.send_to_client(caller.0, ToClient::Outcome(caller.1, Outcome::Deferred));
        }
        match attempt {
            Attempt::OpenSession => self.proposals.push((Some(caller), Change::OpenSession)),
            Attempt::Command {
                position,
                cancels: None,
                command: Command::Acquire(owner, spec),
            } if cx.all_have_version(&state.meta().membership, RESERVE_VERSION)
                && spec.validate().is_ok() =>
            {
                self.proposals
                    .push((Some(caller), Change::AcquireFromReserve(position, owner, spec)));
            }
            Attempt::Command { position, cancels, command } => match command.validate() {
                Ok(()) => self
                    .proposals
                    .push((Some(caller), Change::Command { position, cancels, command })),
                Err(error) => self.leases.reply(0, caller, Outcome::Done(Err(error))),
            },
            Attempt::Query(query) => self.reads.push(Read::Query(caller, query)),
            Attempt::Backup => self.reads.push(Read::Backup(caller)),
            Attempt::Change { change, is_retry } => self.members.request(caller, change, is_retry),
        }
    }

    /// Forgets an attempt that could otherwise wait indefinitely.
    fn cancel(&mut self, caller: (Link, u64)) {
        self.members.cancel(|other| other == caller);
        self.transfers.cancel_backup(caller);
        self.parked.cancel(caller, self.last_round + 1);
    }

    fn propose(&mut self, consensus: &mut Consensus, date_ms: Option<u64>, cx: &mut Context) {
        if self.proposals.is_empty() {
            return;
        }
        let first = consensus.propose(self.proposals.iter().map(|(_, it)| it.encode(date_ms)));
        for (offset, (caller, change)) in (0..).zip(self.proposals.drain(..)) {
            match (first, caller, change) {
                (Some(first), Some(caller), _) => {
                    self.proposed.insert(first + offset, caller);
                }
                (Some(first), None, Change::Expire(..) | Change::BlockGrants(_)) => {
                    self.last_expiry = first + offset;
                }
                (first, None, Change::SetLeases(_)) => {
                    self.leases.set_change_index(first.map(|it| it + offset))
                }
                (None, Some((link, attempt)), _) => {
                    cx.send_to_client(link, ToClient::Outcome(attempt, Outcome::Deferred))
                }
                _ => {}
            }
        }
    }

    /// Answers the confirmed reads, and starts a round for new ones unless one is in progress.
    fn serve_reads(
        &mut self,
        consensus: &mut Consensus,
        (state, timeline): (&State, &Timeline),
        cx: &mut Context,
    ) {
        let applied = state.meta().index;
        if !self.reads.is_empty() && self.rounds.back().is_none_or(|last| last.index.is_some()) {
            self.last_round += 1;
            let index = cx.has_bug(Bug::UnconfirmedReads).then_some(applied);
            self.rounds.push_back(Round {
                number: self.last_round,
                index,
                reads: take(&mut self.reads),
            });
            consensus.read_index(self.last_round, cx);
        }
        while self.rounds.front().is_some_and(|first| first.index.is_some_and(|it| it <= applied))
            && let Some(round) = self.rounds.pop_front()
        {
            round.reads.into_iter().for_each(|read| self.serve(read, state, timeline, cx));
            self.parked.end_round(round.number);
        }
        if self.rounds.is_empty() && self.reads.is_empty() {
            self.parked.end_round(u64::MAX);
        }
    }

    fn serve(&mut self, read: Read, state: &State, timeline: &Timeline, cx: &mut Context) {
        let applied = state.meta().index;
        match read {
            Read::Query(caller, query) => match state.query(&query) {
                Some(mut result) => {
                    result.iter_mut().for_each(|reply| state.add_lifetimes(&query, reply, cx.now));
                    self.leases.reply(applied, caller, Outcome::Done(result));
                }
                None => self.parked.insert(caller, query),
            },
            Read::Backup(caller) => match self
                .transfers
                .start_backup(caller, state, timeline, cx.now)
            {
                Ok(chunk) => self.leases.send(applied, caller.0, ToClient::Chunk(caller.1, chunk)),
                Err(error) => self.leases.reply(0, caller, Outcome::Done(Err(error))),
            },
            Read::Witness(link) => self.witnesses.check(link, state.meta(), cx),
            Read::Lease(link, ticket, namespaces) => {
                self.leases.grant((link, ticket), namespaces, state.meta(), cx)
            }
        }
    }
}
