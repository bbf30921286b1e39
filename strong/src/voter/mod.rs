//! A voter: its identity, and the phases from an empty directory to a running replica.

mod ageing;
mod bootstrap;
mod consensus;
mod disk_queue;
mod forks;
mod leader;
mod replica;
mod succession;
#[cfg(test)]
mod tests;
mod wall_clock;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use self::bootstrap::Bootstrap;
use self::disk_queue::DiskQueue;
use self::replica::Replica;
use self::succession::{REMEDY, RETIRED, working_rival};
use crate::context::Context;
use crate::disk::{DiskWrite, HardState, Identity, Stored};
use crate::event::{Output, Tuning, VoterConfig};
use crate::group::{Group, Member, Membership};
use crate::message::{Announcement, Link, ToClient, ToVoter, VERSION};
use crate::row::Row;
use crate::state::{Outcome, State};
use crate::status::{Role, Usage, VoterMetrics};

/// How long a recovered voter listens for a working group after it has met the mesh. Announcements
/// take a round trip more than that, and this leaves time to repeat lost packets.
const LISTEN_TIME: Duration = Duration::from_secs(1);

enum Phase {
    Forming(Bootstrap),
    /// A recovered group that has never served checks that no other group is working.
    Recovered {
        group: Group,
        stored: Box<Stored>,
        until: Option<Duration>,
    },
    Running(Box<Replica>),
    Stopped(String),
}

pub(crate) struct Voter {
    identity: Identity,
    /// The disk ticket of the identity. Until it is durable, the voter is invisible.
    identity_ticket: u64,
    /// The sorted names of the first voters.
    voters: Vec<String>,
    tuning: Tuning,
    disk: DiskQueue,
    phase: Phase,
}

impl Voter {
    pub(crate) fn new(config: VoterConfig, cx: &mut Context) -> Self {
        let VoterConfig { name, mut voters, mut stored, tuning } = config;
        voters.sort_unstable();
        let is_new = stored.identity.is_none();
        let identity = stored.identity.take().unwrap_or_else(|| Identity {
            member: Member { id: cx.new_id(), name },
            group: None,
            is_superseded: false,
        });
        let (disk, phase) = (DiskQueue::default(), Phase::Forming(Bootstrap::new(cx.now)));
        let mut voter = Self { identity, identity_ticket: 0, voters, tuning, disk, phase };
        if is_new {
            voter.store_identity();
        } else if voter.identity.is_superseded {
            voter.stop(format!("{RETIRED}; {REMEDY}"), cx);
        } else if let Some(group) = voter.identity.group.clone() {
            if !group.ancestors.is_empty() && stored.hard_state.term == 1 {
                voter.phase = Phase::Recovered { group, stored: Box::new(stored), until: None };
            } else {
                voter.guard(cx, |voter, cx| voter.run(group, stored, cx));
            }
        }
        voter
    }

    pub(crate) fn handle_message(
        &mut self,
        from: Link,
        group: u64,
        message: ToVoter,
        cx: &mut Context,
    ) {
        let message = match message {
            // The client may only have had an old reading of this clock, and then tries again.
            ToVoter::AttemptUntil(number, deadline, _) if cx.now >= deadline => {
                cx.send_to_client(from, ToClient::Clock(cx.now));
                return cx.send_to_client(from, ToClient::Outcome(number, Outcome::Deferred));
            }
            ToVoter::AttemptUntil(number, _, attempt) => ToVoter::Attempt(number, attempt),
            message => message,
        };
        let is_own_group = self.identity.group.as_ref().is_some_and(|own| own.id == group);
        let is_visible = self.is_visible();
        self.guard(cx, |voter, cx| {
            match (&mut voter.phase, message) {
                (Phase::Running(replica), message) if is_own_group && is_visible => {
                    replica.handle_message(from, message, &voter.disk, cx)?;
                }
                (_, ToVoter::Attempt(attempt, _)) => {
                    cx.send_to_client(from, ToClient::Outcome(attempt, Outcome::Deferred));
                }
                (Phase::Forming(bootstrap), message) if is_visible => {
                    bootstrap.handle_message(
                        (&voter.identity.member, &voter.voters),
                        (from, message),
                        cx,
                    );
                }
                _ => {}
            }
            Ok(())
        });
    }

