//! Middleware that validates and authorises a request before it reaches its handler.
//!
//! **Browser attacks.** A web page can make an operator's browser send requests to `127.0.0.1`. To
//! prevent DNS rebinding, `Host` must be an IP address or `localhost`. To prevent cross-site
//! request forgery, `Origin`, if present, must match that host and port. Handlers also require
//! `Content-Type: application/json` on a `POST`, which forces a CORS preflight.
//!
//! **Authorisation.** Requests that change keys, members or caches, or that reveal application
//! keys, always need the bearer token or a trusted local user ([`super::listen`]). If no token is
//! configured, any client can read the peer's state. Health checks are always public, and so is
//! the fact that a path does not exist.

use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::body::discard;
use super::error::ApiError;
use super::limits::{AUTHENTICATED_REQUESTS_MAX, REQUEST_TIMEOUT, URI_BYTES_MAX};
use super::serve::{BusyGuard, Connection};
use super::token::BearerToken;

/// The access rule of a route. A client with the token, or a trusted local user, passes every rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Never needs a token. For health checks, whose probes have none.
    Public,
    /// A `GET` needs a token only if one is configured; other methods always need it. For routes
    /// that show this peer's state but no application data.
    PeerState,
    /// Needs a token or a dashboard session. For routes that show keys but no values, and change
    /// nothing.
    Viewer,
    /// Always needs a token.
    Authenticated,
}

/// Enforces access rules, the limit on authenticated requests and the request timeout.
pub(super) struct Guard {
    token: Option<BearerToken>,
    slots: Arc<Semaphore>,
}

/// An authenticated request in flight. Occupies a request slot and protects its connection from
/// eviction until dropped.
#[derive(Debug)]
pub(super) struct AuthenticatedRequest {
    _busy: BusyGuard,
    _permit: OwnedSemaphorePermit,
}

/// Extends the timeout of one request. A handler sets it once it knows that the request waits for
/// other regions or for the Raft group.
#[derive(Clone, Debug, Default)]
pub(super) struct ExtraTime(Arc<OnceLock<Duration>>);

impl ExtraTime {
    pub(super) fn extend(&self, extra: Duration) {
        self.0.get_or_init(|| extra);
    }
}

impl Guard {
    pub(super) fn new(token: Option<BearerToken>) -> Arc<Self> {
        Arc::new(Self { token, slots: Arc::new(Semaphore::new(AUTHENTICATED_REQUESTS_MAX)) })
    }

    /// Returns how many more authenticated requests can be in flight.
    #[cfg(feature = "strong")]
    pub(super) fn free_slots(&self) -> usize {
        self.slots.available_permits()
    }

    /// Waits until no authenticated request is in flight. New ones get 503 during the wait.
    pub(super) async fn drain(&self) {
        // The semaphore is never closed.
        let permits = u32::try_from(AUTHENTICATED_REQUESTS_MAX).unwrap_or(u32::MAX);
        drop(self.slots.acquire_many(permits).await);
    }

    /// Validates and authorises a request, then runs its handler under the request timeout.
    ///
    /// The timeout ends when the response starts, so it does not limit streaming bodies.
    pub(super) async fn handle(
        self: Arc<Self>,
        access: Access,
        mut request: Request,
        next: Next,
    ) -> Response {
        let authenticated = match check(&request).and_then(|()| self.authorize(access, &request)) {
            Ok(authenticated) => authenticated.map(Arc::new),
            Err(error) => {
                discard(request.into_body()).await;
                return error.into_response();
            }
        };
        if let Some(authenticated) = &authenticated {
            // Streaming responses keep a clone, because they outlive the handler.
            request.extensions_mut().insert(Arc::clone(authenticated));
        }
        let extra = ExtraTime::default();
        request.extensions_mut().insert(extra.clone());
        let mut response = pin!(next.run(request));
        if let Ok(response) = timeout(REQUEST_TIMEOUT, &mut response).await {
            return response;
        }
        let extra = extra.0.get().copied().unwrap_or_default();
        timeout(extra, response).await.unwrap_or_else(|_| {
            let message = format!("the request timed out after {:?}", REQUEST_TIMEOUT + extra);
            ApiError::new(StatusCode::REQUEST_TIMEOUT, message).into_response()
        })
    }

