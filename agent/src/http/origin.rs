//! Defences against web pages that make an operator's browser send requests to the interface.
//!
//! To prevent DNS rebinding, `Host` must be an IP address, `localhost` or the host of an allowed
//! origin. To prevent cross-site request forgery, `Origin`, if present, must be that address or an
//! allowed origin, and API requests must not be marked as cross-site. Handlers also require
//! `Content-Type: application/json` for a request body, which forces a CORS preflight.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use axum::extract::Request;
use axum::http::header::{HOST, ORIGIN};
use axum::http::{HeaderMap, StatusCode, Version};
use weft::text::{excerpt, trim};

use super::error::ApiError;

/// The maximum length of a DNS name.
const HOST_BYTES_MAX: usize = 253;

/// A scheme, host and port under which clients may reach the interface, such as that of a TLS
/// proxy. It is displayed as browsers send it: in lower case and without a default port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    scheme: &'static str,
    host: String,
    port: u16,
}

impl Origin {
    /// Parses `HOST[:PORT]`. IPv6 addresses must be in brackets.
    fn with_scheme(scheme: &'static str, authority: &str) -> Option<Self> {
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !authority.ends_with(']') => (host, port.parse().ok()?),
            _ => (authority, default_port(scheme)),
        };
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let host = match host.strip_prefix('[') {
            Some(rest) => format!("[{}]", rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?),
            None if (1..=HOST_BYTES_MAX).contains(&host.len())
                && host.bytes().all(is_name_byte) =>
            {
                host.to_ascii_lowercase()
            }
            None => return None,
        };
        Some(Self { scheme, host, port })
    }

    fn has_authority(&self, authority: &str) -> bool {
        Self::with_scheme(self.scheme, authority).as_ref() == Some(self)
    }
}

impl FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let origin = trim(text).split_once("://").and_then(|(given, rest)| {
            let scheme = ["http", "https"].into_iter().find(|s| s.eq_ignore_ascii_case(given))?;
            Self::with_scheme(scheme, rest.trim_end_matches('/'))
        });
        origin.ok_or_else(|| {
            format!(
                "{} is not an origin: use http://HOST[:PORT] or https://HOST[:PORT] with an ASCII \
                 host and no path or wildcard, such as https://weft.example.com",
                excerpt(text)
            )
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)?;
        if self.port == default_port(self.scheme) { Ok(()) } else { write!(f, ":{}", self.port) }
    }
}

fn default_port(scheme: &str) -> u16 {
    if scheme == "https" { 443 } else { 80 }
}

/// Checks the `Host` and `Origin` headers.
pub(super) fn check_origin(request: &Request, allowed: &[Origin]) -> Result<(), ApiError> {
    let host = host(request)?;
    let is_address = is_address_or_localhost(host);
    if !is_address && !allowed.iter().any(|origin| origin.has_authority(host)) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "host names are rejected to prevent DNS rebinding: use an IP address or localhost, or \
             allow this one with --http-origin (`allow_origin` in a service)",
        ));
    }
    let is_allowed = |origin: &str| {
        let is_host = |rest: &str| is_address && rest.eq_ignore_ascii_case(host);
        origin.strip_prefix("http://").is_some_and(is_host)
            || origin.parse().is_ok_and(|origin| allowed.contains(&origin))
    };
    if !request.headers().get_all(ORIGIN).iter().all(|value| value.to_str().is_ok_and(is_allowed)) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "cross-origin requests are not allowed: Origin must match the Host header, or be \
             allowed with --http-origin (`allow_origin` in a service)",
        ));
    }
    Ok(())
}

/// Rejects a request that another site started. An image or a link sends no `Origin`.
pub(super) fn check_site(headers: &HeaderMap) -> Result<(), ApiError> {
    if headers.get_all("sec-fetch-site").iter().any(|site| site == "cross-site") {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "cross-site requests are not allowed: enter the URL in the address bar",
        ));
    }
    Ok(())
}

fn host(request: &Request) -> Result<&str, ApiError> {
    let mut hosts = request.headers().get_all(HOST).iter();
    match (hosts.next(), hosts.next(), request.uri().authority()) {
        (Some(host), None, _) => host
            .to_str()
            .map_err(|_| ApiError::bad_request("the Host header is not printable ASCII")),
        // A service that mounts the routes may speak HTTP/2, which has `:authority` instead.
        (None, _, Some(authority)) if request.version() >= Version::HTTP_2 => {
            Ok(authority.as_str())
        }
        _ => Err(ApiError::bad_request("exactly one Host header is required")),
    }
}

