//! The coherence state of a key: a view for people, which decides nothing.
//!
//! In: what a cache has of a key, and whether it is being loaded. Out: one word for that.

use super::error::check_key;
use super::handle::Cache;

/// What a cache has of a key; from [`Cache::state`].
///
/// Of the states of MOESI two never occur, *modified* and *owned*: a write changes its source first, so no cache has the only copy. Any
/// peer may write in any state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CoherenceState {
    /// No value that may be shown.
    Invalid,
    /// None, and a load is under way.
    Pending,
    /// A value that other peers may have too.
    Shared,
    /// A value whose changes stay in this process.
    Exclusive,
    /// An old value, which only those get who accept a stale one.
    Degraded,
    /// The same, and a load is under way.
    Syncing,
}

impl CoherenceState {
    /// Whether [`Cache::get`] returns a value.
    #[must_use]
    pub const fn can_read(self) -> bool {
        matches!(self, Self::Shared | Self::Exclusive)
    }

    /// Whether one event can lead from this state to another, while the cache's policies stay the same. Nothing makes an old value
    /// appear where there was none.
    #[must_use]
    pub fn may_become(self, next: Self) -> bool {
        use CoherenceState::{Degraded, Exclusive, Invalid, Pending, Shared, Syncing};
        let others: &[Self] = match self {
            Invalid => &[Pending, Shared, Exclusive],
            Pending => &[Invalid, Shared, Exclusive],
            Shared | Exclusive => &[Invalid, Pending, Degraded, Syncing],
            Degraded => &[Invalid, Syncing, Shared, Exclusive],
            Syncing => &[Invalid, Pending, Degraded, Shared, Exclusive],
        };
        self == next || others.contains(&next)
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// What this cache has of a key now. Counts neither as a hit nor as a miss. The age, version and lifetime of a value are in its
    /// [entry](Self::with).
    #[must_use]
    pub fn state(&self, key: impl AsRef<[u8]>) -> CoherenceState {
        let (shared, key) = (&self.shared, key.as_ref());
        if check_key(key).is_err() {
            return CoherenceState::Invalid;
        }
        let hash = shared.hash(key);
        let is_loading = shared.flights.has_any(&shared.store, hash, key);
        let is_own = shared.space.is_local || shared.keeps_to_itself(key);
        match shared.store.peek_stale(hash, key, |_, is_stale| is_stale) {
            None if is_loading => CoherenceState::Pending,
            None => CoherenceState::Invalid,
            Some(false) if is_own => CoherenceState::Exclusive,
            Some(false) => CoherenceState::Shared,
            Some(true) if is_loading => CoherenceState::Syncing,
            Some(true) => CoherenceState::Degraded,
        }
    }
}
