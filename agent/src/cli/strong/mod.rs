//! The commands of strong mode.
//!
//! `weft lock` and `weft elect` consist of three parts. The `keeper` thread acquires and renews the
//! lock, the `supervisor` process runs the command and ends it at the deadline, and `hold` passes
//! deadlines and signals from one to the other.

pub(super) mod admin;
mod backup;
mod clock;
mod control;
mod descendants;
pub(super) mod elect;
mod group;
mod hold;
mod job;
mod keeper;
mod launcher;
pub(super) mod lock;
mod recover;
mod signals;
pub(super) mod status;
pub(super) mod supervisor;
mod system;
mod terminal;
pub(super) mod values;
