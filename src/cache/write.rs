//! Two-step writes, fenced against concurrent writes and invalidations.
//!
//! A write begins before the source changes and ends afterwards. It either stores the new value or
//! invalidates the key locally, and in both cases publishes a record to the other peers.
//!
//! Two commits of one key can reach a cache in a different order than they reached the source, so
//! arrival order cannot pick the winner. Instead, a write checks whether anything has touched its
//! key since it began. If so, it only invalidates. If not, it stores its value: any newer change is
//! still in flight and will remove the value on arrival, because every write publishes after its
//! commit.

use std::fmt;
use std::iter::once;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::EntryMeta;
use weft_proto::id::KeyHash;
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

use super::Shared;
use super::begin::Begin;
use super::confirm::Unconfirmed;
use super::handle::Cache;
use super::open_write::{Keys, OpenWrite, confirmed};
use super::reservation::InlineKey;
use super::written::Written;
use crate::ops::AnnounceError;
use crate::publish::{Call, CapacityWait, EntryOptions, Outgoing, Portion, Publishing, WriteSlot};
use crate::registry::{AnyCache as _, Invalidation, Listed, OwnedChangeGuard};
use crate::runtime::current_task;
use crate::types::{PublishError, Tier, check_key, check_reason};

/// A request to begin a write, returned by [`Cache::begin_write`].
///
/// Beginning a write reserves a slot in the publish queue. Choose what happens if the queue is
/// full:
///
/// | Call | If the queue is full |
/// | --- | --- |
/// | `.await` | Waits asynchronously, on any executor. |
/// | [`.try_now()`](Self::try_now) | Fails with [`PublishError::Backpressure`]. |
/// | [`.blocking()`](Self::blocking) | Blocks the thread. For synchronous code. |
///
/// All three publish the write's [intent](Write#intents), and all but `try_now` wait until another
/// peer has it.
///
/// # Errors
///
/// All three can fail with [`PublishError::KeyTooLong`], [`PublishError::ReasonTooLong`],
/// [`PublishError::TooManyWrites`], [`PublishError::TierDisabled`], [`PublishError::Refused`] or
/// [`PublishError::Closed`]. No write has begun in that case.
#[must_use = "the write does not begin until you `.await` this or call `try_now` or `blocking`"]
pub struct BeginWrite<'a, V: Clone + Send + Sync + 'static, K> {
    begin: Begin<'a, V, OneKey>,
    key: K,
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> BeginWrite<'_, V, K> {
    /// Attaches a reason of at most 128 bytes, which watchers on all peers can read.
    ///
    /// See [`Invalidate::reason`](crate::Invalidate::reason).
    pub fn reason(mut self, reason: impl AsRef<str>) -> Self {
        if !reason.as_ref().is_empty() {
            let annotation = Arc::make_mut(self.begin.annotation.get_or_insert_default());
            annotation.reason = Some(reason.as_ref().into());
        }
        self
    }

    /// Limits how long the call waits for capacity in the publish queue. Unlimited by default.
    ///
    /// On expiry it fails with [`PublishError::Backpressure`], and no write has begun. See
    /// [`Invalidate::timeout`](crate::Invalidate::timeout).
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.begin.timeout = Some(timeout);
        self
    }

    /// Begins the write without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError::Backpressure`] if the publish queue is full. See [`BeginWrite`] for
    /// the other errors.
    #[inline]
    pub fn try_now(mut self) -> Result<Write<V>, PublishError> {
        self.attempt(Portion::Whole)
    }

    /// Begins the write, blocking the thread while the publish queue is full.
    ///
    /// Do not call this from async code: it stalls every task on the thread.
    ///
    /// # Errors
    ///
    /// See [`BeginWrite`].
    pub fn blocking(self) -> Result<Write<V>, PublishError> {
        if self.begin.can_block() { pollster::block_on(self.into_future()) } else { self.block() }
    }
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> Call for BeginWrite<'_, V, K> {
    type Done = Write<V>;

    #[inline(always)]
    fn attempt(&mut self, _portion: Portion) -> Result<Write<V>, PublishError> {
        let (begin, key) = (&mut self.begin, self.key.as_ref());
        check_key(key)?;
        check_reason(begin.annotation.as_deref())?;
        let shared = &begin.cache.shared;
        if !shared.store.is_here() {
            return Err(PublishError::Closed);
        }
        if shared.tiering.is_active() && begin.admitted.is_none() {
            begin.admitted = Some(shared.admit(key, shared.pushes.is_some())?);
        }
        let slot = if shared.is_local_key(key) { None } else { shared.publisher.try_begin(1)? };
        let (ticket, hash) = (shared.store.begin_fill(), shared.hash(key));
        shared.store.prefetch_write(hash);
        let kept_tags = shared.store.tags_to_keep(hash, key);
        let listed = shared.open_writes.add(hash, slot.is_none());
        let keys = OneKey { key: InlineKey::from(key), hash, listed, cascade: false };
        Ok(Write(begin.open(keys, slot, ticket, kept_tags)))
    }

    #[inline]
    fn poll_attempt(&mut self, context: &mut Context<'_>) -> Poll<Result<Write<V>, PublishError>> {
        let is_new = self.begin.announcing.is_none();
        let begun = if is_new { Some(self.attempt(Portion::Whole)?.0) } else { None };
        self.begin.poll_announced(begun, context).map(|write| Ok(Write(write)))
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.begin.cache.shared.publisher.wait_for_capacity()
    }

    fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        self.begin.start_timer()
    }
}

