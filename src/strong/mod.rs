//! Strong mode: linearizable values, transactions, locks and elections on Raft.
//!
//! One, three or five peers are [voters](crate::MeshBuilder::voters), which store a replicated log.
//! Every peer is a client of that group and needs no settings. Calls succeed while the peer reaches
//! a leader that has a majority of the voters. Caches do not depend on the group.
//!
//! | Task | Entry point |
//! | --- | --- |
//! | Values, compare-and-swap and transactions | [`Mesh::strong`](crate::Mesh::strong) |
//! | Locks with fencing tokens | [`Mesh::lock`](crate::Mesh::lock) |
//! | Leader election | [`Mesh::election`](crate::Mesh::election) |
//! | Status, backups and [`raw`] requests | [`Mesh::strong_client`](crate::Mesh::strong_client) |
//! | Recovery after the loss of a majority | [`recover`] |
//!
//! # Examples
//!
//! ```
//! use weft::strong::{Compare, Op};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // A standalone mesh is its own voter, and keeps the state in memory.
//! let mesh = weft::Mesh::standalone("shop").start().await?;
//! let config = mesh.strong::<String>("config", weft::Raw).build()?;
//! let revision = config.put("theme", &"light".to_owned()).await?;
//! config.compare_and_swap("theme", revision, &"dark".to_owned()).await?;
//!
//! // This write takes effect only while the lock is held.
//! let guard = mesh.lock("migration").acquire().await?;
//! let txn = config.txn().when([Compare::holds(&guard)]);
//! assert!(txn.and_then([Op::put("schema", &"v2".to_owned())]).commit().await?.succeeded);
//! guard.release().await?;
//! # Ok(()) }
//! ```
//!
//! # Errors and cancellation
//!
//! A call is retried until its timeout, five seconds by default, and is executed at most once.
//! After [`Error::Indeterminate`], or if its future is dropped, it may have taken effect or may do
//! so later. After any other error it has had no effect.
//!
//! No future in this module needs a particular runtime.

mod client;
mod disk;
mod election;
mod findings;
mod host;
mod inbox;
mod keeper;
mod lease;
mod lock;
mod progress;
mod service;
mod slot;
mod txn;
mod values;
mod voter;

pub use weft_strong::{
    BackupFile, DirectoryError, Error, Holder, Metrics, Outage, Recovered, Role, Status, Usage,
    VoterMetrics, VoterStatus, check_voters, limits,
};

pub use self::client::{Call, Client};
pub(crate) use self::disk::OpenError;
pub use self::disk::recover;
pub use self::election::{Election, Observer};
#[cfg(feature = "sim")]
pub(crate) use self::host::Launcher;
pub(crate) use self::host::{Host, Network};
pub use self::keeper::LockKeeper;
pub use self::lock::{Lock, LockGuard};
#[cfg(feature = "sim")]
pub(crate) use self::service::Service;
pub use self::txn::{Compare, Op, OpResult, Txn, TxnResult};
pub use self::values::{Strong, StrongBuilder, Versioned};
pub(crate) use self::voter::VoterSettings;

/// The untyped requests and replies of [`Client::call`], for servers that forward them.
pub mod raw {
    #[doc(hidden)]
    pub use weft_strong::lifetimes;
    pub use weft_strong::{
        Bytes, Command, Compare, Expiry, Key, LockSpec, LockState, Op, OpResult, Owner, Position,
        Query, Reply, Request, Txn, TxnResult, Value, VoterChange,
    };
}
