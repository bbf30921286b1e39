//! Parsers for setting values. The caller prefixes each error with the origin of the value.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_proto::id::{ClusterName, Label, PeerName};

use super::path::expand_home;
use crate::seeds::{DEFAULT_PORT, SeedSpec};
use crate::text::{duration, excerpt, trim};
use crate::types::FailureDetector;
use crate::view::HorizonPolicy;

pub use crate::seeds::Seed;

/// Longer than any intended wait, and short enough to add to an `Instant`.
pub const WAIT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// A longer send interval would save few packets, and use up much of a staleness bound.
const SEND_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Parses an address in any form of [`crate::text::address::parse`].
pub fn address(text: &str, default_port: Option<u16>) -> Result<SocketAddr, String> {
    crate::text::address::parse(text, default_port).ok_or_else(|| {
        let text = excerpt(text);
        format!("{text} is not an address: use IP:PORT, such as 127.0.0.1:7946 or [::1]:7946")
    })
}

/// Removes `SCHEME://` and a trailing slash from an address that is written as a URL.
pub fn without_scheme<'a>(text: &'a str, scheme: &str) -> &'a str {
    match trim(text).split_once("://") {
        Some((given, rest)) if given.eq_ignore_ascii_case(scheme) => rest.trim_end_matches('/'),
        _ => trim(text),
    }
}

/// Parses the UDP address to listen on.
pub fn bind(text: &str) -> Result<SocketAddr, String> {
    address(without_scheme(text, "udp"), Some(DEFAULT_PORT))
}

/// Parses an address that has no port. An IPv6 address then needs no brackets.
pub fn ip_alone(text: &str) -> Option<IpAddr> {
    let text = trim(text).trim_matches(['[', ']']);
    let is_localhost = text.eq_ignore_ascii_case("localhost");
    // The zone of an IPv6 address has no meaning on other hosts.
    let ip = text.split_once('%').filter(|_| !text.contains(']')).map_or(text, |(ip, _)| ip);
    if is_localhost { "127.0.0.1" } else { ip }.parse().ok()
}

/// Validates a seed, and returns its normal form.
pub fn seed(text: &str) -> Result<String, String> {
    match unpadded(text).parse::<Seed>().map_err(|error| error.to_string())? {
        Seed { spec: SeedSpec::File(file), .. } => {
            Ok(SeedSpec::File(expand_home(&file)?).to_string())
        }
        seed => Ok(seed.to_string()),
    }
}

/// Like [`trim`], but also removes the invisible joiners, which can be part of a cache key.
pub fn unpadded(text: &str) -> &str {
    text.trim_matches(|c: char| {
        matches!(c, '\u{200c}' | '\u{200d}' | '\u{2060}')
            || trim(c.encode_utf8(&mut [0; 4])).is_empty()
    })
}

/// Parses an address that other peers can send to. An IP address alone has the port `bound`.
pub fn reachable(text: &str, bound: u16) -> Result<SocketAddr, String> {
    if let Ok(port) = trim(text).parse::<u16>() {
        return Err(format!("{port} names no host: use this host's own IP, as in IP:{port}"));
    }
    let addr = address(without_scheme(text, "udp"), Some(bound))?;
    if addr.ip().is_unspecified() || addr.ip().is_multicast() || addr.port() == 0 {
        return Err(format!("other peers cannot send to {addr}: use this host's own IP and port"));
    }
    Ok(addr)
}

/// Like [`reachable`], but an IP address alone has port 0, which stands for the bound port.
pub(crate) fn advertise(text: &str) -> Result<SocketAddr, String> {
    reachable(text, DEFAULT_PORT)?;
    address(without_scheme(text, "udp"), Some(0))
}

/// Parses a multicast group and port, or `off`.
pub fn multicast(text: &str) -> Result<Option<SocketAddr>, String> {
    (!text.eq_ignore_ascii_case("off")).then(|| group(text)).transpose()
}

fn group(text: &str) -> Result<SocketAddr, String> {
    let addr = address(text, None)?;
    if !addr.ip().is_multicast() || addr.port() == 0 {
        return Err(format!(
            "{addr} is not a multicast group and port: for IPv4, use a group in 239.0.0.0/8"
        ));
    }
    Ok(addr)
}

/// Parses a boolean in a flag or an environment variable.
pub fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{} is not a boolean: use true or false", excerpt(text))),
    }
}

/// Parses a number of members that includes this peer.
pub fn member_count(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|&count| count > 0);
    count.ok_or_else(|| "expected a number of members, at least 1 (this peer)".to_owned())
}

/// Parses a cluster name.
pub fn cluster(text: &str) -> Result<ClusterName, String> {
    ClusterName::new(text).map_err(|error| error.to_string())
}

/// Parses a peer name.
pub fn peer_name(text: &str) -> Result<PeerName, String> {
    PeerName::new(text).map_err(|error| error.to_string())
}

/// Parses a region or zone.
pub fn label(text: &str) -> Result<Label, String> {
    Label::new(text).map_err(|error| error.to_string())
}

/// Parses a horizon policy.
pub fn horizon(text: &str) -> Result<HorizonPolicy, String> {
    let known = [HorizonPolicy::Available, HorizonPolicy::Strict];
    let found = known.into_iter().find(|policy| policy.word().eq_ignore_ascii_case(text));
    found.ok_or_else(|| {
        format!("{} is not a horizon policy: use available or strict", excerpt(text))
    })
}

/// Parses a failure-detector profile.
pub fn failure_detector(text: &str) -> Result<FailureDetector, String> {
    let known = [FailureDetector::Local, FailureDetector::Lan, FailureDetector::Wan];
    let found = known.into_iter().find(|known| known.to_string().eq_ignore_ascii_case(trim(text)));
    found.ok_or_else(|| {
        format!("{} is not a failure-detector profile: use local, lan or wan", excerpt(text))
    })
}

/// Parses the interval between probes.
pub fn probe_interval(text: &str) -> Result<Duration, String> {
    let interval = duration::parse(text, WAIT_MAX)?;
    if !FailureDetector::PROBE_INTERVALS.contains(&interval) {
        let (min, max) = FailureDetector::PROBE_INTERVALS.into_inner();
        return Err(format!("{} is not a probe interval: use {min:?} to {max:?}", excerpt(text)));
    }
    Ok(interval)
}

/// Parses the least interval between packets.
pub fn send_interval(text: &str) -> Result<Duration, String> {
    let unreadable =
        |_| format!("{} is not a send interval: use 0 to {SEND_INTERVAL_MAX:?}", excerpt(text));
    check_send_interval(duration::parse(text, Duration::MAX).map_err(unreadable)?)
}

pub(crate) fn check_send_interval(interval: Duration) -> Result<Duration, String> {
    if interval > SEND_INTERVAL_MAX {
        return Err(format!(
            "{interval:?} would delay invalidations too long: use 0 to {SEND_INTERVAL_MAX:?}, such \
             as 4ms"
        ));
    }
    Ok(interval)
}
