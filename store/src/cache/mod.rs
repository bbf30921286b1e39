//! [`StoredCache`]: a read-through, write-through cache in front of a store.
//!
//! | File | Contents |
//! | --- | --- |
//! | `builder` | Configuration |
//! | `rows` | Encoding, decoding and the loader |
//! | `read` | Reads during an outage |
//! | `order` | Per-key ordering of writes |
//! | `write_behind` | The write path and the replay of queued writes |
//! | `queue` | The contents of the write-behind queue |
//! | `in_doubt` | Invalidation after writes with an unknown outcome |
//! | `replica_reads` | Invalidation after reads from a replica |
//! | `warm_up` | Preloading |
//! | `compare` | Consistency check |
//! | `schedule` | Pacing of periodic warm-ups and checks |
//! | `counts` | Counters of runs and suppressed errors |

mod builder;
mod compare;
mod counts;
mod in_doubt;
mod order;
mod queue;
mod read;
mod replica_reads;
mod rows;
mod schedule;
mod warm_up;
mod write_behind;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::task::JoinHandle;
use weft::cache::{Unconfirmed, Written};
use weft::codec::CodecError;
use weft::{EntryOptions, LoadingCache, PublishError};

pub use self::builder::StoredBuilder;
use self::compare::Differences;
pub use self::compare::{Compared, Comparison, Difference};
use self::counts::Counts;
use self::rows::Rows;
pub use self::warm_up::{WarmUp, WarmedUp};
use self::write_behind::{Unsaved, Writer};
use crate::store::{Change, StoreError};

/// A read-through, write-through cache in front of a [`Store`](crate::Store).
///
/// Dereferences to a [`LoadingCache`] of `Option<V>`, where `None` means that the store has no
/// value for the key. The handle is cheap to clone.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use weft_store::{MemoryStore, StoredCache};
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let store = MemoryStore::default(); // or a FileStore, a RedisStore, an SqlStore
/// let users = StoredCache::builder(mesh.cache_builder("users"), store, weft::Raw).build()?;
/// users.put("42", "Ann".to_owned()).await?; // stores, caches here, invalidates elsewhere
/// assert_eq!(users.fetch("42").await?.as_deref(), Some("Ann"));
/// assert_eq!(users.fetch("43").await?, None);
/// # Ok(()) }
/// ```
///
/// # Failed writes
///
/// A write goes to the store first. If that fails, the call returns an error, and the new value is
/// not cached. The old value stays cached if the write was never sent, or if a built-in store
/// proves that no attempt has changed anything. Otherwise the key is invalidated on all peers.
/// After a timeout or lost connection the store may have applied the write anyway, so the key is
/// invalidated again once the store responds. With [`owed_writes`](StoredBuilder::owed_writes),
/// writes are queued while the store is down.
///
/// # Write order
///
/// One process's writes to a key reach the store one at a time and in order, including writes that
/// timed out, were queued or were cancelled. A write fails with a transient error, without being
/// sent, if an earlier write of its key makes no progress for one timeout. Other keys and reads do
/// not wait.
///
/// # Retries and circuit breaker
///
/// Each attempt [times out](StoredBuilder::timeout) after two seconds, and a call makes up to three
/// attempts. After five consecutive failures the circuit breaker opens: calls fail immediately for
/// one second, and then a single call probes the store. Cached values are served throughout.
/// Reads, puts and deletes have separate breakers. Permanent errors and timed-out writes are not
/// retried.
///
/// # Reads from a replica
///
/// After a failover, the store's address can lead to a read-only server for a while. The cache logs
/// a warning, and neither shares the values that it reads there with other peers' loads nor saves
/// them to a file. Once a primary answers, it invalidates their keys on all peers, or the namespace
/// if there were more than 65,536.
///
/// A cache that has only ever read from a replica may be meant to, so it does share and save its
/// values. Those copies expire after five to ten minutes, in case the process ends before a primary
/// answers.
///
/// # Unreadable values
///
/// A value that has a different codec name or fails to decode is treated as missing and counted in
/// `weft_store_unreadable_total`.
pub struct StoredCache<V: Clone + Send + Sync + 'static> {
    shared: Arc<Shared<V>>,
}

/// The state that all clones of a cache share.
struct Shared<V: Clone + Send + Sync + 'static> {
    cache: LoadingCache<Option<V>>,
    rows: Arc<Rows<V>>,
    writer: Writer,
    differences: Arc<Differences>,
    counts: Arc<Counts>,
    errors_as_misses: bool,
    /// Aborted when the last handle is dropped.
    sweep_task: JoinHandle<()>,
}

impl<V: Clone + Send + Sync + 'static> Drop for Shared<V> {
    fn drop(&mut self) {
        self.sweep_task.abort();
        self.writer.queue.close();
    }
}

/// The outcome of a successful write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Saved {
    /// The store has applied the write.
    Stored,
    /// The write is queued in this process until the store recovers. See
    /// [`owed_writes`](StoredBuilder::owed_writes).
    #[doc(alias = "Queued")]
    Owed,
}

