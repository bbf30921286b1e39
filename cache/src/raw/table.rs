//! The bucket arrays of a store: one for each shard, sized for the entries that the shard holds.
//!
//! A hash has a fixed *position*, which is its primary bucket in an array of full size. A smaller
//! array merges each run of `2^shift` positions into one bucket. Positions therefore order the
//! entries in the same way at every size, and serve as the cursors of scans and sweeps.
//!
//! Until its first insertion, a shard has an empty array that it shares with the others.
//!
//! To resize a shard, its writer links the same nodes in a new array and publishes that. The old
//! array never changes again, apart from its access marks. A reader that is still in it sees the
//! shard as it was at that moment, which is within the lookup. The reader's guard keeps the array
//! alive, and also its nodes, because those can only be retired later.

use std::ops::Deref;
use std::{iter, mem, slice};

use super::bucket::{Bucket, SLOTS};
use super::node::NodeRef;
use super::zeroed::{NoMemory, Zeroed};
use crate::sync::atomic::AtomicPtr;
use crate::sync::atomic::Ordering::{Acquire, Release};
use crate::sync::{Guard, INTERLEAVED, Mutex, PoisonError};

/// Number of shards in a large store. Several times the number of concurrent writers, to keep
/// contention low.
pub(crate) const SHARDS_MAX: usize = if INTERLEAVED { 2 } else { 64 };
/// Maximum length of a bucket chain. With random hashes, one chain in a billion needs more than
/// three buckets. The limit keeps deliberately colliding keys from slowing down every lookup in the
/// chain.
pub(crate) const CHAIN_MAX: usize = 3;
/// Primary buckets per overflow bucket. Provides somewhat more overflow buckets than evenly
/// distributed hashes need.
const OVERFLOW_DIVISOR: usize = 8;
/// Additional overflow buckets for small arrays, but no more than one for each primary bucket.
const OVERFLOW_EXTRA: usize = 4;
/// The bits of an array's address that alignment leaves zero. They hold its shift.
const SHIFT_MASK: usize = align_of::<Bucket<()>>() - 1;
/// The shift of the array that shards share while they have had no entry.
const SHARED_SHIFT: u32 = SHIFT_MASK as u32;
/// How many buckets ahead a resize prefetches the nodes, whose hashes it needs.
const LOOKAHEAD: usize = 8;
/// Replacing an array of this size causes a collection, which costs far less than the resize.
/// Otherwise, most shards would keep their previous array until the housekeeper's next run.
const COLLECTED_BYTES_MIN: usize = 64 << 10;

/// The bucket arrays of all shards.
pub(crate) struct Table<V> {
    /// The address and shift of each shard's array, in one word so that readers see both change.
    current: [AtomicPtr<Bucket<V>>; SHARDS_MAX],
    shard_mask: usize,
    /// Number of positions per shard.
    positions: usize,
    arrays: Arrays<V>,
    _shared: Zeroed<Bucket<V>>,
}

/// Owns the current arrays, indexed by shard, and the nodes that they link.
pub(crate) struct Arrays<V>(Mutex<Vec<Option<Zeroed<Bucket<V>>>>>);

/// One array of a shard: its primary buckets, followed by its overflow buckets.
pub(crate) struct Buckets<'g, V> {
    all: &'g [Bucket<V>],
    size: Size,
}

/// A bucket, and the overflow buckets that follow it.
pub(crate) struct Chain<'g, V> {
    bucket: &'g Bucket<V>,
    array: &'g [Bucket<V>],
}

/// The size of an array.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Size {
    positions: usize,
    /// How often the array can still double.
    shift: u32,
}

/// The location of an entry: a bucket index within the shard, and a slot.
#[derive(Clone, Copy)]
pub(crate) struct Location {
    pub(crate) bucket: usize,
    pub(crate) slot: usize,
}

impl Size {
    /// Returns the smallest size with at least `primary` primary buckets, or else the full size.
    pub(crate) fn with_primary(self, primary: usize) -> Self {
        let last = self.positions - 1;
        let shift = match primary {
            0 | 1 => usize::BITS - last.leading_zeros(),
            _ => (last / (primary - 1)).checked_ilog2().unwrap_or(0),
        };
        Self { shift, ..self }
    }

    /// Returns `true` for the shared array, which must stay empty.
    #[inline]
    pub(crate) const fn is_shared(self) -> bool {
        self.shift == SHARED_SHIFT
    }

