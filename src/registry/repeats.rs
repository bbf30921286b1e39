//! Applies each invalidation of a cache again after a delay, on this peer only.
//!
//! A cache queues whatever invalidates it, in slots on a grid that all caches share. A repeat is
//! neither published nor repeated. With an explicit `repeat_after`, repeats are *strict*: the cache
//! is emptied in place of any that it cannot make. The default never empties a cache.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_cache::{Pattern, TimeSource};
use weft_proto::id::KeyHash;
use weft_proto::limits::PATTERN_BYTES_MAX;
use weft_proto::shards::ShardSet;

use super::Invalidation;
use crate::bugs::{StalenessBug, limited};
use crate::publish::ALLOCATION_BYTES;
use crate::types::Figure;

/// The distance between due times, which limits the event loop to ten more wake-ups a second.
pub(crate) const SLOT: Duration = Duration::from_millis(100);
/// The memory for the items of one cache: up to half a million keys. With the slots themselves and
/// the [writes in doubt](super::doubts), that is about 8 MiB.
const BYTES_MAX: usize = 4 << 20;
/// The keys for which a new slot has room at most, so that the end of a burst wastes little memory.
const EXPECTED_KEYS_MAX: usize = 512;
/// Covers the usual lag of a database replica, and an invalidation just before its commit.
const DELAY_DEFAULT: Duration = Duration::from_secs(5);

/// The pending repeats of one cache. Times are in nanoseconds since boot.
pub(crate) struct Repeats {
    /// The delay in nanoseconds, with a margin for a fast clock.
    delay: u64,
    is_strict: bool,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// The newest is last.
    slots: VecDeque<Slot>,
    bytes: usize,
    overflows: u64,
    /// Whether the event loop has taken slots and is still applying them.
    is_applying: bool,
}

#[derive(Default)]
pub(super) struct Slot {
    due: u64,
    /// When to apply the slot once more, if that is after `due`. See `Registry::begin_repeating`.
    again: u64,
    /// Whether the slot invalidates everything, in which case it has no items.
    clears: bool,
    /// The plain key invalidations, which are most items.
    keys: Vec<u64>,
    /// The keys of writes and pushes, whose own values stay.
    written: Vec<u64>,
    /// The other items, and whether each is soft.
    others: Vec<(bool, Item)>,
    bytes: usize,
}

/// An owned [`Invalidation`].
enum Item {
    Group(Box<[u64]>),
    Tag(Box<[u8]>),
    Cascade(KeyHash),
    Prefix(Box<[u8]>),
    Pattern(Pattern),
    Shards(ShardSet),
}

impl Repeats {
    /// Creates strict repeats with the application's `delay`, or else the default ones.
    pub(crate) fn new(delay: Option<Duration>) -> Self {
        // The clock may run a tenth too fast.
        let margin = if StalenessBug::NoSlewMargin.is_injected() { 9 } else { 10 };
        // The cast is lossless for a minute.
        let nanos = (delay.unwrap_or(DELAY_DEFAULT) * margin / 9).as_nanos() as u64;
        let is_strict = delay.is_some() || StalenessBug::StrictByDefault.is_injected();
        Self { delay: nanos, is_strict, queue: Mutex::default() }
    }

    #[inline]
    pub(crate) const fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Queues an invalidation that has been applied, and returns when it is due.
    pub(crate) fn push(&self, time: &TimeSource, soft: bool, item: Invalidation<'_>) -> u64 {
        let queue = &mut *self.queue();
        let due = time.now().as_nanos() + self.delay;
        let due = due.next_multiple_of(SLOT.as_nanos() as u64);
        if queue.slots.back().is_none_or(|slot| slot.due != due) {
            queue.open_slot(due);
        }
        let Some(slot) = queue.slots.back_mut().filter(|slot| !slot.clears) else { return due };
        queue.bytes -= slot.bytes;
        let clears = !soft && matches!(item, Invalidation::Shards(shards) if shards.is_all());
        let overflows =
            !clears && !slot.add(soft, item, limited(BYTES_MAX).saturating_sub(queue.bytes));
        if clears || overflows && self.is_strict && !StalenessBug::DropsOnOverflow.is_injected() {
            *slot = Slot { due, again: slot.again, clears: true, ..Slot::default() };
        }
        queue.overflows += u64::from(overflows);
        queue.bytes += slot.bytes;
        due
    }

    /// Returns `true` if a pending repeat may remove the key.
    pub(crate) fn may_cover(&self, hash: KeyHash) -> bool {
        let queue = self.queue();
        let covers = |it: &Slot| it.clears || !it.others.is_empty() || it.keys.contains(&hash.0);
        queue.is_applying || queue.slots.iter().any(covers)
    }

    /// Returns when the last pending repeat that empties the cache is due.
    pub(crate) fn last_clear(&self) -> Option<u64> {
        self.queue().slots.iter().filter(|it| it.clears).map(|it| it.due.max(it.again)).max()
    }

    pub(crate) fn metrics(&self) -> [Figure; 2] {
        let queue = self.queue();
        [
            ("weft_repeat_bytes", queue.bytes as u64, "Memory used by pending repeats."),
            (
                "weft_repeat_overflows_total",
                queue.overflows,
                "Repeats that did not fit. With repeat_after, the cache is emptied instead.",
            ),
        ]
    }

