//! Store client: timeouts, retries and circuit breakers around each store call.

use std::any::TypeId;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::deadline::WRITE_DEADLINE;
use crate::replica::{self, ReplicaReads, Source};
use crate::requests::Requests;
use crate::store::{Change, Page, Store, StoreError, Stored};

/// Consecutive failures that open a breaker, and the time until it admits a probe.
const FAILURES_MAX: u32 = 5;
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Retries after the first attempt, and the delay before the first retry.
const RETRIES: usize = 2;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Write attempts in flight. Bounds the memory of writes that hang and cannot be cancelled.
const WRITES_MAX: usize = 65_536;

/// Timeout of background calls. They may be slow, but a dead connection must not stop them forever.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(300);

/// Read to learn the state of the store. It need not exist.
const PROBE_KEYS: &[&[u8]] = &[b"?"];

fn delays() -> impl Iterator<Item = Duration> {
    let delays = ExponentialBuilder::new().with_min_delay(RETRY_DELAY).with_max_times(RETRIES);
    delays.with_jitter().build()
}

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + Send + 'a>>;

/// The object-safe form of [`Store`].
trait DynStore: Send + Sync {
    fn get_many<'a>(&'a self, keys: &'a [&'a [u8]]) -> BoxFuture<'a, Vec<Option<Stored>>>;
    fn write<'a>(&'a self, changes: &'a [Change]) -> BoxFuture<'a, ()>;
    fn scan<'a>(
        &'a self,
        prefix: &'a [u8],
        from: Option<&'a [u8]>,
        limit: usize,
    ) -> BoxFuture<'a, Page>;
    fn sweep(&self) -> BoxFuture<'_, ()>;
    fn settle_writes(&self) -> BoxFuture<'_, ()>;
}

impl<S: Store> DynStore for S {
    fn get_many<'a>(&'a self, keys: &'a [&'a [u8]]) -> BoxFuture<'a, Vec<Option<Stored>>> {
        Box::pin(Store::get_many(self, keys))
    }

    fn write<'a>(&'a self, changes: &'a [Change]) -> BoxFuture<'a, ()> {
        Box::pin(Store::write(self, changes))
    }

    fn scan<'a>(
        &'a self,
        prefix: &'a [u8],
        from: Option<&'a [u8]>,
        limit: usize,
    ) -> BoxFuture<'a, Page> {
        Box::pin(Store::scan(self, prefix, from, limit))
    }

    fn sweep(&self) -> BoxFuture<'_, ()> {
        Box::pin(Store::sweep(self))
    }

    fn settle_writes(&self) -> BoxFuture<'_, ()> {
        Box::pin(Store::settle_writes(self))
    }
}

/// A store with its circuit breakers and call counters.
pub(crate) struct StoreClient {
    store: Box<dyn DynStore>,
    store_type: TypeId,
    fences_writes: bool,
    reads_in_task: bool,
    /// The timeout of each attempt.
    pub(crate) timeout: Duration,
    /// Indexed by [`Operation`].
    breakers: Mutex<[Breaker; 3]>,
    write_permits: Arc<Semaphore>,
    attempts: AtomicU64,
    failures: AtomicU64,
    pub(crate) replica_reads: ReplicaReads,
    /// Reports a transient failure to the mesh.
    pub(crate) on_failure: std::sync::OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// A write, shared by its caller and its attempts.
///
/// It is dropped when the caller has returned or been cancelled, and no attempt is running.
pub(crate) struct Write {
    changes: Arc<[Change]>,
    /// Whether the store may have applied an attempt without the caller learning of it. Only the
    /// caller changes this, and dropping the `Arc` publishes it.
    is_in_doubt: AtomicBool,
    /// Whether every attempt so far has provably changed nothing. Only the caller uses this.
    is_harmless: AtomicBool,
    on_end: Option<Box<dyn FnOnce(bool) + Send + Sync>>,
}

#[derive(Clone, Copy)]
enum Operation {
    Read,
    /// A write that sets at least one value.
    Put,
    Delete,
}

#[derive(Debug, Default)]
struct Breaker {
    consecutive_failures: u32,
    /// While the breaker is open, the earliest time of the next probe.
    open_until: Option<Instant>,
    is_probing: bool,
}

impl Write {
    /// `on_end` runs when the write is dropped, and receives `true` if its outcome is unknown.
    pub(crate) fn new(
        changes: Arc<[Change]>,
        on_end: impl FnOnce(bool) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (is_in_doubt, is_harmless) = (AtomicBool::new(false), AtomicBool::new(true));
        Arc::new(Self { changes, is_in_doubt, is_harmless, on_end: Some(Box::new(on_end)) })
    }

