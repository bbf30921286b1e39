//! Finds the group and its leader from the voters' announcements.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::error::{Error, Outage};
use crate::event::Output;
use crate::group::{Group, Membership};
use crate::limits::CALL_TIMEOUT;
use crate::message::{Announcement, Condition, Link, Message, Seen, ToVoter};
use crate::request::{Holder, LockState, Reply};
use crate::status::{Fault, Role};

/// A voter that has not answered a probe for this long counts as unreachable.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// The leader of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) link: Link,
    pub(super) group: u64,
    pub(super) term: u64,
}

pub(super) struct Discovery {
    started_at: Duration,
    /// The first group that this peer met, or one that has taken its place.
    pub(super) group: Option<Group>,
    /// Whether that group is known to have held an election. Until then its creator can lose it and
    /// create another, which takes its place once it has held one.
    is_established: bool,
    /// The newest membership that a voter of the group has announced, and the index that it had
    /// applied. It outlives the voters' links, so that errors can name them.
    membership: (u64, Membership),
    seen: Seen,
    /// Why this peer sends no requests, whatever the state of its group.
    pub(super) refusal: Option<String>,
    leader: Option<Leader>,
    last_leader: Option<(u64, u64)>,
    pub(super) leader_changes: u64,
    /// When the oldest unanswered probe was sent to each voter.
    probed_at: BTreeMap<Link, Duration>,
    heard_at: BTreeMap<Link, Duration>,
}