    pub(crate) fn handle_disconnected(&mut self, link: Link) {
        if let Phase::Running(replica) = &mut self.phase {
            replica.handle_disconnected(link);
        }
    }

    pub(crate) fn handle_written(&mut self, result: Result<(), String>, cx: &mut Context) {
        match result {
            Ok(()) => self.disk.complete(cx.now),
            Err(error) => self.stop(error, cx),
        }
    }

    pub(crate) fn advance(&mut self, cx: &mut Context) {
        if self.is_visible() {
            self.guard(cx, Self::advance_phase);
        }
        // After a failed write, the disk stays busy and takes no more.
        self.disk.start(cx);
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        match &self.phase {
            _ if !self.is_visible() => None,
            Phase::Forming(bootstrap) => Some(bootstrap.deadline()),
            Phase::Recovered { until, .. } => *until,
            Phase::Running(replica) => Some(replica.deadline()),
            Phase::Stopped(_) => None,
        }
    }

    pub(crate) fn leave(&mut self) {
        if let Phase::Running(replica) = &mut self.phase {
            replica.leave();
        }
    }

    pub(crate) fn has_left(&self) -> bool {
        self.replica().is_none_or(Replica::has_left)
    }

    pub(crate) fn announcement(&self) -> Option<Announcement> {
        let meta = self.replica().map(|replica| replica.state().meta());
        self.is_visible().then(|| Announcement {
            version: VERSION,
            member: self.identity.member.clone(),
            group: self.announced_group(),
            voters: self.voters.clone(),
            role: self.role(),
            term: self.replica().map_or(0, Replica::term),
            membership: meta.map_or_else(Membership::default, |meta| meta.membership.clone()),
            problem: self.problem().map(str::to_owned),
            applied: meta.map_or(0, |meta| meta.index),
            usage: self.usage(),
        })
    }

    /// Returns the announcement if it says something important that `old` does not.
    pub(crate) fn announcement_unlike(&self, old: Option<&Announcement>) -> Option<Announcement> {
        let is_same = old.is_some_and(|old| {
            let is_current = |it: &Replica| {
                let (meta, first) = (it.state().meta(), it.group.first_revision);
                old.is_in(it.group.id)
                    && it.term() == old.term
                    && meta.membership == old.membership
                    && (meta.revision > first) == (old.usage.revision > first)
            };
            old.role == self.role()
                && old.problem.as_deref() == self.problem()
                && self.replica().is_none_or(is_current)
        });
        if is_same { None } else { self.announcement() }
    }

    pub(crate) fn metrics(&self) -> VoterMetrics {
        let replica = self.replica();
        VoterMetrics {
            role: self.role(),
            term: replica.map_or(0, Replica::term),
            applied: replica.map_or(0, |replica| replica.state().meta().index),
            usage: self.usage(),
            disk_writes: self.disk.completed,
            disk_time: self.disk.total_time,
            snapshots_installed: replica.map_or(0, |replica| replica.snapshots_installed),
            problem: self.problem().map(str::to_owned).or_else(|| {
                replica?.state().meta().membership.check_list(&self.identity.member, &self.voters)
            }),
        }
    }

    const fn is_visible(&self) -> bool {
        self.identity_ticket <= self.disk.completed || matches!(self.phase, Phase::Stopped(_))
    }

    fn replica(&self) -> Option<&Replica> {
        match &self.phase {
            Phase::Running(replica) => Some(replica),
            _ => None,
        }
    }

    pub(crate) fn undated(&self) -> Option<u64> {
        self.replica()?.undated()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.replica().map(|replica| replica.state().usage()).unwrap_or_default()
    }

    fn role(&self) -> Role {
        match &self.phase {
            Phase::Forming(_) | Phase::Recovered { .. } => Role::Forming,
            Phase::Running(replica) => replica.role(),
            Phase::Stopped(_) => Role::Stopped,
        }
    }

