//! On-disk journals for checking record delivery from outside the mesh.
//!
//! The mesh's own counters cannot prove that the mesh is correct, so each process under test writes
//! two journals from the caller's side: the publish calls that returned, and the batches that its
//! watcher received. A [`Ledger`] compares the journals of all processes, including killed ones.
//!
//! * [`PublishedWriter`] makes one unbuffered write after each publish call returns, so entries
//!   survive SIGKILL. A kill between the return and the write leaves at most one record out of the
//!   journal. If any survivor applied that record, the [`Ledger`] still requires it of all.
//! * [`AppliedWriter`] is buffered. Its owner must flush it periodically and before exiting.
//! * [`Tail`] reads a journal while it is being written, and withholds a partial last entry until
//!   the rest arrives.
//!
//! Times are nanoseconds of `CLOCK_MONOTONIC`, comparable between processes on one machine.
//! Integers are little-endian. The format has a magic number but no version, and is valid only
//! within one run of one build. This module does not depend on the mesh.

mod entry;
mod file;
mod ledger;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use entry::Observed;
pub(crate) use entry::{Origin, Published};
pub(crate) use file::{AppliedWriter, PublishedWriter, Tail};
pub(crate) use ledger::{Ledger, LifeId, Owed, Verdict};
