//! Diagnoses why peers fail to discover each other, and reports it as status and log warnings.
//!
//! Typical causes are mismatched keys and wrong advertised addresses. A peer with the wrong key
//! gets no response, while the others see packets that they cannot decrypt. Anyone can send such
//! packets, so these warnings are only hints and their logging is rate-limited.

use std::net::SocketAddr;
use std::time::Duration;

use weft_proto::key::KeyId;
use weft_proto::member::{Answered, Unreached};
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use crate::log;
use crate::net::{self, MulticastPort};

/// The time within which a running seed is expected to respond.
const SEED_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between logged warnings, so that packets from many addresses cannot flood the
/// log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The likely causes of discovery failures, as observed by this peer.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    /// The seed addresses, excluding this peer's own.
    seeds: Vec<SocketAddr>,
    warnings: Vec<String>,
    shut_out: Option<String>,
    is_first: bool,
    updated_at: Instant,
    logged_at: Option<Instant>,
}

impl Diagnostics {
    pub(super) fn set_seeds(&mut self, seeds: &[SocketAddr], own: SocketAddr) {
        self.seeds = seeds.iter().copied().filter(|seed| *seed != own).collect();
    }

    /// Returns when to update even if nothing happens: when the seed timeout expires, and then
    /// periodically while this peer is rejected, to notice when the rejections stop.
    pub(super) fn deadline(&self, started_at: Instant) -> Option<Instant> {
        let at = started_at + SEED_TIMEOUT;
        let recheck = self.shut_out.is_some().then(|| self.updated_at + SEED_TIMEOUT);
        if self.updated_at < at { Some(at) } else { recheck }
    }

    /// Recomputes the warnings, and logs them if any is new.
    pub(super) fn update(
        &mut self,
        node: &Node,
        now: Now,
        started_at: Instant,
        bound: SocketAddr,
        multicast: Option<&MulticastPort>,
    ) {
        self.updated_at = now.at;
        let timed_out = now.at >= started_at + SEED_TIMEOUT;
        let is_alone = node.live_members() == 0;
        let has_response = node.answered(now).is_some();
        let rejections = rejections(node, now);
        let mut warnings = Vec::new();
        if is_alone && timed_out && (has_response || !self.seeds.is_empty()) {
            warnings.push(explain_isolation(node, now, bound));
        }
        if !bound.ip().is_loopback() && multicast.is_some_and(MulticastPort::is_local) {
            warnings.push(
                "multicast reaches no other host: the group is joined only on loopback; it will be \
                 joined on another interface as soon as a multicast-capable one is up"
                    .to_owned(),
            );
        }
        // Arbitrary senders may use any key, but seeds are expected to belong to this mesh. If a
        // seed's packets are rejected, this peer is not the first member.
        self.shut_out = if !is_alone {
            None
        } else if has_response {
            Some(explain_isolation(node, now, bound))
        } else {
            let by_seed = rejections.iter().find(|(from, _)| self.seeds.contains(from));
            by_seed.map(|(_, reason)| reason.clone())
        };
        self.is_first = is_alone && timed_out && self.shut_out.is_none();
        warnings.extend(node.unreached(now).map(|Unreached { who, from, .. }| {
            format!(
                "{} sends requests from {from} but does not respond at its advertised address {}; \
                 correct its `advertise` setting",
                who.name, who.addr
            )
        }));
        warnings.extend(rejections.into_iter().map(|(_, reason)| reason));
        let has_new = warnings.iter().any(|warning| !self.warnings.contains(warning));
        self.warnings = warnings;
        if has_new && self.logged_at.is_none_or(|at| now.at >= at + LOG_INTERVAL) {
            self.logged_at = Some(now.at);
            self.warnings().for_each(|warning| log::warn!("{warning}"));
        }
    }

    /// Returns the reason why this peer is isolated although other peers evidently exist.
    pub(super) fn shut_out(&self) -> Option<String> {
        self.shut_out.clone()
    }

    /// Returns `true` if no peer was found in time and there is no evidence of any.
    pub(super) const fn is_first(&self) -> bool {
        self.is_first
    }

    /// Returns the current warnings.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.warnings.iter().cloned()
    }
}

