//! Loopback ports for tests that must know an address before its server starts.
//!
//! Binding port 0 and releasing it is racy, because the kernel can give the port to another test.
//! These ports lie below the ephemeral range, and tests claim them with a machine-wide lock.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

/// Linux assigns ephemeral ports from 32768 by default, and macOS from 49152.
const PORTS: Range<u16> = 24_000..32_000;

/// The lock of a port is the UDP port this far below it, which the kernel releases on exit.
const LOCK_OFFSET: u16 = PORTS.end - PORTS.start;

/// Returns an address that is free for TCP and UDP, and reserved until this process exits.
pub fn reserve() -> SocketAddr {
    let claim = |port: u16| {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port - LOCK_OFFSET)).ok()?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        drop((TcpListener::bind(addr).ok()?, UdpSocket::bind(addr).ok()?));
        std::mem::forget(lock);
        Some(addr)
    };
    PORTS.into_iter().find_map(claim).expect("a free port")
}
