//! Diagnoses why peers fail to discover each other, and reports it as status and log warnings.
//!
//! Typical causes are mismatched keys and wrong advertised addresses. The evidence is packets that
//! cannot be decrypted, and refusals of them. Anyone can send those, so these warnings are only
//! hints and their logging is rate-limited.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_proto::key::KeyId;
use weft_proto::member::{Answered, MemberState, Unreached};
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use super::search::Search;
use super::silence;
use crate::finding::code;
use crate::log;
use crate::view::{Finding, Severity};

/// The time within which a running seed is expected to respond.
const SEED_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between logged warnings, so that packets from many addresses cannot flood the
/// log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a peer must keep responding to count as refusing this one. Admission takes a few round
/// trips after the first response.
const ADMISSION_TIME: Duration = Duration::from_secs(3);

/// How a peer is attached to the network.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Attachment {
    Udp {
        bound: SocketAddr,
        /// Whether the multicast group is joined only on loopback.
        has_local_multicast: bool,
        /// Returns whether an interface of the host has an address.
        is_local_ip: fn(IpAddr) -> bool,
    },
    Broker {
        is_connected: bool,
        /// When a packet last arrived from another peer.
        heard_at: Option<Instant>,
    },
}

/// The likely causes of discovery failures, as observed by this peer.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    /// Whether the peer keeps emptying its caches, because it has not joined.
    pub(super) is_clearing: bool,
    findings: Vec<Finding>,
    /// The findings at the time of the last warning.
    logged: Vec<Finding>,
    shut_out: Option<String>,
    is_first: bool,
    /// Whether the broker may have peers that this one has not met.
    pub(super) may_have_strangers: bool,
    /// Since when this peer has heard others through its broker without ever joining them.
    hearing_since: Option<Instant>,
    responses: Responses,
    updated_at: Instant,
    logged_at: Option<Instant>,
}

/// Tells the responses to hellos that show a refusal from those that precede an admission.
#[derive(Debug, Default)]
struct Responses {
    latest: Option<Answered>,
    /// When the first and the latest response were seen since this peer last had a live member.
    futile: Option<(Instant, Instant)>,
    had_members: bool,
}

impl Responses {
    /// Returns the latest response, if it shows that a running peer does not admit this one.
    fn refusal<'a>(&mut self, node: &'a Node, now: Now, is_first: bool) -> Option<&'a Answered> {
        let response = last_response(node, now);
        if response != self.latest.as_ref() {
            self.latest = response.cloned();
            self.futile = response.map(|_| (self.futile.map_or(now.at, |(at, _)| at), now.at));
        }
        if node.live_members() > 0 {
            (self.futile, self.had_members) = (None, true);
        }
        let (first, latest) = self.futile?;
        // Any response keeps a starting peer from taking itself for the first.
        let is_starting = !self.had_members && !is_first;
        response.filter(|Answered { by, from, to, .. }| {
            let is_misaddressed = *to != node.config().addr || *from != by.addr;
            is_starting || is_misaddressed || latest >= first + ADMISSION_TIME
        })
    }
}

impl Diagnostics {
    /// Returns when to update even if nothing happens: when the seed timeout expires, and then
    /// periodically while this peer is rejected, to notice when the rejections stop.
    pub(super) fn deadline(&self, started_at: Instant) -> Option<Instant> {
        let at = started_at + SEED_TIMEOUT;
        let recheck = self.shut_out.is_some().then(|| self.updated_at + SEED_TIMEOUT);
        if self.updated_at < at { Some(at) } else { recheck }
    }

