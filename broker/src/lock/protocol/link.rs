//! The connection that all requests share, which is replaced after any failure.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, Shared};
use tokio::time::{Instant, sleep_until, timeout};
use weft::broker::BrokerError;

/// Allows for finding a primary, a TLS handshake and the creation of a bucket.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the rate of connection attempts, however many requests are failing.
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

type Connecting<S> = LocalBoxFuture<'static, Result<S, BrokerError>>;
type Connection<S> = Shared<Connecting<Rc<S>>>;

pub(super) struct Link<S> {
    connect: Box<dyn Fn() -> Connecting<S>>,
    /// The connection, or the attempt to make one, which outlives a request that is cancelled.
    current: RefCell<Option<Rc<Connection<S>>>>,
    next_attempt: Cell<Instant>,
}

impl<S: 'static> Link<S> {
    pub(super) fn new<F>(connect: impl Fn() -> F + 'static) -> Self
    where
        F: Future<Output = Result<S, BrokerError>> + 'static,
    {
        Self {
            connect: Box::new(move || connect().boxed_local()),
            current: RefCell::default(),
            next_attempt: Cell::new(Instant::now()),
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
            Ok(server) => within(limit, request(&server)).await,
            Err(error) => Err(error),
        };
        // A timeout can mean a dead connection, and an error reply a demoted primary.
        if result.is_err() {
            self.current.borrow_mut().take_if(|current| Rc::ptr_eq(current, &connection));
        }
        result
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
