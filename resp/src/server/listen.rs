//! Addresses that a server can listen on.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use thiserror::Error;
use weft::text::{excerpt, trim};

/// The port that Redis clients assume.
const DEFAULT_PORT: u16 = 6379;

/// An address on which a server accepts clients.
///
/// The text form is `IP:PORT` or `unix:PATH`. Parsing also accepts `localhost:PORT`, `:PORT` for
/// all IPv4 addresses, a port on loopback, an IP address with port 6379, an absolute path, and the
/// URL forms `redis://IP:PORT`, `tcp://IP:PORT` and `unix://PATH`.
///
/// ```
/// use weft_resp::Listen;
///
/// assert_eq!("localhost:6380".parse(), Ok(Listen::Tcp(([127, 0, 0, 1], 6380).into())));
/// assert_eq!("unix:/run/weft/resp".parse(), Ok(Listen::Unix("/run/weft/resp".into())));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listen {
    /// A TCP address. With port 0, the operating system chooses a port.
    Tcp(SocketAddr),
    /// The path of a Unix socket. The process's umask determines which users can connect.
    Unix(PathBuf),
}

/// The error for text that is not a [`Listen`] address.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0} is not a listen address: use IP:PORT, such as 127.0.0.1:6380, or unix:PATH")]
pub struct InvalidListen(String);

impl Listen {
    /// Returns whether only processes on this host can connect.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        match self {
            Self::Tcp(addr) => addr.ip().to_canonical().is_loopback(),
            Self::Unix(_) => true,
        }
    }
}

impl FromStr for Listen {
    type Err = InvalidListen;

    fn from_str(text: &str) -> Result<Self, InvalidListen> {
        let text = trim(text);
        // The URL of a Redis server can contain a password, which must not reach a log.
        let shown = || if text.contains('@') { "a URL with a user".into() } else { excerpt(text) };
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let listen = match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            _ if text.starts_with('/') => unix(text),
            ("unix", path) => unix(path.unwrap_or(rest)),
            ("redis" | "tcp", Some(addr)) => tcp(addr.trim_end_matches('/')),
            _ => tcp(text),
        };
        listen.ok_or_else(|| InvalidListen(shown()))
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(addr) => write!(f, "{addr}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

fn unix(path: &str) -> Option<Listen> {
    (!path.is_empty() && !path.contains(char::is_control)).then(|| Listen::Unix(path.into()))
}

fn tcp(text: &str) -> Option<Listen> {
    weft::text::address::parse(text, Some(DEFAULT_PORT)).map(Listen::Tcp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_accepts_common_spellings() {
        for (text, canonical, is_local) in [
            (" 127.0.0.1:6380 ", "127.0.0.1:6380", true),
            ("LocalHost:1", "127.0.0.1:1", true),
            ("redis://[::1]:6380/", "[::1]:6380", true),
            ("tcp://192.0.2.1:6380", "192.0.2.1:6380", false),
            ("6380", "127.0.0.1:6380", true),
            ("redis://localhost", "127.0.0.1:6379", true),
            (":6380", "0.0.0.0:6380", false),
            ("unix:a:b", "unix:a:b", true),
            ("unix:///run/a", "unix:/run/a", true),
            ("/run/a", "unix:/run/a", true),
        ] {
            let listen: Listen = text.parse().unwrap();
            assert_eq!((listen.to_string().as_str(), listen.is_local()), (canonical, is_local));
            assert_eq!(canonical.parse(), Ok(listen));
        }
    }

    #[test]
    fn listen_rejects_other_text_without_showing_passwords() {
        for text in ["", "65536", "unix:", "cache:6380", "127.0.0", "rediss://127.0.0.1:1"] {
            assert!(text.parse::<Listen>().is_err(), "{text}");
        }
        let error = "redis://:hunter2@127.0.0.1:6380".parse::<Listen>().unwrap_err();
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
}
