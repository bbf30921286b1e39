//! Bounded concurrent hash table for one namespace, with sharded writes and lock-free reads.
//!
//! This module has the single-key write path. The submodules add lock-free reads (`lookup`),
//! batches of invalidations (`batch`), multi-key operations (`group`), soft invalidation (`stale`),
//! pushed values (`push`), warm restart (`restore`), background maintenance (`sweep`), deferred
//! drops (`ownership`), the limit on removed values (`reclaim`), cache prefetching (`prefetch`),
//! values with unknown tags (`attachments`) and the slow path of hits (`observe`).
//!
//! A writer locks the key's shard once. Application code never runs under that lock, and the
//! weigher is the only application code that this module calls (see `ownership`, and `Garbage` in
//! `raw`). A bucket's fence stamp is written under the same lock as the removal it records, and is
//! compared under the same lock as the fill it guards.
//!
//! The steps of an insertion are always inlined. Copying an entry's metadata between calls made
//! overwrites measurably slower.

mod attached_keys;
mod attachments;
mod batch;
mod group;
mod lookup;
mod observe;
mod ownership;
mod prefetch;
mod push;
mod received;
mod reclaim;
mod restore;
mod stale;
mod sweep;

use std::sync::OnceLock;
use std::time::Duration;

use crossbeam::utils::CachePadded;
use weft_proto::id::KeyHash;
use weft_proto::shards::{ShardSet, shard_of};

use crate::adaptive::AdaptiveTtls;
use crate::clock::{Clock, Tick};
use crate::counters::LookupCounters;
use crate::entry::EntryMeta;
use crate::error::{NotStored, TooHeavy};
use crate::fence::{self, ChangedKeys, Fence, SEQ_STEP, Ticket, Unattached};
use crate::lease::{LeaseRefused, Leases, is_lease};
use crate::pattern::Pattern;
use crate::policy::{KeyPolicy, Policies, Times};
use crate::raw::{FreeLists, Garbage, Header, NoMemory, OwnedNode, Table};
use crate::settings::{CAPACITY_MAX, Settings};
use crate::shard::{ENTRIES_PER_BUCKET, Search, Shard, Weight, WriteContext, shards_for};
use crate::stats::{CacheStats, LoadCounters};
use crate::sync::atomic::{AtomicBool, AtomicU32};
use crate::sync::{Guard, Home, Mutex, MutexGuard, PoisonError, pin, thread_index};
use attached_keys::AttachedKeys;
use group::GroupSeqLock;
use ownership::Incoming;
use received::CoherenceCounters;
use reclaim::Allowance;
use sweep::SweepState;

pub use attachments::Usage;
pub use group::{Change, Condition, NotCommitted};
pub use ownership::Held;
pub use received::KeyRemoval;
#[cfg(all(test, not(feature = "interleaved")))]
pub(crate) use sweep::FREE_INTERVAL;

/// The writer-side state of a table, with one lock for each array of buckets.
type Shards<V> = Box<[CachePadded<Mutex<Shard<V>>>]>;