/// Returns whether `authority` is an IP address or `localhost`, with an optional port. IPv6
/// addresses must be in brackets.
fn is_address_or_localhost(authority: &str) -> bool {
    if let Some(rest) = authority.strip_prefix('[') {
        let Some((inner, port)) = rest.split_once(']') else { return false };
        return inner.parse::<Ipv6Addr>().is_ok() && is_port(port.strip_prefix(':'), port);
    }
    let (host, port) = match authority.split_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (authority, None),
    };
    let is_localhost = host.eq_ignore_ascii_case("localhost");
    (is_localhost || host.parse::<IpAddr>().is_ok()) && is_port(port, "")
}

/// Returns whether `port` is a valid port number or, without a port, whether `trailing` is empty.
fn is_port(port: Option<&str>, trailing: &str) -> bool {
    port.map_or_else(|| trailing.is_empty(), |port| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn is_accepted(host: &str, origin: Option<&str>, allowed: &[&str]) -> bool {
        let request = origin.into_iter().fold(Request::builder(), |r, o| r.header(ORIGIN, o));
        let request = request.header(HOST, host).body(Body::empty()).expect("valid request");
        let allowed: Vec<_> = allowed.iter().map(|text| text.parse().expect("valid")).collect();
        check_origin(&request, &allowed).is_ok()
    }

    #[test]
    fn host_must_be_ip_address_or_localhost() {
        for good in ["127.0.0.1", "127.0.0.1:7980", "localhost:1", "LocalHost", "[::1]:80", "[::1]"]
        {
            assert!(is_address_or_localhost(good), "{good}");
        }
        for bad in [
            "",
            "evil.example",
            "evil.example:7980",
            "localhost.evil.example",
            "[::1",
            ":80",
            "127.0.0.1:",
            "127.0.0.1:x",
            "[::1]x",
            "[evil]:80",
            "127.0.0.1.evil.example",
        ] {
            assert!(!is_address_or_localhost(bad), "{bad}");
        }
    }

    #[test]
    fn origin_must_match_host() {
        let check = |origin| is_accepted("127.0.0.1:7980", Some(origin), &[]);
        assert!(check("http://127.0.0.1:7980"));
        assert!(!check("http://127.0.0.1:8080"));
        assert!(!check("https://127.0.0.1:7980"));
        assert!(!check("http://evil.example"));
        assert!(!check("null"));
    }

    #[test]
    fn allowed_origin_admits_only_its_own_scheme_host_and_port() {
        let check = |host, origin| is_accepted(host, origin, &["https://weft.example"]);
        // A proxy either forwards the host or replaces it with the agent's address.
        for host in ["weft.example", "WEFT.example:443", "127.0.0.1:7980"] {
            assert!(check(host, None) && check(host, Some("https://weft.example")), "{host}");
            for origin in ["http://weft.example", "https://weft.example:8443", "https://a.example"]
            {
                assert!(!check(host, Some(origin)), "{host} {origin}");
            }
        }
        for host in ["weft.example:80", "a.weft.example", "weft.example.org", "example"] {
            assert!(!check(host, None), "{host}");
        }
    }

    #[test]
    fn http2_authority_replaces_the_host_header() {
        let check = |uri, version| {
            let request = Request::builder().uri(uri).version(version).body(Body::empty());
            check_origin(&request.unwrap(), &[]).map_err(|error| error.status().as_u16())
        };
        assert_eq!(check("http://127.0.0.1:1/", Version::HTTP_2), Ok(()));
        assert_eq!(check("http://weft.example/", Version::HTTP_2), Err(403));
        assert_eq!(check("http://127.0.0.1:1/", Version::HTTP_11), Err(400));
    }

    #[test]
    fn origins_are_normalised_or_rejected() {
        for (text, expected) in [
            (" HTTPS://Weft.Example:443/\r", "https://weft.example"),
            ("http://shop_1:8080", "http://shop_1:8080"),
            ("http://shop:443", "http://shop:443"),
            ("https://[0::1]", "https://[::1]"),
            ("https://[::1]:8443", "https://[::1]:8443"),
        ] {
            assert_eq!(text.parse::<Origin>().unwrap().to_string(), expected);
        }
        let hosts = ["", "*", "*.a", "a/weft", "a:", "a:65536", "u@a", "::1", "[a]", "ü", "a b"];
        let others = ["", "*", "null", "weft.example", "ftp://a"].map(String::from);
        for bad in hosts.map(|host| format!("https://{host}")).into_iter().chain(others) {
            assert!(bad.parse::<Origin>().is_err(), "{bad}");
        }
    }
}
