//! The fleet view: one poller collects the summaries of all members for all viewers.
//!
//! [`poller`] does the I/O. The other modules are functions of its results: [`tracker`] keeps the
//! latest reports, [`rates`] and [`history`] derive figures from them, and [`document`] and
//! [`verdict`] combine them.

mod document;
mod history;
mod poller;
mod rates;
#[cfg(test)]
mod tests;
mod tracker;
mod verdict;

pub(super) use self::poller::{Fleet, Snapshot, ask_all};
