//! Lets concurrent callers share one run of a task, and spaces consecutive runs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The minimum time between the starts of two runs with the same key. It keeps one agent well below
/// the rate at which peers answer diagnostic requests.
pub(super) const SPACING: Duration = Duration::from_millis(250);

/// The runs that are in progress or started less than [`SPACING`] ago, by key.
pub(super) struct SharedRuns<T>(Mutex<BTreeMap<String, Run<T>>>);

struct Run<T> {
    starts_at: Instant,
    result: watch::Receiver<Option<Arc<T>>>,
}

impl<T> Run<T> {
    /// The channel closes without a result if the task panics.
    fn is_over(&self) -> bool {
        self.result.borrow().is_some() || self.result.has_changed().is_err()
    }
}

impl<T> Default for SharedRuns<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Send + Sync + 'static> SharedRuns<T> {
    /// Returns the result of the unfinished run for `key`, or else of `task`. Returns `None` if the
    /// run panics.
    ///
    /// A run continues when its callers disconnect, so reconnecting does not start another.
    pub(super) async fn join(
        &self,
        key: &str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<Arc<T>> {
        let mut result = self.find_or_start(key, task);
        result.wait_for(Option::is_some).await.ok()?.clone()
    }

    fn find_or_start(
        &self,
        key: &str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> watch::Receiver<Option<Arc<T>>> {
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        runs.retain(|_, run| !run.is_over() || now < run.starts_at + SPACING);
        let starts_at = match runs.get(key) {
            Some(run) if !run.is_over() => return run.result.clone(),
            Some(run) => run.starts_at + SPACING,
            None => now,
        };
        let (sender, result) = watch::channel(None);
        tokio::spawn(async move {
            tokio::time::sleep_until(starts_at).await;
            sender.send_replace(Some(Arc::new(task.await)));
        });
        runs.insert(key.to_owned(), Run { starts_at, result: result.clone() });
        result
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_a_run_and_later_ones_wait() {
        let (runs, start) = (SharedRuns::default(), Instant::now());
        let run = |key, number: u32| runs.join(key, async move { (number, start.elapsed()) });
        let first = join_all([run("a", 1), run("a", 2), run("b", 3)]).await;
        let numbers: Vec<u32> = first.iter().flatten().map(|result| result.0).collect();
        assert_eq!(numbers, [1, 1, 3]);
        let (number, started) = *run("a", 4).await.unwrap();
        assert!(number == 4 && started >= SPACING, "run {number} started after {started:?}");
    }
}
