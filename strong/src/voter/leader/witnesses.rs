//! Detects that the group has lost acknowledged writes, from what its clients have seen.
//!
//! Raft cannot notice that a majority of the directories was replaced with older copies.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::message::{Condition, Link, Seen, ToClient};
use crate::row::Meta;

#[derive(Default)]
pub(super) struct Witnesses {
    /// The revision that this leader inherited, once it has applied its first entry.
    inherited: Option<u64>,
    /// The clients that may have seen more than this leader has. Their requests are deferred.
    unchecked: BTreeMap<Link, Seen>,
    /// Connected clients that have seen a revision missing from the log, with that revision.
    /// The leader serves no request while this map has entries.
    ahead: BTreeMap<Link, u64>,
}

impl Witnesses {
    pub(super) fn inherit(&mut self, revision: u64) {
        self.inherited.get_or_insert(revision);
    }

    /// Returns whether the client is new, and must be [checked](Self::check).
    pub(super) fn add(&mut self, link: Link, seen: Seen, (term, meta): (u64, &Meta)) -> bool {
        // A confirmation that is in progress says nothing about what the client has seen since.
        let is_new = !self.covers(seen, term, meta) && !self.unchecked.contains_key(&link);
        self.unchecked.extend(is_new.then_some((link, seen)));
        is_new
    }

    /// Call this once the leadership is confirmed, because a deposed leader is rightly behind.
    pub(super) fn check(&mut self, link: Link, meta: &Meta, cx: &mut Context) {
        let seen = self.unchecked.remove(&link);
        if let Some(seen) = seen.filter(|&seen| !self.covers(seen, meta.term, meta)) {
            self.ahead.insert(link, seen.revision);
            cx.send_to_client(link, ToClient::RolledBack);
        }
    }

    pub(super) fn remove(&mut self, link: Link) {
        self.unchecked.remove(&link);
        self.ahead.remove(&link);
    }

    pub(super) fn admits(&self, link: Link) -> bool {
        self.ahead.is_empty() && !self.unchecked.contains_key(&link)
    }

    pub(super) fn has_lost_writes(&self) -> bool {
        !self.ahead.is_empty()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.ahead.values().max().map(|revision| {
            Condition::Halted.problem(&format!(
                ", because it has lost revision {revision}, which a running peer has \
                 seen; if directories were restored from copies, stop all voters and run \
                 `weft strong recover` on the newest one, or accept the loss by restarting the \
                 peers that report it in `weft doctor`"
            ))
        })
    }

    fn covers(&self, seen: Seen, term: u64, meta: &Meta) -> bool {
        let inherited = self.inherited.filter(|_| seen.term < term);
        !seen.is_lost && seen.term <= term && seen.revision <= inherited.unwrap_or(meta.revision)
    }
}