    /// Recomputes the findings, and logs them if any is new.
    pub(super) fn update(
        &mut self,
        node: &Node,
        search: &Search,
        now: Now,
        started_at: Instant,
        attachment: Attachment,
    ) {
        self.updated_at = now.at;
        let timed_out = now.at >= started_at + SEED_TIMEOUT;
        let is_alone = node.live_members() == 0;
        let (rejections, seeds) = (rejections(node, now), search.others(node));
        // Only peers of this cluster use its channels, and each sends a hello every few seconds.
        let is_recent = |at| now.at < at + SEED_TIMEOUT / 2;
        let hears_others = !node.joined()
            && matches!(attachment, Attachment::Broker { heard_at: Some(at), .. } if is_recent(at));
        self.hearing_since = hears_others.then(|| self.hearing_since.unwrap_or(now.at));
        let is_unadmitted = self.hearing_since.is_some_and(|at| now.at >= at + SEED_TIMEOUT);
        let refusal = self.responses.refusal(node, now, self.is_first);
        let has_response =
            refusal.is_some() || hears_others && !self.is_first && rejections.is_empty();
        // Arbitrary senders may use any key, but seeds are expected to belong to this mesh. If a
        // seed's packets are rejected, this peer is not the first member.
        self.shut_out = if !is_alone {
            None
        } else if has_response {
            Some(explain_isolation(node, search, now, attachment, refusal).to_string())
        } else {
            let by_seed = rejections.iter().find(|(from, _)| seeds.contains(from));
            by_seed.map(|(_, finding)| finding.to_string())
        };
        let is_cut_off = matches!(attachment, Attachment::Broker { is_connected: false, .. });
        self.may_have_strangers = is_cut_off || hears_others;
        // A peer without its broker cannot become the first, but stays ready if it was.
        let can_tell = !is_cut_off || self.is_first;
        self.is_first = is_alone && timed_out && self.shut_out.is_none() && can_tell;
        let mut findings = Vec::new();
        // After a scale-down, DNS lists the departed peers for a while.
        let is_last_seed = || {
            let mut others = node.members().filter(|(it, _)| it.name != node.config().name);
            node.joined()
                && search.resolved.has_fleet_name
                && search.is_seed(node, now)
                && others.all(|(_, state)| state == MemberState::Left)
        };
        let has_seeds = is_alone && (self.is_clearing || !seeds.is_empty() && !is_last_seed());
        if is_alone && timed_out && (has_response || is_unadmitted || has_seeds) {
            let severity = if self.is_first { Severity::Warning } else { Severity::Critical };
            let mut finding = explain_isolation(node, search, now, attachment, refusal);
            if self.is_clearing {
                finding.message += ", so any cached values last under a second";
            }
            findings.push(Finding { severity, ..finding });
        }
        if let Attachment::Udp { bound, has_local_multicast: true, .. } = attachment
            && !bound.ip().is_loopback()
        {
            findings.push(Finding::new(
                code::MULTICAST,
                Severity::Info,
                "multicast reaches no other host: the group is joined only on loopback",
                "it will be joined on another interface as soon as a multicast-capable one is up",
            ));
        }
        findings.extend(node.unreached(now).map(|Unreached { who, from, .. }| {
            let message = format!(
                "{} sends requests from {from} but does not respond at its advertised address {}",
                who.name, who.addr
            );
            let remedy = "correct its `advertise` setting";
            Finding::new(code::ADVERTISED_UNREACHABLE, Severity::Warning, message, remedy)
                .about(who.name.as_str())
        }));
        // Another application that searches this host's ports sends a single packet.
        let [key, cluster, _] = node.rejections_continue(now);
        let is_lasting = |(from, finding): &(SocketAddr, Finding)| {
            let is_series = match &*finding.code {
                code::KEY_MISMATCH => key,
                code::CLUSTER_MISMATCH => cluster,
                _ => true,
            };
            is_series
                || seeds.contains(from)
                || self.findings.iter().any(|it| it.code == finding.code)
        };
        findings.extend(rejections.into_iter().filter(is_lasting).map(|(_, finding)| finding));
        self.logged.retain(|finding| findings.contains(finding));
        let has_new = findings.iter().any(|finding| !self.logged.contains(finding));
        self.findings = findings;
        if has_new && self.logged_at.is_none_or(|at| now.at >= at + LOG_INTERVAL) {
            (self.logged, self.logged_at) = (self.findings.clone(), Some(now.at));
            self.findings().map(Finding::warning).for_each(|warning| log::warn!("{warning}"));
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

    pub(super) fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter()
    }
}

/// Explains why this peer has no live members.
fn explain_isolation(
    node: &Node,
    search: &Search,
    now: Now,
    attachment: Attachment,
    refusal: Option<&Answered>,
) -> Finding {
    let Attachment::Udp { bound, is_local_ip, .. } = attachment else {
        return isolated(
            "other peers use the broker but have not admitted this one",
            "check that all have the same key, and that a round trip through the broker takes \
             under a second",
        );
    };
    let own = node.config().addr;
    if !bound.ip().is_unspecified() && !is_local_ip(bound.ip()) {
        return isolated(
            format!("this peer is bound to {bound}, which no local interface has any more"),
            "restart it, and set `bind` to 0.0.0.0 or [::] if the host's addresses can change",
        );
    }
    let Some(Answered { by, from, to, .. }) = refusal else {
        let [cause, remedy] = silence::explain(search, node, now, bound);
        return isolated(cause, remedy);
    };
    if *to != own {
        return isolated(
            format!(
                "{} responds and sees this peer at {to}, but cannot reach its advertised address \
                 {own}",
                by.name
            ),
            "set `advertise` to an address and port that other peers can reach",
        );
    }
    if *from != by.addr {
        return isolated(
            format!(
                "{} responds from {from} but not at its advertised address {}",
                by.name, by.addr
            ),
            "correct its `advertise` setting",
        );
    }
    isolated(
        format!("{} responds at {from} but does not admit this peer", by.name),
        "see its warnings",
    )
}

fn isolated(message: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding::new(code::ISOLATED, Severity::Critical, message, remedy)
}

/// Returns the source of recent packets that were rejected before parsing, with a finding for each
/// cause. Any host can send such packets, so they do not affect this peer's health.
fn rejections(node: &Node, now: Now) -> Vec<(SocketAddr, Finding)> {
    let refused = |code, from, reason: &str, remedy: &str| {
        let message = format!("refused packets from {from}: {reason}");
        (from, Finding::new(code, Severity::Info, message, remedy))
    };
    let key = node.refused_key(now).map(|(from, key)| {
        let (reason, remedy) = describe_key_mismatch(key, node.keys().is_some());
        refused(code::KEY_MISMATCH, from, &reason, remedy)
    });
    let cluster = node.foreign_cluster(now).map(|from| {
        let own = &node.config().cluster;
        let reason = format!("they belong to another cluster; this peer's cluster is \"{own}\"");
        refused(
            code::CLUSTER_MISMATCH,
            from,
            &reason,
            "correct the sender's cluster name or its seeds",
        )
    });
    let version = node.other_version(now).map(|from| {
        let reason = "they use a protocol version that this peer does not support";
        let remedy = "all peers must run the same or adjacent versions of Weft";
        refused(code::PROTOCOL_MISMATCH, from, reason, remedy)
    });
    key.into_iter().chain(cluster).chain(version).collect()
}

/// Returns the reason and the remedy.
fn describe_key_mismatch(key: Option<KeyId>, has_keys: bool) -> (String, &'static str) {
    match (key, has_keys) {
        (None, _) => {
            ("they are unencrypted but this peer has a key".into(), "give the sender the key")
        }
        (Some(key), true) => (
            format!("they are encrypted with key {key}, which this peer does not accept"),
            "give both peers the same key file",
        ),
        (Some(key), false) => (
            format!("they are encrypted with key {key} but this peer has no key"),
            "give it that key",
        ),
    }
}

/// Returns the latest response to a hello, unless it admitted this peer and its sender has left.
fn last_response(node: &Node, now: Now) -> Option<&Answered> {
    node.answered(now).filter(|Answered { by, .. }| {
        let mut left = node.members().filter(|(_, state)| *state == MemberState::Left);
        !node.joined() || !left.any(|(it, _)| (&it.name, it.boot) == (&by.name, by.boot))
    })
}

#[cfg(test)]
mod tests {
    use weft_proto::event::{NodeConfig, Via};
    use weft_proto::id::{Boot, ClusterName, PeerName};
    use weft_proto::time::Wall;

