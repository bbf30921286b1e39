//! Loopback ports for tests that must know an address before its server starts.
//!
//! Binding port 0 and releasing it is racy, because the kernel can give the port to another test.
//! These ports lie below the ephemeral range, and tests claim them with a machine-wide lock.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixListener};

/// Linux assigns ephemeral ports from 32768 by default.
const PORTS: Range<u16> = 24_000..32_000;

/// Returns an address that is free for TCP and UDP, and reserved until this process exits.
pub fn reserve() -> SocketAddr {
    let claim = |port| {
        let name = net::SocketAddr::from_abstract_name(format!("weft-test-port/{port}")).ok()?;
        let lock = UnixListener::bind_addr(&name).ok()?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        drop((TcpListener::bind(addr).ok()?, UdpSocket::bind(addr).ok()?));
        std::mem::forget(lock);
        Some(addr)
    };
    PORTS.into_iter().find_map(claim).expect("a free port")
}