/// Explains why this peer has no live members.
fn explain_isolation(node: &Node, now: Now, bound: SocketAddr) -> String {
    let own = node.config().addr;
    if !bound.ip().is_unspecified() && !net::is_local_ip(bound.ip()) {
        return format!(
            "this peer is bound to {bound}, which no local interface has any more; restart it, and \
             set `bind` to 0.0.0.0 or [::] if the host's addresses can change"
        );
    }
    let Some(Answered { by, from, to, .. }) = node.answered(now) else {
        let loop_hint = node.echoed(now).map_or_else(String::new, |from| {
            format!(
                "; packets sent to {from} come back to this peer, as from a load balancer: use \
                 peer addresses as seeds, or a DNS name that lists them all"
            )
        });
        return format!(
            "no seed answers: check that the seeds are running, their addresses are correct and no \
             firewall blocks UDP; a different key or cluster name shows in their warnings{loop_hint}"
        );
    };
    if *to != own {
        return format!(
            "{} responds and sees this peer at {to}, but cannot reach its advertised address \
             {own}; set `advertise` to an address and port that other peers can reach",
            by.name
        );
    }
    if *from != by.addr {
        return format!(
            "{} responds from {from} but not at its advertised address {}; correct its `advertise` \
             setting",
            by.name, by.addr
        );
    }
    format!("{} responds at {from} but does not admit this peer; see its warnings", by.name)
}

/// Returns the source of recent packets that were rejected before parsing, with a warning for each
/// cause.
fn rejections(node: &Node, now: Now) -> Vec<(SocketAddr, String)> {
    let has_keys = node.keys().is_some();
    let key = node.refused_key(now).map(|(from, key)| (from, describe_key_mismatch(key, has_keys)));
    let cluster = node.foreign_cluster(now).map(|from| {
        let own = &node.config().cluster;
        (from, format!("they belong to another cluster; this peer's cluster is \"{own}\""))
    });
    let version = node.other_version(now).map(|from| {
        let reason = "they use a protocol version that this peer does not support; all peers must run \
                   the same or adjacent versions of Weft";
        (from, reason.to_owned())
    });
    let to_warning = |(from, reason)| (from, format!("refused packets from {from}: {reason}"));
    key.into_iter().chain(cluster).chain(version).map(to_warning).collect()
}

fn describe_key_mismatch(key: Option<KeyId>, has_keys: bool) -> String {
    match (key, has_keys) {
        (None, _) => "they are unencrypted but this peer has a key; give the sender the key".into(),
        (Some(key), true) => {
            format!("they are encrypted with key {key}, which this peer does not accept")
        }
        (Some(key), false) => {
            format!("they are encrypted with key {key} but this peer has no key; give it that key")
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::event::{NodeConfig, Via};
    use weft_proto::id::{Boot, ClusterName, PeerName};
    use weft_proto::time::Wall;

    use super::*;

    #[test]
    fn seed_that_loops_back_to_this_peer_is_reported() {
        let [own, balancer] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let at = |seconds: u64| Now {
            at: Instant::from_nanos(seconds * 1_000_000_000),
            wall: Wall::from_micros(1),
        };
        let (cluster, name) = (ClusterName::new("test").unwrap(), PeerName::new("a").unwrap());
        let mut node = Node::new(NodeConfig::new(cluster, name, own, Boot(1)), at(1));
        node.set_seeds(at(1), vec![balancer]);
        let mut diagnostics = Diagnostics::default();
        diagnostics.set_seeds(&[balancer], own);
        let mut warnings = |node: &Node| {
            diagnostics.update(node, at(20), at(1).at, own, None);
            diagnostics.warnings().collect::<Vec<_>>().join("\n")
        };
        let text = "packets sent to 127.0.0.1:2 come back to this peer";
        assert!(!warnings(&node).contains(text), "a silent seed should not be reported as a loop");

        let mut packet = Vec::new();
        node.handle_timeout(at(1));
        node.poll_transmit(at(1), &mut packet).expect("the node should contact its seed");
        node.handle_datagram(at(1), balancer, Via::Unicast, &packet);
        assert!(warnings(&node).contains(text));
    }
}
