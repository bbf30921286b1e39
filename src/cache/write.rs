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
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::{EntryMeta, NotStored, Store, TAGS_MAX};
use weft_proto::limits::TAG_BYTES_MAX;
use weft_proto::wire::note::{Note, Priority};
use weft_proto::wire::record::RecordKind;

use super::announce::{AnnounceError, AnnouncedAt};
use super::confirm::{Confirmation, Unconfirmed};
use super::handle::Cache;
use super::reservation::FencedKey;
use super::tiering::Admitted;
use crate::publish::{Call, CapacityWait, EntryOptions, Outgoing, Portion, Publishing, WriteSlot};
use crate::registry::{AnyCache as _, Invalidation, Listed, OwnedChangeGuard};
use crate::trace::{self, Span};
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
/// # Errors
///
/// All three can fail with [`PublishError::KeyTooLong`], [`PublishError::ReasonTooLong`],
/// [`PublishError::TooManyWrites`], [`PublishError::TierDisabled`], [`PublishError::Refused`] or
/// [`PublishError::Closed`]. No write has begun in that case.
#[must_use = "the write does not begin until you `.await` this or call `try_now` or `blocking`"]
pub struct BeginWrite<'a, V: Clone + Send + Sync + 'static, K> {
    cache: &'a Cache<V>,
    key: K,
    annotation: Option<Arc<Note>>,
    timeout: Option<Duration>,
    /// Kept between attempts, so that the guard and the strategy run once.
    admitted: Option<Box<Admitted>>,
}

impl<'a, V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> BeginWrite<'a, V, K> {
    pub(super) fn new(cache: &'a Cache<V>, key: K) -> Self {
        Self { cache, key, annotation: trace::note(), timeout: None, admitted: None }
    }

    /// Attaches a reason of at most 128 bytes, which watchers on all peers can read.
    ///
    /// See [`Invalidate::reason`](crate::Invalidate::reason).
    pub fn reason(mut self, reason: impl AsRef<str>) -> Self {
        if !reason.as_ref().is_empty() {
            let annotation = Arc::make_mut(self.annotation.get_or_insert_default());
            annotation.reason = Some(reason.as_ref().into());
        }
        self
    }

    /// Limits how long the call waits for capacity in the publish queue. Unlimited by default.
    ///
    /// On expiry it fails with [`PublishError::Backpressure`], and no write has begun. See
    /// [`Invalidate::timeout`](crate::Invalidate::timeout).
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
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
        self.block()
    }
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> Call for BeginWrite<'_, V, K> {
    type Done = Write<V>;

    #[inline]
    fn attempt(&mut self, _portion: Portion) -> Result<Write<V>, PublishError> {
        let key = self.key.as_ref();
        check_key(key)?;
        check_reason(self.annotation.as_deref())?;
        let Cache { shared, handles } = self.cache;
        if !shared.store.is_here() {
            return Err(PublishError::Closed);
        }
        if shared.tiering.is_active() && self.admitted.is_none() {
            self.admitted = Some(shared.admit(key, shared.pushes.is_some())?);
        }
        let slot = if shared.is_local_key(key) { None } else { shared.publisher.try_begin(1)? };
        let (mut annotation, admitted) = (self.annotation.take(), self.admitted.take());
        let spans = WriteSpans::start(&mut annotation, self.cache.namespace(), admitted.as_deref());
        let fenced = FencedKey::new(handles.for_operation(), key, Store::prefetch_write);
        Ok(Write {
            listed: slot.as_ref().map(|_| shared.open_writes.add(fenced.hash)),
            fenced,
            slot,
            is_open: true,
            cascade: false,
            annotation,
            admitted,
            spans,
            announced_at: AnnouncedAt::default(),
        })
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.cache.shared.publisher.wait_for_capacity()
    }

    fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        let registry = self.cache.registry();
        Some(registry.mailbox().timer(&registry.time(), self.timeout?))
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
/// # Dropping
///
/// After an error, a panic or a cancelled future, the source may have changed, or may still commit.
/// Dropping the guard therefore invalidates the key on all peers at once, and seven more times over
/// 36 seconds. That covers a commit within 30 seconds of the drop. If the peer leaves earlier, it
/// invalidates the key a last time and logs a warning.
#[must_use = "dropping a write invalidates its key; call `insert` or `cancel`"]
pub struct Write<V: Clone + Send + Sync + 'static> {
    fenced: FencedKey<V>,
    /// The reserved publish queue slot. `None` if the write is not published, as in a standalone
    /// mesh.
    slot: Option<WriteSlot>,
    listed: Option<Listed>,
    /// Whether the write has yet to be completed or cancelled.
    is_open: bool,
    /// Whether the entries that depend on the key are invalidated too.
    cascade: bool,
    annotation: Option<Arc<Note>>,
    /// `None` if the cache has no tiers, strategy or guard.
    admitted: Option<Box<Admitted>>,
    spans: WriteSpans,
    announced_at: AnnouncedAt,
}

