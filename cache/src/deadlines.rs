//! When each part of a table shard next has an entry to expire.
//!
//! A periodic sweep visits only the buckets that are due, so its cost follows the number of entries
//! that expire, not the size of the table. A deadline may be early, because removals and hits do
//! not update it. The sweep then finds nothing, and corrects it.

use crate::clock::Tick;
use crate::sync::INTERLEAVED;

/// Chains that share a deadline: up to 30 entries. If a million entries expire evenly over an
/// hour, a sweep then visits one in 25 of them.
pub(crate) const GROUP_BUCKETS: usize = if INTERLEAVED { 1 } else { 8 };

/// The earliest expiry in each group of one shard's bucket chains.
pub(crate) struct Deadlines {
    /// The complement of each tick, so that zeroed memory means [`Tick::NEVER`]. Empty until an
    /// entry has an expiry.
    complements: Vec<u32>,
}

impl Deadlines {
    pub(crate) const fn new() -> Self {
        Self { complements: Vec::new() }
    }

    /// Records that the chain of `bucket`, of `buckets` primary ones, is due from `deadline` on.
    #[inline]
    pub(crate) fn lower(&mut self, bucket: usize, buckets: usize, deadline: Tick) {
        if deadline == Tick::NEVER {
            return;
        }
        if self.complements.is_empty() {
            self.complements = vec![0; buckets.div_ceil(GROUP_BUCKETS)];
        }
        let complement = &mut self.complements[bucket / GROUP_BUCKETS];
        // Most entries expire after their neighbours, and leave the cache line unchanged.
        if *complement < !deadline.0 {
            *complement = !deadline.0;
        }
    }

    /// Forgets a group's deadline, before a sweep records those of its remaining entries.
    pub(crate) fn clear(&mut self, group: usize) {
        if let Some(complement) = self.complements.get_mut(group).filter(|it| **it != 0) {
            *complement = 0;
        }
    }

    /// Returns `true` if an entry in the group may have expired by `now`.
    pub(crate) fn is_due(&self, group: usize, now: Tick) -> bool {
        self.complements.get(group).is_some_and(|&it| it != 0 && Tick(!it) <= now)
    }

    /// Returns `true` if no entry has had an expiry since the shard was last resized.
    pub(crate) const fn is_unused(&self) -> bool {
        self.complements.is_empty()
    }
}
