//! The public handle of a replicated namespace.

use std::fmt;
use std::slice;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;

use super::crdt::Own;
use super::entry::Entry;
use super::error::ReplicatedError;
use super::expiry::NEVER;
use super::history::{Past, time_of, version_at};
use super::merge::Merge;
use super::meta::ReplicatedMeta;
use super::namespace::{ReplicatedState, Space, Standing};
use super::snapshot::Snapshot;
use super::storage::{LEAVES, hashes_of};
use super::write::{Made, Place, ReplicatedWrite, Shares, What};
use crate::cache::Cache;
use crate::publish::{EntryOptions, Expected};
use crate::snapshot::Owner;
use crate::types::Codec;
#[cfg(feature = "regions")]
use crate::types::Figure;

/// The state that all clones of a handle share.
pub(super) struct Inner<V: Clone + Send + Sync + 'static> {
    /// A cache of decoded values, filled from the replica's storage.
    pub(super) ready: Cache<V>,
    pub(super) codec: Arc<dyn Codec<V>>,
    pub(super) merge: Merge<V>,
    pub(super) place: Place,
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
#[doc(alias = "Held")]
pub struct Replicated<V: Clone + Send + Sync + 'static> {
    inner: Arc<Inner<V>>,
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

    /// Returns the value of `key` from the local replica, without waiting for other peers.
    ///
    /// # Errors
    ///
    /// - [`ReplicatedError::Decode`] if the codec cannot decode the value.
    /// - [`ReplicatedError::Merge`] if the merge function panics.
    /// - [`ReplicatedError::Over`] if the mesh has shut down.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, ReplicatedError> {
        let key = key.as_ref();
        match self.inner.ready.get(key) {
            Some(value) => Ok(Some(value)),
            None => self.look_up(key),
        }
    }

    /// Handles a cache miss: decodes the value from storage and caches it.
    fn look_up(&self, key: &[u8]) -> Result<Option<V>, ReplicatedError> {
        let inner = &*self.inner;
        // Reserve before reading storage, so that a value that changes concurrently is not cached.
        let reservation = inner.ready.reserve(key);
        let entries = inner.find(key)?;
        let Some(value) = inner.read(&entries)? else {
            inner.check(&inner.place.space().standing.borrow())?;
            return Ok(None);
        };
        let mut options = EntryOptions::new();
        let ends = entries.iter().map(|entry| entry.ends).min().filter(|&ends| ends != NEVER);
        if let Some(ends) = ends {
            options = options.ttl(Duration::from_nanos(ends.saturating_sub(inner.place.now())));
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
        let mut show = |value: &V| read.take().map(|read| read(value));
        match self.inner.ready.with(key, |entry| show(entry.value())) {
            Some(found) => Ok(found),
            None => Ok(self.look_up(key)?.as_ref().and_then(show)),
        }
    }

    /// Sets the value of `key`.
    ///
    /// If the namespace uses [`join`](crate::ReplicatedBuilder::join) or
    /// [`fold`](crate::ReplicatedBuilder::fold), merges `value` into the current value instead. The
    /// write starts when it is awaited.
    #[doc(alias("insert", "put"))]
    pub fn set(&self, key: impl AsRef<[u8]>, value: &V) -> ReplicatedWrite<'_> {
        let inner = &*self.inner;
        let is_fold = match &inner.merge {
            Merge::Newest | Merge::Fields => return self.reset(key, value),
            Merge::Join(..) => false,
            Merge::Fold(..) => true,
        };
        let value = value.clone();
        let make = move |there: &[Entry], own: &Own| {
            // A fold builds on this writer's shares only, so that no contribution counts twice.
            let mine = there.iter().filter(|entry| !is_fold || own.has(entry));
            let replaced: Vec<Entry> = mine.cloned().collect();
            let (old, new) = (inner.read(&replaced)?, value.clone());
            let merged = inner.merge.all(old.into_iter().chain([new]))?;
            let value = merged.map(|value| inner.codec.encode(&value)).transpose();
            Ok(Made { value: value.map_err(ReplicatedError::Encode)?, replaced, is_merged: true })
        };
        inner.write(key.as_ref(), Ok(What::Shares(Shares::new(make))))
    }

    /// Replaces the value of `key` without merging.
    ///
    /// Discards all contributions to the value that this peer has seen. The write starts when it is
    /// awaited.
    pub fn reset(&self, key: impl AsRef<[u8]>, value: &V) -> ReplicatedWrite<'_> {
        let value = self.inner.codec.encode(value).map_err(ReplicatedError::Encode);
        let what = value.map(|value| match self.inner.merge {
            Merge::Newest => What::Set(value),
            _ => What::Shares(Shares::instead_of_all(Some(value))),
        });
        self.inner.write(key.as_ref(), what)
    }

    /// Deletes `key`. Deleting a missing key is not an error.
    ///
    /// In a namespace that merges values, concurrent contributions of other peers survive. The
    /// write starts when it is awaited.
    #[doc(alias = "remove")]
    pub fn delete(&self, key: impl AsRef<[u8]>) -> ReplicatedWrite<'_> {
        let what = match self.inner.merge {
            Merge::Newest => What::Delete,
            _ => What::Shares(Shares::instead_of_all(None)),
        };
        self.inner.write(key.as_ref(), Ok(what))
    }

    /// Deletes all keys on all replicas. The write starts when it is awaited.
    pub fn clear(&self) -> ReplicatedWrite<'_> {
        self.inner.write(&[], Ok(What::Clear))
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
        let (map, mut deleted) = (inner.place.map()?, 0);
        for leaf in 0..LEAVES {
            let mut keys = Vec::new();
            map.walk(hashes_of(leaf), inner.place.now(), |_, entries| {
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
    /// one of the two wins, or both are merged.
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
        let hash = inner.place.publisher.hash(key).0;
        loop {
            let found = inner.find(key)?;
            let new = change(inner.read(&found)?);
            let write = match &new {
                Some(value) => self.reset(key, value).like(&found),
                None => self.delete(key),
            };
            if write.expecting(Expected::of((hash, hash), &found)).run().await? {
                return Ok(new);
            }
        }
    }

    /// Returns the versions of `key` that this peer has retained, newest first.
    ///
    /// The result is empty unless [history](crate::ReplicatedBuilder::history) is enabled.
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get).
    pub fn history(&self, key: impl AsRef<[u8]>) -> Result<Vec<Past<V>>, ReplicatedError> {
        let (inner, key) = (&*self.inner, key.as_ref());
        inner.check_running()?;
        let history = inner.place.map()?.history();
        let versions = history.map(|history| history.of(inner.place.publisher.hash(key).0, key));
        let read = |entry: &Entry| {
            let value = if entry.is_gone { None } else { inner.read(slice::from_ref(entry))? };
            Ok(Past { value, written_at: time_of(entry.stamp.version) })
        };
        versions.unwrap_or_default().iter().map(read).collect()
    }

    /// Returns the value that `key` had at `time`, according to the writers' wall clocks.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::Forgotten`] if the [history](crate::ReplicatedBuilder::history)
    /// is disabled or does not reach back to `time`. Otherwise fails like [`get`](Self::get).
    pub fn at(
        &self,
        key: impl AsRef<[u8]>,
        time: SystemTime,
    ) -> Result<Option<V>, ReplicatedError> {
        let (inner, key) = (&*self.inner, key.as_ref());
        let hash = inner.place.publisher.hash(key).0;
        let history = inner.place.map()?.history().ok_or(ReplicatedError::Forgotten)?;
        // The history may have evicted the current value, so check storage first.
        let mut found = inner.find(key)?;
        found.retain(|entry| entry.stamp.version <= version_at(time));
        if found.is_empty() {
            let entry = history.at(hash, key, time).map_err(|()| ReplicatedError::Forgotten)?;
            found.extend(entry);
        }
        // Convert `time` to the monotonic clock, and drop values that had expired by then.
        let ago = SystemTime::now().duration_since(time).unwrap_or_default();
        let then =
            u64::try_from(ago.as_nanos()).map_or(0, |ago| inner.place.now().saturating_sub(ago));
        found.retain(|entry| entry.ends > then);
        inner.read(&found)
    }

    /// Returns the metadata of the value of `key`, or `None` if there is no value.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::Over`] if the mesh has shut down, or in a forked child process.
    pub fn meta(&self, key: impl AsRef<[u8]>) -> Result<Option<ReplicatedMeta>, ReplicatedError> {
        let entries = self.inner.find(key.as_ref())?;
        Ok(ReplicatedMeta::of(&entries, self.inner.place.now()))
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
    /// [`ReplicatedBuilder::restore`](crate::ReplicatedBuilder::restore).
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
        let Place { opened, publisher, registry } = &self.inner.place;
        self.inner.check(&opened.space.standing.borrow())?;
        let noted = self.inner.place.noted().await?;
        let (opened, time) = (Arc::clone(opened), registry.time());
        let owner = Owner::new(opened.space.name.as_str(), registry.token_requests().region());
        Ok(Snapshot { opened, noted, owner, hasher: publisher.hasher().clone(), time })
    }

    /// Returns the number of entries in memory. Expired entries may count for a few more seconds,
    /// and a merged value counts once for each peer that wrote it.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.place.space().map.len()
    }

    /// Returns `true` if [`len`](Self::len) is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the synchronization state and statistics of this replica.
    #[must_use]
    pub fn state(&self) -> ReplicatedState {
        self.inner.place.space().state()
    }

    /// See [`Cache::show_figures`].
    #[cfg(feature = "regions")]
    pub(crate) fn show_figures(&self, figures: impl Fn() -> Vec<Figure> + Send + Sync + 'static) {
        self.inner.ready.show_figures(figures);
    }

    /// Returns the name of the namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.inner.place.space().name.as_str()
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
            let map = inner.place.map().ok().filter(|_| *leaf < LEAVES)?;
            map.walk(hashes_of(*leaf), inner.place.now(), |_, entries| {
                let of_one_key = entries.chunk_by(|one, next| one.key() == next.key());
                let wanted = of_one_key.filter(|entries| entries[0].key().starts_with(prefix));
                found.extend(wanted.map(<[Entry]>::to_vec));
                true
            });
            *leaf += 1;
        }
        let read = |entries: Vec<Entry>| {
            let value = inner.check_running().and_then(|()| inner.read(&entries)).transpose()?;
            Some((entries[0].key().to_vec(), value))
        };
        Some(found.into_iter().filter_map(read).collect())
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Pages<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("leaf", &self.leaf).finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Inner<V> {
    /// Fails once the mesh has shut down, because the replica then misses other peers' writes.
    pub(super) fn check_running(&self) -> Result<(), ReplicatedError> {
        if self.place.registry.is_stopped() { Err(ReplicatedError::Over) } else { Ok(()) }
    }

    /// Returns the entries of a key.
    fn find(&self, key: &[u8]) -> Result<Vec<Entry>, ReplicatedError> {
        self.check_running()?;
        let (map, hash) = (self.place.map()?, self.place.publisher.hash(key).0);
        Ok(map.all((hash, hash), key, self.place.now()))
    }

    /// Decodes the entries of a key and merges them into one value.
    fn read(&self, entries: &[Entry]) -> Result<Option<V>, ReplicatedError> {
        let values = entries.iter().map(|entry| self.codec.decode(entry.value()));
        let values = values.collect::<Result<Vec<V>, _>>().map_err(ReplicatedError::Decode)?;
        self.merge.all(values)
    }

    /// Returns the error that corresponds to a failed or stopped replica.
    pub(super) fn check(&self, standing: &Standing) -> Result<(), ReplicatedError> {
        let Space { terms, limit, .. } = self.place.space();
        match standing {
            Standing::Copying | Standing::Whole => Ok(()),
            Standing::Disagrees { peer, terms: theirs } => {
                let (peer, theirs, ours) = (peer.clone(), theirs.clone(), terms.clone());
                Err(ReplicatedError::Terms { peer, theirs, ours })
            }
            Standing::TooSmall { peer, limit: theirs } => {
                Err(ReplicatedError::Limit { peer: peer.clone(), theirs: *theirs, ours: *limit })
            }
            Standing::Over => Err(ReplicatedError::Over),
        }
    }

    pub(super) fn write<'a>(
        &'a self,
        key: &[u8],
        what: Result<What<'a>, ReplicatedError>,
    ) -> ReplicatedWrite<'a> {
        ReplicatedWrite::new(&self.place, key, what)
    }
}
