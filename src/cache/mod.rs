//! The typed [`Cache`]: configuration, lookups, writes, loads and warm restarts.
//!
//! This layer joins a table from `weft-cache` to the publish queue and the registry.

mod answer;
mod builder;
mod config;
mod group;
mod handle;
mod load;
mod policies;
mod push;
mod read_your_writes;
mod reservation;
mod scan;
mod state;
#[cfg(test)]
mod tests;
mod transaction;
mod warm_restart;
mod write;

pub(crate) use self::answer::Kept;
pub use self::answer::{Answer, Load};
pub use self::builder::CacheBuilder;
pub(crate) use self::config::{Reopened, ReplicaConfig};
pub use self::group::{BeginGroupWrite, GroupWrite};
pub use self::handle::Cache;
pub(crate) use self::handle::Shared;
pub(crate) use self::load::load_of;
pub use self::load::{Loaded, Stale};
pub use self::push::Versioned;
pub use self::reservation::{Reservation, Reservations};
pub use self::scan::Scan;
pub use self::state::CoherenceState;
pub use self::transaction::{Transaction, TransactionError};
pub(crate) use self::warm_restart::resume_from;
pub use self::warm_restart::{RestoreError, Restored};
pub use self::write::{BeginWrite, Write, WriteError, Written};