    pub(crate) fn is_harmless(&self) -> bool {
        self.is_harmless.load(Relaxed)
    }
}

impl Drop for Write {
    fn drop(&mut self) {
        if let Some(on_end) = self.on_end.take() {
            on_end(*self.is_in_doubt.get_mut());
        }
    }
}

impl Operation {
    fn for_changes(changes: &[Change]) -> Self {
        if changes.iter().any(|change| change.value.is_some()) { Self::Put } else { Self::Delete }
    }
}

impl StoreClient {
    pub(crate) fn new<S: Store>(store: S, timeout: Duration) -> Self {
        Self {
            store_type: TypeId::of::<S>(),
            fences_writes: store.fences_writes(),
            reads_in_task: store.reads_in_task(),
            store: Box::new(store),
            timeout,
            breakers: Mutex::default(),
            write_permits: Arc::new(Semaphore::new(WRITES_MAX)),
            attempts: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            replica_reads: ReplicaReads::default(),
            on_failure: std::sync::OnceLock::new(),
        }
    }

    pub(crate) async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let read = self.read(|store| store.get_many(keys));
        let (rows, source) = replica::trace(self.reads_in_task, read).await;
        if rows.is_ok() {
            self.replica_reads.note_read(source, keys.iter().map(|key| key.to_vec()));
        }
        rows
    }

    pub(crate) async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let scan = self.read(|store| store.scan(prefix, from, limit));
        let (page, source) = replica::trace(self.reads_in_task, scan).await;
        if let Ok(page) = &page {
            let keys = page.entries.iter().map(|(key, _)| key.clone());
            self.replica_reads.note_read(source, keys);
        }
        page
    }

    /// Returns the server that responds to a read, if any does. Bypasses the breaker.
    pub(crate) async fn probe_source(&self) -> Option<Source> {
        let probe = async { with_timeout(self.timeout, self.store.get_many(PROBE_KEYS)).await };
        let (rows, source) = replica::trace(self.reads_in_task, probe).await;
        (!rows.is_err_and(|error| error.is_transient())).then_some(source)
    }

    /// Returns `true` if the store responds to a read, even with a permanent error.
    pub(crate) async fn is_reachable(&self) -> bool {
        let (rows, _) = replica::observe(self.read(|store| store.get_many(PROBE_KEYS))).await;
        !rows.is_err_and(|error| error.is_transient())
    }

    /// Sends a write, and retries it after transient errors other than a timeout.
    pub(crate) async fn write(self: &Arc<Self>, write: Arc<Write>) -> Result<(), StoreError> {
        let (operation, mut delays) = (Operation::for_changes(&write.changes), delays());
        loop {
            let attempt = Attempt::begin(self, operation)?;
            let response = self.send(&write, self.timeout).await;
            // A timed-out attempt may still be running, and a retry could overtake it.
            let can_retry = matches!(response, Some(Err(StoreError::Transient(_))));
            let result = response.unwrap_or_else(|| Err(timed_out(self.timeout)));
            attempt.end(&result);
            match delays.next().filter(|_| can_retry && !self.is_open(operation)) {
                Some(delay) => sleep(delay).await,
                None => return result,
            }
        }
    }

    /// Makes one attempt to send a queued write, and returns `None` if it times out.
    ///
    /// The queue paces itself and bypasses the breaker. Otherwise one write that keeps failing
    /// would hold the breaker open for all others.
    pub(crate) async fn replay(
        self: &Arc<Self>,
        write: Arc<Write>,
        limit: Duration,
    ) -> Option<Result<(), StoreError>> {
        self.attempts.fetch_add(1, Relaxed);
        let response = self.send(&write, limit).await;
        if matches!(response, None | Some(Err(StoreError::Transient(_)))) {
            self.count_failure();
        } else {
            self.record_response(Operation::for_changes(&write.changes));
        }
        response
    }

    fn count_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
        self.on_failure.get().iter().for_each(|report| report());
    }

    pub(crate) async fn sweep(&self) -> Result<(), StoreError> {
        with_timeout(BACKGROUND_TIMEOUT, self.store.sweep()).await
    }

    pub(crate) async fn settle_writes(&self) -> Result<(), StoreError> {
        with_timeout(BACKGROUND_TIMEOUT, self.store.settle_writes()).await
    }

    /// Fails if the breaker would reject `changes` now.
    pub(crate) fn check_breaker(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.lock()[Operation::for_changes(changes) as usize].check()
    }

    /// Returns `true` if any breaker is open.
    pub(crate) fn is_down(&self) -> bool {
        self.lock().iter().any(|breaker| breaker.open_until.is_some())
    }

    /// Returns the number of attempts, and of those that timed out or failed transiently.
    pub(crate) fn counts(&self) -> [u64; 2] {
        [&self.attempts, &self.failures].map(|count| count.load(Relaxed))
    }

    /// Runs one attempt in a task that outlives a cancelled caller. Returns `None` on a timeout.
    async fn send(
        self: &Arc<Self>,
        write: &Arc<Write>,
        limit: Duration,
    ) -> Option<Result<(), StoreError>> {
        let Ok(permit) = Arc::clone(&self.write_permits).try_acquire_owned() else {
            let error = format!("{WRITES_MAX} earlier writes have not completed");
            return Some(Err(StoreError::Transient(error.into())));
        };
        let was_in_doubt = write.is_in_doubt.swap(true, Relaxed);
        let was_harmless = write.is_harmless.swap(false, Relaxed);
        let (respond, response) = oneshot::channel();
        let (client, shared) = (Arc::clone(self), Arc::clone(write));
        tokio::spawn(async move {
            let _permit = permit;
            let deadline = Instant::now().checked_add(limit);
            let requests = Requests::new(client.store_type);
            let attempt = requests.count(client.store.write(&shared.changes));
            let mut attempt = Box::pin(WRITE_DEADLINE.scope(deadline, attempt));
            let result = timeout(limit, &mut attempt).await.ok();
            // Sending fails if the caller was cancelled, which leaves the write in doubt.
            if result.is_none() && !client.fences_writes {
                let _ = respond.send((None, false));
                let _ = attempt.await;
            } else {
                // Release the keys first, so that the caller's next write does not have to wait.
                drop(attempt);
                drop(shared);
                let is_harmless = !matches!(result, Some(Ok(()))) && requests.are_harmless();
                let _ = respond.send((result, is_harmless));
            }
        });
        let Ok((response, is_harmless)) = response.await else {
            return Some(Err(StoreError::Permanent("the store implementation panicked".into())));
        };
        write.is_harmless.store(was_harmless && is_harmless, Relaxed);
        if is_harmless || matches!(response, Some(Ok(()) | Err(StoreError::Permanent(_)))) {
            write.is_in_doubt.store(was_in_doubt, Relaxed);
        }
        response
    }

    async fn read<'a, T>(
        &'a self,
        call: impl Fn(&'a dyn DynStore) -> BoxFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let mut delays = delays();
        loop {
            let attempt = Attempt::begin(self, Operation::Read)?;
            let result = with_timeout(self.timeout, call(&*self.store)).await;
            attempt.end(&result);
            match (result, delays.next()) {
                (Err(StoreError::Transient(_)), Some(delay)) if !self.is_open(Operation::Read) => {
                    sleep(delay).await;
                }
                (result, _) => return result,
            }
        }
    }

    fn is_open(&self, operation: Operation) -> bool {
        self.lock()[operation as usize].open_until.is_some()
    }

    /// Resets the breaker of an operation that succeeded or failed permanently.
    ///
    /// Also closes the other breakers if this ends an outage or their probe is due, so that a rare
    /// operation does not leave the store marked as down. They keep their failure counts, and one
    /// more failure reopens them.
    fn record_response(&self, operation: Operation) {
        let mut breakers = self.lock();
        let breaker = &mut breakers[operation as usize];
        breaker.consecutive_failures = 0;
        let has_recovered = breaker.open_until.take().is_some();
        for other in breakers.iter_mut() {
            let is_probing = other.is_probing;
            other.open_until.take_if(|at| has_recovered || (!is_probing && *at <= Instant::now()));
        }
    }

    fn lock(&self) -> MutexGuard<'_, [Breaker; 3]> {
        self.breakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Breaker {
    fn check(&self) -> Result<(), StoreError> {
        if self.open_until.is_some_and(|until| self.is_probing || Instant::now() < until) {
            let open = "the circuit breaker is open after repeated failures";
            return Err(StoreError::Transient(open.into()));
        }
        Ok(())
    }
}

