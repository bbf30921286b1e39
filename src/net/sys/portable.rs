//! Portable I/O with one system call per datagram, used as a fallback and as a baseline.
//!
//! Only socket options that all platforms support are set; the others keep their defaults.

use std::io;

use socket2::{SockAddr, SockRef};
use std::net::UdpSocket;

use super::{Message, RecvOutcome};
use crate::net::arena::RecvArena;

/// Receives one datagram per buffer until the socket is empty or the arena is full.
pub(super) fn recv(socket: &UdpSocket, arena: &mut RecvArena) -> RecvOutcome {
    let mut calls = 0;
    let messages = arena.fill(|slots, metas| {
        let mut filled = 0;
        for (slot, meta) in slots.zip(metas) {
            calls += 1;
            match socket.recv_from(slot) {
                Ok((len, from)) => {
                    meta.addr = from;
                    meta.len = len;
                    meta.stride = len;
                    filled += 1;
                }
                // Return the datagrams received so far. A persistent error recurs on the next call.
                Err(_) if filled > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    });
    // The next call detects an empty socket through `WouldBlock`.
    RecvOutcome { messages, calls, is_drained: false }
}

/// Sends the first message.
pub(super) fn send<'a>(
    socket: &UdpSocket,
    mut messages: impl Iterator<Item = Message<'a>>,
) -> io::Result<usize> {
    let Some(message) = messages.next() else {
        return Ok(0);
    };
    debug_assert!(message.segment.is_none(), "the portable backend does not support GSO");
    let socket = SockRef::from(socket);
    if let Some(egress) = message.egress {
        if message.to.ip().to_canonical().is_ipv6() {
            socket.set_multicast_if_v6(egress.index)?;
        } else if let Some(address) = egress.v4 {
            socket.set_multicast_if_v4(&address)?;
        }
    }
    loop {
        match socket.send_to(message.bytes, &SockAddr::from(message.to)) {
            Ok(_) => return Ok(1),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(not(target_os = "linux"))]
pub(in crate::net) use options::*;

#[cfg(not(target_os = "linux"))]
mod options {
    use std::io;

    use socket2::Socket;
    use std::net::UdpSocket;

    /// Granted buffer sizes are reported without added overhead.
    pub(in crate::net) const BUFFER_OVERHEAD_FACTOR: usize = 1;

    /// Always fails, because the system limit cannot be bypassed.
    pub(in crate::net) fn force_recv_buffer(_: &Socket, _: usize) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Always fails, because the system limit cannot be bypassed.
    pub(in crate::net) fn force_send_buffer(_: &Socket, _: usize) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns `None`, because the drop count is unavailable.
    pub(in crate::net) fn kernel_drops(_: &UdpSocket) -> Option<u64> {
        None
    }

    /// Does nothing, because this is the default behavior on these platforms.
    pub(in crate::net) fn restrict_to_joined_groups(_: &Socket, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// Assumes multicast support. Joining a group fails if it is missing.
    pub(in crate::net) fn supports_multicast(_: &str) -> bool {
        true
    }

    /// Disables IP fragmentation of outgoing datagrams.
    #[cfg(target_vendor = "apple")]
    pub(in crate::net) fn disable_fragmentation(socket: &Socket, v6: bool) -> io::Result<()> {
        use std::os::fd::AsRawFd;
        let (level, name) = if v6 {
            (libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG)
        } else {
            (libc::IPPROTO_IP, libc::IP_DONTFRAG)
        };
        let on: libc::c_int = 1;
        let len = size_of_val(&on) as libc::socklen_t;
        // SAFETY: the descriptor is open for as long as `socket` is borrowed, and the pointer and
        // the length describe `on`, which the call only reads.
        let result = unsafe {
            libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const on).cast(), len)
        };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Does nothing, because there is no portable option. Higher layers keep datagrams small.
    #[cfg(not(target_vendor = "apple"))]
    pub(in crate::net) fn disable_fragmentation(_: &Socket, _: bool) -> io::Result<()> {
        Ok(())
    }
}
