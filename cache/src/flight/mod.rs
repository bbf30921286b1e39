//! Single-flight loading: concurrent misses of one key share one load and its result.
//!
//! A load is a shared future that its waiters poll. It continues if the caller that started it is
//! cancelled, and is dropped with its last waiter. Nothing is spawned, so no runtime is needed.
//!
//! The load stores its value once, fenced by the time it began. A caller does not join a load that
//! began before an invalidation of the key, or that is older than the staleness bound allows. It
//! starts a new load, and the old one continues for its existing waiters.
//!
//! Invariant: a load is in the table only while a caller holds it, so the table is bounded by the
//! number of callers. Loaders, values and errors are neither called nor dropped under its locks.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;

use weft_proto::id::KeyHash;

mod deadlock;
mod observer;
mod shared_future;

use self::deadlock::LoadId;
pub use self::deadlock::{Recursive, Wait};
pub use self::observer::Observer;
use self::observer::Observers;
use self::shared_future::{SharedFuture, WeakSharedFuture};
use crate::sync::{Mutex, MutexGuard, PoisonError, quietly, thread_local};
use crate::{Held, Store, Ticket};

/// Number of shards in the table of in-flight loads. Contention is low, because a miss locks a
/// shard twice, briefly, and its load takes far longer.
const SHARDS: usize = 16;

/// The result of a load: its value and whether it was overtaken. Waiters share the value through
/// [`Held`], so none of them runs its destructor by accident. The error's type is part of the
/// [`FlightKey`].
type LoadResult<V> = Result<(Arc<Held<V>>, bool), LoadError>;

#[derive(Clone)]
enum LoadError {
    Loader(Arc<dyn Any + Send + Sync>),
    Panicked,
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

/// The key of a load and the type of its error. Callers with a different error type could not
/// receive the error, so they run a separate load.
type FlightKey = (Arc<[u8]>, TypeId);

/// An in-flight load that callers can join.
struct Flight<V: Send + Sync + 'static> {
    id: LoadId,
    ticket: Ticket,
    load: WeakSharedFuture<LoadResult<V>>,
    observers: Observers,
}

struct FlightShard<V: Send + Sync + 'static> {
    loads: HashMap<FlightKey, Flight<V>>,
    /// Every error type that a load has had, so that a key's loads are found without a scan.
    error_types: Vec<TypeId>,
}

/// The in-flight loads of one namespace.
pub struct Flights<V: Send + Sync + 'static> {
    shards: [Mutex<FlightShard<V>>; SHARDS],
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
}

/// Removes a load from the table when dropped, which happens when the load finishes or loses its
/// last waiter.
struct Registration<C: Loads> {
    cache: Arc<C>,
    shard: usize,
    flight_key: FlightKey,
    id: LoadId,
}

impl<C: Loads> Drop for Registration<C> {
    fn drop(&mut self) {
        let mut table = self.cache.flights().shard(self.shard);
        // A newer load may have replaced this one.
        if table.loads.get(&self.flight_key).is_some_and(|flight| flight.id == self.id) {
            let _woken_after_unlocking = table.loads.remove(&self.flight_key);
            drop(table);
        }
    }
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
    if !cache.store().is_here() {
        let loaded = alone((Arc::as_ptr(cache).addr(), hash), loader).await;
        return loaded.map(|output| output.into().value);
    }
    // Keep the loader for a retry, in case this caller joins another load.
    let loader = Arc::new(Mutex::new(Some(loader)));
    loop {
        let loader_slot = Arc::clone(&loader);
        let load = async move || {
            let loader = loader_slot.lock().unwrap_or_else(PoisonError::into_inner).take();
            loader.expect("invariant: only the load that runs takes it")().await
        };
        let share = join(cache, hash, key, load);
        // Another load may have finished between the miss and the join.
        if let Some(found) = cache.store().peek(hash, key, |entry| entry.value().clone()) {
            share.leave();
            return Ok(found);
        }
        let (is_new, wait) = (share.is_new(), share.wait()?);
        share.load.wait().await;
        drop(wait);
        match share.output()? {
            // One of the value's tags was invalidated, possibly before this caller joined. Retry.
            Landed { is_overtaken: true, .. } if !is_new => {}
            Landed { value, .. } => return Ok(value),
        }
    }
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

/// The result of a successful load.
#[derive(Clone, Copy, Debug)]
pub struct Landed<V> {
    /// The value.
    pub value: V,
    /// Whether callers that joined the load must not use the value. It is too stale, or was not
    /// stored, for example because a tag was invalidated, and they may have joined after that.
    pub is_overtaken: bool,
}

/// A caller's handle to a shared load.
pub struct Share<V: Send + Sync + 'static, E> {
    id: LoadId,
    is_new: bool,
    load: SharedFuture<LoadResult<V>>,
    error: PhantomData<fn() -> E>,
}

impl<V: Clone + Send + Sync + 'static, E: Send + Sync + 'static> Share<V, E> {
    /// Stops waiting for the load. This may drop application state that the load owns.
    pub fn leave(self) {
        quietly(|| drop(self.load));
    }

    /// Returns `true` if this caller started the load.
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    /// Registers the caller for deadlock detection. A caller that may itself be a load must hold
    /// the result while it waits.
    ///
    /// # Errors
    /// Returns [`Recursive`] if the load is already waiting for the caller.
    pub fn wait(&self) -> Result<Option<Wait>, Recursive> {
        Wait::begin(self.id)
    }

