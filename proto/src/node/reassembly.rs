//! Reassembly of fragmented batches.
//!
//! Fragments are kept during repair, so retransmissions accumulate even if their fragment sizes
//! differ.

use std::collections::{BTreeMap, VecDeque};

use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::REASSEMBLY_BYTES_MAX;
use crate::range_set::RangeSet;
use crate::wire::section::{BatchHead, Part};

/// Bytes charged per incomplete batch in addition to its contents, which also bounds the number of
/// small ones.
const PARTIAL_OVERHEAD_BYTES: usize = 512;

#[derive(Debug)]
struct Partial {
    head: BatchHead,
    bytes: Vec<u8>,
    /// The byte positions received so far, counted from 1.
    received: RangeSet,
}

impl Partial {
    const fn cost(&self) -> usize {
        self.bytes.len() + PARTIAL_OVERHEAD_BYTES
    }
}

/// The batches of which only some fragments have arrived.
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    partials: BTreeMap<(Origin, Seq), Partial>,
    order: VecDeque<(Origin, Seq)>,
    cost: usize,
    evicted: bool,
}

impl Reassembly {
    /// Adds a fragment, and returns the batch's bytes once it is complete.
    ///
    /// Returns [`DropReason::BadSection`] if the fragment is empty or lies outside the batch.
    pub(super) fn add(
        &mut self,
        head: BatchHead,
        part: Part,
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, DropReason> {
        let key = (head.origin, head.first);
        let total_len = part.whole as usize;
        let same = |p: &Partial| p.head.count == head.count && p.bytes.len() == total_len;
        if !self.partials.get(&key).is_some_and(same) {
            self.remove(key);
            let partial = Partial { head, bytes: vec![0; total_len], received: RangeSet::new() };
            self.cost += partial.cost();
            while self.cost > REASSEMBLY_BYTES_MAX
                && let Some(&oldest) = self.order.front()
            {
                self.remove(oldest);
                self.evicted = true;
            }
            self.order.push_back(key);
            self.partials.insert(key, partial);
        }
        let Some(partial) = self.partials.get_mut(&key) else { return Ok(None) };
        let start = part.offset as usize;
        let target = partial.bytes.get_mut(start..start + bytes.len());
        let target = target.filter(|target| !target.is_empty()).ok_or(DropReason::BadSection)?;
        target.copy_from_slice(bytes);
        partial.received.insert(start as u64 + 1, (start + bytes.len()) as u64);
        if partial.received.count() < total_len as u64 {
            return Ok(None);
        }
        Ok(self.remove(key).map(|partial| partial.bytes))
    }

    /// Returns `true` if an incomplete batch was evicted since the last call. Such a batch is
    /// pulled again.
    pub(super) fn take_evicted(&mut self) -> bool {
        std::mem::take(&mut self.evicted)
    }

    fn remove(&mut self, key: (Origin, Seq)) -> Option<Partial> {
        let partial = self.partials.remove(&key)?;
        self.cost -= partial.cost();
        // The batch that completes is usually the newest.
        if let Some(index) = self.order.iter().rposition(|other| *other == key) {
            self.order.remove(index);
        }
        Some(partial)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.cost <= REASSEMBLY_BYTES_MAX, "reassembly exceeds its size limit");
        assert_eq!(
            self.cost,
            self.partials.values().map(Partial::cost).sum(),
            "byte count out of sync"
        );
        assert_eq!(
            self.partials.len(),
            self.order.len(),
            "each batch must have one entry in the order"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::hlc::Hlc;
    use crate::id::{Boot, PeerId};
    use crate::limits::BATCH_BYTES_MAX;
    use crate::wire::batch::Form;

    fn head(first: u64) -> BatchHead {
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        BatchHead {
            origin,
            first: Seq(first),
            count: 1,
            base: Hlc(0),
            raw_len: 9,
            form: Form::default(),
            interval: None,
        }
    }

    #[test]
    fn w13_fragments_of_any_size_and_order_reassemble() {
        let mut reassembly = Reassembly::default();
        let part = |offset| Part { offset, whole: 6 };
        assert_eq!(reassembly.add(head(1), part(4), b"ef"), Ok(None));
        assert_eq!(reassembly.add(head(1), part(0), b"ab"), Ok(None));
        assert_eq!(reassembly.add(head(1), part(0), b"ab"), Ok(None));
        assert_eq!(reassembly.add(head(1), part(1), b"bcd"), Ok(Some(b"abcdef".to_vec())));
        reassembly.check_invariants();
    }

    #[test]
    fn fragments_outside_batch_are_rejected() {
        let mut reassembly = Reassembly::default();
        for (offset, bytes) in [(5, b"ab".as_slice()), (0, b""), (u32::MAX, b"a"), (7, b"a")] {
            let part = Part { offset, whole: 6 };
            assert_eq!(reassembly.add(head(1), part, bytes), Err(DropReason::BadSection));
            reassembly.check_invariants();
        }
    }

    #[test]
    fn oldest_batch_is_evicted_at_size_limit() {
        let mut reassembly = Reassembly::default();
        for (first, total_len) in (1..).zip([1_000, BATCH_BYTES_MAX].repeat(1_000)) {
            let part = Part { offset: 0, whole: u32::try_from(total_len).unwrap() };
            assert_eq!(reassembly.add(head(first), part, b"abc"), Ok(None));
            reassembly.check_invariants();
        }
        assert!(reassembly.take_evicted() && reassembly.partials.len() >= 15);
    }
}
