//! Checks connections out of the application's pool, and replaces those that keep failing.

use std::io;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sqlx::pool::PoolConnection;
use sqlx::{Database, Pool};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::errors::{Class, is_rejected_commit, to_store_error};
use super::failover::Failover;
use crate::requests::Request;
use crate::store::StoreError;

/// Ends calls on a silent connection if the caller has no timeout of its own, as in a sweep.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long one batch of a sweep may keep a connection that other calls are waiting for.
const SWEEP_GRACE: Duration = Duration::from_secs(5);

/// How long a connection may take to answer a ping before it is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// A checkout that takes this long may be stuck on a silent connection.
const SLOW_ACQUIRE: Duration = Duration::from_secs(1);

/// Limits reconnections while an address keeps leading to a read-only server.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Allows for a commit that reaches the server just before its transaction would time out.
const COMMIT_MARGIN: Duration = Duration::from_secs(1);

/// Connection state that the clones of a store share.
#[derive(Debug)]
pub(super) struct Sessions {
    /// Identifies the database and table within this process.
    pub(super) scope: Option<String>,
    pub(super) failover: Failover,
    /// `false` if the table's engine may keep the changes of a transaction that fails.
    #[cfg(feature = "mysql")]
    pub(super) can_roll_back: bool,
    writers: Semaphore,
    /// Signalled whenever a call has to wait for a connection.
    contention: watch::Sender<()>,
    /// Set by an abandoned call and cleared by a successful one. Only a hint, hence `Relaxed`.
    is_stalled: AtomicBool,
    times: Mutex<Times>,
}

#[derive(Debug, Default)]
struct Times {
    /// When the idle connections were last closed.
    reconnected: Option<Instant>,
    /// When the last unanswered commit can no longer take effect.
    settled: Option<Instant>,
}

/// A connection that is checked out for one call.
pub(super) struct Session<'a, D: Database> {
    pub(super) connection: PoolConnection<D>,
    /// Set before `COMMIT_DELAY` is sent, to the time after which the server ends the transaction.
    pub(super) commit_window: Option<Duration>,
    pool: &'a Pool<D>,
    sessions: &'a Sessions,
    write_permit: Option<SemaphorePermit<'a>>,
    /// `None` until the call has finished.
    outcome: Option<Result<(), Class>>,
}

/// The connection that a constructor uses to open its table. Dropping it calls [`release`].
pub(super) struct Setup<D: Database>(PoolConnection<D>);

impl<D: Database> Setup<D> {
    pub(super) async fn acquire(pool: &Pool<D>) -> sqlx::Result<Self> {
        pool.acquire().await.map(Self)
    }

    pub(super) fn connection(&mut self) -> &mut D::Connection {
        &mut self.0
    }
}

impl<D: Database> Drop for Setup<D> {
    fn drop(&mut self) {
        release(&mut self.0);
    }
}

impl Sessions {
    pub(super) fn new<D: Database>(pool: &Pool<D>, scope: Option<String>) -> Self {
        let connections = pool.options().get_max_connections() as usize;
        let writers = Semaphore::new((connections - connections.div_ceil(4)).max(1));
        Self {
            scope,
            failover: Failover::default(),
            #[cfg(feature = "mysql")]
            can_roll_back: true,
            writers,
            contention: watch::Sender::new(()),
            is_stalled: AtomicBool::new(false),
            times: Mutex::default(),
        }
    }

