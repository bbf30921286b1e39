//! JSON request and response types of the admin interface, schema version 1.
//!
//! Fields are only ever added, and clients must ignore unknown ones. A breaking change gets a new
//! `schema` number and a new path. 64-bit hashes are hexadecimal strings, because many JSON parsers
//! round large numbers.

mod forget;
mod health;
mod invalidate;
mod keys;
mod members;
mod regions;
mod schema;
mod status;
mod values;
mod watch;

pub(crate) use self::forget::{ForgetAnswer, ForgetRequest, Unforgotten};
pub(crate) use self::health::{Gate, HealthDocument};
pub(crate) use self::invalidate::{
    AcksAnswer, AcksStatus, InvalidateAnswer, InvalidateRequest, MissingLine, PriorityName,
};
pub(crate) use self::keys::{AddKeyRequest, KeyIdRequest, KeysDocument, encryption_word};
pub(crate) use self::members::Members;
pub(crate) use self::regions::{
    OperationAnswer, OperationRequest, OperationsDocument, PauseRequest, RegionRow,
    RegionsDocument, ResyncRequest, WaitRequest, WhyAnswer,
};
pub(crate) use self::schema::{ErrorBody, SCHEMA};
pub(crate) use self::status::{Link, SnapshotStatus, StatusDocument, Stream, multicast_words};
pub(crate) use self::values::{DeleteRequest, SetRequest, ValueAnswer, ValueLine, WrittenAnswer};
pub(crate) use self::watch::{WatchLine, WatchLineAt};
