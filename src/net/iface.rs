//! Lists the host's network interfaces and selects the address to advertise.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use super::sys;

/// Addresses reserved for documentation. No host uses them, so looking them up yields the default
/// route.
const ROUTE_PROBE_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1));
const ROUTE_PROBE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// An arbitrary port. Connecting a UDP socket sends no packets.
const DISCARD_PORT: u16 = 9;

/// A network interface with at least one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interface {
    /// The name assigned by the operating system.
    pub(crate) name: String,
    /// The interface index, which is used to join multicast groups.
    pub(crate) index: u32,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) is_up: bool,
    pub(crate) is_loopback: bool,
    /// Whether the interface supports multicast.
    pub(crate) is_multicast: bool,
}

impl Interface {
    /// Returns `true` if the interface has an address of the same family as `other`.
    pub(super) fn has_family(&self, other: IpAddr) -> bool {
        self.addresses.iter().any(|ip| ip.is_ipv4() == other.is_ipv4())
    }

    pub(super) fn first_v4(&self) -> Option<Ipv4Addr> {
        self.addresses.iter().find_map(|ip| match ip {
            IpAddr::V4(v4) => Some(*v4),
            IpAddr::V6(_) => None,
        })
    }
}

/// An error from determining the address to advertise to other peers.
// The messages include their cause. Spelling it `r#source` keeps `Error::source` from repeating it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdvertiseError {
    /// The configured address is a wildcard, such as `0.0.0.0` or `[::]`.
    #[error("cannot advertise an unspecified address; set one that other peers can reach")]
    Unspecified,
    /// No interface has an address of the same IP version as the bound address.
    #[error(
        "no address to advertise for {bind}: no interface has an address of that IP version \
         (available: {interfaces})"
    )]
    NoAddress {
        /// The bound address.
        bind: SocketAddr,
        /// A list of the available interfaces and their addresses.
        interfaces: String,
    },
    /// The network interfaces could not be listed.
    #[error("no address to advertise for {bind}: cannot list the interfaces: {source}")]
    List {
        /// The bound address.
        bind: SocketAddr,
        /// The underlying I/O error.
        r#source: io::Error,
    },
}

/// Lists the interfaces that have an address, in the operating system's order.
pub(crate) fn interfaces() -> io::Result<Vec<Interface>> {
    let mut found: Vec<Interface> = Vec::new();
    for entry in if_addrs::get_if_addrs()? {
        let Some(index) = entry.index else {
            continue;
        };
        let address = entry.ip();
        if let Some(known) = found.iter_mut().find(|known| known.index == index) {
            known.addresses.push(address);
            continue;
        }
        found.push(Interface {
            is_up: entry.is_oper_up(),
            is_loopback: entry.is_loopback(),
            is_multicast: sys::supports_multicast(&entry.name),
            addresses: vec![address],
            name: entry.name,
            index,
        });
    }
    Ok(found)
}

/// Formats interfaces on one line for error messages.
pub(super) fn describe(interfaces: &[Interface]) -> String {
    if interfaces.is_empty() {
        return "none".to_owned();
    }
    let describe_one = |interface: &Interface| {
        let addresses: Vec<String> = interface.addresses.iter().map(IpAddr::to_string).collect();
        format!("{} {}", interface.name, addresses.join(" "))
    };
    interfaces.iter().map(describe_one).collect::<Vec<_>>().join(", ")
}

/// Returns the address to advertise for a socket bound to `bind`.
///
/// This is `bind` itself unless it is a wildcard. A wildcard is replaced with the source address of
/// the default route, or else the first address of an interface that is up, or else loopback. The
/// port is unchanged. Fails if no interface has a suitable address.
pub(crate) fn advertise_for(bind: SocketAddr) -> Result<SocketAddr, AdvertiseError> {
    if !bind.ip().is_unspecified() {
        return Ok(bind);
    }
    // A socket bound to `[::]` also handles IPv4.
    let source_ip = match bind.ip() {
        IpAddr::V4(_) => source_ip_for(ROUTE_PROBE_V4),
        IpAddr::V6(_) => source_ip_for(ROUTE_PROBE_V6).or_else(|| source_ip_for(ROUTE_PROBE_V4)),
    };
    if let Some(ip) = source_ip {
        return Ok(SocketAddr::new(ip, bind.port()));
    }
    let interfaces = interfaces().map_err(|source| AdvertiseError::List { bind, source })?;
    choose(bind, &interfaces)
        .map(|ip| SocketAddr::new(ip, bind.port()))
        .ok_or_else(|| AdvertiseError::NoAddress { bind, interfaces: describe(&interfaces) })
}

