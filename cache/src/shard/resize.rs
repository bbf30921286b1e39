//! Keeps the size of a shard's bucket array in proportion to its entries.
//!
//! An insertion doubles an array that is crowded or has a full chain, up to the size that the
//! capacity needs. A sweep shrinks a sparse one. Either holds the shard's lock while it links every
//! entry again, and evicts nothing.

use std::alloc::{Layout, handle_alloc_error};

use super::{Probationer, Shard, TICK, WriteContext, find, sweep_deadline};
use crate::deadlines::Deadlines;
use crate::raw::{Bucket, Location, Size};

/// Entries per primary bucket above which an array doubles. One bucket in 80 then has an overflow.
const LOAD_MAX: usize = 3;
/// An array shrinks once its entries would fill a smaller one to at most `1 / SLACK` of that load,
/// so that a population must double before it undoes the work.
const SLACK: usize = 2;

impl<V: Send + Sync + 'static> Shard<V> {
    /// Returns `true` if the array must grow before it takes another entry.
    #[inline]
    pub(super) const fn is_crowded(&self, size: Size) -> bool {
        !size.is_full() && (self.live >= LOAD_MAX * size.primary() || size.is_shared())
    }

    /// Doubles the array, which ends the use of `context`. Returns `false` if it has its full size,
    /// or there is no memory for another.
    ///
    /// A full chain needs this at any load. Turnover uses up the overflow buckets, which stay
    /// linked when their entries leave, and keys that come from a scan fill one chain at a time.
    pub(super) fn grow(&mut self, context: &WriteContext<'_, V>) -> bool {
        let old = context.buckets.size();
        let primary = if old.is_shared() { 1 } else { old.primary() + 1 };
        let has_grown = !old.is_full() && self.resize(context, old.with_primary(primary));
        if old.is_shared() && !has_grown {
            // The first array is about as small as a node, whose allocation fails in the same way.
            handle_alloc_error(Layout::new::<Bucket<V>>());
        }
        has_grown
    }

    /// Shrinks a sparse array, and returns `true` if it did.
    pub(crate) fn shrink(&mut self, context: WriteContext<'_, V>) -> bool {
        let old = context.buckets.size();
        let size = old.with_primary((self.live * SLACK).div_ceil(LOAD_MAX));
        size.primary() < old.primary() && self.resize(&context, size)
    }

    fn resize(&mut self, context: &WriteContext<'_, V>, size: Size) -> bool {
        let &WriteContext { table, index, buckets: ref old, guard, .. } = context;
        let mut deadlines = Deadlines::new();
        let resized = table.resize(index, size, guard, |node| {
            deadlines.lower(size.home(node.hash()), size.primary(), sweep_deadline(node));
        });
        let Some((new, overflow)) = resized else { return false };
        (self.deadlines, self.overflow) = (deadlines, overflow);
        let position = old.size().start_of(self.hand.bucket).unwrap_or(0);
        self.hand = Location { bucket: size.home_at(position), slot: 0 };
        // A weight limit can start probation long before the array has its full size.
        self.probation.retain_mut(|queued| {
            let found = queued
                .slot(old)
                .and_then(|(bucket, slot)| bucket.node(slot, guard))
                .and_then(|node| find(&new, node.hash(), node.key(), guard));
            let Some((Location { bucket, slot }, _)) = found else { return false };
            let time_and_slot = queued.time_and_slot & !(TICK - 1) | slot as u32;
            let word = new[bucket].word(slot);
            *queued = Probationer { word, bucket: bucket as u32, time_and_slot, ..*queued };
            true
        });
        true
    }
}
