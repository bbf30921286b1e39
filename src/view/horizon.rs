//! Status and policy types for the horizon, a peer's freshness watermark.

use std::time::Duration;

/// Controls whether the horizon waits for a peer that has been declared down.
///
/// The horizon is the time up to which this peer has applied every record issued in the mesh. A
/// peer that is down may be alive and writing behind a partition, so the policy chooses between
/// cache availability and a staleness bound that holds during partitions. Set it with
/// [`MeshBuilder::horizon_policy`](crate::MeshBuilder::horizon_policy).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "lowercase"))]
#[non_exhaustive]
pub enum HorizonPolicy {
    /// Excludes the peer after a [grace period](crate::MeshBuilder::horizon_grace). The staleness
    /// bound then covers only reachable peers. This is the default.
    #[default]
    Available,
    /// Stops the horizon until the peer returns, restarts under the same name or is removed with
    /// [`Mesh::forget`](crate::Mesh::forget). Meanwhile, reads with a staleness bound miss unless
    /// the value was loaded within that bound.
    Strict,
}

impl HorizonPolicy {
    /// Returns the policy's name as written in configuration: `available` or `strict`.
    #[doc(alias = "as_str")]
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Strict => "strict",
        }
    }
}

/// The state of the horizon: the freshness watermark that bounds how stale this peer's caches are.
///
/// Returned by [`Mesh::horizon`](crate::Mesh::horizon). See `docs/consistency.md` for the
/// guarantee and its limits.
#[doc(alias = "watermark")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct HorizonStatus {
    /// The age of the horizon. This peer has applied every record that members issued longer ago
    /// than this. `None` until a horizon is established, for example before the peer has joined.
    pub age: Option<Duration>,
    /// How the horizon treats peers that are down.
    pub policy: HorizonPolicy,
    /// Whether the horizon excludes unreachable peers. If so, the bound does not cover their
    /// writes.
    pub among_reachable: bool,
    /// The name of the peer whose stream delays the horizon most, or `None` if no other peer does.
    pub held_back_by: Option<String>,
}
