//! A non-blocking unicast UDP socket that receives into the caller's [`RecvArena`].
//!
//! Sending is implemented in `send`, and waiting for readiness in `wait`.

#[cfg(test)]
use std::sync::atomic::Ordering::Relaxed;
use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::atomic::AtomicBool,
};

use super::{
    arena::RecvArena,
    bind::{self, BindError, Buffers, PortOptions},
    counters::{Counters, Tally},
    sys,
};

/// Maximum asynchronous send errors that one receive skips before returning one. Covers the errors
/// that a burst of sends to dead addresses can queue between two receives.
const PASSED_OVER_MAX: usize = 64;

/// The offload features available on a socket.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Capabilities {
    /// Whether one system call can transfer many datagrams.
    pub(super) batches: bool,
    /// Whether generic segmentation offload is enabled.
    pub(super) splits: bool,
    /// Whether generic receive offload is enabled.
    pub(super) joins: bool,
}

/// A bound UDP socket. It never fragments datagrams, and does not receive multicast groups that
/// only other sockets joined.
#[derive(Debug)]
pub(crate) struct UdpPort {
    pub(super) socket: UdpSocket,
    pub(super) path: sys::Path,
    /// Whether to use GSO. Cleared permanently if it turns out to be unsupported. Relaxed ordering
    /// suffices, because a stale value only causes one more failed attempt.
    pub(super) may_split: AtomicBool,
    pub(super) tally: Tally,
    pub(super) local: SocketAddr,
    buffers: Buffers,
}

impl UdpPort {
    /// Binds a socket to `addr`. With port 0 the system picks a port; see [`Self::local_addr`].
    /// `[::]` also accepts IPv4.
    pub(crate) fn bind(addr: SocketAddr, options: PortOptions) -> Result<Self, BindError> {
        Self::open(addr, &options, false)
    }

    /// Like [`Self::bind`], but if `shared` is set, other shared sockets may bind the same address.
    pub(super) fn open(
        addr: SocketAddr,
        options: &PortOptions,
        shared: bool,
    ) -> Result<Self, BindError> {
        let (socket, buffers) = bind::open(addr, options, shared)?;
        let set_up = |socket: socket2::Socket| {
            let socket: UdpSocket = socket.into();
            let path = sys::Path::open(&socket, options.portable)?;
            let local = socket.local_addr()?;
            let may_split = AtomicBool::new(path.splits());
            Ok(Self { socket, path, may_split, tally: Tally::default(), local, buffers })
        };
        set_up(socket).map_err(BindError::at("set up", addr))
    }

    /// Returns the bound address, including a port picked by the system.
    pub(crate) const fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Returns the requested and granted socket buffer sizes.
    pub(crate) const fn buffers(&self) -> Buffers {
        self.buffers
    }

    /// Returns how many datagrams the kernel has dropped because of a full receive buffer or a bad
    /// checksum, or 0 if the system does not report it. Makes one system call.
    pub(crate) fn kernel_drops(&self) -> u64 {
        sys::kernel_drops(&self.socket).unwrap_or(0)
    }

    /// Returns a snapshot of the counters.
    pub(crate) fn counters(&self) -> Counters {
        self.tally.snapshot()
    }

    #[cfg(test)]
    pub(super) fn capabilities(&self) -> Capabilities {
        Capabilities {
            batches: self.path.is_batched(),
            splits: self.may_split.load(Relaxed),
            joins: self.path.joins(),
        }
    }

    /// Receives up to 32 messages into the arena without blocking. With GRO, a message may contain
    /// several datagrams.
    ///
    /// Returns `WouldBlock` if the socket is empty. Errors caused by earlier outgoing datagrams,
    /// such as a refused connection, are counted and skipped. Other socket errors are returned.
    pub(crate) fn try_recv(&self, arena: &mut RecvArena) -> io::Result<Intake> {
        let mut passed_over = 0;
        loop {
            arena.clear();
            let sys::RecvOutcome { messages, calls, is_drained } =
                self.path.recv(&self.socket, arena);
            self.tally.recv_calls(calls);
            match messages {
                Ok(_) => {
                    let (volume, truncated) = arena.volume();
                    self.tally.received(volume, truncated);
                    let datagrams = usize::try_from(volume.packets).unwrap_or(usize::MAX);
                    return Ok(Intake { datagrams, is_drained });
                }
                Err(error) if is_about_earlier(&error) && passed_over < PASSED_OVER_MAX => {
                    self.tally.recv_error();
                    passed_over += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// The result of a successful receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Intake {
    /// The number of datagrams now in the arena.
    pub(crate) datagrams: usize,
    /// Whether the socket is known to be empty.
    pub(crate) is_drained: bool,
}

/// Returns `true` if a receive error is the network's response to an earlier outgoing datagram.
fn is_about_earlier(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
    )
}
