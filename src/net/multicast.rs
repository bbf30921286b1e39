//! Multicast group membership and reception, including rejoining when interfaces change.
//!
//! A [`MulticastGroup`] is the destination of a multicast send on a [`UdpPort`]. A successful join
//! does not prove that the network delivers multicast; the protocol layer verifies that per peer.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use socket2::SockRef;

use super::{
    arena::RecvArena,
    bind::{BindError, PortOptions},
    counters::Counters,
    iface::{self, Interface},
    udp::{RecvBatch, UdpPort},
};
use crate::log;

/// An error from joining a multicast group. The group is not joined, and unicast is unaffected.
// The messages include their cause. Spelling it `r#source` keeps `Error::source` from repeating it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MulticastError {
    /// The address is not a multicast address, or its port is 0.
    #[error("{group} {}", if group.ip().is_multicast() {
        "has port 0, but all peers must use the same fixed multicast port, such as 7947"
    } else {
        "is not a multicast address (239.0.0.0/8 and ff15::/16 are for private use)"
    })]
    NotAGroup {
        /// The rejected address.
        group: SocketAddr,
    },
    /// No interface has the given name or address.
    #[error("cannot join {group}: interface {name:?} not found (available: {interfaces})")]
    UnknownInterface {
        /// The requested group.
        group: SocketAddr,
        /// The interface name or address that was not found.
        name: String,
        /// A list of the available interfaces and their addresses.
        interfaces: String,
    },
    /// The network interfaces could not be listed.
    #[error("cannot join {group}: cannot list the interfaces: {source}")]
    List {
        /// The requested group.
        group: SocketAddr,
        /// The underlying I/O error.
        r#source: io::Error,
    },
    /// The multicast socket could not be opened.
    #[error("cannot join {group}: {source}")]
    Bind {
        /// The requested group.
        group: SocketAddr,
        /// The underlying error.
        r#source: BindError,
    },
    /// The operating system refused to join the group on an interface.
    #[error("cannot join {group} on interface {interface}: {source}")]
    Join {
        /// The requested group.
        group: SocketAddr,
        /// The name of the interface.
        interface: String,
        /// The underlying I/O error.
        r#source: io::Error,
    },
}

/// A multicast group and the interfaces on which it is joined. The destination of
/// [`UdpPort::send_multicast`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MulticastGroup {
    addr: SocketAddr,
    interfaces: Vec<Interface>,
}

impl MulticastGroup {
    /// Returns the group's address and port.
    pub(crate) const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the joined interfaces. Empty while no interface is suitable.
    pub(crate) fn interfaces(&self) -> &[Interface] {
        &self.interfaces
    }
}

/// A socket that receives only the datagrams sent to one multicast group.
///
/// Every socket that has joined the group receives a copy, in any process and including on the
/// sender's host.
#[derive(Debug)]
pub(crate) struct MulticastPort {
    port: UdpPort,
    group: MulticastGroup,
}

impl MulticastPort {
    /// Returns whether a peer can bind the port of `group`. The socket of a link-local group has a
    /// wildcard address, and would take its unicast packets.
    pub(crate) const fn shares_port(group: SocketAddr) -> bool {
        !bind_addr(group).ip().is_unspecified()
    }

    /// Binds the unicast socket of a peer that also joins `group`.
    ///
    /// A wildcard address claims its port for every address, so it has to share the group's port
    /// with the group's sockets. Binding loopback first shows that no other peer has that port.
    pub(crate) fn bind_unicast(
        addr: SocketAddr,
        group: SocketAddr,
        options: &PortOptions,
    ) -> Result<UdpPort, BindError> {
        let shares_port =
            addr.ip().is_unspecified() && addr.port() == group.port() && Self::shares_port(group);
        match shares_port.then(|| UdpSocket::bind((Ipv4Addr::LOCALHOST, addr.port()))) {
            Some(Ok(holder)) => UdpPort::open_beside(&holder, addr, options),
            _ => UdpPort::bind(addr, options.clone()),
        }
    }

    /// Selects the interfaces on which to join `group`.
    ///
    /// Each entry of `names` is an interface name or address. If it is empty, all non-loopback
    /// interfaces that are up and support multicast are selected. If there are none, loopback is
    /// used, on which Linux supports only IPv4 groups.
    pub(crate) fn select_interfaces(
        group: SocketAddr,
        names: &[String],
    ) -> Result<Vec<Interface>, MulticastError> {
        if !group.ip().is_multicast() || group.port() == 0 {
            return Err(MulticastError::NotAGroup { group });
        }
        let all = iface::interfaces().map_err(|source| MulticastError::List { group, source })?;
        select_interfaces(group, names, &all)
    }

    /// Joins `group` on the interfaces that [`select_interfaces`](Self::select_interfaces) returns.
    ///
    /// Failure to join on an interface is an error only if the interfaces were named explicitly.
    pub(crate) fn join(
        group: SocketAddr,
        names: &[String],
        options: &PortOptions,
    ) -> Result<Self, MulticastError> {
        let selected = Self::select_interfaces(group, names)?;
        let port = UdpPort::open(bind_addr(group), options, true)
            .map_err(|source| MulticastError::Bind { group, source })?;
        let mut joined =
            Self { port, group: MulticastGroup { addr: group, interfaces: Vec::new() } };
        match joined.rejoin(selected) {
            Err(error) if !names.is_empty() => Err(error),
            _ => Ok(joined),
        }
    }

