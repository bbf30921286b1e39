//! The public handle of a replicated namespace.

use std::borrow::Borrow;
use std::fmt;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;

use super::batch::Batch;
use super::causal::{CausalWrite, siblings_of};
use super::causal_write::CausalChange;
use super::entry::{Entry, writer_of};
use super::error::ReplicatedError;
use super::expiry::NEVER;
use super::history::Past;
use super::lifecycle::{Failure, SyncState};
use super::merge::Merge;
use super::meta::ReplicatedMeta;
use super::namespace::{ReplicaShared, ReplicatedState};
use super::resolvers::Sibling;
use super::snapshot::Snapshot;
use super::storage::{LEAVES, leaf_of, leaf_range};
use super::write::{LocalReplica, Operation, ReplicatedWrite, ShareWrite};
use super::write_time::{time_of, version_at};
use crate::cache::Cache;
use crate::publish::{EntryOptions, Expected};
use crate::reserved::HIDDEN_TAG;
use crate::snapshot::Owner;
use crate::types::Codec;
#[cfg(feature = "regions")]
use crate::types::Figure;

/// The state that all clones of a handle share.
pub(super) struct Inner<V: Clone + Send + Sync + 'static> {
    /// A cache of decoded values, filled from the replica's storage.
    pub(super) decoded: Cache<V>,
    pub(super) codec: Arc<dyn Codec<V>>,
    pub(super) merge: Merge<V>,
    pub(super) replica: LocalReplica,
}

