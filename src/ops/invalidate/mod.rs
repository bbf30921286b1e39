//! The [`Invalidate`] builder: invalidation of keys, tags, prefixes, patterns and namespaces.
//!
//! This file holds the public API. `request` applies and publishes an invalidation, `guard` holds
//! one during a commit, and `dropped` completes one that the application dropped unfinished.

mod dropped;
mod guard;
mod request;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::oneshot;
use weft_proto::id::{Label, PeerName};
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

pub(crate) use self::request::{NamespaceOrCache, Target};
use self::request::{Request, Selector, Text};
use super::acks::Acked;
use super::announce::{SilentPeers, acknowledged};
use super::refusal::Refusal;
use crate::publish::{Call, CapacityWait, Portion, Publishing};
use crate::registry::Ending;
use crate::runtime::current_task;
use crate::types::{ConsistencyToken, PublishError};

/// A builder that invalidates cached values on this peer and on every other peer.
///
/// Created by [`Cache::invalidate`](crate::Cache::invalidate) and the related methods. Loads and
/// writes of the affected keys that are in flight, on any peer, are not stored.
///
/// Finish the builder in one of these ways, which differ when the publish queue is full:
///
/// | Call | Behaviour |
/// | --- | --- |
/// | `.await` | Waits for queue capacity without blocking a thread. Works on any executor. |
/// | [`.try_now()`](Self::try_now) | Fails instead of waiting. |
/// | [`.blocking()`](Self::blocking) | Blocks the thread. For synchronous code. |
/// | [`.token()`](Self::token)`.await` | Waits, then returns a [`ConsistencyToken`]. |
/// | [`.acked(n)`](Self::acked)`.await` | Also waits until `n` other peers have applied it. |
/// | `.wait(&regions, stage).await` | Also waits for other regions (feature `regions`). |
/// | [`.local()`](Self::local) | Invalidates on this peer only, and never waits. |
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<String>("users")?;
/// users.invalidate("ann").await?;
/// users.invalidate_keys(["ann", "bob"]).try_now()?;
/// users.invalidate_tag("staff").reason("roles changed").await?;
/// users.invalidate_all().blocking()?;
/// # Ok(()) }
/// ```
///
/// # Dropping and cancellation
///
/// An invalidation that is dropped unfinished still takes effect, as a dropped
/// [`Write`](crate::Write) does. This covers `let _ = cache.invalidate(key);` and a future that is
/// cancelled while it waits. Errors are then logged, because they cannot be returned. Use
/// [`cancel_on_drop`](Self::cancel_on_drop) to opt out, or
/// [`begin`](Self::begin) to hold it during a commit that may be cancelled.
///
/// If the publish queue is full, the drop uses a reserve of up to 1,024 records, at normal
/// priority. If the reserve is full too, or 32 MiB of keys are queued, it invalidates the whole
/// namespace instead, on every peer and in every region, regardless of its options and scope. It
/// blocks the thread only if 256 other namespaces are already waiting for such a flush.
///
/// # Errors
///
/// Every way of finishing can fail with [`PublishError::KeyTooLong`], [`PublishError::TagLength`],
/// [`PublishError::Pattern`], [`PublishError::Cascade`], [`PublishError::ReasonTooLong`],
/// [`PublishError::UnknownTarget`], [`PublishError::TooManyTargets`] or
/// [`PublishError::Namespace`]. All but `local` fail with [`PublishError::Closed`] after the peer
/// has left the mesh. A call that fails with one of these changes nothing. If the peer leaves after
/// the first of several keys were invalidated, the error is [`PublishError::Incomplete`].
#[must_use = "await it, or call `try_now` or `blocking`, to get errors and backpressure"]
pub struct Invalidate<'a, K = &'static str> {
    request: Request<'a>,
    /// The request owns a copy of the keys, so that dropping it needs no bound on `K` and runs no
    /// application code.
    keys: PhantomData<K>,
}

impl<'a, K: AsRef<[u8]>> Invalidate<'a, K> {
    #[inline]
    fn new(target: Target<'a>, selector: Selector) -> Self {
        Self { request: Request::new(target, selector), keys: PhantomData }
    }

    #[inline]
    pub(crate) fn key(target: Target<'a>, key: K) -> Self {
        Self::new(target, Selector::Key(Text::from(key.as_ref())))
    }

    pub(crate) fn keys(target: Target<'a>, keys: Vec<K>) -> Self {
        let keys = keys.iter().map(|key| Text::from(key.as_ref())).collect();
        Self::new(target, Selector::Keys(0, keys))
    }

    pub(crate) fn tag(target: Target<'a>, tag: K) -> Self {
        Self::broad(target, RecordKind::Tag, &tag)
    }

