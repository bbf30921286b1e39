//! Drives raft-rs. No other module uses its types.
//!
//! The driver keeps four rules that the library leaves to it:
//!
//! - Election timeouts come from the node's seeded generator, so that simulations replay.
//! - A read-index context is never used twice, or an old heartbeat reply could confirm a new read.
//! - A leader that has been removed steps down.
//! - No message leaves before the term and vote are durable. A single voter offers them earlier.

mod convert;
mod log;

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, INVALID_ID, RaftState, RawNode, SnapshotStatus, StateRole};

use self::log::Log;
use super::disk_queue::DiskQueue;
use crate::bugs::Bug;
use crate::context::Context;
use crate::disk::{HardState, LogEntry};
use crate::group::Membership;
use crate::message::RaftMessage;
use crate::row::Meta;
use crate::state::{Change, MembershipChange};
use crate::status::Role;

/// A follower campaigns after this many ticks without a leader, and at most twice as many.
const ELECTION_TICKS: usize = 10;
/// Each term that elects no leader lengthens the timeout by its first value, up to this factor.
const BACKOFF_MAX: u64 = 5;
/// The limits on appends to one follower: 16 MiB in flight.
const APPEND_BYTES_MAX: u64 = 256 << 10;
const APPENDS_MAX: usize = 64;
/// Beyond this size of uncommitted entries, the leader defers commands.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// The work that raft-rs has produced.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) messages: Vec<RaftMessage>,
    /// The members that need a snapshot.
    pub(super) snapshot_requests: Vec<u64>,
    /// The index of the snapshot that replaces the state. The caller must queue its rows.
    pub(super) installs: Option<u64>,
    pub(super) committed: Vec<LogEntry>,
    /// The read-index rounds that a majority has confirmed, with their indexes.
    pub(super) confirmed: Vec<(u64, u64)>,
}

/// A `Ready` that waits for the disk.
struct Unpersisted {
    ticket: u64,
    number: u64,
    messages: Vec<Message>,
}

pub(super) struct Consensus {
    node: RawNode<Log>,
    election_timeout: usize,
    /// The last term in which this voter knew a leader.
    led_term: u64,
    ticks: u64,
    hard_state: HardState,
    /// The disk ticket of the current term and vote.
    term_ticket: u64,
    unpersisted: VecDeque<Unpersisted>,
}