/// The concurrent cache of one namespace, bounded by entry count and optionally by weight.
pub struct Store<V> {
    fence: Fence,
    /// A second fence that records only hard invalidations, if the store keeps stale values. See
    /// `stale`.
    hard_fence: Option<Fence>,
    clock: Clock,
    leases: Leases,
    policies: Policies,
    /// Allocated when the first adaptive time to live is set.
    adaptive: OnceLock<AdaptiveTtls>,
    table: Table<V>,
    shards: Shards<V>,
    shard_capacity: usize,
    garbage: Garbage<V>,
    free_lists: FreeLists<V>,
    allowance: CachePadded<Option<Allowance>>,
    counters: LookupCounters,
    groups: CachePadded<GroupSeqLock>,
    /// Padded, because the event loop writes it for every batch that it receives.
    coherence: CachePadded<CoherenceCounters>,
    weight: CachePadded<Weight>,
    settings: Settings<V>,
    /// Whether a hit has shortened an entry's life, which the deadlines of sweeps do not reflect.
    is_expiry_advanced: AtomicBool,
    /// The bits of [`Usage`].
    usage: AtomicU32,
    attached_keys: AttachedKeys,
    sweep: Mutex<SweepState>,
    pub(super) loads: LoadCounters,
    home: Home,
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Creates a store. Its table starts small, and grows with the entries up to the capacity.
    ///
    /// # Errors
    /// Returns [`NoMemory`] if the fixed part of the store cannot be allocated.
    pub fn new(mut settings: Settings<V>) -> Result<Self, NoMemory> {
        let capacity = settings.capacity.clamp(1, CAPACITY_MAX);
        let count = shards_for(capacity);
        let shard_capacity = capacity / count;
        let weight_max = settings.weigher.as_ref().map(|(_, max)| *max);
        let shard = || CachePadded::new(Mutex::new(Shard::new(shard_capacity)));
        let mut fence = Fence::new()?;
        fence.changed_keys = settings.restores.then(ChangedKeys::new);
        let listener = settings.listener.take();
        settings.is_foreign |= listener.is_some();
        let garbage = Garbage::new(settings.is_foreign, (capacity, weight_max), listener);
        let growth = settings.growth.map(|(growth, _)| growth);
        let (idle, grace) = (settings.idle, settings.grace);
        let times = Times { idle, grace, growth, refresh_ahead: None };
        Ok(Self {
            hard_fence: settings.keeps_stale.then(|| fence.sibling()).transpose()?,
            fence,
            clock: Clock::new(settings.time.clone()),
            leases: Leases::new()?,
            policies: Policies::new(times)?,
            adaptive: OnceLock::new(),
            table: Table::new(count, shard_capacity.div_ceil(ENTRIES_PER_BUCKET))?,
            shards: (0..count).map(|_| shard()).collect(),
            shard_capacity,
            garbage,
            free_lists: FreeLists::new(),
            allowance: CachePadded::new(Allowance::new(capacity, weight_max)),
            counters: LookupCounters::new(),
            groups: CachePadded::default(),
            coherence: CachePadded::default(),
            weight: CachePadded::new(Weight::new(weight_max.unwrap_or(0), count)),
            settings,
            is_expiry_advanced: AtomicBool::new(false),
            usage: AtomicU32::new(0),
            attached_keys: AttachedKeys::default(),
            sweep: Mutex::new(SweepState::default()),
            loads: LoadCounters::default(),
            home: Home::here(),
        })
    }

    /// Completes a write by storing its value, unless the key was invalidated or written after
    /// `ticket` was taken.
    ///
    /// Take the ticket before changing the source. In either case, other in-flight writes and loads
    /// of the key will not be stored. The source may have ordered two concurrent writes differently
    /// from this store, so a write that detects another one removes the entry.
    ///
    /// # Errors
    /// Returns [`NotStored`] if the value was not stored. The key is still invalidated.
    #[inline(always)]
    pub fn write(
        &self,
        ticket: Ticket,
        hash: KeyHash,
        key: &[u8],
        value: V,
        meta: EntryMeta<'_>,
    ) -> Result<(), NotStored> {
        let mut incoming = Incoming::new(value, &self.garbage);
        let weight = self.validate(key, &mut incoming, meta).inspect_err(|_| self.remove(hash))?;
        let node = self.new_node(hash, key, incoming.take(), meta, weight, ticket);
        let seq = self.fence.advance();
        let stored = self.with_shard_of(hash, |shard, context| {
            let overtaken = self.fence.overtaken(hash, ticket);
            self.fence.stamp(hash, seq);
            if overtaken || self.fence.covers(key, meta.tags, ticket) {
                shard.counts.writes_overtaken += 1;
                shard.remove(context, hash.0);
                return Err(node);
            }
            shard.counts.writes += 1;
            shard.put(context, node);
            Ok(())
        });
        self.finish_insertion(hash);
        stored.map_err(|node| self.reject_overtaken(node, weight))
    }

