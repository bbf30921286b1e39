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
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use crate::sync::{Mutex, MutexGuard, PoisonError, contained, quietly};

/// Wakers keyed by caller, so that polling again replaces the caller's previous waker.
type Wakers = BTreeMap<u64, Waker>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The callers waiting for the future to make progress. Serves as the future's waker.
#[derive(Default)]
struct Waiting(Mutex<Wakers>);

impl Wake for Waiting {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let wakers = mem::take(&mut *lock(&self.0));
        wakers.into_values().for_each(Waker::wake);
    }
}

enum Progress<T> {
    Pending(Pin<Box<dyn Future<Output = T> + Send>>),
    /// A caller has taken the future and is polling it.
    Polled,
    Ended(T),
}

struct State<T> {
    progress: Progress<T>,
    /// Callers that arrived during another caller's poll.
    turned_away: Wakers,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    /// A separate allocation, because the future keeps a reference to it as its waker.
    waiting: Arc<Waiting>,
    callers: AtomicU64,
}

/// One caller's handle to a shared future.
pub(super) struct SharedFuture<T> {
    shared: Arc<Shared<T>>,
    caller: u64,
}

/// A weak handle, which can be upgraded while any caller remains.
pub(super) struct WeakSharedFuture<T>(Weak<Shared<T>>);

impl<T: Clone + Send + 'static> SharedFuture<T> {
    /// Shares `future`, which must not panic.
    pub(super) fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        let progress = Progress::Pending(Box::pin(future));
        let state = Mutex::new(State { progress, turned_away: Wakers::new() });
        let waiting = Arc::default();
        Self::of(Arc::new(Shared { state, waiting, callers: AtomicU64::new(0) }))
    }

    fn of(shared: Arc<Shared<T>>) -> Self {
        let caller = shared.callers.fetch_add(1, Ordering::Relaxed);
        Self { shared, caller }
    }

    pub(super) fn downgrade(&self) -> WeakSharedFuture<T> {
        WeakSharedFuture(Arc::downgrade(&self.shared))
    }

    /// Drives the future until it completes.
    pub(super) async fn ended(&self) {
        std::future::poll_fn(|context| self.poll(context)).await;
    }

    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let Shared { state, waiting, .. } = &*self.shared;
        let waker = contained(context.waker());
        let mut now = lock(state);
        let mut future = match mem::replace(&mut now.progress, Progress::Polled) {
            Progress::Pending(future) => future,
            Progress::Polled => {
                let before = now.turned_away.insert(self.caller, waker);
                drop(now);
                drop(before);
                return Poll::Pending;
            }
            ended @ Progress::Ended(_) => {
                now.progress = ended;
                return Poll::Ready(());
            }
        };
        drop(now);

        // Register before polling, because the future may wake immediately.
        let before = lock(&waiting.0).insert(self.caller, waker);
        drop(before);
        let wakes = Waker::from(Arc::clone(waiting));
        let progress = match future.as_mut().poll(&mut Context::from_waker(&wakes)) {
            Poll::Pending => Progress::Pending(future),
            Poll::Ready(output) => {
                quietly(|| drop(future));
                Progress::Ended(output)
            }
        };
        let has_ended = matches!(progress, Progress::Ended(_));
        let mut now = lock(state);
        now.progress = progress;
        let turned_away = mem::take(&mut now.turned_away);
        drop(now);
        turned_away.into_values().for_each(Waker::wake);
        if has_ended {
            wakes.wake();
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// Returns the output of the completed future. The last caller takes it, and the others get
    /// clones.
    pub(super) fn output(mut self) -> T {
        let is_last = Arc::get_mut(&mut self.shared).is_some();
        let mut now = lock(&self.shared.state);
        let Progress::Ended(output) = mem::replace(&mut now.progress, Progress::Polled) else {
            unreachable!("invariant: the future has completed")
        };
        if !is_last {
            now.progress = Progress::Ended(output.clone());
        }
        output
    }
}

impl<T> Drop for SharedFuture<T> {
    fn drop(&mut self) {
        let waker = lock(&self.shared.waiting.0).remove(&self.caller);
        drop(waker);
        let waker = lock(&self.shared.state).turned_away.remove(&self.caller);
        drop(waker);
    }
}

impl<T: Clone + Send + 'static> WeakSharedFuture<T> {
    pub(super) fn upgrade(&self) -> Option<SharedFuture<T>> {
        self.0.upgrade().map(SharedFuture::of)
    }
}
