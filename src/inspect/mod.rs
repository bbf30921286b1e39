//! Diagnostic requests between peers, on which the dashboard and the diagnostic commands are built.
//!
//! Every peer answers these requests, whether or not it has an HTTP port. It sends nothing unless
//! it is asked. Requests use the mesh's encrypted packets, and reach the live members of one
//! region.
//!
//! # Examples
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! let inspector = mesh.inspector();
//! for member in mesh.members() {
//!     match inspector.summary(&member.name, false).await {
//!         Ok(summary) => println!("{}: {:?} ms stale", member.name, summary.staleness_ms),
//!         Err(error) => println!("{}: {error}", member.name),
//!     }
//! }
//! # Ok(()) }
//! ```

mod audit;
mod audit_driver;
mod canary;
mod clocks;
mod inspector;
mod links;
mod message;
mod recorder;
mod report;
mod service;
mod source;
mod summary;
#[cfg(test)]
mod tests;

#[cfg(all(test, feature = "planted"))]
pub(crate) use self::audit::parts as audit_parts;
pub use self::audit::{AuditOptions, AuditReport, Difference, InvalidAudit, NamespaceAudit};
pub use self::canary::{CANARY_TIMEOUT, Canary};
pub(crate) use self::clocks::compare_clocks;
pub use self::inspector::{Annotation, Inspector};
pub use self::links::{Links, PeerLink};
pub use self::message::InspectError;
pub use self::report::{
    CacheSummary, Counters, Event, HistorySample, LinkSummary, RoleSummary, Summary,
};
pub(crate) use self::service::Service;
pub(crate) use self::source::Source;
#[cfg(feature = "regions")]
pub(crate) use self::summary::broker_role;
pub use crate::key_trace::{
    TraceEvent, TraceLane, TracePosition, TraceRequest, TracedCopy, TracedRecord,
};
pub use crate::view::LASTING;
