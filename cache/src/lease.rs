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
/// Leases that are forgotten by a call, at most, since they have ended: more than come with it, and some ten
/// microseconds' work. The caller may be the mesh's loop.
const FORGOTTEN_PER_CALL: usize = 64;
/// In a tag: the rest of it is the number of a place. Tags that are hashes have 31 bits.
const LEASE: u32 = 1 << 31;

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
    place: u32,
    ends: Tick,
    /// What it was last given.
    lifetime: Duration,
}

/// Leases that are alive, and those that have ended since somebody last looked.
#[derive(Default)]
struct Table {
    by_name: BTreeMap<Arc<[u8]>, Lease>,
    /// Their names, by when they end and by place.
    by_end: BTreeMap<(Tick, u32), Arc<[u8]>>,
    /// Places that others had.
    free: Vec<u32>,
}

/// See the module.
pub(super) struct Leases {
    /// Two words for each place: the tick in which its lease ends, and the number with which that began.
    places: Zeroed<AtomicU64>,
    table: Mutex<Table>,
    refused: AtomicU64,
}

/// Returns `true` if the tag refers to a lease. Lease tags come first in an entry's tags.
pub const fn is_lease(tag: u32) -> bool {
    tag & LEASE != 0
}

impl Leases {
    pub(super) fn new() -> Result<Self, NoMemory> {
        let (places, table) = (Zeroed::new(2 * LEASES_MAX)?, Mutex::new(Table::default()));
        Ok(Self { places, table, refused: AtomicU64::new(0) })
    }

    /// Whether all leases that an entry hangs on are alive.
    #[inline]
    pub(super) fn hold<V>(&self, node: NodeRef<'_, V>, clock: &Clock) -> bool {
        let mut leases = node.tags().iter().take_while(|&&tag| is_lease(tag));
        leases.all(|&tag| self.is_alive(tag & !LEASE, node.born(), clock))
    }

    /// Whether the lease of a place is alive, and was when something was born.
    fn is_alive(&self, place: u32, born: u64, clock: &Clock) -> bool {
        let (ends, began) = self.words(place);
        // Acquire, with the Release in `keep`: who sees when a life ends sees when it began.
        // Truncation: it is a tick.
        let ends = Tick(ends.load(Acquire) as u32);
        ends > clock.now_for(ends) && began.load(Relaxed) <= born
    }

    /// When the lease of a place ends, and the number with which that began.
    fn words(&self, place: u32) -> (&AtomicU64, &AtomicU64) {
        // Widening.
        let first = 2 * place as usize;
        (&self.places[first], &self.places[first + 1])
    }

    /// Grants and keep-alives for which there was no room.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `begin` gives the number of a new life.
    pub(super) fn keep(
        &self,
        name: &[u8],
        lifetime: Option<Duration>,
        clock: &Clock,
        begin: impl Fn() -> u64,
    ) -> Result<Duration, LeaseRefused> {
        let mut table = self.table();
        // Under the lock, for which it may have waited.
        let now = Duration::from_nanos(clock.nanos());
        table.forget_ended(name, Tick(ticks(now)));
        let held = table.by_name.get(name).copied();
        let lifetime = lifetime.or_else(|| held.map(|lease| lease.lifetime));
        let lifetime = lifetime.ok_or(LeaseRefused::Unknown)?;
        let ends = Tick(ticks(now.saturating_add(unslewed(lifetime))));
        let (name, lease) = if let Some(held) = held {
            let name = table.by_end.remove(&(held.ends, held.place));
            // Keep-alives may come in another order than they were sent.
            let ends = ends.max(held.ends);
            (name.expect("invariant: each lease has an end"), Lease { ends, lifetime, ..held })
        } else {
            if table.by_name.len() == LEASES_MAX {
                self.refused.fetch_add(1, Relaxed);
                return Err(LeaseRefused::Full);
            }
            // While none is free, all that were ever taken are in use. Truncation: there are few.
            let place = table.free.pop().unwrap_or(table.by_name.len() as u32);
            self.words(place).1.store(begin(), Relaxed);
            (name.into(), Lease { place, ends, lifetime })
        };
        // Last, with Release: see `is_alive`. Until then the place is that of a lease that is over.
        let (end, began) = self.words(lease.place);
        end.store(lease.ends.0.into(), Release);
        if held.is_some_and(|held| held.ends <= Tick::at(clock.nanos())) {
            // This thread was held up until the lease was over: what hung on it may have been missed.
            end.store(0, Release);
            began.store(begin(), Relaxed);
            end.store(lease.ends.0.into(), Release);
        }
        table.by_name.insert(Arc::clone(&name), lease);
        table.by_end.insert((lease.ends, lease.place), name);
        Ok(lifetime)
    }

    pub(super) fn end(&self, name: &[u8]) {
        let mut table = self.table();
        if let Some(lease) = table.remove(name) {
            // Release: what the caller did before is seen by who finds it ended.
            self.words(lease.place).0.store(0, Release);
        }
    }

    /// Revokes all leases.
    pub(super) fn end_all(&self) {
        let mut table = self.table();
        for lease in table.by_name.values() {
            self.words(lease.place).0.store(0, Release);
        }
        let ended = std::mem::take(&mut *table);
        drop(table);
        drop(ended); // perhaps much
    }

    /// Returns the tag of a lease, if it has been active since fence number `since`.
    pub(super) fn tag(&self, name: &[u8], since: u64, clock: &Clock) -> Option<u32> {
        let Lease { place, .. } = *self.table().by_name.get(name)?;
        self.is_alive(place, since, clock).then_some(LEASE | place)
    }
}

impl Table {
    /// Takes a lease out, whose place is free then.
    fn remove(&mut self, name: &[u8]) -> Option<Lease> {
        let lease = self.by_name.remove(name)?;
        self.by_end.remove(&(lease.ends, lease.place));
        self.free.push(lease.place);
        Some(lease)
    }

    /// Takes out a lease if it has ended, and some others that have.
    fn forget_ended(&mut self, name: &[u8], now: Tick) {
        if self.by_name.get(name).is_some_and(|lease| lease.ends <= now) {
            self.remove(name);
        }
        for _ in 0..FORGOTTEN_PER_CALL {
            let Some((&(ends, _), name)) = self.by_end.first_key_value() else { return };
            if ends > now {
                return;
            }
            let name = Arc::clone(name);
            self.remove(&name);
        }
    }
}
