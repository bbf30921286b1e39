//! Parsers for setting values. The caller prefixes each error with the origin of the value.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use weft::invalidation::Scope;
pub(super) use weft::setting::value::{
    address, bind, cluster, failure_detector, horizon, label, member_count, probe_interval,
    reachable, send_interval, switch, without_scheme,
};
use weft::text::{excerpt, list, trim};
use weft_proto::id::{Namespace, PeerName};
use weft_proto::limits::PEER_NAME_BYTES_MAX;

pub(super) const HTTP_PORT: u16 = 7980;
const MIB: u64 = 1 << 20;
/// 1 MB to 1 TiB.
const SIZE_RANGE: std::ops::RangeInclusive<u64> = 1_000_000..=1 << 40;

/// The `multicast` setting: a group address, or off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MulticastConfig {
    Off,
    Group(SocketAddr),
}

impl fmt::Display for MulticastConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::Group(addr) => write!(f, "{addr}"),
        }
    }
}

/// The `http` setting: the admin API's listen address, or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpListen {
    Off,
    At(SocketAddr),
}

impl fmt::Display for HttpListen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(addr) => write!(f, "{addr}"),
        }
    }
}

/// Parses a size in bytes. `Mi` and `MiB` are powers of 1,024; `M` and `MB` are powers of 1,000.
///
/// A plain number is bytes. One such as `512`, which may mean megabytes, is out of range.
pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes = || {
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let unit = trim(unit).to_ascii_lowercase();
        let prefix = unit.strip_suffix('b').unwrap_or(&unit);
        let power = |prefixes: [&str; 5], base: f64| {
            (0..).zip(prefixes).find(|(_, known)| *known == prefix).map(|(n, _)| base.powi(n))
        };
        let factor = power(["", "k", "m", "g", "t"], 1_000.0)
            .or_else(|| power(["", "ki", "mi", "gi", "ti"], 1_024.0))?;
        // The cast saturates, so negative and huge sizes are out of range.
        Some((trim(number).parse::<f64>().ok()? * factor).round() as u64)
    };
    bytes().filter(|bytes| SIZE_RANGE.contains(bytes)).ok_or_else(|| {
        let text = excerpt(text);
        format!("{text} is not a valid size: use 1MB to 1024GiB, such as 512MiB, 512MB or 1.5GiB")
    })
}

/// Formats a size exactly, in a form that [`size`] accepts.
pub(super) fn format_size(bytes: u64) -> String {
    match (bytes % MIB, bytes % 1_000_000) {
        (0, _) => format!("{}MiB", bytes / MIB),
        (_, 0) => format!("{}MB", bytes / 1_000_000),
        _ => format!("{bytes}B"),
    }
}

pub(super) fn compare_interval(text: &str) -> Result<Duration, String> {
    let interval = super::duration::parse(text)?;
    if interval < Duration::from_millis(100) {
        return Err("the interval is too short: use at least 100ms".to_owned());
    }
    Ok(interval)
}

pub(super) fn count(text: &str, min: usize) -> Result<usize, String> {
    let count = trim(text).parse().ok().filter(|&count| count >= min);
    count.ok_or_else(|| format!("{} is not a whole number of at least {min}", excerpt(text)))
}

pub(super) fn multicast(text: &str) -> Result<MulticastConfig, String> {
    Ok(weft::setting::value::multicast(text)?.map_or(MulticastConfig::Off, MulticastConfig::Group))
}

