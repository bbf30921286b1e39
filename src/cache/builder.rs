//! Cache configuration and its validation.

use std::any::{Any, type_name};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::{
    AdaptiveTtl, CAPACITY_MAX, DynamicTtl, Horizon, HotTtl, Removal, Settings, is_foreign,
};
use weft_proto::time::unslewed;

use super::Shared;
use super::config::{Config, Reopened, ReplicaConfig};
#[cfg(feature = "regions")]
use super::confirm::RegionWaiter;
use super::digest::{AuditState, DigestFn};
use super::handle::Cache;
use super::push::{PushState, Versioned};
use super::state::CoherenceState;
use super::strategy::ReplicationStrategy;
use super::tiering::{Hooks, check_tiers, needs_push};
use crate::publish::Publisher;
use crate::registry::{NamespaceRef, Registry};
use crate::runtime::Runtime;
use crate::types::{CacheError, Codec, Digest, Policy, Rules, Tier};

/// Keeps the description of a peer's namespaces within one response.
const AUDIT_NAME_CHARS_MAX: usize = 64;

/// Configures and creates a [`Cache`].
///
/// Returned by [`Mesh::cache_builder`](crate::Mesh::cache_builder). By default a cache holds up to
/// 1,000,000 entries, which expire after five minutes.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let pages = mesh.cache_builder::<String>("pages").capacity(10_000).full_keys(true).build()?;
/// assert!(pages.is_empty());
/// # Ok(()) }
/// ```
#[must_use = "call `build` to create the cache"]
pub struct CacheBuilder<V> {
    namespace: String,
    /// The defaults and the application's callbacks. `build` adds the values in `config`.
    pub(crate) settings: Settings<V>,
    /// The settings that were set explicitly.
    config: Config,
    /// The horizon for the staleness bound, if it is not the mesh's.
    horizon: Option<Arc<Horizon>>,
    is_local: bool,
    pushes: Option<PushState<V>>,
    hooks: Option<Box<Hooks>>,
    digest: Option<DigestFn<V>>,
    registry: Arc<Registry>,
    publisher: Publisher,
}

