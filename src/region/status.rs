//! Gateway status and metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use crate::region_traffic::RegionTraffic;
use crate::types::Figure;
use crate::view::BrokerStatus;

/// The state of a gateway's link to one remote region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegionStatus {
    /// The name of the remote region.
    pub region: String,
    /// The number of open connections to that region's gateways.
    pub connections: usize,
    /// Whether this gateway currently imports from that region.
    pub imports: bool,
    /// Whether importing from that region is [paused](crate::region::Regions::pause).
    pub is_paused: bool,
    /// The replication lag: every record published in that region at least this long ago has been
    /// republished here.
    ///
    /// The lag grows while no gateway imports. `None` if another gateway imports, or if the lag is
    /// not known yet.
    pub age: Option<Duration>,
    /// Whether a remote gateway carries a different set of namespaces than this one.
    ///
    /// A namespace that only one of the two carries is not forwarded.
    pub carries_others: bool,
    /// Why the link is not connected, if this gateway dials or uses a broker for it.
    pub trouble: Option<String>,
    /// The records that this gateway has sent to that region and received from it.
    pub traffic: RegionTraffic,
}

/// A gateway's counters since it started, and the state of its links.
///
/// Returned by [`Gateway::status`](crate::Gateway::status).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GatewayStatus {
    /// The number of records sent to other regions, counted once per destination.
    pub exported: u64,
    /// The number of records from other regions that were republished here.
    pub imported: u64,
    /// The number of times namespaces were flushed because remote records were missing.
    pub cleared: u64,
    /// One entry for each linked region.
    pub regions: Vec<RegionStatus>,
    /// The names of live gateways in this region that carry a different set of namespaces.
    ///
    /// Any entry indicates a misconfiguration: all gateways must carry the same namespaces.
    pub unlike: Vec<String>,
    /// The state of the connection to the links' [broker](crate::region::GatewayBuilder::broker), if any.
    pub broker: Option<BrokerStatus>,
}

/// The live counters behind [`GatewayStatus`].
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) exported: AtomicU64,
    pub(super) imported: AtomicU64,
    pub(super) cleared: AtomicU64,
}

impl GatewayStatus {
    pub(super) fn metrics(&self) -> Vec<Figure> {
        let Self { exported, imported, cleared, regions, unlike: _, broker: _ } = self;
        let disconnected = regions.iter().filter(|region| region.connections == 0).count();
        let mut metrics = vec![
            ("weft_gateway_exported_total", *exported, "Records sent to other regions."),
            ("weft_gateway_imported_total", *imported, "Records imported from other regions."),
            (
                "weft_gateway_cleared_total",
                *cleared,
                "Flushes caused by missing records from other regions.",
            ),
            (
                "weft_gateway_links_cut",
                disconnected as u64,
                "Linked regions to which this gateway has no connection.",
            ),
        ];
        if let Some(age) = regions.iter().filter_map(|region| region.age).max() {
            let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            metrics.push((
                "weft_gateway_behind_milliseconds",
                age,
                "Upper bound on the replication lag of the region that is furthest behind.",
            ));
        }
        metrics
    }
}