    /// Polls the load to completion and returns its result.
    ///
    /// # Errors
    /// Returns [`LoadFailure`] if the load did not produce a value.
    pub async fn ended(self) -> Result<Landed<V>, LoadFailure<E>> {
        self.load.wait().await;
        self.output()
    }

    fn output(self) -> Result<Landed<V>, LoadFailure<E>> {
        match self.load.output() {
            Ok((value, is_overtaken)) => {
                let value = Arc::try_unwrap(value)
                    .map_or_else(|held| held.value().clone(), Held::into_value);
                Ok(Landed { value, is_overtaken })
            }
            Err(LoadError::Panicked) => Err(LoadFailure::Panicked),
            Err(LoadError::Loader(error)) => {
                let error =
                    error.downcast().expect("invariant: the flight key includes the error type");
                Err(LoadFailure::Loader(error))
            }
        }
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
    let mut load = pin!(LoadId::new().run(async { loader().await }));
    let loaded = std::future::poll_fn(|context| {
        ALONE.with(|polled| polled.borrow_mut().push(load_key));
        // `run` catches the loader's panics, so the pop below always runs.
        let polled = load.as_mut().poll(context);
        ALONE.with(|polled| polled.borrow_mut().pop());
        polled
    });
    loaded.await.ok_or(LoadFailure::Panicked)?.map_err(|error| LoadFailure::Loader(Arc::new(error)))
}

/// Joins the key's in-flight load if its result is fresh enough for a new caller, and otherwise
/// starts a new load.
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
    let shard = shard_of(hash);
    let flight_key: FlightKey = (key.into(), TypeId::of::<E>());
    let mut table = cache.flights().shard(shard);
    if let Some(flight) = table.loads.get(&flight_key)
        && cache.store().is_current(hash, key, flight.ticket)
        && let Some(load) = flight.load.upgrade()
    {
        return Share { id: flight.id, is_new: false, load, error: PhantomData };
    }
    let (id, ticket) = (LoadId::new(), cache.store().begin_fill());
    let started_at = cache.store().uptime();
    let registration =
        Registration { cache: Arc::clone(cache), shard, flight_key: flight_key.clone(), id };
    let load = async move {
        let registration = registration;
        let output = loader().await;
        let store = registration.cache.store();
        store.loads.record_load(output.is_err(), store.uptime().saturating_sub(started_at));
        let output = output.map_err(|error| LoadError::Loader(Arc::new(error)))?;
        let Brought { value, options } = output.into();
        let value = store.hold(value);
        // Waiters get the value even if the store rejects it.
        let must_be_stored = registration.cache.fill(
            ticket,
            hash,
            &registration.flight_key.0,
            value.value(),
            options,
        );
        let (cache, key) =
            (Arc::clone(&registration.cache), Arc::clone(&registration.flight_key.0));
        // No caller can join after this. Callers that joined after one of the value's tags was
        // invalidated must not use the value.
        drop(registration);
        let is_overtaken = must_be_stored && !cache.store().holds(hash, &key, ticket);
        Ok((Arc::new(value), is_overtaken))
    };
    let owner = Arc::clone(cache);
    let load = async move {
        id.run(load).await.unwrap_or_else(|| {
            let store = owner.store();
            store.loads.record_load(true, store.uptime().saturating_sub(started_at));
            Err(LoadError::Panicked)
        })
    };
    let load = SharedFuture::new(load);
    if !table.error_types.contains(&flight_key.1) {
        table.error_types.push(flight_key.1);
    }
    let flight = Flight { id, ticket, load: load.downgrade(), observers: Observers::default() };
    let _woken_after_unlocking = table.loads.insert(flight_key, flight);
    drop(table);
    Share { id, is_new: true, load, error: PhantomData }
}

/// Returns the table shard of a hash. Any even distribution will do.
const fn shard_of(hash: KeyHash) -> usize {
    // The remainder is below `SHARDS`, so the cast is lossless.
    (hash.0 % SHARDS as u64) as usize
}

impl<V: Send + Sync + 'static> Default for Flights<V> {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| {
                Mutex::new(FlightShard { loads: HashMap::new(), error_types: Vec::new() })
            }),
        }
    }
}

impl<V: Send + Sync + 'static> Flights<V> {
    fn shard(&self, shard: usize) -> MutexGuard<'_, FlightShard<V>> {
        self.shards[shard].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `true` if the key has an in-flight load with error type `E` that a new caller could
    /// join.
    pub fn is_loading<E: 'static>(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        // In a forked child, inherited loads never finish and the lock may be held forever.
        if !store.is_here() {
            return false;
        }
        let flight_key: FlightKey = (key.into(), TypeId::of::<E>());
        let table = self.shard(shard_of(hash));
        table
            .loads
            .get(&flight_key)
            .is_some_and(|flight| store.is_current(hash, key, flight.ticket))
    }

    /// Like [`is_loading`](Self::is_loading), but for any error type. Scans the in-flight loads.
    pub fn has_any(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        store.is_here()
            && self.shard(shard_of(hash)).loads.iter().any(|((loading_key, _), flight)| {
                **loading_key == *key && store.is_current(hash, key, flight.ticket)
            })
    }

    /// Returns the number of in-flight loads.
    pub fn count(&self) -> usize {
        (0..SHARDS).map(|shard| self.shard(shard).loads.len()).sum()
    }
}

#[cfg(not(feature = "interleaved"))]
#[cfg(test)]
mod tests;
