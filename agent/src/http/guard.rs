//! Middleware that validates and authorises a request before it reaches its handler.
//!
//! There are three kinds of caller. An operator has the bearer token or is a trusted local user
//! ([`super::listen`]), and may do anything. A dashboard session ([`super::sessions`]) may read the
//! fleet's state and run diagnostics. If no token is configured, an anonymous client can read the
//! peer's state. Health checks are always public, and so is the fact that a path does not exist.
//!
//! Each kind has its own limits, so viewers cannot lock an operator out. Every request also passes
//! the checks in [`super::origin`].

use std::pin::pin;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::body::discard;
use super::error::ApiError;
use super::limits::{
    AUTHENTICATED_REQUESTS_MAX, REQUEST_TIMEOUT, SESSION_REQUESTS_MAX, URI_BYTES_MAX,
    VIEWER_STREAMS_MAX,
};
use super::origin::{Origin, check_origin, check_site};
use super::serve::{BusyGuard, Connection};
use super::sessions::Sessions;
use super::token::{BearerToken, presented};

/// The access rule of a route. A client with the token, or a trusted local user, passes every rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Never needs a token. For health checks, whose probes have none, and for signing in.
    Public,
    /// A `GET` needs a token or a session only if a token is configured; other methods always need
    /// the token. For routes that show the state of peers but no application data.
    PeerState,
    /// Always needs a token or a session. For diagnostics, which may reveal keys or send requests
    /// to other peers, but read no values and change neither data nor configuration.
    Viewer,
    /// Like [`Viewer`](Self::Viewer) for a `GET`; other methods always need the token.
    ViewerGet,
    /// Always needs a token.
    Authenticated,
}

/// The sender of a request.
#[derive(Clone, Copy)]
enum Caller {
    Operator,
    Session { expires_at: Instant },
    Anonymous,
}

/// Enforces access rules, the limits on requests in flight and the request timeout.
pub(super) struct Guard {
    /// A reload of the agent's configuration can replace the token.
    token: RwLock<Option<BearerToken>>,
    origins: Vec<Origin>,
    pub(super) sessions: Sessions,
    /// Ends the streams of viewers.
    token_changed: Arc<Notify>,
    /// The request slots of operators.
    slots: Arc<Semaphore>,
    session_slots: Arc<Semaphore>,
    session_streams: Arc<Semaphore>,
    anonymous_streams: Arc<Semaphore>,
}

/// A request of an operator or a session in flight. Occupies a request slot and protects its
/// connection from eviction until dropped.
#[derive(Debug)]
pub(super) struct AuthenticatedRequest {
    /// `None` if the connection belongs to the server of an embedding service.
    _busy: Option<BusyGuard>,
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
    pub(super) fn new(token: Option<BearerToken>, origins: Vec<Origin>) -> Arc<Self> {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Arc::new(Self {
            token: RwLock::new(token),
            origins,
            sessions: Sessions::new(),
            token_changed: Arc::default(),
            slots: semaphore(AUTHENTICATED_REQUESTS_MAX),
            session_slots: semaphore(SESSION_REQUESTS_MAX),
            session_streams: semaphore(VIEWER_STREAMS_MAX),
            anonymous_streams: semaphore(VIEWER_STREAMS_MAX),
        })
    }

    /// Returns a new guard with the same token, which allows `origins`.
    pub(super) fn with_origins(&self, origins: Vec<Origin>) -> Arc<Self> {
        Self::new(self.token().clone(), origins)
    }

    fn token(&self) -> RwLockReadGuard<'_, Option<BearerToken>> {
        self.token.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_token(&self) -> bool {
        self.token().is_some()
    }

    /// Replaces the token for later requests, and ends the sessions that the old one may have
    /// opened. Returns `false` and does nothing if it is the current token.
    pub(super) fn set_token(&self, token: BearerToken) -> bool {
        if self.token().as_ref() == Some(&token) {
            return false;
        }
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = Some(token);
        self.sessions.clear(Instant::now());
        self.token_changed.notify_waiters();
        true
    }

    /// Returns how many more requests of operators can be in flight.
    #[cfg(feature = "strong")]
    pub(super) fn free_slots(&self) -> usize {
        self.slots.available_permits()
    }

