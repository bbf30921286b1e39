//! Starts a load: enters it in the table, runs its loader and stores the value.

use std::any::TypeId;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::deadlock::LoadId;
use super::hedging::HEDGE_AFTER;
use super::observer::Observers;
use super::onset::Onset;
use super::share::{Share, Start};
use super::shared_future::{SharedFuture, WeakSharedFuture};
use super::{
    Brought, Flight, FlightShard, LoadError, LoadResult, Loads, Output, Privacy, Terms, Validity,
};
use crate::sync::MutexGuard;

/// A load that callers can already join, and that still needs its loader.
pub(super) struct Lead<C: Loads, V: Send + Sync + 'static> {
    /// Dropped first, so that the waiters of an abandoned load do not find it again.
    registration: Registration<C>,
    promise: Promise<V>,
}

/// Removes a load from the table when dropped, which happens when the load finishes or is dropped.
struct Registration<C: Loads> {
    cache: Arc<C>,
    hash: KeyHash,
    key: Arc<[u8]>,
    start: Start,
    onset: Option<Onset>,
    privacy: Privacy,
    /// The age from which dropping the load counts as its failure. `None` once it has a result,
    /// and has left the table.
    overdue_after: Option<Duration>,
}

/// Tells the waiters if it is dropped before they have the load or its result.
struct Promise<V: Send + Sync + 'static>(Option<WeakSharedFuture<LoadResult<V>>>);

impl<C: Loads<Value = V>, V: Clone + Send + Sync + 'static> Lead<C, V> {
    /// Replaces the key's load in the locked `table`. The old one continues for its waiters.
    pub(super) fn enter<E: Send + Sync + 'static>(
        cache: &Arc<C>,
        mut table: MutexGuard<'_, FlightShard<V>>,
        (hash, key): (KeyHash, &[u8]),
        terms: Terms<V>,
    ) -> (Self, Share<V, E>) {
        let store = cache.store();
        // This load may take over from one that its caller could only observe.
        let was_observed = |it: &Flight<V>| {
            it.error_type != TypeId::of::<E>()
                && store.uptime().saturating_sub(it.load.start.at) >= HEDGE_AFTER
        };
        // The ID comes first, so that the ticket is newer than every arrival with a lower ID.
        let id = LoadId::of_load(terms.hedges > 0 || table.find(hash, key, was_observed).is_some());
        let start = Start { id, ticket: store.begin_fill(), at: store.uptime() };
        let share =
            Share { start, is_new: true, load: SharedFuture::promised(), error: PhantomData };
        let (onset, overdue_after) = (terms.onset.clone(), Some(terms.overdue_after));
        let key = Arc::<[u8]>::from(key);
        let privacy = terms.privacy;
        let flight = Flight {
            hash,
            key: Arc::clone(&key),
            error_type: TypeId::of::<E>(),
            load: share.downgrade(),
            terms,
            observers: Observers::default(),
        };
        let mut _woken_after_unlocking = None;
        match table.get::<E>(hash, &key) {
            Some(old) => _woken_after_unlocking = Some(mem::replace(old, flight)),
            None => _ = table.loads.insert_unique(hash.0, flight, |flight| flight.hash.0),
        }
        drop(table);
        let cache = Arc::clone(cache);
        let registration = Registration { cache, hash, key, start, onset, privacy, overdue_after };
        (Self { registration, promise: Promise(Some(share.load.downgrade())) }, share)
    }

    /// Gives the loader to the waiters, any of which can poll it.
    pub(super) fn share<F, L, B, E>(mut self, loader: F)
    where
        F: FnOnce() -> L + Send + 'static,
        L: Future<Output = Result<B, E>> + Send + 'static,
        B: Into<Brought<V, C::Options>>,
        E: Send + Sync + 'static,
    {
        if let Some(load) = self.promise.take() {
            let mut registration = self.registration;
            load.supply(async move { registration.run(loader).await });
        }
    }

    /// Runs the loader within this future, and gives its result to the waiters.
    pub(super) async fn run<L, B, E>(mut self, loader: impl FnOnce() -> L)
    where
        L: Future<Output = Result<B, E>>,
        B: Into<Brought<V, C::Options>>,
        E: Send + Sync + 'static,
    {
        let result = self.registration.run(loader).await;
        if let Some(load) = self.promise.take() {
            load.complete(result);
        }
    }
}

impl<C: Loads> Registration<C> {
    async fn run<V, L, B, E>(&mut self, loader: impl FnOnce() -> L) -> LoadResult<V>
    where
        C: Loads<Value = V>,
        V: Clone + Send + Sync + 'static,
        L: Future<Output = Result<B, E>>,
        B: Into<Brought<V, C::Options>>,
        E: Send + Sync + 'static,
    {
        let (cache, key) = (&self.cache, &self.key);
        let (store, hash, Start { id, ticket, .. }) = (cache.store(), self.hash, self.start);
        let mut load = pin!(async {
            let output = loader().await.map_err(|error| LoadError::Loader(Arc::new(error)))?;
            let Brought { value, options } = output.into();
            let (value, is_fenced) = (store.hold(value), C::is_fenced(&options));
            let request = C::requested_at(&options).map(|request| request.id);
            let as_of = request.or_else(|| self.onset.as_ref()?.id()).unwrap_or(id);
            let is_private = cache.is_private((hash, key), &options, self.privacy);
            // Waiters get the value even if the store rejects it.
            let must_be_stored =
                !is_private && cache.fill(ticket, hash, key, value.value(), options);
            let validity = Validity { is_overtaken: must_be_stored, is_fenced, is_private, as_of };
            Ok(Output { value, validity })
        });
        let result = poll_fn(|task| id.poll(load.as_mut(), task)).await;
        let result = result.unwrap_or(Err(LoadError::Panicked));
        let took = self.age();
        store.loads.record_load(result.is_err(), took);
        if result.is_ok() {
            cache.flights().hedging.record(id, hash, took);
        }
        self.overdue_after = None;
        // No caller can join after this. Callers that joined after one of the value's tags was
        // invalidated must not use the value.
        self.deregister();
        let mut output = result?;
        output.validity.is_overtaken =
            output.validity.is_overtaken && !store.holds(hash, key, ticket);
        Ok(output)
    }

    /// Removes the load from the table, unless a newer one has replaced it.
    fn deregister(&self) {
        let mut table = self.cache.flights().shard(self.hash);
        let _woken_after_unlocking = table.by_id(self.hash, self.start.id).map(|it| it.remove().0);
        drop(table);
    }

    fn age(&self) -> Duration {
        self.cache.store().uptime().saturating_sub(self.start.at)
    }
}

impl<C: Loads> Drop for Registration<C> {
    fn drop(&mut self) {
        let Some(overdue_after) = self.overdue_after else { return };
        if self.age() >= overdue_after {
            self.cache.store().loads.record_load(true, self.age());
        }
        self.deregister();
    }
}

impl<V: Send + Sync + 'static> Promise<V> {
    fn take(&mut self) -> Option<SharedFuture<LoadResult<V>>> {
        self.0.take()?.upgrade()
    }
}

impl<V: Send + Sync + 'static> Drop for Promise<V> {
    fn drop(&mut self) {
        if let Some(load) = self.take() {
            load.complete(Err(LoadError::Abandoned));
        }
    }
}
