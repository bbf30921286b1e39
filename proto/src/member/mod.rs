//! SWIM membership and failure detection, built on foca with Weft's identities, codec and timers.
//!
//! [`Membership`] consumes SWIM messages, hellos and time, and produces messages, events and one
//! deadline. It also handles discovery: seeds and down members are retried indefinitely, so a
//! partition of any duration heals without a restart.
//!
//! A member is identified by its *name*, and each process lifetime by its generation (`boot`). A
//! generation that was declared down rejoins with a higher rejoin count (`bump`) and keeps its
//! stream. Gossip about this peer's own name never reaches foca: see `name_conflict`.
//!
//! This module does not detect record loss (see `repair`), authenticate packets (see `admit`), or
//! carry data, because foca's broadcasts are slow and unreliable.

mod address;
mod codec;
mod config;
mod contact;
mod hello;
mod identity;
mod local_health;
mod machine;
mod name_conflict;
mod outbox;
mod own_identity;
mod suspicion;
mod timers;
mod transmit;
mod view;

#[cfg(test)]
mod tests;

pub use address::{ADDRESSES_MAX, Answered, Unreached};
pub use codec::DecodeError;
pub use config::MemberConfig;
pub use contact::{DEAD_MAX, SEEDS_MAX};
pub use hello::{HELLO_BYTES_MAX, Hello, HelloKind, Seen};
pub use identity::{Acquaintance, Identity, MemberState};
pub use machine::{MEMBERS_MAX, MemberError, Membership};
pub use transmit::{MemberBody, MemberTransmit, Target};
pub use view::MemberEvent;
