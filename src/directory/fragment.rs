//! Fragmentation and reassembly of gossip messages.
//!
//! A fragment is `id: u32, index: u8, total: u8` (little endian), followed by up to
//! [`FRAGMENT_BYTES`] of the message. All fragments but the last are full. Losing one loses the
//! message, and gossip later sends a newer one. Reassembly memory is bounded per sender and in
//! total; the oldest partial message is evicted first.

use std::collections::VecDeque;
use std::net::SocketAddr;

/// Payload bytes per fragment. With its header, a fragment fits in the packet size that every
/// network path supports.
pub(super) const FRAGMENT_BYTES: usize = 456;
/// Maximum fragments per message. Enough for chitchat's largest message, which is 65,507 bytes plus
/// a few bytes of framing.
pub(super) const FRAGMENTS_MAX: usize = 144;
/// Maximum partial messages per sender. A sender runs several exchanges at once, and fragments may
/// be reordered.
const PARTIALS_PER_SOURCE_MAX: usize = 8;
/// Maximum partial messages in total. They take 4 MiB if each lacks only its last fragment.
const PARTIALS_MAX: usize = 64;
const HEADER_BYTES: usize = 6;
/// Maximum size of a section: one fragment and its header.
pub(crate) const SECTION_BYTES_MAX: usize = HEADER_BYTES + FRAGMENT_BYTES;

const _: () = assert!(FRAGMENTS_MAX * FRAGMENT_BYTES >= 65_507 + 4);
const _: () = assert!(FRAGMENTS_MAX <= u8::MAX as usize);
const _: () = assert!(PARTIALS_PER_SOURCE_MAX <= PARTIALS_MAX);

/// Splits a message into sections. Returns `None` if it is empty or needs more than
/// [`FRAGMENTS_MAX`] fragments.
pub(super) fn split(id: u32, message: &[u8]) -> Option<Vec<Vec<u8>>> {
    let total = u8::try_from(message.len().div_ceil(FRAGMENT_BYTES)).ok()?;
    if total == 0 || usize::from(total) > FRAGMENTS_MAX {
        return None;
    }
    let sections = (0..total).zip(message.chunks(FRAGMENT_BYTES)).map(|(index, payload)| {
        let mut section = Vec::with_capacity(HEADER_BYTES + payload.len());
        section.extend_from_slice(&id.to_le_bytes());
        section.extend_from_slice(&[index, total]);
        section.extend_from_slice(payload);
        section
    });
    Some(sections.collect())
}

/// The result of passing a section to the [`Reassembler`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reassembly {
    /// The fragment was buffered or is a duplicate.
    Incomplete,
    /// The fragment completed this message.
    Complete(Vec<u8>),
    /// The section was discarded because it is not a fragment or is inconsistent with earlier ones.
    Malformed,
}

/// A partially received message.
#[derive(Debug)]
struct Partial {
    from: SocketAddr,
    id: u32,
    /// One slot per fragment. Each is boxed separately, so that memory use is proportional to the
    /// data received.
    fragments: Vec<Option<Box<[u8]>>>,
    missing: usize,
}

/// Reassembles messages from their fragments.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    /// Oldest first.
    partials: VecDeque<Partial>,
    evicted: u64,
}

impl Reassembler {
    /// Adds a section received from `from`.
    pub(super) fn push(&mut self, from: SocketAddr, section: &[u8]) -> Reassembly {
        let Some((header, payload)) = section.split_first_chunk::<HEADER_BYTES>() else {
            return Reassembly::Malformed;
        };
        let [i0, i1, i2, i3, index, total] = *header;
        let id = u32::from_le_bytes([i0, i1, i2, i3]);
        let (index, total) = (usize::from(index), usize::from(total));
        let is_full = payload.len() == FRAGMENT_BYTES;
        let is_last = index + 1 == total;
        if index >= total
            || total > FRAGMENTS_MAX
            || payload.is_empty()
            || payload.len() > FRAGMENT_BYTES
        {
            return Reassembly::Malformed;
        }
        if !is_last && !is_full {
            return Reassembly::Malformed;
        }
        if total == 1 {
            return Reassembly::Complete(payload.to_vec());
        }
        let position = match self.partials.iter().position(|p| p.from == from && p.id == id) {
            Some(position) => position,
            None => self.start_partial(from, id, total),
        };
        let partial = &mut self.partials[position];
        if partial.fragments.len() != total {
            return Reassembly::Malformed;
        }
        let slot = &mut partial.fragments[index];
        if slot.is_none() {
            *slot = Some(payload.into());
            partial.missing -= 1;
        }
        if partial.missing > 0 {
            return Reassembly::Incomplete;
        }
        let completed =
            self.partials.remove(position).expect("invariant: the index was found above");
        Reassembly::Complete(completed.fragments.into_iter().flatten().flatten().collect())
    }

