//! Decides whether a request still runs after its client has closed the connection.
//!
//! The client may not want the response, or may have timed out and written a newer value elsewhere.
//! Only time tells the two apart, so a change runs unless it has had to wait: in the socket while
//! this process was suspended, or in its handler.

use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::http::header::USER_AGENT;
use axum::http::{Method, Request};
use axum::response::Response;
use futures_util::future::BoxFuture;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout_at};

/// Identifies the `weft` command, which closes a connection early only when it gives up.
pub(crate) const COMMAND_USER_AGENT: &str = "weft";

/// A longer delay is a wait. It exceeds scheduling delays, and is below common client timeouts.
const DELAY_MAX: Duration = Duration::from_millis(500);
const PULSE_INTERVAL: Duration = Duration::from_millis(250);
/// How long after a suspension the sockets may still hold requests from that time.
const BACKLOG_TIME: Duration = Duration::from_secs(2);

/// When the server last showed that it runs, and when it last resumed after a suspension.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pulse {
    at: Instant,
    resumed_at: Option<Instant>,
}

impl Pulse {
    /// Returns the pulse, and the future that keeps it current.
    pub(super) fn start() -> (watch::Receiver<Self>, impl Future<Output = ()>) {
        let (sender, receiver) = watch::channel(Self { at: Instant::now(), resumed_at: None });
        (receiver, async move {
            loop {
                sleep(PULSE_INTERVAL).await;
                sender.send_modify(|pulse| *pulse = pulse.advanced());
            }
        })
    }

    fn advanced(self) -> Self {
        let at = Instant::now();
        let was_suspended = at > self.at + PULSE_INTERVAL + DELAY_MAX;
        Self { at, resumed_at: was_suspended.then_some(at).or(self.resumed_at) }
    }

    fn has_backlog(self) -> bool {
        self.advanced().resumed_at.is_some_and(|at| at.elapsed() < BACKLOG_TIME)
    }
}

/// The client of a request, attached to it as an extension.
#[derive(Debug)]
pub(super) struct Requester {
    socket: Weak<OwnedFd>,
    pulse: watch::Receiver<Pulse>,
    /// Whether the request is pointless without its response.
    needs_response: bool,
    received_at: OnceLock<Instant>,
}

impl Requester {
    pub(super) fn new<B>(
        request: &Request<B>,
        socket: &Arc<OwnedFd>,
        pulse: watch::Receiver<Pulse>,
    ) -> Arc<Self> {
        let needs_response = request.method() != Method::POST
            || request.uri().path() == "/v1/strong/locks/acquire"
            || request.headers().get(USER_AGENT).is_some_and(|it| it == COMMAND_USER_AGENT);
        let socket = Arc::downgrade(socket);
        Arc::new(Self { socket, pulse, needs_response, received_at: OnceLock::new() })
    }

    /// Notes that the whole request has arrived, and returns since when.
    pub(super) fn mark_received(&self) -> Instant {
        *self.received_at.get_or_init(Instant::now)
    }

    /// Returns whether a write must not start. Call it after reading the body.
    pub(super) fn has_given_up(&self) -> bool {
        (self.needs_response || self.pulse.borrow().has_backlog())
            && self.socket.upgrade().is_none_or(|socket| {
                let peeked = recv(&socket, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
                matches!(peeked, Ok((0, _)) | Err(Errno::CONNRESET))
            })
    }
}

/// The handler of a request in flight.
pub(super) struct Handler {
    pub(super) future: BoxFuture<'static, Result<Response, Infallible>>,
    pub(super) requester: Arc<Requester>,
}

impl Handler {
    /// Returns the future of the response. Hyper drops it when the client closes the connection,
    /// and the handler then goes to `unfinished`.
    pub(super) fn run(
        self,
        unfinished: mpsc::Sender<Self>,
    ) -> impl Future<Output = Result<Response, Infallible>> {
        let mut running = Running { handler: Some(self), unfinished };
        async move {
            let handler = running.handler.as_mut().expect("invariant: it has not finished");
            let response = handler.future.as_mut().await;
            drop(running.handler.take());
            response
        }
    }

    /// Continues without the client, until the request has had to wait.
    pub(super) async fn finish(self) {
        let deadline = self.requester.mark_received() + DELAY_MAX;
        if !self.requester.has_given_up() && Instant::now() < deadline {
            drop(timeout_at(deadline, self.future).await);
        }
    }
}

struct Running {
    handler: Option<Handler>,
    unfinished: mpsc::Sender<Handler>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(handler) = self.handler.take() {
            // This fails only if the server has closed the connection, which ends the request too.
            drop(self.unfinished.try_send(handler));
        }
    }
}
