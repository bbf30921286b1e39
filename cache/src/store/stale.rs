//! Soft invalidation (stale-while-revalidate): outdated values can be served during a reload.
//!
//! Only readers that accept stale values see them. For other readers, and for in-flight loads and
//! writes, a soft invalidation is an ordinary invalidation. Expired values are served in the same
//! way during the [grace period](crate::Settings::grace).
//!
//! A soft key invalidation sets the entry's expiry to the earliest time, which every hit checks
//! anyway. A bulk invalidation touches no entry. The main fence makes the entries dead at once, and
//! a second fence, which records only hard invalidations, decides whether they may still be served
//! as stale. The next sweep marks those that may, because the fence forgets swept invalidations.
//!
//! Without [`keeps_stale`](crate::Settings::keeps_stale), soft invalidations are hard.

use weft_proto::id::KeyHash;
use weft_proto::shards::ShardSet;

use super::Store;
use crate::clock::Tick;
use crate::entry::Entry;
use crate::fence::{self, Fence, Unattached};
use crate::pattern::Pattern;
use crate::raw::NodeRef;
use crate::removal::RemovalCause;
use crate::sync::{Guard, pin};

/// The start of a sweep, on the main fence and on the hard fence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SweepStarts {
    all: fence::SweepStart,
    hard: Option<fence::SweepStart>,
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Softly invalidates the keys with these hashes.
    pub fn soften(&self, hashes: &[u64]) {
        if !self.can_soften() {
            return self.apply(hashes);
        }
        self.mark_keys_stale(hashes);
    }

    /// Marks the unexpired entries with these hashes as stale, and returns their number.
    pub(super) fn mark_keys_stale(&self, hashes: &[u64]) -> u64 {
        let (seq, mut marked) = (self.fence.advance(), 0);
        for &hash in hashes {
            self.with_shard_of(KeyHash(hash), |shard, context| {
                self.fence.stamp(KeyHash(hash), seq);
                shard.for_each(context, hash, |node| {
                    if !self.has_expired(node.expires()) {
                        node.mark_stale();
                        marked += 1;
                    }
                });
            });
        }
        marked
    }

    /// Softly invalidates a key and then its dependents. See [`cascade`](Self::cascade).
    pub fn soften_cascade(&self, hash: KeyHash, dependents: u32) {
        self.soften(&[hash.0]);
        self.soften_tag(dependents);
    }

    /// Softly invalidates all entries that have the tag.
    pub fn soften_tag(&self, tag: u32) {
        if !self.can_soften() {
            return self.remove_tag(tag);
        }
        self.note_usage(super::Usage::Invalidated);
        let reach = self.reach(Unattached::All);
        self.request_sweep(self.groups.atomically(|| self.fence.invalidate_tag(tag, reach)));
    }

    /// Softly invalidates all entries whose keys begin with `prefix`.
    pub fn soften_prefix(&self, prefix: &[u8]) {
        if !self.can_soften() {
            return self.remove_prefix(prefix);
        }
        self.request_sweep(self.groups.atomically(|| self.fence.invalidate_prefix(prefix)));
    }

    /// Softly invalidates all entries whose keys match `pattern`.
    pub fn soften_pattern(&self, pattern: &Pattern) {
        if !self.can_soften() {
            return self.remove_pattern(pattern);
        }
        self.request_sweep(self.groups.atomically(|| self.fence.invalidate_pattern(pattern)));
    }

    /// Softly invalidates all entries.
    pub fn soften_all(&self) {
        if !self.can_soften() {
            return self.clear();
        }
        self.groups.atomically(|| self.fence.invalidate_hash_shards(&ShardSet::ALL));
        self.request_sweep(true);
    }

    /// Returns `true` if soft invalidations keep values. In a forked child they are always hard.
    pub(super) fn can_soften(&self) -> bool {
        self.hard_fence.is_some() && self.is_here()
    }

    /// Like [`with`](Self::with), but also passes a stale entry to `read`, with the flag `true`.
    ///
    /// A stale entry counts as a miss. A store with a staleness bound never returns one.
    pub fn with_stale<R>(
        &self,
        hash: KeyHash,
        key: &[u8],
        read: impl FnOnce(Entry<'_, V>, bool) -> R,
    ) -> Option<R> {
        let guard = pin();
        self.counters.record_lookup(&guard);
        let found = self.find_counted(hash, key, &guard);
        if found.is_none() {
            self.counters.record_miss(&guard);
        }
        self.read_stale(found, (hash, key), &guard, read)
    }

    /// Counts a stale value served in place of a fresh one.
    pub fn count_stale(&self) {
        self.loads.record_stale();
    }

    /// Counts a load whose value was supplied by another peer.
    pub fn count_load_by_other(&self) {
        self.loads.record_peer_load();
    }

    /// Like [`with_stale`](Self::with_stale), but does not count a hit or a miss.
    pub fn peek_stale<R>(
        &self,
        hash: KeyHash,
        key: &[u8],
        read: impl FnOnce(Entry<'_, V>, bool) -> R,
    ) -> Option<R> {
        let guard = pin();
        self.read_stale(self.find(hash, key, &guard), (hash, key), &guard, read)
    }

    /// Like [`peek_stale`](Self::peek_stale), but neither extends the entry's expiry nor protects
    /// it from eviction.
    pub fn inspect_stale<R>(
        &self,
        hash: KeyHash,
        key: &[u8],
        read: impl FnOnce(Entry<'_, V>, bool) -> R,
    ) -> Option<R> {
        let guard = pin();
        let oldest = self.oldest_allowed();
        let (_, _, node) = self.find_entry(hash, key, &guard)?;
        let is_stale = self.is_dead(node);
        let is_usable = if is_stale {
            self.serves_stale() && self.settings.max_staleness.is_none() && self.is_servable(node)
        } else {
            self.is_fresh_enough(node, oldest)
        };
        is_usable.then(|| read(Entry::new(node, &self.clock), is_stale))
    }

    /// Reads a live entry without using it, even if the staleness bound hides it from lookups.
    pub fn inspect_live<R>(
        &self,
        hash: KeyHash,
        key: &[u8],
        read: impl FnOnce(Entry<'_, V>) -> R,
    ) -> Option<R> {
        let guard = pin();
        let (_, _, node) = self.find_entry(hash, key, &guard)?;
        (!self.is_dead(node)).then(|| read(Entry::new(node, &self.clock)))
    }

    fn read_stale<R>(
        &self,
        found: Option<NodeRef<'_, V>>,
        (hash, key): (KeyHash, &[u8]),
        guard: &Guard,
        read: impl FnOnce(Entry<'_, V>, bool) -> R,
    ) -> Option<R> {
        if let Some(node) = found {
            return Some(read(Entry::new(node, &self.clock), false));
        }
        let node = self.find_stale(hash, key, guard)?;
        // Another thread may have stored a fresh value since the first lookup.
        Some(read(Entry::new(node, &self.clock), self.is_dead(node)))
    }

    fn find_stale<'g>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        if !self.serves_stale() || self.settings.max_staleness.is_some() {
            return None;
        }
        let (bucket, slot, node) = self.find_entry(hash, key, guard)?;
        self.is_servable(node).then(|| {
            // Count a hit, or the entry would be evicted first even though it has no replacement
            // yet.
            bucket.record_hit(slot);
            node
        })
    }

    fn serves_stale(&self) -> bool {
        self.hard_fence.is_some() || self.policies.have_grace()
    }

    /// Returns `true` if the entry may be served, at least as a stale value.
    fn is_servable(&self, node: NodeRef<'_, V>) -> bool {
        let expires = node.expires();
        let mut deadline = if expires == Tick::STALE { node.filled_at() } else { expires };
        if deadline != Tick::NEVER {
            let grace = self.policies.grace(node.policy());
            deadline = Tick(deadline.0.saturating_add(grace).min(u32::MAX - 1));
        }
        // Without a separate hard fence, every invalidation is hard.
        let hard = self.hard_fence.as_ref().unwrap_or(&self.fence);
        !self.has_expired(deadline)
            && self.leases.are_active(node, &self.clock)
            && !hard.is_dead(node)
    }

    /// Returns `true` if the sweep should remove the entry. An invalidated entry that may still be
    /// served is marked as stale instead.
    pub(super) fn should_sweep(&self, node: NodeRef<'_, V>) -> bool {
        if !self.is_dead(node) {
            return false;
        }
        let keep = self.serves_stale() && self.is_servable(node);
        if keep && self.fence.is_dead(node) {
            node.mark_stale();
        }
        !keep
    }

    /// Returns the removal cause of a dead entry.
    pub(super) fn removal_cause(&self, node: NodeRef<'_, V>) -> RemovalCause {
        let is_expired = node.expires() != Tick::STALE && self.is_expired(node);
        if is_expired { RemovalCause::Expired } else { RemovalCause::Invalidated }
    }

    /// See [`Fence::begin_sweep`].
    pub(super) fn begin_sweep(&self) -> SweepStarts {
        let hard = self.hard_fence.as_ref().map(Fence::begin_sweep);
        SweepStarts { all: self.fence.begin_sweep(), hard }
    }

    /// See [`Fence::end_sweep`].
    pub(super) fn end_sweep(&self, start: SweepStarts) {
        self.fence.end_sweep(start.all);
        if let (Some(hard), Some(start)) = (&self.hard_fence, start.hard) {
            hard.end_sweep(start);
        }
    }
}
