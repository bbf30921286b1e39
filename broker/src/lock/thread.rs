//! The thread that serves the requests of one `Locks`, whatever the application's runtime does.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tracing::dispatcher::{self, Dispatch};
use weft::strong::{Error, LockKeeper, Outage};

use super::protocol::{Client, Clock, Request, Server, Timing};
use crate::BrokerError;

/// The most held locks and waiting requests. Each waiter polls, so more would flood the server.
const REQUESTS_MAX: usize = 1024;

type Admitted = (Request, OwnedSemaphorePermit);

/// The thread ends when all clones of its handle are dropped and all requests have ended.
#[derive(Clone)]
pub(super) struct Handle {
    requests: mpsc::Sender<Admitted>,
    slots: Arc<Semaphore>,
}

impl Handle {
    /// Starts the thread, and waits for its first connection.
    pub(super) async fn start<S, F>(
        address: String,
        ttl: Duration,
        connect: impl Fn() -> F + Send + 'static,
    ) -> Result<Self, BrokerError>
    where
        S: Server + 'static,
        F: Future<Output = Result<S, BrokerError>> + 'static,
    {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let (report, connected) = oneshot::channel();
        let run = move || {
            // A subscriber could block renewals, and the clients log credentials at debug level.
            // Without a subscriber, setting one would turn off the application's `log` fallback.
            let _silence =
                dispatcher::has_been_set().then(|| dispatcher::set_default(&Dispatch::none()));
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(async {
                    let (clock, rng) = (Clock::new(LockKeeper::now), fastrand::Rng::new());
                    let client = Client::new(address, connect, Timing::new(ttl), clock, rng);
                    let _ = report.send(client.connect().await);
                    client.following(serve(&client, receiver)).await;
                }),
                Err(error) => drop(report.send(Err(cannot_start(error)))),
            }
        };
        std::thread::Builder::new().name("weft-locks".into()).spawn(run).map_err(cannot_start)?;
        connected.await.map_err(cannot_start)??;
        Ok(Self { requests, slots: Arc::new(Semaphore::new(REQUESTS_MAX)) })
    }

    pub(super) fn submit(&self, request: Request) -> Result<(), Error> {
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            Error::Full(format!(
                "this client has {REQUESTS_MAX} held locks and waiting requests; release some"
            ))
        })?;
        // The queue has a place for every slot.
        self.requests.try_send((request, slot)).map_err(|_| has_ended())
    }
}

async fn serve<S: Server + 'static>(client: &Client<S>, mut requests: mpsc::Receiver<Admitted>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some((request, slot)) = requests.recv() => running.push(async move {
                client.serve(request).await;
                drop(slot);
            }),
            Some(()) = running.next() => {}
            else => return,
        }
    }
}

fn cannot_start(error: impl std::fmt::Display) -> BrokerError {
    BrokerError::unavailable(format_args!("cannot start the thread that renews locks: {error}"))
}

/// The error after a panic on the thread.
pub(super) fn has_ended() -> Error {
    Error::Unavailable(Outage::new("the thread that renews locks has ended; connect again"))
}
