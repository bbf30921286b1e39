//! Single-flight loading: concurrent misses of one key share one load and its result.
//!
//! A load is a shared future that its waiters poll. It continues if the caller that started it is
//! cancelled, and is dropped with its last waiter. Nothing is spawned, so no runtime is needed. A
//! loader that borrows runs within its caller instead, and only its result is shared.
//!
//! The load stores its value once, fenced by the time it began. A caller does not join a load that
//! began before an invalidation of the key, is older than the staleness bound allows, or is
//! overdue. It starts a new load, and the old one continues for its existing waiters.
//!
//! Invariant: a load is in the table only while a caller holds it, so the table is bounded by the
//! number of callers. Loaders, values and errors are neither called nor dropped under its locks.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::hash_table::{HashTable, OccupiedEntry};
use weft_proto::id::KeyHash;

mod caller;
mod deadlock;
mod handover;
mod hedging;
mod lead;
mod observer;
mod onset;
mod share;
mod shared_future;

#[doc(hidden)]
pub use self::caller::{Caller, Outcome};
use self::deadlock::LoadId;
pub use self::deadlock::{Recursive, Wait};
use self::handover::Handover;
#[doc(hidden)]
pub use self::hedging::HEDGE_AFTER;
use self::hedging::Hedging;
use self::lead::Lead;
pub use self::observer::Observer;
use self::observer::Observers;
#[doc(hidden)]
pub use self::onset::Onset;
pub use self::share::Share;
use self::share::WeakShare;
#[doc(hidden)]
pub use self::share::{Arrival, Usable};
use crate::sync::{Mutex, MutexGuard, PoisonError, thread_local};
use crate::{Held, Store, Ticket};

/// Number of shards in the table of in-flight loads. Contention is low, because a miss locks a
/// shard twice, briefly, and its load takes far longer.
const SHARDS: usize = 16;

/// The result of a load. Its [`Flight`] records the error's type.
type LoadResult<V> = Result<Output<V>, LoadError>;

/// A loaded value. Waiters share it through [`Held`], so none runs its destructor by accident.
struct Output<V: Send + Sync + 'static> {
    value: Held<V>,
    validity: Validity,
}

/// The conditions under which a waiter may use a loaded value.
#[derive(Clone, Copy)]
struct Validity {
    is_overtaken: bool,
    is_fenced: bool,
    is_private: bool,
    /// The value reflects the invalidations before every arrival with a lower ID.
    as_of: LoadId,
}

#[derive(Clone)]
enum LoadError {
    Loader(Arc<dyn Any + Send + Sync>),
    Panicked,
    /// The loader borrowed from a caller that was cancelled. A [`Caller`] restarts such a load.
    Abandoned,
}

impl LoadError {
    fn typed<E: Send + Sync + 'static>(self) -> LoadFailure<E> {
        let Self::Loader(error) = self else { return LoadFailure::Panicked };
        LoadFailure::Loader(error.downcast().expect("invariant: the flight has the error type"))
    }
}

/// A sign that the loads of a key are not finishing.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Stall {
    /// A caller needs another load, because the previous one is overdue.
    Overdue,
    /// Two loads in a row have ended with the cancellation of their callers.
    Abandoned,
}

/// A limit of hedges, for the simulator's injected bugs.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum HedgeLimit {
    /// Loads that are as slow as earlier ones are not hedged.
    SlowLoads,
    /// A cache hedges one load at a time.
    Budget,
}

/// Whether a load may have read uncommitted data, which must be neither stored nor shared.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privacy {
    /// Its value is for every caller.
    Shared,
    /// It began during the guard of a tag, when this many such guards had failed. Its value is shared,
    /// unless it has no tags and another guard fails before the load ends.
    Watched(u32),
    /// Like `Watched`, but its value is also private if it has the tag of an open guard.
    IfTagged(u32),
    /// Its value is only for its own caller.
    Private,
}

/// The reason a load produced no value.
#[derive(Debug)]
pub enum LoadFailure<E> {
    /// The loader failed. All waiters share its error.
    Loader(Arc<E>),
    /// The loader panicked.
    Panicked,
    /// Waiting would deadlock: the caller is itself a load that this load is waiting for.
    Recursive,
}

