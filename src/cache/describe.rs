//! Introspection of one key: its state, its entry and the plan for its next write.

use std::fmt;
use std::time::Duration;

use weft_cache::Version;

use super::Shared;
use super::handle::Cache;
use super::state::CoherenceState;
use super::strategy::{Plan, WriteFacts};
use crate::types::{Scope, Tier, check_key};

/// A snapshot of one key in one cache, returned by [`Cache::describe`].
///
/// It has no access time or list of other peers' copies, because a hit records neither.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The key's state.
    pub state: CoherenceState,
    /// Whether a load is in flight. Unlike the state, this also shows the refresh of a fresh value.
    pub is_loading: bool,
    /// The time since the value's load or write began. A pushed value inherits the age of the one
    /// that it replaced. `None` without a value, and after a soft invalidation.
    pub age: Option<Duration>,
    /// The time until a fresh value expires. `None` without one, or if it never expires.
    pub expires_in: Option<Duration>,
    /// The value's [version](crate::cache::Entry::version) in a [local](crate::CacheBuilder::local) cache.
    pub version: Option<Version>,
    /// The value's [version at the source](crate::Versioned), in a cache that pushes values.
    pub source_version: Option<u64>,
    /// The region that wrote that version, if [regions are separate](crate::MeshBuilder::separate_regions)
    /// and the write was made or pushed here. It is remembered for up to 65,536 keys.
    pub writer_region: Option<String>,
    /// The other regions that receive this peer's changes of the key, or `None` for all.
    pub regions: Option<Vec<String>>,
    /// The configured tier. [`Cache::explain`] shows the tier that the next write would use.
    pub tier: Tier,
}

/// The plan for the next write of a key, and its inputs. Returned by [`Cache::explain`].
///
/// It displays as one line, such as `async: auto: at least 10 reads per write (42 reads, 2 writes,
/// last value 8 bytes)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explanation {
    /// The plan. Its tier is never [`Tier::Auto`].
    pub plan: Plan,
    /// The inputs from which the plan was chosen.
    pub facts: WriteFacts,
    /// `false` if the mesh disables the plan's tier, so that the write would fail with
    /// [`PublishError::TierDisabled`](crate::PublishError::TierDisabled).
    pub is_allowed: bool,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WriteFacts { reads, writes, value_bytes, .. } = self.facts;
        let disabled = if self.is_allowed { "" } else { " (disabled)" };
        write!(f, "{}{disabled}: {}", self.plan.tier, self.plan.reason)?;
        match value_bytes {
            Some(bytes) => write!(f, " ({reads} reads, {writes} writes, last value {bytes} bytes)"),
            None if reads > 0 || writes > 1 => write!(f, " ({reads} reads, {writes} writes)"),
            None => Ok(()),
        }
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns the current [`CoherenceState`] of `key` in this cache.
    ///
    /// Like [`describe`](Self::describe), which returns more, this does not count as a read.
    #[must_use]
    pub fn state(&self, key: impl AsRef<[u8]>) -> CoherenceState {
        self.shared.state(key.as_ref())
    }

    /// Returns the state, age, expiry, version, target regions and tier of `key` in this cache.
    ///
    /// This does not count as a read: it changes no statistics, extends no expiry and does not
    /// protect the entry from eviction.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache::<u32>("users")?;
    /// users.reserve("ann").fill(7);
    /// let ann = users.describe("ann");
    /// assert!(ann.state.is_shared() && ann.expires_in.is_some());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn describe(&self, key: impl AsRef<[u8]>) -> Description {
        let (shared, key) = (&self.shared, key.as_ref());
        let (hash, is_local) = (shared.hash(key), shared.is_unpublished(key));
        let is_loading = shared.flights.has_any(&shared.store, hash, key);
        let scope = shared.registry.scopes.find(self.namespace(), key).and_then(Scope::regions);
        let scope = scope.map(|regions| regions.into_iter().map(str::to_owned).collect());
        let mut description = Description {
            state: CoherenceState::new(None, is_loading, is_local),
            is_loading,
            age: None,
            expires_in: None,
            version: None,
            source_version: None,
            writer_region: None,
            regions: if is_local { Some(Vec::new()) } else { scope },
            tier: shared.configured_tier(key).0,
        };
        shared.store.inspect_stale(hash, key, |entry, is_stale| {
            description.state = CoherenceState::new(Some(is_stale), is_loading, is_local);
            description.age = entry.age();
            description.expires_in = entry.expires_in().filter(|_| !is_stale);
            description.version = shared.namespace.is_local.then(|| entry.version());
            description.source_version =
                shared.pushes.as_ref().map(|pushes| pushes.version(entry.value()));
        });
        if let Some((pushes, version)) = shared.pushes.as_ref().zip(description.source_version) {
            description.writer_region = pushes.writers.region(hash, version);
        }
        description
    }

    /// Returns whether a write of `key` would be admitted now: the peer is running, the tier is
    /// allowed, and the [write guard](crate::CacheBuilder::write_guard) agrees.
    #[must_use]
    pub fn can_write(&self, key: impl AsRef<[u8]>) -> bool {
        let (shared, key) = (&self.shared, key.as_ref());
        check_key(key).is_ok()
            && !shared.is_stopped()
            && shared.admit(key, shared.pushes.is_some()).is_ok()
    }

    /// Returns the plan that a write of `key` would use now, with its reason and inputs.
    ///
    /// This calls the cache's [strategy](crate::CacheBuilder::strategy) but not its write guard,
    /// and counts as neither a read nor a write.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// use weft::{Raw, Tier, Versioned};
    /// let prices = mesh.cache_builder::<Versioned<u64>>("prices").push(Raw);
    /// let prices = prices.tier(Tier::Auto).build()?;
    /// assert_eq!(prices.explain("apple").plan.tier, Tier::Lazy);
    /// (0..10).for_each(|_| drop(prices.get("apple")));
    /// assert_eq!(prices.explain("apple").plan.tier, Tier::Async);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn explain(&self, key: impl AsRef<[u8]>) -> Explanation {
        let shared = &self.shared;
        let (facts, plan) = shared.plan(key.as_ref(), shared.pushes.is_some());
        Explanation { is_allowed: shared.registry.tiers.allows(plan.tier), plan, facts }
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    pub(super) fn state(&self, key: &[u8]) -> CoherenceState {
        let hash = self.hash(key);
        let is_loading = self.flights.has_any(&self.store, hash, key);
        let is_stale = self.store.inspect_stale(hash, key, |_, is_stale| is_stale);
        CoherenceState::new(is_stale, is_loading, self.is_unpublished(key))
    }

    /// Returns `true` if single-key writes of `key` stay in this process.
    pub(super) fn is_unpublished(&self, key: &[u8]) -> bool {
        self.namespace.is_local || self.is_local_key(key)
    }
}
