//! The [`Cache`] handle: lookups, and the entry points for invalidations.
//!
//! The mesh's event loop applies other peers' invalidations through [`AnyCache`]. Publishing is
//! implemented in `crate::ops` and `write`.

use std::any::type_name;
use std::fmt;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use crossbeam::utils::CachePadded;
use weft_cache::flight::Flights;
use weft_cache::sync::drop_later;
use weft_cache::{
    CacheStats, Entry, Frozen, KeyRemoval, LeaseRefused, NoMemory, Settings, Store, Usage,
};
use weft_proto::id::{KeyHash, Namespace};
use weft_proto::wire::push::PushRecord;

use super::Shared;
use super::config::Config;
use super::counted::Handles;
use super::push::PushState;
use super::reads::UNOBSERVED;
use super::reservation::{Reservation, Reservations};
use super::tiering::{Hooks, Tiering};
use crate::bugs::StalenessBug;
use crate::key_trace::TracedCopy;
use crate::ops::{Invalidate, Lease, NamespaceOrCache, Target};
use crate::publish::{Outgoing, Publisher};
use crate::registry::{
    AnyCache, Ending, Guards, Invalidation, NamespaceRef, OpenWrites, Registry, Repeats,
};
use crate::types::{Figure, Rules};

/// A concurrent in-memory cache that stays coherent with the caches of the same name on other
/// peers.
///
/// Each peer caches its own copies of values from a *source*, such as a database. When one peer
/// writes or invalidates a key, the others remove their copies and reload on the next miss. Values
/// are not sent between peers unless you enable it, for example with
/// [`CacheBuilder::push`](crate::CacheBuilder::push).
///
/// The name of a cache is its *namespace*. Create a cache with
/// [`Mesh::cache`](crate::Mesh::cache), or with [`Mesh::cache_builder`](crate::Mesh::cache_builder)
/// to set its capacity and expiry. Keys are byte strings of at most 64 KiB.
///
/// A loader, listener or value that needs its own cache should hold the weak handle from
/// `downgrade`. A clone would form a cycle that keeps the peer running.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// async fn load_user(id: &str) -> std::io::Result<String> {
///     Ok(format!("user {id}")) // Query the database here.
/// }
///
/// #[tokio::main(flavor = "current_thread")]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     // A standalone mesh has no network. Use `Mesh::builder` to join other peers.
///     let mesh = weft::Mesh::standalone("shop").start().await?;
///     let users = mesh
///         .cache_builder::<String>("users")
///         .capacity(10_000)
///         .time_to_live(Duration::from_secs(300))
///         .build()?;
///
///     // Read through the cache. Concurrent misses of one key share one load.
///     let user = users.read_through("42", || load_user("42")).await?;
///     assert_eq!(users.get("42"), Some(user));
///
///     // Begin a write, update the database, then store the new value.
///     let write = users.begin_write("42").await?;
///     // ... update the database ...
///     write.insert("Ann".to_owned());
///     assert_eq!(users.get("42").as_deref(), Some("Ann"));
///
///     // Or remove the key, here immediately and on other peers asynchronously.
///     users.invalidate("42").await?;
///     assert_eq!(users.get("42"), None);
///
///     mesh.leave().await;
///     Ok(())
/// }
/// ```
///
/// # Choosing a method
///
/// | Task | Methods |
/// | --- | --- |
/// | Read cached values | [`get`](Self::get), [`with`](Self::with), [`get_many`](Self::get_many), [`scan`](Self::scan) |
/// | Load on a miss | [`read_through`](Self::read_through), [`read_through_with`](Self::read_through_with) |
/// | Store a value read from the source | [`reserve`](Self::reserve), [`reserve_any`](Self::reserve_any) |
/// | Change the source and the cache | [`write_through`](Self::write_through), [`begin_write`](Self::begin_write), [`begin_write_all`](Self::begin_write_all) |
/// | Remove entries on all peers | [`invalidate`](Self::invalidate), [`invalidate_tag`](Self::invalidate_tag), [`invalidate_prefix`](Self::invalidate_prefix), [`invalidate_all`](Self::invalidate_all) |
/// | Read your writes on another peer | [`get_at_least`](Self::get_at_least) |
/// | Inspect a key | [`describe`](Self::describe), [`explain`](Self::explain) |
/// | Keep entries across a restart | [`save_to`](Self::save_to), [`restore_from`](Self::restore_from) |
///
/// There is no plain `insert`. To reject a stale value, the cache must know when you started to
/// read or change the source, so every store begins with a load, a reservation or a write.
///
/// The guides `docs/guide/caching.md` and `docs/guide/invalidation.md` cover these tasks.
///
/// # Consistency
///
/// Caches are eventually consistent: another peer can return the old value until the invalidation
/// reaches it. A load that overlaps an invalidation of its key is not stored. For stronger
/// guarantees, see [`Invalidate::acked`], [`ConsistencyToken`](crate::ConsistencyToken) and
/// [`CacheBuilder::max_staleness`](crate::CacheBuilder::max_staleness).
///
/// A cache keeps its peer in the mesh, even after the [`Mesh`](crate::Mesh) has been dropped. Once
/// the peer has [left](crate::Mesh::leave) or its event loop has failed, no invalidations arrive.
/// The cache then discards its entries and stores nothing more, so every read goes to the source.
///
/// # Sharing a cache
///
/// Cloning a `Cache` is cheap. All handles for one namespace of a mesh share the same entries,
/// which are freed when the last handle is dropped.
///
/// A hit takes no lock. [`get`](Self::get) clones the value, so wrap large values in an `Arc`, or
/// borrow them with [`with`](Self::with).
///
/// # Dropping values
///
/// Removed and rejected values are dropped soon afterwards on a dedicated background thread,
/// `weft-drops`. A value's `Drop` implementation may therefore block, take locks, panic or use
/// caches. Values still queued when the process exits are never dropped. Plain memory (`String`,
/// `Vec<u8>`, and these or slices inside a `Box` or `Arc`) is freed by the writing thread instead,
/// which is faster. [`drop_inline`](super::CacheBuilder::drop_inline) does the same for other
/// types.
///
/// If the drop backlog exceeds both 65,536 values and the cache's capacity, the cache temporarily
/// stops storing values. A cache with a maximum weight also stops if more than 4,096 queued values
/// weigh too much in total. A write then only invalidates, and at the end of the call the caller
/// waits for another thread to drop the rejected value, unless that `Drop` blocks for a second.
/// Rejected values then accumulate without limit, whatever the capacity and maximum weight, and the
/// peer reports the finding `process`. Keep long waits out of `Drop`.
///
/// # Forking
///
/// A forked child process receives no invalidations, so the cache is empty there and stores
/// nothing: every read misses or runs the loader, and writes fail with
/// [`PublishError::Closed`](crate::PublishError::Closed). A child that needs to cache values must
/// start its own mesh.
///
/// Local caches and those of a standalone mesh serve their existing entries until they expire, but
/// store nothing new. An invalidation in the child may also remove unrelated entries from them.
pub struct Cache<V: Clone + Send + Sync + 'static> {
    pub(crate) shared: Arc<Shared<V>>,
    pub(super) handles: Arc<Handles<V>>,
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Creates a handle. The caller must already have counted it in `Shared::handles`.
    pub(crate) fn new(shared: Arc<Shared<V>>) -> Self {
        Self { handles: Arc::new(Handles::new(Arc::clone(&shared))), shared }
    }

    /// Returns a function that counts a [refusal](crate::inspect::Inspector::refused), and keeps
    /// nothing running.
    #[doc(hidden)]
    pub fn refusal_counter(&self, subject: String, error: &'static str) -> impl Fn() + use<V> {
        let registry = Arc::downgrade(&self.shared.registry);
        move || registry.upgrade().iter().for_each(|it| it.note_refusal(&subject, &error))
    }

    /// Returns a clone of the cached value for `key`, or `None` on a miss.
    ///
    /// This method never waits and never contacts another peer.
    #[inline]
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<V> {
        self.with(key, |entry| entry.value().clone())
    }

    /// Calls `read` with the cached entry for `key` and returns its result, or `None` on a miss.
    ///
    /// The value is borrowed, not cloned, and the lookup never waits. `read` may use this cache and
    /// others. Keep it short and do not block in it: while it runs, no cache in the process can
    /// reclaim memory.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let pages = mesh.cache::<String>("pages")?;
    /// pages.reserve("/").fill("<h1>Hello</h1>".to_owned());
    /// assert_eq!(pages.with("/", |page| page.value().len()), Some(14));
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn with<R>(
        &self,
        key: impl AsRef<[u8]>,
        read: impl FnOnce(Entry<'_, V>) -> R,
    ) -> Option<R> {
        let key = key.as_ref();
        self.shared.begin_read(key).ok()?;
        self.shared.store.with(self.shared.hash(key), key, read)
    }

    /// Returns the cached values for `keys`, in order, with `None` for each miss.
    ///
    /// The result reflects either all or none of a [group write](Self::begin_write_all) or a
    /// [transaction](Self::transaction), and of an invalidation by tag, prefix or pattern or of the
    /// whole cache. It is not a snapshot with respect to single-key loads and writes: each key is
    /// read at a slightly different time.
    ///
    /// This costs one lookup per key. It locks the table only if it repeatedly races with such
    /// changes.
    #[doc(alias = "mget")]
    #[must_use]
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Vec<Option<V>> {
        let keys: Vec<K> = keys.into_iter().collect();
        let hashed = keys.iter().map(AsRef::as_ref).map(|key| (self.shared.hash(key), key));
        let hashed: Vec<(KeyHash, &[u8])> = hashed.collect();
        if self.shared.observes_reads() {
            // An over-long key is an ordinary miss here.
            hashed.iter().for_each(|(_, key)| self.shared.begin_read(key).unwrap_or_default());
        }
        self.shared.store.with_all(&hashed, |entry| entry.value().clone())
    }

    /// Removes `key` from this cache and from the caches of all other peers.
    ///
    /// Call this after changing the source. Loads and writes of the key that are in flight, on any
    /// peer, do not store their values. To cache the new value immediately, use
    /// [`begin_write`](Self::begin_write) instead.
    ///
    /// Await the returned builder to learn whether the invalidation was queued. See [`Invalidate`]
    /// for options, errors and ways to wait for other peers.
    #[doc(alias("remove", "delete", "evict"))]
    pub fn invalidate<K: AsRef<[u8]>>(&self, key: K) -> Invalidate<'_, K> {
        Invalidate::key(self.target(), key)
    }

    /// Removes several keys on all peers. See [`invalidate`](Self::invalidate).
    pub fn invalidate_keys<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Invalidate<'_, K> {
        Invalidate::keys(self.target(), keys.into_iter().collect())
    }

    /// Removes every entry of this namespace on all peers. See [`invalidate`](Self::invalidate).
    #[doc(alias("clear", "flush"))]
    pub fn invalidate_all(&self) -> Invalidate<'_> {
        Invalidate::all(self.target())
    }

    /// Removes every entry that has `tag`, on all peers.
    ///
    /// A tag is 1 to 256 bytes long and is attached with
    /// [`EntryOptions::tag`](crate::EntryOptions::tag). In-flight loads whose result has the tag
    /// are not stored. The cost does not depend on the number of matching entries: they become
    /// misses immediately, and a background sweep reclaims their memory.
    ///
    /// See also [`invalidate`](Self::invalidate).
    ///
    /// Tags are compared by hash. Two collide with a probability of about one in two billion, which
    /// causes an extra miss. A load is also not stored if one of its tags shares 16 hash bits with
    /// a tag invalidated while it ran.
    ///
    /// Until the sweep ends, a hit costs a lock and a lookup per tag if one of the entry's tags
    /// shares 16 hash bits with a pending one. If about a million tags are pending, the whole cache
    /// is invalidated instead.
    pub fn invalidate_tag<K: AsRef<[u8]>>(&self, tag: K) -> Invalidate<'_, K> {
        Invalidate::tag(self.target(), tag)
    }

    /// Removes every entry whose key starts with `prefix`, on all peers.
    ///
    /// As with [`invalidate_tag`](Self::invalidate_tag), the cost does not depend on the number of
    /// matching entries. See also [`invalidate`](Self::invalidate).
    ///
    /// Until a background sweep has removed them, a hit on an older entry costs a lock and a
    /// lookup. A cache tracks 10,000 pending prefixes of up to 300 bytes, or more if they are
    /// shorter. Beyond that, the whole cache is invalidated instead.
    pub fn invalidate_prefix<K: AsRef<[u8]>>(&self, prefix: K) -> Invalidate<'_, K> {
        Invalidate::prefix(self.target(), prefix)
    }

    /// Removes every entry whose key matches the glob `pattern`, on all peers.
    ///
    /// `*` matches zero or more bytes, `?` matches one byte, and a backslash escapes the next byte.
    /// The pattern must start with a literal byte and be at most 256 bytes long.
    ///
    /// Lookups check each pending pattern until a background sweep has removed its entries. If more
    /// than 64 patterns are pending, the excess ones are widened to their literal prefix, which can
    /// remove entries that do not match. See also [`invalidate`](Self::invalidate).
    #[doc(alias = "glob")]
    pub fn invalidate_pattern<K: AsRef<[u8]>>(&self, pattern: K) -> Invalidate<'_, K> {
        Invalidate::pattern(self.target(), pattern)
    }

    /// Returns a handle to the [`Lease`] called `name`, which must be 1 to 256 bytes long.
    ///
    /// Entries attached to the lease with [`EntryOptions::lease`](crate::EntryOptions::lease) are
    /// removed on all peers when it expires or is revoked. This call does not grant the lease.
    pub fn lease(&self, name: impl AsRef<[u8]>) -> Lease<'_> {
        Lease::new(self.target(), name.as_ref())
    }

    /// Starts a manual load of `key`.
    ///
    /// Call this before reading the source, then pass the value to [`Reservation::fill`]. The value
    /// is rejected if the key was invalidated in between.
    #[inline]
    pub fn reserve(&self, key: impl AsRef<[u8]>) -> Reservation<V> {
        Reservation::new(self.handles.for_operation(), key.as_ref())
    }

    /// Starts a manual load of keys that are not known in advance, such as the rows of a query.
    ///
    /// Call this before reading the source. See [`Reservations`] for an example.
    pub fn reserve_any(&self) -> Reservations<V> {
        Reservations::new(self.handles.for_operation())
    }

    /// Returns the number of entries that currently occupy memory.
    ///
    /// The count includes dead entries until a background sweep removes them. That takes
    /// milliseconds after an invalidation by tag, by prefix or of the whole cache, and seconds
    /// after expiry.
    #[doc(alias = "entry_count")]
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.store.len()
    }

    /// Returns `true` if no entries occupy memory. See [`len`](Self::len).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shared.store.is_empty()
    }

    /// Returns the cache's statistics, such as its size and its hit and miss counts.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        self.shared.store.stats()
    }

    /// Registers a callback that reports custom metrics for this cache.
    ///
    /// The metrics appear with the cache's own in [`Mesh::metrics`](crate::Mesh::metrics). This is
    /// meant for libraries that build on a cache. Each call replaces the previous callback.
    #[doc(alias = "register_metrics")]
    pub fn show_figures(&self, callback: impl Fn() -> Vec<Figure> + Send + Sync + 'static) {
        self.shared.custom_metrics.store(Some(Arc::new(Box::new(callback))));
    }

    /// Returns the name of the cache's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.shared.namespace.name.as_str()
    }

    /// Returns a number that is equal for all live handles of one cache, and only for those.
    #[doc(hidden)]
    #[must_use]
    pub fn instance_id(&self) -> usize {
        Arc::as_ptr(&self.shared).addr()
    }

    pub(crate) fn name(&self) -> &Namespace {
        &self.shared.namespace.name
    }

    fn target(&self) -> Target<'_> {
        let Shared { publisher, registry, namespace, .. } = &*self.shared;
        Target { publisher, registry, namespace: NamespaceOrCache::Cache(&*self.shared, namespace) }
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.shared.registry
    }

    #[cfg(test)]
    pub(crate) fn flights(&self) -> usize {
        self.shared.flights.count()
    }
}