    #[inline]
    pub(crate) const fn is_full(self) -> bool {
        self.shift == 0
    }

    #[inline]
    pub(crate) const fn primary(self) -> usize {
        ((self.positions - 1) >> self.shift) + 1
    }

    #[inline]
    fn buckets(self) -> usize {
        let primary = self.primary();
        primary + primary / OVERFLOW_DIVISOR + primary.min(OVERFLOW_EXTRA)
    }

    #[inline]
    pub(crate) const fn position(self, hash: u64) -> usize {
        // Multiply-shift range reduction of the lower 32 bits. The product is below `positions *
        // 2^32`, so the result is below `positions`.
        ((hash as u32 as u64 * self.positions as u64) >> u32::BITS) as usize
    }

    /// Returns the index of the hash's primary bucket.
    #[inline]
    pub(crate) const fn home(self, hash: u64) -> usize {
        self.home_at(self.position(hash))
    }

    /// Returns the index of the primary bucket that has a position.
    #[inline]
    pub(crate) const fn home_at(self, position: usize) -> usize {
        position >> self.shift
    }

    /// Returns the first position of a primary bucket, or `None` if the array ends before it.
    pub(crate) fn start_of(self, home: usize) -> Option<usize> {
        (home < self.primary()).then(|| home << self.shift)
    }
}

impl<V> Table<V> {
    /// Creates an empty table, whose shards can grow to `positions` primary buckets each.
    pub(crate) fn new(shards: usize, positions: usize) -> Result<Self, NoMemory> {
        assert!(shards.is_power_of_two() && shards <= SHARDS_MAX && positions > 0);
        let size = Size { positions, shift: SHARED_SHIFT };
        let (_shared, arrays) = (Zeroed::new(size.buckets())?, Arrays(Mutex::new(Vec::new())));
        let current = std::array::from_fn(|_| AtomicPtr::new(tagged(&_shared, size)));
        Ok(Self { current, shard_mask: shards - 1, positions, arrays, _shared })
    }

    /// Takes the entries, so that another thread can free them, and leaves a minimal table.
    pub(crate) fn take(&mut self) -> Option<Arrays<V>> {
        let mut empty = Self::new(1, 1).ok()?;
        mem::swap(self, &mut empty);
        Some(empty.arrays)
    }

    pub(crate) const fn positions(&self) -> usize {
        self.positions
    }

    /// Reduces `number` to the index of a shard.
    #[inline]
    pub(crate) const fn shard(&self, number: usize) -> usize {
        // The constant spares callers a bounds check.
        number & self.shard_mask & (SHARDS_MAX - 1)
    }

    #[inline]
    fn load(&self, shard: usize) -> (*const Bucket<V>, Size) {
        // Pairs with the Release store in `resize`.
        let word = self.current[self.shard(shard)].load(Acquire);
        let size = Size { positions: self.positions, shift: (word.addr() & SHIFT_MASK) as u32 };
        (word.map_addr(|addr| addr & !SHIFT_MASK), size)
    }

    /// Returns the address of a hash's primary bucket, for prefetching.
    #[inline]
    pub(crate) fn address(&self, shard: usize, hash: u64) -> *const Bucket<V> {
        let (base, size) = self.load(shard);
        base.wrapping_add(size.home(hash))
    }

    /// Returns a shard's current array. A writer must call this after it has locked the shard.
    #[inline]
    pub(crate) fn buckets<'g>(&'g self, shard: usize, _guard: &'g Guard) -> Buckets<'g, V> {
        let (base, size) = self.load(shard);
        // SAFETY: The word was published with an array of this size. The array was current while
        // the guard was held, and `resize` frees it only after that guard is dropped.
        Buckets { all: unsafe { slice::from_raw_parts(base, size.buckets()) }, size }
    }
}

