//! Leases: tags that expire unless they are renewed.
//!
//! Readers check an entry's leases themselves, so attached entries expire on time without a
//! background thread. Expired leases are noticed by readers and by the next renewal of any lease.
//!
//! Each active lease has a two-word slot: its expiry, and the fence number at which it was granted.
//! Its tag is the slot's index. An entry older than the grant in its slot belonged to an expired
//! lease and stays dead, so a slot can be reused while such entries are still in the table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::time::unslewed;

use super::clock::{Clock, Tick, ticks};
use super::raw::{NoMemory, NodeRef, Zeroed};
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::sync::{INTERLEAVED, Mutex, MutexGuard, PoisonError};

/// Maximum number of active leases in one cache. Sized for the sessions of a large service on one
/// peer, and takes 24 MiB if all names have the maximum length.
pub const LEASES_MAX: usize = if INTERLEAVED { 2 } else { 1 << 16 };
/// Maximum number of expired leases that one call removes. This is more than a call can add, and
/// takes tens of microseconds, which matters because the caller may be the event loop.
const PURGED_PER_CALL_MAX: usize = 64;
/// Marks a tag as a lease tag, whose remaining bits are a slot index. Hashed tags use only 31 bits.
const LEASE_FLAG: u32 = 1 << 31;

/// The reason a lease was not granted or renewed. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRefused {
    /// The lease is not active, and no lifetime was given to grant it.
    Unknown,
    /// The cache already has [`LEASES_MAX`] active leases.
    Full,
}

#[derive(Clone, Copy)]
struct Lease {
    slot: u32,
    expires: Tick,
    /// The lifetime given in the latest grant or renewal.
    lifetime: Duration,
}

/// Index of the active leases, and of expired leases that have not been removed yet.
#[derive(Default)]
struct Table {
    by_name: BTreeMap<Arc<[u8]>, Lease>,
    /// Lease names, ordered by expiry and slot.
    by_expiry: BTreeMap<(Tick, u32), Arc<[u8]>>,
    /// Slots of removed leases, available for reuse.
    free: Vec<u32>,
    /// Whether an expired lease was removed since the last call to `take_expired`.
    has_expired: bool,
}

/// The leases of one store.
pub(super) struct Leases {
    /// Two words per slot: the lease's expiry tick, and the fence number of its grant.
    slots: Zeroed<AtomicU64>,
    table: Mutex<Table>,
    refused: AtomicU64,
}

/// Returns `true` if the tag refers to a lease. Lease tags come first in an entry's tags.
pub const fn is_lease(tag: u32) -> bool {
    tag & LEASE_FLAG != 0
}

/// Returns `true` if the entry is attached to a lease. Leases come first among its tags.
#[inline]
pub(crate) fn is_leased<V>(node: NodeRef<'_, V>) -> bool {
    node.has_tags() && is_lease(node.tags()[0])
}

impl Leases {
    pub(super) fn new() -> Result<Self, NoMemory> {
        let (slots, table) = (Zeroed::new(2 * LEASES_MAX)?, Mutex::new(Table::default()));
        Ok(Self { slots, table, refused: AtomicU64::new(0) })
    }

    /// Returns `true` if all leases that the entry is attached to are active.
    #[inline]
    pub(super) fn are_active<V>(&self, node: NodeRef<'_, V>, clock: &Clock) -> bool {
        let mut leases = node.tags().iter().take_while(|&&tag| is_lease(tag));
        leases.all(|&tag| self.is_active(tag & !LEASE_FLAG, node.fence_seq(), clock))
    }

    /// Returns `true` if the lease in `slot` is active and was granted no later than `fence_seq`.
    fn is_active(&self, slot: u32, fence_seq: u64, clock: &Clock) -> bool {
        let (expires, granted) = self.words(slot);
        // Pairs with the Release store in `renew`: a reader that sees a grant's expiry also sees
        // its fence number. The word holds a tick, so the cast is lossless.
        let expires = Tick(expires.load(Acquire) as u32);
        expires > clock.now_for(expires) && granted.load(Relaxed) <= fence_seq
    }

    /// Returns the expiry word and the grant word of a slot.
    fn words(&self, slot: u32) -> (&AtomicU64, &AtomicU64) {
        let first = 2 * slot as usize;
        (&self.slots[first], &self.slots[first + 1])
    }

