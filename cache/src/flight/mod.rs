//! Single flight: one load of a key at a time, whoever asks for it.
//!
//! In: callers that missed a key, each with a loader. Out: to all who wait for one load, its value or
//! its error.
//!
//! A load is a future of its own, and whoever waits for it drives it. So it goes on when the caller
//! that began it gives up, as long as anybody else waits, and ends with the last of them. Nothing is
//! spawned, and no runtime is needed.
//!
//! The value is stored once, by the load, and fenced by the moment the load began. A caller that comes
//! after an invalidation of the key, or when the load is older than the cache's bound on staleness
//! allows, does not join it but begins another; the old one goes on for those who wait for it.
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

mod shared_future;
mod waits;

use self::shared_future::{SharedFuture, WeakSharedFuture};
use self::waits::LoadId;
pub use self::waits::{Recursive, Wait};
use crate::sync::{Mutex, MutexGuard, PoisonError, quietly, thread_local};
use crate::{Held, Store, Ticket};

/// Parts of the table, so that misses of different keys seldom meet: each miss locks one for a
/// moment, twice, and goes on to a load that takes far longer.
const PARTS: usize = 16;

/// What a load came to. All who wait have a part in the value, and none of them drops it in passing. The
/// type of the error is part of the load's name.
type LoadResult<V> = Result<(Arc<Held<V>>, bool), Failed>;

#[derive(Clone)]
enum Failed {
    Loader(Arc<dyn Any + Send + Sync>),
    Panicked,
}

/// Why a caller has no value.
#[derive(Debug)]
pub enum LoadFailure<E> {
    /// The loader failed; all who waited share its error.
    Loader(Arc<E>),
    /// The loader panicked.
    Panicked,
    /// The load waits for the caller, which is a load itself.
    Recursive,
}

impl<E> From<Recursive> for LoadFailure<E> {
    fn from(Recursive: Recursive) -> Self {
        Self::Recursive
    }
}

/// The key of a load, and the type of its error: callers with another can't be told why it failed, so
/// they have a load of their own.
type Name = (Arc<[u8]>, TypeId);

/// A load that can be joined.
struct Flight<V: Send + Sync + 'static> {
    id: LoadId,
    began: Ticket,
    load: WeakSharedFuture<LoadResult<V>>,
}

type Part<V> = HashMap<Name, Flight<V>>;

/// The loads of one namespace that are under way.
pub struct Flights<V: Send + Sync + 'static> {
    parts: [Mutex<Part<V>>; PARTS],
}

/// A cache: loads hold it while they run.
pub trait Loads: Send + Sync + 'static {
    /// Of its values.
    type Value: Clone + Send + Sync + 'static;
    /// What a loader says of how its value is to be kept.
    type Options: Default + Send + 'static;

    /// Where values are stored.
    fn store(&self) -> &Store<Self::Value>;
    /// Its loads under way.
    fn flights(&self) -> &Flights<Self::Value>;
    /// Stores a copy of what a load has brought that began with this ticket, unless something came over it, or too many
    /// values wait to be dropped. Returns whether who joined the load may not have the value unless it is stored: it has tags, of
    /// which they know nothing, or it is older than the load.
    fn fill(
        &self,
        began: Ticket,
        hash: KeyHash,
        key: &[u8],
        value: &Self::Value,
        options: Self::Options,
    ) -> bool;
}

/// A load's place in the table. It is dropped with the load: when that has ended, or when nobody waits
/// for it any more.
struct Place<C: Loads> {
    cache: Arc<C>,
    part: usize,
    name: Name,
    id: LoadId,
}

impl<C: Loads> Drop for Place<C> {
    fn drop(&mut self) {
        let mut table = self.cache.flights().part(self.part);
        // Another may have taken the place.
        if table.get(&self.name).is_some_and(|flight| flight.id == self.id) {
            table.remove(&self.name);
        }
    }
}