    /// Returns the number of partial messages evicted since the last call.
    pub(super) fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.evicted)
    }

    /// Starts a new partial message, evicting an old one if necessary, and returns its index.
    fn start_partial(&mut self, from: SocketAddr, id: u32, total: usize) -> usize {
        let from_source = self.partials.iter().filter(|p| p.from == from).count();
        if from_source >= PARTIALS_PER_SOURCE_MAX {
            let oldest = self.partials.iter().position(|p| p.from == from);
            self.partials.remove(oldest.expect("invariant: the source has partial messages"));
            self.evicted += 1;
        } else if self.partials.len() >= PARTIALS_MAX {
            self.partials.pop_front();
            self.evicted += 1;
        }
        self.partials.push_back(Partial { from, id, fragments: vec![None; total], missing: total });
        self.partials.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn boundary_lengths_round_trip() {
        for len in [
            1,
            FRAGMENT_BYTES - 1,
            FRAGMENT_BYTES,
            FRAGMENT_BYTES + 1,
            FRAGMENTS_MAX * FRAGMENT_BYTES,
        ] {
            let message: Vec<u8> = (0..len).map(|i| (i % 251) as u8).collect();
            let sections = split(7, &message).unwrap();
            assert!(sections.iter().all(|s| s.len() <= SECTION_BYTES_MAX));
            let mut reassembler = Reassembler::default();
            let mut last = Reassembly::Incomplete;
            for section in sections.iter().rev() {
                assert_eq!(last, Reassembly::Incomplete);
                last = reassembler.push(addr(1), section);
            }
            assert_eq!(last, Reassembly::Complete(message));
            assert!(reassembler.partials.is_empty());
        }
    }

    #[test]
    fn split_rejects_empty_and_oversized_messages() {
        assert_eq!(split(1, &[]), None);
        assert_eq!(split(1, &vec![0; FRAGMENTS_MAX * FRAGMENT_BYTES + 1]), None);
    }

    #[test]
    fn per_source_limit_evicts_only_that_source() {
        let mut reassembler = Reassembler::default();
        let message = vec![1; FRAGMENT_BYTES + 1];
        let victim = split(1000, &message).unwrap();
        assert_eq!(reassembler.push(addr(2), &victim[0]), Reassembly::Incomplete);
        for id in 0..1000 {
            reassembler.push(addr(1), &split(id, &message).unwrap()[0]);
        }
        assert_eq!(reassembler.partials.len(), PARTIALS_PER_SOURCE_MAX + 1);
        assert_eq!(reassembler.take_evicted(), 1000 - PARTIALS_PER_SOURCE_MAX as u64);
        assert_eq!(reassembler.push(addr(2), &victim[1]), Reassembly::Complete(message));
    }

    #[test]
    fn total_limit_applies_across_sources() {
        let mut reassembler = Reassembler::default();
        for port in 1..1000 {
            reassembler.push(addr(port), &split(1, &vec![1; 2 * FRAGMENT_BYTES]).unwrap()[0]);
        }
        assert_eq!(reassembler.partials.len(), PARTIALS_MAX);
    }

    #[test]
    fn inconsistent_fragment_is_malformed() {
        let mut reassembler = Reassembler::default();
        reassembler.push(addr(1), &split(1, &vec![1; 2 * FRAGMENT_BYTES]).unwrap()[0]);
        let other = split(1, &vec![2; 3 * FRAGMENT_BYTES]).unwrap();
        assert_eq!(reassembler.push(addr(1), &other[1]), Reassembly::Malformed);
        assert_eq!(
            reassembler.push(addr(1), &other[0][..10]),
            Reassembly::Malformed,
            "short non-final fragment"
        );
        assert_eq!(
            reassembler.push(addr(1), &[0, 0, 0, 0, 5, 5, 1]),
            Reassembly::Malformed,
            "index == total"
        );
        assert_eq!(
            reassembler.push(addr(1), &[0, 0, 0, 0, 0, 145, 1]),
            Reassembly::Malformed,
            "too many fragments"
        );
    }

    proptest! {
        #[test]
        fn arbitrary_sections_respect_partial_limit(
            sections in prop::collection::vec(
                (0_u16..20, prop::collection::vec(any::<u8>(), 0..40)), 0..200),
        ) {
            let mut reassembler = Reassembler::default();
            for (port, section) in sections {
                reassembler.push(addr(port), &section);
                prop_assert!(reassembler.partials.len() <= PARTIALS_MAX);
            }
        }
    }
}
