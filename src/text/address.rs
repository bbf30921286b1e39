//! Listen addresses as people write them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::trim;

/// Parses `IP:PORT`, a port on loopback, or a host with `default_port` if there is one.
///
/// The host can also be `localhost`, or `*` or nothing for all IPv4 addresses.
#[must_use]
pub fn parse(text: &str, default_port: Option<u16>) -> Option<SocketAddr> {
    let text = trim(text);
    let port_alone = || Some((Ipv4Addr::LOCALHOST.into(), text.parse().ok()?));
    let host_alone = || Some((host(text).filter(|_| !text.is_empty())?, default_port?));
    let both = || {
        let (name, port) = text.rsplit_once(':')?;
        Some((host(name)?, port.parse().ok()?))
    };
    text.parse().ok().or_else(|| port_alone().or_else(host_alone).or_else(both).map(Into::into))
}

/// Other IPv6 addresses need brackets, because their last group could be meant as the port.
fn host(text: &str) -> Option<IpAddr> {
    match text {
        "" | "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::" | "::1" => text.parse().ok(),
        _ if text.eq_ignore_ascii_case("localhost") => Some(Ipv4Addr::LOCALHOST.into()),
        _ => format!("{text}:0").parse().ok().map(|addr: SocketAddr| addr.ip()),
    }
}
