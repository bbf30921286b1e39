//! Parsers for setting values. The caller prefixes each error with the origin of the value.

use std::net::SocketAddr;

use weft::text::{excerpt, trim};

const MIB: u64 = 1 << 20;
/// 1 MB to 1 TiB.
const SIZE_RANGE: std::ops::RangeInclusive<u64> = 1_000_000..=1 << 40;

/// Parses `IP:PORT`, `localhost:PORT`, or `:PORT` for all IPv4 addresses.
pub(super) fn address(text: &str) -> Result<SocketAddr, String> {
    let numeric = match trim(text).split_once(':') {
        Some(("", port)) => format!("0.0.0.0:{port}"),
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => format!("127.0.0.1:{port}"),
        _ => trim(text).to_owned(),
    };
    numeric.parse().map_err(|_| {
        let text = excerpt(text);
        format!("{text} is not an address: use IP:PORT, such as 127.0.0.1:7946 or [::1]:7946")
    })
}

/// Removes `SCHEME://` and a trailing slash from an address that is written as a URL.
pub(super) fn without_scheme<'a>(text: &'a str, scheme: &str) -> &'a str {
    match trim(text).split_once("://") {
        Some((given, rest)) if given.eq_ignore_ascii_case(scheme) => rest.trim_end_matches('/'),
        _ => trim(text),
    }
}

/// An address that others can send to.
pub(super) fn reachable(text: &str) -> Result<SocketAddr, String> {
    let addr = address(text)?;
    if addr.ip().is_unspecified() || addr.ip().is_multicast() || addr.port() == 0 {
        return Err(format!("other peers cannot send to {addr}: use this host's own IP and port"));
    }
    Ok(addr)
}

/// A multicast group and port.
pub(super) fn group(text: &str) -> Result<SocketAddr, String> {
    let addr = address(text)?;
    if !addr.ip().is_multicast() || addr.port() == 0 {
        return Err(format!(
            "{addr} is not a multicast group and port: for IPv4, use a group in 239.0.0.0/8"
        ));
    }
    Ok(addr)
}

/// Parses a boolean in a flag or an environment variable.
pub(crate) fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{} is not a boolean: use true or false", excerpt(text))),
    }
}

/// Parses a size in bytes. `Mi` and `MiB` are powers of 1,024; `M` and `MB` are powers of 1,000.
///
/// The unit is required, because a plain `512` is as likely to mean megabytes as bytes.
pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes = || {
        let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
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
