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
use super::share::Start;
use crate::sync::quietly;

/// A caller's wait for a load that it cannot join.
pub struct Observer<C: Loads> {
    cache: Arc<C>,
    hash: KeyHash,
    load: Start,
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
            let is_closed = flight.terms.overdue_after.is_zero();
            accepts(flight.error_type) && !is_closed && flight.is_current(cache.store(), hash, key)
        })?;
        let (load, overdue_after) = (flight.load.start, flight.terms.overdue_after);
        drop(table);
        let (cache, own_id) = (Arc::clone(cache), LoadId::new());
        let _wait = Wait::begin(load.id).ok()?;
        Some(Self { cache, hash, load, overdue_after, own_id, _wait })
    }

    /// Returns the time until the load is overdue or reaches the age `limit`.
    #[doc(hidden)]
    pub fn time_left(&self, limit: Duration) -> Duration {
        let age = self.cache.store().uptime().saturating_sub(self.load.at);
        self.overdue_after.min(limit).saturating_sub(age)
    }

    /// Returns how much longer to wait for the load once it is overdue, because the cache has no
    /// budget for a hedge. Returns `None` at the age `limit`, or if a load with `E` has taken over.
    #[doc(hidden)]
    pub fn postponement<E: 'static>(&self, key: &[u8], limit: Duration) -> Option<Duration> {
        let (store, flights) = (self.cache.store(), self.cache.flights());
        let now = store.uptime();
        let left = limit.saturating_sub(now.saturating_sub(self.load.at));
        if left.is_zero()
            || flights.is_loading::<E>(store, self.hash, key)
            || store.peek(self.hash, key, |_| ()).is_some()
        {
            return None;
        }
        flights.hedging.admit(self.load, now).err().map(|wait| wait.min(left))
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
            .by_id(*hash, load.id)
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
