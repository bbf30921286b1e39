//! JSON types of `GET /v1/members`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft::status::{Member, MemberState};

use super::broker::Broker;
use super::schema::SCHEMA;

/// The response to `GET /v1/members`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Members {
    pub(crate) schema: u32,
    /// Sorted by name.
    pub(crate) members: Vec<MemberRow>,
    /// The serving peer's broker, if the mesh runs over one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<Broker>,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct MemberRow {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) region: String,
    pub(crate) zone: String,
    /// The peer's generation, which increases with each restart.
    pub(crate) boot: u64,
    /// `alive`, `suspect`, `down` or `left`.
    pub(crate) state: String,
    /// Whether this member is the responding peer.
    #[serde(rename = "self")]
    pub(crate) is_self: bool,
    /// The smoothed round-trip time, or 0 before the first measurement.
    pub(crate) round_trip_us: u64,
    /// The member metadata that the peer publishes in the directory. `weft.replicated` lists the
    /// namespaces that it replicates, separated by spaces. `weft.commit` is the commit that an
    /// agent was built from.
    pub(crate) facts: BTreeMap<String, String>,
}

impl From<Vec<Member>> for Members {
    fn from(mut members: Vec<Member>) -> Self {
        members.sort_by(|a, b| (&a.name, a.boot).cmp(&(&b.name, b.boot)));
        let members = members.into_iter().map(|member| MemberRow {
            name: member.name,
            addr: member.addr,
            region: member.region,
            zone: member.zone,
            boot: member.boot,
            state: state_label(member.state).to_owned(),
            is_self: member.is_self,
            round_trip_us: member.round_trip_us,
            facts: member.facts,
        });
        Self { schema: SCHEMA, members: members.collect(), broker: None }
    }
}

const fn state_label(state: MemberState) -> &'static str {
    match state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Left => "left",
        _ => "unknown",
    }
}
