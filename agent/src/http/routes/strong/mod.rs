//! The `/v1/strong` routes: linearizable values, transactions, locks and the Raft group.
//!
//! Handlers translate JSON to the requests of [`weft::strong::raw`]. They keep no state, so a caller
//! can continue a session or renew a lock through any agent.

mod call;
mod error;
pub(super) mod group;
pub(super) mod locks;
pub(super) mod metrics;
pub(super) mod values;
