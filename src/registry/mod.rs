//! The registry of a mesh's namespaces and caches in this process.
//!
//! It resolves a namespace name, from the application or from a peer's record, to the [`Space`] to
//! publish under and to the type-erased cache, if any, that invalidations apply to.
//!
//! Only caches occupy a slot. They are held weakly, so the slot is freed with the last handle.
//! In-flight records carry their namespace's name and need no state here.
//!
//! One read-write lock protects the registry, and is write-locked only to create or drop a cache.
//! No application code runs under it. No cache is dropped under it, because dropping a cache takes
//! the lock.

mod any_cache;
mod discovery;
mod housekeeper;
mod namespace;
mod resumption;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
#[cfg(feature = "sim")]
use std::mem;
#[cfg(feature = "sim")]
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use weft_cache::sync::{DECODES, ask_again_for_threads, drops_state};
use weft_cache::{CacheStats, Horizon, NoMemory, TimeSource};
use weft_proto::id::Namespace;
use weft_proto::shards::{ShardSet, Touched};

pub(crate) use self::any_cache::{AnyCache, Changing, Invalidation, OwnChange};
use self::discovery::Discovered;
pub(crate) use self::discovery::Discovery;
use self::housekeeper::Housekeeper;
pub(crate) use self::namespace::Space;
pub(crate) use self::resumption::{Resumption, State};
use crate::mailbox::TokenRequests;
use crate::rpc::Handlers;
use crate::types::{CacheError, Figure, NAMESPACES_MAX, NamespaceError, Scopes};

/// A thread that is later than this may be gone.
const LATE_MIN: Duration = Duration::from_secs(1);
/// And with this an operator should know: nothing that the threads do takes so long by itself.
const LATE_WARNED: Duration = Duration::from_secs(10);

/// A cache, and how its namespace is published.
struct Row {
    space: Space,
    cache: Weak<dyn AnyCache>,
}

impl Row {
    /// To be dropped outside the lock: it may have become the last.
    fn cache(&self) -> Option<Arc<dyn AnyCache>> {
        self.cache.upgrade()
    }
}

/// In the order of names, which is the same in each run.
type Table = BTreeMap<Box<str>, Row>;

/// The caches of one mesh in this process by their names, and what all of them share.
pub(crate) struct Registry {
    table: RwLock<Table>,
    /// Whether the peer has stopped receiving invalidations for good.
    stopped: AtomicBool,
    horizon: Arc<Horizon>,
    token_requests: Arc<TokenRequests>,
    rpc: Arc<Handlers>,
    /// To which other regions changes go.
    pub(crate) scopes: Scopes,
    /// Whether the member list may be incomplete.
    pub(crate) discovered: ArcSwap<Discovered>,
    /// The current warnings of this peer's gateway, if it runs one.
    pub(crate) gateway_warnings: ArcSwap<Vec<String>>,
    /// None where somebody else keeps the caches' house.
    housekeeper: Option<Housekeeper>,
    /// What is known of an earlier process.
    resumption: Resumption,
    /// What the caches take for time.
    time: TimeSource,
    /// Values to be read, where somebody else decides when.
    #[cfg(feature = "sim")]
    undecoded: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl Registry {
    pub(crate) fn new(horizon: Horizon) -> Self {
        let token_requests = Arc::new(TokenRequests::new());
        Self {
            table: RwLock::default(),
            stopped: AtomicBool::new(false),
            horizon: Arc::new(horizon),
            rpc: Arc::new(Handlers::new(Arc::clone(&token_requests))),
            token_requests,
            scopes: Scopes::default(),
            discovered: ArcSwap::default(),
            gateway_warnings: ArcSwap::default(),
            housekeeper: Some(Housekeeper::new()),
            resumption: Resumption::default(),
            time: TimeSource::default(),
            #[cfg(feature = "sim")]
            undecoded: Mutex::default(),
        }
    }

    /// For caches of a mesh of one, in another time than the system's.
    pub(crate) fn with_time(self, time: TimeSource) -> Self {
        Self { time, ..self }
    }

    /// For caches in another time than the system's: whoever drives that also keeps their house,
    /// and no thread is started.
    #[cfg(feature = "sim")]
    pub(crate) fn driven(horizon: Horizon, time: TimeSource) -> Self {
        let mut registry = Self::new(horizon);
        registry.housekeeper = None;
        registry.time = time;
        registry
    }

    /// Has a value of the application read from bytes, by the thread for that.
    pub(super) fn decode_soon(&self, decode: impl FnOnce() + Send + 'static) {
        #[cfg(feature = "sim")]
        if self.housekeeper.is_none() {
            self.undecoded.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(decode));
            return;
        }
        DECODES.leave(decode);
    }

