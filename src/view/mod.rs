//! Read-only snapshots of a peer's state: members, status and metrics.
//!
//! These types are plain data. The event loop in `run` builds them and `mesh` exposes them.

mod broker;
mod coherence;
mod horizon;
mod metrics;
mod operations;
mod paths;
mod status;

pub use self::broker::BrokerStatus;
pub use self::horizon::{HorizonPolicy, HorizonStatus};
pub use self::metrics::{Family, MetricKind, Metrics, ReplicatedMetrics, Sample, Traffic};
pub use self::operations::{HealthRules, InvalidHealthRules, OperationStats};
pub(crate) use self::paths::{MemberPath, Paths};
pub(crate) use self::status::View;
pub use self::status::{
    Flushes, Member, MemberState, MulticastStatus, SocketStatus, Status, StreamState, StreamStatus,
};
pub use crate::finding::{Finding, Health, LASTING, Severity};