impl<V: Clone + Send + Sync + 'static> Clone for Cache<V> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), handles: Arc::clone(&self.handles) }
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Cache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("namespace", &self.shared.namespace.name)
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    pub(super) fn new(
        settings: Settings<V>,
        namespace: NamespaceRef,
        registry: Arc<Registry>,
        mut publisher: Publisher,
        pushes: Option<PushState<V>>,
        hooks: Option<Box<Hooks>>,
        config: Config,
    ) -> Result<Self, NoMemory> {
        let rules = Arc::<Rules>::default();
        let store_rules = Arc::clone(&rules);
        let policy_of = Some(Arc::new(move |key: &[u8]| store_rules.key_policy(key)) as _);
        let store = Store::new(Settings { policy_of, ..settings })?;
        let (handles, flights) = (AtomicUsize::new(1), Flights::default());
        let (registered_at, custom_metrics) = (OnceLock::new(), ArcSwapOption::empty());
        let plain_read_below = if config.trace_reads == Some(true) { 0 } else { UNOBSERVED };
        let repeats = config.repeats(publisher.has_queue()).map(Box::new);
        Ok(Self {
            store,
            handles,
            membership: Mutex::new(publisher.take_membership()),
            repeats,
            config,
            loader: Mutex::default(),
            has_had_loader: AtomicBool::new(false),
            flights,
            namespace,
            registry,
            publisher,
            pushes,
            tiering: Tiering::new(hooks),
            open_writes: OpenWrites::default(),
            guards: Guards::default(),
            audit: None,
            plain_read_below: AtomicUsize::new(plain_read_below),
            rules,
            registered_at,
            saved_files: Default::default(),
            shares_loads: AtomicBool::new(false),
            copy_limits: Default::default(),
            unqueued_changes: AtomicUsize::new(0),
            unshared_invalidation_at: CachePadded::default(),
            custom_metrics,
        })
    }

    /// Returns `true` if the cache depends on invalidations that no longer arrive.
    ///
    /// Check this after taking a fence ticket and before storing a value. See [`Registry::stop`].
    pub(super) fn is_stopped(&self) -> bool {
        !self.namespace.is_local && self.registry.is_stopped()
    }

    /// Returns `true` if no value may be stored now.
    pub(super) fn rejects_values(&self) -> bool {
        self.is_stopped() || self.store.is_clogged()
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> KeyHash {
        self.publisher.hash(key)
    }

    pub(crate) const fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    pub(super) fn tag(&self, tag: &[u8]) -> u32 {
        self.publisher.tag(tag)
    }
}

