//! Finds the group and its leader from the voters' announcements.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::error::{Error, Outage};
use crate::event::Output;
use crate::group::{Group, Membership};
use crate::limits::CALL_TIMEOUT;
use crate::message::{Announcement, Link, Message};
use crate::status::Role;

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
    /// The first group that this peer met, or a group that was recovered from it.
    pub(super) group: Option<Group>,
    /// Whether that group is known to have held an election. Until then its creator can lose it and
    /// create another, which takes its place once it has held one.
    is_established: bool,
    /// The newest membership that a voter of the group has announced, and the index that it had
    /// applied. It outlives the voters' links, so that errors can name them.
    membership: (u64, Membership),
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
        self.leader.filter(|leader| !self.is_silent(leader.link, now))
    }

    /// Accounts for a new announcement on a link, or for the link's end.
    pub(super) fn update(&mut self, link: Link, cx: &mut Context) {
        self.probed_at.remove(&link);
        self.heard_at.remove(&link);
        if let Some(voter) = cx.voters.get(&link) {
            self.heard_at.insert(link, cx.now);
            let has_elected = voter.term > 1;
            let is_successor = |new: &&Group| {
                self.group.as_ref().is_none_or(|old| {
                    let is_abandoned = !self.is_established && has_elected && new.id != old.id;
                    new.ancestors.contains(&old.id) || is_abandoned && old.ancestors.is_empty()
                })
            };
            if let Some(group) = voter.group.as_ref().filter(is_successor) {
                let founders =
                    Membership { voters: group.founders.clone(), ..Membership::default() };
                (self.group, self.membership) = (Some(group.clone()), (0, founders));
            }
            self.is_established |= has_elected && voter.is_in(self.group_id());
            if voter.is_in(self.group_id()) && voter.applied > self.membership.0 {
                self.membership = (voter.applied, voter.membership.clone());
            }
        }
        let group = self.group_id();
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
        let is_reachable = |name: &str, id: Option<u64>| {
            cx.voters.iter().any(|(&link, voter)| {
                let is_same =
                    voter.member.name == name && id.is_none_or(|id| id == voter.member.id);
                is_same && voter.role != Role::Stopped && !self.is_silent(link, cx.now)
            })
        };
        let mut expected: Vec<(&str, Option<u64>)> = match cx.voters.values().next() {
            Some(first) if self.group.is_none() => {
                first.voters.iter().map(|name| (&**name, None)).collect()
            }
            _ => self.membership().voters.iter().map(|it| (&*it.name, Some(it.id))).collect(),
        };
        let count = expected.len();
        expected.retain(|&(name, id)| !is_reachable(name, id));
        expected.sort_unstable();
        let remedy = |usual| cx.isolation.as_deref().map_or(usual, String::as_str);
        let reason = if self.group.is_none() {
            let remedy = remedy("start all its voters in one mesh, with the same list");
            format!("the strong group has not formed; {remedy}")
        } else if expected.len() * 2 >= count {
            format!("no majority of the voters is reachable; {}", remedy("start or reconnect them"))
        } else if self.leader(cx.now).is_none() {
            "the voters have no leader; see `weft strong status`".to_owned()
        } else {
            "the leader did not answer in time".to_owned()
        };
        let unreachable = expected.into_iter().map(|(name, _)| name.to_owned()).collect();
        let outage = Outage { reason, unreachable };
        if may_apply { Error::Indeterminate(outage) } else { Error::Unavailable(outage) }
    }

    fn knows_no_voter(&self, cx: &Context) -> bool {
        self.group.is_none() && cx.voters.is_empty()
    }

    fn is_silent(&self, link: Link, now: Duration) -> bool {
        self.probed_at.get(&link).is_some_and(|&at| now >= at + SILENT_AFTER)
    }
}
