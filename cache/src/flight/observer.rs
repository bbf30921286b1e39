//! Waits for a load with another error type to end, so that its stored value can be used.
//!
//! An observer neither polls the load nor keeps it alive, because it may be on another runtime.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::deadlock::{LoadId, Wait};
use super::{Flight, FlightKey, Loads, shard_of};
use crate::sync::quietly;

/// A caller's wait for a load that it cannot join.
pub struct Observer<C: Loads> {
    cache: Arc<C>,
    shard: usize,
    flight_key: FlightKey,
    load: LoadId,
    started_at: Duration,
    overdue_after: Duration,
    own_id: LoadId,
    _wait: Option<Wait>,
}

/// The wakers of a load's current observers. Dropping it wakes them.
#[derive(Default)]
pub(super) struct Observers(BTreeMap<LoadId, Waker>);

impl<C: Loads> Observer<C> {
    /// Finds a current load of `key` with an accepted error type, unless it waits for the caller.
    pub fn find(
        cache: &Arc<C>,
        hash: KeyHash,
        key: &[u8],
        accepts: fn(TypeId) -> bool,
    ) -> Option<Self> {
        // In a forked child, inherited loads never finish and the lock may be held forever.
        let shard = cache.store().is_here().then(|| shard_of(hash))?;
        let table = cache.flights().shard(shard);
        let (flight_key, flight) = table.error_types.iter().find_map(|&error_type| {
            let flight_key: FlightKey = accepts(error_type).then(|| (key.into(), error_type))?;
            let flight = table.loads.get(&flight_key)?;
            flight.is_joinable(cache.store(), hash, key).then_some((flight_key, flight))
        })?;
        let (load, started_at) = (flight.load.start.id, flight.load.start.at);
        let overdue_after = flight.terms.overdue_after;
        drop(table);
        let (cache, own_id) = (Arc::clone(cache), LoadId::new());
        let _wait = Wait::begin(load).ok()?;
        Some(Self { cache, shard, flight_key, load, started_at, overdue_after, own_id, _wait })
    }

    /// Returns the time until the load is overdue or reaches the age `limit`.
    #[doc(hidden)]
    pub fn time_left(&self, limit: Duration) -> Duration {
        let age = self.cache.store().uptime().saturating_sub(self.started_at);
        self.overdue_after.min(limit).saturating_sub(age)
    }

    /// Waits until the load has finished, or was dropped or replaced.
    pub async fn ended(&self) {
        std::future::poll_fn(|context| {
            let mut waker = Some(context.waker().clone());
            let replaced = self.with_observers(|all| all.insert(self.own_id, waker.take()?));
            replaced.map_or(Poll::Ready(()), |_| Poll::Pending)
        })
        .await;
    }

    fn with_observers<T>(&self, edit: impl FnOnce(&mut BTreeMap<LoadId, Waker>) -> T) -> Option<T> {
        let mut table =
            self.cache.store().is_here().then(|| self.cache.flights().shard(self.shard))?;
        let Flight { load, observers, .. } = table.loads.get_mut(&self.flight_key)?;
        (load.start.id == self.load).then(|| edit(&mut observers.0))
    }
}

impl<C: Loads> Drop for Observer<C> {
    fn drop(&mut self) {
        self.with_observers(|all| all.remove(&self.own_id));
    }
}

impl Drop for Observers {
    fn drop(&mut self) {
        std::mem::take(&mut self.0).into_values().for_each(|waker| quietly(|| waker.wake()));
    }
}