impl<V: Clone + Send + Sync + 'static> CacheBuilder<V> {
    pub(crate) fn runtime(&self) -> &Runtime {
        &self.registry.runtime
    }

    pub(crate) fn new(namespace: &str, registry: Arc<Registry>, publisher: Publisher) -> Self {
        Self {
            namespace: namespace.to_owned(),
            settings: Settings::new(registry.time()),
            config: Config::default(),
            horizon: None,
            is_local: false,
            pushes: None,
            hooks: None,
            digest: None,
            registry,
            publisher,
        }
    }

    /// Sets the maximum number of entries, from 1 to 2^31. Defaults to 1,000,000.
    ///
    /// Entries that have not been used recently are evicted to make room, and a few percent may be
    /// evicted before the cache is completely full. The hash table grows and shrinks with the
    /// entries, so unused capacity costs nothing.
    #[doc(alias = "max_capacity")]
    pub fn capacity(mut self, entries: usize) -> Self {
        self.config.capacity = Some(entries);
        self
    }

    /// Sets the capacity that applies if the cache is new and `capacity` is not called.
    pub(crate) const fn default_capacity(mut self, entries: usize) -> Self {
        self.settings.capacity = entries;
        self
    }

    /// Makes this the cache of decoded values of a replicated namespace.
    pub(crate) fn replica(mut self, capacity: Option<usize>, replica: ReplicaConfig) -> Self {
        (self.config.capacity, self.config.replica) = (capacity, Some(replica));
        self
    }

    /// Limits the total weight of all entries to `max`. Unlimited by default.
    ///
    /// `weigher` computes an entry's weight from its key and value, in bytes or any other unit. It
    /// must always return the same weight for the same entry. The total can exceed `max` by one
    /// entry per concurrently writing thread. The [`capacity`](Self::capacity) still applies.
    ///
    /// A value heavier than `max` is not stored. Removed values are freed a little later. To keep
    /// memory within twice `max`, plus the values being written, a writer can wait about 50 ms for
    /// a read or a destructor. One that blocks for longer holds back the values removed in the
    /// meantime.
    #[doc(alias = "weigher")]
    pub fn max_weight(
        mut self,
        max: u64,
        weigher: impl Fn(&[u8], &V) -> u32 + Send + Sync + 'static,
    ) -> Self {
        self.config.max_weight = Some(max);
        self.settings.weigher = Some((Arc::new(weigher), max));
        self
    }

    /// Sets a listener that is called with the key, value and cause of each removed entry.
    ///
    /// The listener runs within a few seconds of the removal, on the `weft-drops` thread (see
    /// [`Cache`]), so it may block and use caches. It is not called for values that were never
    /// stored, or for entries that remain when the cache's last handle is dropped.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let (evicted, _to_count) = std::sync::mpsc::sync_channel(100);
    /// let pages = mesh.cache_builder::<String>("pages").on_removal(move |removal| {
    ///     if removal.cause == weft::RemovalCause::Evicted {
    ///         let _ = evicted.try_send(removal.key.to_vec());
    ///     }
    /// });
    /// let pages = pages.build()?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("eviction_listener", "removal_listener"))]
    pub fn on_removal(
        mut self,
        listener: impl Fn(&Removal<'_, V>) + Send + Sync + 'static,
    ) -> Self {
        self.config.on_removal = Some(Any::type_id(&listener));
        self.settings.listener = Some(Box::new(listener));
        self
    }

    /// Sets whether writers drop removed values themselves. Defaults to `false`.
    ///
    /// A value of your own type is normally [dropped on another thread](Cache#dropping-values),
    /// which makes overwrites and evictions slower than for a `String`. Enable this if dropping a
    /// value only frees memory, as for a struct of strings and numbers, or an `Arc` of one.
    ///
    /// The value's `Drop` then usually runs within a later call that stores any key. It must not
    /// block, because it could deadlock that call. A panic in it is caught and counted. A cache
    /// with a [removal listener](Self::on_removal) still drops its values on `weft-drops`.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// struct User { name: String, age: u32 }
    /// let users = mesh.cache_builder::<std::sync::Arc<User>>("users").drop_inline(true).build()?;
    /// # Ok(()) }
    /// ```
    pub const fn drop_inline(mut self, is_inline: bool) -> Self {
        self.config.drop_inline = Some(is_inline);
        self
    }

    /// Sets how long an entry stays valid after it is stored. [`Duration::MAX`] means for ever.
    ///
    /// The default is 300 seconds, with a [jitter](Self::jitter) of a tenth, which limits how long a
    /// missed invalidation leaves an old value. It does not apply to entries with a time to idle or a
    /// lease, or to [local](Self::local) caches and keys.
    ///
    /// An entry may expire up to 27 ms early. Its time keeps running while the process is
    /// paused. Time is measured by the system clock, which can run up to 10% slow while a time
    /// service slews it, and can stall on a starved virtual machine.
    #[doc(alias = "ttl")]
    pub fn time_to_live(mut self, ttl: Duration) -> Self {
        self.config.ttl = Some(ttl);
        self
    }

    /// Sets how long an entry stays valid without being read. Unlimited by default.
    ///
    /// Reads reset the idle timer, but not the [time to live](Self::time_to_live).
    #[doc(alias = "tti")]
    pub fn time_to_idle(mut self, idle: Duration) -> Self {
        self.config.idle = Some(idle);
        self
    }

    /// Multiplies an entry's time to live by `factor` on every hit, up to `max`. Off by default.
    ///
    /// Frequently read entries stay cached longer, while the others keep their initial time to
    /// live. `factor` must be finite and greater than 1.
    #[doc(alias = "adaptive_ttl")]
    pub const fn time_to_live_grows(mut self, factor: f32, max: Duration) -> Self {
        self.config.growth = Some((factor, max));
        self
    }

    /// Lengthens the time to live of keys that are read often, and shortens that of keys that are
    /// read rarely. Off by default.
    ///
    /// Unlike [`time_to_live_grows`](Self::time_to_live_grows), this remembers a key's time to live
    /// when its value is reloaded. The history is in a table of at most 1 MiB and 65,536 keys, and
    /// a key that finds no slot there keeps its initial time to live. Entries with
    /// [their own time to live](crate::EntryOptions::ttl) do not adapt.
    ///
    /// Replaces an earlier [`hot_ttl`](Self::hot_ttl). Cannot be combined with
    /// [`time_to_idle`](Self::time_to_idle) or `time_to_live_grows`.
    ///
    /// Restored entries and those that another peer loaded have their own time to live. Each peer
    /// counts its own reads, approximately, with one more table lookup per hit. `refresh_ahead`
    /// measures its fraction against the maximum time to live.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let ttl = weft::DynamicTtl::between(Duration::from_secs(10), Duration::from_secs(600));
    /// let ttl = ttl.gap(Duration::from_secs(2));
    /// let pages = mesh.cache_builder::<String>("pages").dynamic_ttl(ttl).build()?;
    /// # Ok(()) }
    /// ```
    pub const fn dynamic_ttl(mut self, dynamic: DynamicTtl) -> Self {
        self.config.adaptive = Some(AdaptiveTtl::Dynamic(dynamic));
        self
    }

    /// Gives a longer time to live to keys with many hits in a sliding window. Off by default.
    ///
    /// Requires a [`time_to_live`](Self::time_to_live) for the other keys.
    /// [`CacheStats::hot_keys`](crate::CacheStats::hot_keys) counts the hot ones. This replaces an
    /// earlier [`dynamic_ttl`](Self::dynamic_ttl), and has the same limits.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let hot = weft::HotTtl::new(Duration::from_secs(600)).threshold(100);
    /// let pages = mesh.cache_builder::<String>("pages").time_to_live(Duration::from_secs(30));
    /// let pages = pages.hot_ttl(hot).build()?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "sliding_window_ttl")]
    pub const fn hot_ttl(mut self, hot: HotTtl) -> Self {
        self.config.adaptive = Some(AdaptiveTtl::Hot(hot));
        self
    }

    /// Overrides the cache's settings for the keys that match `keys`.
    ///
    /// `keys` is an exact key or a glob pattern, with the syntax of [`Cache::invalidate_pattern`].
    /// If several policies match, an exact key wins, followed by the pattern with the most literal
    /// bytes. A cache can have up to 255 policies. [`Cache::set_policies`] replaces them at run
    /// time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// use weft::Policy;
    /// let pages = mesh.cache_builder::<String>("pages").time_to_live(Duration::from_secs(600));
    /// let pages = pages.policy("/news/*", Policy::new().time_to_live(Duration::from_secs(10)));
    /// let pages = pages.policy("/draft/*", Policy::new().local()).build()?;
    /// # Ok(()) }
    /// ```
    pub fn policy(mut self, keys: impl AsRef<[u8]>, policy: Policy) -> Self {
        self.config.policies.push((keys.as_ref().into(), policy));
        self
    }

    /// Shortens each time to live by a random fraction of at most `part`. Defaults to 0, or
    /// to 0.1 for the default time to live.
    ///
    /// Jitter keeps entries that were stored together from expiring together. `part` must be
    /// between 0 and 1.
    pub fn jitter(mut self, part: f32) -> Self {
        self.config.jitter = Some(part);
        self
    }

    /// Limits how stale a returned value can be. Unlimited by default.
    ///
    /// A lookup is a hit only if the value was loaded within the last `max`, or if this peer has
    /// provably applied every invalidation issued more than `max` ago. By default the bound covers
    /// only reachable peers. It holds during a network partition only with
    /// [`HorizonPolicy::Strict`](crate::mesh::HorizonPolicy::Strict).
    ///
    /// The bound is in real time. Because a host's clock can be slewed by up to 10%, one ninth of
    /// `max` is reserved as a safety margin. Each hit costs an extra read of the system clock.
    ///
    /// This setting cannot be combined with [`grace`](Self::grace) or
    /// [`stale_while_revalidate`](Self::stale_while_revalidate).
    #[doc(alias = "bounded_staleness")]
    pub const fn max_staleness(mut self, max: Duration) -> Self {
        self.config.max_staleness = Some(max);
        self
    }

    /// Like [`max_staleness`](Self::max_staleness), but uses the `horizon` of other `regions`,
    /// which is never ahead of the mesh's.
    #[cfg(feature = "regions")]
    pub(crate) fn bounded_by(
        mut self,
        horizon: Arc<Horizon>,
        mut regions: Vec<String>,
        max: Duration,
    ) -> Self {
        regions.sort_unstable();
        regions.dedup();
        self.config.staleness_regions = Some(regions);
        Self { horizon: Some(horizon), ..self.max_staleness(max) }
    }

    /// Sets when every invalidation is applied again: after 100 ms to 60 s, or never with zero.
    ///
    /// The repeat removes old values that were reloaded from a lagging database replica, or before a
    /// commit that followed its invalidation. It is due within 1.25 times the delay plus 0.2 s.
    /// Repeats are not published, so set the delay in every process that reads the namespace, and on
    /// all caches whose loaders read each other. Pending repeats take up to 4 MiB, or about 400,000
    /// keys per delay.
    ///
    /// The default is 5 s, and costs one more load of a changed key. Setting a delay also closes the
    /// default's gaps, for more loads:
    ///
    /// | | By default | With a delay |
    /// | --- | --- | --- |
    /// | A written or pushed value | Stays | Is removed by its repeat |
    /// | A new cache | Keeps its values | Is emptied once, which a store's warm-up waits for |
    /// | Repeats that do not fit | Are dropped | Empty the cache |
    /// | `once_per_cluster` | Has no repeats | Shares fewer loads |
    /// | A standalone mesh | Has no repeats | Has repeats |
    /// | A [warm restart](crate::MeshBuilder::resume) | Has repeats | Is refused |
    /// | A [local](Self::local) cache | Has no repeats | Is refused |
    #[doc(alias("double_delete", "replica_lag"))]
    pub const fn repeat_after(mut self, delay: Duration) -> Self {
        self.config.repeat_after = Some(delay);
        self
    }

    /// Sets whether each write publishes an [intent](crate::Write#intents). Defaults to `true`.
    ///
    /// An intent costs a round trip, about ten times the CPU time of a write without one, and is sent
    /// regardless of the [send interval](crate::MeshBuilder::send_interval). Without it, a process that
    /// dies just after its commit leaves the old value cached until it expires.
    pub const fn write_intents(mut self, is_enabled: bool) -> Self {
        self.config.write_intents = Some(is_enabled);
        self
    }

    /// Sets whether [softly invalidated](crate::Invalidate::soft) values are kept while they are
    /// reloaded. Defaults to `false`.
    ///
    /// [`Cache::get_or_load_stale`] returns such values, marked as stale. When this is `false`, a
    /// soft invalidation removes the entry like any other.
    pub const fn stale_while_revalidate(mut self, keeps_stale: bool) -> Self {
        self.config.keeps_stale = Some(keeps_stale);
        self
    }

    /// Sets how long an expired value is kept as a fallback. Off by default.
    ///
    /// During the grace period, [`LoadingCache`](crate::LoadingCache) and
    /// [`Cache::get_or_load_stale`] can return the value, marked as stale, when no fresh one is
    /// available. [`Cache::get`] never returns it, and an invalidation removes it immediately.
    #[doc(alias = "stale_if_error")]
    pub const fn grace(mut self, grace: Duration) -> Self {
        self.config.grace = Some(grace);
        self
    }

    /// Sets the time limit of a load. Unlimited by default.
    ///
    /// A load that exceeds it is dropped, and all of its callers get
    /// [`LoadError::TimedOut`](crate::LoadError::TimedOut). This works on any executor, but not on
    /// a cache inherited through a fork. It is also the default
    /// [`hard_timeout`](crate::loading::LoadingBuilder::hard_timeout) of a loading cache. The
    /// query of a dropped load may still run, so also set a statement timeout or limit the pool.
    ///
    /// Without a limit, a load is overdue after five seconds. If a successful load of the cache has
    /// taken longer, it is overdue after twice that time, until that load's key loads faster. One
    /// waiter of an overdue load starts another, and the first value is used. A cache starts one
    /// such load, and the next after 10, 20 and then every 30 seconds. Once one of them is fast, it
    /// restarts all older overdue loads, and forgets its slowest load.
    pub const fn load_timeout(mut self, timeout: Duration) -> Self {
        self.config.load_timeout = Some(timeout);
        self
    }

    /// Sets whether invalidations carry the full key instead of its 64-bit hash. Defaults to
    /// `false`.
    ///
    /// Consumers can [request the keys](crate::Mesh::request_keys) instead. A full repair log keeps
    /// only the hashes of long keys, so a record that arrives by repair may still lack its key.
    pub const fn full_keys(mut self, full_keys: bool) -> Self {
        self.config.full_keys = Some(full_keys);
        self
    }

    /// Sets how writes reach the other peers, for keys whose [policy](Policy::tier) does not.
    ///
    /// See [`Tier`] for the default. [`Tier::Async`] and [`Tier::Auto`] require
    /// [`push`](CacheBuilder::push). `Auto` counts reads in a 128 KiB table, which slows hits.
    #[doc(alias = "replication")]
    pub const fn tier(mut self, tier: Tier) -> Self {
        self.config.tier = Some(tier);
        self
    }

    /// Sets how long an [immediate](Tier::Immediate) write waits for other peers before it fails
    /// with [`Unconfirmed`](crate::cache::Unconfirmed).
    ///
    /// Defaults to 30 seconds. It must not be zero, and values above one hour are treated as one
    /// hour. It includes the time in the publish queue. The wait covers everything that this peer
    /// queued earlier, even if the write has high priority.
    pub const fn immediate_timeout(mut self, timeout: Duration) -> Self {
        self.config.immediate_timeout = Some(timeout);
        self
    }

    #[cfg(feature = "regions")]
    pub(crate) fn with_region_waiter(mut self, waiter: RegionWaiter) -> Self {
        self.config.immediate_across = Some(true);
        self.hooks.get_or_insert_default().regions = Some(waiter);
        self
    }

    /// Lets `strategy` choose the tier, priority and quorum of each write, in place of the
    /// configured tier.
    ///
    /// The cache then counts reads as it does for [`Tier::Auto`].
    pub fn strategy(mut self, strategy: impl ReplicationStrategy) -> Self {
        self.config.strategy = Some(Any::type_id(&strategy));
        self.hooks.get_or_insert_default().strategy = Some(Box::new(strategy));
        self
    }

    /// Sets a function that can refuse a write before the source changes.
    ///
    /// `guard` receives the key and its state when a write begins, and each key of a group write.
    /// If it returns an error or panics, the write fails with
    /// [`PublishError::Refused`](crate::PublishError::Refused). It runs on the writer's thread
    /// with no lock or queue slot held, so it may block or use the cache.
    ///
    /// The guard is not a lock: the state can change once it returns. Invalidations, loads,
    /// transactions and other peers' writes are never refused.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache_builder::<String>("users").write_guard(|key, _state| {
    ///     if key.starts_with(b"eu/") { Ok(()) } else { Err("this service owns only eu/".into()) }
    /// });
    /// assert!(users.build()?.begin_write("us/ann").await.is_err());
    /// # Ok(()) }
    /// ```
    pub fn write_guard(
        mut self,
        guard: impl Fn(&[u8], CoherenceState) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.config.write_guard = Some(Any::type_id(&guard));
        self.hooks.get_or_insert_default().guard = Some(Box::new(guard));
        self
    }

    /// Lets `weft audit` compare this cache's values with other peers' copies. Off by default.
    ///
    /// `digest` must add the parts of a value that all peers should agree on, in a fixed order.
    /// Leave out anything that depends on the peer, such as the time of the load. Only peers with
    /// the same `name` are compared, so change it whenever the function's output changes. Names
    /// are cut to 64 characters.
    ///
    /// The function runs only during an audit, on the thread `weft-audit`, on a clone of the value
    /// and with no lock held. If it panics or blocks, the audit reports that and the cache is
    /// unaffected. Lookups cost the same with or without it.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache_builder::<(String, u32)>("users").audit("v1", |(name, age), digest| {
    ///     digest.update(name);
    ///     digest.update(age.to_le_bytes());
    /// });
    /// let users = users.build()?;
    /// # Ok(()) }
    /// ```
    pub fn audit(
        mut self,
        name: &str,
        digest: impl Fn(&V, &mut Digest) + Send + Sync + 'static,
    ) -> Self {
        self.config.audit = Some(name.chars().take(AUDIT_NAME_CHARS_MAX).collect());
        self.digest = Some(Arc::new(digest));
        self
    }

    /// Sets whether each read within a sampled span emits a `weft get` span. Defaults to `false`.
    ///
    /// A span costs far more than a hit. Loads and writes emit their spans regardless.
    #[cfg(feature = "opentelemetry")]
    pub const fn trace_reads(mut self, is_traced: bool) -> Self {
        self.config.trace_reads = Some(is_traced);
        self
    }

    /// Makes the cache local to this process.
    ///
    /// A local cache publishes nothing and ignores other peers' invalidations for its namespace.
    /// Because no other peer can change its entries, it supports
    /// [transactions](Cache::transaction). Entries still expire and can be evicted.
    ///
    /// Acknowledgements and consistency tokens cover only published changes, so they say nothing
    /// about a local cache.
    pub const fn local(mut self) -> Self {
        self.is_local = true;
        self
    }

    /// Creates the cache, or returns a handle to it if the namespace is already open in this mesh.
    ///
    /// An open cache keeps its settings. Those that this builder leaves unset are inherited, and
    /// those that it sets must match. A [removal listener](Self::on_removal) or write guard matches
    /// only the same closure or function, and a strategy only the same type. For
    /// [`max_weight`](Self::max_weight), only the limit is compared, and for
    /// [`audit`](Self::audit) only the name. In all cases the first builder's callback stays in use.
    ///
    /// # Errors
    ///
    /// Returns a [`CacheError`], and creates nothing, if the namespace name or a setting is
    /// invalid, or if the table cannot be allocated. If the namespace is already open, it also
    /// fails if the value type or a setting differs; see [`CacheError::SettingMismatch`].
    pub fn build(self) -> Result<Cache<V>, CacheError> {
        let Self { mut settings, config, registry, mut publisher, is_local, pushes, .. } = self;
        let namespace =
            NamespaceRef::new(&self.namespace, config.full_keys == Some(true), is_local)?;
        let capacity = config.capacity.unwrap_or(settings.capacity);
        settings.capacity = capacity;
        settings.ttl = config.ttl.filter(|&ttl| ttl != Duration::MAX);
        settings.default_ttl = config.default_ttl(is_local);
        settings.idle = config.idle;
        settings.growth = config.growth;
        settings.jitter = config.jitter.unwrap_or(0.0);
        settings.is_foreign &= config.drop_inline != Some(true);
        (settings.keeps_stale, settings.grace) = (config.keeps_stale == Some(true), config.grace);
        if !(1..=CAPACITY_MAX).contains(&capacity) {
            return Err(CacheError::Capacity { capacity, max: CAPACITY_MAX });
        }
        if !(0.0..=1.0).contains(&settings.jitter) {
            return Err(CacheError::Jitter { jitter: settings.jitter });
        }
        let grows = |(factor, _): &(f32, Duration)| *factor > 1.0 && factor.is_finite();
        if let Some((factor, _)) = settings.growth.filter(|growth| !grows(growth)) {
            return Err(CacheError::Growth { factor });
        }
        if let Some(adaptive) = config.adaptive {
            let extends = config.idle.is_some() || config.growth.is_some();
            adaptive.check(config.ttl, extends).map_err(|what| CacheError::AdaptiveTtl { what })?;
        }
        if pushes.is_none() && needs_push(config.tier) {
            return Err(CacheError::NeedsPush);
        }
        if config.immediate_timeout == Some(Duration::ZERO) {
            return Err(CacheError::ZeroTimeout);
        }
        config.check_repeats(&registry, is_local)?;
        // Validate the policies before creating anything.
        check_tiers(&config.policies, pushes.is_some())?;
        let is_bounded = config.max_staleness.is_some();
        Rules::default().set(config.policies.clone(), is_bounded, config.ttl, |_, _| {})?;
        let serves_stale = settings.keeps_stale || settings.grace.is_some();
        if serves_stale && config.max_staleness.is_some() {
            return Err(CacheError::StaleAndBounded);
        }
        let mut horizon = self.horizon.unwrap_or_else(|| Arc::clone(registry.horizon()));
        if is_local {
            horizon = Arc::new(Horizon::alone());
            publisher = publisher.without_queue();
            settings.has_versions = true;
        }
        settings.max_staleness = config.max_staleness.map(|max| {
            // Saturates at 584 years, which is effectively unbounded.
            (u64::try_from(unslewed(max).as_nanos()).unwrap_or(u64::MAX), horizon)
        });
        settings.restores = !is_local && registry.resumption().is_enabled();
        let weak_registry = Arc::downgrade(&registry);
        settings.wake = Some(Arc::new(move || {
            if let Some(registry) = weak_registry.upgrade() {
                registry.wake_housekeeper();
            }
        }));
        let (shared_registry, hooks, digest) = (Arc::clone(&registry), self.hooks, self.digest);
        let create = |namespace| {
            let effective = config.clone().with_defaults(capacity);
            let mut shared = Shared::new(
                settings,
                namespace,
                shared_registry,
                publisher,
                pushes,
                hooks,
                effective,
            )?;
            shared.audit = digest.map(AuditState::new);
            shared.store.set_adaptive_ttl(0, config.adaptive);
            shared
                .set_policies(config.policies.clone())
                .expect("invariant: the policies were validated above");
            Ok(shared)
        };
        let cache = Cache::new(registry.cache(namespace, type_name::<V>(), create)?);
        let shared = &cache.shared;
        shared.config.check(Reopened(&self.namespace), &config, &shared.rules)?;
        shared.registered_at.get_or_init(|| {
            shared.begin_repeating();
            registry.time().now().as_nanos()
        });
        registry.wake_housekeeper();
        Ok(cache)
    }
}

