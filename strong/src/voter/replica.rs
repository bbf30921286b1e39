//! A voter that has joined a group: it follows the log, applies it and takes checkpoints.

use std::time::Duration;

use super::ageing::Ageing;
use super::bootstrap::have_all_joined;
use super::consensus::{Consensus, Progress};
use super::disk_queue::DiskQueue;
use super::forks::{self, Forks};
use super::leader::Leader;
use super::succession::{Succession, Verdict};
use crate::bugs::Bug;
use crate::context::Context;
use crate::disk::{LogEntry, Stored};
use crate::event::{Output, Tuning};
use crate::group::Group;
use crate::lineage::Lineage;
use crate::message::{Chunk, Link, ToClient, ToVoter};
use crate::state::{Change, Outcome, State};
use crate::status::Role;
use crate::transfer::{Received, Receiver};

const TICK: Duration = Duration::from_millis(100);
/// A tick that is this late shows that the process was paused.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The log is kept this much longer after a snapshot is sent, so that its receiver can continue.
const RETAINED_FACTOR_IN_TRANSFER: usize = 8;

pub(super) struct Replica {
    pub(super) group: Group,
    tuning: Tuning,
    consensus: Consensus,
    state: State,
    ageing: Ageing,
    /// The end of an outage in which values may have expired. None is served until those are deleted.
    overdue_until: Option<Duration>,
    forks: Forks,
    succession: Succession,
    verdict: Verdict,
    /// Why the voter or its group cannot do all of its work, as of the last pass.
    problem: Option<String>,
    leader: Option<Leader>,
    next_tick: Duration,
    /// The index of the last checkpoint, and when the next is due.
    checkpoint: (u64, Duration),
    /// The snapshot that is arriving.
    incoming: (Link, Receiver<State>),
    /// A complete snapshot, until raft-rs accepts or ignores it.
    offered: Option<State>,
    /// The disk ticket of the last snapshot.
    install_ticket: u64,
    /// Whether it has loaded stored state since it last began to lead.
    has_restarted_ttls: bool,
    /// The disk ticket of the commit index that covers the current members.
    membership_ticket: u64,
    pub(super) snapshots_installed: u64,
    /// Whether the first election may take place.
    is_active: bool,
    is_stalled: bool,
    leaving: Option<Leaving>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaving {
    Requested,
    HandingOver,
    Done,
}

impl Replica {
    pub(super) fn new(
        (id, group): (u64, Group),
        stored: Stored,
        tuning: Tuning,
        cx: &Context,
    ) -> Result<Self, String> {
        let Stored { hard_state, mut rows, entries, .. } = stored;
        let ageing = Ageing::take_saved(&mut rows, &entries, group.id, cx.now);
        let forks = Forks::new(Lineage::take_saved(&mut rows, group.id));
        let mut state = State::from_rows(rows.into_values(), cx.now);
        state.is_original = group.ancestors.is_empty();
        Ok(Self {
            ageing,
            overdue_until: (state.next_value_expiry().is_some() || !entries.is_empty())
                .then_some(cx.now),
            forks,
            has_restarted_ttls: state.next_expiry().is_some() || !entries.is_empty(),
            succession: Succession::default(),
            verdict: Verdict::Serve,
            problem: None,
            group,
            tuning,
            consensus: Consensus::new(id, state.meta(), (hard_state, entries), cx)?,
            checkpoint: (state.meta().index, cx.now),
            state,
            leader: None,
            next_tick: cx.now + TICK,
            incoming: (Link::LOCAL, Receiver::default()),
            offered: None,
            install_ticket: 0,
            membership_ticket: 0,
            snapshots_installed: 0,
            is_active: false,
            is_stalled: false,
            leaving: None,
        })
    }

    pub(super) const fn state(&self) -> &State {
        &self.state
    }

    pub(super) const fn undated(&self) -> Option<u64> {
        self.ageing.undated()
    }

    pub(super) fn term(&self) -> u64 {
        self.consensus.term()
    }