/// The value of a key that was missed: loaded, unless somebody else does so already.
///
/// # Errors
/// [`LoadFailure`].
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
        return loaded.map(|brought| brought.into().value);
    }
    // It stays here where another load is joined.
    let loader = Arc::new(Mutex::new(Some(loader)));
    loop {
        let ours = Arc::clone(&loader);
        let load = async move || {
            let loader = ours.lock().unwrap_or_else(PoisonError::into_inner).take();
            loader.expect("invariant: only the load that runs takes it")().await
        };
        let share = join(cache, hash, key, load);
        // Another load may have landed between the miss and joining.
        if let Some(found) = cache.store().peek(hash, key, |entry| entry.value().clone()) {
            share.leave();
            return Ok(found);
        }
        let (is_new, wait) = (share.is_new(), share.wait()?);
        share.load.ended().await;
        drop(wait);
        match share.output()? {
            // A tag of the value was invalidated, perhaps before this caller came and joined.
            Landed { is_overtaken: true, .. } if !is_new => {}
            Landed { value, .. } => return Ok(value),
        }
    }
}

/// What a loader brings.
#[derive(Clone, Copy, Debug)]
pub struct Brought<V, O> {
    /// The value.
    pub value: V,
    /// How it is to be kept.
    pub options: O,
}

impl<V, O: Default> From<V> for Brought<V, O> {
    fn from(value: V) -> Self {
        Self { value, options: O::default() }
    }
}

/// What a load came to.
#[derive(Clone, Copy, Debug)]
pub struct Landed<V> {
    /// The value.
    pub value: V,
    /// A tag of it was invalidated, it is too stale, or it is not stored for another reason: who joined the load may have come
    /// after that, and must not have it.
    pub is_overtaken: bool,
}

/// A caller's share in a load.
pub struct Share<V: Send + Sync + 'static, E> {
    id: LoadId,
    is_new: bool,
    load: SharedFuture<LoadResult<V>>,
    error: PhantomData<fn() -> E>,
}

impl<V: Clone + Send + Sync + 'static, E: Send + Sync + 'static> Share<V, E> {
    /// Gives it up. What the load holds of the application may go with it.
    pub fn leave(self) {
        quietly(|| drop(self.load));
    }

    /// Whether the caller has begun it.
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    /// To be held by who waits for it, if that may be a load itself.
    ///
    /// # Errors
    /// [`Recursive`], if the load waits for the caller.
    pub fn wait(&self) -> Result<Option<Wait>, Recursive> {
        Wait::begin(self.id)
    }

    /// Drives the load until it has ended, and returns what it came to.
    ///
    /// # Errors
    /// [`LoadFailure`].
    pub async fn ended(self) -> Result<Landed<V>, LoadFailure<E>> {
        self.load.ended().await;
        self.output()
    }

    fn output(self) -> Result<Landed<V>, LoadFailure<E>> {
        match self.load.output() {
            Ok((value, is_overtaken)) => {
                let value = Arc::try_unwrap(value)
                    .map_or_else(|held| held.value().clone(), Held::into_value);
                Ok(Landed { value, is_overtaken })
            }
            Err(Failed::Panicked) => Err(LoadFailure::Panicked),
            Err(Failed::Loader(error)) => {
                let error = error.downcast().expect("invariant: the type is in the load's name");
                Err(LoadFailure::Loader(error))
            }
        }
    }
}

thread_local! {
    /// Caches and keys of the loads in a fork that this thread is polling, the innermost last.
    static ALONE: RefCell<Vec<(usize, KeyHash)>> = const { RefCell::new(Vec::new()) };
}

