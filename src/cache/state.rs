//! MOESI-style coherence states, derived from a key's entry and in-flight loads.
//!
//! The states are for diagnostics only. The coherence protocol does not use them.

use super::handle::Cache;
use crate::types::check_key;

/// The state of a key in one cache, for diagnostics. Returned by [`Cache::state`].
///
/// The states are modelled on the MOESI protocol. *Modified* and *Owned* never occur, because a
/// write changes the source first, so no cache has the only copy. Any peer may write in any state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CoherenceState {
    /// No usable value is cached.
    Invalid,
    /// No usable value is cached, and a load is in flight.
    Pending,
    /// A fresh value is cached, and other peers may have a copy.
    Shared,
    /// A fresh value is cached, and changes to it are not published to other peers.
    Exclusive,
    /// A stale value is cached. Only reads that accept stale values return it.
    Degraded,
    /// A stale value is cached, and a load is in flight.
    Syncing,
}

impl CoherenceState {
    /// Returns `true` if [`Cache::get`] returns a value in this state.
    #[must_use]
    pub const fn can_read(self) -> bool {
        matches!(self, Self::Shared | Self::Exclusive)
    }

    /// Returns `true` if a single event can move a key from this state to `next`.
    ///
    /// This assumes that the cache's policies do not change. For example, a key without a value
    /// can never become stale directly.
    #[must_use]
    pub fn may_become(self, next: Self) -> bool {
        use CoherenceState::{Degraded, Exclusive, Invalid, Pending, Shared, Syncing};
        let successors: &[Self] = match self {
            Invalid => &[Pending, Shared, Exclusive],
            Pending => &[Invalid, Shared, Exclusive],
            Shared | Exclusive => &[Invalid, Pending, Degraded, Syncing],
            Degraded => &[Invalid, Syncing, Shared, Exclusive],
            Syncing => &[Invalid, Pending, Degraded, Shared, Exclusive],
        };
        self == next || successors.contains(&next)
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns the current [`CoherenceState`] of `key` in this cache.
    ///
    /// This counts as neither a hit nor a miss. Use [`with`](Self::with) to read an entry's age,
    /// version and remaining time to live.
    #[must_use]
    pub fn state(&self, key: impl AsRef<[u8]>) -> CoherenceState {
        let (shared, key) = (&self.shared, key.as_ref());
        if check_key(key).is_err() {
            return CoherenceState::Invalid;
        }
        let hash = shared.hash(key);
        let is_loading = shared.flights.has_any(&shared.store, hash, key);
        let is_local = shared.namespace.is_local || shared.is_local_key(key);
        match shared.store.peek_stale(hash, key, |_, is_stale| is_stale) {
            None if is_loading => CoherenceState::Pending,
            None => CoherenceState::Invalid,
            Some(false) if is_local => CoherenceState::Exclusive,
            Some(false) => CoherenceState::Shared,
            Some(true) if is_loading => CoherenceState::Syncing,
            Some(true) => CoherenceState::Degraded,
        }
    }
}