    /// As that thread does.
    #[cfg(feature = "sim")]
    pub(crate) fn decode(&self) {
        let waiting =
            mem::take(&mut *self.undecoded.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.into_iter().for_each(|decode| decode());
    }

    /// What the caches take for time.
    pub(crate) fn time(&self) -> TimeSource {
        self.time.clone()
    }

    /// How fresh the caches of this mesh provably are.
    pub(crate) const fn horizon(&self) -> &Arc<Horizon> {
        &self.horizon
    }

    /// Where tokens are asked for.
    pub(crate) const fn token_requests(&self) -> &Arc<TokenRequests> {
        &self.token_requests
    }

    pub(crate) const fn rpc(&self) -> &Arc<Handlers> {
        &self.rpc
    }

    /// What the caches know of an earlier process.
    pub(crate) const fn resumption(&self) -> &Resumption {
        &self.resumption
    }

    /// There is something to do in the caches' house. Starts the thread that keeps it, if there is none.
    pub(super) fn wake_housekeeper(self: &Arc<Self>) {
        if let Some(housekeeper) = &self.housekeeper {
            housekeeper.wake(self);
        }
    }

    /// To be called every second or so: starts the threads that work for the caches anew if they are
    /// gone, or were refused.
    pub(crate) fn look_after_threads(self: &Arc<Self>) {
        if self.housekeeping_late() > LATE_MIN {
            self.wake_housekeeper();
        }
        ask_again_for_threads();
    }

    /// For how long the caches' house should have been kept, and was not.
    pub(crate) fn housekeeping_late(&self) -> Duration {
        self.housekeeper.as_ref().map_or(Duration::ZERO, Housekeeper::late)
    }

    pub(super) const fn housekeeper(&self) -> Option<&Housekeeper> {
        self.housekeeper.as_ref()
    }

    /// Values of this process that panicked as they were dropped.
    pub(crate) fn drop_panics() -> u64 {
        drops_state().panics
    }

    /// What an operator should know of the threads that work for the caches.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::clone(&self.gateway_warnings.load());
        if !self.token_requests.is_here() {
            warnings.push(
                "this is a fork of the process that joined the mesh: it cannot publish, and its \
                 caches receive no invalidations; start the mesh after forking"
                    .to_owned(),
            );
        }
        let late = self.housekeeping_late();
        let refused = self.housekeeper.as_ref().is_some_and(Housekeeper::is_refused);
        if refused || late >= LATE_WARNED {
            let why = if refused { " because its thread could not be started" } else { "" };
            warnings.push(format!(
                "cache housekeeping is {} s late{why}: the memory of expired and invalidated \
                 entries is not being reclaimed",
                late.as_secs()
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
        if drops.busy >= LATE_WARNED {
            warnings.push(format!(
                "dropping removed values has taken {} s: a value's Drop blocks, and caches stop \
                 storing values when the backlog is full",
                drops.busy.as_secs()
            ));
        }
        warnings
    }

    /// One round through the caches. Returns when to come again, if there is one.
    pub(crate) fn housekeep(&self) -> Option<Duration> {
        self.caches().into_iter().map(|(_, cache)| cache.housekeep()).min()
    }

    /// The cache of a namespace that peers share, if this process has one.
    pub(crate) fn cache_named(&self, name: &str) -> Option<Arc<dyn AnyCache>> {
        self.read().get(name).filter(|row| !row.space.is_local)?.cache()
    }

    /// Drops from the caches what records that can't be had any more touched.
    ///
    /// `misses` unless this peer has joined, and knows how far the others were.
    pub(crate) fn flush(&self, touched: &Touched, misses: bool) {
        // Some of it may be of a namespace that is yet to have a cache.
        let unheard =
            touched.within().filter(|(name, _)| self.cache_named(name.as_str()).is_none());
        unheard.for_each(|(name, _)| self.resumption.unheard_of(name.as_str()));
        if !touched.everywhere().is_empty() {
            self.resumption.flushed(self.time.now().as_nanos());
        }
        for (name, cache) in self.caches() {
            if cache.is_local() {
                continue;
            }
            let named = touched.within().find(|(touched, _)| **touched == name);
            let shards = named.map_or(ShardSet::NONE, |(_, shards)| *shards);
            let shards = shards.union(touched.everywhere());
            if !shards.is_empty() {
                // Others may have the records that are missing here, or hear of them later.
                if misses {
                    cache.drops_alone();
                }
                cache.apply(Invalidation::Shards(&shards));
            }
            // The end of a lease touches all shards. If that is what was missed, nobody will tell again.
            if shards.is_all() {
                cache.end_leases();
            }
        }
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
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Relaxed)
    }

    /// What every cache holds and has done, in the order of names.
    pub(crate) fn stats(&self) -> Vec<(String, CacheStats)> {
        let caches = self.caches().into_iter();
        caches.map(|(name, cache)| (name.to_string(), cache.stats())).collect()
    }

    /// What whoever builds on a cache has to show, where there is something.
    pub(crate) fn figures(&self) -> Vec<(String, Vec<Figure>)> {
        let caches = self.caches().into_iter();
        let figures = caches.map(|(name, cache)| (name.to_string(), cache.figures()));
        figures.filter(|(_, figures)| !figures.is_empty()).collect()
    }

    /// Any namespace, whether this process has a cache of it or not.
    ///
    /// # Errors
    /// When the name is not valid.
    pub(super) fn space(&self, name: &str) -> Result<Space, NamespaceError> {
        if let Some(row) = self.read().get(name).filter(|row| !row.space.is_local) {
            return Ok(row.space.clone());
        }
        Space::new(name, false, false)
    }

    /// The cache of a namespace; made by `make` if there is none, and then `space` holds for its
    /// records.
    ///
    /// # Errors
    /// When there are [`NAMESPACES_MAX`] caches already, there is no memory for one more, or the one that
    /// is there is of another type, or shared where this one is to be local, or the other way round.
    pub(super) fn cache<C: AnyCache>(
        &self,
        space: Space,
        value_type: &'static str,
        make: impl FnOnce(Space) -> Result<C, NoMemory>,
    ) -> Result<Arc<C>, CacheError> {
        let name = space.name.clone();
        let held = self.read().get(name.as_str()).and_then(Row::cache);
        if let Some(held) = held
            && held.add_handle()
        {
            return typed(held, &space, value_type);
        }
        // Outside the lock: it takes its time, and should it fail, what it was made of is dropped.
        let made = Arc::new(make(space.clone())?);
        let erased: Arc<dyn AnyCache> = Arc::<C>::clone(&made);
        let mut table = self.write();
        match table.get(name.as_str()).and_then(Row::cache) {
            Some(held) if held.add_handle() => {
                drop(table);
                typed(held, &space, value_type) // somebody was quicker
            }
            other => {
                if table.len() >= NAMESPACES_MAX && !table.contains_key(name.as_str()) {
                    drop(table);
                    return Err(NamespaceError::TooMany { max: NAMESPACES_MAX }.into());
                }
                let row = Row { space, cache: Arc::downgrade(&erased) };
                let replaced = table.insert(name.as_str().into(), row);
                drop(table);
                if replaced.is_some() {
                    // What it was told, this one was not.
                    self.resumption.unheard_of(name.as_str());
                }
                // Without a handle it was as good as gone, and whoever shares it for a moment drops
                // it: perhaps this here.
                drop(other);
                Ok(made)
            }
        }
    }

    /// Called by a cache that is dropped. Another may have taken its place already; it stays.
    pub(super) fn forget(&self, name: &Namespace) {
        let mut table = self.write();
        if table.get(name.as_str()).is_some_and(|row| row.cache.strong_count() == 0) {
            table.remove(name.as_str());
            drop(table);
            self.resumption.unheard_of(name.as_str());
        }
    }

    fn caches(&self) -> Vec<(Namespace, Arc<dyn AnyCache>)> {
        let table = self.read();
        let held = |row: &Row| Some((row.space.name.clone(), row.cache()?));
        table.values().filter_map(held).collect()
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

/// A cache whose handle was counted, if its values are of the type that is wanted, and the same peers
/// have to do with it.
fn typed<C: AnyCache>(
    held: Arc<dyn AnyCache>,
    space: &Space,
    wanted: &'static str,
) -> Result<Arc<C>, CacheError> {
    let namespace = || space.name.as_str().to_owned();
    let is_local = held.is_local();
    if is_local != space.is_local {
        held.drop_handle();
        return Err(CacheError::Local { namespace: namespace(), is_local });
    }
    let any: Arc<dyn Any + Send + Sync> = Arc::<dyn AnyCache>::clone(&held);
    any.downcast().map_err(|_| {
        held.drop_handle();
        CacheError::TypeMismatch { namespace: namespace(), held: held.value_type(), wanted }
    })
}