impl<V: Clone + Send + Sync + 'static> AnyCache for Shared<V> {
    #[inline]
    fn prefetch(&self, hash: KeyHash) {
        self.store.prefetch(hash);
    }

    #[inline]
    fn apply(&self, invalidation: Invalidation<'_>) {
        self.remove(invalidation);
        self.repeat_later(false, invalidation);
    }

    fn receive(&self, hashes: &[u64], removal: KeyRemoval) {
        self.store.receive(hashes, removal);
        match removal {
            _ if hashes.is_empty() => None,
            KeyRemoval::Atomic => self.repeat_later(false, Invalidation::Group(hashes)),
            _ => self.repeat_later(removal == KeyRemoval::Soft, Invalidation::Keys(hashes)),
        };
    }

    fn soften(&self, invalidation: Invalidation<'_>) {
        self.mark_stale(invalidation);
        self.repeat_later(true, invalidation);
    }

    fn repeat(&self, soft: bool, invalidation: Invalidation<'_>) {
        match invalidation {
            _ if soft => self.mark_stale(invalidation),
            Invalidation::Keys(hashes) if StalenessBug::RepeatsUnfenced.is_injected() => {
                self.remove_unfenced(hashes);
            }
            _ => self.remove(invalidation),
        }
    }

    fn remove_each(&self) {
        self.store.apply(&self.cached_hashes());
    }

    fn note_cascade(&self) {
        self.store.note_usage(Usage::Invalidated);
    }

    fn repeats(&self) -> Option<&Repeats> {
        self.active_repeats()
    }

    fn open_writes(&self) -> &OpenWrites {
        &self.open_writes
    }

    fn begin_guard(&self, records: &[Outgoing], task: Option<u32>) -> Option<u64> {
        self.open_guard(records, task)
    }

    fn end_guard(&self, id: u64, ending: Ending) {
        self.close_guard(id, ending);
    }

    fn freeze(&self) -> Frozen<'_> {
        self.store.freeze()
    }

    fn push(self: Arc<Self>, hash: KeyHash, push: &PushRecord<'_>, other_region: Option<&str>) {
        self.repeat_written(&[hash.0]);
        self.apply_push(hash, push, other_region);
    }

    fn begin_change(&self) -> bool {
        let is_counted = self.shares_loads.load(Relaxed);
        if is_counted {
            // Pairs with the load in `RemoteLoader::fetch`.
            self.unqueued_changes.fetch_add(1, SeqCst);
        }
        is_counted
    }

    fn end_change(&self) {
        self.unqueued_changes.fetch_sub(1, SeqCst);
    }

    fn mark_local_invalidation(&self) {
        let now = self.registry.time().now().as_nanos();
        self.unshared_invalidation_at.fetch_max(now, Relaxed);
        self.audit.iter().for_each(|audit| audit.mark_partial_invalidation(now));
    }

    fn mark_missed_records(&self) {
        self.unshared_invalidation_at.fetch_max(self.registry.time().now().as_nanos(), Relaxed);
    }

    fn keep_lease(
        &self,
        name: &[u8],
        lifetime: Option<Duration>,
    ) -> Result<Duration, LeaseRefused> {
        self.store.keep_lease(name, lifetime)
    }

    fn end_leases(&self) {
        self.store.end_leases();
    }

    fn void_snapshots(&self) {
        self.saved_files.void();
    }

    fn tags_of(&self, hash: KeyHash, key: &[u8]) -> Option<Vec<u32>> {
        self.store.inspect_stale(hash, key, |entry, _| entry.tags().to_vec())
    }

    fn copy_of(&self, key: &[u8]) -> TracedCopy {
        let hash = self.hash(key);
        let held = self.store.inspect_stale(hash, key, |entry, is_stale| {
            let state = if is_stale { "stale" } else { "cached" };
            TracedCopy::new(state, entry.age(), entry.expires_in().filter(|_| !is_stale))
        });
        held.unwrap_or_else(|| {
            let is_loading = self.flights.has_any(&self.store, hash, key);
            TracedCopy::new(if is_loading { "loading" } else { "absent" }, None, None)
        })
    }

    fn publishes(&self, key: &[u8]) -> bool {
        !self.is_local_key(key)
    }

    fn add_handle(&self) -> bool {
        let increment = |handles| (handles > 0).then_some(handles + 1);
        self.handles.try_update(Relaxed, Relaxed, increment).is_ok()
    }

    fn drop_handle(&self) {
        if self.handles.fetch_sub(1, Relaxed) == 1 {
            let membership = self.membership.lock().unwrap_or_else(PoisonError::into_inner).take();
            drop(membership);
        }
    }

    fn housekeep(&self) -> Duration {
        self.warn_of_unreached_values();
        self.store.housekeep()
    }

    fn stats(&self) -> CacheStats {
        self.store.stats()
    }

    fn custom_metrics(&self) -> Vec<Figure> {
        let custom = self.custom_metrics.load_full().map(|callback| callback());
        let repeats = self.active_repeats().map(Repeats::metrics);
        custom.into_iter().flatten().chain(repeats.into_iter().flatten()).collect()
    }

    fn value_type(&self) -> &'static str {
        type_name::<V>()
    }

    fn is_local(&self) -> bool {
        self.namespace.is_local
    }
}

impl<V: Clone + Send + Sync + 'static> Drop for Shared<V> {
    fn drop(&mut self) {
        self.store.retire();
        // These destructors are application code, and this may be the event loop's thread.
        self.tiering.hooks.take().into_iter().for_each(drop_later);
        self.pushes.take().into_iter().for_each(drop_later);
        self.audit.take().into_iter().for_each(drop_later);
        self.registry.unregister(&self.namespace.name);
    }
}