    /// Makes the pending slots run once more when `due`, except those that have already run once.
    pub(super) fn repeat_again_at(&self, due: u64) {
        for slot in self.queue().slots.iter_mut().filter(|slot| slot.again != slot.due) {
            slot.again = if due > slot.due { slot.again.max(due) } else { slot.again };
        }
    }

    pub(super) fn take_due(&self, now: u64) -> VecDeque<Slot> {
        let mut queue = self.queue();
        let mut due = VecDeque::new();
        while let Some(index) = queue.slots.iter().position(|slot| slot.due <= now) {
            due.extend(queue.slots.remove(index));
        }
        // Until `finish`, `may_cover` must assume that these slots can remove any key.
        queue.is_applying = !due.is_empty();
        due
    }

    /// Frees or requeues the slots that were applied, and returns when the next one is due.
    pub(super) fn finish(&self, applied: VecDeque<Slot>, now: u64) -> Option<u64> {
        let mut queue = self.queue();
        for slot in applied {
            if slot.again > now {
                queue.slots.push_front(Slot { due: slot.again, ..slot });
            } else {
                queue.bytes -= slot.bytes;
            }
        }
        queue.is_applying = false;
        queue.slots.iter().map(|slot| slot.due).min()
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Appends a slot with room for as many keys as the last one, so that a steady stream of single
    /// records allocates once for each slot.
    #[cold]
    fn open_slot(&mut self, due: u64) {
        let expected = self.slots.back().map_or(0, |last| last.keys.len().min(EXPECTED_KEYS_MAX));
        let mut slot = Slot { due, ..Slot::default() };
        let bytes_max = limited(BYTES_MAX).saturating_sub(self.bytes);
        reserve(&mut slot.keys, expected, &mut slot.bytes, bytes_max);
        self.bytes += slot.bytes;
        self.slots.push_back(slot);
    }
}

impl Slot {
    /// Adds an item. Returns `false` if the slot would then take more than `bytes_max`.
    fn add(&mut self, soft: bool, item: Invalidation<'_>, bytes_max: usize) -> bool {
        let (item, bytes) = match item {
            Invalidation::Keys(hashes) if !soft => {
                let fits = reserve(&mut self.keys, hashes.len(), &mut self.bytes, bytes_max);
                return fits.then(|| self.keys.extend_from_slice(hashes)).is_some();
            }
            Invalidation::Loaded(hashes) => {
                let fits = reserve(&mut self.written, hashes.len(), &mut self.bytes, bytes_max);
                return fits.then(|| self.written.extend_from_slice(hashes)).is_some();
            }
            Invalidation::Keys(hashes) | Invalidation::Group(hashes) => {
                (Item::Group(hashes.into()), size_of_val(hashes))
            }
            Invalidation::Tag(tag) => (Item::Tag(tag.into()), tag.len()),
            Invalidation::Cascade(hash) => (Item::Cascade(hash), 0),
            Invalidation::Prefix(prefix) => (Item::Prefix(prefix.into()), prefix.len()),
            Invalidation::Pattern(it) => (Item::Pattern(it.clone()), 3 * PATTERN_BYTES_MAX),
            Invalidation::Shards(shards) => (Item::Shards(*shards), 0),
            // Nothing can be stored under an ended lease, and a repeat would end its next grant.
            Invalidation::Lease(_) => return true,
        };
        let mut total = self.bytes + bytes + ALLOCATION_BYTES;
        let fits = reserve(&mut self.others, 1, &mut total, bytes_max);
        if fits {
            self.bytes = total;
            self.others.push((soft, item));
        }
        fits
    }

    pub(super) fn items(&self) -> impl Iterator<Item = (bool, Invalidation<'_>)> {
        let first = if self.clears { Invalidation::ALL } else { Invalidation::Keys(&self.keys) };
        let others = self.others.iter().map(|(soft, item)| {
            let item = match item {
                Item::Group(hashes) => Invalidation::Group(hashes),
                Item::Tag(tag) => Invalidation::Tag(tag),
                Item::Cascade(hash) => Invalidation::Cascade(*hash),
                Item::Prefix(prefix) => Invalidation::Prefix(prefix),
                Item::Pattern(pattern) => Invalidation::Pattern(pattern),
                Item::Shards(shards) => Invalidation::Shards(shards),
            };
            (*soft, item)
        });
        [(false, first), (false, Invalidation::Loaded(&self.written))].into_iter().chain(others)
    }
}

/// Makes room for `more` elements and adds it to `bytes`, unless that would exceed `bytes_max`.
fn reserve<T>(list: &mut Vec<T>, more: usize, bytes: &mut usize, bytes_max: usize) -> bool {
    let needed = list.len() + more;
    let before = list.capacity();
    if needed <= before {
        return *bytes <= bytes_max;
    }
    let capacity = needed.max(before + before / 4);
    let total = *bytes + (capacity - before) * size_of::<T>();
    if total <= bytes_max {
        list.reserve_exact(capacity - list.len());
        *bytes = total;
    }
    total <= bytes_max
}
