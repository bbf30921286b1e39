//! Audits, which compare digests of the peers' copies to find values that should not differ.
//!
//! The `auditor` has no I/O, so that the simulator can run it. `driver` connects it and the
//! `responder` to the RPC `weft.audit`. Decision 069 in `docs/decisions` explains the design.

mod auditor;
mod driver;
mod exchange;
mod message;
mod options;
mod plan;
mod report;
mod responder;
mod scan;
mod suspect;

pub(super) use self::driver::answer;
pub use self::options::{AuditOptions, InvalidAudit};
pub use self::report::{AuditReport, Difference, NamespaceAudit};

/// The parts that the simulator's tests connect to a simulated network.
#[cfg(all(test, feature = "planted"))]
pub(crate) mod parts {
    pub(crate) use super::auditor::{Auditor, Step};
    pub(crate) use super::message::{Failure, Key, Position, Reply, Request};
    pub(crate) use super::responder::respond;
}