impl<V: Send + Sync + 'static> Table<V> {
    /// Replaces a shard's array with one of `size`, and calls `moved` for each of its entries.
    ///
    /// Returns the new array and the number of its overflow buckets in use. Returns `None`, and
    /// changes nothing, if there is no memory or the entries do not fit. The caller must hold the
    /// shard's lock, and must not change the old array afterwards.
    pub(crate) fn resize<'g>(
        &'g self,
        shard: usize,
        size: Size,
        guard: &'g Guard,
        mut moved: impl FnMut(NodeRef<'g, V>),
    ) -> Option<(Buckets<'g, V>, usize)> {
        assert_eq!(size.positions, self.positions, "invariant: the size is one of this table");
        let (old, array) = (self.buckets(shard, guard), Zeroed::new(size.buckets()).ok()?);
        let (new, mut overflow) = (Buckets { all: &array, size }, 0);
        for (index, from) in old.iter().enumerate() {
            old.get(index + LOOKAHEAD).into_iter().for_each(Bucket::prefetch_hashes);
            for slot in 0..SLOTS {
                let Some(node) = from.node(slot, guard) else { continue };
                let to = new.free_slot(size.home(node.hash()), &mut overflow)?;
                new[to.bucket].copy(to.slot, from, slot);
                moved(node);
            }
        }
        let mut arrays = self.arrays.0.lock().unwrap_or_else(PoisonError::into_inner);
        arrays.resize_with(self.shard_mask + 1, || None);
        self.current[shard].store(tagged(&array, size), Release);
        let replaced = arrays[shard].replace(array);
        drop(arrays);
        // This frees no node, because only `Arrays` does that.
        guard.defer_without_collecting(move || drop(replaced));
        if size_of_val(old.all) >= COLLECTED_BYTES_MIN {
            guard.request_collection();
        }
        Some((self.buckets(shard, guard), overflow))
    }
}

impl<V> Drop for Arrays<V> {
    fn drop(&mut self) {
        let arrays = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        arrays.iter_mut().flatten().flat_map(|array| array.iter_mut()).for_each(Bucket::free);
    }
}

impl<'g, V> Buckets<'g, V> {
    #[inline]
    pub(crate) const fn size(&self) -> Size {
        self.size
    }

    /// Returns the chain of a hash.
    #[inline]
    pub(crate) fn chain(&self, hash: u64) -> Chain<'g, V> {
        // SAFETY: A position is below `positions`, so its home is below `primary`, and the array
        // has at least that many buckets.
        Chain { bucket: unsafe { self.all.get_unchecked(self.size.home(hash)) }, array: self.all }
    }

    /// Iterates over the buckets of at most `count` chains, from primary bucket `first` on.
    pub(crate) fn chains(&self, first: usize, count: usize) -> impl Iterator<Item = &'g Bucket<V>> {
        let homes = self.all[first..self.size.primary()].iter().take(count);
        homes.flat_map(|bucket| Chain { bucket, array: self.all }.buckets())
    }

    /// Returns a free slot in the chain that starts at `home`, linking an overflow bucket if that
    /// is necessary and possible. `overflow` counts the overflow buckets in use.
    #[inline]
    pub(crate) fn free_slot(&self, home: usize, overflow: &mut usize) -> Option<Location> {
        match self.all[home].free_slots().next() {
            Some(slot) => Some(Location { bucket: home, slot }),
            None => self.free_overflow_slot(home, overflow),
        }
    }

    #[cold]
    fn free_overflow_slot(&self, home: usize, overflow: &mut usize) -> Option<Location> {
        let (mut last, mut length) = (&self.all[home], 1);
        while let Some(bucket) = last.next() {
            (last, length) = (&self.all[bucket], length + 1);
            if let Some(slot) = last.free_slots().next() {
                return Some(Location { bucket, slot });
            }
        }
        let next = self.size.primary() + *overflow;
        (length < CHAIN_MAX && next < self.all.len()).then(|| {
            *overflow += 1;
            last.set_next(next);
            Location { bucket: next, slot: 0 }
        })
    }
}

impl<'g, V> Chain<'g, V> {
    #[inline]
    pub(crate) const fn first(&self) -> &'g Bucket<V> {
        self.bucket
    }

    /// Returns the chain without its first bucket.
    #[inline]
    pub(crate) fn rest(&self) -> Option<Self> {
        // SAFETY: Only `free_overflow_slot` writes links, and checks them against the array. A
        // bounds check here would make every hit compute the array's length.
        Some(Self { bucket: unsafe { self.array.get_unchecked(self.bucket.next()?) }, ..*self })
    }

    #[inline]
    pub(crate) fn buckets(self) -> impl Iterator<Item = &'g Bucket<V>> {
        iter::successors(Some(self), Self::rest).map(|chain| chain.bucket)
    }
}

impl<'g, V> Deref for Buckets<'g, V> {
    type Target = &'g [Bucket<V>];

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

/// Packs the address and the shift of an array into one word.
fn tagged<V>(array: &[Bucket<V>], size: Size) -> *mut Bucket<V> {
    array.as_ptr().cast_mut().map_addr(|addr| addr | size.shift as usize)
}