/// Returns all addresses at which other hosts may reach a socket bound to the wildcard address
/// `bind`, starting with the one that [`advertise_for`] selects.
///
/// The list is empty while the host has no network.
pub(crate) fn reachable_addresses(bind: SocketAddr) -> Vec<SocketAddr> {
    let found = if_addrs::get_if_addrs().unwrap_or_default();
    let usable = |ip: &IpAddr| is_reachable_by_others(*ip) && (bind.is_ipv6() || ip.is_ipv4());
    let mut found: Vec<IpAddr> = found.iter().map(if_addrs::Interface::ip).filter(usable).collect();
    let first = advertise_for(bind).ok().map(|addr| addr.ip());
    found.sort_by_key(|ip| (Some(*ip) != first, ip.is_ipv4() != bind.is_ipv4(), *ip));
    found.dedup();
    found.into_iter().map(|ip| SocketAddr::new(ip, bind.port())).collect()
}

/// Returns `true` if `ip` is assigned to this host.
pub(crate) fn is_local_ip(ip: IpAddr) -> bool {
    let bound = UdpSocket::bind((ip, 0));
    !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Returns the source address of the route to `destination`, unless there is no route or other
/// hosts cannot reach that address.
pub(crate) fn source_ip_for(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match destination {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, DISCARD_PORT)).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified() && is_reachable_by_others(ip)).then_some(ip)
}

/// Returns the first suitable address of an interface that is up, using loopback as a last resort.
fn choose(bind: SocketAddr, interfaces: &[Interface]) -> Option<IpAddr> {
    let candidates = |loopback: bool| {
        interfaces
            .iter()
            .filter(move |interface| interface.is_up && interface.is_loopback == loopback)
            .flat_map(|interface| interface.addresses.iter().copied())
            .filter(move |ip| bind.is_ipv6() || ip.is_ipv4())
            .filter(move |ip| loopback || is_reachable_by_others(*ip))
    };
    // A dual-stack socket prefers its own family.
    let prefer = |mut found: Vec<IpAddr>| {
        found.sort_by_key(|ip| ip.is_ipv4() != bind.is_ipv4());
        found.first().copied()
    };
    prefer(candidates(false).collect()).or_else(|| prefer(candidates(true).collect()))
}

/// Returns `false` for loopback and link-local addresses. A link-local address is only usable with
/// an interface index, which differs between hosts.
const fn is_reachable_by_others(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(name: &str, is_up: bool, addresses: &[&str]) -> Interface {
        let addresses: Vec<IpAddr> =
            addresses.iter().map(|text| text.parse().expect("valid address")).collect();
        Interface {
            name: name.to_owned(),
            index: 1,
            is_up,
            is_loopback: addresses.iter().any(IpAddr::is_loopback),
            is_multicast: true,
            addresses,
        }
    }

    fn bind(text: &str) -> SocketAddr {
        text.parse().expect("valid address")
    }

    #[test]
    fn specific_address_is_advertised_unchanged() {
        let address = bind("127.0.0.1:7946");
        assert_eq!(advertise_for(address).expect("advertised address"), address);
    }

    #[test]
    fn unspecified_address_is_never_advertised() {
        for text in ["0.0.0.0:7946", "[::]:7946"] {
            let advertised = advertise_for(bind(text)).expect("advertised address");
            assert!(!advertised.ip().is_unspecified(), "{text} gave {advertised}");
            assert_eq!(advertised.port(), 7946);
        }
    }

    #[test]
    fn reachable_addresses_start_with_advertised_and_exclude_loopback() {
        for text in ["0.0.0.0:7946", "[::]:7946"] {
            let all = reachable_addresses(bind(text));
            assert!(all.iter().all(|addr| !addr.ip().is_loopback() && addr.port() == 7946));
            if let Some(first) = all.first() {
                assert_eq!(*first, advertise_for(bind(text)).expect("advertised address"));
            }
        }
    }

    #[test]
    fn choose_prefers_up_interface_and_own_family_over_loopback() {
        let lo = interface("lo", true, &["127.0.0.1", "::1"]);
        let down = interface("eth0", false, &["10.0.0.1"]);
        let link = interface("eth1", true, &["169.254.0.1", "fe80::1"]);
        let up = interface("eth2", true, &["10.0.0.3", "fd00::3"]);
        let all = [lo.clone(), down.clone(), link.clone(), up];
        let chosen = |bind_to: &str, available: &[Interface]| {
            choose(bind(bind_to), available).map(|ip| ip.to_string())
        };
        assert_eq!(chosen("0.0.0.0:1", &all).as_deref(), Some("10.0.0.3"));
        assert_eq!(chosen("[::]:1", &all).as_deref(), Some("fd00::3"));
        let few = [lo, down, link];
        assert_eq!(chosen("0.0.0.0:1", &few).as_deref(), Some("127.0.0.1"));
        assert_eq!(chosen("[::]:1", &few).as_deref(), Some("::1"));
        assert_eq!(chosen("0.0.0.0:1", &[]), None);
    }

    #[test]
    fn loopback_is_listed_once() {
        let all = interfaces().expect("list interfaces");
        let loopbacks: Vec<_> = all.iter().filter(|interface| interface.is_loopback).collect();
        assert_eq!(loopbacks.len(), 1, "{}", describe(&all));
        assert!(describe(&all).contains("127.0.0.1"), "{}", describe(&all));
    }
}