impl Consensus {
    /// Continues from the state `meta`, which `entries` follow.
    pub(super) fn new(
        id: u64,
        meta: &Meta,
        (mut hard_state, entries): (HardState, Vec<LogEntry>),
        cx: &Context,
    ) -> Result<Self, String> {
        hard_state.commit = hard_state.commit.max(meta.index);
        let mut initial = RaftState {
            conf_state: convert::to_conf_state(&meta.membership),
            ..RaftState::default()
        };
        let stored = &mut initial.hard_state;
        HardState { term: stored.term, vote: stored.vote, commit: stored.commit } = hard_state;
        let mut log = Log::new(initial, (meta.index, meta.term));
        log.append(entries.into_iter().map(convert::to_entry));
        let is_guarded = !cx.has_bug(Bug::NoPreVote);
        let config = Config {
            id,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: 1,
            applied: meta.index,
            max_size_per_msg: APPEND_BYTES_MAX,
            max_inflight_msgs: APPENDS_MAX,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            check_quorum: is_guarded,
            pre_vote: is_guarded,
            // Followers serve nothing, so the next append or heartbeat is soon enough.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &logger).map_err(|error| error.to_string())?;
        let election_timeout = ELECTION_TICKS;
        Ok(Self {
            node,
            election_timeout,
            led_term: hard_state.term,
            ticks: 0,
            hard_state,
            term_ticket: 0,
            unpersisted: VecDeque::new(),
        })
    }

    pub(super) fn id(&self) -> u64 {
        self.node.raft.id
    }

    pub(super) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(super) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    pub(super) fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        }
    }

    pub(super) fn knows_leader(&self) -> bool {
        self.node.raft.leader_id != INVALID_ID
    }

    /// Returns the state that the next checkpoint must be stored with.
    pub(super) const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// On the leader, returns the index up to which a member has the log.
    pub(super) fn matched(&self, id: u64) -> u64 {
        self.node.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }

    pub(super) fn tick(&mut self, disk: &DiskQueue, cx: &mut Context) {
        self.ticks += 1;
        let backoff = (self.term() - self.led_term).clamp(1, BACKOFF_MAX);
        if self.knows_leader() {
            self.led_term = self.term();
        } else if self.term_ticket > disk.completed || !self.ticks.is_multiple_of(backoff) {
            // A vote is sent once it is durable, and the answers wait for the other voters' disks.
            return;
        }
        if self.node.raft.election_elapsed == 0 {
            self.election_timeout =
                cx.rng.u32(ELECTION_TICKS as u32..2 * ELECTION_TICKS as u32) as usize;
        }
        if !cx.has_bug(Bug::UnseededTimeouts) {
            self.node.raft.set_randomized_election_timeout(self.election_timeout);
        }
        self.node.tick();
    }

    /// Makes the only voter of a group its leader.
    pub(super) fn elect_self(&mut self) {
        // raft-rs requires a new leader's log to be durable.
        if self.unpersisted.is_empty() && !self.node.has_ready() {
            // It is refused while a change of the members is unapplied, and then tried again.
            let _ = self.node.campaign();
        }
    }

    pub(super) fn step(&mut self, message: RaftMessage) {
        if let Some(message) = convert::to_message(message) {
            // Fails for a reply from a former member.
            let _ = self.node.step(message);
        }
    }

    /// Offers a complete snapshot from the leader `from`. It is accepted if a later [`Progress`]
    /// installs it.
    pub(super) fn step_snapshot(&mut self, from: u64, term: u64, meta: &Meta) {
        let msg_type = MessageType::MsgSnapshot;
        let mut message = Message { msg_type, from, to: self.id(), term, ..Message::default() };
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (meta.index, meta.term);
        metadata.set_conf_state(convert::to_conf_state(&meta.membership));
        // Fails only for local messages and replies.
        let _ = self.node.step(message);
    }

    pub(super) fn report_snapshot(&mut self, to: u64, has_arrived: bool) {
        let status = if has_arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(to, status);
    }

    /// Appends changes to the leader's log. Returns the index of the first, unless all are refused.
    pub(super) fn propose(&mut self, payloads: impl Iterator<Item = Vec<u8>>) -> Option<u64> {
        let first = self.last_index() + 1;
        let entries = payloads.map(|it| Entry { data: it.into(), ..Entry::default() });
        let (msg_type, entries) = (MessageType::MsgPropose, entries.collect());
        let message = Message { msg_type, from: self.id(), entries, ..Message::default() };
        (self.role() == Role::Leader && self.node.step(message).is_ok()).then_some(first)
    }

    pub(super) fn is_changing_members(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    pub(super) fn propose_membership(&mut self, change: MembershipChange, current: &Membership) {
        let conf_change = convert::to_conf_change(&change, current);
        // It is refused during a transfer of the leadership, and then proposed again.
        let _ =
            self.node.propose_conf_change(crate::encode(&Change::Membership(change)), conf_change);
    }

    /// Applies a committed change to the members `before`.
    pub(super) fn apply_membership(
        &mut self,
        change: &MembershipChange,
        before: &Membership,
        cx: &Context,
    ) -> Result<(), String> {
        let conf_change = convert::to_conf_change(change, before);
        self.node.apply_conf_change(&conf_change).map_err(|error| error.to_string())?;
        let is_removed = self.role() == Role::Leader && !self.node.raft.promotable();
        if is_removed && !cx.has_bug(Bug::RemovedLeaderStays) {
            let term = self.term();
            self.node.raft.become_follower(term, INVALID_ID);
        }
        Ok(())
    }

    /// Starts confirming the leadership. `round` must rise with every call in a term, and the leader
    /// must have committed an entry of that term.
    pub(super) fn read_index(&mut self, round: u64, cx: &Context) {
        let round = if cx.has_bug(Bug::ReusedReadContext) { u64::MAX } else { round };
        self.node.read_index([round.to_le_bytes(), self.term().to_le_bytes()].concat());
    }

    pub(super) fn transfer_leadership(&mut self, to: u64) {
        self.node.transfer_leader(to);
    }

    /// Queues the next writes on `disk`, and returns the other work that is due.
    pub(super) fn poll(&mut self, disk: &mut DiskQueue, cx: &Context) -> Option<Progress> {
        let durable = if cx.has_bug(Bug::EarlyAcknowledgement) { u64::MAX } else { disk.completed };
        let mut progress = Progress::default();
        if self.unpersisted.front().is_some_and(|first| first.ticket <= durable) {
            while self.unpersisted.front().is_some_and(|first| first.ticket <= durable)
                && let Some(Unpersisted { number, messages, .. }) = self.unpersisted.pop_front()
            {
                self.node.on_persist_ready(number);
                progress.add(messages);
            }
            return Some(progress);
        }
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        let old = self.hard_state;
        if let Some(new) = ready.hs() {
            self.hard_state = HardState { term: new.term, vote: new.vote, commit: new.commit };
        }
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            self.node.mut_store().reset((metadata.index, metadata.term));
            progress.installs = Some(metadata.index);
            disk.next_mut().entries.clear();
        }
        let entries = ready.take_entries();
        disk.append(entries.iter().map(convert::from_entry).collect());
        self.node.mut_store().append(entries);
        if ready.must_sync() {
            // With the commit index, a restarted voter applies a change of the members that it must
            // know of before it counts votes.
            disk.next_mut().hard_state = Some(self.hard_state);
        }
        if (old.term, old.vote) != (self.hard_state.term, self.hard_state.vote) {
            self.term_ticket = disk.ticket();
        }
        let mut messages = ready.take_persisted_messages();
        if self.term_ticket <= durable {
            progress.add(ready.take_messages());
            // These promise only the term, and reads would otherwise wait for the follower's disk.
            let is_heartbeat = |it: &mut Message| it.msg_type == MessageType::MsgHeartbeatResponse;
            progress.add(messages.extract_if(.., is_heartbeat).collect());
        } else {
            messages.append(&mut ready.take_messages());
        }
        progress.committed = ready.committed_entries().iter().map(convert::from_entry).collect();
        let term = self.term().to_le_bytes();
        let states = ready.read_states().iter().filter_map(|state| {
            let (round, rest) = state.request_ctx.split_first_chunk()?;
            (rest == term).then_some((u64::from_le_bytes(*round), state.index))
        });
        progress.confirmed = states.collect();
        self.unpersisted.push_back(Unpersisted {
            ticket: disk.ticket(),
            number: ready.number(),
            messages,
        });
        self.node.advance_append_async(ready);
        Some(progress)
    }

    /// Reports the applied index, and drops applied entries beyond `retained_bytes` from memory.
    pub(super) fn set_applied(&mut self, applied: u64, retained_bytes: usize) {
        self.node.advance_apply_to(applied);
        self.node.mut_store().trim(applied, retained_bytes);
    }
}

impl Progress {
    fn add(&mut self, messages: Vec<Message>) {
        for message in messages {
            if message.msg_type == MessageType::MsgSnapshot {
                self.snapshot_requests.push(message.to);
            } else {
                self.messages.extend(convert::from_message(message));
            }
        }
    }
}
