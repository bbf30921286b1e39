//! Wakes waiting watchers and delivers their log pages from a dedicated thread.
//!
//! Waking thousands of watchers is slow, and a waker is application code that may block. The event
//! loop avoids both costs by waking only this thread, and only if a watcher is waiting.
//! Notifications that arrive while the thread is busy are coalesced.
//!
//! Batches do not pass through this thread. A watcher that is woken late reads what the broadcast
//! channel still holds and learns that it lagged behind the rest.

use std::mem;
use std::sync::atomic::Ordering::{AcqRel, Release, SeqCst};
use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};
use weft_cache::sync::Worker;

use super::page::Page;

/// A watcher's response channel and its page, or `None` to fail the request.
pub(super) type Answer = (oneshot::Sender<Page>, Option<Page>);

/// A handle to the thread that wakes watchers.
pub(super) struct Notifier {
    /// The thread exits once this is dropped. It is declared before `thread`, whose drop unparks
    /// the thread one last time.
    work: Arc<Work>,
    /// Whether a watcher has started waiting since the last notification.
    is_awaited: AtomicBool,
    thread: Worker,
}

/// Pending work for the notifier thread.
#[derive(Default)]
struct Work {
    watchers: Notify,
    /// Whether watchers need to be woken. Unparking the thread is not enough to signal this,
    /// because a waker that blocks may consume the unpark token.
    is_called: AtomicBool,
    /// Undelivered responses, including those for watchers that have since been dropped.
    answers: Mutex<Vec<Answer>>,
}

impl Work {
    /// Delivers responses and wakes watchers. Returns `false` if there was nothing to do.
    fn go_on(&self) -> bool {
        let answers = mem::take(&mut *self.answers.lock().unwrap_or_else(PoisonError::into_inner));
        let has_answers = !answers.is_empty();
        for (watcher, page) in answers {
            // The watcher may have been dropped.
            let _ = page.map(|page| watcher.send(page));
        }
        let is_called = self.is_called.swap(false, AcqRel); // Pairs with the store in `notify`.
        if is_called {
            self.watchers.notify_waiters();
        }
        has_answers || is_called
    }
}

impl Notifier {
    /// Creates a notifier. Its thread starts on first use.
    pub(super) fn new() -> Self {
        Self { work: Arc::default(), is_awaited: AtomicBool::new(false), thread: Worker::new() }
    }

    /// Returns a future that completes on the next [`notify`](Self::notify).
    ///
    /// To avoid a lost wakeup, check the awaited condition after this call and before awaiting the
    /// future.
    pub(super) fn listen(&self) -> Notified<'_> {
        let notified = self.work.watchers.notified();
        self.is_awaited.store(true, Release); // Pairs with the swap in `notify`.
        fence(SeqCst); // Pairs with the fence in `notify`.
        notified
    }

    /// Wakes all waiting watchers. Call this after publishing the data that they wait for.
    pub(super) fn notify(&self) {
        // Pairs with the fence in `listen`: either this call sees the waiter, or the waiter sees
        // the data.
        fence(SeqCst);
        if self.is_awaited.swap(false, AcqRel) {
            self.work.is_called.store(true, Release); // Pairs with the swap in `run_once`.
            self.wake();
        }
    }

    /// Queues responses for delivery on the notifier thread.
    pub(super) fn answer(&self, answers: impl IntoIterator<Item = Answer>) {
        let mut waiting = self.work.answers.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.extend(answers);
        let is_empty = waiting.is_empty();
        drop(waiting);
        if !is_empty {
            self.wake();
        }
    }

    fn wake(&self) {
        let work = Arc::downgrade(&self.work);
        let run = move || {
            while let Some(there) = work.upgrade() {
                if there.go_on() {
                    continue;
                }
                drop(there);
                // If that was the last reference, dropping it may have run wakers that consumed the
                // unpark token, so check again before parking.
                if work.strong_count() > 0 {
                    thread::park();
                }
            }
        };
        if self.thread.wake("weft-watchers", run).is_err() {
            // The thread could not be spawned, so do the work inline. The next call tries again.
            self.work.go_on();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;
    use std::task::{Context, Wake, Waker};
    use std::time::Duration;

    use super::*;

    struct Calls<F>(F);

    impl<F: Fn() + Send + Sync + 'static> Wake for Calls<F> {
        fn wake(self: Arc<Self>) {
            (self.0)();
        }
    }

    #[test]
    fn a_waker_that_parks_its_thread_takes_no_call_from_others() {
        let notifier = Notifier::new();
        let (enter, has_entered) = mpsc::sync_channel(1);
        let (release, is_released) = mpsc::sync_channel::<()>(1);
        let is_released = Mutex::new(is_released);
        let blocks = Waker::from(Arc::new(Calls(move || {
            enter.send(()).unwrap();
            is_released.lock().unwrap().recv().unwrap();
        })));
        let mut first = pin!(notifier.listen());
        assert!(first.as_mut().poll(&mut Context::from_waker(&blocks)).is_pending());
        notifier.notify();
        has_entered.recv().unwrap();

        let (tell, is_told) = mpsc::sync_channel(1);
        let tells = Waker::from(Arc::new(Calls(move || tell.send(()).unwrap())));
        let mut second = pin!(notifier.listen());
        assert!(second.as_mut().poll(&mut Context::from_waker(&tells)).is_pending());
        notifier.notify();
        release.send(()).unwrap();
        is_told.recv_timeout(Duration::from_secs(30)).expect("second watcher should be woken");
    }
}