impl Discovery {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            started_at: now,
            group: None,
            is_established: false,
            membership: Default::default(),
            seen: Seen::default(),
            refusal: None,
            leader: None,
            last_leader: None,
            leader_changes: 0,
            probed_at: BTreeMap::new(),
            heard_at: BTreeMap::new(),
        }
    }

    pub(super) fn group_id(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.id)
    }

    pub(super) const fn membership(&self) -> &Membership {
        &self.membership.1
    }

    pub(super) const fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Returns the leader, unless it is silent. A command that is not sent cannot be in doubt.
    pub(super) fn leader(&self, now: Duration) -> Option<Leader> {
        self.leader.filter(|leader| self.refusal.is_none() && !self.is_silent(leader.link, now))
    }

    /// Accounts for a new announcement on a link, or for the link's end.
    pub(super) fn update(&mut self, link: Link, cx: &mut Context) {
        self.probed_at.remove(&link);
        self.heard_at.remove(&link);
        self.heard_at.extend(cx.voters.contains_key(&link).then_some((link, cx.now)));
        if let Some(group) = self.next_group(cx) {
            let founders = Membership { voters: group.founders.clone(), ..Membership::default() };
            (self.group, self.membership) = (Some(group.clone()), (0, founders));
            (self.seen, self.is_established) = Default::default();
        }
        let group = self.group_id();
        for (_, voter) in cx.voters_of(group) {
            self.is_established |= voter.term > 1;
            if voter.applied > self.membership.0 {
                self.membership = (voter.applied, voter.membership.clone());
            }
        }
        let previous = self.leader;
        let leaders = cx.voters_of(group).filter(|(_, voter)| voter.role == Role::Leader);
        let newest = leaders.max_by_key(|(_, voter)| voter.term);
        self.leader = newest.map(|(link, voter)| Leader { link, group, term: voter.term });
        if let Some((_, Announcement { term, member, .. })) = newest
            && self.last_leader.is_none_or(|last| last.0 != group || last.1 < *term)
        {
            self.last_leader = Some((group, *term));
            self.leader_changes += 1;
            let text = format!("voter {} leads the strong group in term {term}", member.name);
            cx.emit(Output::Info(text));
        }
        if let Some(leader) = self.leader.filter(|&it| Some(it) != previous && self.seen.term > 0) {
            cx.send_to_voter(leader.link, group, ToVoter::Seen(self.seen));
        }
        self.update_refusal(cx);
    }

    /// Remembers the revision in a reply, which every later leader must have.
    pub(super) fn note_reply(&mut self, from: Link, reply: &Reply, cx: &Context) {
        let revision = match reply {
            Reply::Txn(result) => result.revision,
            Reply::LockState(LockState::Held(revision))
            | Reply::Lock(Some(Holder { token: revision, .. }), _)
            | Reply::Session(revision) => *revision,
            _ => return,
        };
        if let Some(voter) = cx.voters.get(&from).filter(|voter| voter.is_in(self.group_id())) {
            self.seen.term = self.seen.term.max(voter.term);
            self.seen.revision = self.seen.revision.max(revision);
        }
    }

    pub(super) fn handle_rollback(&mut self, from: Link, cx: &mut Context) {
        let Some(leader) = cx.voters.get(&from).filter(|it| it.is_in(self.group_id())) else {
            return;
        };
        // A leader with outdated members is a stray copy, which says nothing about the others.
        self.seen.is_lost |= leader.membership == *self.membership();
        self.update_refusal(cx);
    }

    /// Returns the group to follow from now on, if that is another one.
    fn next_group<'a>(&self, cx: &'a Context) -> Option<&'a Group> {
        let Some(own) = &self.group else {
            return cx.voters.values().find_map(|voter| voter.group.as_ref());
        };
        let has_given_way = self.seen.revision <= own.first_revision
            && self.membership().voters.len() == 1
            && cx.voters_of(own.id).any(|(_, voter)| voter.role == Role::Stopped);
        let is_free = !self.is_established || has_given_way;
        let elected = cx.rivals(own.id).filter(|(_, voter)| voter.term > 1).map(|(group, _)| group);
        let eligible = elected.filter(|group| is_free || group.supersedes(own));
        let next = eligible.max_by_key(|group| (cx.has_leader(group.id), group.first_revision));
        next.filter(|_| !cx.is_working(own.id))
    }

    fn update_refusal(&mut self, cx: &mut Context) {
        let own = self.group_id();
        let rival = cx.rivals(own).find(|(_, voter)| voter.role == Role::Leader);
        let refusal = if self.seen.is_lost {
            Some(format!(
                "this peer has seen revision {}, which the group has lost; if directories were \
                 restored from copies, stop all voters and run `weft strong recover` on the newest \
                 one, or restart this peer to accept the loss",
                self.seen.revision
            ))
        } else if let Some((rival, _)) =
            rival.filter(|_| !cx.has_leader(own) && !cx.is_working(own))
        {
            Some(format!(
                "this peer has used the group {own:016x}, but the mesh now has another group, {}; \
                 restart this peer to use that one, or stop its voters and start or recover the \
                 earlier ones",
                cx.describe(rival.id)
            ))
        } else {
            cx.standoff(own)
        };
        if self.refusal != refusal {
            cx.outputs.extend(refusal.clone().map(Output::Problem));
            self.refusal = refusal;
        }
    }

    /// Explains why this peer has no leader, although it reaches a majority.
    pub(super) fn explain_missing_leader(&self, cx: &Context) -> &'static str {
        let voters = cx.voters_of(self.group_id()).filter(|it| !self.is_silent(it.0, cx.now));
        let roles = Vec::from_iter(voters.map(|(_, voter)| voter.role));
        if roles.contains(&Role::Candidate) || roles.len() >= self.membership().voters.len() {
            "the voters are electing a leader"
        } else {
            "this peer cannot reach the leader, and the other voters hold no election; if this \
             lasts, check the network between this peer and the unreachable voters"
        }
    }

    /// Asks each voter for an announcement, unless it still owes one.
    pub(super) fn probe(&mut self, cx: &mut Context) {
        for &link in cx.voters.keys() {
            self.probed_at.entry(link).or_insert_with(|| {
                cx.messages.push((link, Message::Probe));
                cx.now
            });
        }
    }

    /// Returns whether waiting longer would add nothing to the status.
    pub(super) fn has_all_answers(&self, cx: &Context) -> bool {
        let is_connected = |id| cx.voters.values().any(|voter| voter.member.id == id);
        let is_settled = cx.now >= self.started_at + CALL_TIMEOUT
            || self.group.is_some() && self.membership().all().all(|it| is_connected(it.id));
        self.probed_at.is_empty() && is_settled
    }

    pub(super) fn awaits_answer(&self, link: Link) -> bool {
        self.probed_at.contains_key(&link)
    }

    pub(super) fn has_heard_since(&self, link: Link, since: Duration) -> bool {
        self.heard_at.get(&link).is_some_and(|&at| at >= since)
    }

    /// Returns whether this peer has had time to meet the voters, and has met none.
    pub(super) fn is_unconfigured(&self, cx: &Context) -> bool {
        self.knows_no_voter(cx) && cx.now >= self.started_at + CALL_TIMEOUT
    }

    /// Explains why a call has timed out.
    pub(super) fn timeout_error(&self, may_apply: bool, cx: &Context) -> Error {
        if self.knows_no_voter(cx) {
            return Error::NotConfigured;
        }
        let outage = self.outage(cx);
        if may_apply { Error::Indeterminate(outage) } else { Error::Unavailable(outage) }
    }

    /// Returns what keeps this peer from a leader that serves, or else the missing voters.
    pub(super) fn faults(&self, cx: &Context) -> Vec<Fault> {
        if self.refusal.is_some() || self.knows_no_voter(cx) {
            return Vec::from_iter(self.refusal.clone().map(Fault::Refusal));
        }
        let leader = self.leader(cx.now).and_then(|leader| cx.voters.get(&leader.link));
        if leader.is_none_or(|leader| leader.reports(Condition::Halted)) {
            return vec![Fault::Outage(self.outage(cx))];
        }
        let voters = self.membership().voters.iter();
        let missing = voters.filter(|it| !self.is_reachable(&it.name, Some(it.id), cx));
        missing.map(|it| Fault::VoterMissing(it.name.clone())).collect()
    }

    fn is_reachable(&self, name: &str, id: Option<u64>, cx: &Context) -> bool {
        cx.voters.iter().any(|(&link, voter)| {
            let is_same = voter.member.name == name && id.is_none_or(|id| id == voter.member.id);
            is_same && voter.role != Role::Stopped && !self.is_silent(link, cx.now)
        })
    }

    fn outage(&self, cx: &Context) -> Outage {
        let mut expected: Vec<(&str, Option<u64>)> = match cx.voters.values().next() {
            Some(first) if self.group.is_none() => {
                first.voters.iter().map(|name| (&**name, None)).collect()
            }
            _ => self.membership().voters.iter().map(|it| (&*it.name, Some(it.id))).collect(),
        };
        let count = expected.len();
        expected.retain(|&(name, id)| !self.is_reachable(name, id, cx));
        expected.sort_unstable();
        let remedy = |usual| cx.isolation.as_deref().map_or(usual, String::as_str);
        let problem_of = |link| cx.voters.get(&link)?.problem.as_deref();
        let reason = if let Some(refusal) = &self.refusal {
            expected.clear();
            refusal.clone()
        } else if let Some(problem) = self.leader(cx.now).and_then(|it| problem_of(it.link)) {
            format!("the leader did not answer in time, and reports that {problem}")
        } else if self.group.is_none() {
            let remedy = remedy(if count == 1 {
                "see `weft strong status`"
            } else {
                "start all its voters in one mesh, with the same list"
            });
            format!("the strong group has not formed; {remedy}")
        } else if expected.len() * 2 >= count {
            let is_emptied = expected.iter().any(|&(name, _)| self.is_reachable(name, None, cx));
            let remedy = remedy(if is_emptied {
                "some run without their data, so restore their directories or run `weft strong \
                 recover`"
            } else {
                "start or reconnect them"
            });
            format!("no majority of the voters is reachable; {remedy}")
        } else if self.leader(cx.now).is_none() {
            self.explain_missing_leader(cx).to_owned()
        } else {
            "the leader did not answer in time".to_owned()
        };
        let unreachable = expected.into_iter().map(|(name, _)| name.to_owned()).collect();
        Outage { reason, unreachable }
    }

    fn knows_no_voter(&self, cx: &Context) -> bool {
        self.group.is_none() && cx.voters.is_empty()
    }

    fn is_silent(&self, link: Link, now: Duration) -> bool {
        self.probed_at.get(&link).is_some_and(|&at| now >= at + SILENT_AFTER)
    }
}
