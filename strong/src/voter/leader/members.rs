//! Changes the voters, on request or when one returns with a new directory.
//!
//! A new voter first copies the log as a learner, and is then promoted by joint consensus. Each step
//! follows from the committed membership, so the next leader continues where this one stops.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::context::Context;
use crate::error::Error;
use crate::event::Output;
use crate::group::{Learner, Member, Membership};
use crate::limits::VOTERS_MAX;
use crate::message::{Link, ToClient};
use crate::request::{Reply, VoterChange};
use crate::row::Meta;
use crate::state::{MembershipChange, Outcome};
use crate::status::Role;
use crate::voter::consensus::Consensus;

/// A member is live if it has answered within this time, which is ten heartbeats.
const LIVE_WITHIN: Duration = Duration::from_secs(1);
/// A learner that is silent for this long is dropped, so that it does not block other changes. It
/// is silent while it writes a snapshot.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(30);
/// A learner is promoted once it lacks at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 1_024;
/// The most members whose last answers are remembered. Only former members add to the real ones.
const HEARD_MAX: usize = 64;

struct Request {
    caller: (Link, u64),
    change: VoterChange,
    /// Whether the change may already have been made for this request.
    is_started: bool,
}

enum Step {
    Propose(MembershipChange),
    Wait,
    Done,
}

pub(super) struct Members {
    group: u64,
    elected_at: Duration,
    heard_at: BTreeMap<u64, Duration>,
    /// When this leader last proposed a change.
    changed_at: Duration,
    requests: VecDeque<Request>,
}

impl Members {
    pub(super) const fn new(group: u64, now: Duration) -> Self {
        Self {
            group,
            elected_at: now,
            heard_at: BTreeMap::new(),
            changed_at: now,
            requests: VecDeque::new(),
        }
    }

    pub(super) fn heard_from(&mut self, id: u64, now: Duration) {
        if self.heard_at.len() >= HEARD_MAX {
            self.heard_at.retain(|_, at| now < *at + LIVE_WITHIN);
        }
        self.heard_at.insert(id, now);
    }

    pub(super) fn is_live(&self, id: u64, now: Duration) -> bool {
        self.heard_at.get(&id).is_some_and(|&at| now < at + LIVE_WITHIN)
    }

    pub(super) fn request(&mut self, caller: (Link, u64), change: VoterChange, is_retry: bool) {
        self.requests.push_back(Request { caller, change, is_started: is_retry });
    }

