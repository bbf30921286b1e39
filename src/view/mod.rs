//! What the loop tells the rest of the process: members, status, metrics.
//!
//! Plain data, made by `run` and read through `mesh`. Nothing here acts.

mod horizon;
mod metrics;
mod operations;
mod status;

pub use self::horizon::{HorizonPolicy, HorizonStatus};
pub use self::metrics::{Family, MetricKind, Metrics, ReplicatedMetrics, Sample, Traffic};
pub use self::operations::{HealthRules, OperationStats};
pub(crate) use self::status::View;
pub use self::status::{
    Flushes, Member, MemberState, MulticastStatus, SocketStatus, Status, StreamState, StreamStatus,
};