    pub(crate) fn prefix(target: Target<'a>, prefix: K) -> Self {
        Self::broad(target, RecordKind::Prefix, &prefix)
    }

    pub(crate) fn pattern(target: Target<'a>, pattern: K) -> Self {
        Self::broad(target, RecordKind::Pattern, &pattern)
    }

    /// Creates an invalidation of the entries that `text` names, as interpreted by `kind`.
    pub(crate) fn broad(target: Target<'a>, kind: RecordKind, text: &K) -> Self {
        Self::new(target, Selector::Broad(kind, Some(Text::from(text.as_ref()))))
    }

    /// Attaches a reason of at most 128 bytes, which [watchers](crate::Mesh::watch) on every peer
    /// can read.
    pub fn reason(mut self, reason: impl AsRef<str>) -> Self {
        let reason = reason.as_ref();
        if !reason.is_empty() {
            self.request.options.note().reason = Some(reason.into());
        }
        self
    }

    /// Marks the values as stale instead of removing them, in caches that keep stale values.
    ///
    /// [`Cache::get_or_load_stale`](crate::Cache::get_or_load_stale) returns such a value while it
    /// is reloaded. Other caches remove it as usual. Use this for changes that may be seen late,
    /// so that a broad invalidation does not overload the source.
    #[doc(alias = "stale-while-revalidate")]
    pub fn soft(mut self) -> Self {
        self.request.options.note().soft = true;
        self
    }

