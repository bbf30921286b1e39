//! Bounds the staleness of a peer that may be missing invalidations because it has not joined.
//!
//! Such a peer empties its caches twice a second. Hits need no check, and a hot key is still loaded
//! only that often.

use std::time::Duration;

use weft_proto::id::PeerId;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use super::search::Search;
use crate::bugs::{Bug, Bugs};
use crate::registry::Registry;

/// Half of the promised second, which leaves the rest for a late event loop.
const CLEAR_INTERVAL: Duration = Duration::from_millis(500);
/// How long name servers may give an answer from before this peer started. Kubernetes' DNS caches
/// for 30 s, and a node can have a second cache.
const NAME_LAG: Duration = Duration::from_secs(60);
/// How long joining may take once a seed is found. It includes a second among joining peers.
const JOIN_TIME: Duration = Duration::from_secs(3);
/// By when a warm restart has given up: it may begin after 5 s, and waits 60 s for a peer.
const RESTORE_TIME: Duration = Duration::from_secs(65);

#[derive(Debug)]
pub(super) struct Probation {
    started_at: Instant,
    check_at: Option<Instant>,
    has_met: bool,
    /// A member that has responded at the address of a seed, which it need not advertise.
    responder: Option<PeerId>,
    /// When a check last found the peer cut off.
    cut_off_at: Option<Instant>,
    /// Whether the last check emptied the caches.
    pub(super) is_clearing: bool,
}

impl Probation {
    pub(super) const fn new(started_at: Instant) -> Self {
        let (check_at, responder, cut_off_at) = (None, None, None);
        Self { started_at, check_at, has_met: false, responder, cut_off_at, is_clearing: false }
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.check_at
    }

    /// Starts or ends the checks. Call it when the seeds or members change.
    pub(super) fn update(&mut self, search: &Search, node: &Node, now: Now) {
        self.has_met |= node.live_members() > 0;
        let has_seeds = !search.resolved.is_empty();
        let is_at_risk = has_seeds && (!self.has_met || self.may_be_unlisted(search, node, now));
        let is_exempt = || search.is_seed(node, now) || search.is_only_host(node);
        self.check_at = (self.is_clearing || is_at_risk && !is_exempt())
            .then(|| self.check_at.unwrap_or(now.at + CLEAR_INTERVAL));
    }

    /// Empties the caches if that is due. Call it in every iteration.
    pub(super) fn poll(
        &mut self,
        search: &Search,
        node: &Node,
        registry: &Registry,
        now: Now,
        bugs: Bugs,
    ) {
        let Some(check_at) = self.check_at else { return };
        if self.responder.is_none() || check_at <= now.at {
            let reply = node.answered(now).filter(|reply| search.covers(reply.from));
            self.responder = reply.map(|reply| reply.by.peer()).or(self.responder);
        }
        if now.at < check_at {
            return;
        }
        (self.check_at, self.is_clearing) = (None, false);
        self.update(search, node, now);
        let is_cut_off = self.check_at.is_some()
            && (!self.has_met || !Bug::TrustsOldNames.is(bugs) && !self.is_findable(search, node));
        if is_cut_off {
            self.cut_off_at = Some(now.at);
        }
        let resumption = registry.resumption();
        let has_joined =
            node.is_introduced() || resumption.is_enabled() && !resumption.is_pending();
        let is_joining = !has_joined && self.cut_off_at.is_some_and(|at| now.at < at + JOIN_TIME);
        self.is_clearing = is_cut_off || is_joining;
        self.update(search, node, now);
        if self.is_clearing && !Bug::CachesUnjoined.is(bugs) {
            registry
                .clear_shared(resumption.is_pending() && now.at < self.started_at + RESTORE_TIME);
        }
    }

    /// Returns whether newer peers may still be given only the addresses of this one's
    /// predecessors.
    fn may_be_unlisted(&self, search: &Search, node: &Node, now: Now) -> bool {
        search.resolved.has_fleet_name
            && !node.config().multicast
            && now.at < self.started_at + NAME_LAG
    }

    /// Returns whether a new peer would reach this one through a seed.
    fn is_findable(&self, search: &Search, node: &Node) -> bool {
        let mut live = node.members().filter(|(_, state)| state.is_live());
        live.any(|(it, _)| search.covers(it.addr) || Some(it.peer()) == self.responder)
    }
}
