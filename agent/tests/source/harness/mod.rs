//! A database, its configuration, and the peers that follow and cache it.

mod config;
mod database;
mod deployment;
mod mode;
mod outcome;
mod peers;
mod replication;

use std::sync::LazyLock;

use tokio::runtime::Runtime;

pub(crate) use self::config::{Config, table};
pub(crate) use self::database::{Database, Session, url};
pub(crate) use self::deployment::{Deployment, USERS, users};
pub(crate) use self::mode::{Mode, in_both_modes};
pub(crate) use self::outcome::Outcome;
pub(crate) use self::peers::{
    Entries, cache_without_repeat, finding, is_publisher, join, records, wait_for_failure,
    wait_for_recovery,
};

/// Runs `future` on a runtime whose tasks continue while the test blocks.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));
    RUNTIME.block_on(future)
}