    /// Invalidates every entry with this hash. In-flight loads of the hash will not be stored.
    pub fn remove(&self, hash: KeyHash) {
        if !self.is_here() {
            let mut hash_shards = ShardSet::NONE;
            hash_shards.insert(shard_of(hash));
            return self.flush(&hash_shards);
        }
        self.prefetch(hash);
        let seq = self.fence.advance();
        self.with_shard_of(hash, |shard, context| {
            self.fence.stamp(hash, seq);
            shard.remove(context, hash.0);
        });
    }

    /// Like [`remove`](Self::remove), but keeps a valid value from a write or a push.
    pub fn remove_unless_written(&self, hash: KeyHash) {
        if !self.is_here() {
            return self.remove(hash);
        }
        let seq = self.fence.advance();
        self.with_shard_of(hash, |shard, context| {
            // A refresh in flight could otherwise replace that value with an older one.
            self.fence.stamp(hash, seq);
            let mut is_written = false;
            shard.for_each(context, hash.0, |node| {
                is_written |= fence::is_written(node.fence_seq()) && !self.is_dead(node);
            });
            if !is_written {
                shard.remove(context, hash.0);
            }
        });
    }

    /// Rejects the loads of this hash that are in flight, but keeps its entry.
    pub fn refuse_loads(&self, hash: KeyHash) {
        if self.is_here() {
            let seq = self.fence.advance();
            self.with_shard_of(hash, |_, _| self.fence.stamp(hash, seq));
        }
    }

    /// Rejects the loads in flight that return this tag, but keeps the entries that have it.
    pub fn refuse_loads_with_tag(&self, tag: u32) {
        if self.is_here() {
            self.fence.refuse_tag(tag);
        }
    }

    /// Rejects all loads in flight, but keeps the entries.
    pub fn refuse_all_loads(&self) {
        if self.is_here() {
            self.fence.refuse_all();
        }
    }

    /// Invalidates all entries in constant time.
    pub fn clear(&self) {
        self.flush(&ShardSet::ALL);
    }

    /// Invalidates every key whose hash falls into one of the given hash shards.
    pub fn flush(&self, flushed: &ShardSet) {
        let is_here = self.is_here();
        let invalidate = |fence: &Fence| {
            if is_here {
                fence.invalidate_hash_shards(flushed)
            } else {
                fence.invalidate_after_fork(flushed)
            }
            true
        };
        self.invalidate(invalidate);
    }

    /// Invalidates a key, and then the entries derived from it, which have the tag `dependents`.
    ///
    /// In the reverse order, an entry derived from the old value between the two steps would
    /// survive.
    pub fn cascade(&self, hash: KeyHash, dependents: u32) {
        self.remove(hash);
        self.remove_attached(dependents, Unattached::All);
    }

    /// Invalidates all entries that have the tag, or may have it.
    pub fn remove_tag(&self, tag: u32) {
        self.note_usage(Usage::Invalidated);
        self.remove_attached(tag, Unattached::All);
    }

    /// Invalidates all entries whose keys begin with `prefix`.
    pub fn remove_prefix(&self, prefix: &[u8]) {
        if !self.is_here() {
            return self.clear();
        }
        self.invalidate(|fence| fence.invalidate_prefix(prefix));
    }

    /// Invalidates all entries whose keys match `pattern`.
    pub fn remove_pattern(&self, pattern: &Pattern) {
        if !self.is_here() {
            return self.clear();
        }
        self.invalidate(|fence| fence.invalidate_pattern(pattern));
    }

    /// Applies a bulk invalidation to both fences. `invalidate` returns whether the sweep can wait.
    ///
    /// The main fence goes first. A load that starts between the two steps predates the hard
    /// fence's stamp, but its value is still current.
    fn invalidate(&self, invalidate: impl Fn(&Fence) -> bool) {
        let can_wait = self.groups.atomically(|| invalidate(&self.fence))
            & self.hard_fence.as_ref().is_none_or(&invalidate);
        if self.is_here() {
            self.request_sweep(can_wait);
        }
    }

    /// Returns a fence ticket. Call this before a load reads the source or a write changes it.
    #[inline]
    pub fn begin_fill(&self) -> Ticket {
        let started_at = self.now_nanos();
        if self.settings.has_versions {
            return self.fence.begin_unique(started_at);
        }
        self.fence.begin(started_at)
    }

