//! The registry of a mesh's namespaces and caches in this process.
//!
//! It resolves a namespace name, from the application or from a peer's record, to the
//! [`NamespaceRef`] to publish under and to the type-erased cache, if any, that invalidations apply
//! to.
//!
//! Only caches occupy a slot. They are held weakly, so the slot is freed with the last handle.
//! In-flight records carry their namespace's name and need no state here.
//!
//! One read-write lock protects the registry, and is write-locked only to create or drop a cache.
//! No application code runs under it. No cache is dropped under it, because dropping a cache takes
//! the lock.

mod any_cache;
mod auditable;
mod discovery;
mod doubt_schedule;
mod doubts;
mod guards;
mod housekeeper;
pub(crate) mod inherited;
mod invalidation;
mod key_requests;
mod key_traces;
mod namespace;
mod open_writes;
mod record;
mod repeat_timer;
mod repeats;
mod reports;
mod resumption;
mod timers;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
#[cfg(feature = "sim")]
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use weft_cache::sync::{DECODES, ask_again_for_threads, drops_state};
use weft_cache::{CacheStats, Horizon, NoMemory, TimeSource};
use weft_proto::id::Namespace;
use weft_proto::shards::{ShardSet, Touched};

use self::any_cache::together;
pub(crate) use self::any_cache::{AnyCache, ChangeGuard, OwnedChangeGuard};
pub(crate) use self::auditable::{Auditable, AuditedValue};
use self::discovery::Discovered;
pub(crate) use self::discovery::{Discovery, FIRST_PEER_LATCH};
pub(crate) use self::doubt_schedule::{ROUNDS as DOUBT_ROUNDS, widened};
use self::doubts::Doubts;
pub(crate) use self::doubts::Held;
pub(crate) use self::guards::{Ending, Guarded, Guards};
use self::housekeeper::Housekeeper;
use self::inherited::InheritedCaches;
pub(crate) use self::invalidation::Invalidation;
pub use self::key_requests::KeyRequest;
pub(crate) use self::key_requests::{KeyRequestExchange, KeyRequests};
pub(crate) use self::namespace::NamespaceRef;
pub(crate) use self::open_writes::{Listed, OpenWrites};
pub(crate) use self::record::Record;
pub(crate) use self::repeats::{Repeats, SLOT as REPEAT_SLOT};
use self::reports::ServiceReports;
pub(crate) use self::reports::Unadmitted;
pub(crate) use self::resumption::{Resumption, State};
use self::timers::Timers;
use crate::bugs::StalenessBug;
use crate::finding::Refusals;
use crate::key_trace::KeyTraces;
use crate::mailbox::Mailbox;
use crate::rpc::Handlers;
use crate::runtime::Runtime;
use crate::types::{CacheError, Figure, MeshTiers, NAMESPACES_MAX, NamespaceError, Scopes};

/// A housekeeping delay beyond this suggests that the thread has exited.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Delays beyond this raise a warning. The background threads' own work is always much shorter.
const WARN_DELAY: Duration = Duration::from_secs(10);

/// A registered cache and its namespace.
struct Entry {
    namespace: NamespaceRef,
    cache: Weak<dyn AnyCache>,
}

impl Entry {
    /// Returns the cache. Drop it outside the registry's lock, because it may be the last
    /// reference.
    fn cache(&self) -> Option<Arc<dyn AnyCache>> {
        self.cache.upgrade()
    }
}

/// Ordered by name, so that iteration is deterministic.
type Table = BTreeMap<Box<str>, Entry>;

