//! The ranges of duration settings and flags. [`weft::text::duration`] defines the syntax.

use std::time::Duration;

use weft::setting::value::WAIT_MAX;
use weft::text::duration;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Records carry a time to live as 32 bits of milliseconds.
const TTL_MAX: Duration = Duration::from_millis(u32::MAX as u64);
/// The longest lease that the library grants.
const LEASE_MAX: Duration = DAY.saturating_mul(30);

/// Parses a delay, which may be zero.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    duration::parse(text, WAIT_MAX)
}

/// Parses a timeout, which must not be zero.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match parse(text)? {
        Duration::ZERO => Err("the duration must be greater than zero".to_owned()),
        timeout => Ok(timeout),
    }
}

/// Parses a time limit of at least one millisecond.
pub(super) fn parse_millis(text: &str) -> Result<Duration, String> {
    lifetime(text, WAIT_MAX)
}

/// Parses the time to live of a replicated value.
pub(crate) fn parse_ttl(text: &str) -> Result<Duration, String> {
    lifetime(text, TTL_MAX)
}

/// Parses the lifetime of a lease.
pub(crate) fn parse_lease(text: &str) -> Result<Duration, String> {
    lifetime(text, LEASE_MAX)
}

/// Requests carry whole milliseconds, and a lease of zero milliseconds is a revocation.
fn lifetime(text: &str, max: Duration) -> Result<Duration, String> {
    let lifetime = duration::parse(text, max)?;
    if lifetime.as_millis() == 0 {
        return Err("the duration must be at least 1ms".to_owned());
    }
    Ok(lifetime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_limits_depend_on_the_parser() {
        assert!(parse("0").is_ok() && parse("365d").is_ok() && parse("366d").is_err());
        assert!(parse_timeout("0s").is_err() && parse_timeout("1ms").is_ok());
        assert_eq!(parse_ttl("4294967295ms"), Ok(TTL_MAX));
        assert!(parse_ttl("90d").unwrap_err().ends_with("limit of 49d17h2m47s295ms"));
        assert!(parse_lease("31d").unwrap_err().ends_with("limit of 30d"));
        assert!(parse_lease("0.5ms").is_err());
    }
}
