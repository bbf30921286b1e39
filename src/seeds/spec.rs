//! The text forms of a seed.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use thiserror::Error;

use super::{DEFAULT_PORT, SeedAddr};
use crate::text;

pub(super) const PORT_MISSING: &str =
    "the port is missing, and only a name with a dot can omit it here";
/// Maximum length of a DNS name.
const HOST_BYTES_MAX: usize = 253;

/// A parsed seed: a place to look for peers when joining a mesh.
///
/// Parse one from the text forms that [`MeshBuilder::seed`](crate::MeshBuilder::seed) accepts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SeedSpec {
    /// An IP address and port, such as `10.0.0.1:7946` or `[2001:db8::1]:7946`.
    Addr(SocketAddr),
    /// A DNS name and port, such as `weft.example.org:7946`. All of its addresses are used.
    Host {
        /// The DNS name.
        host: String,
        /// The port to use with each of the name's addresses.
        port: u16,
    },
    /// A file with one seed per line, such as `file:/etc/weft/seeds`. `#` starts a comment.
    File(PathBuf),
}

/// The error returned when a string cannot be parsed as a [`SeedSpec`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "seed {value:?} is not valid: {problem}; a seed is \"ip:port\", \"[ipv6]:port\", \"host:port\" or \"file:PATH\""
)]
pub struct InvalidSeed {
    /// The rejected text, truncated to 80 characters.
    pub value: String,
    /// A description of the problem.
    pub problem: &'static str,
}

impl FromStr for SeedSpec {
    type Err = InvalidSeed;

    fn from_str(text: &str) -> Result<Self, InvalidSeed> {
        let invalid = |problem| InvalidSeed { value: text.chars().take(80).collect(), problem };
        if let Some(path) = text.strip_prefix("file:") {
            if path.is_empty() {
                return Err(invalid("the path is missing"));
            }
            return Ok(Self::File(path.into()));
        }
        if text.contains("://") {
            return Err(invalid("a seed is not a URL, so remove the scheme"));
        }
        // A name is resolved, even `localhost`, because it can have addresses of both families.
        let is_numeric = text.starts_with(|c: char| c.is_ascii_digit() || c == '[');
        if let Some(addr) = text::address::parse(text, Some(DEFAULT_PORT)).filter(|_| is_numeric) {
            return if addr.port() == 0 {
                Err(invalid("port 0 cannot be contacted"))
            } else if addr.ip().is_unspecified() {
                Err(invalid("the unspecified address cannot be contacted"))
            } else {
                Ok(Self::Addr(addr))
            };
        }
        if text.parse::<IpAddr>().is_ok() {
            return Err(invalid("the brackets around the address are missing"));
        }
        if text.trim().contains(char::is_whitespace) {
            return Err(invalid("it contains a space, but seeds are separated by commas"));
        }
        let (host, port) = text
            .rsplit_once(':')
            .map_or((text, Ok(DEFAULT_PORT)), |(host, port)| (host, port.parse()));
        let port = match port {
            Ok(0) => return Err(invalid("port 0 cannot be contacted")),
            Ok(port) => port,
            Err(_) => return Err(invalid("the port is not a number from 1 to 65535")),
        };
        check_host(host).map_err(invalid)?;
        // A lookup would send a key or token to the name server.
        if text::may_be_secret(text) && !is_hyphenated_words(text) {
            return Err(invalid(PORT_MISSING));
        }
        Ok(Self::Host { host: host.to_owned(), port })
    }
}

/// Recognises a name such as `checkout-api-v2-peers`. A generated secret has longer mixed parts.
fn is_hyphenated_words(text: &str) -> bool {
    let is_word = |part: &str| part.len() <= 3 || part.bytes().all(|b| b.is_ascii_lowercase());
    text.contains('-') && text.split('-').all(is_word)
}

fn check_host(host: &str) -> Result<(), &'static str> {
    if host.is_empty() {
        return Err("the host is missing");
    }
    if host.len() > HOST_BYTES_MAX {
        return Err("the host is longer than 253 bytes");
    }
    if !host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)) {
        return Err("the host contains characters other than letters, digits, '-', '.' and '_'");
    }
    // Otherwise a mistyped address such as "10.0.0.300" would be looked up in DNS forever.
    if host.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Err("the host is neither an IP address nor a name");
    }
    Ok(())
}

