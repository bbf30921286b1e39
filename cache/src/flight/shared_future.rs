//! A shared future, driven by whichever of its waiters is polled.
//!
//! When the future can make progress, all waiters are woken, because any of them may have been
//! cancelled. A waiter that arrives during another waiter's poll is woken when that poll ends,
//! because the other waiter may never be polled again.
//!
//! Neither the future nor a waker is called or dropped under a lock: a waker may run executor code
//! immediately, and that code may drop other waiters.

use std::collections::BTreeMap;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use crate::sync::{Mutex, MutexGuard, PanicSafeWaker, PoisonError, quietly};

/// Wakers keyed by caller, so that polling again replaces the caller's previous waker.
#[derive(Default)]
struct Wakers {
    /// The waker of caller 0. Most loads have no other caller, and so allocate no map.
    first: Option<PanicSafeWaker>,
    others: Option<BTreeMap<u64, PanicSafeWaker>>,
}

impl Wakers {
    #[inline]
    fn insert(&mut self, caller: u64, waker: PanicSafeWaker) -> Option<PanicSafeWaker> {
        match caller {
            0 => self.first.replace(waker),
            _ => self.others.get_or_insert_default().insert(caller, waker),
        }
    }

    #[inline]
    fn remove(&mut self, caller: u64) -> Option<PanicSafeWaker> {
        if caller == 0 { self.first.take() } else { self.others.as_mut()?.remove(&caller) }
    }

    #[inline]
    const fn is_empty(&self) -> bool {
        self.first.is_none() && self.others.is_none()
    }

    #[inline]
    fn wake(self) {
        self.first.into_iter().for_each(PanicSafeWaker::wake);
        if let Some(others) = self.others {
            others.into_values().for_each(PanicSafeWaker::wake);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The callers waiting for the future to make progress. Serves as the future's waker.
#[derive(Default)]
struct Waiters(Mutex<Wakers>);

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let wakers = mem::take(&mut *lock(&self.0));
        wakers.wake();
    }
}

enum Progress<T> {
    Pending(Pin<Box<dyn Future<Output = T> + Send>>),
    /// One caller has the future, and the others wait for it.
    Polling,
    Done(T),
    /// The output, once a caller has found that others still need it.
    Divided(Arc<T>),
}

struct State<T> {
    progress: Progress<T>,
    /// Callers that arrived during another caller's poll.
    contended: Wakers,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    /// A separate allocation, because the future keeps a reference to it as its waker.
    waiters: Arc<Waiters>,
    callers: AtomicU64,
}

/// One caller's handle to a shared future.
pub(super) struct SharedFuture<T> {
    shared: Arc<Shared<T>>,
    caller: u64,
    /// Whether either list may hold this caller's waker.
    is_waiting: AtomicBool,
}

/// A weak handle, which can be upgraded while any caller remains.
pub(super) struct WeakSharedFuture<T>(Weak<Shared<T>>);

impl<T: Send + 'static> SharedFuture<T> {
    /// Returns a handle whose waiters block until one call of [`supply`](Self::supply) or
    /// [`complete`](Self::complete).
    pub(super) fn promised() -> Self {
        let state = Mutex::new(State { progress: Progress::Polling, contended: Wakers::default() });
        let shared = Shared { state, waiters: Arc::default(), callers: AtomicU64::new(1) };
        Self { shared: Arc::new(shared), caller: 0, is_waiting: AtomicBool::new(false) }
    }

    /// Shares `future`, which must not panic.
    pub(super) fn supply(&self, future: impl Future<Output = T> + Send + 'static) {
        self.release(Progress::Pending(Box::pin(future)));
    }

    pub(super) fn complete(&self, output: T) {
        self.release(Progress::Done(output));
    }

    /// Ends [`Progress::Polling`], and wakes the callers that arrived during the poll.
    fn release(&self, progress: Progress<T>) {
        let mut locked = lock(&self.shared.state);
        locked.progress = progress;
        if !locked.contended.is_empty() {
            let contended = mem::take(&mut locked.contended);
            drop(locked);
            contended.wake();
        }
    }

    fn from_shared(shared: Arc<Shared<T>>) -> Self {
        let caller = shared.callers.fetch_add(1, Ordering::Relaxed);
        Self { shared, caller, is_waiting: AtomicBool::new(false) }
    }

    pub(super) fn downgrade(&self) -> WeakSharedFuture<T> {
        WeakSharedFuture(Arc::downgrade(&self.shared))
    }

    /// Drives the future until it completes.
    pub(super) async fn wait(&self) {
        std::future::poll_fn(|context| self.poll(context)).await;
    }

    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let Shared { state, waiters, .. } = &*self.shared;
        let waker = PanicSafeWaker::new(context.waker());
        // Relaxed: only this handle's `drop` reads the flag.
        self.is_waiting.store(true, Ordering::Relaxed);
        let mut locked = lock(state);
        let mut future = match mem::replace(&mut locked.progress, Progress::Polling) {
            Progress::Pending(future) => future,
            Progress::Polling => {
                let previous = locked.contended.insert(self.caller, waker);
                drop(locked);
                drop(previous);
                return Poll::Pending;
            }
            done @ (Progress::Done(_) | Progress::Divided(_)) => {
                locked.progress = done;
                return Poll::Ready(());
            }
        };
        drop(locked);

        // Register before polling, because the future may wake immediately.
        let previous = lock(&waiters.0).insert(self.caller, waker);
        drop(previous);
        let shared_waker = Waker::from(Arc::clone(waiters));
        let progress = match future.as_mut().poll(&mut Context::from_waker(&shared_waker)) {
            Poll::Pending => Progress::Pending(future),
            Poll::Ready(output) => {
                quietly(|| drop(future));
                Progress::Done(output)
            }
        };
        let is_done = matches!(progress, Progress::Done(_));
        self.release(progress);
        if is_done {
            let mut wakers = mem::take(&mut *lock(&waiters.0));
            // This caller is running. Waking it would make its executor poll it again for nothing.
            drop(wakers.remove(self.caller));
            wakers.wake();
            self.is_waiting.store(false, Ordering::Relaxed);
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// Returns the output of the completed future. The last caller takes it, and the others get the
    /// result of `copy`, which runs without a lock.
    pub(super) fn output<R>(mut self, take: impl FnOnce(T) -> R, copy: impl FnOnce(&T) -> R) -> R {
        let is_last = Arc::get_mut(&mut self.shared).is_some();
        let mut locked = lock(&self.shared.state);
        let divided = match mem::replace(&mut locked.progress, Progress::Polling) {
            Progress::Done(output) if is_last => {
                drop(locked);
                return take(output);
            }
            Progress::Done(output) => Arc::new(output),
            Progress::Divided(output) => output,
            _ => unreachable!("invariant: the future has completed"),
        };
        if !is_last {
            locked.progress = Progress::Divided(Arc::clone(&divided));
        }
        drop(locked);
        Arc::try_unwrap(divided).map_or_else(|divided| copy(&divided), take)
    }
}

impl<T> Drop for SharedFuture<T> {
    fn drop(&mut self) {
        if !*self.is_waiting.get_mut() {
            return;
        }
        let waker = lock(&self.shared.waiters.0).remove(self.caller);
        drop(waker);
        let waker = lock(&self.shared.state).contended.remove(self.caller);
        drop(waker);
    }
}

impl<T: Send + 'static> WeakSharedFuture<T> {
    pub(super) fn upgrade(&self) -> Option<SharedFuture<T>> {
        self.0.upgrade().map(SharedFuture::from_shared)
    }
}
