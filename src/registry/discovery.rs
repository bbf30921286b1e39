//! Tracks the seeds that have never answered, as evidence of peers that are not members yet.
//!
//! A horizon covers only discovered peers. Processes that start behind a partition would otherwise
//! take their side for the whole mesh, and their gateways would tell other regions so.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::BootTime;
use weft_proto::horizon::Policy;
use weft_proto::node::Node;
use weft_proto::time::Now;

use super::Registry;

/// The uptime after which a peer's assumption that it is the first member becomes permanent. Running
/// seeds send a request at least every 19 seconds, so a key mismatch would have been noticed by
/// then. Afterwards, a misconfigured newcomer cannot stop it.
pub(crate) const FIRST_PEER_LATCH: Duration = Duration::from_secs(60);

/// Tracks whether this peer's member list may be incomplete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Discovered {
    /// Seeds that have not answered since this process started, or have never resolved.
    pub(crate) silent_seeds: Vec<String>,
    /// Whether this peer has found a mesh, and may not have met all of its members yet.
    pub(crate) is_meeting_members: bool,
    /// Whether the horizon policy waits for unreachable peers.
    pub(crate) is_strict: bool,
    /// When this peer last met a seed for the first time, or else its first member. An older
    /// horizon does not cover the records that those peers had already published.
    pub(crate) last_met_at: Option<BootTime>,
    /// Has one element per other live member: element `n` is the time since which there have been
    /// more than `n`.
    pub(crate) live_since: Vec<BootTime>,
}

/// The event loop's side of [`Discovered`]. The numbers of seeds and members bound its size.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    seeds: BTreeSet<SocketAddr>,
    silent: BTreeSet<SocketAddr>,
    unresolved: Vec<String>,
    last_met_at: Option<BootTime>,
    live_since: Vec<BootTime>,
    has_new_seeds: bool,
    is_meeting_members: bool,
}

impl Discovery {
    /// Replaces the seeds. Those that have answered before stay answered.
    pub(crate) fn set_seeds(&mut self, seeds: BTreeSet<SocketAddr>, unresolved: Vec<String>) {
        self.silent.retain(|seed| seeds.contains(seed));
        self.silent.extend(seeds.difference(&self.seeds));
        (self.seeds, self.unresolved, self.has_new_seeds) = (seeds, unresolved, true);
    }

    pub(crate) fn has_silent_seeds(&self) -> bool {
        !(self.silent.is_empty() && self.unresolved.is_empty())
    }

    /// Checks which seeds have responded, and publishes any change in `registry`.
    pub(crate) fn update(
        &mut self,
        node: &Node,
        registry: &Registry,
        members_changed: bool,
        now: Now,
    ) {
        let is_meeting_members = node.live_members() > 0 && !node.knows_members();
        let was_meeting = std::mem::replace(&mut self.is_meeting_members, is_meeting_members);
        let is_changed = std::mem::take(&mut self.has_new_seeds)
            || members_changed
            || was_meeting != is_meeting_members;
        if !is_changed && self.silent.is_empty() {
            return;
        }
        let (before, own) = (self.silent.len(), node.config().addr);
        let live = || node.members().filter(|(_, state)| state.is_live()).map(|(member, _)| member);
        let mut has_met = self.last_met_at.is_none() && node.live_members() > 0;
        if is_changed {
            // A seed of another IP version is never contacted.
            self.silent.retain(|&seed| seed != own && node.config().reach.includes(seed));
            live().for_each(|member| has_met |= self.silent.remove(&member.addr));
        }
        // A member can answer at an address other than the one that it advertises.
        if let Some(reply) = node.answered(now)
            && self.silent.contains(&reply.from)
            && live().any(|member| member.origin() == reply.by.origin())
        {
            has_met |= self.silent.remove(&reply.from);
        }
        // Regions can share one list of seeds.
        if let Some(foreign) = node.foreign_cluster(now) {
            self.silent.remove(&foreign);
        }
        if has_met {
            self.last_met_at = Some(BootTime::from_nanos(now.at.as_nanos()));
        }
        if is_changed || self.silent.len() != before {
            self.live_since.resize(node.live_members(), BootTime::from_nanos(now.at.as_nanos()));
            let silent = self.silent.iter().map(ToString::to_string);
            registry.discovered.store(Arc::new(Discovered {
                silent_seeds: silent.chain(self.unresolved.iter().cloned()).collect(),
                is_meeting_members,
                is_strict: node.config().horizon.policy == Policy::Strict,
                last_met_at: self.last_met_at,
                live_since: self.live_since.clone(),
            }));
        }
    }
}