/// The spans of a write. They end when it is dropped, so an exporter cannot delay its record.
pub(super) struct WriteSpans {
    pub(super) publish: Span,
    write: Span,
}

impl WriteSpans {
    #[inline]
    pub(super) fn start(
        annotation: &mut Option<Arc<Note>>,
        namespace: &str,
        admitted: Option<&Admitted>,
    ) -> Self {
        let write = Span::write(annotation, namespace);
        if let Some(Admitted { plan, .. }) = admitted {
            write.set("weft.tier", &plan.tier);
            write.set("weft.tier_reason", &plan.reason);
        }
        Self { publish: Span::NONE, write }
    }

    /// Returns the span that must last until the write is confirmed.
    pub(super) fn write(&self) -> Span {
        self.write.clone()
    }
}

/// Waits for the `confirmation` of a write that has ended, if it needs one.
pub(super) async fn confirmed(
    written: Written,
    confirmation: Option<Confirmation>,
    span: Span,
) -> Result<Written, Unconfirmed> {
    let result = match confirmation {
        None => Ok(()),
        Some(_) if written == Written::Unpublished => {
            Err(Unconfirmed::because(PublishError::Closed))
        }
        Some(confirmation) => confirmation.await,
    };
    result.map(|()| written).inspect_err(|error| span.fail(error))
}

/// The outcome of a [`Write`] or a [`GroupWrite`](crate::GroupWrite).
///
/// Every outcome except [`Stored`](Self::Stored) removes the key from the local cache. Every
/// outcome except [`Unpublished`](Self::Unpublished) invalidates it on the other peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Written {
    /// The value was stored in the local cache.
    Stored,
    /// Another write or an invalidation of the key reached this cache after the write began.
    ///
    /// The cache cannot tell which change the source committed last, so the next read reloads the
    /// key.
    Overtaken,
    /// The value alone exceeds the cache's [`max_weight`](crate::CacheBuilder::max_weight).
    TooHeavy {
        /// The value's weight.
        weight: u32,
        /// The cache's maximum total weight.
        max: u64,
    },
    /// The value has too many tags.
    TooManyTags {
        /// The number of tags given, capped at `max + 1`.
        tags: usize,
        /// The maximum number of tags per entry.
        max: usize,
    },
    /// A tag is empty or too long.
    TagLength {
        /// The tag's length in bytes.
        len: usize,
        /// The maximum tag length in bytes.
        max: usize,
    },
    /// One of the value's leases is not active on this peer, or was not when the write began.
    NoLease,
    /// The backlog of removed values waiting to be dropped is full. See [`Cache`].
    ///
    /// Rejected values are dropped on the thread `weft-rejects`. While a `Drop` blocks it, they
    /// accumulate and the finding `process` counts them.
    Clogged,
    /// This peer left the mesh before the write ended, so **other peers may keep the old value**.
    /// It invalidated the key as it left, which may have been before the commit.
    ///
    /// Finish all writes before calling [`Mesh::leave`](crate::Mesh::leave).
    Unpublished,
}

