//! A fixed-size, set-associative table with the read history of recently used keys.
//!
//! Readers update it without locks or read-modify-write operations. A race or a fingerprint
//! collision can lose a read, or give a key the history of another. The only effect is a different
//! time to live within the configured limits.

use std::time::Duration;

use crate::clock::Tick;
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::Relaxed;

/// Slots per set, which fill one cache line.
const WAYS: usize = 4;
/// Slots per entry of capacity. With spare slots, few sets overflow.
const SLOTS_PER_ENTRY: usize = 2;
/// Smallest table (16 KiB).
const SLOTS_MIN: usize = 1 << 10;
/// Largest table (1 MiB). Only frequently read keys need a history, and counting the hot ones scans
/// the whole table.
const SLOTS_MAX: usize = 1 << 16;

/// Layout of a slot's first word, from the lowest bit: time, policy, kind and fingerprint. The word
/// is 0 in a free slot.
const POLICY_SHIFT: u32 = 32;
const KIND_WINDOWS: u64 = 1 << 40;
const FINGERPRINT_SHIFT: u32 = 41;
const KEY_MASK: u64 = u64::MAX << POLICY_SHIFT & !KIND_WINDOWS;

/// The history of a key with a [`DynamicTtl`](super::DynamicTtl).
#[derive(Clone, Copy)]
pub(super) struct Gaps {
    pub(super) read_at: Tick,
    pub(super) ttl: Duration,
    /// Whether the last read lengthened the time to live.
    pub(super) is_frequent: bool,
}

/// The history of a key with a [`HotTtl`](super::HotTtl): its hits in two consecutive windows.
#[derive(Clone, Copy)]
pub(super) struct Windows {
    /// The start of the current window.
    pub(super) start: Tick,
    pub(super) current: u32,
    pub(super) previous: u32,
}

/// The contents of a slot: a policy number, and either [`Gaps`] or [`Windows`].
#[derive(Clone, Copy)]
pub(super) struct Record {
    pub(super) policy: u8,
    has_windows: bool,
    time: Tick,
    state: u64,
}

impl Record {
    pub(super) fn with_gaps(policy: u8, gaps: Gaps) -> Self {
        // The flag replaces the last nanosecond.
        let nanos = u64::try_from(gaps.ttl.as_nanos()).unwrap_or(u64::MAX);
        let state = nanos & !1 | u64::from(gaps.is_frequent);
        Self { policy, has_windows: false, time: gaps.read_at, state }
    }

    pub(super) fn with_windows(policy: u8, windows: Windows) -> Self {
        let state = u64::from(windows.previous) << u32::BITS | u64::from(windows.current);
        Self { policy, has_windows: true, time: windows.start, state }
    }

    pub(super) fn gaps(self) -> Option<Gaps> {
        let (ttl, is_frequent) = (Duration::from_nanos(self.state & !1), self.state & 1 != 0);
        (!self.has_windows).then_some(Gaps { read_at: self.time, ttl, is_frequent })
    }

    pub(super) fn windows(self) -> Option<Windows> {
        // The casts select the two halves.
        let (current, previous) = (self.state as u32, (self.state >> u32::BITS) as u32);
        self.has_windows.then_some(Windows { start: self.time, current, previous })
    }
}

#[derive(Default)]
struct Slot {
    head: AtomicU64,
    state: AtomicU64,
}

impl Slot {
    fn record(&self) -> Option<Record> {
        let head = self.head.load(Relaxed);
        // The casts select the fields.
        (head != 0).then(|| Record {
            policy: (head >> POLICY_SHIFT) as u8,
            has_windows: head & KIND_WINDOWS != 0,
            time: Tick(head as u32),
            state: self.state.load(Relaxed),
        })
    }
}

#[derive(Default)]
#[repr(align(64))]
struct Set([Slot; WAYS]);

/// The result of [`History::find`]: a key's set, and its slot if it has one.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    set: &'a Set,
    slot: Option<&'a Slot>,
    /// The fingerprint and the policy number, at their positions in a slot's first word.
    key: u64,
}

impl Place<'_> {
    /// Returns the key's record, if it has one.
    pub(super) fn record(self) -> Option<Record> {
        self.slot?.record()
    }

    /// Stores the key's record. A new key takes a free slot, or else the least recently used one
    /// that is not `is_active`. If there is none, the key is not tracked.
    pub(super) fn store(self, record: Record, is_active: impl Fn(Record) -> bool) {
        let victim = || {
            let slots = self.set.0.iter().map(|slot| (slot, slot.record()));
            let unused = slots.filter(|(_, record)| !record.is_some_and(&is_active));
            unused.min_by_key(|(_, record)| record.map(|record| record.time)).map(|(slot, _)| slot)
        };
        let Some(slot) = self.slot.or_else(victim) else { return };
        let kind = if record.has_windows { KIND_WINDOWS } else { 0 };
        let head = self.key | kind | u64::from(record.time.0);
        for (word, value) in [(&slot.state, record.state), (&slot.head, head)] {
            // Skip redundant stores, so that the readers of a hot key can share its cache line.
            if word.load(Relaxed) != value {
                word.store(value, Relaxed);
            }
        }
    }
}

/// The table. Its size is set when it is created.
pub(super) struct History(Box<[Set]>);

impl History {
    /// Creates the table for a store that holds `capacity` entries.
    pub(super) fn new(capacity: usize) -> Self {
        let slots = (capacity * SLOTS_PER_ENTRY).clamp(SLOTS_MIN, SLOTS_MAX).next_power_of_two();
        Self((0..slots / WAYS).map(|_| Set::default()).collect())
    }

    pub(super) fn find(&self, hash: u64, policy: u8) -> Place<'_> {
        // The mask leaves the lowest bits, which do not overlap the fingerprint.
        let set = &self.0[hash as usize & (self.0.len() - 1)];
        let fingerprint = (hash >> FINGERPRINT_SHIFT | 1) << FINGERPRINT_SHIFT;
        let key = fingerprint | u64::from(policy) << POLICY_SHIFT;
        let slot = set.0.iter().find(|slot| slot.head.load(Relaxed) & KEY_MASK == key);
        Place { set, slot, key }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        self.0.iter().flat_map(|set| &set.0).filter_map(Slot::record)
    }

    #[cfg(all(test, not(feature = "interleaved")))]
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}
