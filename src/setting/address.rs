//! The address of a peer that is given none.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::seeds::{Seed, SeedSpec};

/// Returns loopback unless another host may be involved.
///
/// `addrs` are the advertised address and the multicast group. `awaits_hosts` is set for a peer
/// without seeds that other hosts may have as theirs.
pub fn default_ip(seeds: &[String], addrs: [Option<SocketAddr>; 2], awaits_hosts: bool) -> IpAddr {
    // The start reports malformed seeds.
    let seeds: Vec<Seed> = seeds.iter().filter_map(|seed| seed.parse().ok()).collect();
    let is_local = !awaits_hosts && addrs == [None; 2] && seeds.iter().all(Seed::is_loopback);
    let is_ipv6 = addrs.iter().flatten().any(SocketAddr::is_ipv6)
        || seeds.iter().any(|seed| matches!(seed.spec, SeedSpec::Addr(SocketAddr::V6(_))));
    match (is_local, is_ipv6) {
        (true, false) => Ipv4Addr::LOCALHOST.into(),
        (true, true) => Ipv6Addr::LOCALHOST.into(),
        (false, false) => Ipv4Addr::UNSPECIFIED.into(),
        (false, true) => Ipv6Addr::UNSPECIFIED.into(),
    }
}
