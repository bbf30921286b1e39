//! Fetches of several keys, whose misses, refreshes and retries are loaded in batches.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use weft_cache::flight::{self, Share};
use weft_proto::id::KeyHash;

use super::loader::{LoadResult, LoaderError};
use super::remote::Demand::{self, Newer, Retry};
use super::{FetchError, LoadingCache, Lookup};
use crate::cache::load_request;

/// A key in a batch, and the channel to the load that waits for its result.
type BatchEntry<V> = (KeyHash, Box<[u8]>, oneshot::Sender<LoadResult<V>>);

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
        let ((sender, receiver), owned_key) = (oneshot::channel(), Box::<[u8]>::from(key));
        let load = async move {
            match receiver.await {
                Ok(result) => result,
                // The batch did not handle this key.
                Err(_) => loading.load(&shared, hash, &owned_key).await,
            }
        };
        let share =
            flight::join(&self.cache.shared, hash, key, self.track_outcome(hash, key, load));
        if share.is_new() {
            batch.push((hash, key.into(), sender));
        }
        share
    }

    /// Drains `keys` into batches, and sends each result to the load that waits for it.
    fn load_batches(&self, keys: &mut Vec<BatchEntry<V>>) {
        keys.retain(|(.., sender)| !sender.is_closed());
        while !keys.is_empty() {
            let rest = keys.split_off(keys.len().min(self.loading.loader.batch_size()));
            let batch = std::mem::replace(keys, rest);
            let (loading, shared) = (Arc::clone(&self.loading), Arc::clone(&self.cache.shared));
            self.loading.runtime.spawn(async move {
                let load = |(hash, key, _): &BatchEntry<V>| load_request(&shared, *hash, key);
                let loads = Vec::from_iter(batch.iter().map(load));
                let tags = Vec::from_iter(loads.iter().map(|load| load.tags()));
                let loaded = loading.with_hard_timeout(|loader| loader.load_many(loads));
                // Unwind safety: any state left inconsistent belongs to the loader, which is simply
                // called again.
                let loaded = AssertUnwindSafe(loaded).catch_unwind().await;
                let mut loaded = match loaded.unwrap_or(Err(LoaderError::Panicked)) {
                    // The default `load_many`. Dropping the senders makes each key load itself.
                    Ok(loaded) if loaded.is_empty() => return,
                    Ok(loaded) => Ok(loaded.into_iter()),
                    Err(error) => Err(error),
                };
                for ((.., sender), tags) in batch.into_iter().zip(tags) {
                    let loaded = match &mut loaded {
                        Ok(loaded) => loaded.next().unwrap_or(Err(LoaderError::NoAnswer)),
                        Err(error) => Err(error.clone()),
                    };
                    // The receiver is gone if the key's load has already ended.
                    let _ = sender.send(loaded.map(|answer| answer.or_tags(tags)));
                }
            });
        }
    }
}
