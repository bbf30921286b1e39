//! A caller's wait for a load, with its soft timeout.

use std::time::Duration;

use futures_util::FutureExt as _;
use weft_cache::flight::{LoadFailure, Usable, Wait};

use super::FetchError;
use super::loader::LoaderError;
use crate::runtime::{Runtime, Task};

/// One caller's handle to an in-flight load.
pub(super) struct Waiter<V> {
    pub(super) load: Task<Result<Option<Usable<V>>, LoadFailure<LoaderError>>>,
    /// Whether this caller started the load. If so, the task keeps running when the caller is
    /// cancelled.
    pub(super) is_new: bool,
    /// Registers the wait until this handle is dropped, so that recursive loads are detected.
    pub(super) _wait: Option<Wait>,
}

impl<V> Waiter<V> {
    pub(super) async fn result(&mut self) -> Result<Option<Usable<V>>, FetchError> {
        // The task can only have been cancelled by the shutdown of its runtime.
        (&mut self.load).await.ok_or(FetchError::NoAnswer)?.map_err(FetchError::from)
    }
}

impl<V> Drop for Waiter<V> {
    fn drop(&mut self) {
        if !self.is_new {
            self.load.abort();
        }
    }
}

/// Limits how long a caller waits for a load when a stale value is available.
pub(super) struct SoftTimeout {
    pub(super) duration: Option<Duration>,
    /// Runs on the cache's runtime, because the caller's executor may have no timers.
    pub(super) timer: Option<Task<()>>,
    pub(super) has_elapsed: bool,
}

impl SoftTimeout {
    /// Returns the output of `future`, or `None` if the timeout elapses first.
    pub(super) async fn race<T>(
        &mut self,
        runtime: &Runtime,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(duration) = self.duration else { return Some(future.await) };
        if self.has_elapsed {
            return future.now_or_never();
        }
        let timer = self.timer.get_or_insert_with(|| {
            let clock = runtime.clone();
            runtime.spawn(async move { clock.sleep(duration).await })
        });
        tokio::select! {
            biased;
            output = future => Some(output),
            _ = timer => {
                self.has_elapsed = true;
                None
            }
        }
    }
}

impl Drop for SoftTimeout {
    fn drop(&mut self) {
        self.timer.iter().for_each(Task::abort);
    }
}
