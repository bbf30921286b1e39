//! Answers `weft.links`: a peer's wall clock, its findings and its view of other members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_proto::id::PeerName;

use super::message::{Method, encode_request, encode_response};
use super::recorder::millis;
use super::source::Source;
use super::summary;
use crate::rpc::{self, DECLINED};
use crate::tree::CollectTree as _;
use crate::view::{Finding, Member, MemberPath, MemberState, View};

/// The number of links in a report, which keeps it below the 1 MiB limit of a response.
const LINKS_MAX: usize = 2_048;

/// The number of links that a selective report adds because multicast does not reach them.
const MULTICAST_FAULTS_MAX: usize = 16;

/// One peer's view of the network, returned by [`Inspector::links`](super::Inspector::links).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Links {
    /// The version of Weft that the peer runs.
    pub version: String,
    /// Its wall clock when it answered, in microseconds since the Unix epoch.
    pub wall_us: u64,
    /// Its links to other members, sorted by name. At most 2,048, with live members preferred.
    pub links: Vec<PeerLink>,
    /// Members whose join requests keep arriving from their advertised address, but that never
    /// react to the replies. The peer's packets probably do not reach them.
    pub not_receiving: Vec<String>,
    /// The codes of its findings about refused packets, if those were stray or have stopped.
    pub ceased: Vec<String>,
    /// The size of its socket's receive buffer, in bytes.
    pub recv_buffer_bytes: u64,
    /// The number of datagrams that the kernel has dropped at a full receive buffer.
    pub kernel_drops: u64,
    /// The time since that number last rose, in milliseconds.
    pub kernel_drops_age_ms: Option<u64>,
    /// The findings of its [`Summary`](super::Summary).
    pub findings: Vec<Finding>,
}

/// One peer's view of another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PeerLink {
    /// The member's name.
    pub name: String,
    /// Its advertised address.
    pub addr: String,
    /// `alive`, `suspect`, `down` or `left`.
    pub state: String,
    /// Whether it is down and has been [forgotten](crate::Mesh::forget).
    pub forgotten: bool,
    /// The smoothed round-trip time in microseconds, if it has been measured.
    pub round_trip_us: Option<u64>,
    /// The largest UDP payload that is sent to it, in bytes, while it is live.
    pub packet_bytes: Option<u64>,
    /// Whether it receives the peer's multicast packets. `None` if the peer sends none, or the
    /// member is not live or has not had time to confirm them.
    pub multicast: Option<bool>,
    /// The time since its latest unicast packet arrived in milliseconds, while it is live.
    pub heard_ms: Option<u64>,
    /// The sequence number up to which the peer has applied its stream.
    pub applied: u64,
    /// The highest sequence number of its stream that the peer knows of.
    pub head: u64,
    /// The number of its records that the peer knows of but has not applied.
    pub missing: u64,
}

impl PeerLink {
    /// Returns `true` if the member is alive or suspect.
    #[must_use]
    pub fn is_live(&self) -> bool {
        matches!(self.state.as_str(), "alive" | "suspect")
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Request {
    /// Limits the report to these members, and a few that multicast does not reach. Full reports
    /// from every peer would grow with the square of the mesh.
    pub(super) only: Option<BTreeSet<String>>,
    /// Makes the receiver forward the request to this member.
    pub(super) forward_to: Option<String>,
}

/// Returns the encoded response, which for a forwarded request is that of the other member.
pub(super) async fn answer(source: &Source, mut request: Request) -> Vec<u8> {
    // Taking the target limits forwarding to one hop.
    let Some(target) = request.forward_to.take() else {
        return encode_response(&build(source, &request).await);
    };
    let (Some(_), Ok(target)) = (&source.shared, PeerName::new(&target)) else {
        return DECLINED.to_vec();
    };
    let (mailbox, name) = (source.registry.mailbox(), Method::Links.name());
    let response = rpc::call(mailbox, target.id(), name, encode_request(&request)).await;
    response.unwrap_or_else(|| DECLINED.to_vec())
}

async fn build(source: &Source, request: &Request) -> Links {
    // This also replaces an old view.
    let summary = summary::answer(source, summary::Request::default()).await;
    let view = source.view().unwrap_or_default();
    let age = |at: u64| Duration::from_nanos(source.runtime().monotonic_nanos().saturating_sub(at));
    let wall = source.runtime().wall();
    let is_reported = |code: &str| summary.findings.iter().any(|finding| finding.code == code);
    Links {
        version: summary.version,
        wall_us: u64::try_from(wall.as_micros()).unwrap_or(u64::MAX),
        links: links(&view, age(view.built_at), request.only.as_ref()),
        not_receiving: view.paths.not_receiving.clone(),
        ceased: view
            .paths
            .ceased
            .iter()
            .filter(|code| is_reported(code))
            .map(ToString::to_string)
            .collect(),
        recv_buffer_bytes: view.status.socket.recv_buffer_granted,
        kernel_drops: view.metrics.kernel_drops,
        kernel_drops_age_ms: view.paths.dropped_at.map(|at| millis(age(at))),
        findings: summary.findings,
    }
}

fn links(view: &View, view_age: Duration, only: Option<&BTreeSet<String>>) -> Vec<PeerLink> {
    let others = view.members.iter().zip(&view.paths.members).filter(|(member, _)| !member.is_self);
    let (mut selected, rest): (Vec<_>, Vec<_>) =
        others.partition(|(member, _)| only.is_none_or(|only| only.contains(&member.name)));
    let without_multicast = rest.into_iter().filter(|(_, path)| path.multicast == Some(false));
    selected.extend(without_multicast.take(MULTICAST_FAULTS_MAX));
    selected.sort_by_key(|(member, _)| !member.state.is_live());
    selected.truncate(LINKS_MAX);
    selected.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));

    let streams = view.status.streams.iter();
    let streams: BTreeMap<_, _> =
        streams.map(|stream| ((stream.peer.as_str(), stream.boot), stream)).collect_tree();
    let link = |(member, path): (&Member, &MemberPath)| {
        let stream = streams.get(&(member.name.as_str(), member.boot));
        let state = match member.state {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "left",
        };
        PeerLink {
            name: member.name.clone(),
            addr: member.addr.to_string(),
            state: state.to_owned(),
            forgotten: path.is_forgotten,
            round_trip_us: (member.round_trip_us > 0).then_some(member.round_trip_us),
            packet_bytes: path.packet_bytes,
            multicast: path.multicast,
            heard_ms: path.heard.map(|heard| millis(heard + view_age)),
            applied: stream.map_or(0, |stream| stream.applied),
            head: stream.map_or(0, |stream| stream.head),
            missing: stream.map_or(0, |stream| stream.missing),
        }
    };
    selected.into_iter().map(link).collect()
}