    fn problem(&self) -> Option<&str> {
        match &self.phase {
            Phase::Forming(bootstrap) => bootstrap.problem.as_deref(),
            Phase::Recovered { .. } => {
                Some("it was recovered, and checks that no group is working")
            }
            Phase::Running(replica) => replica.problem(),
            Phase::Stopped(reason) => Some(reason),
        }
    }

    fn advance_phase(&mut self, cx: &mut Context) -> Result<(), String> {
        let retirement = match &mut self.phase {
            Phase::Forming(bootstrap) => {
                let group = bootstrap.advance(&self.identity.member, &self.voters, cx);
                return group.map_or(Ok(()), |group| self.join(group, cx));
            }
            Phase::Recovered { group, stored, until } => {
                let retirement = working_rival(group, |_| true, cx);
                *until = (!cx.is_discovering).then(|| until.unwrap_or(cx.now + LISTEN_TIME));
                if retirement.is_none() && until.is_some_and(|until| cx.now >= until) {
                    let (group, stored) = (group.clone(), std::mem::take(&mut **stored));
                    return self.run(group, stored, cx);
                }
                retirement
            }
            Phase::Running(replica) => {
                replica.advance(self.voters.len() > 1 && cx.is_discovering, &mut self.disk, cx)?;
                replica.retirement()
            }
            Phase::Stopped(_) => None,
        };
        let Some(reason) = retirement else { return Ok(()) };
        self.identity.is_superseded = true;
        self.store_identity();
        Err(reason)
    }

    /// Returns the group as other peers should see it. A recovered one stays hidden until the voter
    /// has checked that no group is working, because it would supersede that one.
    fn announced_group(&self) -> Option<Group> {
        self.identity.group.clone().filter(|_| !matches!(self.phase, Phase::Recovered { .. }))
    }

    /// Joins a group for good. A founder begins with the first state, and another voter without one.
    fn join(&mut self, group: Group, cx: &mut Context) -> Result<(), String> {
        self.identity.group = Some(group.clone());
        self.store_identity();
        let mut stored = Stored::default();
        if group.founders.contains(&self.identity.member) {
            let meta = State::first(&group);
            let write = self.disk.next_mut();
            write.hard_state = Some(HardState { term: meta.term, vote: 0, commit: meta.index });
            write.snapshot = Some(vec![Row::Meta(meta)]);
            stored.apply(DiskWrite { identity: None, ..write.clone() });
        }
        cx.emit(Output::Info(format!("this voter has joined the strong group {:016x}", group.id)));
        self.run(group, stored, cx)
    }

    fn run(&mut self, group: Group, stored: Stored, cx: &mut Context) -> Result<(), String> {
        let replica = Replica::new((self.identity.member.id, group), stored, self.tuning, cx)?;
        self.phase = Phase::Running(Box::new(replica));
        Ok(())
    }

    fn store_identity(&mut self) {
        self.disk.next_mut().identity = Some(self.identity.clone());
        self.identity_ticket = self.disk.ticket();
    }

    /// Runs `work`, and stops the voter if it fails. raft-rs panics on impossible input.
    fn guard(
        &mut self,
        cx: &mut Context,
        work: impl FnOnce(&mut Self, &mut Context) -> Result<(), String>,
    ) {
        // The phase is discarded after a panic, so no broken invariant is observed.
        let result = catch_unwind(AssertUnwindSafe(|| work(self, cx))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic");
            cx.emit(Output::Info(format!("Raft has rejected its input: {text}")));
            Err(format!("its log contradicts the group's; {}", forks::REMEDY))
        });
        if let Err(reason) = result {
            self.stop(reason, cx);
        }
    }

    fn stop(&mut self, reason: String, cx: &mut Context) {
        if !matches!(self.phase, Phase::Stopped(_)) {
            cx.emit(Output::Problem(format!("this voter has stopped: {reason}")));
            self.phase = Phase::Stopped(reason);
        }
    }
}