    /// Returns [`Ticket::earlier`], unless that would overstate the value's freshness.
    ///
    /// An entry cannot be older than its store, which is harmless once the horizon is not either.
    pub fn backdate(&self, ticket: Ticket, by: Duration) -> Option<Ticket> {
        let is_proven = self
            .settings
            .max_staleness
            .as_ref()
            .is_none_or(|(_, horizon)| self.clock.since_base(horizon.proven().as_nanos()) > 0);
        (is_proven || by <= Duration::from_nanos(ticket.started_at)).then(|| ticket.earlier(by))
    }

    /// Returns the precise time since the cache was created. A ticket's time cannot measure a load,
    /// because it is usually rounded down to a tick.
    pub(super) fn uptime(&self) -> Duration {
        Duration::from_nanos(self.clock.nanos())
    }

    pub(super) fn latest_tag(&self) -> u64 {
        self.fence.latest_tag()
    }

    /// Stores a loaded value, unless the key was invalidated after the load began.
    ///
    /// Do not call this while [`is_clogged`](Self::is_clogged) returns `true`.
    ///
    /// # Errors
    /// Returns [`NotStored`] if the value was rejected. The cache is unchanged.
    #[inline(always)]
    pub fn fill(
        &self,
        ticket: Ticket,
        hash: KeyHash,
        key: &[u8],
        value: V,
        meta: EntryMeta<'_>,
    ) -> Result<(), NotStored> {
        let mut incoming = Incoming::new(value, &self.garbage);
        let weight = self.validate(key, &mut incoming, meta)?;
        self.observe_load(hash.0, key);
        let is_overtaken = || self.fence.overtaken(hash, ticket);
        self.fill_unless(ticket, (hash, key), incoming, (meta, weight), is_overtaken)
    }

    /// Stores a value unless it is fenced out. `is_overtaken` is called under the shard's lock, and
    /// returns whether the key was invalidated.
    #[inline(always)]
    fn fill_unless(
        &self,
        ticket: Ticket,
        (hash, key): (KeyHash, &[u8]),
        incoming: Incoming<'_, V>,
        (meta, weight): (EntryMeta<'_>, u32),
        is_overtaken: impl FnOnce() -> bool,
    ) -> Result<(), NotStored> {
        let node = self.new_node(hash, key, incoming.take(), meta, weight, ticket);
        let stored = self.with_shard_of(hash, |shard, context| {
            if is_overtaken() || self.fence.covers(key, meta.tags, ticket) {
                shard.counts.fills_refused += 1;
                return Err(node);
            }
            shard.counts.fills += 1;
            self.count_origin(ticket);
            let ghost_hits = shard.counts.ghost_hits;
            shard.put(context, node);
            shard.counts.capacity_misses += shard.counts.ghost_hits - ghost_hits;
            Ok(())
        });
        self.finish_insertion(hash);
        stored.map_err(|node| self.reject_overtaken(node, weight))
    }

    /// Returns `true` if the key was invalidated after `ticket` was taken. Tags are not considered.
    pub fn overtaken(&self, hash: KeyHash, key: &[u8], ticket: Ticket) -> bool {
        self.fence.overtaken(hash, ticket) || self.fence.covers(key, &[], ticket)
    }

    /// Returns `true` if a new caller may share the result of the load that began with `ticket`:
    /// the key has not been invalidated since, and the result is within the staleness bound.
    pub fn is_current(&self, hash: KeyHash, key: &[u8], ticket: Ticket) -> bool {
        // As in a lookup, load the horizon before the check that it applies to.
        let is_fresh = self.settings.max_staleness.as_ref().is_none_or(|(max_nanos, horizon)| {
            let now = self.clock.nanos();
            let proven = self.clock.since_base(horizon.proven().as_nanos());
            now.saturating_sub(proven.max(ticket.started_at)) <= *max_nanos
        });
        is_fresh && !self.overtaken(hash, key, ticket)
    }

    /// Returns the number of entries, including expired or invalidated ones not yet swept.
    ///
    /// Shards are counted one at a time, so the result is approximate during concurrent writes.
    pub fn len(&self) -> usize {
        self.shards_to_count().map(|shard| shard.len()).sum()
    }

    /// Returns `true` if [`len`](Self::len) is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Locks each shard in turn. In a forked child, skips shards that were locked during the fork.
    fn shards_to_count(&self) -> impl Iterator<Item = MutexGuard<'_, Shard<V>>> {
        let is_here = self.is_here();
        self.shards.iter().filter_map(move |shard| {
            if is_here { Some(lock(shard)) } else { shard.try_lock().ok() }
        })
    }

