//! The connection that all requests share, which is replaced regularly and after any failure.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, Shared};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use weft::broker::BrokerError;

use super::server::Server;

/// Allows for finding a primary, a TLS handshake and the creation of a bucket.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the rate of connection attempts, however many requests are failing.
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Bounds the time on a server that keeps working after the URL has come to lead to another one.
const REPLACE_INTERVAL: Duration = Duration::from_secs(5);

type Connecting<S> = LocalBoxFuture<'static, Result<S, BrokerError>>;
type Connection<S> = Shared<Connecting<Rc<S>>>;

pub(super) struct Link<S> {
    connect: Box<dyn Fn() -> Connecting<S>>,
    /// The connection, or the attempt to make one, which outlives a request that is cancelled.
    current: RefCell<Option<Rc<Connection<S>>>>,
    next_attempt: Cell<Instant>,
    primary: RefCell<Option<(String, u16)>>,
    failovers: watch::Sender<()>,
}

impl<S: Server + 'static> Link<S> {
    pub(super) fn new<F>(connect: impl Fn() -> F + 'static) -> Self
    where
        F: Future<Output = Result<S, BrokerError>> + 'static,
    {
        Self {
            connect: Box::new(move || connect().boxed_local()),
            current: RefCell::default(),
            next_attempt: Cell::new(Instant::now()),
            primary: RefCell::default(),
            failovers: watch::Sender::new(()),
        }
    }

    /// Connects if necessary, and then gives `request` up to `limit` to finish.
    pub(super) async fn call<T>(
        &self,
        limit: Duration,
        request: impl AsyncFnOnce(&S) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let connection =
            Rc::clone(self.current.borrow_mut().get_or_insert_with(|| self.start_connecting()));
        let result = match Shared::clone(&connection).await {
            Ok(server) => {
                self.note_primary(&server);
                within(limit, request(&server)).await
            }
            Err(error) => Err(error),
        };
        // A timeout can mean a dead connection, and an error reply a demoted primary.
        if result.is_err() {
            self.current.borrow_mut().take_if(|current| Rc::ptr_eq(current, &connection));
        }
        result
    }

    /// Keeps replacing the connection. While no new one works, the existing one stays in use.
    pub(super) async fn follow_url(&self) -> Infallible {
        loop {
            sleep(REPLACE_INTERVAL).await;
            let connection = self.start_connecting();
            if let Ok(server) = Shared::clone(&connection).await {
                self.current.replace(Some(connection));
                self.note_primary(&server);
            }
        }
    }

    /// Returns a receiver that is signalled when a connection leads to another primary.
    pub(super) fn failovers(&self) -> watch::Receiver<()> {
        self.failovers.subscribe()
    }

    fn note_primary(&self, server: &S) {
        if self.primary.borrow().as_ref() != server.primary() {
            self.primary.replace(server.primary().cloned());
            self.failovers.send_replace(());
        }
    }

    fn start_connecting(&self) -> Rc<Connection<S>> {
        let start = self.next_attempt.get().max(Instant::now());
        self.next_attempt.set(start + CONNECT_INTERVAL);
        let connecting = (self.connect)();
        let attempt = async move {
            sleep_until(start).await;
            within(CONNECT_TIMEOUT, connecting).await.map(Rc::new)
        };
        Rc::new(attempt.boxed_local().shared())
    }
}

async fn within<T>(
    limit: Duration,
    future: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BrokerError> {
    timeout(limit, future).await.unwrap_or_else(|_| Err(no_answer(limit)))
}

pub(super) fn no_answer(limit: Duration) -> BrokerError {
    BrokerError::unavailable(format_args!(
        "no answer within {limit:?}; check the server and the network"
    ))
}
