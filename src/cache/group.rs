//! Group writes: atomic writes of several keys that one source transaction changes.
//!
//! A group stores all of its values locally or invalidates all of its keys, then publishes one
//! record that other peers apply atomically. Each key is fenced as in a single
//! [`write`](super::write). If any key was overtaken, no value is stored.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::oneshot;
use weft_cache::{Change, EntryMeta, Held};
use weft_proto::id::KeyHash;
use weft_proto::limits::{GROUP_BYTES_MAX, GROUP_KEYS_MAX};
use weft_proto::wire::note::Note;

use super::Shared;
use super::begin::Begin;
use super::confirm::Unconfirmed;
use super::handle::Cache;
use super::open_write::{Keys, OpenWrite, confirmed};
use super::written::Written;
use crate::ops::AnnounceError;
use crate::publish::{Call, CapacityWait, EntryOptions, Outgoing, Portion, Publishing};
use crate::registry::{Listed, OwnedChangeGuard};
use crate::types::{GroupKey, PublishError, check_key};

/// Checks that `keys` are distinct and within the limits of a group.
pub(super) fn check_group(keys: &[GroupKey]) -> Result<(), PublishError> {
    if !(1..=GROUP_KEYS_MAX).contains(&keys.len()) {
        return Err(PublishError::GroupKeys { keys: keys.len(), max: GROUP_KEYS_MAX });
    }
    keys.iter().try_for_each(|(_, key)| check_key(key))?;
    let len = keys.iter().map(|(_, key)| key.len()).sum();
    if len > GROUP_BYTES_MAX {
        return Err(PublishError::GroupBytes { len, max: GROUP_BYTES_MAX });
    }
    let mut hashes: SmallVec<u64, 16> = keys.iter().map(|(hash, _)| hash.0).collect();
    hashes.sort_unstable();
    if hashes.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(PublishError::KeyTwice);
    }
    Ok(())
}

