//! Starts a load: enters it in the table, runs its loader and stores the value.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::deadlock::LoadId;
use super::observer::Observers;
use super::onset::Onset;
use super::share::{Share, Start};
use super::shared_future::{SharedFuture, WeakSharedFuture};
use super::{
    Brought, Flight, FlightKey, FlightShard, LoadError, LoadResult, Loads, Output, Terms, shard_of,
};
use crate::sync::MutexGuard;

/// A load that callers can already join, and that still needs its loader.
pub(super) struct Lead<C: Loads> {
    /// Dropped first, so that the waiters of an abandoned load do not find it again.
    registration: Registration<C>,
    promise: Promise<C::Value>,
}

/// Removes a load from the table when dropped, which happens when the load finishes or is dropped.
struct Registration<C: Loads> {
    cache: Arc<C>,
    hash: KeyHash,
    flight_key: FlightKey,
    start: Start,
    onset: Option<Onset>,
    /// The age from which dropping the load counts as its failure. `None` once it has a result.
    overdue_after: Option<Duration>,
}

/// Tells the waiters if it is dropped before they have the load or its result.
struct Promise<V: Send + Sync + 'static>(Option<WeakSharedFuture<LoadResult<V>>>);

impl<C: Loads> Lead<C> {
    /// Replaces the key's load in the locked `table`. The old one continues for its waiters.
    pub(super) fn enter<E: Send + Sync + 'static>(
        cache: &Arc<C>,
        mut table: MutexGuard<'_, FlightShard<C::Value>>,
        (hash, flight_key): (KeyHash, FlightKey),
        terms: Terms<C::Value>,
    ) -> (Self, Share<C::Value, E>) {
        let store = cache.store();
        // The ID comes first, so that the ticket is newer than every arrival with a lower ID.
        let start = Start { id: LoadId::new(), ticket: store.begin_fill(), at: store.uptime() };
        let share =
            Share { start, is_new: true, load: SharedFuture::promised(), error: PhantomData };
        if !table.error_types.contains(&flight_key.1) {
            table.error_types.push(flight_key.1);
        }
        let (onset, overdue_after) = (terms.onset.clone(), Some(terms.overdue_after));
        let flight = Flight { load: share.downgrade(), terms, observers: Observers::default() };
        let _woken_after_unlocking = table.loads.insert(flight_key.clone(), flight);
        drop(table);
        let cache = Arc::clone(cache);
        let registration = Registration { cache, hash, flight_key, start, onset, overdue_after };
        (Self { registration, promise: Promise(Some(share.load.downgrade())) }, share)
    }

    /// Gives the loader to the waiters, any of which can poll it.
    pub(super) fn share<F, L, B, E>(mut self, loader: F)
    where
        F: FnOnce() -> L + Send + 'static,
        L: Future<Output = Result<B, E>> + Send + 'static,
        B: Into<Brought<C::Value, C::Options>>,
        E: Send + Sync + 'static,
    {
        if let Some(load) = self.promise.take() {
            let registration = self.registration;
            load.supply(async move { registration.run(loader).await });
        }
    }

    /// Runs the loader within this future, and gives its result to the waiters.
    pub(super) async fn run<L, B, E>(self, loader: impl FnOnce() -> L)
    where
        L: Future<Output = Result<B, E>>,
        B: Into<Brought<C::Value, C::Options>>,
        E: Send + Sync + 'static,
    {
        let Self { registration, mut promise } = self;
        let result = registration.run(loader).await;
        if let Some(load) = promise.take() {
            load.complete(result);
        }
    }
}

impl<C: Loads> Registration<C> {
    async fn run<L, B, E>(mut self, loader: impl FnOnce() -> L) -> LoadResult<C::Value>
    where
        L: Future<Output = Result<B, E>>,
        B: Into<Brought<C::Value, C::Options>>,
        E: Send + Sync + 'static,
    {
        let (cache, key) = (Arc::clone(&self.cache), Arc::clone(&self.flight_key.0));
        let (store, hash, Start { id, ticket, .. }) = (cache.store(), self.hash, self.start);
        let load = async {
            let output = loader().await.map_err(|error| LoadError::Loader(Arc::new(error)))?;
            let Brought { value, options } = output.into();
            let (value, is_fenced) = (store.hold(value), C::is_fenced(&options));
            let request = C::requested_at(&options).map(|request| request.id);
            let as_of = request.or_else(|| self.onset.as_ref()?.id()).unwrap_or(id);
            // Waiters get the value even if the store rejects it.
            let must_be_stored = cache.fill(ticket, hash, &key, value.value(), options);
            Ok((value, must_be_stored, is_fenced, as_of))
        };
        let result = id.run(load).await.unwrap_or(Err(LoadError::Panicked));
        store.loads.record_load(result.is_err(), self.age());
        self.overdue_after = None;
        // No caller can join after this. Callers that joined after one of the value's tags was
        // invalidated must not use the value.
        drop(self);
        let (value, must_be_stored, is_fenced, as_of) = result?;
        let is_overtaken = must_be_stored && !store.holds(hash, &key, ticket);
        Ok(Output { value: Arc::new(value), is_overtaken, is_fenced, as_of })
    }

    fn age(&self) -> Duration {
        self.cache.store().uptime().saturating_sub(self.start.at)
    }
}

impl<C: Loads> Drop for Registration<C> {
    fn drop(&mut self) {
        if self.overdue_after.is_some_and(|overdue_after| self.age() >= overdue_after) {
            self.cache.store().loads.record_load(true, self.age());
        }
        let mut table = self.cache.flights().shard(shard_of(self.hash));
        // A newer load may have replaced this one.
        if table.loads.get(&self.flight_key).is_some_and(|it| it.load.start.id == self.start.id) {
            let _woken_after_unlocking = table.loads.remove(&self.flight_key);
            drop(table);
        }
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
