//! The threads and sockets of a networked peer.
//!
//! The event loop drives a [`Station`](crate::station::Station) with datagrams and timers. It has
//! its own thread, so that a busy or blocking application cannot delay failure detection or repair.
//! A second thread runs slow, infrequent work on tokio: metadata gossip and seed resolution.

mod addresses;
mod broker_port;
mod error;
mod event_loop;
mod exit;
mod fork;
mod interfaces;
mod io;
mod metadata;
mod settings;
mod sockets;
mod startup;
mod transport;

pub use self::error::StartError;
pub(crate) use self::exit::skip_leave_at_exit;
pub(crate) use self::fork::register_fork_handlers;
pub use self::settings::Multicast;
pub(crate) use self::settings::Settings;
pub(crate) use self::startup::start;
use crate::runtime::now;

/// Returns bytes from the operating system's random number generator.
pub(crate) fn random_bytes<const N: usize>() -> Result<[u8; N], StartError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| StartError::Random(error.into()))?;
    Ok(bytes)
}