    /// Returns `true` in the process that created the store, and `false` in a forked child.
    ///
    /// A child serves the entries it inherited but stores nothing, because it receives no remote
    /// invalidations. Its own invalidations remove more than they name, so that it never waits for
    /// a lock that was held during the fork.
    pub fn is_here(&self) -> bool {
        self.home.is_here()
    }

    /// Returns `true` if the key's entry was stored with `ticket`, is still valid, and is within
    /// the staleness bound.
    pub fn holds(&self, hash: KeyHash, key: &[u8], ticket: Ticket) -> bool {
        // Avoid a normal lookup, which would extend the entry's expiry.
        let (oldest, guard) = (self.oldest_allowed(), pin());
        let current = self.find_entry(hash, key, &guard).map(|(.., node)| node);
        current.is_some_and(|node| {
            node.fence_seq() / SEQ_STEP == ticket.seq / SEQ_STEP
                && self.is_fresh_enough(node, oldest)
                && !self.is_dead(node)
        })
    }

    /// Returns `true` if the store has a staleness bound.
    pub const fn is_bounded(&self) -> bool {
        self.settings.max_staleness.is_some()
    }

    /// Grants or renews a lease for `lifetime` of real time from now, and returns the lifetime.
    ///
    /// With `None`, an active lease is renewed for its previous lifetime. A renewal never shortens
    /// a lease.
    ///
    /// # Errors
    /// Returns [`LeaseRefused`] if the lease is unknown and has no lifetime, or if too many leases
    /// are active. In a forked child, every lease is unknown.
    pub fn keep_lease(
        &self,
        name: &[u8],
        lifetime: Option<Duration>,
    ) -> Result<Duration, LeaseRefused> {
        if !self.is_here() {
            return Err(LeaseRefused::Unknown);
        }
        self.leases.renew(name, lifetime, &self.clock, || self.next_lease_seq())
    }

    /// Revokes a lease. All attached entries are invalid when this returns.
    pub fn end_lease(&self, name: &[u8]) {
        if !self.is_here() {
            return self.clear();
        }
        self.leases.revoke(name);
        self.remove_without_lease();
    }

    /// Revokes all leases. Used when lease records may have been missed.
    pub fn end_leases(&self) {
        if !self.is_here() {
            return;
        }
        self.leases.revoke_all();
    }

    /// Returns the tag that attaches a value to a lease, for the load or write with this `ticket`.
    ///
    /// Returns `None` unless the lease has been active since the ticket was taken. A value read
    /// before the current grant may be one that the previous expiry was meant to invalidate.
    pub fn lease_tag(&self, name: &[u8], ticket: Ticket) -> Option<u32> {
        self.leases.tag(name, ticket.seq, &self.clock)
    }

    /// Returns the fence number for a new lease grant.
    fn next_lease_seq(&self) -> u64 {
        if self.settings.bugs().leases_revive { 0 } else { self.fence.advance().0 }
    }

    /// Sets the times of policy `number`. Existing entries are affected too.
    pub fn set_times(&self, number: u8, times: &Times) {
        self.policies.set(number, times);
    }

    /// Returns the [`Times::refresh_ahead`] fraction of policy `number`.
    #[must_use]
    pub fn refresh_ahead(&self, number: u8) -> Option<f32> {
        self.policies.refresh_ahead(number)
    }

