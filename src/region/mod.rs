//! Gateways that link the meshes of different regions. Needs the feature `regions`.
//!
//! ```no_run
//! use weft::region::Gateway;
//!
//! # async fn example(link_key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
//! let mesh = weft::Mesh::builder("shop").region("eu").separate_regions().start().await?;
//! let gateway = Gateway::builder(&mesh).carry(["users"]).link("us", link_key);
//! let gateway = gateway.dial("us", "gateway.us.example:7990").start().await?;
//! # Ok(()) }
//! ```
//!
//! Run a [`Gateway`] on two peers of each region. Any peer can then use [`Regions`] to wait for a
//! write to arrive elsewhere, or to bound staleness across regions.

// An exporting gateway reads its region's record log through a watch with a cursor, and an
// importing gateway republishes those records in its own mesh. A cursor is valid at every peer of
// the region that issued it, so any gateway there can resume for any other. The importing region
// stores its cursors in a replicated namespace that its gateways share.
//
// | Module | Responsibility |
// | --- | --- |
// | `gateway` | `Gateway`: links, and election of the importer |
// | `channel` | Encrypted connection between two gateways |
// | `port` | A gateway's mailbox on a broker, and its pipes as streams |
// | `pipe` | Ordered byte stream between two mailboxes, without I/O |
// | `frame` | Link protocol frames |
// | `export` | Encodes the record log as frames |
// | `import` | Republishes received frames in the local mesh |
// | `shared_state` | State shared by the gateways of a region |
// | `routes` | Path-vector routing between regions |
// | `client` | `Regions`: requests from a peer to its gateways |
// | `operation` | `Wait`: waits for a write to reach other regions |
// | `progress` | Stages of a write, and the query that asks for them |
// | `key` | `FederatedKey`: keys with origin labels |
// | `freshness` | Cross-region freshness watermarks |
// | `values` | Export of replicated values |
// | `anti_entropy` | Anti-entropy between regions |
// | `residency` | Keeps values within the regions that their namespace names |
// | `gaps` | Replicated namespaces in which an import may have missed values |
// | `delayed` | Repeated invalidation for lagging database replicas |
// | `status` | Gateway status and metrics |
// | `simulated` | Entry points for the simulator |

mod anti_entropy;
mod bypass;
mod channel;
mod client;
mod delayed;
mod export;
mod first_link;
mod frame;
mod freshness;
mod gaps;
pub(crate) mod gateway;
mod immediate;
mod import;
mod key;
mod key_requests;
mod operation;
mod pipe;
mod port;
mod progress;
mod residency;
mod routes;
mod shared_state;
#[cfg(feature = "planted")]
pub(crate) mod simulated;
mod status;
mod values;

use std::collections::BTreeSet;

use weft_proto::id::{KeyHasher, Label};
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::VERSION_MAX;

#[cfg(all(test, feature = "planted"))]
pub(crate) use self::channel::wire_bytes;
pub(crate) use self::client::fuzz_gateway_request;
pub use self::client::{KnownRegion, RegionHorizon, Regions};
pub(crate) use self::frame::fuzz_frame;
pub use self::gateway::{Gateway, GatewayBuilder, GatewayError};
#[cfg(all(test, feature = "planted"))]
pub(crate) use self::import::{Importer, Neighbour};
pub use self::key::{FederatedKey, InvalidFederatedKey};
pub use self::operation::{Operation, OperationError, Wait};
#[cfg(feature = "planted")]
pub(crate) use self::pipe::{End, Message as PipeMessage, Pipe, PipeId, WINDOW_BYTES};
pub use self::progress::{InvalidStage, Progress, Stage};
pub use self::status::{GatewayStatus, RegionStatus};
use crate::replicated::{ReplicaTable, is_replicated};
use crate::watch::Cursor;

/// The greatest version of a replicated value that a gateway imports: the year 4199.
///
/// Later writes inherit a version, so one close to [`VERSION_MAX`] would leave no room for them.
/// The limit must not depend on a clock: one replica with a wrong clock raises the versions of all
/// healthy writers in its region, and the gateway's own clock may be wrong too.
const IMPORTED_VERSION_MAX: u64 = VERSION_MAX / 2;

/// The namespaces that a gateway forwards to and from other regions.
#[derive(Debug)]
pub(crate) struct CarriedNamespaces {
    /// The gateway's own region.
    local_region: Label,
    names: BTreeSet<String>,
    hasher: KeyHasher,
    /// [`IMPORTED_VERSION_MAX`], unless the simulator lowers it to inject a bug.
    pub(crate) version_max: u64,
}

impl CarriedNamespaces {
    pub(crate) const fn new(
        local_region: Label,
        names: BTreeSet<String>,
        hasher: KeyHasher,
    ) -> Self {
        Self { local_region, names, hasher, version_max: IMPORTED_VERSION_MAX }
    }

    fn contains(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Returns the carried namespaces that this peer replicates.
    fn replicated(&self, replicas: &ReplicaTable) -> Vec<&str> {
        self.names.iter().map(String::as_str).filter(|name| is_replicated(replicas, name)).collect()
    }

    /// Prefixes `cursor` with the fingerprint of the carried namespaces.
    ///
    /// A cursor is valid only for the same set of namespaces: a gateway that carried fewer has
    /// skipped the records of the others.
    fn tag_cursor(&self, cursor: &str) -> String {
        format!("{:x}.{cursor}", self.fingerprint())
    }

    /// Parses a [tagged cursor](Self::tag_cursor). Returns `None` if it is malformed or was issued
    /// for different namespaces.
    pub(crate) fn parse_cursor(&self, text: &str) -> Option<Cursor> {
        let (_, cursor) = text.split_once('.').filter(|_| self.is_own_cursor(text))?;
        cursor.parse().ok()
    }

    /// Returns `true` if a tagged cursor was issued for exactly these namespaces.
    fn is_own_cursor(&self, text: &str) -> bool {
        let fingerprint = text.split_once('.').map_or("", |(fingerprint, _)| fingerprint);
        u64::from_str_radix(fingerprint, 16) == Ok(self.fingerprint())
    }

    /// Returns a hash of the namespace names, which gateways compare to detect mismatches.
    fn fingerprint(&self) -> u64 {
        self.hasher.hash(self.all_names().join(" ").as_bytes()).0
    }

    fn all_names(&self) -> Vec<&str> {
        self.names.iter().map(String::as_str).collect()
    }
}

/// Returns `true` if records of this kind only invalidate entries, so that they can safely be
/// reordered or applied twice.
const fn is_invalidation(kind: RecordKind) -> bool {
    !matches!(kind, RecordKind::Lease | RecordKind::Message | RecordKind::Value | RecordKind::Push)
}

/// Returns `true` for replicated writes and pushed values.
const fn has_value(kind: RecordKind) -> bool {
    matches!(kind, RecordKind::Value | RecordKind::Push)
}