impl<E> From<Recursive> for LoadFailure<E> {
    fn from(Recursive: Recursive) -> Self {
        Self::Recursive
    }
}

/// An in-flight load that callers can join.
struct Flight<V: Send + Sync + 'static> {
    hash: KeyHash,
    key: Arc<[u8]>,
    /// Callers with a different error type could not receive the error, so they run a separate
    /// load.
    error_type: TypeId,
    load: WeakShare<V>,
    terms: Terms<V>,
    observers: Observers,
}

/// How callers wait for a load. See `caller`.
struct Terms<V: Send + Sync + 'static> {
    /// The age at which the load is overdue.
    overdue_after: Duration,
    /// An overdue load of the key that waiters keep running, and up to what age.
    elder: Option<(WeakShare<V>, Duration)>,
    /// Created by the first caller that joins.
    handover: Option<Handover>,
    /// Whether the load ends if its caller is cancelled.
    is_borrowed: bool,
    privacy: Privacy,
    /// Whether its loader can attach tags.
    can_attach: bool,
    /// The number of overdue loads of the key that it follows.
    hedges: u32,
    /// The number of loads that were abandoned while its caller waited for them.
    abandoned: u32,
    onset: Option<Onset>,
}

impl<V: Send + Sync + 'static> Terms<V> {
    fn new(overdue_after: Duration) -> Self {
        Self {
            overdue_after,
            elder: None,
            handover: None,
            is_borrowed: false,
            privacy: Privacy::Shared,
            can_attach: true,
            hedges: 0,
            abandoned: 0,
            onset: None,
        }
    }

    fn is_queued(&self) -> bool {
        self.onset.as_ref().is_some_and(Onset::is_queued)
    }
}

impl<V: Send + Sync + 'static> Flight<V> {
    fn is_current(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        self.terms.is_queued() || store.is_current(hash, key, self.load.start.ticket)
    }

    fn is_overdue(&self, store: &Store<V>) -> bool {
        store.uptime().saturating_sub(self.load.start.at) >= self.terms.overdue_after
    }

    fn is_joinable(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        self.is_current(store, hash, key) && !self.is_overdue(store)
    }
}

/// Holds at most one load for each key and error type. Keys that collide only slow down their own
/// loads, by one comparison for each that is in flight.
struct FlightShard<V: Send + Sync + 'static> {
    loads: HashTable<Flight<V>>,
}

impl<V: Send + Sync + 'static> FlightShard<V> {
    fn by_id(&mut self, hash: KeyHash, id: LoadId) -> Option<OccupiedEntry<'_, Flight<V>>> {
        self.loads.find_entry(hash.0, |flight| flight.load.start.id == id).ok()
    }

    /// Returns the load of `key` that `is_wanted` accepts.
    #[inline]
    fn find(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        is_wanted: impl Fn(&Flight<V>) -> bool,
    ) -> Option<&mut Flight<V>> {
        if self.loads.is_empty() {
            return None;
        }
        self.loads.find_mut(hash.0, |flight| *flight.key == *key && is_wanted(flight))
    }

    /// Returns the load of `key` whose error type is `E`.
    fn get<E: 'static>(&mut self, hash: KeyHash, key: &[u8]) -> Option<&mut Flight<V>> {
        self.find(hash, key, |flight| flight.error_type == TypeId::of::<E>())
    }
}

/// The in-flight loads of one namespace.
pub struct Flights<V: Send + Sync + 'static> {
    shards: [Mutex<FlightShard<V>>; SHARDS],
    hedging: Hedging,
}

