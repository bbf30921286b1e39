//! Waits for a load with another error type to end, so that its stored value can be used.
//!
//! An observer neither polls the load nor keeps it alive, because it may be on another runtime.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::Loads;
use super::deadlock::{LoadId, Wait};
use crate::sync::quietly;

/// A caller's wait for a load that it cannot join.
pub struct Observer<C: Loads> {
    cache: Arc<C>,
    hash: KeyHash,
    load: LoadId,
    started_at: Duration,
    overdue_after: Duration,
    own_id: LoadId,
    _wait: Option<Wait>,
}

/// The wakers of a load's current observers. Dropping it wakes them.
#[derive(Default)]
pub(super) struct Observers(Option<BTreeMap<LoadId, Waker>>);

impl<C: Loads> Observer<C> {
    /// Finds a current load of `key` with an accepted error type, unless it waits for the caller.
    pub fn find(
        cache: &Arc<C>,
        hash: KeyHash,
        key: &[u8],
        accepts: fn(TypeId) -> bool,
    ) -> Option<Self> {
        // In a forked child, inherited loads never finish and the lock may be held forever.
        let mut table = cache.store().is_here().then(|| cache.flights().shard(hash))?;
        let flight = table.find(hash, key, |flight| {
            accepts(flight.error_type) && flight.is_joinable(cache.store(), hash, key)
        })?;
        let (load, started_at) = (flight.load.start.id, flight.load.start.at);
        let overdue_after = flight.terms.overdue_after;
        drop(table);
        let (cache, own_id) = (Arc::clone(cache), LoadId::new());
        let _wait = Wait::begin(load).ok()?;
        Some(Self { cache, hash, load, started_at, overdue_after, own_id, _wait })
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
        let Self { cache, hash, load, .. } = self;
        let mut table = cache.store().is_here().then(|| cache.flights().shard(*hash))?;
        table
            .by_id(*hash, *load)
            .map(|flight| edit(flight.into_mut().observers.0.get_or_insert_default()))
    }
}

impl<C: Loads> Drop for Observer<C> {
    fn drop(&mut self) {
        self.with_observers(|all| all.remove(&self.own_id));
    }
}

impl Drop for Observers {
    #[inline]
    fn drop(&mut self) {
        if let Some(wakers) = self.0.take() {
            wakers.into_values().for_each(|waker| quietly(|| waker.wake()));
        }
    }
}