async fn with_timeout<T>(limit: Duration, call: BoxFuture<'_, T>) -> Result<T, StoreError> {
    timeout(limit, call).await.unwrap_or_else(|_| Err(timed_out(limit)))
}

fn timed_out(limit: Duration) -> StoreError {
    StoreError::Transient(format!("timed out after {limit:?}").into())
}

/// An attempt that a breaker has admitted. A cancelled attempt counts as neither outcome.
struct Attempt<'a> {
    client: &'a StoreClient,
    operation: Operation,
    is_probe: bool,
}

impl<'a> Attempt<'a> {
    fn begin(client: &'a StoreClient, operation: Operation) -> Result<Self, StoreError> {
        let breaker = &mut client.lock()[operation as usize];
        breaker.check()?;
        let is_probe = breaker.open_until.is_some();
        breaker.is_probing |= is_probe;
        client.attempts.fetch_add(1, Relaxed);
        Ok(Self { client, operation, is_probe })
    }

    fn end<T>(self, result: &Result<T, StoreError>) {
        let Err(error @ StoreError::Transient(_)) = result else {
            return self.client.record_response(self.operation);
        };
        self.client.count_failure();
        if !self.client.is_open(self.operation) {
            tracing::warn!(%error, "store call failed");
        }
        let breaker = &mut self.client.lock()[self.operation as usize];
        breaker.consecutive_failures = breaker.consecutive_failures.saturating_add(1);
        if breaker.consecutive_failures >= FAILURES_MAX {
            breaker.open_until = Some(Instant::now() + RETRY_AFTER);
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.is_probe {
            self.client.lock()[self.operation as usize].is_probing = false;
        }
    }
}