    /// Returns the store's statistics, summed shard by shard.
    pub fn stats(&self) -> CacheStats {
        let capacity = self.capacity() as u64;
        let (hits, misses) = self.counters.hits_and_misses();
        let weight = self.weight.total();
        let mut stats = CacheStats { capacity, hits, misses, weight, ..CacheStats::default() };
        stats.weight_max = self.settings.weigher.as_ref().map(|(_, max)| *max);
        // A lookup that races with an invalidation can be counted as a federation hit and then miss.
        stats.federation_hits = self.counters.federation_hits().min(hits);
        if let Some(adaptive) = self.adaptive.get() {
            stats.hot_keys = adaptive.hot_keys(Tick::at(self.clock.nanos()));
        }
        (stats.leaving, _) = self.garbage.backlog();
        stats.overflows = self.fence.overflows();
        stats.patterns_widened = self.fence.patterns_widened();
        stats.leases_refused = self.leases.refused();
        self.loads.write_to(&mut stats);
        self.coherence.write_to(&mut stats);
        for shard in self.shards_to_count() {
            stats.entries += shard.len() as u64;
            stats.writes += shard.counts.writes;
            stats.writes_overtaken += shard.counts.writes_overtaken;
            stats.fills += shard.counts.fills;
            stats.fills_refused += shard.counts.fills_refused;
            stats.invalidated += shard.counts.invalidated;
            stats.evictions += shard.counts.evictions;
            stats.expired += shard.counts.expired;
            stats.pushed += shard.counts.pushed;
            stats.replaced += shard.counts.replaced;
            stats.capacity_misses += shard.counts.capacity_misses;
        }
        stats
    }

    /// Returns the current time in nanoseconds. It is precise only if a staleness bound depends on
    /// it.
    #[inline]
    fn now_nanos(&self) -> u64 {
        let is_exact = self.settings.max_staleness.is_some();
        if is_exact { self.clock.nanos() } else { self.clock.now_for(Tick::NEVER).nanos() }
    }

    #[inline(always)]
    fn new_node(
        &self,
        hash: KeyHash,
        key: &[u8],
        value: V,
        meta: EntryMeta<'_>,
        weight: u32,
        ticket: Ticket,
    ) -> OwnedNode<V> {
        // Readers check leases only for entries that have an expiry, so a leased entry needs one.
        let is_leased = meta.tags.first().is_some_and(|&tag| is_lease(tag));
        if !meta.tags.is_empty() {
            self.note_attached(hash, meta.tags);
        }
        let key_policy = self.policy_of(key);
        let (expires, expires_max) =
            self.compute_expiry(hash, ticket, (meta.ttl, is_leased), &key_policy);
        let (fence_seq, filled_at) = (ticket.seq, Tick::at(ticket.started_at));
        let policy = key_policy.number;
        let header =
            Header { hash: hash.0, fence_seq, filled_at, expires, expires_max, weight, policy };
        self.charge(weight);
        OwnedNode::new(self.mark_for_observation(header), meta.tags, key, value)
    }

    #[inline]
    fn policy_of(&self, key: &[u8]) -> KeyPolicy {
        self.settings.policy_of.as_ref().map_or_else(KeyPolicy::default, |policy_of| policy_of(key))
    }

    /// Returns the expiry of an entry stored now, and the latest time to which hits may extend it.
    #[inline(always)]
    fn compute_expiry(
        &self,
        hash: KeyHash,
        ticket: Ticket,
        (own_ttl, is_leased): (Option<Duration>, bool),
        policy: &KeyPolicy,
    ) -> (Tick, Tick) {
        let has_ttl = own_ttl.is_some() || policy.ttl.is_some() || self.settings.ttl.is_some();
        let has_rule =
            self.policies.idle(policy.number) != 0 || self.adaptive_for(policy.number).is_some();
        if has_ttl || is_leased || has_rule {
            self.expiry_from_now(hash, ticket, (own_ttl, is_leased), policy)
        } else if let Some(default) = self.settings.default_ttl.filter(|_| !policy.is_local) {
            let jitter = policy.jitter.unwrap_or(default.jitter);
            let lifetime = jittered(default.nanos, jitter, hash, ticket);
            // The coarse clock is cheaper, and precise enough for minutes.
            let expires = Tick::at(self.now_nanos().saturating_add(lifetime)).min(Tick::DISTANT);
            (expires, expires)
        } else {
            (Tick::NEVER, Tick::NEVER)
        }
    }