pub(super) fn interface(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("a multicast interface must be a name or an IP address".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses a number from 0 to 1, or a percentage.
pub(super) fn fraction(text: &str) -> Result<f64, String> {
    let (number, whole) = trim(text).strip_suffix('%').map_or((text, 1.0), |rest| (rest, 100.0));
    let fraction = trim(number).parse::<f64>().ok().map(|number| number / whole);
    fraction.filter(|fraction| (0.0..=1.0).contains(fraction)).ok_or_else(|| {
        format!(
            "{} is not a fraction: use a number from 0 to 1, such as 0.95, or 95%",
            excerpt(text)
        )
    })
}

pub(super) fn namespace(text: &str) -> Result<String, String> {
    Namespace::new(text).map(|name| name.to_string()).map_err(|error| error.to_string())
}

/// Parses a peer name. One that is too long for the wire, but not for a host, node or pod, keeps its
/// start and ends in a hash. Peers and voters know each other by the result, so it must not change.
pub(super) fn peer_name(text: &str) -> Result<PeerName, String> {
    const DNS_NAME_BYTES_MAX: usize = 253;
    let is_long = (PEER_NAME_BYTES_MAX + 1..=DNS_NAME_BYTES_MAX).contains(&text.len());
    if !is_long || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return weft::setting::value::peer_name(text);
    }
    // The wire protocol fixes this hash function.
    let suffix = format!("-{:016x}", cluster("weft")?.key_hasher().hash(text.as_bytes()).0);
    let start = &text[..PEER_NAME_BYTES_MAX - suffix.len()];
    weft::setting::value::peer_name(&format!("{start}{suffix}"))
}

pub(super) fn voter(text: &str) -> Result<String, String> {
    let name = peer_name(trim(text));
    name.map(|name| name.to_string()).map_err(|error| format!("{error}; separate names by commas"))
}

pub(super) fn scope(text: &str) -> Result<String, String> {
    // A pattern that was split at a comma leaves a part without `=`.
    let hint = if text.contains('=') { "" } else { "; write \\, for a comma in a pattern" };
    text.parse::<Scope>().map(|scope| scope.to_string()).map_err(|error| format!("{error}{hint}"))
}

/// Parses `REGION` or `REGION=HOST:PORT`. The address may start with `tcp://`.
pub(super) fn link(text: &str) -> Result<String, String> {
    let invalid = |problem| format!("link {} {problem}: use REGION=HOST:PORT", excerpt(text));
    let (region, addr) =
        text.split_once('=').map_or((text, None), |(region, addr)| (region, Some(addr)));
    let region = label(trim(region))?;
    if region.as_str().is_empty() {
        return Err(invalid("has no region"));
    }
    let Some(addr) = addr else { return Ok(region.to_string()) };
    let addr = without_scheme(addr, "tcp");
    if addr.contains("://") {
        return Err(invalid("is a URL, but links use plain TCP"));
    }
    let (host, port) = addr.rsplit_once(':').unwrap_or((addr, ""));
    if !port.parse().is_ok_and(|port: u16| port != 0) {
        return Err(invalid("has no valid port"));
    }
    // The system resolver also accepts IPv6 addresses without brackets, and with a zone.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:%[]".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_allowed) {
        return Err(invalid("has no valid host"));
    }
    Ok(format!("{region}={addr}"))
}

pub(super) fn http(text: &str) -> Result<HttpListen, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(HttpListen::Off);
    }
    address(without_scheme(text, "http"), Some(HTTP_PORT)).map(HttpListen::At)
}

pub(super) fn origin(text: &str) -> Result<String, String> {
    text.parse::<crate::http::Origin>().map(|origin| origin.to_string())
}

/// Parses a list of `LEVEL` or `TARGET=LEVEL`, where `warning` is an alias of `warn`.
pub(crate) fn log_filter(text: &str) -> Result<String, String> {
    const BYTES_MAX: usize = 16 << 10;
    if text.len() > BYTES_MAX {
        return Err(format!("a log filter has at most {BYTES_MAX} bytes; name fewer targets"));
    }
    let directive = |item: &String| {
        let (target, level) = item.split_at(item.rfind('=').map_or(0, |at| at + 1));
        let level = if trim(level).eq_ignore_ascii_case("warning") { "warn" } else { trim(level) };
        match target.strip_suffix('=') {
            Some(target) => format!("{}={level}", trim(target)),
            None => level.to_owned(),
        }
    };
    let filter = list::split(text).iter().map(directive).collect::<Vec<_>>().join(",");
    crate::telemetry::logs::check_filter(&filter)?;
    Ok(filter)
}
