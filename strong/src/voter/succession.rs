//! Decides what a voter does when its mesh has another group.
//!
//! A voter that *retires* never runs again, but its directory can still be recovered. That happens
//! only if its group has acknowledged nothing, or has no leader and was superseded by a recovery.

use std::time::Duration;

use crate::context::Context;
use crate::group::{Group, Membership};
use crate::row::Meta;

/// How long a superseded voter waits for a leader of its own group, in case that still works.
const LEADER_WAIT: Duration = Duration::from_secs(3);

pub(super) const RETIRED: &str =
    "its group was replaced by a recovered one, or gave way to a working one";
pub(super) const REMEDY: &str = "to join the current group, move this voter's directory away, \
    restart it and run `weft strong add`, or to use this directory's data instead, stop all voters \
    and run `weft strong recover` on it";

pub(super) enum Verdict {
    Serve,
    /// The voter takes part in Raft, but serves no requests.
    Refuse(String),
    /// The voter also starts no election.
    Wait(String),
    Retire(String),
}

#[derive(Default)]
pub(super) struct Succession {
    superseded_since: Option<Duration>,
}

impl Succession {
    /// `complete` is the voter's state, if it leads and has applied all that earlier leaders did.
    pub(super) fn judge(&mut self, own: &Group, complete: Option<&Meta>, cx: &Context) -> Verdict {
        let since = self.superseded_since.take().unwrap_or(cx.now);
        if complete.is_some_and(|meta| is_unused(own, meta.revision, &meta.membership))
            && let Some(reason) = working_rival(own, |rival| rival.precedes(own), cx)
        {
            return Verdict::Retire(reason);
        }
        if cx.has_leader(own.id) {
            return cx.standoff(own.id).map_or(Verdict::Serve, Verdict::Refuse);
        }
        let successors = cx.rivals(own.id).filter(|(rival, _)| rival.supersedes(own));
        let Some((successor, voter)) = successors.max_by_key(|(_, voter)| voter.applied) else {
            return Verdict::Serve;
        };
        self.superseded_since = Some(since);
        let name = cx.describe(successor.id);
        let reason = format!("its group was replaced by a recovered one, {name}; {REMEDY}");
        // An unused successor gives way if this group regains its majority.
        let may_give_way = is_unused(successor, voter.usage.revision, &voter.membership);
        if may_give_way || cx.now < since + LEADER_WAIT {
            Verdict::Wait(reason)
        } else {
            Verdict::Retire(reason)
        }
    }
}

/// Returns the reason to retire, if another group that `counts` is working.
pub(super) fn working_rival(
    own: &Group,
    counts: impl Fn(&Group) -> bool,
    cx: &Context,
) -> Option<String> {
    let (rival, _) = cx.rivals(own.id).find(|(it, _)| counts(it) && cx.is_working(it.id))?;
    let name = cx.describe(rival.id);
    Some(format!("its directory is not used, because the group {name} was working; {REMEDY}"))
}

/// Returns whether a group has one voter, and has changed nothing since its creation.
fn is_unused(group: &Group, revision: u64, membership: &Membership) -> bool {
    revision <= group.first_revision && membership.all().count() <= 1
}
