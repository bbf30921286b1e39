//! Seeds: their text, their resolution, and the addresses that each stands for.

mod resolver;
mod spec;

use std::net::SocketAddr;

pub(crate) use self::resolver::{Resolver, Seeds};
pub use self::spec::{InvalidSeed, Seed, SeedSpec};

/// The first UDP port that a peer tries, and the first of a seed that names none.
pub(crate) const DEFAULT_PORT: u16 = 7946;
/// The ports from which the peers of one host choose: one for an agent or service, and 64 for
/// Python's workers.
pub(crate) const HOST_PORTS: u16 = 65;

/// One resolved address of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SeedAddr {
    pub(crate) first: SocketAddr,
    /// Whether it stands for [`HOST_PORTS`] ports from this one on.
    pub(crate) is_range: bool,
}

impl SeedAddr {
    #[cfg(any(test, feature = "sim"))]
    pub(crate) const fn exact(first: SocketAddr) -> Self {
        Self { first, is_range: false }
    }

    /// Returns the address `offset` ports after the first, if the seed stands for it.
    pub(crate) fn nth(self, offset: u16) -> Option<SocketAddr> {
        let mut addr = self.first;
        addr.set_port(addr.port().checked_add(offset)?);
        self.has_port(addr.port()).then_some(addr)
    }

    pub(crate) fn has_port(self, port: u16) -> bool {
        let ports = if self.is_range { HOST_PORTS } else { 1 };
        port.checked_sub(self.first.port()).is_some_and(|offset| offset < ports)
    }

    pub(crate) fn contains(self, addr: SocketAddr) -> bool {
        addr.ip() == self.first.ip() && self.has_port(addr.port())
    }
}
