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
mod departures;
mod hello;
mod identity;
mod local_health;
mod machine;
mod name_conflict;
mod outbox;
mod own_identity;
mod roll_call;
mod suspicion;
mod timers;
mod transmit;
mod view;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Foca, NoCustomBroadcast};
use rand::rngs::Xoshiro256PlusPlus;

use self::address::Addresses;
use self::codec::Codec;
use self::contact::Contacts;
use self::identity::FocaIdentity;
use self::local_health::LocalHealth;
use self::outbox::Outbox;
use self::roll_call::RollCalls;
use self::suspicion::Suspicions;
use self::timers::Timers;
use self::transmit::Transmits;
use self::view::View;
use crate::id::Boot;
use crate::time::Instant;

pub use address::{Answered, Unreached};
pub use config::MemberConfig;
pub(crate) use hello::{Hello, HelloKind};
pub use identity::{Acquaintance, Identity, MemberState};
pub(crate) use machine::{MEMBERS_MAX, MemberError};
pub use transmit::Target;
pub(crate) use transmit::{MemberBody, MemberTransmit};
pub use view::MemberEvent;

type Swim = Foca<FocaIdentity, Codec, Xoshiro256PlusPlus, NoCustomBroadcast>;

/// The SWIM membership state machine.
///
/// After any input, call [`poll_event`](Self::poll_event) and
/// [`poll_transmit`](Self::poll_transmit) until they return `None`, then wait for input or for the
/// deadline from [`poll_timeout`](Self::poll_timeout). If a timeout and packets are both due, call
/// [`handle_timeout`](Self::handle_timeout) first. An awaited reply may be among the packets, but
/// packets must not starve the timers.
///
/// If the process is paused, overdue timers run late but in order.
pub struct Membership {
    id: FocaIdentity,
    config: MemberConfig,
    foca: Swim,
    outbox: Outbox,
    timers: Timers,
    health: LocalHealth,
    suspicions: Suspicions,
    roll_calls: RollCalls,
    contacts: Contacts,
    addresses: Addresses,
    view: View,
    transmits: Transmits,
    events: VecDeque<MemberEvent>,
    rng: Xoshiro256PlusPlus,
    /// Recently reported name conflicts and their times, oldest first. Bounded to a few entries.
    conflicts: VecDeque<(SocketAddr, Boot, Instant)>,
    /// The highest generation reported in a `BootBehind` event.
    reported_generation: Option<Boot>,
    /// The highest rejoin count that any peer is known to have for this generation. The next rejoin
    /// must exceed it.
    max_rejoin_count: u32,
    rejoin_delay: Duration,
    rejoined_at: Option<Instant>,
    catching_up: bool,
    fruitless_requests: u32,
    fruitless_records: usize,
    /// Whether this peer was declared down and has not rejoined yet.
    defunct: bool,
    left: bool,
    departure_known_at: Option<Instant>,
    /// The mesh size that foca's configuration was computed for.
    configured_size: usize,
}