impl<'a, V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> IntoFuture for BeginWrite<'a, V, K> {
    type Output = Result<Write<V>, PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl<V: Clone + Send + Sync + 'static, K> fmt::Debug for BeginWrite<'_, V, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BeginWrite").finish_non_exhaustive()
    }
}

/// A guard for an in-flight write of one key, created by [`Cache::begin_write`].
///
/// After changing the source, call [`insert`](Self::insert) with the new value, or
/// [`invalidate`](Self::invalidate) if there is none. Call [`cancel`](Self::cancel) if the source
/// certainly did not change.
///
/// None of these waits or returns an error, because the write already has its slot in the publish
/// queue. To wait as the key's [`Tier`] requires, end the write with [`commit`](Self::commit).
///
/// # Intents
///
/// A write tells the other peers as it begins, which invalidates nothing. If its process is then
/// declared down, is replaced or leaves, they invalidate the key in its place, as for a dropped write.
/// With the default failure detector, that starts about four seconds after a crash. A write that stays
/// open may have committed too, so its key is invalidated every 30 seconds.
///
/// Beginning waits up to a second for one acknowledgement, unless this peer is alone or no other has
/// responded since such a wait timed out. The write continues either way, and a failure is logged and
/// counted in `weft_announcements_failed_total`. An intent cannot cover a writer that dies while it is
/// cut off, or together with its whole region.
///
/// # Dropping
///
/// After an error, a panic or a cancelled future, the source may have changed, or may still commit.
/// Dropping the guard therefore invalidates the key on all peers at once, and again after 1, 2, 4,
/// 8, 16, 34 and 36 seconds. That covers a commit within 30 seconds of the drop. Further drops of
/// the key share those invalidations.
///
/// If the peer leaves earlier, it invalidates the key a last time, logs a warning and counts the
/// write in `LeaveReport::writes_in_doubt`. The other peers then take over. A write that is still open
/// gets half a second to end before its key is invalidated, unless its runtime shuts down first and
/// drops it.
///
/// A peer tracks about 12,000 such keys per namespace in 4 MiB, or fewer with full keys or reasons.
/// Beyond that it logs a warning, and invalidates that whole namespace within 46 seconds instead.
///
/// # Loads during a write
///
/// A load on the write's own connection can read a row that is then rolled back. While the write is
/// open, a load of its key is therefore neither cached nor shared if it runs in the tokio task that
/// began the write, or on its thread outside of a task. The same applies to the key's first eight
/// loads in other tasks, because a transaction can move. Later ones work as usual, so that a hot key
/// stays cached, and their values are removed however the write ends. A hit still returns the old
/// value.
#[must_use = "dropping a write invalidates its key; call `insert` or `cancel`"]
pub struct Write<V: Clone + Send + Sync + 'static>(OpenWrite<V, OneKey>);

struct OneKey {
    key: InlineKey,
    hash: KeyHash,
    listed: Listed,
    /// Whether the entries that depend on the key are invalidated too.
    cascade: bool,
}

impl<V: Clone + Send + Sync + 'static> Keys<V> for OneKey {
    #[inline]
    fn listed(&self) -> impl Iterator<Item = (KeyHash, Listed)> {
        once((self.hash, self.listed))
    }

    #[inline]
    fn record(&self, shared: &Shared<V>) -> Outgoing {
        let kind = if self.cascade { RecordKind::Cascade } else { RecordKind::Key };
        Outgoing {
            kind,
            ..shared.namespace.record(self.hash, &self.key, &shared.registry.key_requests)
        }
    }

    #[inline]
    fn scoped(&self, shared: &Shared<V>, annotation: Option<Arc<Note>>) -> Option<Arc<Note>> {
        let key = (!self.cascade).then_some(&self.key[..]);
        shared.registry.scopes.for_one(shared.namespace.name.as_str(), key, annotation)
    }

    fn remove(&self, shared: &Shared<V>) {
        shared.store.remove(self.hash);
    }

    #[inline]
    fn propagate(&self, shared: &Shared<V>) {
        if self.cascade {
            shared.note_cascade();
            shared.store.remove_dependents(self.hash, shared.publisher.dependents(self.hash));
            shared.repeat_later(false, Invalidation::Cascade(self.hash));
        } else {
            shared.repeat_written(&[self.hash.0]);
        }
    }
}