    pub(super) fn waiting(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn cancel(&mut self, is_cancelled: impl Fn((Link, u64)) -> bool) {
        self.requests.retain(|request| !is_cancelled(request.caller));
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = (Link, u64)> {
        self.requests.into_iter().map(|request| request.caller)
    }

    pub(super) fn advance(&mut self, consensus: &mut Consensus, meta: &Meta, cx: &mut Context) {
        if consensus.is_changing_members() {
            return;
        }
        self.heard_from(consensus.id(), cx.now);
        let members = &meta.membership;
        let change = if members.outgoing.is_empty() {
            self.serve_requests(members, cx).or_else(|| self.next_automatic(consensus, meta, cx))
        } else {
            Some(MembershipChange::LeaveJoint)
        };
        let Some(change) = change else { return };
        let text = describe(&change, members);
        self.changed_at = cx.now;
        consensus.propose_membership(change, members);
        if consensus.is_changing_members() {
            cx.outputs.extend(text.map(Output::Info));
        }
    }

    /// Answers the requests that have ended, and returns the next step of the first other one.
    fn serve_requests(
        &mut self,
        members: &Membership,
        cx: &mut Context,
    ) -> Option<MembershipChange> {
        loop {
            let result = match self.plan(self.requests.front()?, members, cx) {
                Ok(Step::Propose(change)) => {
                    self.requests[0].is_started = true;
                    return Some(change);
                }
                Ok(Step::Wait) => return None,
                Ok(Step::Done) => Ok(Reply::Done),
                // A new leader does not know yet which members are live.
                Err(_) if cx.now < self.elected_at + LIVE_WITHIN => return None,
                Err(reason) => Err(Error::Refused(reason)),
            };
            let (link, attempt) = self.requests.pop_front()?.caller;
            cx.send_to_client(link, ToClient::Outcome(attempt, Outcome::Done(result)));
        }
    }

    fn plan(&self, request: &Request, members: &Membership, cx: &Context) -> Result<Step, String> {
        let (old, new) = match &request.change {
            VoterChange::Add(new) => (None, Some(new)),
            VoterChange::Remove(old) => (Some(old), None),
            VoterChange::Replace(old, new) => (Some(old), Some(new)),
        };
        let leaving = old.and_then(|old| members.voter_named(old));
        let has_new = new.is_none_or(|new| members.voter_named(new).is_some());
        let learner = members.learner.as_ref().map(|learner| &learner.member.name);
        let has_left = request.is_started && leaving.is_none() && (new.is_some() || old != learner);
        if has_new && (old.is_none() || has_left) {
            return Ok(Step::Done);
        }
        if let Some(Learner { member, .. }) = &members.learner {
            return match new {
                None if old == Some(&member.name)
                    && members.voter_named(&member.name).is_none() =>
                {
                    Ok(Step::Propose(MembershipChange::DropLearner))
                }
                Some(new) if *new == member.name => Ok(Step::Wait),
                _ => Err(format!("{} is being added; try again when that has ended", member.name)),
            };
        }
        if old.is_some() && old == new {
            return Err(
                "a voter that restarts with an empty directory is replaced automatically".into()
            );
        }
        if let Some(old) = old.filter(|_| leaving.is_none()) {
            let names: Vec<_> = members.voters.iter().map(|voter| &*voter.name).collect();
            return Err(format!("{old:?} is not a voter; the voters are {}", names.join(", ")));
        }
        let replaces = leaving.map(|voter| voter.id);
        let change = match (new, replaces) {
            (Some(new), _) if has_new => return Err(format!("{new} is already a voter")),
            (Some(_), None) if members.voters.len() >= VOTERS_MAX => {
                return Err(format!("the group has {VOTERS_MAX} voters; remove or replace one"));
            }
            (Some(new), _) => {
                let member = self.candidate(new, members, cx).ok_or_else(|| {
                    format!("no running peer {new:?} has a voter directory of this group; start it with --voters and an empty --strong-dir, or see `weft strong status`")
                })?;
                MembershipChange::AddLearner(Learner { member, replaces })
            }
            (None, Some(id)) if members.voters.len() > 1 => MembershipChange::Remove(id),
            (None, _) => return Err("the last voter cannot be removed; replace it".into()),
        };
        if !self.has_majority_after(members, (replaces, new.is_some()), cx.now) {
            return Err("a majority of the voters would be unreachable afterwards; start or \
                        replace the unreachable ones first"
                .into());
        }
        Ok(Step::Propose(change))
    }

    fn next_automatic(
        &self,
        consensus: &Consensus,
        meta: &Meta,
        cx: &Context,
    ) -> Option<MembershipChange> {
        let members = &meta.membership;
        // The voter of this name that is running has another directory.
        let successor = |old: &Member| {
            let is_gone = cx.link_of(self.group, old.id).is_none();
            is_gone.then(|| self.candidate(&old.name, members, cx)).flatten()
        };
        let Some(Learner { member, replaces }) = &members.learner else {
            let learner =
                |old: &Member| Some(Learner { member: successor(old)?, replaces: Some(old.id) });
            let others = members.voters.iter().filter(|voter| voter.id != consensus.id());
            return others.filter_map(learner).map(MembershipChange::AddLearner).next();
        };
        let active_at =
            self.heard_at.get(&member.id).map_or(self.changed_at, |&at| at.max(self.changed_at));
        if cx.now >= active_at + LEARNER_TIMEOUT || successor(member).is_some() {
            return Some(MembershipChange::DropLearner);
        }
        let matched = consensus.matched(member.id);
        let is_ready = matched > 0
            && meta.index.saturating_sub(matched) <= CAUGHT_UP_ENTRIES
            && self.is_live(member.id, cx.now)
            && self.has_majority_after(members, (*replaces, true), cx.now);
        is_ready.then_some(MembershipChange::Promote)
    }

    /// Returns the running peer of this name that has a directory of the group but is no member.
    fn candidate(&self, name: &str, members: &Membership, cx: &Context) -> Option<Member> {
        let (_, newest) = cx.voters_of(self.group).rfind(|(_, it)| it.member.name == name)?;
        let is_member = members.all().any(|member| member.id == newest.member.id);
        (!is_member && newest.role != Role::Stopped).then(|| newest.member.clone())
    }

    /// Returns whether a majority is live without the voter `removed`, and with a new one if `adds`.
    fn has_majority_after(
        &self,
        members: &Membership,
        (removed, adds): (Option<u64>, bool),
        now: Duration,
    ) -> bool {
        let kept = members.voters.iter().filter(|voter| Some(voter.id) != removed);
        let live = kept.clone().filter(|voter| self.is_live(voter.id, now)).count();
        (live + usize::from(adds)) * 2 > kept.count() + usize::from(adds)
    }
}

fn describe(change: &MembershipChange, members: &Membership) -> Option<String> {
    let learner = members.learner.as_ref().map(|learner| &learner.member.name);
    Some(match change {
        MembershipChange::AddLearner(new) => format!("adding {} as a learner", new.member.name),
        MembershipChange::DropLearner => format!("dropping the learner {}", learner?),
        MembershipChange::Promote => format!("promoting the learner {} to a voter", learner?),
        MembershipChange::Remove(id) => {
            format!("removing the voter {}", members.all().find(|it| it.id == *id)?.name)
        }
        MembershipChange::LeaveJoint => return None,
    })
}
