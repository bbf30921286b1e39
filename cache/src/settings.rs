//! Configuration of a store.

use std::sync::Arc;
use std::time::Duration;

use super::clock::TimeSource;
use super::horizon::Horizon;
use super::policy::KeyPolicy;
use super::removal::{Listener, is_foreign};

/// Default capacity of a namespace, in entries.
const CAPACITY_DEFAULT: usize = 1_000_000;
/// Largest configurable capacity of a namespace, in entries. Bucket indices within a shard have 24
/// bits.
pub const CAPACITY_MAX: usize = 1 << 31;

/// A function that returns an entry's weight.
pub(crate) type Weigher<V> = Arc<dyn Fn(&[u8], &V) -> u32 + Send + Sync>;

/// A function that returns a key's policy.
pub(crate) type PolicyOf = Arc<dyn Fn(&[u8]) -> KeyPolicy + Send + Sync>;

/// See the fields of [`Settings`] with these names.
pub(crate) struct Bugs {
    pub(crate) leases_revive: bool,
    pub(crate) pushes_blind: bool,
}

/// The lifetime of entries for which nothing else sets an expiry.
#[derive(Clone, Copy, Debug)]
pub struct DefaultTtl {
    /// The time to live, in nanoseconds.
    pub nanos: u64,
    /// See [`Settings::jitter`].
    pub jitter: f32,
}

/// Configuration of a [`Store`](super::Store).
pub struct Settings<V> {
    /// Maximum number of entries, from 1 to [`CAPACITY_MAX`]. Defaults to 1,000,000.
    pub capacity: usize,
    /// A function that weighs an entry, and the maximum total weight.
    pub weigher: Option<(Weigher<V>, u64)>,
    /// Default time to live. An entry can override it.
    pub ttl: Option<Duration>,
    /// Applies to entries that have no time to live, time to idle or lease.
    pub default_ttl: Option<DefaultTtl>,
    /// Time to idle: how long an entry is kept without being read. The time to live still applies.
    pub idle: Option<Duration>,
    /// Adaptive time to live: the factor applied on each hit, and the maximum lifetime.
    pub growth: Option<(f32, Duration)>,
    /// Largest fraction of the time to live, from 0 to 1, that is subtracted at random.
    pub jitter: f32,
    /// Returns the policy of a key. Called under locks, so it must not run application code.
    pub policy_of: Option<PolicyOf>,
    /// The staleness bound in nanoseconds, and the freshness watermark that reads check it against.
    pub max_staleness: Option<(u64, Arc<Horizon>)>,
    /// Whether softly invalidated values are kept for readers that accept stale values. See
    /// [`Store::with_stale`](super::Store::with_stale).
    pub keeps_stale: bool,
    /// How long after expiry an entry is kept for readers that accept stale values.
    pub grace: Option<Duration>,
    /// Whether values are dropped on the dedicated drop thread instead of the writing thread.
    pub is_foreign: bool,
    /// Whether each value gets a unique version for transaction conditions. Intended for stores
    /// that are the source of truth. Each load and write then updates a shared cache line.
    pub has_versions: bool,
    /// Returns a value's version at its source, for [`Store::outdate`](super::Store::outdate).
    /// Called under a lock, so it must not run application code.
    pub version_of: Option<fn(&V) -> u64>,
    /// Whether entries from a previous process will be [restored](super::Store::restore).
    pub restores: bool,
    /// The store's clock.
    pub time: TimeSource,
    /// Injected bug: granting an expired lease again revives the entries that were attached to it.
    #[cfg(feature = "planted")]
    pub leases_revive: bool,
    /// Injected bug: a pushed value also replaces newer values.
    #[cfg(feature = "planted")]
    pub pushes_blind: bool,
    /// Called on the drop thread for every removed entry.
    pub listener: Option<Listener<V>>,
    /// Called when housekeeping is due earlier than it was scheduled.
    pub wake: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl<V: 'static> Settings<V> {
    /// Returns the default settings: a capacity limit and no expiry.
    pub fn new(time: TimeSource) -> Self {
        Self {
            capacity: CAPACITY_DEFAULT,
            weigher: None,
            ttl: None,
            default_ttl: None,
            idle: None,
            growth: None,
            jitter: 0.0,
            policy_of: None,
            max_staleness: None,
            keeps_stale: false,
            grace: None,
            is_foreign: is_foreign::<V>(),
            has_versions: false,
            restores: false,
            version_of: None,
            time,
            #[cfg(feature = "planted")]
            leases_revive: false,
            #[cfg(feature = "planted")]
            pushes_blind: false,
            listener: None,
            wake: None,
        }
    }

    /// Returns the injected bugs. Without the feature `planted`, each is the constant `false`.
    #[inline]
    pub(crate) const fn bugs(&self) -> Bugs {
        #[cfg(feature = "planted")]
        return Bugs { leases_revive: self.leases_revive, pushes_blind: self.pushes_blind };
        #[cfg(not(feature = "planted"))]
        Bugs { leases_revive: false, pushes_blind: false }
    }
}