    use super::*;
    use crate::seeds::{SeedAddr, Seeds};

    #[test]
    fn peer_that_hears_others_through_its_broker_is_not_the_first() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let now = |seconds| Now { at: at(seconds), wall: Wall::from_micros(1) };
        let (cluster, name) = (ClusterName::new("test").unwrap(), PeerName::new("a").unwrap());
        let config = NodeConfig::new(cluster, name, ([127, 0, 0, 1], 1).into(), Boot(1));
        let (node, mut diagnostics) = (Node::new(config, now(1)), Diagnostics::default());
        for (time, heard_at, expected) in [
            (12, 11, (false, Some(Severity::Critical))),
            (20, 11, (true, None)),
            (30, 30, (true, None)),
            (40, 39, (true, Some(Severity::Warning))),
        ] {
            let broker = Attachment::Broker { is_connected: true, heard_at: Some(at(heard_at)) };
            diagnostics.update(&node, &Search::default(), now(time), at(1), broker);
            let severity = diagnostics.findings().next().map(|finding| finding.severity);
            assert_eq!((diagnostics.is_first(), severity), expected, "at {time} s");
        }
    }

    #[test]
    fn seed_that_loops_back_to_this_peer_is_reported() {
        let [own, balancer] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let at = |seconds: u64| Now {
            at: Instant::from_nanos(seconds * 1_000_000_000),
            wall: Wall::from_micros(1),
        };
        let (cluster, name) = (ClusterName::new("test").unwrap(), PeerName::new("a").unwrap());
        let mut node = Node::new(NodeConfig::new(cluster, name, own, Boot(1)), at(1));
        let (mut diagnostics, mut search) = (Diagnostics::default(), Search::default());
        let seeds = Seeds { addrs: vec![SeedAddr::exact(balancer)], ..Seeds::default() };
        search.set_seeds(seeds, |_| false, at(1));
        search.update(&mut node, at(1));
        let mut warnings = |node: &Node| {
            let attachment =
                Attachment::Udp { bound: own, has_local_multicast: false, is_local_ip: |_| true };
            diagnostics.update(node, &search, at(20), at(1).at, attachment);
            diagnostics.findings().map(Finding::warning).collect::<Vec<_>>().join("\n")
        };
        let text = "packets sent to 127.0.0.1:2 come back to this peer";
        assert!(!warnings(&node).contains(text), "a silent seed should not be reported as a loop");

        let mut packet = Vec::new();
        node.handle_timeout(at(1));
        node.poll_transmit(at(1), &mut packet).expect("the node should contact its seed");
        node.handle_datagram(at(1), balancer, Via::Unicast, &packet);
        assert!(warnings(&node).contains(text));

        let bound = SocketAddr::from(([0, 0, 0, 0], balancer.port()));
        let itself = Attachment::Udp { bound, has_local_multicast: false, is_local_ip: |_| true };
        let finding = explain_isolation(&node, &search, at(20), itself, None);
        assert!(!finding.to_string().contains(text));
    }
}
