//! Fetches of several keys, whose misses, refreshes and retries are loaded in batches.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use weft_cache::flight::Share;
use weft_proto::id::KeyHash;

use super::loader::{LoadResult, LoaderError};
use super::remote::Demand::{self, Newer, Retry};
use super::{FetchError, Job, LoadingCache, Lookup};

/// A key in a batch, and the channel to the load that waits for its result.
type BatchEntry<V> = (Job, oneshot::Sender<LoadResult<V>>);

impl<V: Clone + Send + Sync + 'static> LoadingCache<V> {
    /// Fetches several keys and returns one result per key, in the same order.
    ///
    /// Misses and refreshes are loaded in [batches](super::Loader::BATCH) if supported, and
    /// otherwise concurrently.
    pub async fn fetch_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<V, FetchError>> {
        let keys: Vec<K> = keys.into_iter().collect();
        let (mut results, mut misses, mut batch) = (Vec::new(), Vec::new(), Vec::new());
        for key in keys.iter().map(AsRef::as_ref) {
            let hash = self.cache.shared.hash(key);
            if !self.cache.shared.store.is_here() || self.cache.shared.begin_read(key).is_err() {
                results.push(self.fetch(key).await);
                continue;
            }
            match self.start_fetch(hash, key, || self.join_batch(hash, key, Newer, &mut batch)) {
                Lookup::Ready(result) => results.push(result.map(|loaded| loaded.value)),
                Lookup::Pending(miss, pending) => {
                    misses.push((results.len(), miss, pending));
                    results.push(Err(FetchError::NoAnswer));
                }
            }
        }
        self.load_batches(&mut batch);
        let mut soft_timeout = self.soft_timeout(None);
        while !misses.is_empty() {
            let mut retries = Vec::new();
            for (index, miss, pending) in std::mem::take(&mut misses) {
                match self.await_load(miss, pending, &mut soft_timeout).await {
                    Some(result) => results[index] = result.map(|loaded| loaded.value),
                    None => retries.push((index, miss)),
                }
            }
            for (index, miss) in retries {
                match self.follow(miss, self.join_batch(miss.hash, miss.key, Retry, &mut batch)) {
                    Lookup::Ready(result) => results[index] = result.map(|loaded| loaded.value),
                    Lookup::Pending(miss, pending) => misses.push((index, miss, pending)),
                }
            }
            self.load_batches(&mut batch);
        }
        results
    }

    /// Joins the in-flight load of a key, or starts one that gets its result from `batch`.
    fn join_batch(
        &self,
        hash: KeyHash,
        key: &[u8],
        demand: Demand,
        batch: &mut Vec<BatchEntry<V>>,
    ) -> Share<V, LoaderError> {
        if self.loading.loader.batch_size() == 1 || self.loading.settings.remote.is_some() {
            return self.join(hash, key, demand);
        }
        let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
        let ((sender, receiver), job) = (oneshot::channel(), Job::new(hash, key));
        let share = self.join_with(&job, async move |job| {
            match receiver.await {
                Ok(result) => result,
                // The batch did not handle this key.
                Err(_) => loading.load(&shared, &job).await,
            }
        });
        if share.is_new() {
            batch.push((job, sender));
        }
        share
    }

    /// Drains `keys` into batches, and sends each result to the load that waits for it.
    fn load_batches(&self, keys: &mut Vec<BatchEntry<V>>) {
        keys.retain(|(.., sender)| !sender.is_closed());
        while !keys.is_empty() {
            let rest = keys.split_off(keys.len().min(self.loading.loader.batch_size()));
            let (jobs, senders): (Vec<_>, Vec<_>) =
                std::mem::replace(keys, rest).into_iter().unzip();
            let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
            self.loading.runtime.spawn(async move {
                let loaded = loading.with_slot(&jobs, async {
                    let loads = Vec::from_iter(jobs.iter().map(|job| job.begin(&shared)));
                    let tags = Vec::from_iter(loads.iter().map(|load| load.tags()));
                    let answers = loading.loader.load_many(loads).await.into_iter().zip(tags);
                    Vec::from_iter(answers.map(|(answer, tags)| Ok(answer?.or_tags(tags))))
                });
                // Unwind safety: any state left inconsistent belongs to the loader, which is simply
                // called again.
                let loaded = AssertUnwindSafe(loaded).catch_unwind().await;
                let mut loaded = match loaded.unwrap_or(Err(LoaderError::Panicked)) {
                    // The default `load_many`. Dropping the senders makes each key load itself.
                    Ok(loaded) if loaded.is_empty() => return,
                    Ok(loaded) => Ok(loaded.into_iter()),
                    Err(error) => Err(error),
                };
                for sender in senders {
                    let loaded = match &mut loaded {
                        Ok(loaded) => loaded.next().unwrap_or(Err(LoaderError::NoAnswer)),
                        Err(error) => Err(error.clone()),
                    };
                    // The receiver is gone if the key's load has already ended.
                    let _ = sender.send(loaded);
                }
            });
        }
    }
}
