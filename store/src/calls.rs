//! Timeouts, retries and a circuit breaker around store calls.
//!
//! After [`FAILURES_MAX`] consecutive transient failures the breaker opens, and calls fail
//! immediately for [`RETRY_AFTER`]. Then one call probes the store while the others still fail.
//! Callers do not wait for a store that is down, and a recovering store is not flooded.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::store::{Change, Page, Store, StoreError, Stored};

/// Failures in a row after which the store counts as down, and for how long it is left alone then.
const FAILURES_MAX: u32 = 5;
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How often something is tried once more, and after how long at first.
const RETRIES: usize = 2;
const RETRY_DELAY: Duration = Duration::from_millis(20);

fn delays() -> impl Iterator<Item = Duration> {
    let delays = ExponentialBuilder::new().with_min_delay(RETRY_DELAY).with_max_times(RETRIES);
    delays.with_jitter().build()
}

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + Send + 'a>>;

/// A store of any type.
trait AnyStore: Send + Sync {
    fn get_many<'a>(&'a self, keys: &'a [&'a [u8]]) -> BoxFuture<'a, Vec<Option<Stored>>>;
    fn write<'a>(&'a self, changes: &'a [Change]) -> BoxFuture<'a, ()>;
    fn scan<'a>(
        &'a self,
        prefix: &'a [u8],
        from: Option<&'a [u8]>,
        limit: usize,
    ) -> BoxFuture<'a, Page>;
    fn sweep(&self) -> BoxFuture<'_, ()>;
}

impl<S: Store> AnyStore for S {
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
}

/// A store, and how it has answered lately.
pub(crate) struct Calls {
    store: Box<dyn AnyStore>,
    /// For each try.
    pub(crate) timeout: Duration,
    breaker: Mutex<Breaker>,
    calls: AtomicU64,
    failed: AtomicU64,
}

#[derive(Debug, Default)]
struct Breaker {
    /// In a row.
    failures: u32,
    /// Until when nothing is asked, once there were too many.
    until: Option<Instant>,
    /// Somebody tries whether the store is back.
    is_tried: bool,
}

impl Calls {
    pub(crate) fn new(store: impl Store, timeout: Duration) -> Self {
        let (calls, failed) = Default::default();
        Self { store: Box::new(store), timeout, breaker: Mutex::default(), calls, failed }
    }

    pub(crate) async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        self.call(|store| store.get_many(keys)).await
    }

    /// Has the store make changes, each try in a task and for `patience`: what was begun is not given up with its caller. When nothing
    /// more can happen `ended` is told whether the store may have them though their writer was told otherwise, or nothing.
    pub(crate) async fn write(
        self: &Arc<Self>,
        changes: Arc<[Change]>,
        patience: Duration,
        ended: impl Fn(bool) + Send + Sync + 'static,
    ) -> Result<(), StoreError> {
        let fate = Arc::new(Fate { is_doubtful: AtomicBool::new(false), ended });
        let mut delays = delays();
        loop {
            let mut attempt = Attempt::begin(self)?;
            let (answer, answered) = oneshot::channel();
            let (calls, of, shared) = (Arc::clone(self), Arc::clone(&changes), Arc::clone(&fate));
            tokio::spawn(async move {
                let written = calls.store.write(&of).await;
                if let Err(_late) = answer.send(written) {
                    shared.is_doubtful.store(true, Relaxed);
                }
            });
            let written = timeout(patience, answered).await;
            let is_late = written.is_err();
            let written = written.unwrap_or_else(|_| Ok(Err(self.late())));
            let written = written.unwrap_or_else(|_| {
                // Before or after it had made them.
                fate.is_doubtful.store(true, Relaxed);
                Err(StoreError::Permanent("the store implementation panicked".into()))
            });
            attempt.ended(&written);
            drop(attempt);
            let has_failed = matches!(written, Err(StoreError::Transient(_)));
            if has_failed {
                fate.is_doubtful.store(true, Relaxed);
            }
            // One that is late goes on, and another one beside it would help nobody.
            match delays.next().filter(|_| has_failed && !is_late && !self.is_down()) {
                Some(delay) => sleep(delay).await,
                None => return written,
            }
        }
    }

    pub(crate) async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        self.call(|store| store.scan(prefix, from, limit)).await
    }

    /// Takes as long as it takes, and says nothing of how the store fares.
    pub(crate) async fn sweep(&self) -> Result<(), StoreError> {
        self.store.sweep().await
    }

    /// Whether nothing is asked of the store now.
    pub(crate) fn is_down(&self) -> bool {
        self.lock().until.is_some()
    }

    /// Calls, and those that failed for now.
    pub(crate) fn counts(&self) -> [u64; 2] {
        [&self.calls, &self.failed].map(|count| count.load(Relaxed))
    }

    async fn call<'a, T>(
        &'a self,
        ask: impl Fn(&'a dyn AnyStore) -> BoxFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let mut delays = delays();
        loop {
            let answered = self.try_once(&ask).await;
            match (answered, delays.next()) {
                (Err(StoreError::Transient(_)), Some(delay)) if !self.is_down() => {
                    sleep(delay).await;
                }
                (answered, _) => return answered,
            }
        }
    }

    async fn try_once<'a, T>(
        &'a self,
        ask: impl Fn(&'a dyn AnyStore) -> BoxFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let mut attempt = Attempt::begin(self)?;
        let answered = timeout(self.timeout, ask(&*self.store)).await;
        let answered = answered.unwrap_or_else(|_| Err(self.late()));
        attempt.ended(&answered);
        answered
    }

    fn late(&self) -> StoreError {
        StoreError::Transient(format!("timed out after {:?}", self.timeout).into())
    }

    fn lock(&self) -> MutexGuard<'_, Breaker> {
        self.breaker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What becomes of a write, shared by all that may still do it.
struct Fate<F: Fn(bool)> {
    is_doubtful: AtomicBool,
    ended: F,
}

impl<F: Fn(bool)> Drop for Fate<F> {
    fn drop(&mut self) {
        (self.ended)(self.is_doubtful.load(Relaxed));
    }
}

/// One try. What it came to is noted when it is dropped.
struct Attempt<'a> {
    calls: &'a Calls,
    /// Not known where its caller gave up, or the store panicked.
    has_failed: Option<bool>,
}

impl<'a> Attempt<'a> {
    fn begin(calls: &'a Calls) -> Result<Self, StoreError> {
        let mut breaker = calls.lock();
        if let Some(until) = breaker.until {
            if breaker.is_tried || Instant::now() < until {
                let open = "the circuit breaker is open after repeated failures";
                return Err(StoreError::Transient(open.into()));
            }
            breaker.is_tried = true;
        }
        calls.calls.fetch_add(1, Relaxed);
        Ok(Self { calls, has_failed: None })
    }

    fn ended<T>(&mut self, answered: &Result<T, StoreError>) {
        let has_failed = answered.as_ref().is_err_and(StoreError::is_transient);
        self.has_failed = Some(has_failed);
        self.calls.failed.fetch_add(has_failed.into(), Relaxed);
        if let (Err(error), true) = (answered, has_failed && !self.calls.is_down()) {
            tracing::warn!(%error, "store call failed");
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut breaker = self.calls.lock();
        breaker.is_tried = false;
        match self.has_failed {
            None => {}
            Some(false) => *breaker = Breaker::default(),
            Some(true) => {
                breaker.failures = breaker.failures.saturating_add(1);
                if breaker.failures >= FAILURES_MAX {
                    breaker.until = Some(Instant::now() + RETRY_AFTER);
                }
            }
        }
    }
}
