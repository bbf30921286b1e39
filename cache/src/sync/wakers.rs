//! Panic-safe wrappers for application wakers that Weft's threads call.
//!
//! A waker is executor code and may panic. Waker lists call wakers in the middle of their work,
//! sometimes under a lock, so a panic would end the calling thread and leave other waiters blocked
//! forever. Futures that wait for a Weft thread therefore register a wrapper that catches panics.
//!
//! The waker still runs on the calling thread, so a waker that blocks stalls that thread.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use super::executor::contain;

/// Wraps an application waker. The `Option` allows catching a panic from the waker's destructor
/// too.
pub(crate) struct PanicSafeWaker(Option<Waker>);

impl PanicSafeWaker {
    #[inline]
    pub(crate) fn new(waker: &Waker) -> Self {
        Self(Some(waker.clone()))
    }

    pub(crate) fn wake(mut self) {
        let waker = self.0.take();
        let _ = contain(|| waker.into_iter().for_each(Waker::wake));
    }
}

impl Wake for PanicSafeWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The panic hook has already printed the message, and there is no caller to report to.
        let _ = contain(|| self.0.iter().for_each(Waker::wake_by_ref));
    }
}

impl Drop for PanicSafeWaker {
    #[inline]
    fn drop(&mut self) {
        let waker = self.0.take();
        let _ = contain(|| drop(waker));
    }
}

/// Wraps a waker so that its panics are caught.
pub fn contained(waker: &Waker) -> Waker {
    Waker::from(Arc::new(PanicSafeWaker::new(waker)))
}

/// Awaits a future that a Weft thread will wake, giving it only [`contained`] wakers.
pub async fn woken<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let poll = |context: &mut Context<'_>| {
        future.as_mut().poll(&mut Context::from_waker(&contained(context.waker())))
    };
    std::future::poll_fn(poll).await
}
