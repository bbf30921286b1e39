//! Parsers for setting values. The caller prefixes each error with the origin of the value.

use std::net::SocketAddr;

use weft::SeedSpec;

/// A tebibyte.
const SIZE_MIB_MAX: u32 = 1 << 20;

/// `ip:port`; port 0 asks the system for a free one.
pub(super) fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        format!("\"{text}\" is not an address: use IP:PORT, such as 127.0.0.1:7946 or [::1]:7946")
    })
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

/// A place to look for peers. Whether a name resolves is found out later, for ever.
pub(super) fn seed(text: &str) -> Result<String, String> {
    text.parse().map(|seed: SeedSpec| seed.to_string()).map_err(|error| error.to_string())
}

/// The words for yes and no that people put into environment variables.
pub(super) fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("\"{text}\" is not a boolean: use true or false")),
    }
}

/// A size such as `512MiB` or `2GiB`, in MiB.
pub(super) fn mebibytes(text: &str) -> Result<u32, String> {
    let read = |digits: &str, unit: u32| digits.trim_end().parse::<u32>().ok()?.checked_mul(unit);
    let size = match (text.strip_suffix("MiB"), text.strip_suffix("GiB")) {
        (Some(digits), _) => read(digits, 1),
        (_, Some(digits)) => read(digits, 1_024),
        _ => None,
    };
    size.filter(|size| (1..=SIZE_MIB_MAX).contains(size)).ok_or_else(|| {
        format!("\"{text}\" is not a valid size: use 1MiB to 1024GiB, such as 512MiB or 2GiB")
    })
}