    /// Waits until no request of an operator is in flight. New ones get 503 during the wait.
    pub(super) async fn drain(&self) {
        // The semaphore is never closed.
        let permits = u32::try_from(AUTHENTICATED_REQUESTS_MAX).unwrap_or(u32::MAX);
        drop(self.slots.acquire_many(permits).await);
    }

    /// Validates and authorises an API request, then runs its handler.
    pub(super) async fn handle(
        self: Arc<Self>,
        access: Access,
        mut request: Request,
        next: Next,
    ) -> Response {
        let caller = self.identify(&request);
        let admitted = self
            .check(&request)
            .and_then(|()| check_site(request.headers()))
            .and_then(|()| self.authorize(access, caller, &request))
            .and_then(|()| self.take_slot(caller, &request));
        let slot = match admitted {
            Ok(slot) => slot.map(Arc::new),
            Err(error) => return reject(request, error).await,
        };
        if let Some(slot) = &slot {
            // Streaming responses keep a clone, because they outlive the handler.
            request.extensions_mut().insert(Arc::clone(slot));
        }
        self.limit_stream(run_with_timeout(request, next).await, caller, slot)
    }

    /// Validates a request for a file of the dashboard, to which other sites may link.
    pub(super) async fn handle_asset(self: Arc<Self>, request: Request, next: Next) -> Response {
        match self.check(&request) {
            Ok(()) => next.run(request).await,
            Err(error) => reject(request, error).await,
        }
    }

    /// Responds to an unknown path. This needs no token, so a misconfigured probe sees the real
    /// cause.
    pub(super) async fn not_found(self: Arc<Self>, request: Request) -> Response {
        let message = "no such path; the health checks are /livez, /readyz and /health, metrics \
                       are at /metrics, and the API is under /v1/";
        let error = self.check(&request).err();
        reject(request, error.unwrap_or_else(|| ApiError::new(StatusCode::NOT_FOUND, message)))
            .await
    }

    fn check(&self, request: &Request) -> Result<(), ApiError> {
        check_uri(request)?;
        check_origin(request, &self.origins)
    }

    /// Only the interface's own listener attaches a [`Connection`], so the server of an embedding
    /// service has no trusted local users.
    fn identify(&self, request: &Request) -> Caller {
        let is_trusted = connection(request).is_some_and(|connection| connection.trusted);
        if is_trusted || self.token().as_ref().is_some_and(|token| token.matches(request.headers()))
        {
            return Caller::Operator;
        }
        presented(request.headers())
            .and_then(|token| self.sessions.expiry(token, Instant::now()))
            .map_or(Caller::Anonymous, |expires_at| Caller::Session { expires_at })
    }