    /// Continues [`compute_expiry`](Self::compute_expiry) for an entry that expires.
    #[inline(never)]
    fn expiry_from_now(
        &self,
        hash: KeyHash,
        ticket: Ticket,
        (own_ttl, is_leased): (Option<Duration>, bool),
        policy: &KeyPolicy,
    ) -> (Tick, Tick) {
        let configured = own_ttl.or(policy.ttl).or(self.settings.ttl);
        let ttl = configured.or_else(|| is_leased.then_some(Duration::MAX));
        let idle = self.policies.idle(policy.number);
        let adaptive = self.adaptive_for(policy.number);
        let now = self.clock.nanos();
        let after = |nanos: u64| Tick::at(now.saturating_add(nanos)).min(Tick::DISTANT);
        let jitter = policy.jitter.unwrap_or(self.settings.jitter);
        let jittered_expiry = |ttl: Duration| {
            let ttl_nanos = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
            after(jittered(ttl_nanos, jitter, hash, ticket))
        };
        let initial = ttl.map_or(Tick::NEVER, jittered_expiry);
        if let Some(adaptive) = adaptive {
            let key = (hash.0, policy.number);
            let lifetimes = adaptive.lifetimes(key, configured, Tick::at(now));
            let Some((ttl, max)) = lifetimes.filter(|_| own_ttl.is_none()) else {
                return (initial, initial);
            };
            // The extra tick distinguishes an entry at its longest lifetime from a fixed one.
            return (jittered_expiry(ttl), Tick(jittered_expiry(max).0 + 1));
        }
        let adaptive_max = policy.ttl_max.or_else(|| self.settings.growth.map(|(_, max)| max));
        // The adaptive TTL applies neither to an entry with its own TTL nor to one with a time to
        // idle.
        let adaptive_max = adaptive_max.filter(|_| own_ttl.is_none() && ttl.is_some() && idle == 0);
        let expires_max = adaptive_max.map_or(initial, |max| jittered_expiry(max).max(initial));
        if idle == 0 {
            return (initial, expires_max);
        }
        let idle = Tick(after(0).0.saturating_add(idle).min(u32::MAX - 1));
        (idle.min(expires_max), expires_max)
    }

    /// Validates the metadata and returns the value's weight.
    #[inline(always)]
    fn validate(
        &self,
        key: &[u8],
        incoming: &mut Incoming<'_, V>,
        meta: EntryMeta<'_>,
    ) -> Result<u32, NotStored> {
        meta.check()?;
        Ok(self.weigh(key, incoming)?)
    }

    #[inline]
    fn weigh(&self, key: &[u8], incoming: &mut Incoming<'_, V>) -> Result<u32, TooHeavy> {
        let Some((weigher, max)) = &self.settings.weigher else { return Ok(0) };
        let weight = weigher(key, incoming.value());
        incoming.weight = weight;
        if u64::from(weight) > *max {
            return Err(TooHeavy { weight, max: *max });
        }
        Ok(weight)
    }

    /// Does the part of an insertion that needs no shard to be locked.
    #[inline(always)]
    fn finish_insertion(&self, hash: KeyHash) {
        let thread = thread_index();
        self.free_lists.free_one(thread, &self.garbage);
        if self.settings.weigher.is_some() {
            // One heavy entry can evict many light ones. If that surplus did not shrink, later
            // insertions would replace its nodes with heavy ones.
            self.free_lists.free_one(thread, &self.garbage);
            self.enforce_weight(hash);
        }
        self.reclaim_if_due();
    }

