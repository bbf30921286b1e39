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

/// For a watcher that asked: what it gets, or nothing any more.
pub(super) type Answer = (oneshot::Sender<Page>, Option<Page>);

/// See the module.
pub(super) struct Notifier {
    /// The thread ends when this is gone. So it comes before the worker, whose drop wakes the thread once more.
    work: Arc<Work>,
    /// Somebody has begun to wait since the last call.
    is_awaited: AtomicBool,
    thread: Worker,
}

/// What there is to do for the thread.
#[derive(Default)]
struct Work {
    watchers: Notify,
    /// They are to be woken. That the thread is woken does not say so: a waker that blocks may have taken the
    /// signal for its own.
    is_called: AtomicBool,
    /// Those of watchers that went meanwhile are among them.
    answers: Mutex<Vec<Answer>>,
}

impl Work {
    /// False if there was nothing to do.
    fn go_on(&self) -> bool {
        let answers = mem::take(&mut *self.answers.lock().unwrap_or_else(PoisonError::into_inner));
        let has_answers = !answers.is_empty();
        for (watcher, page) in answers {
            // It may be gone.
            let _ = page.map(|page| watcher.send(page));
        }
        let is_called = self.is_called.swap(false, AcqRel); // partner: the store in `notify`
        if is_called {
            self.watchers.notify_waiters();
        }
        has_answers || is_called
    }
}

impl Notifier {
    /// Its thread is started when somebody waits.
    pub(super) fn new() -> Self {
        Self { work: Arc::default(), is_awaited: AtomicBool::new(false), thread: Worker::new() }
    }

    /// What ends with the next [`notify`](Self::notify). Look for what you wait for after this call and before
    /// you await the result: it may have come already.
    pub(super) fn listen(&self) -> Notified<'_> {
        let notified = self.work.watchers.notified();
        self.is_awaited.store(true, Release); // partner: the swap in `notify`
        fence(SeqCst); // partner: the one in `notify`
        notified
    }

    /// Wakes all who wait. To be called after what they wait for is there.
    pub(super) fn notify(&self) {
        // Either this sees that somebody waits, or they see what is there.
        fence(SeqCst);
        if self.is_awaited.swap(false, AcqRel) {
            self.work.is_called.store(true, Release); // partner: the swap in `go_on`
            self.wake();
        }
    }

    /// Gives answers to those who asked.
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
                // That may have been the last one, and have called wakers.
                if work.strong_count() > 0 {
                    thread::park();
                }
            }
        };
        if self.thread.wake("weft-watchers", run).is_err() {
            // The system has no thread for us. The next call asks for one again.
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
        is_told.recv_timeout(Duration::from_secs(30)).expect("it was called");
    }
}