    /// Applies the access rule.
    fn authorize(&self, access: Access, caller: Caller, request: &Request) -> Result<(), ApiError> {
        let is_get = request.method() == Method::GET;
        match (caller, access) {
            (Caller::Operator, _)
            | (_, Access::Public)
            | (Caller::Session { .. }, Access::Viewer) => Ok(()),
            (Caller::Session { .. }, Access::PeerState | Access::ViewerGet) if is_get => Ok(()),
            (Caller::Anonymous, Access::PeerState) if is_get && !self.has_token() => Ok(()),
            (Caller::Session { .. }, _) => Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "a dashboard session cannot change anything or read values; use the admin token",
            )),
            (Caller::Anonymous, _) => Err(self.unauthorized(access, request)),
        }
    }

    /// Returns a 401 error that lists the ways to authenticate.
    fn unauthorized(&self, access: Access, request: &Request) -> ApiError {
        let reason = match *self.token() {
            Some(_) if request.headers().contains_key(AUTHORIZATION) => {
                "the bearer token does not match the agent's token"
            }
            Some(_) => "a bearer token is required: send `Authorization: Bearer TOKEN`",
            None => {
                "a bearer token is required, but the agent has none configured; start it with \
                 --http-token-file"
            }
        };
        let browser = match access {
            Access::Viewer | Access::ViewerGet => "; to sign in a browser, run `weft dashboard`",
            _ => "",
        };
        let path = request.uri().path();
        let socket = connection(request).and_then(|connection| connection.socket.as_ref());
        let socket = socket.map_or_else(String::new, |option| {
            format!(
                "; root and the agent's own user can use the Unix socket instead: \
                 curl {option} http://localhost{path}"
            )
        });
        ApiError::new(StatusCode::UNAUTHORIZED, format!("{reason}{browser}{socket}"))
    }

    /// Takes a request slot. Anonymous requests have none, so their connections can be evicted.
    fn take_slot(
        &self,
        caller: Caller,
        request: &Request,
    ) -> Result<Option<AuthenticatedRequest>, ApiError> {
        let (slots, limit) = match caller {
            Caller::Operator => (&self.slots, AUTHENTICATED_REQUESTS_MAX),
            Caller::Session { .. } => (&self.session_slots, SESSION_REQUESTS_MAX),
            Caller::Anonymous => return Ok(None),
        };
        let permit = Arc::clone(slots).try_acquire_owned().map_err(|_| {
            ApiError::unavailable(format!(
                "too many requests in flight (limit {limit}); retry later"
            ))
        })?;
        let busy = connection(request).cloned().map(BusyGuard::new);
        Ok(Some(AuthenticatedRequest { _busy: busy, _permit: permit }))
    }

    /// Counts a viewer's event stream against the limit of its kind, and ends it with the session
    /// or when the token changes.
    fn limit_stream(
        &self,
        response: Response,
        caller: Caller,
        slot: Option<Arc<AuthenticatedRequest>>,
    ) -> Response {
        let is_stream =
            response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream");
        let (streams, expires_at) = match caller {
            Caller::Session { expires_at } if is_stream => {
                (&self.session_streams, Some(expires_at))
            }
            Caller::Anonymous if is_stream => (&self.anonymous_streams, None),
            _ => return response,
        };
        let Ok(permit) = Arc::clone(streams).try_acquire_owned() else {
            let message = format!(
                "too many dashboards are open (limit {VIEWER_STREAMS_MAX}); close one or use \
                 another agent"
            );
            return ApiError::unavailable(message).into_response();
        };
        let token_changed = Arc::clone(&self.token_changed).notified_owned();
        let expiry = async move {
            let _held = (permit, slot);
            match expires_at {
                Some(deadline) => drop(timeout_at(deadline, token_changed).await),
                None => token_changed.await,
            }
        };
        response.map(|body| Body::from_stream(body.into_data_stream().take_until(expiry)))
    }
}

fn connection(request: &Request) -> Option<&Arc<Connection>> {
    request.extensions().get()
}

async fn reject(request: Request, error: ApiError) -> Response {
    discard(request.into_body()).await;
    error.into_response()
}

/// Runs a handler. The timeout ends when the response starts, so it does not limit streams.
async fn run_with_timeout(mut request: Request, next: Next) -> Response {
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

fn check_uri(request: &Request) -> Result<(), ApiError> {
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
    Ok(())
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

    #[tokio::test(start_paused = true)]
    async fn stream_ends_when_its_session_expires() {
        let guard = Guard::new(None, Vec::new());
        let endless = Body::from_stream(futures_util::stream::pending::<std::io::Result<String>>());
        let response = ([(CONTENT_TYPE, "text/event-stream")], endless).into_response();
        let expires_at = Instant::now() + Duration::from_secs(3_600);
        let body = guard.limit_stream(response, Caller::Session { expires_at }, None).into_body();
        assert_eq!(guard.session_streams.available_permits(), VIEWER_STREAMS_MAX - 1);
        let end = timeout(Duration::from_secs(3_601), axum::body::to_bytes(body, 1)).await;
        assert!(end.is_ok() && Instant::now() >= expires_at);
        assert_eq!(guard.session_streams.available_permits(), VIEWER_STREAMS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn streams_of_viewers_end_when_the_token_changes() {
        let expires_at = Instant::now() + Duration::from_secs(3_600);
        for caller in [Caller::Session { expires_at }, Caller::Anonymous] {
            let guard = Guard::new(None, Vec::new());
            let body =
                Body::from_stream(futures_util::stream::pending::<std::io::Result<String>>());
            let response = ([(CONTENT_TYPE, "text/event-stream")], body).into_response();
            let body = guard.limit_stream(response, caller, None).into_body();
            assert!(guard.set_token(BearerToken::new("0123456789abcdef").unwrap()));
            assert!(timeout(Duration::from_secs(1), axum::body::to_bytes(body, 1)).await.is_ok());
        }
    }
}