    /// Sets the priority in the publish queue. The default is [`Priority::Normal`].
    ///
    /// High-priority records have their own queue of 1,024 records, so they overtake waiting
    /// records and are accepted while the normal queue is full. Priority has no effect once a
    /// record has its sequence number.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.request.options.set_priority(priority);
        self
    }

    /// Restricts the invalidation to this peer, the named peers and any
    /// [named zones](Self::only_zones).
    ///
    /// At most 32 targets can be named. A peer that is down applies it when it returns.
    pub fn only_peers<P: AsRef<str>>(mut self, peers: impl IntoIterator<Item = P>) -> Self {
        let mailbox = Arc::clone(self.request.target.registry.mailbox());
        let options = &mut self.request.options;
        for peer in peers {
            let peer = peer.as_ref();
            match PeerName::new(peer).ok().map(|name| name.id()) {
                Some(id) if mailbox.knows_peer(id) => options.targets().peers.push(id),
                _ => options.reject(PublishError::UnknownTarget { name: peer.into() }),
            }
        }
        self
    }

    /// Restricts the invalidation to this peer and the peers in the named zones. See
    /// [`only_peers`](Self::only_peers).
    pub fn only_zones<Z: AsRef<str>>(mut self, zones: impl IntoIterator<Item = Z>) -> Self {
        let mailbox = Arc::clone(self.request.target.registry.mailbox());
        let options = &mut self.request.options;
        for zone in zones {
            let zone = zone.as_ref();
            match Label::new(zone) {
                Ok(label) if mailbox.knows_zone(&label) => options.targets().zones.push(label),
                _ => options.reject(PublishError::UnknownTarget { name: zone.into() }),
            }
        }
        self
    }

    /// Restricts the invalidation to this region and at most 32 named ones.
    ///
    /// It reaches only regions to which [gateways](crate::MeshBuilder::separate_regions) forward
    /// the namespace. With an empty list it stays in this region. By default the
    /// [scope](crate::invalidation::Scope) of each key decides. Regions that are not named relay the record
    /// without applying it. An invalid name fails with [`PublishError::InvalidRegion`].
    pub fn only_regions<R: AsRef<str>>(mut self, regions: impl IntoIterator<Item = R>) -> Self {
        let mut labels = Vec::new();
        for region in regions {
            match Label::new(region.as_ref()) {
                Ok(label) if !label.as_str().is_empty() => labels.push(label),
                _ => {
                    let name = region.as_ref().into();
                    self.request.options.reject(PublishError::InvalidRegion { name });
                }
            }
        }
        self.request.options.note().regions = Some(labels.into());
        self
    }

    /// Also invalidates, on every peer, the values stored with
    /// [`EntryOptions::depends_on`](crate::EntryOptions::depends_on) one of the keys.
    ///
    /// Dependencies are not transitive. No peer knows which keys a tag, prefix or pattern covers,
    /// so those fail with [`PublishError::Cascade`].
    pub fn cascade(mut self) -> Self {
        self.request.options.cascade = true;
        self.request.widen_guard();
        self
    }

    /// Sends each key along with its hash, so that watchers and sinks can read it.
    ///
    /// [`CacheBuilder::full_keys`](crate::CacheBuilder::full_keys) does so for every call. Use this
    /// method in a process that has no cache for the namespace.
    pub const fn full_keys(mut self) -> Self {
        self.request.options.full_keys = true;
        self
    }

    /// Limits how long the call waits for capacity in the publish queue. Unlimited by default.
    ///
    /// On expiry it fails with [`PublishError::Backpressure`] and has changed nothing, not even
    /// locally. If some of several keys were already invalidated, the error is
    /// [`PublishError::Incomplete`]. Either way the remaining keys stay cached, so repeat the call.
    ///
    /// The timeout works on any executor and with [`blocking`](Self::blocking). Values above one
    /// hour are treated as one hour. The call fails early if the mesh's event loop already has
    /// 4,096 unread requests. To limit the wait for other peers, see [`Acked::timeout`].
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.request.options.timeout = Some(timeout);
        self
    }

    /// Makes the invalidation do nothing more if it is dropped unfinished.
    ///
    /// Use this to validate several invalidations with [`check`](Self::check) before publishing
    /// any, or when a timeout should abandon the invalidation.
    pub fn cancel_on_drop(mut self) -> Self {
        self.request.publishes_on_drop = false;
        self.request.release(Ending::Failed);
        self
    }

    /// Makes the invalidation a guard for a commit, which protects it as a [`Write`](crate::Write)
    /// would. Await the guard after the commit.
    ///
    /// Use this where there is no write: for a tag, prefix, pattern or namespace, or in a process
    /// without the cache. Call it after the other options and before the commit. After a rollback,
    /// call [`cancel_on_drop`](Self::cancel_on_drop).
    ///
    /// - Other peers publish the invalidation if this process dies. Like
    ///   [`begin_write`](crate::Cache::begin_write), this call waits up to a second until one of them
    ///   has the intent.
    /// - If the guard is dropped unfinished, it is published again over 36 seconds, like a
    ///   [dropped write](crate::Write#dropping).
    /// - [Loads](crate::Write#loads-during-a-write) of its keys, or that return its tag, do not
    ///   outlive it. Cancelling or dropping a tag's guard also removes the values without tags whose
    ///   loads began or ended during it.
    ///
    /// A guard that fails for lack of queue capacity returns the error, and then counts as dropped.
    /// Use [`check`](Self::check) to find invalid arguments before the commit.
    ///
    /// ```
    /// # async fn commit() -> std::io::Result<()> { Ok(()) }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let users = weft::Mesh::standalone("shop").start().await?.cache::<String>("users")?;
    /// let staff = users.invalidate_tag("staff").begin().await;
    /// commit().await?;
    /// staff.await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "guard")]
    pub async fn begin(self) -> Self {
        let mut guard = self.repeat_on_drop();
        // The source cannot change before the caller has the guard.
        guard.request.set_committing(false);
        guard.intent_acknowledged().await;
        guard.request.set_committing(true);
        guard
    }

    /// Like [`begin`](Self::begin), but does not wait until another peer has the intent.
    pub fn repeat_on_drop(mut self) -> Self {
        self.request.hold(Some(current_task()));
        self
    }

    /// Like [`repeat_on_drop`](Self::repeat_on_drop), for a caller whose tasks share threads, and that
    /// keeps the loads of its own transaction out of the cache.
    #[doc(hidden)]
    pub fn guard_without_task(mut self) -> Self {
        self.request.hold(None);
        self
    }

    /// Ends a guard without publishing, for a caller that invalidates separately. Unlike
    /// [`cancel_on_drop`](Self::cancel_on_drop), it keeps the values that were loaded without tags.
    #[doc(hidden)]
    pub fn end_guard(mut self) {
        self.request.publishes_on_drop = false;
        self.request.release(Ending::Committed);
    }

    /// Starts the wait of [`begin`](Self::begin) for this guard, and for all that began before it.
    /// The future returns `false` if the write would continue without an acknowledgement.
    #[doc(hidden)]
    pub fn intent_acknowledged(&self) -> impl Future<Output = bool> + Send + Sync + use<K> {
        let registry = self.request.target.registry;
        let intent = self.request.held.as_ref().and_then(|guard| guard.intent.as_ref());
        let wait = intent.map(|intent| acknowledged(registry, Some(intent), SilentPeers::Skip));
        async move { OptionFuture::from(wait).await.is_none_or(|result| result.is_ok()) }
    }

    /// Waits until `peers` other peers have applied the invalidation.
    ///
    /// [`Acked`] sets the required zones and the timeout. If too few peers are live, the call
    /// invalidates and then fails at once. If peers or zones are named, only those count.
    pub fn acked(self, peers: usize) -> Acked<'a>
    where
        K: Send + 'a,
    {
        self.with_acks(Some(peers))
    }

    /// Like [`acked`](Self::acked), but waits for every member that is live when the record gets
    /// its sequence number.
    ///
    /// Outside a standalone mesh, this needs at least one other live peer. A member that leaves
    /// gracefully during the wait is not awaited.
    pub fn acked_by_all(self) -> Acked<'a>
    where
        K: Send + 'a,
    {
        self.with_acks(None)
    }

    fn with_acks(mut self, peers: Option<usize>) -> Acked<'a>
    where
        K: Send + 'a,
    {
        let options = &mut self.request.options;
        options.note().urgent = true;
        let (targets, priority) = (options.note().targets.clone(), options.priority());
        let acked = Acked::new(self.request.target.registry, peers);
        let refusal = self.refusal();
        acked.with_publish(Box::pin(self.into_future()), refusal, targets, priority)
    }

    /// Returns the flag through which a wrapping call cancels this invalidation.
    pub(crate) fn refusal(&mut self) -> Refusal {
        self.request.refusal.get_or_insert_default().clone()
    }

    /// Validates the keys and options without invalidating anything.
    ///
    /// A valid invalidation still takes effect when it is dropped, unless
    /// [`cancel_on_drop`](Self::cancel_on_drop) was called.
    ///
    /// # Errors
    ///
    /// See [`Invalidate`].
    pub fn check(&self) -> Result<(), PublishError> {
        self.request.check()
    }

    /// Invalidates on this peer only, and publishes nothing.
    ///
    /// This also deletes the cache's [snapshot](crate::Cache::save_to), if it has saved or restored
    /// one since its last local invalidation.
    ///
    /// # Errors
    ///
    /// See [`Invalidate`].
    pub fn local(mut self) -> Result<(), PublishError> {
        self.request.publishes_on_drop = false;
        self.request.release(Ending::Committed);
        self.request.apply_locally()
    }

    /// Invalidates without waiting for queue capacity.
    ///
    /// # Errors
    ///
    /// See [`Invalidate`]. Also fails with [`PublishError::Backpressure`], and changes nothing, if
    /// the publish queue cannot take a record for every key.
    pub fn try_now(mut self) -> Result<(), PublishError> {
        self.request.publishes_on_drop = false;
        self.request.attempt(Portion::Whole).map_err(|error| self.request.fail(error))?;
        self.request.release(Ending::Committed);
        Ok(())
    }

    /// Invalidates, blocking the thread while the publish queue is full.
    ///
    /// Do not call this from asynchronous code: it would stall every task on the thread.
    ///
    /// # Errors
    ///
    /// See [`Invalidate`].
    pub fn blocking(self) -> Result<(), PublishError> {
        self.block()
    }

    /// Invalidates and returns a token for read-your-writes consistency.
    ///
    /// A reader on any peer passes the token to
    /// [`Cache::get_at_least`](crate::Cache::get_at_least) to avoid values older than this call.
    /// It takes one more iteration of the mesh's event loop than `.await`.
    ///
    /// # Errors
    ///
    /// See [`Invalidate`]. Also fails with [`PublishError::NoToken`], after the invalidation has
    /// taken effect, if too many tokens are requested at once or the peer is leaving the mesh.
    #[doc(alias = "read-your-writes")]
    pub async fn token(self) -> Result<ConsistencyToken, PublishError> {
        let mailbox = self.request.target.registry.mailbox();
        self.await?;
        mailbox.issue().await.map_err(|_| PublishError::NoToken)
    }
}

