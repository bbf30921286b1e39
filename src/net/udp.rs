//! A non-blocking unicast UDP socket that receives into the caller's [`RecvArena`].
//!
//! Sending is implemented in `send`, and waiting for readiness in `wait`.

#[cfg(test)]
use std::sync::atomic::Ordering::Relaxed;
use std::{
    io,
    net::{Ipv6Addr, SocketAddr, UdpSocket},
    os::fd::AsFd,
    sync::atomic::AtomicBool,
};

use socket2::SockRef;

use super::{
    arena::RecvArena,
    bind::{self, BindError, BufferSizes, PortOptions},
    counters::{AtomicCounters, Counters},
    sys,
};

/// Maximum asynchronous send errors that one receive skips before returning one. Covers the errors
/// that a burst of sends to dead addresses can queue between two receives.
const SKIPPED_ERRORS_MAX: usize = 64;

/// The offload features available on a socket.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Capabilities {
    /// Whether one system call can transfer many datagrams.
    pub(super) batching: bool,
    /// Whether generic segmentation offload is enabled.
    pub(super) gso: bool,
    /// Whether generic receive offload is enabled.
    pub(super) gro: bool,
}

/// A bound UDP socket. It never fragments datagrams, and does not receive multicast groups that
/// only other sockets joined.
#[derive(Debug)]
pub(crate) struct UdpPort {
    pub(super) socket: sys::Private<UdpSocket>,
    pub(super) backend: sys::Backend,
    /// Whether to use GSO. Cleared permanently if it turns out to be unsupported. Relaxed ordering
    /// suffices, because a stale value only causes one more failed attempt.
    pub(super) gso_enabled: AtomicBool,
    pub(super) stats: AtomicCounters,
    pub(super) local: SocketAddr,
    buffers: BufferSizes,
}

impl UdpPort {
    /// Binds a socket to `addr`. With port 0 the system picks a port; see [`Self::local_addr`].
    /// `[::]` also accepts IPv4.
    pub(crate) fn bind(addr: SocketAddr, options: PortOptions) -> Result<Self, BindError> {
        Self::open(addr, &options, false)
    }

    /// Binds `[::]` on this socket's port, to replace it without freeing the port in between.
    pub(crate) fn dual_stack(&self, options: &PortOptions) -> Result<Self, BindError> {
        let addr = SocketAddr::from((Ipv6Addr::UNSPECIFIED, self.local.port()));
        let port = Self::open_beside(&self.socket, addr, options);
        // Either socket must keep its port to itself again.
        let kept = port.as_ref().unwrap_or(self);
        let exclusive = SockRef::from(&kept.socket).set_reuse_address(false);
        exclusive.map_err(BindError::during("set the options of", addr)).and(port)
    }

    /// Binds a shared socket to the port that `holder` has had to itself.
    pub(super) fn open_beside(
        holder: &impl AsFd,
        addr: SocketAddr,
        options: &PortOptions,
    ) -> Result<Self, BindError> {
        SockRef::from(holder).set_reuse_address(true).map_err(BindError::during("share", addr))?;
        Self::open(addr, options, true)
    }

    /// Like [`Self::bind`], but if `shared` is set, other shared sockets may bind the same address.
    pub(super) fn open(
        addr: SocketAddr,
        options: &PortOptions,
        shared: bool,
    ) -> Result<Self, BindError> {
        let private = sys::PrivateSockets::lock();
        let (socket, buffers) = bind::open(addr, options, shared)?;
        let set_up = |socket: socket2::Socket| {
            let socket = private.add(UdpSocket::from(socket), AsFd::as_fd);
            let backend = sys::Backend::open(&socket, options.portable)?;
            let local = socket.local_addr()?;
            let gso_enabled = AtomicBool::new(backend.supports_gso());
            Ok(Self {
                socket,
                backend,
                gso_enabled,
                stats: AtomicCounters::default(),
                local,
                buffers,
            })
        };
        set_up(socket).map_err(BindError::during("set up", addr))
    }

    /// Returns the bound address, including a port picked by the system.
    pub(crate) const fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Returns the requested and granted socket buffer sizes.
    pub(crate) const fn buffers(&self) -> BufferSizes {
        self.buffers
    }

    /// Returns how many datagrams the kernel has dropped because of a full receive buffer or a bad
    /// checksum, or 0 if the system does not report it. Makes one system call.
    pub(crate) fn kernel_drops(&self) -> u64 {
        sys::kernel_drops(&self.socket).unwrap_or(0)
    }

    /// Returns a snapshot of the counters.
    pub(crate) fn counters(&self) -> Counters {
        self.stats.snapshot()
    }

    #[cfg(test)]
    pub(super) fn capabilities(&self) -> Capabilities {
        Capabilities {
            batching: self.backend.is_batched(),
            gso: self.gso_enabled.load(Relaxed),
            gro: self.backend.supports_gro(),
        }
    }

    /// Receives up to 32 messages into the arena without blocking. With GRO, a message may contain
    /// several datagrams.
    ///
    /// Returns `WouldBlock` if the socket is empty. Errors caused by earlier outgoing datagrams,
    /// such as a refused connection, are counted and skipped. Other socket errors are returned.
    pub(crate) fn try_recv(&self, arena: &mut RecvArena) -> io::Result<RecvBatch> {
        let mut skipped_errors = 0;
        loop {
            arena.clear();
            let sys::RecvOutcome { messages, calls, is_drained } =
                self.backend.recv(&self.socket, arena);
            self.stats.record_recv_calls(calls);
            match messages {
                Ok(_) => {
                    let (traffic, truncated) = arena.traffic();
                    self.stats.record_received(traffic, truncated);
                    let datagrams = usize::try_from(traffic.packets).unwrap_or(usize::MAX);
                    return Ok(RecvBatch { datagrams, is_drained });
                }
                Err(error)
                    if is_async_send_error(&error) && skipped_errors < SKIPPED_ERRORS_MAX =>
                {
                    self.stats.record_recv_error();
                    skipped_errors += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// The result of a successful receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecvBatch {
    /// The number of datagrams now in the arena.
    pub(crate) datagrams: usize,
    /// Whether the socket is known to be empty.
    pub(crate) is_drained: bool,
}

/// Returns `true` if a receive error is the network's response to an earlier outgoing datagram.
fn is_async_send_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
    )
}