    /// Joins the group on `selected` and leaves it on all other interfaces.
    ///
    /// Interfaces that fail are logged and skipped, and the last such error is returned.
    pub(crate) fn rejoin(&mut self, selected: Vec<Interface>) -> Result<(), MulticastError> {
        let group = self.group.addr;
        let previous = std::mem::take(&mut self.group.interfaces);
        let contains_index =
            |all: &[Interface], index| all.iter().any(|candidate| candidate.index == index);
        for removed in
            previous.iter().filter(|candidate| !contains_index(&selected, candidate.index))
        {
            // Leave even if the interface is gone, because the membership still counts toward the
            // socket's limit.
            let _ = leave_on(&self.port, group.ip(), removed.index);
        }
        let mut result = Ok(());
        for interface in selected {
            let is_joined = contains_index(&previous, interface.index);
            let joined =
                if is_joined { Ok(()) } else { join_on(&self.port, group.ip(), interface.index) };
            match joined {
                Ok(()) => self.group.interfaces.push(interface),
                Err(source) => {
                    let interface = interface.name;
                    let error = MulticastError::Join { group, interface, source };
                    let message = error.to_string();
                    log::warn!(error = %message, "multicast is not available on an interface");
                    result = Err(error);
                }
            }
        }
        result
    }

    /// Returns `true` if the group is joined only on loopback, so that no other host receives it.
    pub(crate) fn is_local(&self) -> bool {
        self.group.interfaces.iter().all(|interface| interface.is_loopback)
    }

    pub(crate) const fn group(&self) -> &MulticastGroup {
        &self.group
    }

    /// Receives datagrams without blocking. See [`UdpPort::try_recv`].
    pub(crate) fn try_recv(&self, arena: &mut RecvArena) -> io::Result<RecvBatch> {
        self.port.try_recv(arena)
    }

    /// Returns the underlying socket.
    pub(super) const fn port(&self) -> &UdpPort {
        &self.port
    }

    /// Returns a snapshot of the counters. Only the receive counters are used.
    pub(crate) fn counters(&self) -> Counters {
        self.port.counters()
    }
}

/// Returns the address to bind for receiving from `group`.
///
/// Binding the group address filters out other traffic to the same port. IPv6 groups of link-local
/// or narrower scope use the wildcard address instead, because they are distinct on each interface,
/// and a socket bound to one could serve only one interface.
const fn bind_addr(group: SocketAddr) -> SocketAddr {
    match group {
        SocketAddr::V6(v6) if v6.ip().segments()[0] & SCOPE_MASK <= SCOPE_LINK_LOCAL => {
            SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), group.port())
        }
        _ => group,
    }
}

/// The scope bits in the first segment of an IPv6 multicast address (RFC 4291, section 2.7).
const SCOPE_MASK: u16 = 0x000f;
const SCOPE_LINK_LOCAL: u16 = 2;

fn join_on(port: &UdpPort, group: IpAddr, index: u32) -> io::Result<()> {
    let socket = SockRef::from(&port.socket);
    match group {
        IpAddr::V4(v4) => {
            socket.join_multicast_v4_n(&v4, &socket2::InterfaceIndexOrAddress::Index(index))
        }
        IpAddr::V6(v6) => socket.join_multicast_v6(&v6, index),
    }
}

fn leave_on(port: &UdpPort, group: IpAddr, index: u32) -> io::Result<()> {
    let socket = SockRef::from(&port.socket);
    match group {
        IpAddr::V4(v4) => {
            socket.leave_multicast_v4_n(&v4, &socket2::InterfaceIndexOrAddress::Index(index))
        }
        IpAddr::V6(v6) => socket.leave_multicast_v6(&v6, index),
    }
}

fn select_interfaces(
    group: SocketAddr,
    names: &[String],
    all: &[Interface],
) -> Result<Vec<Interface>, MulticastError> {
    if names.is_empty() {
        let usable = |candidate: &&Interface| candidate.is_up && candidate.has_family(group.ip());
        let mut selected: Vec<Interface> = all
            .iter()
            .filter(usable)
            .filter(|candidate| candidate.is_multicast && !candidate.is_loopback)
            .cloned()
            .collect();
        if selected.is_empty() {
            selected = all
                .iter()
                .filter(usable)
                .filter(|candidate| candidate.is_loopback)
                .cloned()
                .collect();
        }
        return Ok(selected);
    }
    let mut selected: Vec<Interface> = Vec::with_capacity(names.len());
    for name in names {
        let address: Option<IpAddr> = name.parse().ok();
        let matches_name = |candidate: &&Interface| {
            candidate.name == *name || address.is_some_and(|ip| candidate.addresses.contains(&ip))
        };
        let found =
            all.iter().find(matches_name).ok_or_else(|| MulticastError::UnknownInterface {
                group,
                name: name.clone(),
                interfaces: iface::describe(all),
            })?;
        // An interface may be listed by both name and address. Use it once to avoid duplicate
        // datagrams.
        if selected.iter().all(|candidate| candidate.index != found.index) {
            selected.push(found.clone());
        }
    }
    Ok(selected)
}
