//! Names that releases exported from the crate root. They are documented in their topic modules.

pub use weft_cache::{DynamicTtl, Entry, HotTtl, InvalidPattern, Removal, RemovalCause, Version};
pub use weft_proto::clock::vector::{ParseClockError, VectorClock};
pub use weft_proto::time::Times;
pub use weft_proto::wire::note::Priority;

pub use crate::cache::{
    BeginGroupWrite, BeginWrite, CoherenceState, Description, Explanation, GroupWrite, Loaded,
    Plan, ReplicationStrategy, Reservation, Reservations, RestoreError, Restored, Scan, Stale,
    Transaction, TransactionError, Unconfirmed, Versioned, WeakCache, WriteFacts, Written,
};
#[expect(deprecated, reason = "re-exports the deprecated names")]
pub use crate::compat::{
    BootTime, Held, HeldBuilder, HeldError, HeldFigures, HeldMaps, HeldMeta, HeldState, HeldWrite,
    Keep, Token,
};
pub use crate::loading::{Loader, LoadingBuilder, WeakLoadingCache};
pub use crate::mailbox::{AckEvent, AckEvents};
pub use crate::mesh::{
    AdvertiseError, BindError, DEFAULT_PORT, Gate, HealthReport, HorizonPolicy, InvalidFact,
    InvalidName, InvalidSeed, KeyError, KeyId, KeyRefusal, KeysError, LeaveReport, Multicast,
    MulticastError, QUEUE_RECORDS_DEFAULT, SOCKET_BUFFER_DEFAULT, SeedSpec, Suite,
    WATCH_BATCHES_DEFAULT, monotonic_nanos, new_key,
};
pub use crate::net::is_signal_ignored;
pub use crate::ops::{Ack, AckError, Acked, Acks, Lease, LeaseCall, Message, Missing};
pub use crate::publish::Publishing;
#[cfg(feature = "regions")]
pub use crate::region::{
    FederatedKey, Gateway, GatewayBuilder, GatewayError, GatewayStatus, InvalidFederatedKey,
    InvalidStage, KnownRegion, Operation, OperationError, Progress, RegionHorizon, RegionStatus,
    Regions, Stage, Wait,
};
pub use crate::region_traffic::RegionTraffic;
pub use crate::registry::KeyRequest;
pub use crate::replicated::{
    Pages, Past, RecordId, ReplicatedBuilder, ReplicatedError, ReplicatedMaps, ReplicatedMeta,
    ReplicatedState, ReplicatedWrite, Sibling, Snapshot, check_join, resolvers,
};
pub use crate::snapshot::atomic_file::{
    remove_abandoned as remove_abandoned_files, replace as replace_file,
};
#[cfg(feature = "json")]
pub use crate::types::Json;
#[cfg(feature = "postcard")]
pub use crate::types::Postcard;
pub use crate::types::{
    Behind, CodecError, Digest, FailureDetector, Figure, InvalidScope, InvalidToken, KeyTooLong,
    NAMESPACES_MAX, NamespaceError, Policy, PolicyError, Scope, Tier,
};
pub use crate::view::{
    BrokerStatus, Family, Finding, Flushes, Health, HealthRules, HorizonStatus, InvalidHealthRules,
    Member, MemberState, MetricKind, Metrics, MulticastStatus, OperationStats, ReplicatedMetrics,
    Sample, Severity, SocketStatus, Status, StreamState, StreamStatus, Traffic,
};
pub use crate::watch::{
    Applied, AppliedBatch, AppliedRun, BatchWatch, Cursor, FlushCause, Flushed, FlushedNamespace,
    InvalidCursor, InvalidTopic, RecordKind, WatchBatch,
};