/// In a fork: loads that were under way stay so for ever, and so may be the locks of the tables. So
/// nothing is shared, and only a load that asks for its own key is found out.
pub async fn alone<V, F, L, E>(what: (usize, KeyHash), loader: F) -> Result<V, LoadFailure<E>>
where
    F: FnOnce() -> L,
    L: Future<Output = Result<V, E>>,
{
    if ALONE.with(|polled| polled.borrow().contains(&what)) {
        return Err(LoadFailure::Recursive);
    }
    let mut load = pin!(LoadId::new().run(async { loader().await }));
    let loaded = std::future::poll_fn(|context| {
        ALONE.with(|polled| polled.borrow_mut().push(what));
        // A panic of the loader's ends in `run`.
        let polled = load.as_mut().poll(context);
        ALONE.with(|polled| polled.borrow_mut().pop());
        polled
    });
    loaded.await.ok_or(LoadFailure::Panicked)?.map_err(|error| LoadFailure::Loader(Arc::new(error)))
}

/// The load of the key that is under way, if its value will do for who comes now; else a new one.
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
    let part = part_of(hash);
    let name: Name = (key.into(), TypeId::of::<E>());
    let mut table = cache.flights().part(part);
    if let Some(flight) = table.get(&name)
        && cache.store().is_current(hash, key, flight.began)
        && let Some(load) = flight.load.upgrade()
    {
        return Share { id: flight.id, is_new: false, load, error: PhantomData };
    }
    let (id, began) = (LoadId::new(), cache.store().begin_fill());
    let place = Place { cache: Arc::clone(cache), part, name: name.clone(), id };
    let load = async move {
        let place = place;
        let brought = loader().await;
        let store = place.cache.store();
        store.loads.ended(brought.is_err(), store.since(began));
        let brought = brought.map_err(|error| Failed::Loader(Arc::new(error)))?;
        let Brought { value, options } = brought.into();
        let value = store.hold(value);
        // Whoever refuses it: those who wait have their value.
        let is_unsure = place.cache.fill(began, hash, &place.name.0, value.value(), options);
        let (cache, key) = (Arc::clone(&place.cache), Arc::clone(&place.name.0));
        // From here on nobody joins. Whoever did so after a tag was invalidated must not have the value.
        drop(place);
        let is_overtaken = is_unsure && !cache.store().holds(hash, &key, began);
        Ok((Arc::new(value), is_overtaken))
    };
    let owner = Arc::clone(cache);
    let load = async move {
        id.run(load).await.unwrap_or_else(|| {
            owner.store().loads.ended(true, owner.store().since(began));
            Err(Failed::Panicked)
        })
    };
    let load = SharedFuture::new(load);
    table.insert(name, Flight { id, began, load: load.downgrade() });
    Share { id, is_new: true, load, error: PhantomData }
}

/// Any even spread will do.
const fn part_of(hash: KeyHash) -> usize {
    // Widening: the remainder is small.
    (hash.0 % PARTS as u64) as usize
}

impl<V: Send + Sync + 'static> Default for Flights<V> {
    fn default() -> Self {
        Self { parts: std::array::from_fn(|_| Mutex::default()) }
    }
}

impl<V: Send + Sync + 'static> Flights<V> {
    fn part(&self, part: usize) -> MutexGuard<'_, Part<V>> {
        self.parts[part].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a load of a key is under way whose value will do for who comes now, and whose error would be
    /// an `E`.
    pub fn is_loading<E: 'static>(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        // In a fork they stay under way for ever, and so may be the lock.
        if !store.is_here() {
            return false;
        }
        let name: Name = (key.into(), TypeId::of::<E>());
        let table = self.part(part_of(hash));
        table.get(&name).is_some_and(|flight| store.is_current(hash, key, flight.began))
    }

    /// The same, whatever its error would be. Looks through many that are under way.
    pub fn has_any(&self, store: &Store<V>, hash: KeyHash, key: &[u8]) -> bool {
        store.is_here()
            && self
                .part(part_of(hash))
                .iter()
                .any(|((of, _), flight)| **of == *key && store.is_current(hash, key, flight.began))
    }

    /// How many are under way.
    pub fn count(&self) -> usize {
        (0..PARTS).map(|part| self.part(part).len()).sum()
    }
}

#[cfg(not(feature = "interleaved"))]
#[cfg(test)]
mod tests;
