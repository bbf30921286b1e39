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
pub(super) type Response = (oneshot::Sender<Page>, Option<Page>);

/// A handle to the thread that wakes watchers.
pub(super) struct Notifier {
    /// The thread exits once this is dropped. It is declared before `thread`, whose drop unparks
    /// the thread one last time.
    work: Arc<Work>,
    /// Whether a watcher has started waiting since the last notification.
    has_waiters: AtomicBool,
    thread: Worker,
    /// Whether the caller does the work of the thread.
    pub(super) is_inline: bool,
}

/// Pending work for the notifier thread.
#[derive(Default)]
struct Work {
    watchers: Notify,
    /// Whether watchers need to be woken. Unparking the thread is not enough to signal this,
    /// because a waker that blocks may consume the unpark token.
    wake_pending: AtomicBool,
    /// Undelivered responses, including those for watchers that have since been dropped.
    responses: Mutex<Vec<Response>>,
}

impl Work {
    /// Delivers responses and wakes watchers. Returns `false` if there was nothing to do.
    fn run_once(&self) -> bool {
        let responses =
            mem::take(&mut *self.responses.lock().unwrap_or_else(PoisonError::into_inner));
        let has_responses = !responses.is_empty();
        for (watcher, page) in responses {
            // The watcher may have been dropped.
            let _ = page.map(|page| watcher.send(page));
        }
        // Pairs with the store in `notify`.
        let wake_pending = self.wake_pending.swap(false, AcqRel);
        if wake_pending {
            self.watchers.notify_waiters();
        }
        has_responses || wake_pending
    }
}

impl Notifier {
    /// Creates a notifier. Its thread starts on first use.
    pub(super) fn new() -> Self {
        Self {
            work: Arc::default(),
            has_waiters: AtomicBool::new(false),
            thread: Worker::new(),
            is_inline: false,
        }
    }

    /// Returns a future that completes on the next [`notify`](Self::notify).
    ///
    /// To avoid a lost wakeup, check the awaited condition after this call and before awaiting the
    /// future.
    pub(super) fn listen(&self) -> Notified<'_> {
        let notified = self.work.watchers.notified();
        self.has_waiters.store(true, Release); // Pairs with the swap in `notify`.
        fence(SeqCst); // Pairs with the fence in `notify`.
        notified
    }

    /// Wakes all waiting watchers. Call this after publishing the data that they wait for.
    pub(super) fn notify(&self) {
        // Pairs with the fence in `listen`: either this call sees the waiter, or the waiter sees
        // the data.
        fence(SeqCst);
        if self.has_waiters.swap(false, AcqRel) {
            self.work.wake_pending.store(true, Release); // Pairs with the swap in `run_once`.
            self.wake();
        }
    }

    /// Queues responses for delivery on the notifier thread.
    pub(super) fn respond(&self, responses: impl IntoIterator<Item = Response>) {
        let mut queue = self.work.responses.lock().unwrap_or_else(PoisonError::into_inner);
        queue.extend(responses);
        let is_empty = queue.is_empty();
        drop(queue);
        if !is_empty {
            self.wake();
        }
    }

    fn wake(&self) {
        let work = Arc::downgrade(&self.work);
        let run = move || {
            while let Some(strong) = work.upgrade() {
                if strong.run_once() {
                    continue;
                }
                drop(strong);
                // If that was the last reference, dropping it may have run wakers that consumed the
                // unpark token, so check again before parking.
                if work.strong_count() > 0 {
                    thread::park();
                }
            }
        };
        if self.is_inline || self.thread.wake("weft-watchers", run).is_err() {
            // If the thread could not be spawned, the next call tries again.
            self.work.run_once();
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

    struct FnWaker<F>(F);

    impl<F: Fn() + Send + Sync + 'static> Wake for FnWaker<F> {
        fn wake(self: Arc<Self>) {
            (self.0)();
        }
    }

    #[test]
    fn blocking_waker_does_not_lose_later_notification() {
        let notifier = Notifier::new();
        let (entered_tx, entered_rx) = mpsc::sync_channel(1);
        let (release_tx, release_rx) = mpsc::sync_channel::<()>(1);
        let release_rx = Mutex::new(release_rx);
        let blocking_waker = Waker::from(Arc::new(FnWaker(move || {
            entered_tx.send(()).unwrap();
            release_rx.lock().unwrap().recv().unwrap();
        })));
        let mut first = pin!(notifier.listen());
        assert!(first.as_mut().poll(&mut Context::from_waker(&blocking_waker)).is_pending());
        notifier.notify();
        entered_rx.recv().unwrap();

        let (woken_tx, woken_rx) = mpsc::sync_channel(1);
        let signaling_waker = Waker::from(Arc::new(FnWaker(move || woken_tx.send(()).unwrap())));
        let mut second = pin!(notifier.listen());
        assert!(second.as_mut().poll(&mut Context::from_waker(&signaling_waker)).is_pending());
        notifier.notify();
        release_tx.send(()).unwrap();
        woken_rx.recv_timeout(Duration::from_secs(30)).expect("second watcher should be woken");
    }
}
