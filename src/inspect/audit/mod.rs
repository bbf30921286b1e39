//! Audits, which compare digests of the peers' copies to find values that should not differ.
//!
//! The `auditor` has no I/O, so that the simulator can run it. `serve` connects the
//! `responder` to the RPC `weft.audit`. `docs/decisions/operations.md` explains the design.

mod auditor;
mod exchange;
mod message;
mod options;
mod plan;
mod report;
mod responder;
mod scan;
mod serve;
mod suspect;

pub(super) use self::auditor::{Auditor, Step};
pub(super) use self::message::Request;
pub use self::options::{AuditOptions, InvalidAudit};
pub use self::report::{AuditReport, Difference, NamespaceAudit};
pub(super) use self::serve::{READ_TIMEOUT, answer};

/// The responder, which the simulator's tests call directly and inject bugs into.
#[cfg(all(test, feature = "planted"))]
pub(crate) mod parts {
    pub(crate) use super::message::{Failure, Key, Position, Reply, Request};
    pub(crate) use super::responder::respond;
}
