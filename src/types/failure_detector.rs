//! Failure-detector profiles: how quickly a peer declares an unresponsive member down.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use weft_proto::member::MemberConfig;

/// The timings of the failure detector, chosen for the latency of the network.
///
/// A faster profile shortens the time for which a crashed peer holds back the
/// [horizon](crate::Mesh::horizon) and acknowledgements. A slower one tolerates more latency and
/// longer pauses before it declares a running peer down.
///
/// | Profile | Round trips up to | Probe interval | Time to refute a suspicion |
/// | --- | --- | --- | --- |
/// | `Local` | 10 ms | 200 ms | 0.75 to 1.5 s |
/// | `Lan` | 100 ms | 500 ms | 1.5 to 3 s |
/// | `Wan` | 500 ms | 2 s | 6 to 12 s |
///
/// Peers with different profiles can share a mesh. A verdict spreads to all members, so the fastest
/// profile in the mesh decides when a peer is down.
#[doc(alias("heartbeat", "swim"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureDetector {
    /// For peers on one host or in one rack.
    Local,
    /// For peers in one data centre, or in the zones of one region.
    #[default]
    Lan,
    /// For a mesh that spans continents, or peers that pause for several seconds.
    Wan,
}

impl FailureDetector {
    /// The values that [`MeshBuilder::probe_interval`](crate::MeshBuilder::probe_interval) accepts.
    // Below the range, scheduling delays alone fail probes. Above it, a crashed peer holds back the
    // horizon for minutes.
    pub const PROBE_INTERVALS: RangeInclusive<Duration> =
        Duration::from_millis(100)..=Duration::from_secs(10);

    /// Returns the membership settings of this profile, optionally with another probe interval.
    pub(crate) fn member_config(self, probe_interval: Option<Duration>) -> MemberConfig {
        let config = match self {
            Self::Local => MemberConfig::local(),
            Self::Lan => MemberConfig::lan(),
            Self::Wan => MemberConfig::wan(),
        };
        match probe_interval {
            Some(interval) => config.with_probe_period(interval),
            None => config,
        }
    }
}

/// Writes `local`, `lan` or `wan`.
impl fmt::Display for FailureDetector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Local => "local",
            Self::Lan => "lan",
            Self::Wan => "wan",
        })
    }
}