/// The caches of one mesh in this process, by name, and the state that they share.
pub(crate) struct Registry {
    table: RwLock<Table>,
    /// Whether the peer has stopped receiving invalidations for good.
    stopped: AtomicBool,
    /// Whether invalidations arrive through an event loop thread, which a forked child lacks.
    is_networked: bool,
    horizon: Arc<Horizon>,
    complete_horizon: Horizon,
    mailbox: Arc<Mailbox>,
    rpc: Arc<Handlers>,
    /// The rules that select the regions to which changes are forwarded.
    pub(crate) scopes: Scopes,
    pub(crate) tiers: MeshTiers,
    pub(crate) key_traces: KeyTraces,
    pub(crate) key_requests: Arc<KeyRequests>,
    /// Whether the member list may be incomplete.
    pub(crate) discovered: ArcSwap<Discovered>,
    /// The text of the finding `alone`, while this peer has it.
    pub(crate) isolation: ArcSwapOption<String>,
    pub(crate) refusals: Refusals,
    pub(crate) reports: ServiceReports,
    /// `None` if the simulator drives housekeeping.
    housekeeper: Option<Housekeeper>,
    doubts: Mutex<Doubts>,
    timers: Mutex<Timers>,
    /// When the next repeat of any cache is due, in nanoseconds since boot, or `u64::MAX`.
    next_repeat: AtomicU64,
    /// Held while repeats are applied, which any thread does in a standalone mesh.
    repeating: Mutex<()>,
    /// The progress of a warm restart.
    resumption: Resumption,
    /// The clock that the caches use.
    time: TimeSource,
    pub(crate) runtime: Runtime,
    /// Decoding jobs that wait for the simulator to run them.
    #[cfg(feature = "sim")]
    pending_decodes: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl Registry {
    pub(crate) fn new(horizon: Horizon) -> Self {
        let mailbox = Arc::new(Mailbox::new());
        Self {
            table: RwLock::default(),
            stopped: AtomicBool::new(false),
            is_networked: false,
            horizon: Arc::new(horizon),
            complete_horizon: Horizon::unproven(),
            rpc: Arc::new(Handlers::new(Arc::clone(&mailbox))),
            mailbox,
            scopes: Scopes::default(),
            tiers: MeshTiers::default(),
            key_traces: KeyTraces::new(),
            key_requests: Arc::default(),
            discovered: ArcSwap::default(),
            isolation: ArcSwapOption::empty(),
            refusals: Refusals::default(),
            reports: ServiceReports::default(),
            housekeeper: Some(Housekeeper::new()),
            doubts: Mutex::default(),
            timers: Mutex::default(),
            next_repeat: AtomicU64::new(u64::MAX),
            repeating: Mutex::default(),
            resumption: Resumption::default(),
            time: TimeSource::default(),
            runtime: Runtime::tokio(None),
            #[cfg(feature = "sim")]
            pending_decodes: Mutex::default(),
        }
    }

    /// Creates the registry of a peer on a real network.
    pub(crate) fn networked() -> Self {
        Self { is_networked: true, ..Self::new(Horizon::unproven()) }
    }

    /// Replaces the system clock, for a standalone mesh.
    pub(crate) fn with_time(self, time: TimeSource) -> Self {
        Self { time, ..self }
    }

    /// Creates a registry with a simulated clock. It starts no threads, so the caller must drive
    /// housekeeping and decoding.
    #[cfg(feature = "sim")]
    pub(crate) fn simulated(horizon: Horizon, time: TimeSource) -> Self {
        let mut registry = Self::new(horizon);
        registry.housekeeper = None;
        registry.time = time;
        registry
    }

    /// Schedules the decoding of an application value on the decoder thread.
    pub(super) fn schedule_decode(&self, decode: impl FnOnce() + Send + 'static) {
        #[cfg(feature = "sim")]
        if self.housekeeper.is_none() {
            self.pending_decodes
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(Box::new(decode));
            return;
        }
        DECODES.leave(decode);
    }

    /// Returns `true` if the simulator runs this peer, on the caller's own thread.
    pub(crate) const fn is_simulated(&self) -> bool {
        self.housekeeper.is_none()
    }

    /// Runs the pending decoding jobs, in place of the decoder thread.
    #[cfg(feature = "sim")]
    pub(crate) fn decode(&self) {
        let waiting =
            mem::take(&mut *self.pending_decodes.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.into_iter().for_each(|decode| decode());
    }

    pub(crate) fn time(&self) -> TimeSource {
        self.time.clone()
    }

    /// Returns the freshness horizon of this mesh's caches.
    pub(crate) const fn horizon(&self) -> &Arc<Horizon> {
        &self.horizon
    }

    /// Returns the latest horizon that excluded no unreachable peer.
    pub(crate) const fn complete_horizon(&self) -> &Horizon {
        &self.complete_horizon
    }

    pub(crate) const fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    pub(crate) const fn rpc(&self) -> &Arc<Handlers> {
        &self.rpc
    }

    pub(crate) const fn resumption(&self) -> &Resumption {
        &self.resumption
    }

    /// Wakes the housekeeping thread, starting it if necessary.
    pub(super) fn wake_housekeeper(self: &Arc<Self>) {
        if let Some(housekeeper) = &self.housekeeper {
            housekeeper.wake(self);
        }
    }

    /// Restarts background threads that have exited or failed to start. Call this about once a
    /// second.
    pub(crate) fn restart_threads(self: &Arc<Self>) {
        if self.housekeeping_delay() > RESTART_DELAY {
            self.wake_housekeeper();
        }
        ask_again_for_threads();
    }

    /// Returns how long housekeeping is overdue.
    pub(crate) fn housekeeping_delay(&self) -> Duration {
        self.housekeeper.as_ref().map_or(Duration::ZERO, Housekeeper::overdue)
    }

    pub(super) const fn housekeeper(&self) -> Option<&Housekeeper> {
        self.housekeeper.as_ref()
    }

    /// Returns the number of value destructors that have panicked in this process.
    pub(crate) fn drop_panics() -> u64 {
        drops_state().panics
    }

    /// Returns operator warnings about forking and the background threads.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.mailbox.is_here() {
            warnings.push(
                "this is a fork of the process that joined the mesh: it cannot publish, and its \
                 caches receive no invalidations; start the mesh after forking"
                    .to_owned(),
            );
        }
        let delay = self.housekeeping_delay();
        let refused = self.housekeeper.as_ref().is_some_and(Housekeeper::has_spawn_failed);
        if refused || delay >= WARN_DELAY {
            let why = if refused { " because its thread could not be started" } else { "" };
            warnings.push(format!(
                "cache housekeeping is {} s late{why}: the memory of expired and invalidated \
                 entries is not being reclaimed, and dropped writes are not invalidated again",
                delay.as_secs()
            ));
        }
        let drops = drops_state();
        if drops.refused {
            warnings.push(
                "the system has no thread to drop removed values, so their memory is not being \
                 reclaimed; check the process's thread limit"
                    .to_owned(),
            );
        }
        if drops.stranded > 0 {
            warnings.push(format!(
                "{} rejected values wait for a Drop that blocks, and each further one adds to them; \
                 release the lock that it waits for",
                drops.stranded
            ));
        }
        if drops.busy >= WARN_DELAY {
            warnings.push(format!(
                "dropping removed values has taken {} s: a value's Drop blocks, and caches stop \
                 storing values when the backlog is full",
                drops.busy.as_secs()
            ));
        }
        warnings
    }

