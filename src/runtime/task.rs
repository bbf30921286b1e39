//! Handles to spawned tasks, which work the same on every scheduler.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

pub(crate) use futures_util::future::AbortHandle;
use futures_util::future::{Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::oneshot;

use super::Runtime;

/// A task started by [`Runtime::spawn`]. It keeps running if this handle is dropped.
///
/// Awaiting the handle gives the task's output, or `None` if it was aborted or has panicked.
pub struct Task<T> {
    output: oneshot::Receiver<T>,
    abort: AbortHandle,
}

/// Aborts a task when dropped.
struct AbortGuard(AbortHandle);

impl Drop for AbortGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<T> Task<T> {
    /// Returns a handle, and the future that a scheduler must run.
    pub(super) fn new(
        future: impl Future<Output = T> + Send + 'static,
    ) -> (Self, BoxFuture<'static, ()>)
    where
        T: Send + 'static,
    {
        let ((sender, output), (abort, registration)) =
            (oneshot::channel(), AbortHandle::new_pair());
        let (future, guard) =
            (Abortable::new(Box::pin(future), registration), AbortGuard(abort.clone()));
        let run = future.map(move |output| {
            drop(guard);
            // The handle may have been dropped.
            let _ = output.map(|output| sender.send(output));
        });
        (Self { output, abort }, Box::pin(run))
    }

    /// Cancels the task at its next `await`.
    pub fn abort(&self) {
        self.abort.abort();
    }

    /// Returns a handle that can abort the task. It also counts as aborted once the task has ended.
    pub(crate) fn abort_handle(&self) -> AbortHandle {
        self.abort.clone()
    }
}

impl<T> Future for Task<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.output.poll_unpin(context).map(Result::ok)
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").finish_non_exhaustive()
    }
}

/// Tasks that are aborted when the set is dropped.
#[derive(Debug)]
pub(crate) struct TaskSet<T> {
    runtime: Runtime,
    tasks: FuturesUnordered<Task<T>>,
}

impl<T: Send + 'static> TaskSet<T> {
    pub(crate) fn new(runtime: &Runtime) -> Self {
        Self { runtime: runtime.clone(), tasks: FuturesUnordered::new() }
    }

    pub(crate) fn spawn(
        &mut self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> AbortHandle {
        let task = self.runtime.spawn(future);
        let abort = task.abort_handle();
        self.tasks.push(task);
        abort
    }

    /// Waits for a task to end and returns what [`Task`] does, or `None` if the set is empty. This
    /// method is cancel safe.
    pub(crate) async fn join_next(&mut self) -> Option<Option<T>> {
        self.tasks.next().await
    }

    /// Discards the tasks that have ended.
    pub(crate) fn prune(&mut self) {
        while let Some(Some(_)) = self.tasks.next().now_or_never() {}
    }

    /// Returns the number of tasks that have not been joined.
    pub(crate) fn len(&self) -> usize {
        self.tasks.len()
    }
}

impl<T> Drop for TaskSet<T> {
    fn drop(&mut self) {
        self.tasks.iter().for_each(Task::abort);
    }
}
