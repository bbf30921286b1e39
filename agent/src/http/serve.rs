//! The accept loop and connection limit.
//!
//! At the limit, a new connection evicts the least recently served one, so idle clients cannot lock
//! out others, including health checks. A connection with an authenticated request in flight is
//! never evicted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tracing::{debug, warn};
use weft::mesh::monotonic_nanos;

use super::disconnect::{Handler, Pulse, Requester};
use super::limits::{
    AUTHENTICATED_REQUESTS_MAX, CONNECTIONS_MAX, HEAD_BYTES_MAX, HEAD_TIMEOUT, HEADERS_MAX,
    READ_BUFFER_BYTES_MAX, SESSION_REQUESTS_MAX, WRITE_TIMEOUT,
};
use super::listen::{Listeners, Stream};
use super::write_timeout::WriteTimeout;

/// Per-connection state, attached to each request as an extension.
#[derive(Debug)]
pub(super) struct Connection {
    /// Whether the client is a trusted local user, which needs no token.
    pub(super) trusted: bool,
    /// `curl`'s option for the interface's Unix socket, if it has one.
    pub(super) socket: Option<Arc<str>>,
    /// Whether an authenticated request is in flight.
    busy: AtomicBool,
    /// Whether another limit counts this connection, which is then never evicted.
    detached: AtomicBool,
    /// When the connection was accepted or last finished an authenticated request, in nanoseconds
    /// of the monotonic clock.
    served_at: AtomicU64,
}

impl Connection {
    pub(super) fn new(trusted: bool, socket: Option<Arc<str>>) -> Arc<Self> {
        let served_at = AtomicU64::new(monotonic_nanos());
        let (busy, detached) = Default::default();
        Arc::new(Self { trusted, socket, busy, detached, served_at })
    }

    /// Exempts this connection from the limit. It must close after the current response.
    pub(super) fn detach(&self) {
        self.detached.store(true, Ordering::Relaxed);
    }

    // `Relaxed` suffices for the flags and `served_at`, because they publish no other data.
    fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed)
    }
}

/// Protects a connection from eviction until dropped.
#[derive(Debug)]
pub(super) struct BusyGuard(Arc<Connection>);

impl BusyGuard {
    pub(super) fn new(connection: Arc<Connection>) -> Self {
        connection.busy.store(true, Ordering::Relaxed);
        Self(connection)
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.served_at.store(monotonic_nanos(), Ordering::Relaxed);
        self.0.busy.store(false, Ordering::Relaxed);
    }
}

/// Serves connections until the future is dropped, which closes all of them.
pub(crate) async fn serve(listeners: Listeners, router: Router) {
    let socket = listeners.curl_option();
    let mut tasks = JoinSet::new();
    let (pulse, beat) = Pulse::start();
    tasks.spawn(beat);
    let mut connections: Vec<(Arc<Connection>, AbortHandle)> = Vec::new();
    loop {
        let (stream, trusted) = listeners.accept().await;
        // Reap finished tasks, so that neither collection outgrows the connection limits.
        while tasks.try_join_next().is_some() {}
        connections
            .retain(|(it, task)| !task.is_finished() && !it.detached.load(Ordering::Relaxed));
        if connections.len() >= CONNECTIONS_MAX {
            evict_idle(&mut connections);
        }
        let connection = Connection::new(trusted, socket.clone());
        let served =
            serve_connection(stream, Arc::clone(&connection), router.clone(), pulse.clone());
        connections.push((connection, tasks.spawn(served)));
        // Yield, so that a flood of new connections cannot starve the existing ones.
        tokio::task::yield_now().await;
    }
}

/// Closes the least recently served connection that is not busy.
fn evict_idle(connections: &mut Vec<(Arc<Connection>, AbortHandle)>) {
    // Guarantees that at least one connection can be evicted.
    const { assert!(AUTHENTICATED_REQUESTS_MAX + SESSION_REQUESTS_MAX < CONNECTIONS_MAX) };
    let idle = connections.iter().enumerate().filter(|(_, (connection, _))| !connection.is_busy());
    let oldest =
        idle.min_by_key(|(_, (connection, _))| connection.served_at.load(Ordering::Relaxed));
    if let Some((index, _)) = oldest {
        connections.swap_remove(index).1.abort();
    }
}

async fn serve_connection(
    stream: Box<dyn Stream>,
    connection: Arc<Connection>,
    router: Router,
    pulse: watch::Receiver<Pulse>,
) {
    let router_service = TowerToHyperService::new(router);
    let socket = match stream.as_fd().try_clone_to_owned() {
        Ok(socket) => Arc::new(socket),
        Err(error) => return warn!(%error, "admin interface cannot serve a connection"),
    };
    // A connection has one request in flight at a time.
    let (sender, mut unfinished) = mpsc::channel(1);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&connection));
        let requester = Requester::new(&request, &socket, pulse.clone());
        request.extensions_mut().insert(Arc::clone(&requester));
        Handler { future: Box::pin(router_service.call(request)), requester }.run(sender.clone())
    });
    let result = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(READ_BUFFER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(WriteTimeout::new(stream, WRITE_TIMEOUT)), service)
        .with_upgrades()
        .await;
    if let Err(error) = result {
        debug!(%error, "admin connection ended");
    }
    if let Ok(handler) = unfinished.try_recv() {
        handler.finish().await;
    }
}
