//! Operating system bindings, which contain all the unsafe code in `net`.
//!
//! [`Backend`] selects native or portable I/O, and the functions set socket options that `socket2`
//! lacks. Only the native receive path keeps per-socket state.

use std::{
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr},
    os::fd::{AsFd, BorrowedFd},
};

use std::net::UdpSocket;
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;

use super::arena::RecvArena;

#[cfg(target_os = "linux")]
mod linux;
mod portable;
mod private;

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(not(target_os = "linux"))]
use portable as system;

pub(crate) use private::{Private, PrivateSockets};
pub(super) use system::{
    BUFFER_OVERHEAD_FACTOR, disable_fragmentation, force_recv_buffer, force_send_buffer,
    kernel_drops, restrict_to_joined_groups, supports_multicast,
};

#[cfg(all(test, target_os = "linux"))]
pub(super) use linux::force_gso_failure;

/// Returns the system's monotonic clock in nanoseconds. All processes on the host share this clock.
pub(crate) fn monotonic_nanos() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
}

/// Returns whether this process ignores the signal with this number.
pub fn is_signal_ignored(signal: i32) -> bool {
    // SAFETY: all zeroes are a valid `sigaction`. With a null new action, the call changes nothing
    // and only writes the current action to `action`.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Registers fork handlers with `pthread_atfork`. Only the first call in a process has an effect.
///
/// The handlers run on the forking thread: `before` ahead of the fork, then `parent` and `child` in
/// the respective process. Very few operations are safe in `child`.
pub(crate) fn register_fork_handlers(
    before: extern "C" fn(),
    parent: extern "C" fn(),
    child: extern "C" fn(),
) {
    static REGISTERED: std::sync::Once = std::sync::Once::new();
    REGISTERED.call_once(|| {
        // SAFETY: the handlers take no arguments and are valid for the life of the process.
        //
        // The call can only fail for lack of memory, in which case child processes get no warning.
        unsafe { libc::pthread_atfork(Some(before), Some(parent), Some(child)) };
    });
}

/// Registers a handler with `atexit`. Only the first call in a process has an effect.
pub(crate) fn register_exit_handler(handler: extern "C" fn()) {
    static REGISTERED: std::sync::Once = std::sync::Once::new();
    REGISTERED.call_once(|| {
        // SAFETY: the handler takes no arguments and is valid for the life of the process.
        //
        // The call can only fail for lack of memory, in which case an exit does not wait.
        unsafe { libc::atexit(handler) };
    });
}

/// An outgoing message for one destination.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<'a> {
    /// The destination, in the socket's address family.
    pub(super) to: SocketAddr,
    /// The payload of one or more datagrams.
    pub(super) bytes: &'a [u8],
    /// The GSO segment size, if the kernel should split `bytes` into datagrams.
    pub(super) segment: Option<u16>,
    /// The outgoing interface, for multicast.
    pub(super) egress: Option<Egress>,
}

/// The outgoing interface of a multicast datagram.
#[derive(Clone, Copy, Debug)]
pub(super) struct Egress {
    pub(super) index: u32,
    /// The interface's IPv4 address, which identifies it in calls that do not accept an index.
    pub(super) v4: Option<Ipv4Addr>,
    /// The source address, if the socket is bound to a specific IPv4 address.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only used on Linux"))]
    pub(super) source: Option<Ipv4Addr>,
}

/// The outcome of one batched receive.
#[derive(Debug)]
pub(super) struct RecvOutcome {
    /// The number of messages now in the arena.
    pub(super) messages: io::Result<usize>,
    /// The number of system calls made.
    pub(super) calls: u64,
    /// Whether the socket is known to be empty even though no `WouldBlock` error was returned.
    pub(super) is_drained: bool,
}

/// A descriptor that wakes a thread from `poll`. It is readable from the first [`WakeEvent::set`]
/// until [`WakeEvent::clear`].
#[derive(Debug)]
pub(super) enum WakeEvent {
    /// An `eventfd`.
    #[cfg(target_os = "linux")]
    Native(OwnedFd),
    /// A pipe that holds at most one byte per wakeup of the sleeping thread.
    Portable(PipeReader, PipeWriter),
}

impl WakeEvent {
    /// Creates an event that is not set. Fails if no file descriptor is available.
    pub(super) fn open(portable: bool) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !portable {
            return linux::open_event().map(Self::Native);
        }
        let _ = portable;
        io::pipe().map(|(reader, writer)| Self::Portable(reader, writer))
    }

    /// Makes the descriptor readable.
    pub(super) fn set(&self) {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(event) => linux::set_event(event),
            // The pipe cannot fill up: at most one byte is written per sleep, and each sleep drains
            // it.
            Self::Portable(_, writer) => drop((&*writer).write(&[1])),
        }
    }

    /// Resets the event. May block unless the descriptor is readable.
    pub(super) fn clear(&self) {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(event) => linux::clear_event(event),
            Self::Portable(reader, _) => drop((&*reader).read(&mut [0; 64])),
        }
    }
}

impl AsFd for WakeEvent {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(event) => event.as_fd(),
            Self::Portable(reader, _) => reader.as_fd(),
        }
    }
}

/// The implementation used to send and receive datagrams.
#[derive(Debug)]
pub(super) enum Backend {
    /// Many datagrams per system call.
    #[cfg(target_os = "linux")]
    Native(linux::Native),
    /// One datagram per system call.
    Portable,
}

impl Backend {
    /// Selects the best available backend, unless `portable` is set, and configures the socket for
    /// it.
    pub(super) fn open(socket: &UdpSocket, portable: bool) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !portable {
            return linux::Native::new(socket).map(Self::Native);
        }
        let _ = (socket, portable);
        Ok(Self::Portable)
    }

    /// Returns `true` if one system call can transfer many datagrams.
    #[cfg(test)]
    pub(super) const fn is_batched(&self) -> bool {
        !matches!(self, Self::Portable)
    }

    /// Returns `true` if generic segmentation offload is available.
    pub(super) fn supports_gso(&self) -> bool {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(native) => native.supports_gso(),
            Self::Portable => false,
        }
    }

    /// Returns `true` if generic receive offload is available.
    #[cfg(test)]
    pub(super) fn supports_gro(&self) -> bool {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(native) => native.supports_gro(),
            Self::Portable => false,
        }
    }

    /// Receives pending datagrams into the arena.
    pub(super) fn recv(&self, socket: &UdpSocket, arena: &mut RecvArena) -> RecvOutcome {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(native) => native.recv(socket, arena),
            Self::Portable => portable::recv(socket, arena),
        }
    }

    /// Sends as many messages as fit in one system call and returns how many were accepted. An
    /// error applies to the first message.
    pub(super) fn send<'a>(
        &self,
        socket: &UdpSocket,
        messages: impl Iterator<Item = Message<'a>>,
    ) -> io::Result<usize> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Native(_) => linux::send(socket, messages),
            Self::Portable => portable::send(socket, messages),
        }
    }
}
