//! Backpressure for calls that publish: wait asynchronously, block the thread, or fail at once.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use pollster::block_on;
use tokio::sync::oneshot;
use weft_cache::sync::contained;

use super::queue::CapacityWait;
use crate::types::PublishError;

/// How much of a call one attempt may perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Portion {
    /// All of it, or nothing.
    Whole,
    /// As much as fits in the queue. The call remembers its progress.
    Some,
}

/// A call that needs capacity in the publish queue.
pub trait Call: Sized {
    /// The call's result.
    type Done;

    /// Performs the call if the queue has capacity.
    ///
    /// # Errors
    /// [`PublishError::Backpressure`] if it has none. The call can be retried.
    fn attempt(&mut self, portion: Portion) -> Result<Self::Done, PublishError>;

    /// Like [`attempt`](Self::attempt), for a call that may then have more to wait for.
    #[inline]
    fn poll_attempt(&mut self, _: &mut Context<'_>) -> Poll<Result<Self::Done, PublishError>> {
        Poll::Ready(self.attempt(Portion::Some))
    }

    /// Returns a future that completes when capacity may be free, or `None` without a queue.
    fn wait_for_capacity(&self) -> Option<CapacityWait>;

    /// Starts the call's timeout, if it has one. The channel closes when the timeout expires.
    fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        None
    }

    /// Abandons the call after its timeout, and returns the error that says how much was done.
    fn time_out(&mut self) -> PublishError {
        PublishError::Backpressure
    }

    /// Performs the call, blocking the thread while the queue is full.
    fn block(mut self) -> Result<Self::Done, PublishError> {
        match self.attempt(Portion::Some) {
            Err(PublishError::Backpressure) => block_on(Publishing::new(self)),
            done => done,
        }
    }
}

/// A future that waits for capacity in the publish queue and then performs a call.
///
/// It works on any executor. If it is dropped unfinished, an [`Invalidate`](crate::Invalidate)
/// or a [lease revocation](crate::invalidation::Lease::revoke) still takes effect. Any other call has none,
/// except that a write may have published its [intent](crate::Write#intents).
#[must_use = "await this future to get the result of the call"]
pub struct Publishing<C> {
    call: C,
    notified: Option<CapacityWait>,
    /// Started when the call first has to wait.
    timer: Option<oneshot::Receiver<()>>,
}

impl<C> Publishing<C> {
    pub(crate) const fn new(call: C) -> Self {
        Self { call, notified: None, timer: None }
    }
}

/// No field is structurally pinned.
impl<C> Unpin for Publishing<C> {}

impl<C: Call> Future for Publishing<C> {
    type Output = Result<C::Done, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { call, notified, timer } = &mut *self;
        loop {
            match call.poll_attempt(cx) {
                Poll::Ready(Err(PublishError::Backpressure)) => {}
                polled => return polled,
            }
            match notified {
                Some(future) => {
                    let waker = contained(cx.waker()); // the event loop will call this waker
                    let cx = &mut Context::from_waker(&waker);
                    if Pin::new(future).poll(cx).is_ready() {
                        *notified = None;
                        continue;
                    }
                    if timer.is_none() {
                        *timer = call.start_timer();
                    }
                    let Some(timer) = timer else { return Poll::Pending };
                    return Pin::new(timer).poll(cx).map(|_| Err(call.time_out()));
                }
                // Retry once after subscribing, in case capacity was freed in between.
                None => *notified = call.wait_for_capacity(),
            }
        }
    }
}

impl<C> fmt::Debug for Publishing<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publishing")
            .field("waits", &self.notified.is_some())
            .finish_non_exhaustive()
    }
}