#[cfg(feature = "regions")]
impl<K> Invalidate<'_, K> {
    pub(crate) fn namespace(&self) -> &str {
        self.request.target.namespace()
    }

    /// Returns the set of destination regions of each record; `None` stands for all regions.
    pub(crate) fn regions(&self) -> std::collections::BTreeSet<Option<Arc<[Label]>>> {
        self.request.regions()
    }
}

impl<'a> Invalidate<'a> {
    pub(crate) fn all(target: Target<'a>) -> Self {
        Self::new(target, Selector::Broad(RecordKind::Namespace, None))
    }
}

impl<K: AsRef<[u8]>> Call for Invalidate<'_, K> {
    type Done = ();

    #[inline]
    fn attempt(&mut self, portion: Portion) -> Result<(), PublishError> {
        self.request.advance(portion)
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.request.target.publisher.wait_for_capacity()
    }

    fn start_timer(&self) -> Option<oneshot::Receiver<()>> {
        let registry = self.request.target.registry;
        Some(registry.mailbox().timer(&registry.time(), self.request.options.timeout?))
    }

    fn time_out(&mut self) -> PublishError {
        self.request.publishes_on_drop = false;
        self.request.fail(PublishError::Backpressure)
    }
}

impl<'a, K: AsRef<[u8]>> IntoFuture for Invalidate<'a, K> {
    type Output = Result<(), PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl<K> fmt::Debug for Invalidate<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invalidate").finish_non_exhaustive()
    }
}