/// A request to begin a group write, returned by [`Cache::begin_write_all`].
///
/// Complete it with `.await`, [`try_now`](Self::try_now) or [`blocking`](Self::blocking), like a
/// [`BeginWrite`](crate::cache::BeginWrite).
///
/// # Errors
///
/// Fails like a `BeginWrite`, and also with [`PublishError::GroupKeys`],
/// [`PublishError::GroupBytes`] or [`PublishError::KeyTwice`]. No write has begun in that case.
#[must_use = "the write does not begin until you `.await` this or call `try_now` or `blocking`"]
pub struct BeginGroupWrite<'a, V: Clone + Send + Sync + 'static, K> {
    begin: Begin<'a, V, Group>,
    keys: Vec<K>,
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> BeginGroupWrite<'_, V, K> {
    /// Limits how long the call waits for capacity in the publish queue, like
    /// [`BeginWrite::timeout`](crate::cache::BeginWrite::timeout).
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.begin.timeout = Some(timeout);
        self
    }

    /// Begins the write without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError::Backpressure`] if the publish queue cannot take all keys. See
    /// [`BeginGroupWrite`] for the other errors.
    pub fn try_now(mut self) -> Result<GroupWrite<V>, PublishError> {
        self.attempt(Portion::Whole)
    }

    /// Begins the write, blocking the thread while the publish queue is full.
    ///
    /// Do not call this from async code: it stalls every task on the thread.
    ///
    /// # Errors
    ///
    /// See [`BeginGroupWrite`].
    pub fn blocking(self) -> Result<GroupWrite<V>, PublishError> {
        if self.begin.can_block() { pollster::block_on(self.into_future()) } else { self.block() }
    }
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> Call for BeginGroupWrite<'_, V, K> {
    type Done = GroupWrite<V>;

    fn attempt(&mut self, _portion: Portion) -> Result<GroupWrite<V>, PublishError> {
        let (shared, begin) = (&self.begin.cache.shared, &mut self.begin);
        let keys = self.keys.iter().map(AsRef::as_ref);
        let keys: Vec<GroupKey> = keys.map(|key| (shared.hash(key), key.into())).collect();
        check_group(&keys)?;
        if !shared.store.is_here() {
            return Err(PublishError::Closed);
        }
        if shared.tiering.is_active() && begin.admitted.is_none() {
            begin.admitted = Some(shared.admit_group(&keys)?);
        }
        let slot = shared.publisher.try_begin(keys.len())?;
        let ticket = shared.store.begin_fill();
        let kept = keys.iter().flat_map(|(hash, key)| shared.store.tags_to_keep(*hash, key));
        let mut kept_tags = Vec::from_iter(kept);
        // Descending order puts leases first.
        kept_tags.sort_unstable_by(|a, b| b.cmp(a));
        kept_tags.dedup();
        let listed = keys.iter().map(|(hash, _)| shared.open_writes.add(*hash, slot.is_none()));
        let group = Group { listed: listed.collect(), keys };
        Ok(GroupWrite(begin.open(group, slot, ticket, kept_tags.into())))
    }

    fn poll_attempt(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Self::Done, PublishError>> {
        let is_new = self.begin.announcing.is_none();
        let begun = if is_new { Some(self.attempt(Portion::Whole)?.0) } else { None };
        self.begin.poll_announced(begun, context).map(|write| Ok(GroupWrite(write)))
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.begin.cache.shared.publisher.wait_for_capacity()
    }

    fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        self.begin.start_timer()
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

/// An in-flight write of several keys that the source changes in one transaction.
///
/// After the transaction commits, call [`insert`](Self::insert) with the new values, or
/// [`invalidate`](Self::invalidate) without them. Dropping the write invalidates all of its keys on
/// all peers, [now and later](crate::Write#dropping). Call [`cancel`](Self::cancel) if the source
/// certainly did not change. None of these waits or returns an error.
#[must_use = "dropping a write invalidates its keys; call `insert` or `cancel`"]
pub struct GroupWrite<V: Clone + Send + Sync + 'static>(OpenWrite<V, Group>);

struct Group {
    keys: Vec<GroupKey>,
    listed: SmallVec<Listed, 16>,
}

impl Group {
    fn hashes(&self) -> Vec<u64> {
        self.keys.iter().map(|(hash, _)| hash.0).collect()
    }
}

impl<V: Clone + Send + Sync + 'static> Keys<V> for Group {
    fn listed(&self) -> impl Iterator<Item = (KeyHash, Listed)> {
        self.keys.iter().map(|(hash, _)| *hash).zip(self.listed.iter().copied())
    }

    fn record(&self, shared: &Shared<V>) -> Outgoing {
        shared.namespace.group_record(&self.keys, &shared.registry.key_requests)
    }

    fn scoped(&self, shared: &Shared<V>, annotation: Option<Arc<Note>>) -> Option<Arc<Note>> {
        let keys = self.keys.iter().map(|(_, key)| &key[..]);
        shared.registry.scopes.for_keys(shared.namespace.name.as_str(), keys, annotation)
    }

    fn remove(&self, shared: &Shared<V>) {
        shared.store.remove_all(&self.hashes());
    }

    fn propagate(&self, shared: &Shared<V>) {
        if shared.repeats.is_some() {
            shared.repeat_written(&self.hashes());
        }
    }
}