impl<V: Clone + Send + Sync + 'static> CacheBuilder<Versioned<V>> {
    /// Sends written values of up to 60 KiB along with their invalidations (write-update).
    ///
    /// A peer that has an older version of the key replaces it with the new value, which saves a
    /// miss and a load. Use this for values that change often and are read by many peers.
    /// [`CacheStats::replaced`](crate::CacheStats::replaced) counts the replacements. A [`Tier`]
    /// can limit pushing to some keys.
    ///
    /// If `encode` panics, the panic reaches the writer and the key is invalidated. If `decode`
    /// panics, the key stays uncached. Each cache queues at most 16 MiB of values for decoding.
    /// One thread decodes for the whole process, so a slow codec delays the new values of all
    /// caches, but not the removal of the old ones.
    ///
    /// # Examples
    ///
    /// ```
    /// # struct Db; impl Db { async fn raise(&self, _: &str) -> Result<(u64, u64), std::io::Error> { Ok((7, 120)) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("shop").start().await?, Db);
    /// use weft::{Raw, Versioned};
    /// let prices = mesh.cache_builder::<Versioned<u64>>("prices").push(Raw).build()?;
    /// let write = prices.begin_write("apple").await?;
    /// let (row_version, price) = db.raise("apple").await?;
    /// write.insert(Versioned::new(row_version, price)); // Replaces older prices on other peers.
    /// # Ok(()) }
    /// ```
    ///
    /// # Requirements
    ///
    /// The source's version of a key must always increase, even when the key is deleted and
    /// recreated. Row versions that restart from zero are not suitable. A value that represents
    /// "not found" also needs a version higher than all earlier ones.
    ///
    /// If you change the value type, also change the codec's [name](Codec::name) or the namespace.
    /// Enable pushing on all peers of a namespace or on none. A peer that does not push, or whose
    /// codec has a different name, treats a pushed value as a plain invalidation.
    ///
    /// # Guarantees
    ///
    /// Pushing never leaves a peer with an older value, whatever order the changes arrive in. The
    /// effect depends on what the receiving peer has cached:
    ///
    /// | Cached entry | Effect |
    /// | --- | --- |
    /// | Lower version | Replaced. The new value expires when the old one would have. |
    /// | Higher version | Kept. |
    /// | Same version, or an entry with tags | Removed, as by a plain invalidation. |
    /// | None | Nothing is stored, because the key may have been deleted since. |
    ///
    /// The old value is removed before the new one is decoded, so a second change that arrives
    /// during decoding leaves the key uncached.
    ///
    /// Group writes, writes with [options](crate::EntryOptions) and writes with
    /// [`cascade`](crate::Write::cascade) are sent as plain invalidations.
    #[doc(alias = "write_update")]
    pub fn push(mut self, codec: impl Codec<V>) -> Self {
        self.settings.version_of = Some(|value| value.version);
        self.settings.is_foreign = is_foreign::<V>();
        self.config.push = Some(codec.name().to_owned());
        self.pushes = Some(PushState::new(codec));
        self
    }
}

impl<V> fmt::Debug for CacheBuilder<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheBuilder")
            .field("namespace", &self.namespace)
            .field("config", &self.config)
            .field("is_local", &self.is_local)
            .finish_non_exhaustive()
    }
}