impl fmt::Display for SeedSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Addr(addr) => addr.fmt(f),
            Self::Host { host, port } => write!(f, "{host}:{port}"),
            Self::File(path) => write!(f, "file:{}", path.display()),
        }
    }
}

/// A [`SeedSpec`] that remembers whether its port was omitted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seed {
    /// The address, name or file.
    pub spec: SeedSpec,
    /// See [`SeedAddr::is_range`].
    pub(crate) is_range: bool,
}

impl Seed {
    /// Returns the seed's meaning at one of its addresses.
    pub(crate) const fn at(&self, first: SocketAddr) -> SeedAddr {
        SeedAddr { first, is_range: self.is_range }
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        match &self.spec {
            SeedSpec::File(path) => Some(path),
            SeedSpec::Addr(_) | SeedSpec::Host { .. } => None,
        }
    }

    /// Returns whether the seed is on loopback, as far as its text shows.
    pub(crate) fn is_loopback(&self) -> bool {
        match &self.spec {
            SeedSpec::Addr(addr) => addr.ip().is_loopback(),
            SeedSpec::Host { host, .. } => host.eq_ignore_ascii_case("localhost"),
            SeedSpec::File(_) => false,
        }
    }
}

impl From<SeedSpec> for Seed {
    fn from(spec: SeedSpec) -> Self {
        Self { spec, is_range: false }
    }
}

impl FromStr for Seed {
    type Err = InvalidSeed;

    fn from_str(text: &str) -> Result<Self, InvalidSeed> {
        let spec = text.parse()?;
        let end = text::trim(text).rsplit(':').next();
        let has_port = end.is_some_and(|end| end.parse::<u16>().is_ok());
        Ok(Self { is_range: !has_port && !matches!(spec, SeedSpec::File(_)), spec })
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.spec.to_string();
        let host = text.strip_suffix(&format!(":{DEFAULT_PORT}")).filter(|_| self.is_range);
        f.write_str(host.unwrap_or(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(text: &str) -> SeedSpec {
        text.parse().unwrap()
    }

    #[test]
    fn seed_without_a_port_is_a_range_and_keeps_its_text() {
        for (texts, is_range) in [
            ("web-1 checkout-api-v2-peers a.example 10.0.0.1 [2001:db8::1] [::1]", true),
            ("web-1:7946 10.0.0.1:7946 [2001:db8::1]:7946 a:17946 file:/a file:a:7946", false),
        ] {
            for text in texts.split(' ') {
                let seed: Seed = text.parse().unwrap();
                assert_eq!((&*seed.to_string(), seed.is_range), (text, is_range));
            }
        }
        assert_eq!("7946".parse(), Ok(Seed::from(spec("127.0.0.1:7946"))));
    }

    #[test]
    fn seed_spec_round_trips_through_text() {
        for text in ["10.0.0.1:7946", "[2001:db8::1]:7946", "seed.example.org:1", "file:/a/b c"] {
            assert_eq!(spec(text).to_string(), text);
        }
        assert_eq!(spec("localhost:7946"), SeedSpec::Host { host: "localhost".into(), port: 7946 });
    }

    #[test]
    fn invalid_seed_error_names_problem_and_valid_forms() {
        for (text, problem) in [
            ("", "the host is missing"),
            ("file:", "the path is missing"),
            ("10.0.0", "neither"),
            ("0123456789abcdef0123456789abcdef", "the port is missing"),
            ("f81d4fae-7dec-11d0-a765-00a0c91e6bf6", "the port is missing"),
            ("2001:db8::1", "brackets"),
            ("10.0.0.1:0", "port 0"),
            ("0.0.0.0:7946", "unspecified"),
            ("host:0", "port 0"),
            ("host:65536", "not a number"),
            ("host:port", "not a number"),
            (":7946", "the host is missing"),
            ("a b:7946", "commas"),
            ("a!b:7946", "characters"),
            ("http://host:7946", "remove the scheme"),
            ("10.0.0.300:7946", "neither"),
        ] {
            let error = text.parse::<SeedSpec>().unwrap_err().to_string();
            assert!(error.contains(problem), "{text:?}: {error}");
            assert!(error.contains("\"file:PATH\""), "{error}");
        }
        let long = format!("{}:1", "x".repeat(10_000));
        assert!(long.parse::<SeedSpec>().unwrap_err().to_string().len() < 400);
    }
}