/// A cache that supports single-flight loading. Each load keeps the cache alive while it runs.
pub trait Loads: Send + Sync + 'static {
    /// The type of the cached values.
    type Value: Clone + Send + Sync + 'static;
    /// Per-entry options that a loader can return with its value.
    type Options: Default + Send + 'static;

    /// Returns the store that receives loaded values.
    fn store(&self) -> &Store<Self::Value>;
    /// Returns the table of in-flight loads.
    fn flights(&self) -> &Flights<Self::Value>;
    /// Stores a copy of a loaded value, unless it was invalidated after `began` or too many values
    /// are waiting to be dropped.
    ///
    /// Returns `true` if callers that joined the load may use the value only if it was stored. That
    /// is the case if it has tags, which they could not check, or is older than the load.
    fn fill(
        &self,
        ticket: Ticket,
        hash: KeyHash,
        key: &[u8],
        value: &Self::Value,
        options: Self::Options,
    ) -> bool;

    /// Returns `true` if a value was read after its load began, and only an invalidation in this
    /// store can outdate it. That excludes copies from other stores, and values with a lease.
    #[doc(hidden)]
    fn is_fenced(_options: &Self::Options) -> bool {
        false
    }

    /// Returns when a copy was requested from another store, which can be after its load began.
    #[doc(hidden)]
    fn requested_at(_options: &Self::Options) -> Option<Arrival> {
        None
    }

    /// Called as a [`Caller`] starts a load. Others still wait for a private one, which spares a
    /// source that stalls or fails.
    #[doc(hidden)]
    fn privacy(&self, _hash: KeyHash, _key: &[u8]) -> Privacy {
        Privacy::Shared
    }

    /// Called as a load returns. Returns `true` if its value must be neither stored nor shared.
    #[doc(hidden)]
    fn is_private(&self, _: (KeyHash, &[u8]), _options: &Self::Options, _: Privacy) -> bool {
        false
    }

    /// Returns `true` if a test has broken the limit of hedges that is named.
    #[doc(hidden)]
    fn lacks(_limit: HedgeLimit) -> bool {
        false
    }

    /// Returns a timer. Without one, only new callers replace an overdue load.
    #[doc(hidden)]
    fn sleep(&self, _duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::pending())
    }

    /// Called once for each caller that a stall affects.
    #[doc(hidden)]
    fn report(&self, _stall: Stall) {}
}

/// Loads a key after a miss, or joins a load of the key that is already in flight.
///
/// # Errors
/// Returns [`LoadFailure`] if the loader fails or panics, or if waiting would deadlock.
pub async fn load<C, F, L, B, E>(
    cache: &Arc<C>,
    hash: KeyHash,
    key: &[u8],
    loader: F,
) -> Result<C::Value, LoadFailure<E>>
where
    C: Loads,
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<B, E>> + Send + 'static,
    B: Into<Brought<C::Value, C::Options>>,
    E: Send + Sync + 'static,
{
    let outcome = Caller::new(cache, hash, key, None).load(loader).await;
    outcome.expect("invariant: the load has no timeout")
}

/// A loader's output: a value and its entry options.
#[derive(Clone, Copy, Debug)]
pub struct Brought<V, O> {
    /// The value.
    pub value: V,
    /// Options for storing the value.
    pub options: O,
}

impl<V, O: Default> From<V> for Brought<V, O> {
    fn from(value: V) -> Self {
        Self { value, options: O::default() }
    }
}

thread_local! {
    /// The cache and key of each unshared load that this thread is polling, innermost last. Used
    /// only in a forked child.
    static ALONE: RefCell<Vec<(usize, KeyHash)>> = const { RefCell::new(Vec::new()) };
}

/// Runs a loader without sharing it, for use in a forked child.
///
/// After a fork, inherited loads never finish and the tables may stay locked. Deadlock detection is
/// limited to a load that requests its own key.
pub async fn alone<V, F, L, E>(load_key: (usize, KeyHash), loader: F) -> Result<V, LoadFailure<E>>
where
    F: FnOnce() -> L,
    L: Future<Output = Result<V, E>>,
{
    if ALONE.with(|polled| polled.borrow().contains(&load_key)) {
        return Err(LoadFailure::Recursive);
    }
    let (id, mut load) = (LoadId::new(), pin!(async { loader().await }));
    let loaded = std::future::poll_fn(|context| {
        ALONE.with(|polled| polled.borrow_mut().push(load_key));
        // `poll` catches the loader's panics, so the pop below always runs.
        let polled = id.poll(load.as_mut(), context);
        ALONE.with(|polled| polled.borrow_mut().pop());
        polled
    });
    loaded.await.ok_or(LoadFailure::Panicked)?.map_err(|error| LoadFailure::Loader(Arc::new(error)))
}

