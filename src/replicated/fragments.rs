//! Reassembly of values that are too large for one record and arrive in fragments.

use weft_proto::id::Origin;
use weft_proto::wire::value::ValueChange;

/// The memory limit for incomplete records. Beyond it, the oldest is abandoned, and its value has
/// to come from another replica.
const BYTES_MAX: usize = 16 << 20;
/// The memory that a fragment takes in addition to its bytes.
const FRAGMENT_OVERHEAD_BYTES: usize = 64;

/// A record text of which some fragments have arrived.
#[derive(Debug)]
struct PartialText {
    /// The stream, and the ID of the text within it.
    id: (Origin, u32),
    fragments: Vec<Option<Box<[u8]>>>,
    /// The sequence number of the last fragment, once that has arrived.
    last_seq: u64,
}

impl PartialText {
    fn bytes(&self) -> usize {
        self.fragments.iter().flatten().map(|fragment| fragment.len()).sum::<usize>()
            + self.fragments.len() * FRAGMENT_OVERHEAD_BYTES
    }
}

/// Collects fragments until a record text is complete.
#[derive(Debug, Default)]
pub(crate) struct Reassembler {
    partials: Vec<PartialText>,
    bytes: usize,
}

impl Reassembler {
    /// Adds the fragment from record `seq` of `origin`.
    ///
    /// If that completes a text, returns the sequence number of its last fragment and the text. The
    /// flag is `true` if an incomplete text was abandoned to stay within the memory limit.
    pub(crate) fn add(
        &mut self,
        (origin, seq): (Origin, u64),
        change: &ValueChange<'_>,
    ) -> (Option<(u64, Vec<u8>)>, bool) {
        let &ValueChange::Piece { number: text_id, place: (index, count), text } = change else {
            return (None, false);
        };
        let (index, count, text_key) = (usize::from(index), usize::from(count), (origin, text_id));
        let matches =
            |partial: &PartialText| partial.id == text_key && partial.fragments.len() == count;
        let slot = self.partials.iter().position(matches).unwrap_or_else(|| {
            self.partials.push(PartialText {
                id: text_key,
                fragments: vec![None; count],
                last_seq: 0,
            });
            self.bytes += count * FRAGMENT_OVERHEAD_BYTES;
            self.partials.len() - 1
        });
        let partial = &mut self.partials[slot];
        if partial.fragments[index].is_none() {
            self.bytes += text.len();
            partial.fragments[index] = Some(text.into());
        }
        if index + 1 == count {
            partial.last_seq = seq;
        }
        if partial.fragments.iter().all(Option::is_some) {
            let complete = self.remove(slot);
            let fragments: Vec<_> = complete.fragments.into_iter().flatten().collect();
            return (Some((complete.last_seq, fragments.concat())), false);
        }
        let is_full = self.bytes > BYTES_MAX;
        if is_full {
            self.remove(0);
        }
        (None, is_full)
    }

    fn remove(&mut self, slot: usize) -> PartialText {
        let partial = self.partials.remove(slot);
        self.bytes -= partial.bytes();
        partial
    }
}
