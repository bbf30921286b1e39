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
use tokio::task::{AbortHandle, JoinSet};
use tracing::debug;
use weft::monotonic_nanos;

use super::limits::{
    CONNECTIONS_MAX, HEAD_BYTES_MAX, HEAD_TIMEOUT, HEADERS_MAX, KNOWN_REQUESTS_MAX,
    READ_BUFFER_BYTES_MAX, WRITE_TIMEOUT,
};
use super::listen::{Listeners, Stream};
use super::write_timeout::Timed;

/// What is known of a connection; its requests carry it.
#[derive(Debug)]
pub(super) struct Connection {
    /// Its user needs no token.
    pub(super) trusted: bool,
    /// The Unix socket beside the interface, if there is one.
    pub(super) socket: Option<Arc<str>>,
    /// It is being served after it has shown a secret.
    busy: AtomicBool,
    /// When it was accepted, or last served.
    served_at: AtomicU64,
}

impl Connection {
    pub(super) fn new(trusted: bool, socket: Option<Arc<str>>) -> Arc<Self> {
        let served_at = AtomicU64::new(monotonic_nanos());
        Arc::new(Self { trusted, socket, busy: AtomicBool::new(false), served_at })
    }

    // Flags and times publish nothing else: relaxed suffices.
    fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed)
    }
}

/// Keeps a connection while it lives.
#[derive(Debug)]
pub(super) struct Busy(Arc<Connection>);

impl Busy {
    pub(super) fn new(connection: Arc<Connection>) -> Self {
        connection.busy.store(true, Ordering::Relaxed);
        Self(connection)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.served_at.store(monotonic_nanos(), Ordering::Relaxed);
        self.0.busy.store(false, Ordering::Relaxed);
    }
}

/// Serves until the future is dropped, which closes every connection.
pub(crate) async fn serve(listeners: Listeners, router: Router) {
    let socket = listeners.socket_name();
    let mut tasks = JoinSet::new();
    let mut connections: Vec<(Arc<Connection>, AbortHandle)> = Vec::new();
    loop {
        let (stream, trusted) = listeners.accept().await;
        // Finished ones are collected here, so neither grows beyond the number of places.
        while tasks.try_join_next().is_some() {}
        connections.retain(|(_, task)| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            give_way(&mut connections);
        }
        let connection = Connection::new(trusted, socket.clone());
        let task = tasks.spawn(converse(stream, Arc::clone(&connection), router.clone()));
        connections.push((connection, task));
        // A crowd at the door must not keep those inside from being served.
        tokio::task::yield_now().await;
    }
}

/// Ends the connection that was served longest ago and is not busy.
fn give_way(connections: &mut Vec<(Arc<Connection>, AbortHandle)>) {
    // So that there always is one.
    const { assert!(KNOWN_REQUESTS_MAX < CONNECTIONS_MAX) };
    let idle = connections.iter().enumerate().filter(|(_, (each, _))| !each.is_busy());
    let oldest = idle.min_by_key(|(_, (each, _))| each.served_at.load(Ordering::Relaxed));
    if let Some((at, _)) = oldest {
        connections.swap_remove(at).1.abort();
    }
}

async fn converse(stream: Box<dyn Stream>, connection: Arc<Connection>, router: Router) {
    let answers = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&connection));
        answers.call(request)
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(READ_BUFFER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(Timed::new(stream, WRITE_TIMEOUT)), service)
        .with_upgrades()
        .await;
    if let Err(error) = served {
        debug!(%error, "admin connection ended");
    }
}
