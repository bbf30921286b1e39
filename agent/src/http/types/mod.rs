//! JSON request and response types of the admin interface, schema version 1.
//!
//! Fields are only ever added, and clients must ignore unknown ones. A breaking change gets a new
//! `schema` number and a new path. 64-bit hashes are hexadecimal strings, because many JSON parsers
//! round large numbers.
//!
//! The doc comments of these types become the descriptions in `agent/openapi.json`.

mod audit;
mod broker;
mod control;
mod doctor;
mod fleet;
mod forget;
mod health;
mod invalidate;
mod keys;
#[cfg(test)]
mod library;
mod members;
mod regions;
mod resp;
mod schema;
mod session;
mod sink;
mod status;
#[cfg(feature = "strong")]
pub(crate) mod strong;
pub(crate) mod trace;
mod values;
mod watch;

pub(crate) use self::audit::{
    AuditDifference, AuditDocument, AuditNamespace, AuditOutcome, AuditPeer, AuditRequest, AuditRun,
};
pub(crate) use self::broker::Broker;
pub(crate) use self::control::{
    EmptyRequest, LeaveResponse, LogLevelRequest, LogLevelResponse, ReloadResponse,
};
pub(crate) use self::doctor::{
    CanaryDocument, CanaryRow, Check, CheckStatus, DoctorDocument, LinksDocument, RunRequest,
};
pub(crate) use self::fleet::{
    CacheRow, EventRow, FleetDocument, FleetFinding, LinkRow, PeerFigures, PeerRow, Report, Totals,
};
pub(crate) use self::forget::{ForgetRequest, ForgetResponse, NotForgottenReason};
pub(crate) use self::health::{Gate, HealthDocument, VerdictDocument};
pub(crate) use self::invalidate::{
    AcksReport, AcksResponse, ConsumersResponse, IntentRequest, InvalidateRequest,
    InvalidateResponse, MissingRow, PriorityName,
};
pub(crate) use self::keys::{AddKeyRequest, KeyIdRequest, KeysDocument, encryption_label};
pub(crate) use self::members::{MemberRow, Members};
pub(crate) use self::regions::{
    OperationRequest, OperationResponse, OperationsDocument, PauseRequest, RegionRow,
    RegionsDocument, ResyncRequest, WaitRequest, WhyResponse,
};
pub(crate) use self::resp::RespStatus;
pub(crate) use self::schema::{ErrorBody, SCHEMA};
pub(crate) use self::session::{CodeResponse, SessionRequest, SessionResponse};
pub(crate) use self::sink::{
    SetAsideDocument, SetAsideKey, SinkRequest, SinkResponse, SinkStatus, SkipRequest,
};
pub(crate) use self::status::{Link, SnapshotStatus, StatusDocument, Stream, multicast_summary};
pub(crate) use self::values::{
    DeleteRequest, SetRequest, SiblingRow, SiblingsResponse, ValueLine, ValueResponse,
    WriteResponse,
};
pub(crate) use self::watch::{WatchLine, WatchLineWithCursor};