    /// Returns the number of grants and renewals rejected because the table was full.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grants or renews a lease. `next_seq` returns the fence number for a new grant.
    pub(super) fn renew(
        &self,
        name: &[u8],
        lifetime: Option<Duration>,
        clock: &Clock,
        next_seq: impl Fn() -> u64,
    ) -> Result<Duration, LeaseRefused> {
        let mut table = self.table();
        // Read the clock after locking, because acquiring the lock may have taken a while.
        let now = Duration::from_nanos(clock.nanos());
        table.purge_expired(name, Tick(ticks(now)));
        let existing = table.by_name.get(name).copied();
        let lifetime = lifetime.or_else(|| existing.map(|lease| lease.lifetime));
        let lifetime = lifetime.ok_or(LeaseRefused::Unknown)?;
        let expires = Tick(ticks(now.saturating_add(unslewed(lifetime))));
        let (name, lease) = if let Some(existing) = existing {
            let name = table.by_expiry.remove(&(existing.expires, existing.slot));
            // Renewals can be reordered in transit, so never shorten a lease.
            let expires = expires.max(existing.expires);
            (
                name.expect("invariant: every lease is indexed by expiry"),
                Lease { expires, lifetime, ..existing },
            )
        } else {
            if table.by_name.len() == LEASES_MAX {
                self.refused.fetch_add(1, Relaxed);
                return Err(LeaseRefused::Full);
            }
            // With an empty free list, all slots below `len` are in use. `len` is below
            // `LEASES_MAX`, so the cast is lossless.
            let slot = table.free.pop().unwrap_or(table.by_name.len() as u32);
            self.words(slot).1.store(next_seq(), Relaxed);
            (name.into(), Lease { slot, expires, lifetime })
        };
        // Publish the expiry last. Pairs with the Acquire load in `is_active`. Until this store, a
        // newly assigned slot reads as an expired lease.
        let (expiry, granted) = self.words(lease.slot);
        expiry.store(lease.expires.0.into(), Release);
        if existing.is_some_and(|existing| existing.expires <= Tick::at(clock.nanos())) {
            // This thread was preempted until after the old expiry, so a reader may already have
            // missed an attached entry. Start a new grant to keep those entries dead.
            expiry.store(0, Release);
            granted.store(next_seq(), Relaxed);
            expiry.store(lease.expires.0.into(), Release);
        }
        table.by_name.insert(Arc::clone(&name), lease);
        table.by_expiry.insert((lease.expires, lease.slot), name);
        Ok(lifetime)
    }

    pub(super) fn revoke(&self, name: &[u8]) {
        let mut table = self.table();
        if let Some(lease) = table.remove(name) {
            // Release: a reader that sees the revocation also sees the caller's earlier writes.
            self.words(lease.slot).0.store(0, Release);
        }
    }

    /// Returns `true` if a lease has expired since the last call.
    pub(super) fn take_expired(&self, now: Tick) -> bool {
        let purge = |table: &mut Table| {
            table.purge_expired(&[], now);
            std::mem::take(&mut table.has_expired)
        };
        // Unlock between the steps, because the event loop may be waiting.
        (0..).take_while(|_| purge(&mut self.table())).count() > 0
    }

    /// Revokes all leases.
    pub(super) fn revoke_all(&self) {
        let mut table = self.table();
        for lease in table.by_name.values() {
            self.words(lease.slot).0.store(0, Release);
        }
        let revoked = std::mem::take(&mut *table);
        drop(table);
        drop(revoked); // may be large, so drop it after unlocking
    }

    /// Returns the tag of a lease, if it has been active since fence number `since`.
    pub(super) fn tag(&self, name: &[u8], since: u64, clock: &Clock) -> Option<u32> {
        let Lease { slot, .. } = *self.table().by_name.get(name)?;
        self.is_active(slot, since, clock).then_some(LEASE_FLAG | slot)
    }
}

impl Table {
    /// Removes a lease and frees its slot.
    fn remove(&mut self, name: &[u8]) -> Option<Lease> {
        let lease = self.by_name.remove(name)?;
        self.by_expiry.remove(&(lease.expires, lease.slot));
        self.free.push(lease.slot);
        Some(lease)
    }

    /// Removes the named lease if it has expired, and a bounded number of other expired leases.
    fn purge_expired(&mut self, name: &[u8], now: Tick) {
        if self.by_name.get(name).is_some_and(|lease| lease.expires <= now) {
            self.has_expired |= self.remove(name).is_some();
        }
        for _ in 0..PURGED_PER_CALL_MAX {
            let Some((&(expires, _), name)) = self.by_expiry.first_key_value() else { return };
            if expires > now {
                return;
            }
            let name = Arc::clone(name);
            self.has_expired |= self.remove(&name).is_some();
        }
    }
}