impl<V: Clone + Send + Sync + 'static> Write<V> {
    /// Stores the source's new value locally, and invalidates the key on all other peers.
    ///
    /// Call this after the source has committed the change. If the write was
    /// [overtaken](Written::Overtaken), the key is removed locally instead.
    ///
    /// This never waits. For a key in the [immediate](Tier::Immediate) tier it logs a warning, because
    /// only [`commit`](Self::commit) waits for the other peers.
    #[inline]
    pub fn insert(self, value: V) -> Written {
        self.insert_with_options(value, EntryOptions::NONE)
    }

    /// Like [`insert`](Self::insert), with a time to live, tags or leases for the entry.
    ///
    /// The write is also overtaken if one of its tags was invalidated after it began.
    pub fn insert_with_options(self, value: V, options: &EntryOptions) -> Written {
        self.0.shared.warn_if_immediate(self.0.admitted.as_deref());
        self.finish(value, options)
    }

    #[inline]
    fn finish(mut self, value: V, options: &EntryOptions) -> Written {
        if self.0.shared.rejects_values() {
            // Drop the write first: the value's destructor must run last.
            let _value = self.0.shared.store.hold(value);
            let written = self.0.invalidate();
            drop(self);
            return written;
        }
        let _change_guard = OwnedChangeGuard::begin(&self.0.shared);
        let OpenWrite { shared, keys, ticket, kept_tags, slot, admitted, .. } = &self.0;
        let (OneKey { key, hash, cascade, .. }, admitted) = (keys, admitted.as_deref());
        if let Some(pushes) = &shared.pushes {
            shared.record_writer(*hash, pushes.version(&value), None);
        }
        let has_capacity = || slot.as_ref().is_some_and(WriteSlot::accepts_text);
        // A lazy write is still encoded if its size decides the tier of the next one.
        let encodes =
            admitted.is_none_or(|write| write.plan.tier != Tier::Lazy || write.is_counted);
        let can_push = || has_capacity() && encodes && !cascade && options.are_default();
        let mut value_bytes = None;
        let (push, value) = match shared.pushes.as_ref().filter(|_| can_push()) {
            Some(pushes) => {
                // Wrap the value so that it is dropped safely if the codec panics.
                let value = shared.store.hold(value);
                let accepts = |bytes| {
                    value_bytes = Some(bytes);
                    admitted.is_none_or(|write| write.plan.pushes(bytes))
                };
                (pushes.encode_record(key, value.value(), accepts), value.into_value())
            }
            None => (None, value),
        };
        let store =
            |ticket, meta: EntryMeta<'_>| shared.store.write(ticket, *hash, key, value, meta);
        let stored = shared.with_write_meta((options, kept_tags), *ticket, store);
        let written =
            Written::from(stored.inspect_err(|&error| shared.trace_write([*hash], error)));
        let push = push.filter(|_| written == Written::Stored).map(|payload| (*hash, payload));
        if self.0.publish(push, value_bytes) { written } else { Written::Unpublished }
    }

    /// Like [`insert_with_options`](Self::insert_with_options), but returns a future that waits for
    /// other peers if the write's tier is [`Tier::Immediate`].
    ///
    /// The write ends before this method returns. Dropping the future abandons only the wait.
    ///
    /// # Errors
    ///
    /// The future fails with [`Unconfirmed`] if an immediate write is not confirmed in time.
    #[inline]
    pub fn commit(
        self,
        value: V,
        options: &EntryOptions,
    ) -> impl Future<Output = Result<Written, Unconfirmed>> + Send + use<V> {
        let confirmation = self.0.published_plan().and_then(|write| {
            let OneKey { key, cascade, .. } = &self.0.keys;
            self.0.shared.confirmation(&write.plan, (!cascade).then_some(&[key]))
        });
        let span = self.0.spans.write.clone();
        confirmed(self.finish(value, options), confirmation, span)
    }

    /// Like [`commit`](Self::commit), with the cache's own settings for the entry.
    ///
    /// # Errors
    ///
    /// The future fails with [`Unconfirmed`] if an immediate write is not confirmed in time.
    #[inline]
    pub fn commit_value(
        self,
        value: V,
    ) -> impl Future<Output = Result<Written, Unconfirmed>> + Send + use<V> {
        self.commit(value, EntryOptions::NONE)
    }

    /// Also invalidates the entries that depend on this key, on all peers, when the write ends.
    ///
    /// See [`Invalidate::cascade`](crate::Invalidate::cascade). Call this before the commit, because
    /// it extends the write's intent. Only [`announce`](Self::announce) waits until a peer has that.
    pub fn cascade(mut self) -> Self {
        if !std::mem::replace(&mut self.0.keys.cascade, true) {
            let records = vec![self.0.record()];
            self.0.guard = self.0.shared.open_guard(&records, Some(current_task()));
            if let Some(Some(intent)) = self.0.intent.get_mut() {
                intent.extend(records);
            }
        }
        self
    }

    /// Waits until another peer has the write's [intent](Write#intents), and reports the outcome.
    ///
    /// Call this just before the commit if the transaction must not commit unprotected. It works in a
    /// cache without [`write_intents`](crate::CacheBuilder::write_intents) too. If no other member is
    /// known, it succeeds at once. End the write as usual afterwards.
    ///
    /// Any peer can acknowledge an intent, even one that lacks the cache. A process whose seeds have
    /// never answered cannot tell whether it is alone, so the call succeeds, but is logged and counted
    /// as a failure.
    ///
    /// # Errors
    ///
    /// Fails if all other members are down, or if no acknowledgement arrives in a second. The caller
    /// decides whether to commit anyway.
    pub async fn announce(&self) -> Result<(), AnnounceError> {
        self.0.announce().await
    }

    /// Ends the write without a new value, and invalidates the key on all peers.
    ///
    /// Call this after the source has committed, for example a deletion. Unlike dropping the write,
    /// it invalidates only once. It never waits, even in the [immediate](Tier::Immediate) tier.
    #[doc(alias("remove", "delete"))]
    pub fn invalidate(mut self) {
        self.0.shared.warn_if_immediate(self.0.admitted.as_deref());
        self.0.invalidate();
    }

    /// Ends the write without invalidating anything.
    ///
    /// Call this only if the source has not changed and will not, as after a rollback or a refused
    /// connection. If in doubt, drop the write. Loads of the key that overlap the write may have read
    /// its transaction, so their values are not kept.
    pub fn cancel(mut self) {
        self.0.cancel();
    }

    /// Returns `true` if the write has been [overtaken](Written::Overtaken), so that
    /// [`insert`](Self::insert) would only invalidate.
    ///
    /// A write can still be overtaken after this returns `false`.
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        self.0.shared.store.overtaken(self.0.keys.hash, &self.0.keys.key, self.0.ticket)
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Write<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Write")
            .field("hash", &self.0.keys.hash)
            .field("overtaken", &self.is_overtaken())
            .finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Begins a write of `key`.
    ///
    /// Call this before changing the source, and finish the [`Write`] afterwards.
    /// [`write_through`](Self::write_through) does both in one call.
    ///
    /// # Examples
    ///
    /// ```
    /// # struct Db; impl Db { async fn save(&self, _: &str) -> Result<(), std::io::Error> { Ok(()) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("shop").start().await?, Db);
    /// let users = mesh.cache::<String>("users")?;
    /// let write = users.begin_write("ann").await?;
    /// db.save("Ann").await?; // On error, `write` is dropped and invalidates the key.
    /// write.insert("Ann".to_owned());
    /// assert_eq!(users.get("ann").as_deref(), Some("Ann"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// Once all writes have ended and their invalidations have arrived, no peer has a value older
    /// than the source's, whatever order the writers committed and finished in. Until then, a peer
    /// may serve its previous value. This requires all code that changes the source to use a write,
    /// or to call [`invalidate`](Self::invalidate) after the change.
    ///
    /// If writes of one key overlap on one peer, the first to end stores its value and the others
    /// only invalidate. A write also only invalidates if another peer's invalidation of the key
    /// arrives while it is in flight.
    ///
    /// # Errors
    ///
    /// Each in-flight write occupies a slot in the publish queue, and writes may occupy at most
    /// half of the slots. Beyond that, beginning a write fails with
    /// [`PublishError::TooManyWrites`], because waiting for the application's own writes could
    /// deadlock. See [`BeginWrite`] for the other errors.
    #[doc(alias("insert", "put", "set"))]
    #[inline]
    pub fn begin_write<K: AsRef<[u8]>>(&self, key: K) -> BeginWrite<'_, V, K> {
        BeginWrite { begin: Begin::new(self), key }
    }
}
