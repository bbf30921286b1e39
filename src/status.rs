//! The health, members and metrics of one peer.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! use weft::status::Health;
//!
//! let report = mesh.health();
//! for finding in &report.findings {
//!     eprintln!("{finding}");
//! }
//! assert_eq!(report.status, Health::Healthy);
//! # Ok(()) }
//! ```
//!
//! [`Mesh::status`](crate::Mesh::status) and [`Mesh::metrics`](crate::Mesh::metrics) have the
//! details. To ask other peers, use [`inspect`](crate::inspect).

pub use weft_proto::time::Times;

#[doc(hidden)]
pub use crate::finding::code;
pub use crate::region_traffic::RegionTraffic;
#[doc(hidden)]
pub mod sources {
    pub use crate::sources::*;
}
pub use crate::types::Figure;
pub use crate::view::{
    BrokerStatus, Family, Finding, Flushes, Health, HealthRules, HorizonStatus, InvalidHealthRules,
    Member, MemberState, MetricKind, Metrics, MulticastStatus, OperationStats, ReplicatedMetrics,
    Sample, Severity, SocketStatus, Status, StreamState, StreamStatus, Traffic,
};
