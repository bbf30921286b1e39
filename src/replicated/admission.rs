//! Decides whether this peer may serve replicated values, whatever state its replicas are in.
//!
//! A peer that has not joined its mesh would answer from an empty or old copy. It refuses while it
//! has too few members, or evidence of peers that do not admit it. Once it has joined, it keeps
//! serving through any partition.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use crate::finding::{Finding, Severity, code};
use crate::registry::{FIRST_PEER_LATCH, Unadmitted};

/// How long after its start a peer without seeds waits for peers that have it as their seed. They
/// greet it at least twice in that time.
pub(super) const GREETING_WAIT: Duration = Duration::from_secs(1);
/// How long joining may take after another peer has responded.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The conditions for serving that this peer has not met yet.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// The live members that are required, including this peer. Zero once they have been live.
    pub(crate) min_members: usize,
    pub(crate) seeds: BTreeSet<SocketAddr>,
    started_at: Option<Instant>,
    /// Whether this peer has met another, or has been alone for [`FIRST_PEER_LATCH`].
    is_settled: bool,
    /// Since when another peer has responded without becoming a member.
    answered_since: Option<Instant>,
    /// Whether a peer with another key was already sending to this address at the start.
    is_expected: bool,
    /// Whether this peer started during an outage of its broker that has not ended.
    awaits_broker: bool,
}

impl Admission {
    /// Returns when the event loop first ran.
    pub(super) fn started_at(&mut self, now: Instant) -> Instant {
        *self.started_at.get_or_insert(now)
    }

    /// Sets whether the broker has yet to be reached. Returns `true` if it has been out of reach
    /// until `now`, which then counts as the start.
    pub(crate) fn set_awaits_broker(&mut self, awaits: bool, now: Instant) -> bool {
        let was_cut_off = std::mem::replace(&mut self.awaits_broker, awaits) || awaits;
        if was_cut_off {
            self.started_at = Some(now);
        }
        was_cut_off
    }

    /// Returns why this peer must not serve, with the remedy.
    pub(super) fn refusal(&mut self, node: &Node, now: Now) -> Option<Unadmitted> {
        if self.is_settled && self.min_members == 0 {
            return None;
        }
        let (alive, uptime) =
            (node.live_members() + 1, now.at.saturating_since(self.started_at(now.at)));
        self.is_settled |= alive > 1;
        if !self.is_settled {
            self.is_expected |= uptime <= GREETING_WAIT && node.refused_key(now).is_some();
            if let Some((cause, remedy)) = self.exclusion(node, now) {
                let message = format!("this peer cannot join its mesh: {cause}");
                let finding = Finding::new(code::ISOLATED, Severity::Critical, message, remedy);
                return Some(Unadmitted::ShutOut(finding));
            }
            self.is_settled = uptime > FIRST_PEER_LATCH && self.answered_since.is_none();
        }
        if alive < self.min_members {
            return Some(Unadmitted::TooFewMembers { live: alive, required: self.min_members });
        }
        self.min_members = 0;
        None
    }

    /// Returns the evidence that other peers exist but do not admit this one, and the remedy.
    fn exclusion(&mut self, node: &Node, now: Now) -> Option<(String, &'static str)> {
        if self.awaits_broker {
            return Some(("it has not reached its broker".to_owned(), "see this peer's status"));
        }
        let is_seed = |from: &SocketAddr| self.seeds.contains(from);
        let other_key = node.refused_key(now).map(|(from, _)| from);
        if let Some(from) = other_key.filter(|from| self.is_expected || is_seed(from)) {
            return Some((format!("{from} uses another key"), "give both peers the same key file"));
        }
        if let Some(from) = node.foreign_cluster(now).filter(is_seed) {
            return Some((
                format!("its seed {from} belongs to another cluster"),
                "correct the cluster name or the seeds",
            ));
        }
        if let Some(from) = node.other_version(now).filter(is_seed) {
            return Some((
                format!("its seed {from} uses an unsupported protocol version"),
                "upgrade the older peer",
            ));
        }
        let answer = node.answered(now);
        self.answered_since = answer.map(|_| self.answered_since.unwrap_or(now.at));
        let name = &answer?.by.name;
        (now.at >= self.answered_since? + JOIN_TIMEOUT).then(|| {
            (format!("{name} responds but does not admit it"), "see the warnings of both peers")
        })
    }
}