impl From<Result<(), NotStored>> for Written {
    fn from(stored: Result<(), NotStored>) -> Self {
        match stored {
            Ok(()) => Self::Stored,
            Err(NotStored::Overtaken) => Self::Overtaken,
            Err(NotStored::TooHeavy { weight, max }) => Self::TooHeavy { weight, max },
            Err(NotStored::TooManyTags { tags }) => Self::TooManyTags { tags, max: TAGS_MAX },
            Err(NotStored::TagLength { len }) => Self::TagLength { len, max: TAG_BYTES_MAX },
            Err(NotStored::NoLease) => Self::NoLease,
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
        self.fenced.shared.warn_if_immediate(self.admitted.as_deref());
        self.finish(value, options)
    }

    #[inline]
    fn finish(mut self, value: V, options: &EntryOptions) -> Written {
        let change_guard = OwnedChangeGuard::begin(&self.fenced.shared);
        let FencedKey { shared, key, hash, ticket, kept_tags } = &self.fenced;
        if shared.rejects_values() {
            // Drop the write first: the value's destructor must run last.
            let _value = shared.store.hold(value);
            shared.store.remove(*hash);
            let is_stopped = shared.is_stopped();
            let published = self.publish(None, None) && !is_stopped;
            drop(change_guard);
            drop(self);
            return if published { Written::Clogged } else { Written::Unpublished };
        }
        if let Some(pushes) = &shared.pushes {
            shared.record_writer(*hash, pushes.version(&value), None);
        }
        let has_capacity = self.slot.as_ref().is_some_and(WriteSlot::accepts_text);
        let admitted = self.admitted.as_deref();
        // A lazy write is still encoded if its size decides the tier of the next one.
        let encodes =
            admitted.is_none_or(|write| write.plan.tier != Tier::Lazy || write.is_counted);
        let can_push = has_capacity && encodes && !self.cascade && options.are_default();
        let mut value_bytes = None;
        let (push, value) = match shared.pushes.as_ref().filter(|_| can_push) {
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
        let stored = shared.with_write_meta((options, kept_tags), (*ticket, once(*hash)), store);
        let written =
            Written::from(stored.inspect_err(|&error| shared.trace_write([*hash], error)));
        let push = push.filter(|_| written == Written::Stored);
        if self.publish(push, value_bytes) { written } else { Written::Unpublished }
    }

    /// Like [`insert_with_options`](Self::insert_with_options), but returns a future that waits for
    /// other peers if the write's tier is [`Tier::Immediate`].
    ///
    /// The write ends before this method returns. Dropping the future abandons only the wait.
    ///
    /// # Errors
    ///
    /// The future fails with [`Unconfirmed`] if an immediate write is not confirmed in time.
    pub fn commit(
        self,
        value: V,
        options: &EntryOptions,
    ) -> impl Future<Output = Result<Written, Unconfirmed>> + Send + use<V> {
        let FencedKey { shared, key, .. } = &self.fenced;
        let admitted = self.admitted.as_ref().filter(|_| self.slot.is_some());
        let keys = [&key[..]];
        let keys = (!self.cascade).then_some(&keys[..]);
        let confirmation = admitted.and_then(|write| shared.confirmation(&write.plan, keys));
        let span = self.spans.write();
        confirmed(self.finish(value, options), confirmation, span)
    }

    /// Like [`commit`](Self::commit), with the cache's own settings for the entry.
    ///
    /// # Errors
    ///
    /// The future fails with [`Unconfirmed`] if an immediate write is not confirmed in time.
    pub fn commit_value(
        self,
        value: V,
    ) -> impl Future<Output = Result<Written, Unconfirmed>> + Send + use<V> {
        self.commit(value, &EntryOptions::new())
    }

    /// Also invalidates the entries that depend on this key, on all peers, when the write ends.
    ///
    /// See [`Invalidate::cascade`](crate::Invalidate::cascade).
    pub const fn cascade(mut self) -> Self {
        self.cascade = true;
        self
    }

    /// Tells other peers that the source is about to change, so that they remove the old value
    /// even if this process dies. Requires [`repeat_after`](crate::CacheBuilder::repeat_after).
    ///
    /// Call this just before the commit, and after [`cascade`](Self::cascade). It publishes the
    /// write's invalidation, which peers repeat after their delay, and waits until one of them has
    /// it. If no other member is known, it succeeds at once. End the write as usual afterwards.
    ///
    /// # Errors
    ///
    /// Fails if all other members are down, if the publish queue stays full for a second, or if no
    /// acknowledgement arrives in another second. The caller decides whether to commit anyway.
    pub async fn announce(&self) -> Result<(), AnnounceError> {
        let record =
            self.slot.as_ref().map(|_| self.scoped(self.record(), self.annotation.clone()));
        self.fenced.shared.announce(record, &self.announced_at).await
    }

    /// Ends the write without a new value, and invalidates the key on all peers.
    ///
    /// Call this after the source has committed, for example a deletion. Unlike dropping the write,
    /// it invalidates only once. It never waits, even in the [immediate](Tier::Immediate) tier.
    #[doc(alias("remove", "delete"))]
    pub fn invalidate(mut self) {
        self.fenced.shared.warn_if_immediate(self.admitted.as_deref());
        self.remove();
    }

    fn remove(&mut self) {
        let _change_guard = OwnedChangeGuard::begin(&self.fenced.shared);
        self.fenced.shared.store.remove(self.fenced.hash);
        self.publish(None, None);
    }

    /// Returns the record that invalidates the key.
    #[inline]
    fn record(&self) -> Outgoing {
        let FencedKey { shared, key, hash, .. } = &self.fenced;
        let kind = if self.cascade { RecordKind::Cascade } else { RecordKind::Key };
        Outgoing { kind, ..shared.namespace.record(*hash, key, &shared.registry.key_requests) }
    }

    /// Adds an annotation to `record`, with the regions that receive it.
    #[inline]
    fn scoped(&self, record: Outgoing, annotation: Option<Arc<Note>>) -> Outgoing {
        let FencedKey { shared, key, .. } = &self.fenced;
        let key = (!self.cascade).then_some(&key[..]);
        let note = shared.registry.scopes.for_one(record.namespace.as_str(), key, annotation);
        Outgoing { note, ..record }
    }

    /// Ends the write without invalidating anything.
    ///
    /// Call this only if the source has not changed and will not. If in doubt, drop the write.
    pub fn cancel(mut self) {
        self.is_open = false;
    }

    /// Returns `true` if the write has been [overtaken](Written::Overtaken), so that
    /// [`insert`](Self::insert) would only invalidate.
    ///
    /// A write can still be overtaken after this returns `false`.
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        self.fenced.is_overtaken()
    }

    /// Publishes the change, which must already have been applied locally. `push` is the payload
    /// that carries the new value, if any, and `value_bytes` the size of that value if it is known.
    ///
    /// If publishing fails, removes the key and returns `false`, because the cache would not
    /// receive later invalidations either.
    fn publish(&mut self, push: Option<Vec<u8>>, value_bytes: Option<usize>) -> bool {
        self.is_open = false;
        let FencedKey { shared, hash, .. } = &self.fenced;
        if self.cascade {
            shared.note_cascade();
            shared.store.remove_dependents(*hash, shared.publisher.dependents(*hash));
            shared.repeat_later(false, Invalidation::Cascade(*hash));
        } else {
            shared.repeat_later(false, Invalidation::Keys(&[hash.0]));
        }
        shared.count_if_late(&self.announced_at);
        let mut priority = Priority::Normal;
        if let Some(admitted) = &self.admitted {
            shared.count_write(admitted, *hash, value_bytes);
            priority = admitted.plan.priority;
        }
        let Some(slot) = self.slot.take() else { return true };
        let record = match push {
            Some(payload) => shared.namespace.push_record(*hash, payload),
            None => self.record(),
        };
        let namespace = shared.namespace.name.as_str();
        self.spans.publish = trace::publishing(&mut self.annotation, namespace, record.kind);
        let annotation = self.annotation.take();
        let mut record = self.scoped(record, annotation);
        if priority == Priority::High
            && let Ok(Some(mut slots)) = shared.publisher.try_reserve(1, priority)
        {
            Arc::make_mut(record.note.get_or_insert_default()).priority = priority;
            slots.push(record);
            return true;
        }
        let published = slot.push(record);
        if !published {
            shared.store.remove(*hash);
        }
        published
    }
}

impl<V: Clone + Send + Sync + 'static> Drop for Write<V> {
    fn drop(&mut self) {
        if self.is_open {
            let shared = &self.fenced.shared;
            let record = self.scoped(self.record(), self.annotation.clone());
            shared.registry.doubt(record, self.slot.as_ref().map(|_| &shared.publisher));
            self.remove();
        }
        self.listed.iter().for_each(|it| self.fenced.shared.open_writes.remove(it));
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Write<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Write")
            .field("hash", &self.fenced.hash)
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
        BeginWrite::new(self, key)
    }
}
