//! Filters that record the invalidations of single keys, for `weft trace`.
//!
//! A diagnostic request installs a filter in [`KeyTraces`]. The event loop then adds records and
//! flushes to it, and application threads add refused fills. Without a filter, each of them costs
//! one relaxed load. No event contains a value.

mod cover;
mod event;
mod filter;
mod search;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_cache::sync::Home;
use weft_cache::{BootTime, TimeSource};
use weft_proto::id::{KeyHash, KeyHasher};

pub(crate) use self::cover::name_of;
pub use self::event::{
    TraceEvent, TraceLane, TracePosition, TraceRequest, TracedCopy, TracedRecord,
};
pub(crate) use self::filter::Filter;
pub(crate) use self::search::LogSearch;

/// The number of keys that a peer traces at a time. Each filter examines every batch.
const FILTERS_MAX: usize = 16;
/// The longest time for which a filter outlives its last reader.
const TTL_MAX: Duration = Duration::from_secs(60);

/// The filters of one peer.
pub(crate) struct KeyTraces {
    /// Whether there are filters. Relaxed, because the mutex guards the filters themselves, and the
    /// response to a request passes through the event loop's mailbox after the flag is set.
    is_active: AtomicBool,
    /// Each filter with its expiry, in nanoseconds since system boot.
    filters: Mutex<Vec<(Arc<Filter>, u64)>>,
    home: Home,
}

impl KeyTraces {
    pub(crate) fn new() -> Self {
        Self { is_active: AtomicBool::new(false), filters: Mutex::default(), home: Home::here() }
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Installs or renews the filter for a request. Returns `None` if the table is full, or if no
    /// record can have a key this long.
    pub(crate) fn install(
        &self,
        request: &TraceRequest,
        hasher: &KeyHasher,
        now: BootTime,
    ) -> Option<Arc<Filter>> {
        // The event loop matches pattern records against the key.
        if request.key.len() > weft_proto::limits::KEY_BYTES_MAX {
            return None;
        }
        let ttl = request.ttl_ms.map_or(TTL_MAX, Duration::from_millis).min(TTL_MAX);
        let expires = now.as_nanos().saturating_add(u64::try_from(ttl.as_nanos()).ok()?);
        let mut filters = self.unexpired(now);
        let is_requested =
            |filter: &Filter| filter.namespace == request.namespace && filter.key == request.key;
        if let Some((filter, until)) = filters.iter_mut().find(|(filter, _)| is_requested(filter)) {
            // Another reader may have asked for longer.
            *until = expires.max(*until);
            return Some(Arc::clone(filter));
        }
        if filters.len() == FILTERS_MAX {
            return None;
        }
        let filter = Arc::new(Filter::new(request, hasher, now));
        filters.push((Arc::clone(&filter), expires));
        self.is_active.store(true, Relaxed);
        Some(filter)
    }

    /// Returns the filters that have not expired.
    pub(crate) fn filters(&self, now: BootTime) -> Vec<Arc<Filter>> {
        self.unexpired(now).iter().map(|(filter, _)| Arc::clone(filter)).collect()
    }

    /// Records that a cache did not store a value, because its key was invalidated first.
    #[cold]
    pub(crate) fn refused(&self, event: &str, namespace: &str, hash: KeyHash, time: &TimeSource) {
        // In a fork, the locks may be held forever.
        if !self.home.is_here() {
            return;
        }
        let now = time.now();
        for filter in self.filters(now) {
            if filter.hash == hash && filter.namespace == namespace {
                filter.push(TraceEvent::new(event), now);
            }
        }
    }

    /// Removes the expired filters, and returns the others.
    fn unexpired(&self, now: BootTime) -> MutexGuard<'_, Vec<(Arc<Filter>, u64)>> {
        let mut filters = self.filters.lock().unwrap_or_else(PoisonError::into_inner);
        filters.retain(|&(_, expires)| now.as_nanos() < expires);
        self.is_active.store(!filters.is_empty(), Relaxed);
        filters
    }
}