/// A key-value namespace that is replicated in memory on every peer that opens it.
///
/// There is no backing store. Reads are local. A write is visible on this peer when its future
/// completes, and reaches other replicas asynchronously. By default, concurrent writes to a key
/// resolve by last-writer-wins on wall-clock time, with the same winner on every replica. Deleted
/// values do not reappear.
///
/// The handle is cheap to clone. Dropping the last handle discards this peer's replica. When the
/// last replica stops, the values are lost unless you saved a [snapshot](Self::snapshot). See
/// `docs/guide/replicated-values.md`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let greetings: weft::Replicated<String> = mesh.replicated("greetings", weft::Raw).open().await?;
/// greetings.set("ann", &"hello".to_owned()).await?;
/// assert_eq!(greetings.get("ann")?.as_deref(), Some("hello"));
/// greetings.delete("ann").await?;
/// assert_eq!(greetings.get("ann")?, None);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Replicated<V: Clone + Send + Sync + 'static> {
    pub(super) inner: Arc<Inner<V>>,
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Replicated<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated").field("state", &self.state()).finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Replicated<V> {
    pub(super) const fn new(inner: Arc<Inner<V>>) -> Self {
        Self { inner }
    }

    /// Returns the replica, unless the namespace merges values.
    pub(super) fn last_writer_wins_replica(&self) -> Option<&LocalReplica> {
        matches!(self.inner.merge, Merge::LastWriterWins).then_some(&self.inner.replica)
    }

    /// Returns the value of `key` from the local replica, without waiting for other peers.
    ///
    /// # Errors
    ///
    /// - [`ReplicatedError::Decode`] if the codec cannot decode the value.
    /// - [`ReplicatedError::Merge`] if the merge function or resolver panics.
    /// - [`ReplicatedError::Unavailable`] if this peer has learned that it cannot join its mesh.
    /// - [`ReplicatedError::Over`] if the mesh has shut down.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, ReplicatedError> {
        let key = key.as_ref();
        match self.inner.decoded.get(key) {
            Some(value) => Ok(Some(value)),
            None => self.load(key),
        }
    }

    /// Handles a cache miss: decodes the value from storage and caches it.
    fn load(&self, key: &[u8]) -> Result<Option<V>, ReplicatedError> {
        let inner = &*self.inner;
        inner.replica.shared().has_readers.store(true, Relaxed);
        // Reserve before reading storage, so that a value that changes concurrently is not cached.
        let mut reservation = inner.decoded.reserve(key);
        let entries = inner.find(key)?;
        let Some(value) = inner.decode(&entries)? else {
            inner.check_sync_state(&inner.replica.shared().sync_state.borrow())?;
            return Ok(None);
        };
        let mut options = EntryOptions::new();
        let deadline =
            entries.iter().map(|entry| entry.deadline).min().filter(|&deadline| deadline != NEVER);
        if let Some(deadline) = deadline {
            options =
                options.ttl(Duration::from_nanos(deadline.saturating_sub(inner.replica.now())));
        }
        let newest = entries.iter().map(|entry| entry.stamp).max();
        if newest.is_some_and(|stamp| inner.replica.shared().remote_writers.contains(stamp.origin))
        {
            reservation.mark_from_other_region();
        }
        reservation.fill_with_options(value.clone(), &options);
        Ok(Some(value))
    }

    /// Calls `read` with a reference to the value of `key` and returns its result.
    ///
    /// Avoids cloning a value that is already decoded. See [`Cache::with`].
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get).
    pub fn with<R>(
        &self,
        key: impl AsRef<[u8]>,
        read: impl FnOnce(&V) -> R,
    ) -> Result<Option<R>, ReplicatedError> {
        let (key, mut read) = (key.as_ref(), Some(read));
        let mut call_once = |value: &V| read.take().map(|read| read(value));
        match self.inner.decoded.with(key, |entry| call_once(entry.value())) {
            Some(found) => Ok(found),
            None => Ok(self.load(key)?.as_ref().and_then(call_once)),
        }
    }

    /// Sets the value of `key`.
    ///
    /// If the namespace uses [`join`](crate::replicated::ReplicatedBuilder::join) or
    /// [`fold`](crate::replicated::ReplicatedBuilder::fold), merges `value` into the current value instead. In a
    /// [causal](crate::replicated::ReplicatedBuilder::causal) namespace, replaces the siblings that this peer
    /// has; see [`ReplicatedWrite::after`]. The write starts when it is awaited.
    #[doc(alias("insert", "put"))]
    pub fn set(&self, key: impl AsRef<[u8]>, value: &V) -> ReplicatedWrite<'_> {
        match self.inner.merge {
            Merge::LastWriterWins | Merge::Fields | Merge::Causal(_) => self.reset(key, value),
            Merge::Join(..) | Merge::Fold(..) => {
                self.inner.merging_write(key.as_ref(), Some(value.clone()))
            }
        }
    }

    /// Replaces the value of `key` without merging.
    ///
    /// Discards all contributions to the value that this peer has seen. The write starts when it is
    /// awaited.
    ///
    /// In a folded value, a peer that adds concurrently brings its earlier additions back until it
    /// learns of the reset. They stay if it stops first, or if they have left its record of recent
    /// additions, which holds 4 MiB per namespace, or about 35,000 increments. Only the second case
    /// logs a warning. In both, reset the value again.
    pub fn reset(&self, key: impl AsRef<[u8]>, value: &V) -> ReplicatedWrite<'_> {
        let value = self.inner.codec.encode(value).map_err(ReplicatedError::Encode);
        let operation = value.map(|value| match self.inner.merge {
            Merge::LastWriterWins => Operation::Set(value),
            Merge::Causal(_) => Operation::Causal(CausalChange { value: Some(value), seen: None }),
            _ => Operation::Shares(ShareWrite::replace_all(Some(value))),
        });
        self.inner.write(key.as_ref(), operation)
    }

    /// Deletes `key`. Deleting a missing key is not an error.
    ///
    /// In a causal namespace or one that merges values, concurrent writes of other peers survive.
    /// The write starts when it is awaited.
    #[doc(alias = "remove")]
    pub fn delete(&self, key: impl AsRef<[u8]>) -> ReplicatedWrite<'_> {
        let operation = match self.inner.merge {
            Merge::LastWriterWins => Operation::Delete,
            Merge::Causal(_) => Operation::Causal(CausalChange { value: None, seen: None }),
            _ => Operation::Shares(ShareWrite::replace_all(None)),
        };
        self.inner.write(key.as_ref(), Ok(operation))
    }

    /// Sets several keys in one write, which is much cheaper than setting each on its own.
    ///
    /// The batch is admitted whole: if any entry is invalid, or the batch does not fit in the
    /// namespace, nothing is written. It is not a transaction, however. Readers can see some entries
    /// before others, and concurrent writes are resolved for each key separately. If a key occurs
    /// twice, the last value wins.
    ///
    /// A [time to live](ReplicatedWrite::ttl) and [tags](ReplicatedWrite::tag) apply to every
    /// value, and [`acked`](ReplicatedWrite::acked) waits for replicas that have the whole batch.
    /// The write starts when it is awaited.
    ///
    /// # Errors
    ///
    /// Besides the errors of any [`ReplicatedWrite`], awaiting the batch can return:
    ///
    /// - [`ReplicatedError::BatchTooLarge`] above 16,384 entries or 4 MiB.
    /// - [`ReplicatedError::BatchEntryTooLong`] if an entry exceeds 63 KiB.
    /// - [`ReplicatedError::BatchMerged`] if the namespace is causal, or uses
    ///   [`join`](crate::replicated::ReplicatedBuilder::join) or [`fold`](crate::replicated::ReplicatedBuilder::fold).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let prices = mesh.replicated::<String>("prices", weft::Raw).open().await?;
    /// prices.set_many([("tea", "3.50".to_owned()), ("cake", "4.20".to_owned())]).await?;
    /// prices.delete_many(["tea", "coffee"]).await?;
    /// assert_eq!(prices.len(), 1);
    /// # Ok(()) }
    /// ```
    #[doc(alias("mset", "batch"))]
    pub fn set_many<K: AsRef<[u8]>>(
        &self,
        entries: impl IntoIterator<Item = (K, impl Borrow<V>)>,
    ) -> ReplicatedWrite<'_> {
        self.write_batch(entries, |batch, (key, value)| {
            let value = self.inner.codec.encode(value.borrow()).map_err(ReplicatedError::Encode)?;
            batch.push(key.as_ref(), Some(&value))
        })
    }

    /// Deletes several keys in one write, with the guarantees and limits of
    /// [`set_many`](Self::set_many). Deleting a missing key is not an error.
    pub fn delete_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> ReplicatedWrite<'_> {
        self.write_batch(keys, |batch, key| batch.push(key.as_ref(), None))
    }

    fn write_batch<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        push: impl Fn(&mut Batch, T) -> Result<(), ReplicatedError>,
    ) -> ReplicatedWrite<'_> {
        let mut batch = Batch::default();
        let pushed = match self.inner.merge {
            Merge::LastWriterWins => items.into_iter().try_for_each(|item| push(&mut batch, item)),
            _ => Err(ReplicatedError::BatchMerged),
        };
        self.inner.write(&[], pushed.map(|()| Operation::Batch(batch)))
    }

    /// Deletes all keys on all replicas. The write starts when it is awaited.
    ///
    /// In a causal namespace, it deletes the values that this peer has, key by key. Concurrent writes
    /// survive, and after an error some keys may already be deleted.
    pub fn clear(&self) -> ReplicatedWrite<'_> {
        self.inner.write(&[], Ok(Operation::Clear))
    }

    /// Deletes the keys that have this [tag](ReplicatedWrite::tag) and returns their number.
    ///
    /// Scans the whole local replica. Tagged values that have not reached this peer are not
    /// deleted.
    ///
    /// # Errors
    ///
    /// Fails if a deletion fails; see [`ReplicatedWrite`]. Some keys may already be deleted.
    pub async fn delete_tag(&self, tag: impl AsRef<[u8]>) -> Result<usize, ReplicatedError> {
        let (inner, tag) = (&*self.inner, tag.as_ref());
        let (storage, mut deleted) = (inner.replica.storage()?, 0);
        for leaf in 0..LEAVES {
            let mut keys = Vec::new();
            storage.walk(leaf_range(leaf), inner.replica.now(), |_, entries| {
                let tagged = entries.iter().filter(|entry| entry.has_tag(tag));
                keys.extend(tagged.map(|entry| entry.key().to_vec()));
                true
            });
            keys.dedup();
            deleted += keys.len();
            try_join_all(keys.iter().map(|key| self.delete(key).into_future())).await?;
        }
        Ok(deleted)
    }

    /// Updates the value of `key` with a function and returns the new value.
    ///
    /// `change` receives the current value and returns the new one, or `None` to delete the key.
    /// The value keeps its tags and remaining time to live. If the key changes on this peer in the
    /// meantime, `change` is called again.
    ///
    /// The update is atomic on this peer only. It does not see a concurrent write on another peer:
    /// one of the two wins, or both are merged or kept as siblings.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Self::get) and [`ReplicatedWrite`]. Nothing was changed, except possibly
    /// after [`ReplicatedError::Over`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<V>) -> Option<V>,
    ) -> Result<Option<V>, ReplicatedError> {
        let (inner, key) = (&*self.inner, key.as_ref());
        let hash = inner.replica.publisher.hash(key).0;
        loop {
            let found = inner.find(key)?;
            let new = change(inner.decode(&found)?);
            let write = match &new {
                Some(value) => self.reset(key, value).inherit_from(&found),
                None => self.delete(key),
            };
            if write.expecting(Expected::from_entries((hash, hash), &found)).run().await? {
                return Ok(new);
            }
        }
    }

    /// Returns the versions of `key` that this peer has retained, newest first.
    ///
    /// The result is empty unless [history](crate::replicated::ReplicatedBuilder::history) is enabled.
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get).
    pub fn history(&self, key: impl AsRef<[u8]>) -> Result<Vec<Past<V>>, ReplicatedError> {
        let (inner, key) = (&*self.inner, key.as_ref());
        inner.check_running()?;
        let history = inner.replica.storage()?.history();
        let versions =
            history.map(|history| history.versions_of(inner.replica.publisher.hash(key).0, key));
        let decode = |(entry, time): &(Entry, u64)| {
            let value =
                if entry.is_tombstone { None } else { inner.decode(slice::from_ref(entry))? };
            Ok(Past { value, written_at: time_of(*time) })
        };
        versions.unwrap_or_default().iter().map(decode).collect()
    }

    /// Returns the value that `key` had at `time`, according to the writers' wall clocks.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::Forgotten`] if the [history](crate::replicated::ReplicatedBuilder::history)
    /// is disabled or does not reach back to `time`. Otherwise fails like [`get`](Self::get).
    pub fn at(
        &self,
        key: impl AsRef<[u8]>,
        time: SystemTime,
    ) -> Result<Option<V>, ReplicatedError> {
        let (inner, key) = (&*self.inner, key.as_ref());
        let hash = inner.replica.publisher.hash(key).0;
        let history = inner.replica.storage()?.history().ok_or(ReplicatedError::Forgotten)?;
        // The history may have evicted the current value, so check storage first.
        let mut found = inner.find(key)?;
        found.retain(|entry| entry.written_version() <= version_at(time));
        if found.is_empty() {
            let entry = history.at(hash, key, time).inspect_err(|()| history.count_read(false));
            found.extend(entry.map_err(|()| ReplicatedError::Forgotten)?);
        }
        // Convert `time` to the monotonic clock, and drop values that had expired by then.
        let ago = (SystemTime::UNIX_EPOCH + inner.replica.registry.runtime.wall())
            .duration_since(time)
            .unwrap_or_default();
        let then =
            u64::try_from(ago.as_nanos()).map_or(0, |ago| inner.replica.now().saturating_sub(ago));
        found.retain(|entry| entry.deadline > then);
        history.count_read(!found.is_empty());
        inner.decode(&found)
    }

    /// Returns the metadata of the value of `key`, or `None` if there is no value.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::Over`] if the mesh has shut down, or in a forked child process.
    pub fn meta(&self, key: impl AsRef<[u8]>) -> Result<Option<ReplicatedMeta>, ReplicatedError> {
        let entries = self.inner.find(key.as_ref())?;
        let now = self.inner.replica.now();
        Ok(if self.inner.merge.is_causal() {
            ReplicatedMeta::from_causal_entries(
                self.inner.replica.key_id(key.as_ref()),
                &entries,
                now,
            )
        } else {
            ReplicatedMeta::from_entries(&entries, now)
        })
    }

    /// Returns an iterator over batches of the entries whose keys start with `prefix`.
    ///
    /// The order is unspecified. Writes made during the iteration may or may not be included.
    pub fn pages(&self, prefix: impl AsRef<[u8]>) -> Pages<V> {
        Pages { inner: Arc::clone(&self.inner), prefix: prefix.as_ref().into(), leaf: 0 }
    }

    /// Returns an iterator over the entries whose keys start with `prefix`.
    ///
    /// This is [`pages`](Self::pages), flattened.
    #[doc(alias = "iter")]
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> std::iter::Flatten<Pages<V>> {
        self.pages(prefix).flatten()
    }

    /// Prepares a snapshot of this replica, to be written with [`Snapshot::write_to`].
    ///
    /// A snapshot file preserves the values when all replicas stop. Load it with
    /// [`ReplicatedBuilder::restore`](crate::replicated::ReplicatedBuilder::restore).
    ///
    /// The values are read while the file is written, so it can have a later write without an
    /// earlier one. [`Mesh::checkpoint`](crate::Mesh::checkpoint) saves those of one moment,
    /// although it can include part of a batch that is still arriving from another peer.
    ///
    /// ```no_run
    /// # async fn example(carts: weft::Replicated<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let snapshot = carts.snapshot().await?;
    /// tokio::task::spawn_blocking(move || snapshot.write_to("/var/lib/shop/carts")).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::Over`] if the mesh has shut down.
    pub async fn snapshot(&self) -> Result<Snapshot, ReplicatedError> {
        let LocalReplica { guard, publisher, registry } = &self.inner.replica;
        self.inner.check_sync_state(&guard.shared.sync_state.borrow())?;
        let state = self.inner.replica.causal_state().await?;
        let owner = Owner::new(guard.shared.name.as_str(), registry.mailbox().region());
        Ok(Snapshot { guard: Arc::clone(guard), state, owner, hasher: publisher.hasher().clone() })
    }

    /// Returns the number of entries in memory. Expired entries may count for a few more seconds,
    /// a merged value counts once for each peer that wrote it, and so does each sibling.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.replica.shared().storage.len()
    }

    /// Returns `true` if [`len`](Self::len) is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the synchronization state and statistics of this replica.
    #[must_use]
    pub fn state(&self) -> ReplicatedState {
        self.inner.replica.shared().state()
    }

    /// See [`Cache::show_figures`].
    #[cfg(feature = "regions")]
    pub(crate) fn show_figures(&self, figures: impl Fn() -> Vec<Figure> + Send + Sync + 'static) {
        self.inner.decoded.show_figures(figures);
    }

    /// Returns the name of the namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.inner.replica.shared().name.as_str()
    }
}