/// An error from writing to a [`StoredCache`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SaveError {
    /// The codec failed to encode the value. Nothing was written.
    #[error("failed to encode the value: {0}")]
    Codec(CodecError),
    /// The invalidation could not be published. The store is unchanged, unless this peer left the
    /// mesh during the write.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The store operation failed. After a transient error, the write may still have been applied.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The write succeeded, but its tier is [immediate](weft::Tier::Immediate) and other peers did
    /// not confirm it in time.
    #[error(transparent)]
    Unconfirmed(Unconfirmed),
}

impl<V: Clone + Send + Sync + 'static> StoredCache<V> {
    /// Writes a value to the store, then caches it here and invalidates it on other peers.
    ///
    /// If the key's tier is [immediate](weft::Tier::Immediate), this and the other writes wait
    /// until those peers have applied the invalidation.
    ///
    /// # Errors
    ///
    /// Fails if encoding, publishing or the store fails. [`SaveError`] describes the effect of
    /// each.
    #[doc(alias("insert", "set"))]
    pub async fn put(&self, key: impl AsRef<[u8]>, value: V) -> Result<Saved, SaveError> {
        self.write([(key, Some(value))], None).await
    }

    /// Like [`put`](Self::put), but the value expires from the store and all caches after `ttl`.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub async fn put_for(
        &self,
        key: impl AsRef<[u8]>,
        value: V,
        ttl: Duration,
    ) -> Result<Saved, SaveError> {
        self.write([(key, Some(value))], Some(ttl)).await
    }

    /// Deletes a key from the store and then from all caches.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Saved, SaveError> {
        self.write([(key, None)], None).await
    }

    /// Writes up to 256 keys in one atomic store call. A `None` value deletes its key.
    ///
    /// The caches are updated as a [group write](weft::Cache::begin_write_all). Each value is
    /// cached with the tags of all values in the call.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub async fn put_many<K: AsRef<[u8]>>(
        &self,
        values: impl IntoIterator<Item = (K, Option<V>)>,
    ) -> Result<Saved, SaveError> {
        self.write(values, None).await
    }

    async fn write<K: AsRef<[u8]>>(
        &self,
        values: impl IntoIterator<Item = (K, Option<V>)>,
        ttl: Option<Duration>,
    ) -> Result<Saved, SaveError> {
        let Shared { cache, rows, writer, .. } = &*self.shared;
        let mut options = EntryOptions::new().exhaustive();
        if let Some(ttl) = ttl {
            options = options.ttl(ttl);
        }
        let (mut changes, mut written, mut tags) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (key, value) in values {
            let stored = value.as_ref().map(|value| rows.encode(value, ttl)).transpose();
            let (key, value_in_store) = (key.as_ref().to_vec(), stored.map_err(SaveError::Codec)?);
            changes.push(Change { key, value: value_in_store });
            tags.extend(value.iter().flat_map(|value| rows.tags(value)));
            written.push(value);
        }
        let options = tags.into_iter().fold(options, EntryOptions::tag);
        options.check()?;
        let keys: Vec<Vec<u8>> = changes.iter().map(|change| change.key.clone()).collect();
        writer.check(&changes)?;
        let write = cache.begin_write_all(&keys).await?;
        let is_refused = writer.client.is_down();
        let saved = match writer.save(changes).await {
            Ok(saved) => saved,
            Err(Unsaved { error, is_harmless }) => {
                if is_harmless {
                    write.cancel();
                } else if is_refused || !error.is_transient() {
                    // `in_doubt` covers a probe of the store, and an earlier attempt. Unlike
                    // `invalidate`, this does not warn that an immediate write skips its wait.
                    drop(write.commit([], &options));
                }
                // Otherwise this drops the write, which invalidates the keys now and later.
                return Err(error.into());
            }
        };
        let committed = write.commit(written.into_iter().map(Some), &options);
        match committed.await.map_err(SaveError::Unconfirmed)? {
            Written::Unpublished => Err(PublishError::Closed.into()),
            _ => Ok(saved),
        }
    }

    /// Waits until all [queued writes](StoredBuilder::owed_writes) have reached the store or
    /// were discarded.
    ///
    /// Also waits until the keys of writes with an unknown outcome have been invalidated. Call this
    /// at shutdown, before leaving the mesh. Wrap it in a timeout, because it waits for as long as
    /// the store is down.
    #[doc(alias("flush", "drain"))]
    pub async fn wait_for_owed(&self) {
        self.shared.writer.wait_until_idle().await;
    }
}

impl<V: Clone + Send + Sync + 'static> Deref for StoredCache<V> {
    type Target = LoadingCache<Option<V>>;

    fn deref(&self) -> &LoadingCache<Option<V>> {
        &self.shared.cache
    }
}

impl<V: Clone + Send + Sync + 'static> Clone for StoredCache<V> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for StoredCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredCache").field("cache", &self.shared.cache).finish_non_exhaustive()
    }
}
