//! Group writes: several keys that one transaction of their source changes, written as one.
//!
//! In: keys, and then what the source has for each. Out: all values stored here, or all keys
//! invalidated, and one record of all keys for the other peers, which drop them as one. For each key
//! holds what holds for a single [`write`](super::write); if anything came over one of them since the
//! group began, the values of the others are not stored either.

use std::fmt;
use std::sync::Arc;

use weft_proto::id::KeyHash;
use weft_proto::limits::{GROUP_BYTES_MAX, GROUP_KEYS_MAX};
use weft_proto::wire::note::Note;

use super::entry_options::EntryOptions;
use super::error::{PublishError, check_key};
use super::handle::Cache;
use super::publishing::{Call, Portion, Publishing};
use super::queue::{Outgoing, Place, Room};
use super::registry::OwnChange;
use super::write::Written;
use crate::trace;
use weft_cache::{Change, EntryMeta, Held, Ticket};

/// A key of a group with its hash.
pub(super) type GroupKey = (KeyHash, Box<[u8]>);

/// Refuses what can't be a group.
pub(super) fn check_group(keys: &[GroupKey]) -> Result<(), PublishError> {
    if !(1..=GROUP_KEYS_MAX).contains(&keys.len()) {
        return Err(PublishError::GroupKeys { keys: keys.len(), max: GROUP_KEYS_MAX });
    }
    keys.iter().try_for_each(|(_, key)| check_key(key))?;
    let len = keys.iter().map(|(_, key)| key.len()).sum();
    if len > GROUP_BYTES_MAX {
        return Err(PublishError::GroupBytes { len, max: GROUP_BYTES_MAX });
    }
    let mut hashes: Vec<u64> = keys.iter().map(|(hash, _)| hash.0).collect();
    hashes.sort_unstable();
    if hashes.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(PublishError::KeyTwice);
    }
    Ok(())
}

/// A write of several keys that is to begin: see [`Cache::begin_write_all`]. It waits for room in the
/// publish queue in the ways that a [`BeginWrite`](crate::BeginWrite) does.
///
/// # Errors
/// All ways fail as those of a `BeginWrite`, and with [`PublishError::GroupKeys`],
/// [`PublishError::GroupBytes`] and [`PublishError::KeyTwice`].
#[must_use = "no write begins until it is awaited, or ended by `try_now` or `blocking`"]
pub struct BeginGroupWrite<'a, V: Clone + Send + Sync + 'static, K> {
    cache: &'a Cache<V>,
    keys: Vec<K>,
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> BeginGroupWrite<'_, V, K> {
    /// Never waits.
    ///
    /// # Errors
    /// See [`BeginGroupWrite`]; also [`PublishError::Backpressure`] while the publish queue has no room
    /// for all keys.
    pub fn try_now(mut self) -> Result<GroupWrite<V>, PublishError> {
        self.attempt(Portion::Whole)
    }

    /// Waits while the publish queue is full, and blocks the thread meanwhile. Not for asynchronous
    /// code: it would hold up everything that runs on this thread.
    ///
    /// # Errors
    /// See [`BeginGroupWrite`].
    pub fn blocking(self) -> Result<GroupWrite<V>, PublishError> {
        self.block()
    }
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> Call for BeginGroupWrite<'_, V, K> {
    type Done = GroupWrite<V>;

    fn attempt(&mut self, _portion: Portion) -> Result<GroupWrite<V>, PublishError> {
        let shared = &self.cache.shared;
        let keys = self.keys.iter().map(AsRef::as_ref);
        let keys: Vec<GroupKey> = keys.map(|key| (shared.hash(key), key.into())).collect();
        check_group(&keys)?;
        if !shared.store.is_here() {
            return Err(PublishError::Closed);
        }
        let place = shared.publisher.try_begin(keys.len())?;
        let (cache, ticket) = (self.cache.clone(), shared.store.begin_fill());
        Ok(GroupWrite { cache, keys, ticket, place, open: true, note: trace::note() })
    }

    fn room(&self) -> Option<Room> {
        self.cache.shared.publisher.room()
    }
}

impl<'a, V, K> IntoFuture for BeginGroupWrite<'a, V, K>
where
    V: Clone + Send + Sync + 'static,
    K: AsRef<[u8]>,
{
    type Output = Result<GroupWrite<V>, PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl<V: Clone + Send + Sync + 'static, K> fmt::Debug for BeginGroupWrite<'_, V, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BeginGroupWrite").field("keys", &self.keys.len()).finish_non_exhaustive()
    }
}

/// A write of several keys under way: their source is about to change them in one transaction, or has.
///
/// [`insert`](Self::insert) ends it with what the source has now. Dropping it invalidates all keys, here
/// and everywhere. Only [`cancel`](Self::cancel) does nothing. None of these waits, or can fail.
#[must_use = "a write that is dropped only invalidates"]
pub struct GroupWrite<V: Clone + Send + Sync + 'static> {
    cache: Cache<V>,
    keys: Vec<GroupKey>,
    ticket: Ticket,
    /// `None` in a mesh of one, and for a cache that is local.
    place: Option<Place>,
    /// Whether it is to be ended yet.
    open: bool,
    note: Option<Arc<Note>>,
}