    pub(super) fn role(&self) -> Role {
        let (id, membership) = (self.consensus.id(), &self.state.meta().membership);
        match self.consensus.role() {
            Role::Leader if self.is_stalled => Role::Follower,
            Role::Leader => Role::Leader,
            _ if membership.all().all(|member| member.id != id) => Role::Standby,
            _ if !membership.is_voter(id) => Role::Learner,
            _ if !self.is_active => Role::Forming,
            role => role,
        }
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Returns the reason why the voter must give way to another group, if it must.
    pub(super) fn retirement(&self) -> Option<String> {
        if let Verdict::Retire(reason) = &self.verdict { Some(reason.clone()) } else { None }
    }

    pub(super) const fn leave(&mut self) {
        if self.leaving.is_none() {
            self.leaving = Some(Leaving::Requested);
        }
    }

    pub(super) fn has_left(&self) -> bool {
        self.leaving == Some(Leaving::Done)
    }

    pub(super) fn deadline(&self) -> Duration {
        let leader = self.leader.as_ref().filter(|_| !self.is_stalled);
        leader
            .and_then(|it| it.deadline(&self.state))
            .map_or(self.next_tick, |at| at.min(self.next_tick))
    }

    pub(super) fn handle_disconnected(&mut self, link: Link) {
        if self.incoming.0 == link {
            self.incoming.1 = Receiver::default();
        }
        self.leader.iter_mut().for_each(|leader| leader.handle_disconnected(link));
    }

    pub(super) fn handle_message(
        &mut self,
        from: Link,
        message: ToVoter,
        disk: &DiskQueue,
        cx: &mut Context,
    ) -> Result<(), String> {
        self.check_overdue(cx.now);
        self.check_disk(disk, cx);
        self.forks.check_message(&message, (&self.consensus, &self.state), cx)?;
        let serves = matches!(self.verdict, Verdict::Serve)
            && self.leader.as_ref().is_some_and(|leader| leader.admits(from));
        // raft-rs would append after a snapshot that this voter has not installed yet.
        let is_busy =
            self.is_stalled || self.offered.is_some() || self.install_ticket > disk.completed;
        match (message, &mut self.leader) {
            (ToVoter::Raft(message), leader) if !is_busy && message.to == self.consensus.id() => {
                leader.iter_mut().for_each(|leader| leader.heard_from(message.from, cx.now));
                self.consensus.step(message);
                self.update_role(cx);
            }
            (ToVoter::Snapshot { from: id, to, term, chunk }, _)
                if !is_busy && to == self.consensus.id() =>
            {
                self.handle_chunk(from, (id, term), chunk, cx);
            }
            // The next chunk could belong to a transfer that began with this one.
            (ToVoter::Snapshot { .. }, _) => self.incoming.1 = Receiver::default(),
            (ToVoter::AskAges, _) => {
                let ages = self.ageing.timeline.ages(cx.now);
                cx.send_to_voter(from, self.group.id, ToVoter::Ages(ages));
            }
            (ToVoter::Ages(ages), _) => self.ageing.learn(ages, &self.state, cx.now),
            (ToVoter::Lease(..), _) if !serves => {}
            (ToVoter::Attempt(number, attempt), _)
                if !serves || is_busy || self.overdue_until.is_some() && attempt.uses_values() =>
            {
                cx.send_to_client(from, ToClient::Outcome(number, Outcome::Deferred));
            }
            (message, Some(leader)) => {
                leader.handle_message(from, message, (&mut self.consensus, &self.state), cx)
            }
            _ => {}
        }
        Ok(())
    }

    /// `expects_others` says that the voter lists others, and may not have met them yet.
    pub(super) fn advance(
        &mut self,
        expects_others: bool,
        disk: &mut DiskQueue,
        cx: &mut Context,
    ) -> Result<(), String> {
        self.check_overdue(cx.now);
        self.check_disk(disk, cx);
        self.is_active = self.is_active || self.term() > 1 || have_all_joined(&self.group, cx);
        self.forks.pulse(self.group.id, (&self.consensus, &self.state), cx);
        self.work(disk, cx)?;
        self.judge_rivals(cx);
        let is_running =
            self.is_active && !self.is_stalled && self.install_ticket <= disk.completed;
        let may_campaign =
            is_running && self.leaving.is_none() && !matches!(self.verdict, Verdict::Wait(_));
        let is_tick = cx.now >= self.next_tick;
        if is_tick {
            self.next_tick = cx.now + TICK;
        }
        self.age_values(is_tick, cx);
        if self.is_alone() && self.leader.is_none() {
            if may_campaign && !expects_others && !self.is_outdated_copy(cx) {
                self.consensus.elect_self();
            }
        } else if is_tick && (may_campaign || is_running && self.leader.is_some()) {
            self.consensus.tick(disk, cx);
        }
        self.update_role(cx);
        self.hand_over(cx.now);
        self.work(disk, cx)?;
        self.take_checkpoint(disk, cx);
        self.problem = self.find_problem(disk, cx);
        Ok(())
    }

    fn age_values(&mut self, is_tick: bool, cx: &mut Context) {
        let is_caught_up = self.consensus.knows_leader() && self.state.meta().term == self.term();
        if is_caught_up {
            self.ageing.handle_caught_up(&self.state, cx);
        }
        if is_tick {
            self.ageing.tick(&mut self.state, is_caught_up, cx);
        }
        if is_caught_up {
            let settled_at = self.ageing.settled_at;
            self.overdue_until = self.overdue_until.filter(|&until| {
                let is_behind =
                    |it: &Leader| settled_at.is_none_or(|at| it.expired_until <= at.max(until));
                self.state.next_value_expiry().is_some()
                    && self.leader.as_ref().is_some_and(is_behind)
            });
        }
    }

    /// Notes values that became due while this voter could not delete them.
    fn check_overdue(&mut self, now: Duration) {
        let was_unable =
            self.leader.is_none() || self.is_stalled || now > self.next_tick + PAUSE_MIN;
        if was_unable && self.state.next_value_expiry().is_some_and(|at| at <= now) {
            self.overdue_until = Some(now);
        }
    }

    fn is_alone(&self) -> bool {
        let membership = &self.state.meta().membership;
        membership.outgoing.is_empty()
            && membership.voters.iter().map(|it| it.id).eq([self.consensus.id()])
    }

    /// Returns whether another peer has more of the log than the group's only voter.
    fn is_outdated_copy(&self, cx: &Context) -> bool {
        let last = self.consensus.last_index();
        self.is_alone() && cx.voters_of(self.group.id).any(|(_, voter)| voter.applied > last)
    }

    fn judge_rivals(&mut self, cx: &Context) {
        let meta = self.state.meta();
        let complete = self.leader.as_ref().filter(|it| it.term == meta.term).map(|_| meta);
        self.verdict = self.succession.judge(&self.group, complete, cx);
        if let (Verdict::Serve, Some(_)) = (&self.verdict, &self.leader) {
            self.verdict = forks::halt(self.group.id, cx).map_or(Verdict::Serve, Verdict::Refuse);
        }
    }

    fn find_problem(&self, disk: &DiskQueue, cx: &Context) -> Option<String> {
        let text = match &self.verdict {
            Verdict::Refuse(text) | Verdict::Wait(text) => text,
            _ if self.install_ticket > disk.completed => "it is installing a snapshot; wait for it",
            _ if self.is_stalled => "it waits for a slow disk write; check the disk if this lasts",
            _ if self.is_outdated_copy(cx) => {
                "its directory is an outdated copy; start the other voters, or stop all and run \
                 `weft strong recover` on the one with the highest applied index"
            }
            _ if self.role() == Role::Forming => {
                "the first election waits until all voters have joined"
            }
            _ => {
                let overdue = "it is deleting the values that expired in an outage; wait for it";
                let overdue = || self.overdue_until.map(|_| overdue.to_owned());
                let of_leader = |it: &Leader| it.problem(&self.state, cx).or_else(overdue);
                return self
                    .leader
                    .as_ref()
                    .and_then(of_leader)
                    .or_else(|| self.find_relayed_link(cx));
            }
        };
        Some(text.to_owned())
    }

    /// Reports a link that would break if the peer that relays it were stopped.
    fn find_relayed_link(&self, cx: &Context) -> Option<String> {
        let is_voter = |id| self.state.meta().membership.is_voter(id);
        let mut relayed = cx.relayed.iter().filter_map(|link| cx.voters.get(link));
        let name = &relayed.find(|voter| is_voter(voter.member.id))?.member.name;
        Some(format!(
            "it hears voter {name} only through another peer; check the network between them"
        ))
    }

    fn check_disk(&mut self, disk: &DiskQueue, cx: &Context) {
        self.is_stalled = disk.is_stalled(cx.now) && !cx.has_bug(Bug::IgnoresStalledDisk);
    }

    /// Processes the output of raft-rs and the leader's requests, until both have nothing more.
    fn work(&mut self, disk: &mut DiskQueue, cx: &mut Context) -> Result<(), String> {
        loop {
            if let Some(leader) = self.leader.as_mut().filter(|_| !self.is_stalled) {
                leader.advance(&mut self.consensus, (&mut self.state, &self.ageing), cx);
                if self.membership_ticket <= disk.completed {
                    leader.change_members(&mut self.consensus, &self.state, cx);
                }
            }
            let Some(progress) = self.consensus.poll(disk, cx) else { break };
            self.handle_progress(progress, disk, cx)?;
        }
        self.offered = None;
        Ok(())
    }

    fn handle_progress(
        &mut self,
        progress: Progress,
        disk: &mut DiskQueue,
        cx: &mut Context,
    ) -> Result<(), String> {
        for message in progress.messages {
            if let Some(link) = cx.link_of(self.group.id, message.to) {
                cx.send_to_voter(link, self.group.id, ToVoter::Raft(message));
            }
        }
        if let Some(index) = progress.installs {
            let offered = self.offered.take().filter(|state| state.meta().index == index);
            self.state = offered.ok_or("raft-rs has accepted a snapshot that was not offered")?;
            self.state.is_original = self.group.ancestors.is_empty();
            self.forks.lineage.advance(self.state.meta());
            let lineage = self.forks.lineage.poll_save(self.group.id);
            disk.next_mut().snapshot = Some(self.state.snapshot().chain(lineage).collect());
            (self.install_ticket, self.checkpoint.0) = (disk.ticket(), index);
            self.snapshots_installed += 1;
            self.has_restarted_ttls = true;
            self.ageing.restart();
            cx.emit(Output::Info(format!("this voter is installing a snapshot at index {index}")));
        }
        progress.committed.iter().try_for_each(|entry| self.apply(entry, cx))?;
        if progress.committed.iter().any(|entry| entry.is_membership) {
            // After a restart, this voter must not wait for the vote of one that was removed.
            disk.next_mut().hard_state = Some(self.consensus.hard_state());
            self.membership_ticket = disk.ticket();
        }
        let is_sending = self.leader.as_ref().is_some_and(|it| it.has_recent_snapshot(cx.now));
        // raft-rs counts a snapshot as applied only once it is durable.
        if self.install_ticket <= disk.completed {
            let factor = if is_sending { RETAINED_FACTOR_IN_TRANSFER } else { 1 };
            self.consensus
                .set_applied(self.state.meta().index, self.tuning.retained_bytes * factor);
        }
        if let Some(leader) = &mut self.leader {
            progress.confirmed.into_iter().for_each(|(round, index)| leader.confirm(round, index));
            for id in progress.snapshot_requests {
                leader.send_snapshot(id, &mut self.consensus, &self.state, cx);
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: &LogEntry, cx: &mut Context) -> Result<(), String> {
        let unknown =
            || format!("a later release wrote log entry {}; upgrade this peer", entry.index);
        if entry.is_membership
            && let Change::Membership(change) =
                postcard::from_bytes(&entry.payload).map_err(|_| unknown())?
        {
            self.consensus.apply_membership(&change, &self.state.meta().membership, cx)?;
            self.update_role(cx);
        }
        let after = (self.state.meta().index, self.state.meta().term);
        let outcome = self.state.apply(entry, cx.now, cx.bug).map_err(|_| unknown())?;
        self.forks.check_applied(after, (&self.consensus, &self.state), cx)?;
        self.ageing.handle_applied(entry);
        let effects = self.state.take_effects();
        if let Some(leader) = &mut self.leader {
            leader.handle_applied((outcome, effects), &self.state, cx);
        }
        Ok(())
    }

    /// Starts or ends this voter's leadership, after raft-rs has.
    fn update_role(&mut self, cx: &mut Context) {
        let term = (self.consensus.role() == Role::Leader).then(|| self.term());
        if let Some(leader) = self.leader.take_if(|leader| Some(leader.term) != term) {
            leader.resign(cx);
        }
        if let Some(term) = term.filter(|_| self.leader.is_none()) {
            self.leader = Some(Leader::new((self.group.id, term), self.tuning.chunk_bytes, cx.now));
            if std::mem::take(&mut self.has_restarted_ttls) {
                let text = "a lock's time to live from before this voter loaded its state counts \
                            from then, and so ends late";
                cx.emit(Output::Info(text.to_owned()));
            }
            if cx.has_bug(Bug::ElectionRenewsLocks) {
                self.state.restart_timers(cx.now);
            }
        }
    }

    fn handle_chunk(&mut self, from: Link, (id, term): (u64, u64), chunk: Chunk, cx: &mut Context) {
        if term < self.term().max(1) {
            return;
        }
        if self.incoming.0 != from {
            self.incoming = (from, Receiver::default());
        }
        match self.incoming.1.receive(chunk, |state, rows| state.load(rows, cx.now)) {
            Received::Broken => return,
            Received::Part => {}
            Received::Complete(state) => {
                self.consensus.step_snapshot(id, term, state.meta());
                self.offered = Some(state);
                self.update_role(cx);
            }
        }
        cx.send_to_voter(from, self.group.id, ToVoter::SnapshotReceived(self.consensus.id()));
    }

    fn hand_over(&mut self, now: Duration) {
        let Some(leaving) = self.leaving.filter(|&it| it != Leaving::Done) else { return };
        let membership = &self.state.meta().membership;
        let is_waiting = match &self.leader {
            Some(leader) if leaving == Leaving::Requested => {
                let successor = leader.successor(&self.consensus, membership, now);
                successor.inspect(|&id| self.consensus.transfer_leadership(id)).is_some()
            }
            Some(_) => true,
            // The successor may need this voter's vote.
            None => leaving == Leaving::HandingOver && !self.consensus.knows_leader(),
        };
        self.leaving = Some(if is_waiting { Leaving::HandingOver } else { Leaving::Done });
    }

    fn take_checkpoint(&mut self, disk: &mut DiskQueue, cx: &Context) {
        let now = cx.now;
        let (index, (last, due_at)) = (self.state.meta().index, self.checkpoint);
        let is_due = now >= due_at || self.state.changed_rows() >= self.tuning.checkpoint_rows;
        if !is_due || disk.is_writing() {
            return;
        }
        let ages = self.ageing.poll_save(&self.state, index > last, cx);
        let local =
            Vec::from_iter(ages.into_iter().chain(self.forks.lineage.poll_save(self.group.id)));
        if index > last || !local.is_empty() {
            self.checkpoint = (index, now + CHECKPOINT_INTERVAL);
            let write = disk.next_mut();
            write.hard_state = Some(self.consensus.hard_state());
            write.checkpoint.insert(self.state.take_checkpoint()).changed.extend(local);
        }
    }
}
