//! Replication tiers, and the settings that a mesh applies to all of its caches.

use std::fmt;

/// How a write reaches the other peers: with or without its value, and with or without a wait.
///
/// | Tier | The record carries | [`write_through`](crate::Cache::write_through) returns |
/// | --- | --- | --- |
/// | `Immediate` | The value, if the cache can push it | When the other peers have applied it |
/// | `Async` | The value | At once |
/// | `Lazy` | An invalidation | At once |
/// | `Auto` | The value if it is small and often read, otherwise an invalidation | At once |
///
/// Every tier removes the old value from every peer. A value is sent only by a cache that has a
/// [`push`](crate::CacheBuilder::push) codec, and it only replaces copies that are already cached.
///
/// A key's tier comes from the first of these that is set: its [policy](crate::Policy::tier), its
/// [cache](crate::CacheBuilder::tier) and the [mesh](crate::MeshBuilder::default_tier). Otherwise
/// it is `Async` in a cache with a push codec, and `Lazy` in any other. A
/// [`ReplicationStrategy`](crate::ReplicationStrategy) can override it for each write.
///
/// See `docs/guide/tiers.md` for how to choose.
///
/// As the mesh's default, `Async` and `Auto` mean `Lazy` for caches without a push codec.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Tier {
    /// The writer waits until no other live peer of its region returns the old value.
    ///
    /// With the `regions` feature, `CacheBuilder::immediate_across` extends the wait to the regions
    /// in the key's [scope](crate::invalidation::Scope).
    #[doc(alias("sync", "synchronous"))]
    Immediate,
    /// The new value is sent in the background, and replaces older copies without a load.
    Async,
    /// Only an invalidation is sent. Other peers load the new value when they next need it.
    Lazy,
    /// `Async` for values under 1 KiB that this peer reads at least ten times per write, and `Lazy`
    /// for all others.
    ///
    /// A key that is no longer read stops being pushed within 16 writes. After a value of 1 KiB or
    /// more, the next write is lazy too.
    Auto,
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Immediate => "immediate",
            Self::Async => "async",
            Self::Lazy => "lazy",
            Self::Auto => "auto",
        })
    }
}

/// The default tier of a mesh, and the tiers that it permits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeshTiers {
    pub(crate) default: Option<Tier>,
    pub(crate) allows_sync: bool,
    pub(crate) allows_async: bool,
}

impl Default for MeshTiers {
    fn default() -> Self {
        Self { default: None, allows_sync: true, allows_async: true }
    }
}

impl MeshTiers {
    pub(crate) const fn allows(self, tier: Tier) -> bool {
        match tier {
            Tier::Immediate => self.allows_sync,
            Tier::Async => self.allows_async,
            Tier::Lazy | Tier::Auto => true,
        }
    }
}