/// A batch of keys, each with its value or a read error.
type Page<V> = Vec<(Vec<u8>, Result<V, ReplicatedError>)>;

/// An iterator over batches of keys and values, returned by [`Replicated::pages`].
///
/// Each value is a `Result`, so a value that cannot be decoded does not end the iteration. Once the
/// mesh has shut down, every value is [`ReplicatedError::Over`].
pub struct Pages<V: Clone + Send + Sync + 'static> {
    inner: Arc<Inner<V>>,
    prefix: Box<[u8]>,
    leaf: usize,
}

impl<V: Clone + Send + Sync + 'static> Iterator for Pages<V> {
    type Item = Page<V>;

    fn next(&mut self) -> Option<Page<V>> {
        let Self { inner, prefix, leaf } = self;
        let mut found = Vec::new();
        while found.is_empty() {
            let storage = inner.replica.storage().ok().filter(|_| *leaf < LEAVES)?;
            // One walk passes over empty leaves, and takes the first that has entries.
            let (from, mut taken) = (leaf_range(*leaf).0, None);
            storage.walk((from, u64::MAX), inner.replica.now(), |hash, entries| {
                if *taken.get_or_insert_with(|| leaf_of(hash)) != leaf_of(hash) {
                    return false;
                }
                let by_key = entries.chunk_by(|entry, next| entry.key() == next.key());
                let matching = by_key.filter(|entries| {
                    entries[0].key().starts_with(prefix) && !entries[0].has_tag(HIDDEN_TAG)
                });
                found.extend(matching.map(<[Entry]>::to_vec));
                true
            });
            *leaf = taken.map_or(LEAVES, |taken| taken + 1);
        }
        let decode = |entries: Vec<Entry>| {
            let value = inner.check_running().and_then(|()| inner.decode(&entries)).transpose()?;
            Some((entries[0].key().to_vec(), value))
        };
        Some(found.into_iter().filter_map(decode).collect())
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Pages<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("leaf", &self.leaf).finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Inner<V> {
    /// Fails while the replica misses other peers' writes, because this peer has shut down or has
    /// not joined.
    pub(super) fn check_running(&self) -> Result<(), ReplicatedError> {
        if self.replica.registry.is_stopped() {
            return Err(ReplicatedError::Over);
        }
        self.replica.guard.check_admitted()
    }

    /// Returns the entries of a key.
    pub(super) fn find(&self, key: &[u8]) -> Result<Vec<Entry>, ReplicatedError> {
        self.check_running()?;
        let (storage, hash) = (self.replica.storage()?, self.replica.publisher.hash(key).0);
        Ok(storage.live_entries((hash, hash), key, self.replica.now()))
    }

    /// Decodes the entries of a key and merges them into one value.
    pub(super) fn decode(&self, entries: &[Entry]) -> Result<Option<V>, ReplicatedError> {
        if entries.iter().any(|entry| entry.has_tag(HIDDEN_TAG)) {
            let reason = "the key belongs to a data structure of an extension, such as a Redis hash \
                          or list; read it through that extension";
            return Err(ReplicatedError::Decode(reason.into()));
        }
        match self.merge {
            Merge::Causal(_) => return self.merge.resolve(self.decode_siblings(entries)?),
            Merge::LastWriterWins if entries.iter().any(|entry| writer_of(entry).is_some()) => {
                let reason = "the key was written by a replica that opened the namespace as causal \
                              or with a merge function; open it in the same way in every region";
                return Err(ReplicatedError::Decode(reason.into()));
            }
            _ => {}
        }
        let values = entries.iter().map(|entry| self.codec.decode(entry.value()));
        let values = values.collect::<Result<Vec<V>, _>>().map_err(ReplicatedError::Decode)?;
        self.merge.reduce(values)
    }

    /// Decodes the siblings among the entries of a key in a causal namespace, oldest first.
    pub(super) fn decode_siblings(
        &self,
        entries: &[Entry],
    ) -> Result<Vec<Sibling<V>>, ReplicatedError> {
        let decode = |write: CausalWrite<'_>| {
            let reason = "the value has no vector clock in a known format; open the namespace as \
                          causal in every region, and upgrade this peer if others are newer";
            Ok(Sibling {
                value: self.codec.decode(write.value.ok_or(reason)?)?,
                clock: self.replica.key_id(write.entry.key()).clock_of_read(&[write]),
                written_at: time_of(write.entry.stamp.version),
                region: write.region.map(str::to_owned),
            })
        };
        let siblings: Result<_, _> = siblings_of(entries).into_iter().map(decode).collect();
        siblings.map_err(ReplicatedError::Decode)
    }

    /// Returns the error that corresponds to a failed or stopped replica.
    pub(super) fn check_sync_state(&self, state: &SyncState) -> Result<(), ReplicatedError> {
        let ReplicaShared { schema, limit, .. } = self.replica.shared();
        match state {
            SyncState::Syncing | SyncState::Synced(_) => Ok(()),
            SyncState::Failed(Failure::SchemaMismatch { peer, schema: theirs }) => {
                let (peer, theirs, ours) = (peer.clone(), theirs.clone(), schema.clone());
                Err(ReplicatedError::Terms { peer, theirs, ours })
            }
            SyncState::Failed(Failure::LimitTooLow { peer, limit: theirs }) => {
                Err(ReplicatedError::Limit { peer: peer.clone(), theirs: *theirs, ours: *limit })
            }
            SyncState::Failed(Failure::Refused(reason)) => {
                Err(ReplicatedError::Unavailable(reason.to_string()))
            }
            SyncState::Stopped => Err(ReplicatedError::Over),
        }
    }

    pub(super) fn write<'a>(
        &'a self,
        key: &[u8],
        operation: Result<Operation<'a>, ReplicatedError>,
    ) -> ReplicatedWrite<'a> {
        ReplicatedWrite::new(&self.replica, key, operation)
    }
}
