//! The UDP transport: a unicast socket, a multicast socket and batched system calls.
//!
//! This layer handles only bytes and addresses; parsing, authentication and loss recovery happen
//! above it. It does not allocate per packet and is designed for one thread that owns the sockets.
//!
//! There are two I/O paths: a native one for Linux (`recvmmsg`, `sendmmsg`, segmentation offload)
//! and a portable one with one system call per datagram. Both run on Linux and are tested there.

mod arena;
mod bind;
mod counters;
mod iface;
mod multicast;
mod send;
#[expect(unsafe_code, reason = "system calls that no dependency wraps")]
mod sys;
mod udp;
mod wait;

#[cfg(test)]
mod tests;

pub(crate) use arena::RecvArena;
pub use bind::BindError;
pub(crate) use bind::{PortOptions, is_dual_stack};
pub(crate) use counters::Counters;
pub use iface::AdvertiseError;
pub(crate) use iface::{Interface, advertise_for, is_local_ip, reachable_addresses, source_ip_for};
pub use multicast::MulticastError;
pub(crate) use multicast::MulticastPort;
pub(crate) use send::{SEND_TIMEOUT, SendReport};
pub use sys::is_signal_ignored;
pub(crate) use sys::{
    PrivateSockets, monotonic_nanos, register_exit_handler, register_fork_handlers,
};
pub(crate) use udp::UdpPort;
pub(crate) use wait::Waker;