    pub(super) async fn for_read<'a, D: Database>(
        &'a self,
        pool: &'a Pool<D>,
    ) -> Result<Session<'a, D>, StoreError> {
        let mut acquire = pin!(pool.acquire());
        let acquired = match timeout(SLOW_ACQUIRE, &mut acquire).await {
            Ok(acquired) => acquired,
            Err(_) => {
                self.contention.send_replace(());
                // Otherwise each silent connection in the pool would cost one failed call.
                take_idle(pool).iter_mut().for_each(release);
                acquire.await
            }
        };
        Ok(Session {
            connection: acquired.map_err(to_store_error)?,
            commit_window: None,
            pool,
            sessions: self,
            write_permit: None,
            outcome: None,
        })
    }

    pub(super) async fn for_write<'a, D: Database>(
        &'a self,
        pool: &'a Pool<D>,
    ) -> Result<Session<'a, D>, StoreError> {
        if self.writers.available_permits() == 0 {
            self.contention.send_replace(());
        }
        let permit = timeout(pool.options().get_acquire_timeout(), self.writers.acquire()).await;
        let Ok(Ok(permit)) = permit else { return Err(to_store_error(sqlx::Error::PoolTimedOut)) };
        let mut session = self.for_read(pool).await?;
        session.write_permit = Some(permit);
        Ok(session)
    }

    /// Runs one batch of a sweep, and abandons it after [`SWEEP_GRACE`] if any call had to wait.
    ///
    /// In a small pool, a sweep on a silent connection would otherwise block all writes until
    /// [`CALL_TIMEOUT`]. `batch` includes the checkout, whose ping can also go unanswered.
    pub(super) async fn yielding<D: Database>(
        &self,
        batch: impl Future<Output = Result<u64, StoreError>>,
    ) -> Result<u64, StoreError> {
        let mut contention = self.contention.subscribe();
        let is_needed = async {
            sleep(SWEEP_GRACE).await;
            contention.changed().await.is_ok()
        };
        tokio::select! {
            result = batch => result,
            true = is_needed, if is_remote::<D>() => {
                let message = format!("no response in {SWEEP_GRACE:?} while other calls waited");
                Err(StoreError::Transient(message.into()))
            }
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }

    /// Waits until every commit that has gone unanswered so far has been applied or rolled back.
    pub(super) async fn settle(&self) {
        let settled = self.times().settled;
        if let Some(settled) = settled {
            sleep_until(settled).await;
        }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Database> Session<'_, D> {
    /// Records the result of the call, which decides whether the connection is used again.
    pub(super) fn finish<T>(mut self, result: sqlx::Result<T>) -> Result<T, StoreError> {
        self.outcome = Some(result.as_ref().map(drop).map_err(Class::from_error));
        result.map_err(to_store_error)
    }

    /// Ends a read from a demoted server, and closes the connections to it.
    pub(super) fn leave_server(mut self) {
        self.outcome = Some(Err(Class::Demoted));
    }

    /// Closes the pool's idle connections, which lead to the same server as this one.
    fn reconnect_pool(&self) {
        let mut times = self.sessions.times();
        if times.reconnected.is_none_or(|last| last.elapsed() >= RECONNECT_INTERVAL) {
            times.reconnected = Some(Instant::now());
            drop(times);
            take_idle(self.pool).iter_mut().for_each(PoolConnection::close_on_drop);
        }
    }
}

impl<D: Database> Drop for Session<'_, D> {
    fn drop(&mut self) {
        let is_unanswered = matches!(self.outcome, None | Some(Err(Class::Connection)));
        if is_unanswered || self.outcome == Some(Ok(())) {
            self.sessions.is_stalled.store(is_unanswered, Relaxed);
        }
        if let (true, Some(window)) = (is_unanswered, self.commit_window) {
            let mut times = self.sessions.times();
            times.settled = times.settled.max(Some(Instant::now() + window + COMMIT_MARGIN));
        }
        if self.outcome == Some(Err(Class::Demoted)) {
            self.reconnect_pool();
            self.connection.close_on_drop();
        } else if is_unanswered && self.write_permit.is_some() && is_remote::<D>() {
            // Closing the connection rolls back its transaction.
            self.connection.close_on_drop();
        } else if self.outcome == Some(Err(Class::Connection)) && is_remote::<D>() {
            self.connection.close_on_drop();
        } else {
            release(&mut self.connection);
        }
    }
}

/// Runs a `COMMIT`, which is the only request of a transaction that can change the table.
pub(super) async fn commit(statement: impl Future<Output = sqlx::Result<()>>) -> sqlx::Result<()> {
    let request = Request::begin();
    let result = statement.await;
    if result.as_ref().is_err_and(is_rejected_commit) {
        request.refused();
    }
    result
}

/// Runs `call`, and reports a timeout as an I/O error.
pub(super) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = sqlx::Result<T>>,
) -> sqlx::Result<T> {
    timeout(limit, call).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response in {limit:?}")).into())
    })
}

/// SQLite connections cannot go silent, and closing one can destroy an in-memory database.
fn is_remote<D: Database>() -> bool {
    D::NAME != "SQLite"
}

fn take_idle<D: Database>(pool: &Pool<D>) -> Vec<PoolConnection<D>> {
    (0..pool.num_idle()).map_while(|_| pool.try_acquire()).collect()
}

/// Returns `connection` to its pool if it answers a ping in time, and closes it otherwise.
///
/// Dropping a connection pings it too, but without a timeout, so a silent one would occupy its
/// slot in the pool forever.
fn release<D: Database>(connection: &mut PoolConnection<D>) {
    if let (true, Ok(runtime)) = (is_remote::<D>(), Handle::try_current()) {
        runtime.spawn(timeout(PING_TIMEOUT, connection.return_to_pool()));
    }
}