    /// Counts a refused request. See [`Inspector::refused`](crate::inspect::Inspector::refused).
    pub(crate) fn note_refusal(&self, subject: &str, error: &dyn fmt::Display) {
        // In a fork, the lock may be held forever.
        if self.mailbox.is_here() {
            self.refusals.note(self.runtime.now(), subject, error.to_string());
        }
    }

    /// Runs housekeeping once on every cache, write in doubt and timer. Returns the delay until
    /// the next run, or `None` if there are none.
    pub(crate) fn housekeep(&self) -> Option<Duration> {
        self.repeat_without_loop();
        let doubts = self.resolve_doubts();
        let caches = self.caches().into_iter().map(|(_, cache)| cache.housekeep()).min();
        [doubts, caches, self.wake_timers()].into_iter().flatten().min()
    }

    /// Does all housekeeping that is due, and returns the delay until the next write in doubt.
    ///
    /// The caches' delays are ignored, because they depend on when real threads unpin. Housekeeping
    /// removes entries after a lease expires, so a run that followed them would not replay.
    #[cfg(feature = "sim")]
    pub(crate) fn housekeep_simulated(&self) -> Option<Duration> {
        let doubts = self.resolve_doubts();
        for (_, cache) in self.caches() {
            while cache.housekeep().is_zero() {}
        }
        doubts
    }

    /// Returns this process's cache for a shared namespace, if it has one.
    pub(crate) fn cache_named(&self, name: &str) -> Option<Arc<dyn AnyCache>> {
        self.read().get(name).filter(|entry| !entry.namespace.is_local)?.cache()
    }

