//! The commands that read or change data, by family.
//!
//! They know nothing of connections or leadership, so the same code runs for a local client, a
//! forwarded request, a transaction and a script. To add a command, add a [`Spec`] to its family.

pub(crate) mod args;
mod context;
mod deadline;
mod dispatch;
mod error;
mod estimator;
mod float;
mod isolation;
mod refusal;
mod sample;
mod spec;
mod table;
#[cfg(test)]
pub(crate) mod testing;
mod usage;
mod work_clock;

mod bitmap;
mod expiry;
mod hash;
mod hyperloglog;
mod key;
mod list;
mod message;
mod set;
mod sort;
mod sorted_set;
mod stream;
mod string;

use std::sync::LazyLock;

pub(crate) use self::context::{Block, Context, Effects};
pub(crate) use self::dispatch::{admit, execute, make_room, memory_limit, needs_leader};
pub(crate) use self::error::{Error, excerpt};
pub use self::estimator::Estimator;
#[cfg(feature = "strong")]
pub(crate) use self::isolation::covers_database;
pub(crate) use self::isolation::{STRONG_KEYS_MAX, check_isolation, check_nested_isolation};
pub(crate) use self::refusal::Refusal;
pub(crate) use self::spec::{Handler, KeyPositions, Spec, numkeys_at};
pub(crate) use self::stream::StreamRead;
pub(crate) use self::table::CommandTable;
pub(crate) use self::usage::{Usage, Usages};
pub(crate) use self::work_clock::WorkClock;

const FAMILIES: &[&[Spec]] = &[
    // Strings and keys.
    string::COMMANDS,
    key::COMMANDS,
    expiry::COMMANDS,
    bitmap::COMMANDS,
    hyperloglog::COMMANDS,
    message::COMMANDS,
    // Collections.
    hash::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    sorted_set::COMMANDS,
    sort::COMMANDS,
    stream::COMMANDS,
];

/// Returns all data commands.
pub(crate) fn all() -> impl Iterator<Item = &'static Spec> {
    FAMILIES.iter().copied().flatten()
}

pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    static TABLE: LazyLock<CommandTable<Handler>> = LazyLock::new(|| CommandTable::new(all()));
    TABLE.find(name)
}