/// Joins the key's in-flight load if its result is fresh enough for a new caller, and otherwise
/// starts a new load. That one is never overdue, so `loader` must limit its own time.
pub fn join<C, F, L, B, E>(
    cache: &Arc<C>,
    hash: KeyHash,
    key: &[u8],
    loader: F,
) -> Share<C::Value, E>
where
    C: Loads,
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<B, E>> + Send + 'static,
    B: Into<Brought<C::Value, C::Options>>,
    E: Send + Sync + 'static,
{
    join_with_onset(cache, (hash, key), None, loader)
}

/// Like [`join`], for a loader that may wait before it reads its source.
#[doc(hidden)]
pub fn join_with_onset<C, F, L, B, E>(
    cache: &Arc<C>,
    (hash, key): (KeyHash, &[u8]),
    onset: Option<Onset>,
    loader: F,
) -> Share<C::Value, E>
where
    C: Loads,
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<B, E>> + Send + 'static,
    B: Into<Brought<C::Value, C::Options>>,
    E: Send + Sync + 'static,
{
    let mut table = cache.flights().shard(hash);
    if let Some(flight) = table.get::<E>(hash, key)
        && flight.is_joinable(cache.store(), hash, key)
        && let Some(share) = flight.load.upgrade()
    {
        return share;
    }
    let terms = Terms { onset, ..Terms::new(Duration::MAX) };
    let (lead, share) = Lead::enter(cache, table, (hash, key), terms);
    lead.share(loader);
    share
}

impl<V: Send + Sync + 'static> Default for Flights<V> {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::new(FlightShard { loads: HashTable::new() })),
            hedging: Hedging::default(),
        }
    }
}

impl<V: Send + Sync + 'static> Flights<V> {
    /// Locks the shard of a hash. Its table uses the lowest and highest bits, so this uses others.
    fn shard(&self, hash: KeyHash) -> MutexGuard<'_, FlightShard<V>> {
        // The remainder is below `SHARDS`, so the cast is lossless.
        let shard = &self.shards[((hash.0 >> u32::BITS) % SHARDS as u64) as usize];
        shard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `true` if the key has an in-flight load with error type `E` that a new caller could
    /// join.
    pub fn is_loading<E: 'static>(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        // In a forked child, inherited loads never finish and the lock may be held forever.
        if !store.is_here() {
            return false;
        }
        let mut table = self.shard(hash);
        table.get::<E>(hash, key).is_some_and(|flight| flight.is_joinable(store, hash, key))
    }

    /// Like [`is_loading`](Self::is_loading), but for any error type or age.
    pub fn has_any(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        store.is_here()
            && self.shard(hash).find(hash, key, |it| it.is_current(store, hash, key)).is_some()
    }

    /// Makes the key's load overdue if it is older than `max_age`, or if any tag was invalidated
    /// since it began. A caller that then joins a fenced load can use its value.
    #[doc(hidden)]
    pub fn close_if_doubtful<E: 'static>(
        &self,
        store: &Store<V>,
        (hash, key): (KeyHash, &[u8]),
        max_age: Duration,
    ) {
        let mut table = self.shard(hash);
        if let Some(Flight { load: WeakShare { start, .. }, terms, .. }) = table.get::<E>(hash, key)
            && !terms.is_queued()
            && (start.ticket.seq < store.latest_tag()
                || store.uptime().saturating_sub(start.at) > max_age)
        {
            terms.overdue_after = Duration::ZERO;
        }
    }

    /// Returns the number of in-flight loads.
    pub fn count(&self) -> usize {
        self.shards
            .iter()
            .map(|it| it.lock().unwrap_or_else(PoisonError::into_inner).loads.len())
            .sum()
    }
}

#[cfg(not(feature = "interleaved"))]
#[cfg(test)]
mod tests;
