//! A caller's wait for a load, with its soft timeout.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use weft_cache::flight::{Landed, LoadFailure, Wait};

use super::FetchError;
use super::loader::Fault;

/// A load under way, as its caller sees it.
pub(super) struct Waiting<V> {
    pub(super) load: JoinHandle<Result<Landed<V>, LoadFailure<Fault>>>,
    /// Whether the caller began it. It goes on then without him.
    pub(super) is_new: bool,
    /// Whether there was a value that can stand in.
    pub(super) has_stale: bool,
    /// Until the caller waits no more.
    pub(super) _wait: Option<Wait>,
}

impl<V> Waiting<V> {
    pub(super) async fn ended(&mut self) -> Result<Landed<V>, FetchError> {
        // A task that is cancelled goes with its runtime.
        (&mut self.load).await.map_err(|_| FetchError::NoAnswer)?.map_err(FetchError::from)
    }
}

impl<V> Drop for Waiting<V> {
    fn drop(&mut self) {
        if !self.is_new {
            self.load.abort();
        }
    }
}

/// How long a caller waits where a stale value can stand in.
pub(super) struct Patience {
    pub(super) after: Option<Duration>,
    /// In the runtime that has timers, wherever the caller is.
    pub(super) timer: Option<JoinHandle<()>>,
    pub(super) is_over: bool,
}

impl Patience {
    /// What `ended` returns, or `None` when the time is up.
    pub(super) async fn race<T>(
        &mut self,
        runtime: &Handle,
        ended: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(after) = self.after else { return Some(ended.await) };
        if self.is_over {
            return ended.now_or_never();
        }
        let timer =
            self.timer.get_or_insert_with(|| runtime.spawn(async move { sleep(after).await }));
        tokio::select! {
            biased;
            ended = ended => Some(ended),
            _ = timer => {
                self.is_over = true;
                None
            }
        }
    }
}

impl Drop for Patience {
    fn drop(&mut self) {
        self.timer.iter().for_each(JoinHandle::abort);
    }
}