    /// Applies the access rule. Returns `None` if an unauthenticated request is allowed.
    fn authorize(
        &self,
        access: Access,
        request: &Request,
    ) -> Result<Option<AuthenticatedRequest>, ApiError> {
        let connection = request.extensions().get::<Arc<Connection>>();
        let has_token = self.token.as_ref().is_some_and(|token| token.matches(request.headers()));
        if let Some(connection) = connection.filter(|connection| connection.trusted || has_token) {
            let permit = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
                ApiError::unavailable(format!(
                    "too many requests in flight (limit {AUTHENTICATED_REQUESTS_MAX}); retry later"
                ))
            })?;
            return Ok(Some(AuthenticatedRequest {
                _busy: BusyGuard::new(Arc::clone(connection)),
                _permit: permit,
            }));
        }
        let is_allowed = match access {
            Access::Public => true,
            Access::PeerState => request.method() == Method::GET && self.token.is_none(),
            Access::Viewer | Access::Authenticated => false,
        };
        if is_allowed {
            return Ok(None);
        }
        let path = request.uri().path();
        let reason = match self.token {
            Some(_) if request.headers().contains_key(AUTHORIZATION) => {
                "the bearer token does not match the agent's token"
            }
            Some(_) => "a bearer token is required: send `Authorization: Bearer TOKEN`",
            None => "a bearer token is required, but the agent has none configured",
        };
        let socket = connection.and_then(|connection| connection.socket.as_ref()).map_or_else(
            String::new,
            |name| {
                format!(
                    "; root and the agent's own user can use the Unix socket instead: \
                 curl --abstract-unix-socket {name} http://localhost{path}"
                )
            },
        );
        Err(ApiError::new(StatusCode::UNAUTHORIZED, format!("{reason}{socket}")))
    }
}

/// Responds to an unknown path. This needs no token, so a misconfigured probe sees the real cause.
pub(super) async fn not_found(request: Request) -> ApiError {
    let message = "no such path; the health checks are /livez and /readyz, metrics are at /metrics, \
                   and the API is under /v1/";
    let error = check(&request).err();
    discard(request.into_body()).await;
    error.unwrap_or_else(|| ApiError::new(StatusCode::NOT_FOUND, message))
}

fn check(request: &Request) -> Result<(), ApiError> {
    let uri_bytes = request.uri().path_and_query().map_or(0, |uri| uri.as_str().len());
    if uri_bytes > URI_BYTES_MAX {
        let message = format!(
            "the URL is too long: {uri_bytes} bytes, at most {URI_BYTES_MAX}; pass long keys in \
             key_hex"
        );
        return Err(ApiError::new(StatusCode::URI_TOO_LONG, message));
    }
    // The extractors would silently replace invalid UTF-8 with other characters.
    if !request.uri().path_and_query().is_none_or(|uri| is_valid_utf8(uri.as_str())) {
        return Err(ApiError::bad_request(
            "the URL is not valid percent-encoded UTF-8; pass binary keys in key_hex",
        ));
    }
    check_headers(request.headers())
}

/// Returns whether every percent escape is well formed and the decoded bytes are UTF-8.
fn is_valid_utf8(uri: &str) -> bool {
    let mut parts = uri.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let Some((digits, rest)) = part.split_at_checked(2) else { return false };
        let Ok(byte) = hex::decode(digits) else { return false };
        bytes.extend(byte);
        bytes.extend(rest.as_bytes());
    }
    std::str::from_utf8(&bytes).is_ok()
}

fn check_headers(headers: &HeaderMap) -> Result<(), ApiError> {
    let mut hosts = headers.get_all(HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return Err(ApiError::bad_request("exactly one Host header is required"));
    };
    let host = host
        .to_str()
        .map_err(|_| ApiError::bad_request("the Host header is not printable ASCII"))?;
    if !is_address_or_localhost(host) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "host names are rejected to prevent DNS rebinding: use an IP address or localhost",
        ));
    }
    let same_origin = |origin: &str| {
        origin.strip_prefix("http://").is_some_and(|rest| rest.eq_ignore_ascii_case(host))
    };
    for origin in headers.get_all(ORIGIN) {
        if !origin.to_str().is_ok_and(same_origin) {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "cross-origin requests are not allowed: Origin must match the Host header",
            ));
        }
    }
    Ok(())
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
    use super::*;

    #[test]
    fn uri_must_be_percent_encoded_utf8() {
        for good in ["/", "/v1/watch?key=a%20b+c", "/?key=%EF%BF%BD", "/?key=%c3%a9%25"] {
            assert!(is_valid_utf8(good), "{good}");
        }
        for bad in
            ["/?key=%ff", "/%c3", "/?key=%c3x%a9", "/?key=%", "/?key=%2", "/?key=%zz", "/%+1"]
        {
            assert!(!is_valid_utf8(bad), "{bad}");
        }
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
        let check = |origin: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, "127.0.0.1:7980".parse().expect("valid header value"));
            headers.insert(ORIGIN, origin.parse().expect("valid header value"));
            check_headers(&headers).is_ok()
        };
        assert!(check("http://127.0.0.1:7980"));
        assert!(!check("http://127.0.0.1:8080"));
        assert!(!check("https://127.0.0.1:7980"));
        assert!(!check("http://evil.example"));
        assert!(!check("null"));
    }
}