    /// Like [`cache_named`](Self::cache_named), but also finds a local cache.
    pub(crate) fn any_cache(&self, name: &str) -> Option<Arc<dyn AnyCache>> {
        self.read().get(name)?.cache()
    }

    /// Invalidates the entries that unrecoverable records may have affected.
    ///
    /// `missed_records` is `false` only for the flush after joining, when this peer knows the
    /// positions of the other peers.
    pub(crate) fn flush(&self, touched: &Touched, missed_records: bool) {
        // The flush may affect namespaces whose caches have not been created yet.
        let uncached =
            touched.within().filter(|(name, _)| self.cache_named(name.as_str()).is_none());
        uncached.for_each(|(name, _)| self.resumption.mark_missed(name.as_str()));
        if !touched.everywhere().is_empty() {
            self.resumption.mark_flushed(self.time.now().as_nanos());
        }
        let caches = self.caches();
        let affected = caches.iter().filter_map(|(name, cache)| {
            let named = touched.within().find(|(touched, _)| *touched == name);
            let shards = named.map_or(ShardSet::NONE, |(_, shards)| *shards);
            let shards = shards.union(touched.everywhere());
            (!cache.is_local() && !shards.is_empty()).then_some((&**cache, shards))
        });
        together(affected.clone().map(|(cache, _)| cache), || {
            for (cache, shards) in affected {
                // Other peers may have the records that are missing here, or receive them later.
                if missed_records {
                    cache.mark_missed_records();
                }
                // By default, the values that a process loads as it starts stay.
                let is_repeated = missed_records || cache.repeats().is_some_and(Repeats::is_strict);
                if !is_repeated || StalenessBug::FlushesUnrepeated.is_injected() {
                    cache.repeat(false, Invalidation::Shards(&shards));
                } else {
                    cache.apply(Invalidation::Shards(&shards));
                }
                // A revocation affects all shards. If one was among the lost records, it will not
                // be repeated.
                if shards.is_all() {
                    cache.end_leases();
                }
            }
        });
    }

    /// Empties the shared caches of a peer that may be missing invalidations. Unlike a
    /// [flush](Self::flush), this stands for no known record, so it keeps leases and is not
    /// repeated.
    ///
    /// With `awaits_restore`, it also spares the snapshots that a warm restart has yet to read.
    pub(crate) fn clear_shared(&self, awaits_restore: bool) {
        let caches = self.caches();
        let shared = caches.iter().map(|(_, cache)| &**cache).filter(|cache| !cache.is_local());
        if awaits_restore {
            return shared.for_each(AnyCache::remove_each);
        }
        together(shared.clone(), || shared.for_each(|it| it.repeat(false, Invalidation::ALL)));
    }

    /// Empties the shared caches and keeps them empty, because no more invalidations will arrive.
    ///
    /// The read path needs no check. A load or write that took its ticket before the flush is
    /// rejected by the fence, and one that takes it later sees [`is_stopped`](Self::is_stopped).
    pub(crate) fn stop(&self) {
        // Relaxed: the fence counter publishes the flag to the existing caches, and the table's
        // lock publishes it to caches that are created later.
        if self.stopped.swap(true, Relaxed) {
            return;
        }
        let shared = self.caches().into_iter().filter(|(_, cache)| !cache.is_local());
        shared.for_each(|(_, cache)| cache.apply(Invalidation::ALL));
    }

