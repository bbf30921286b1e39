//! The lock-free read path.
//!
//! A reader pins the epoch, finds the hash's bucket, and follows the pointer whose fingerprint
//! matches. It writes only a saturating access mark and a per-thread counter. An entry is returned
//! only if neither it nor an attached lease has expired, no later invalidation covers it, and it is
//! within the staleness bound, if there is one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use weft_proto::id::KeyHash;

use super::Store;
use crate::clock::Tick;
use crate::entry::Entry;
use crate::horizon::BootTime;
use crate::lease::is_leased;
use crate::raw::{Bucket, Fingerprint, NodeRef, SLOTS};
use crate::sync::{Guard, pin};

/// Bucket chains that a scan visits under one epoch guard: a few hundred entries.
const SCAN_STEP_BUCKETS: usize = 64;

impl<V: Send + Sync + 'static> Store<V> {
    /// Looks up a key and calls `read` with its entry. Returns `None` on a miss.
    ///
    /// Keep `read` short, because it delays memory reclamation.
    #[inline(always)]
    pub fn with<R>(
        &self,
        hash: KeyHash,
        key: &[u8],
        read: impl FnOnce(Entry<'_, V>) -> R,
    ) -> Option<R> {
        let guard = pin();
        self.counters.record_lookup(&guard);
        let found = self.find_fresh::<true>(hash, key, &guard);
        if found.is_none() {
            self.counters.record_miss(&guard);
        }
        found.map(|node| read(Entry::new(node, &self.clock)))
    }

    /// Like [`with`](Self::with), but does not count a hit or a miss.
    pub fn peek<R>(
        &self,
        hash: KeyHash,
        key: &[u8],
        read: impl FnOnce(Entry<'_, V>) -> R,
    ) -> Option<R> {
        let guard = pin();
        self.find(hash, key, &guard).map(|node| read(Entry::new(node, &self.clock)))
    }

    /// Finds the entry for a lookup that counts as neither a hit nor a miss.
    #[inline(always)]
    pub(super) fn find<'g>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        self.find_fresh::<false>(hash, key, guard)
    }

    /// Finds the entry for a lookup that the caller counts as a hit or a miss.
    #[inline(always)]
    pub(super) fn find_counted<'g>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        self.find_fresh::<true>(hash, key, guard)
    }

    #[inline(always)]
    fn find_fresh<'g, const IS_COUNTED: bool>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        match self.settings.max_staleness {
            None => self.find_any::<IS_COUNTED>(hash, key, guard),
            Some(_) => self.find_bounded::<IS_COUNTED>(hash, key, guard),
        }
    }

    /// Not inlined, like [`is_unexpired`](Self::is_unexpired). Both may read the precise clock,
    /// which costs more than the call, and without them a plain hit is small enough to be inlined.
    #[inline(never)]
    fn find_bounded<'g, const IS_COUNTED: bool>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        let (max_nanos, horizon) = self.settings.max_staleness.as_ref()?;
        // Measure staleness at the start of the call, so that the CPU can overlap the clock read
        // with the lookup.
        let now = self.clock.nanos();
        // The horizon must be loaded before the lookup that it applies to. See `horizon`.
        let proven = horizon.proven();
        if proven == BootTime::NEVER {
            return None;
        }
        let proven = self.clock.since_base(proven.as_nanos());
        let node = self.find_any::<IS_COUNTED>(hash, key, guard)?;
        let age = now.saturating_sub(proven.max(node.filled_at().nanos()));
        (age <= *max_nanos).then_some(node)
    }

    /// Returns the earliest load time that satisfies the staleness bound, in nanoseconds since the
    /// cache was created. Returns 0 if every entry qualifies, and `u64::MAX` if none does.
    pub(super) fn oldest_allowed(&self) -> u64 {
        let Some((max_nanos, horizon)) = &self.settings.max_staleness else { return 0 };
        let (now, proven) = (self.clock.nanos(), horizon.proven());
        if proven == BootTime::NEVER {
            return u64::MAX;
        }
        let oldest = now.saturating_sub(*max_nanos);
        if self.clock.since_base(proven.as_nanos()) >= oldest { 0 } else { oldest }
    }

    /// Returns `true` if the entry was loaded no earlier than `oldest`, a result of
    /// [`oldest_allowed`](Self::oldest_allowed).
    pub(super) fn is_fresh_enough(&self, node: NodeRef<'_, V>, oldest: u64) -> bool {
        oldest == 0 || node.filled_at().nanos() >= oldest
    }

    #[inline(always)]
    fn find_any<'g, const IS_COUNTED: bool>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<NodeRef<'g, V>> {
        let (bucket, slot, node) = self.find_entry(hash, key, guard)?;
        self.access::<IS_COUNTED>(bucket, slot, node)
    }

    /// Returns a key's entry and its position, even if the entry is dead.
    #[inline(always)]
    pub(super) fn find_entry<'g>(
        &'g self,
        hash: KeyHash,
        key: &[u8],
        guard: &'g Guard,
    ) -> Option<(&'g Bucket<V>, usize, NodeRef<'g, V>)> {
        let fingerprint = Fingerprint::from_hash(hash.0);
        let mut chain = self.table.buckets(self.shard_of(hash), guard).chain(hash.0);
        loop {
            let bucket = chain.first();
            if let Some((slot, node)) = bucket.any_matching(fingerprint, guard) {
                node.prefetch_key_end(key.len());
                if keys_equal(node.key(), key) {
                    return Some((bucket, slot, node));
                }
                if let Some((slot, node)) = find_among_twins(bucket, fingerprint, key, guard) {
                    return Some((bucket, slot, node));
                }
            }
            chain = chain.rest()?;
        }
    }

    /// Returns the entry and records a hit on it, unless it is dead.
    #[inline(always)]
    fn access<'g, const IS_COUNTED: bool>(
        &self,
        bucket: &Bucket<V>,
        slot: usize,
        node: NodeRef<'g, V>,
    ) -> Option<NodeRef<'g, V>> {
        let expires = node.expires();
        // Most entries with an expiry need only the coarse clock, which is cheap enough to inline.
        let is_plainly_live = expires == Tick::NEVER
            || !self.policies.act_on_hit()
                && !is_leased(node)
                && self.clock.is_well_before(expires);
        if !is_plainly_live && !self.is_unexpired(node, expires, IS_COUNTED)
            || self.fence.is_dead(node)
        {
            return None;
        }
        bucket.record_hit(slot);
        Some(node)
    }

    /// Checks the expiry and the leases of an entry, and applies a hit to its expiry.
    #[inline(never)]
    fn is_unexpired(&self, node: NodeRef<'_, V>, expires: Tick, is_counted: bool) -> bool {
        let now = self.clock.now_for(expires);
        if expires <= now || !self.leases.are_active(node, &self.clock) {
            return false;
        }
        if self.policies.act_on_hit() {
            if self.policies.are_hits_observed() {
                self.observe_lookup(node, expires, now, is_counted);
            } else {
                self.extend_expiry(node, expires, now);
            }
        }
        true
    }

    /// Extends the expiry of an entry with a time to idle or a growth factor after a hit.
    pub(super) fn extend_expiry(&self, node: NodeRef<'_, V>, expires: Tick, now: Tick) {
        let (expires_max, policy) = (node.expires_max(), node.policy());
        if expires == expires_max {
            return;
        }
        let extended = match self.policies.idle(policy) {
            0 => {
                let lifetime = expires.0.saturating_sub(node.filled_at().0).max(1) as f32;
                // The cast rounds down by less than a tick.
                node.filled_at().0.saturating_add((lifetime * self.policies.growth(policy)) as u32)
            }
            idle => now.0.saturating_add(idle),
        };
        let extended = Tick(extended).min(expires_max);
        if extended > expires {
            node.change_expiry(expires, extended);
        }
    }

    pub(super) fn is_dead(&self, node: NodeRef<'_, V>) -> bool {
        self.is_expired(node) || self.fence.is_dead(node)
    }

    /// Returns `true` if the entry, or a lease that it is attached to, has expired.
    pub(super) fn is_expired(&self, node: NodeRef<'_, V>) -> bool {
        let expires = node.expires();
        // An entry attached to a lease always has an expiry, possibly a distant one.
        expires != Tick::NEVER
            && (self.has_expired(expires) || !self.leases.are_active(node, &self.clock))
    }

    pub(super) fn has_expired(&self, expires: Tick) -> bool {
        expires != Tick::NEVER && expires <= self.clock.now_for(expires)
    }

    /// Calls `show` for a few entries, starting at the cursor `from`, which is 0 for a new scan.
    /// Returns the next cursor, or `None` at the end.
    ///
    /// No lock is held during `show`. A cursor is a position in hash order, which resizing keeps,
    /// so an entry that is present for the whole scan is visited exactly once.
    pub fn scan(&self, from: usize, mut show: impl FnMut(Entry<'_, V>)) -> Option<usize> {
        self.scan_slots(from, |_, _, node| show(Entry::new(node, &self.clock)))
    }

    /// Returns the exclusive upper bound of the cursors of [`scan`](Self::scan).
    pub fn scan_end(&self) -> usize {
        self.shard_count() * self.table.positions()
    }

    /// Returns the keys of at most `count` live entries, from the highest access mark downwards.
    ///
    /// Among equal marks, entries in the main set come first. This visits the whole table.
    pub fn hottest(&self, count: usize) -> Vec<Vec<u8>> {
        // The top of the heap is the coldest key so far.
        let mut hottest = BinaryHeap::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = self.scan_slots(from, |bucket, slot, node| {
                let rank = (bucket.mark(slot), bucket.is_main(slot));
                if hottest.len() < count {
                    hottest.push(Reverse((rank, node.key().to_vec())));
                } else if let Some(mut coldest) = hottest.peek_mut()
                    && coldest.0.0 < rank
                {
                    *coldest = Reverse((rank, node.key().to_vec()));
                }
            });
        }
        hottest.into_sorted_vec().into_iter().map(|Reverse((_, key))| key).collect()
    }

    /// Lowers the access mark of a key's entry to that of a single hit.
    pub fn cool(&self, hash: KeyHash, key: &[u8]) {
        if let Some((bucket, slot, _)) = self.find_entry(hash, key, &pin()) {
            bucket.set_mark(slot, bucket.mark(slot).min(1));
        }
    }

    /// Like [`scan`](Self::scan), but passes each entry's bucket and slot.
    fn scan_slots(
        &self,
        from: usize,
        mut show: impl FnMut(&Bucket<V>, usize, NodeRef<'_, V>),
    ) -> Option<usize> {
        let positions = self.table.positions();
        let (shard, start) = (from / positions, from % positions);
        let (guard, oldest) = (pin(), self.oldest_allowed());
        let buckets = self.table.buckets(shard, &guard);
        let size = buckets.size();
        for bucket in buckets.chains(size.home_at(start), SCAN_STEP_BUCKETS) {
            for slot in 0..SLOTS {
                if let Some(node) = bucket.node(slot, &guard)
                    // If the array has shrunk, the first chain also has earlier positions.
                    && size.position(node.hash()) >= start
                    && !self.is_dead(node)
                    && self.is_fresh_enough(node, oldest)
                {
                    show(bucket, slot, node);
                }
            }
        }
        let end = size.start_of(size.home_at(start) + SCAN_STEP_BUCKETS).unwrap_or(positions);
        Some(shard * positions + end).filter(|&next| next < self.scan_end())
    }
}

/// Searches a bucket in which another key has the same fingerprint.
#[cold]
#[inline(never)]
fn find_among_twins<'g, V>(
    bucket: &Bucket<V>,
    fingerprint: Fingerprint,
    key: &[u8],
    guard: &'g Guard,
) -> Option<(usize, NodeRef<'g, V>)> {
    (0..SLOTS).find_map(|slot| {
        let node = bucket.node_matching(slot, fingerprint, guard)?;
        (node.key() == key).then_some((slot, node))
    })
}

/// Compares two keys inline, word by word. For most keys, calling `memcmp` would take longer than
/// the comparison itself.
#[inline]
fn keys_equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    let Some(last) = b.len().checked_sub(8) else {
        return a.iter().zip(b).all(|(a, b)| a == b);
    };
    let word = |bytes: &[u8; 8]| u64::from_ne_bytes(*bytes);
    // The last word is compared separately, and may overlap the others.
    let mut others = a[..last + 7].as_chunks().0.iter().zip(b.as_chunks().0);
    a[last..][..8] == b[last..][..8] && others.all(|(a, b)| word(a) == word(b))
}
