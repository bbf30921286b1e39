//! MOESI-style coherence states, derived from a key's entry and in-flight loads.
//!
//! The states are for diagnostics and write guards. The coherence protocol does not use them.

/// The state of a key in one cache, for diagnostics. Returned by
/// [`Cache::state`](crate::Cache::state).
///
/// The states are modelled on the MOESI protocol. *Modified* and *Owned* never occur, because a
/// write changes the source first, so no cache has the only copy.
///
/// | State | `can_read` | `is_shared` | `is_exclusive` | `is_stale` | `awaits_load` |
/// | --- | --- | --- | --- | --- | --- |
/// | `Invalid` | | | | | |
/// | `Pending` | | | | | yes |
/// | `Shared` | yes | yes | | | |
/// | `Exclusive` | yes | | yes | | |
/// | `Degraded` | | | | yes | |
/// | `Syncing` | | | | yes | yes |
///
/// Any peer may write in any state, unless a [write guard](crate::CacheBuilder::write_guard) forbids
/// it. [`Cache::can_write`](crate::Cache::can_write) asks that guard.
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
    /// Derives the state of a key. `is_stale` is `None` if no usable value is cached.
    pub(super) const fn new(is_stale: Option<bool>, is_loading: bool, is_local: bool) -> Self {
        match is_stale {
            None if is_loading => Self::Pending,
            None => Self::Invalid,
            Some(false) if is_local => Self::Exclusive,
            Some(false) => Self::Shared,
            Some(true) if is_loading => Self::Syncing,
            Some(true) => Self::Degraded,
        }
    }

    /// Returns `true` if [`Cache::get`](crate::Cache::get) returns a value in this state.
    #[must_use]
    pub const fn can_read(self) -> bool {
        matches!(self, Self::Shared | Self::Exclusive)
    }

    /// Returns `true` if a fresh value is cached and its changes are published to other peers.
    #[must_use]
    pub const fn is_shared(self) -> bool {
        matches!(self, Self::Shared)
    }

    /// Returns `true` if a fresh value is cached and its changes stay in this process.
    #[must_use]
    pub const fn is_exclusive(self) -> bool {
        matches!(self, Self::Exclusive)
    }

    /// Returns `true` if a value is cached that only reads which accept stale values return.
    #[must_use]
    pub const fn is_stale(self) -> bool {
        matches!(self, Self::Degraded | Self::Syncing)
    }

    /// Returns `true` if no fresh value is cached and a load is in flight.
    #[must_use]
    pub const fn awaits_load(self) -> bool {
        matches!(self, Self::Pending | Self::Syncing)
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
