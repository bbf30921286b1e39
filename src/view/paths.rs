//! The state of the network paths to other members, which `weft.links` reports.

use std::time::Duration;

/// The part of a [`View`](super::View) that only diagnostic requests read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths {
    /// One entry for each of the view's members, in the same order.
    pub(crate) members: Vec<MemberPath>,
    /// Members whose join requests keep arriving from their advertised address, but that never
    /// react to the replies.
    pub(crate) not_receiving: Vec<String>,
    /// The codes of the kinds of refused packet that do not keep arriving.
    pub(crate) ceased: Vec<&'static str>,
    /// The `built_at` of the latest view in which the count of kernel drops rose.
    pub(crate) dropped_at: Option<u64>,
}

/// The path to one member. The options are `None` unless the member is live.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemberPath {
    pub(crate) packet_bytes: Option<u64>,
    /// The age of its latest unicast packet when the view was built.
    pub(crate) heard: Option<Duration>,
    /// Whether it receives this peer's multicast packets, if that is known.
    pub(crate) multicast: Option<bool>,
    /// Whether it is down and the horizon no longer waits for it.
    pub(crate) is_forgotten: bool,
}
