//! Creates, configures and binds UDP sockets.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use socket2::{Domain, Protocol, Socket, Type};

use super::{iface, sys};

/// Default socket buffer size, which must absorb a burst while the socket's owner is busy. The
/// kernel charges about 2,300 bytes for a 1,200-byte packet, so this holds roughly 1,800 packets.
const BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Default multicast TTL, which keeps datagrams on the local network.
const MULTICAST_TTL: u32 = 1;

/// Options for opening a UDP socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortOptions {
    /// The requested receive buffer size in bytes.
    pub(crate) recv_buffer: usize,
    /// The requested send buffer size in bytes.
    pub(crate) send_buffer: usize,
    /// Whether to use portable I/O even if a native implementation exists.
    pub(crate) portable: bool,
    /// The multicast TTL: one more than the number of routers that a datagram may cross.
    pub(crate) multicast_ttl: u32,
}

impl Default for PortOptions {
    fn default() -> Self {
        Self {
            recv_buffer: BUFFER_BYTES,
            send_buffer: BUFFER_BYTES,
            portable: false,
            multicast_ttl: MULTICAST_TTL,
        }
    }
}

/// Requested and granted socket buffer sizes in bytes.
///
/// Linux doubles the requested size to allow for its own overhead. The granted sizes exclude that
/// doubling, so that they are comparable with the requested ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BufferSizes {
    pub(crate) recv_requested: usize,
    pub(crate) recv_granted: usize,
    pub(crate) send_requested: usize,
    pub(crate) send_granted: usize,
}

/// An error from opening or binding a UDP socket. No socket is left open.
// The messages include their cause. Spelling it `r#source` keeps `Error::source` from repeating it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The address is already in use.
    #[error("cannot bind UDP {addr}: the address is in use by another process or socket")]
    InUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// Every port from which the peer may choose is in use.
    #[error(
        "UDP ports {} to {last} of {} are all in use; run fewer processes, or bind another port",
        first.port(),
        first.ip()
    )]
    AllInUse {
        /// The address with the first port.
        first: SocketAddr,
        /// The last port.
        last: u16,
    },
    /// No local interface has the address.
    #[error(
        "cannot bind UDP {addr}: no local interface has this address (available: {interfaces})"
    )]
    NotAvailable {
        /// The requested address.
        addr: SocketAddr,
        /// A list of the available interfaces and their addresses.
        interfaces: String,
    },
    /// The operating system denied permission to bind the address.
    #[error("cannot bind UDP {addr}: permission denied (ports below 1024 require privileges)")]
    Denied {
        /// The requested address.
        addr: SocketAddr,
    },
    /// Another I/O error occurred.
    #[error("cannot {step} UDP {addr}: {source}")]
    Other {
        /// The requested address.
        addr: SocketAddr,
        /// The operation that failed, such as `open` or `bind`.
        step: &'static str,
        /// The underlying I/O error.
        r#source: io::Error,
    },
}

impl BindError {
    pub(super) fn during(step: &'static str, addr: SocketAddr) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Other { addr, step, source }
    }

    fn from_bind(addr: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { addr },
            io::ErrorKind::AddrNotAvailable => Self::NotAvailable {
                addr,
                interfaces: iface::describe(&iface::interfaces().unwrap_or_default()),
            },
            io::ErrorKind::PermissionDenied => Self::Denied { addr },
            _ => Self::Other { addr, step: "bind", source },
        }
    }
}

/// Opens and binds a non-blocking UDP socket.
///
/// If `shared` is set, other sockets may bind the same address. For a multicast group, each of them
/// receives a copy of every datagram.
pub(super) fn open(
    addr: SocketAddr,
    options: &PortOptions,
    shared: bool,
) -> Result<(Socket, BufferSizes), BindError> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))
        .map_err(BindError::during("open", addr))?;
    let buffers = configure(&socket, addr, options, shared)
        .map_err(BindError::during("set the options of", addr))?;
    socket.bind(&addr.into()).map_err(|source| BindError::from_bind(addr, source))?;
    Ok((socket, buffers))
}

fn configure(
    socket: &Socket,
    addr: SocketAddr,
    options: &PortOptions,
    shared: bool,
) -> io::Result<BufferSizes> {
    socket.set_nonblocking(true)?;
    if shared {
        socket.set_reuse_address(true)?;
        // BSD systems need `SO_REUSEPORT` to deliver a copy to every socket. On Linux, it would
        // load-balance datagrams across the sockets instead.
        #[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
        socket.set_reuse_port(true)?;
    }
    if addr.is_ipv6() {
        // Make `[::]` accept IPv4 too. The default varies between systems.
        socket.set_only_v6(!is_dual_stack(addr))?;
        socket.set_multicast_hops_v6(options.multicast_ttl)?;
        socket.set_multicast_loop_v6(true)?;
    }
    if addr.is_ipv4() {
        socket.set_multicast_ttl_v4(options.multicast_ttl)?;
        // Several peers may run on one host.
        socket.set_multicast_loop_v4(true)?;
    } else if is_dual_stack(addr) {
        // Some systems reject these options on an IPv6 socket. They need a socket of the same
        // address family as the group.
        let _ = socket.set_multicast_ttl_v4(options.multicast_ttl);
        let _ = socket.set_multicast_loop_v4(true);
    }
    sys::disable_fragmentation(socket, addr.is_ipv6())?;
    sys::restrict_to_joined_groups(socket, addr.is_ipv6())?;
    set_buffers(socket, options)
}

/// Returns `true` if a socket bound to `addr` also handles IPv4 through mapped addresses.
pub(crate) const fn is_dual_stack(addr: SocketAddr) -> bool {
    matches!(addr.ip(), IpAddr::V6(ip) if ip.is_unspecified())
}

/// Requests the buffer sizes and reads back the granted ones, which are often smaller. Unless the
/// process is privileged, the system limit (`net.core.rmem_max` on Linux) silently caps them.
fn set_buffers(socket: &Socket, options: &PortOptions) -> io::Result<BufferSizes> {
    if sys::force_recv_buffer(socket, options.recv_buffer).is_err() {
        request_buffer(options.recv_buffer, |bytes| socket.set_recv_buffer_size(bytes));
    }
    if sys::force_send_buffer(socket, options.send_buffer).is_err() {
        request_buffer(options.send_buffer, |bytes| socket.set_send_buffer_size(bytes));
    }
    Ok(BufferSizes {
        recv_requested: options.recv_buffer,
        recv_granted: socket.recv_buffer_size()? / sys::BUFFER_OVERHEAD_FACTOR,
        send_requested: options.send_buffer,
        send_granted: socket.send_buffer_size()? / sys::BUFFER_OVERHEAD_FACTOR,
    })
}

/// Halves the size until `set` accepts it, because BSD systems can reject a size above their limit
/// instead of capping it. A failure is visible in the size read back.
pub(super) fn request_buffer(mut bytes: usize, mut set: impl FnMut(usize) -> io::Result<()>) {
    while set(bytes).is_err() && bytes > 1 {
        bytes /= 2;
    }
}