impl<V: Clone + Send + Sync + 'static> GroupWrite<V> {
    /// Stores the source's new values atomically, and invalidates all keys on other peers.
    ///
    /// Pass the values in the same order as the keys. `None`, or a missing trailing value, removes
    /// that key. If any key was [overtaken](Written::Overtaken), nothing is stored and all keys are
    /// removed. Other peers remove the keys atomically.
    pub fn insert(self, values: impl IntoIterator<Item = Option<V>>) -> Written {
        self.insert_with_options(values, EntryOptions::NONE)
    }

    /// Like [`insert`](Self::insert), with a time to live, tags or leases for all values.
    pub fn insert_with_options(
        self,
        values: impl IntoIterator<Item = Option<V>>,
        options: &EntryOptions,
    ) -> Written {
        self.0.shared.warn_if_immediate(self.0.admitted.as_deref());
        self.finish(values, options)
    }

    fn finish(
        mut self,
        values: impl IntoIterator<Item = Option<V>>,
        options: &EntryOptions,
    ) -> Written {
        let OpenWrite { shared, keys: Group { keys, .. }, ticket, kept_tags, .. } = &self.0;
        let (store, mut values) = (&shared.store, values.into_iter());
        let next = |_: &GroupKey| values.next().flatten().map(|value| store.hold(value));
        let held: Vec<Option<Held<V>>> = keys.iter().map(next).collect();
        if shared.rejects_values() {
            let written = self.0.invalidate();
            // Drop the write first: the values' destructors must run last.
            drop(self);
            return written;
        }
        let _change_guard = OwnedChangeGuard::begin(shared);
        let changes = keys.iter().zip(held).map(|((hash, key), value)| {
            let value = value.map(Held::into_value);
            Change { hash: *hash, key, value }
        });
        let store_all =
            |ticket, meta: EntryMeta<'_>| store.write_all(ticket, changes.collect(), meta);
        let hashes = keys.iter().map(|(hash, _)| *hash);
        let stored = shared.with_write_meta((options, kept_tags), *ticket, store_all);
        let written = Written::from(stored.inspect_err(|&error| shared.trace_write(hashes, error)));
        if self.0.publish(None, None) { written } else { Written::Unpublished }
    }

    /// Like [`insert_with_options`](Self::insert_with_options), but returns a future that waits for
    /// other peers if any key's tier is [`Tier::Immediate`](crate::Tier::Immediate).
    ///
    /// The write ends before this method returns. Dropping the future abandons only the wait.
    ///
    /// # Errors
    ///
    /// The future fails with [`Unconfirmed`] if an immediate write is not confirmed in time.
    pub fn commit<I: IntoIterator<Item = Option<V>>>(
        self,
        values: I,
        options: &EntryOptions,
    ) -> impl Future<Output = Result<Written, Unconfirmed>> + Send + use<V, I> {
        let confirmation = self.0.published_plan().and_then(|write| {
            let keys: Vec<&[u8]> = self.0.keys.keys.iter().map(|(_, key)| &key[..]).collect();
            self.0.shared.confirmation(&write.plan, Some(&keys))
        });
        let span = self.0.spans.write.clone();
        confirmed(self.finish(values, options), confirmation, span)
    }

    /// Waits until another peer has the write's intent. See
    /// [`Write::announce`](crate::Write::announce).
    ///
    /// # Errors
    ///
    /// Fails if no peer acknowledges in time.
    pub async fn announce(&self) -> Result<(), AnnounceError> {
        self.0.announce().await
    }

    /// Ends the write without new values, and invalidates all keys on all peers, once. See
    /// [`Write::invalidate`](crate::Write::invalidate).
    pub fn invalidate(mut self) {
        self.0.shared.warn_if_immediate(self.0.admitted.as_deref());
        self.0.invalidate();
    }

    /// Ends the write without invalidating anything.
    ///
    /// Call this only if the source has not changed and will not. If in doubt, drop the write.
    pub fn cancel(mut self) {
        self.0.cancel();
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for GroupWrite<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupWrite").field("keys", &self.0.keys.keys.len()).finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Begins an atomic write of several keys that one source transaction changes.
    ///
    /// Call this before the transaction, and finish the [`GroupWrite`] after it commits. A group
    /// has 1 to 256 distinct keys, of at most 60 KiB in total.
    ///
    /// # Examples
    ///
    /// ```
    /// # struct Db; impl Db { async fn transfer(&self, _: [&str; 2], _: u32) -> Result<[u32; 2], std::io::Error> { Ok([90, 110]) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("bank").start().await?, Db);
    /// let accounts = mesh.cache::<u32>("accounts")?;
    /// let write = accounts.begin_write_all(["ann", "bob"]).await?;
    /// let balances = db.transfer(["ann", "bob"], 10).await?;
    /// write.insert(balances.map(Some));
    /// assert_eq!(accounts.get_many(["ann", "bob"]), [Some(90), Some(110)]);
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// In addition to the guarantees of [`begin_write`](Self::begin_write):
    ///
    /// - [`get_many`](Self::get_many) never mixes the group's new values with the old values that
    ///   they replaced. On other peers it never sees the group partially invalidated.
    /// - `get_many` sees all or none of an invalidation by tag, prefix or pattern, or of the whole
    ///   cache. One that covers every key of the group therefore removes them together.
    /// - Once a single-key lookup has returned one of the new values, later lookups return none of
    ///   the old ones.
    ///
    /// # Limitations
    ///
    /// A group is not isolated from other writers. A concurrent write of one key either turns all
    /// keys into misses or replaces only that key. Expiry, eviction and the flushes that replace
    /// lost records also affect keys individually.
    ///
    /// A group has no conditions. For compare-and-swap across peers, use strong mode
    /// (`Mesh::strong`, with the `strong` feature). Within one process, use a
    /// [transaction](Self::transaction) on a local cache.
    ///
    /// Loads ignore groups. A peer that loads one key after the source has changed has that new
    /// value next to old ones until the group finishes or its invalidation arrives. Store values
    /// that must always be seen together under one key.
    pub fn begin_write_all<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> BeginGroupWrite<'_, V, K> {
        BeginGroupWrite { begin: Begin::new(self), keys: keys.into_iter().collect() }
    }
}