    /// Evicts entries until the total weight is within the limit.
    ///
    /// There is no limit per shard. The entry just stored under `written` is evicted last.
    #[inline]
    fn enforce_weight(&self, written: KeyHash) {
        let Some((_, max)) = &self.settings.weigher else { return };
        let mut search = Search::new(&self.weight, written.0);
        while self.weight.total() > *max {
            let index = search.next_shard();
            self.with_shard(index, |shard, context| {
                search.visit(shard, context, index == self.shard_of(written));
            });
        }
    }

    /// Runs `change` on the locked shard of `hash`. Anything that `change` returns is dropped after
    /// unlocking.
    #[inline(always)]
    fn with_shard_of<R>(
        &self,
        hash: KeyHash,
        change: impl FnOnce(&mut Shard<V>, &WriteContext<'_, V>) -> R,
    ) -> R {
        self.with_shard(self.shard_of(hash), change)
    }

    #[inline(always)]
    fn with_shard<R>(
        &self,
        index: usize,
        change: impl FnOnce(&mut Shard<V>, &WriteContext<'_, V>) -> R,
    ) -> R {
        let guard = pin();
        let result =
            self.with_locked_shard((&mut lock(&self.shards[index]), index), &guard, change);
        guard.collect_if_due();
        result
    }

    #[inline(always)]
    fn with_locked_shard<R>(
        &self,
        (shard, index): (&mut Shard<V>, usize),
        guard: &Guard,
        change: impl FnOnce(&mut Shard<V>, &WriteContext<'_, V>) -> R,
    ) -> R {
        let context = self.context(index, guard);
        let before = context.is_weighted.then(|| self.weight.before_change(shard));
        let result = change(shard, &context);
        if let Some(before) = before {
            self.weight.after_change(shard, before);
        }
        result
    }

    /// The caller must hold the shard's lock, which keeps its array current.
    #[inline]
    fn context<'a>(&'a self, index: usize, guard: &'a Guard) -> WriteContext<'a, V> {
        let buckets = self.table.buckets(index, guard);
        let is_weighted = self.settings.weigher.is_some();
        let is_exact = self.settings.has_versions || !buckets.size().is_full();
        let (table, garbage) = (&self.table, &self.garbage);
        WriteContext { table, index, buckets, garbage, guard, is_weighted, is_exact }
    }

    #[inline]
    fn shard_of(&self, hash: KeyHash) -> usize {
        self.table.shard(fence::bucket(hash))
    }

    fn capacity(&self) -> usize {
        self.shard_capacity * self.shards.len()
    }

    fn shard_count(&self) -> usize {
        self.shards.len()
    }

    fn wake(&self) {
        if let Some(wake) = &self.settings.wake {
            wake();
        }
    }

    /// Returns the size of the current bucket arrays.
    #[cfg(any(test, feature = "interleaved"))]
    pub fn table_bytes(&self) -> usize {
        let guard = pin();
        (0..self.shards.len()).map(|index| size_of_val(*self.table.buckets(index, &guard))).sum()
    }

    /// Checks the store's internal invariants, and panics if one is violated.
    #[cfg(any(test, feature = "interleaved"))]
    pub fn check_invariants(&self) {
        for index in 0..self.shards.len() {
            self.with_shard(index, |shard, context| shard.check_invariants(context));
        }
    }
}

/// Shortens a time to live by a pseudo-random fraction of at most `jitter`.
#[inline]
fn jittered(ttl_nanos: u64, jitter: f32, hash: KeyHash, ticket: Ticket) -> u64 {
    // Any well-mixed value will do. An `f32` represents 24 bits exactly.
    let mixed = (hash.0 ^ (ticket.seq / SEQ_STEP)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
    let fraction = jitter * (mixed as f32 / (1_u32 << 24) as f32);
    // The cast loses less than a nanosecond. The reduction exceeds the TTL only by rounding.
    let reduction = (ttl_nanos as f64 * f64::from(fraction)) as u64;
    ttl_nanos.saturating_sub(reduction)
}

/// Locks a shard, ignoring poisoning. No application code runs under the lock, so its panics cannot
/// leave a shard inconsistent.
fn lock<V>(shard: &Mutex<Shard<V>>) -> MutexGuard<'_, Shard<V>> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}