    /// Returns `true` once the peer has left the mesh or its event loop has failed.
    #[inline]
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Relaxed)
    }

    /// Returns the statistics of every cache, ordered by name.
    pub(crate) fn stats(&self) -> Vec<(String, CacheStats)> {
        let caches = self.caches().into_iter();
        caches.map(|(name, cache)| (name.to_string(), cache.stats())).collect()
    }

    /// Returns the custom metrics of every cache that has any.
    pub(crate) fn custom_metrics(&self) -> Vec<(String, Vec<Figure>)> {
        let caches = self.caches().into_iter();
        let metrics = caches.map(|(name, cache)| (name.to_string(), cache.custom_metrics()));
        metrics.filter(|(_, figures)| !figures.is_empty()).collect()
    }

    /// Resolves a namespace name, whether or not this process has a cache for it.
    pub(super) fn namespace(&self, name: &str) -> Result<NamespaceRef, NamespaceError> {
        if let Some(entry) = self.read().get(name).filter(|entry| !entry.namespace.is_local) {
            return Ok(entry.namespace.clone());
        }
        NamespaceRef::new(name, false, false)
    }

    /// Returns the cache for `namespace`, or creates it with `make`. The settings in `namespace`
    /// take effect only if the cache is created.
    ///
    /// Fails if there are already [`NAMESPACES_MAX`] caches, if allocation fails, or if the
    /// existing cache has a different value type or `local` setting.
    pub(super) fn cache<C: AnyCache>(
        &self,
        namespace: NamespaceRef,
        value_type: &'static str,
        make: impl FnOnce(NamespaceRef) -> Result<C, NoMemory>,
    ) -> Result<Arc<C>, CacheError> {
        let name = namespace.name.clone();
        let existing = self.read().get(name.as_str()).and_then(Entry::cache);
        if let Some(existing) = existing
            && existing.add_handle()
        {
            return downcast(existing, &namespace, value_type);
        }
        // Create the cache outside the lock: this is slow, and a failure drops its parts.
        let created = Arc::new(make(namespace.clone())?);
        if self.is_networked && !namespace.is_local {
            InheritedCaches::add(&created);
        }
        let erased: Arc<dyn AnyCache> = Arc::<C>::clone(&created);
        let mut table = self.write();
        match table.get(name.as_str()).and_then(Entry::cache) {
            Some(existing) if existing.add_handle() => {
                drop(table);
                downcast(existing, &namespace, value_type) // another thread won the race
            }
            other => {
                if table.len() >= NAMESPACES_MAX && !table.contains_key(name.as_str()) {
                    drop(table);
                    let error = NamespaceError::TooMany { max: NAMESPACES_MAX };
                    self.note_refusal("attempts to open a cache", &error);
                    return Err(error.into());
                }
                let entry = Entry { namespace, cache: Arc::downgrade(&erased) };
                let replaced = table.insert(name.as_str().into(), entry);
                drop(table);
                if replaced.is_some() {
                    // The new cache has missed the records that its predecessor received.
                    self.resumption.mark_missed(name.as_str());
                }
                // The old cache has no handles, but this temporary reference may be its last, so
                // drop it outside the lock.
                drop(other);
                Ok(created)
            }
        }
    }

    /// Unregisters a dropped cache, unless another one has already replaced it.
    pub(super) fn unregister(&self, name: &Namespace) {
        let mut table = self.write();
        if table.get(name.as_str()).is_some_and(|entry| entry.cache.strong_count() == 0) {
            table.remove(name.as_str());
            drop(table);
            self.resumption.mark_missed(name.as_str());
        }
    }

    pub(crate) fn caches(&self) -> Vec<(Namespace, Arc<dyn AnyCache>)> {
        let table = self.read();
        let live_cache = |entry: &Entry| Some((entry.namespace.name.clone(), entry.cache()?));
        table.values().filter_map(live_cache).collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let caches: Vec<_> = self.caches().into_iter().map(|(name, _)| name).collect();
        f.debug_struct("Registry").field("caches", &caches).finish_non_exhaustive()
    }
}

/// Downcasts a cache whose handle count was just incremented. Releases the handle and fails if the
/// value type or the `local` setting differs.
fn downcast<C: AnyCache>(
    existing: Arc<dyn AnyCache>,
    namespace_ref: &NamespaceRef,
    expected_type: &'static str,
) -> Result<Arc<C>, CacheError> {
    let namespace = || namespace_ref.name.as_str().to_owned();
    let is_local = existing.is_local();
    if is_local != namespace_ref.is_local {
        existing.drop_handle();
        return Err(CacheError::Local { namespace: namespace(), is_local });
    }
    let any: Arc<dyn Any + Send + Sync> = Arc::<dyn AnyCache>::clone(&existing);
    any.downcast().map_err(|_| {
        existing.drop_handle();
        CacheError::TypeMismatch {
            namespace: namespace(),
            held: existing.value_type(),
            wanted: expected_type,
        }
    })
}