impl<V: Clone + Send + Sync + 'static> GroupWrite<V> {
    /// The source has changed, and has these values for the keys, in the order in which they were given;
    /// `None`, or no value at all, for a key that it has no more. Stores them as one, unless one of the
    /// keys was overtaken: then all are removed. The other peers drop all keys as one.
    pub fn insert(self, values: impl IntoIterator<Item = Option<V>>) -> Written {
        self.insert_with_options(values, &EntryOptions::new())
    }

    /// As [`insert`](Self::insert), with a time to live, tags or leases that all values have.
    pub fn insert_with_options(
        mut self,
        values: impl IntoIterator<Item = Option<V>>,
        options: &EntryOptions,
    ) -> Written {
        let changing = OwnChange::begin(&self.cache.shared);
        let Self { cache, keys, ticket, .. } = &self;
        let store = &cache.shared.store;
        let mut values = values.into_iter();
        let next = |_: &GroupKey| values.next().flatten().map(|value| store.hold(value));
        let held: Vec<Option<Held<V>>> = keys.iter().map(next).collect();
        if store.is_clogged() {
            self.remove();
            let published = self.publish();
            drop(changing);
            // The values are the last to go.
            drop(self);
            return if published { Written::Clogged } else { Written::Unpublished };
        }
        let changes = keys.iter().zip(held).map(|((hash, key), value)| {
            let value = value.map(Held::into_value);
            Change { hash: *hash, key, value }
        });
        let store_all = |meta: EntryMeta<'_>| store.write_all(*ticket, changes.collect(), meta);
        let lease = |name: &[u8]| store.lease_tag(name, *ticket);
        let written = Written::from(options.hashed(&cache.shared.publisher, lease, store_all));
        if self.publish() { written } else { Written::Unpublished }
    }

    /// The source has not changed, and will not: nothing is invalidated. Where that is not certain,
    /// drop the write instead.
    pub fn cancel(mut self) {
        self.open = false;
    }

    fn remove(&self) {
        let hashes: Vec<u64> = self.keys.iter().map(|(hash, _)| hash.0).collect();
        self.cache.shared.store.remove_all(&hashes);
    }

    /// Tells the other peers, after the change was applied here. If nobody hears of it, all keys are
    /// removed, since nobody would tell of changes to come either.
    fn publish(&mut self) -> bool {
        self.open = false;
        let Some(place) = self.place.take() else { return true };
        let record = self.cache.shared.space.group_record(&self.keys);
        let keys = self.keys.iter().map(|(_, key)| &key[..]);
        let note =
            self.cache.registry().scopes.for_keys(self.cache.namespace(), keys, self.note.take());
        let published = place.push(Outgoing { note, ..record });
        if !published {
            self.remove();
        }
        published
    }
}

impl<V: Clone + Send + Sync + 'static> Drop for GroupWrite<V> {
    fn drop(&mut self) {
        if self.open {
            let _changing = OwnChange::begin(&self.cache.shared);
            self.remove();
            self.publish();
        }
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for GroupWrite<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupWrite").field("keys", &self.keys.len()).finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Begins a write of several keys that change as one: those that one transaction of the source
    /// changes, 256 at most, with 60 KiB together. Call it before the transaction, and end the write after.
    ///
    /// ```
    /// # struct Db; impl Db { async fn transfer(&self, _: [&str; 2], _: u32) -> Result<[u32; 2], std::io::Error> { Ok([90, 110]) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("bank").start().await?, Db);
    /// let accounts = mesh.cache::<u32>("accounts")?;
    /// let write = accounts.begin_write_all(["ann", "bob"]).await?; // first,
    /// let balances = db.transfer(["ann", "bob"], 10).await?; // then the source,
    /// write.insert(balances.map(Some)); // then the cache
    /// assert_eq!(accounts.get_many(["ann", "bob"]), [Some(90), Some(110)]);
    /// # Ok(()) }
    /// ```
    ///
    /// **What holds**, beside what holds for [each write](Self::begin_write): [`get_many`](Self::get_many)
    /// never returns a new value of the group beside an old one that it replaced, nor, on another peer, some
    /// of the old values after others were dropped for it. Whoever looks the keys up one by one, and has
    /// found a new value, finds no old one afterwards.
    ///
    /// **What does not.** A group is seen as one, and not isolated from other writers: one that changes a
    /// key of it makes all of them misses, or replaces that key alone. A peer that loads one of the keys
    /// after the source has changed, and before the group ends or its record arrives there, has the new
    /// value beside old ones until then. Values that are never to be seen apart belong under one key.
    pub fn begin_write_all<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> BeginGroupWrite<'_, V, K> {
        BeginGroupWrite { cache: self, keys: keys.into_iter().collect() }
    }
}
