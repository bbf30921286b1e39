//! The endings section: final sequence numbers of streams whose origins are gone (W-30).

use super::{Kind, Section, put, put_origin, take_origin};
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::ENDINGS_MAX;
use crate::wire::bytes::{Reader, Write};

/// Set if the sender has forgotten these streams. Otherwise the section reports their endings.
const FLAG_FORGOTTEN: u8 = 1;

/// A report of ended streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endings {
    /// Whether the sender has forgotten them.
    pub forgotten: bool,
    /// At most [`ENDINGS_MAX`] streams, each with its final sequence number.
    pub endings: Vec<(Origin, Seq)>,
}

impl Endings {
    /// Appends the section.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(
            self.endings.len() <= ENDINGS_MAX,
            "the caller must limit the number of endings"
        );
        put(out, Kind::Endings, if self.forgotten { FLAG_FORGOTTEN } else { 0 }, 0, |out| {
            for &(origin, number) in &self.endings {
                put_origin(out, origin);
                out.put_u64(number.0);
            }
        });
    }

    /// Reads the section.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let mut endings = Vec::new();
        while !reader.is_empty() {
            let (origin, number) = (take_origin(&mut reader)?, Seq(reader.u64()?));
            if endings.len() == ENDINGS_MAX || number.0 == 0 || number.0 == u64::MAX {
                return Err(DropReason::BadSection);
            }
            endings.push((origin, number));
        }
        Ok(Self { forgotten: section.flags & FLAG_FORGOTTEN != 0, endings })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::{Boot, PeerId};
    use crate::wire::section;

    fn read(bytes: &[u8]) -> Result<Endings, DropReason> {
        let mut reader = Reader::new(bytes);
        section::next(&mut reader)?
            .map_or(Err(DropReason::Truncated), |section| Endings::take(&section))
    }

    proptest! {
        #[test]
        fn w30_endings_round_trip(forgotten: bool, list in prop::collection::vec((any::<u64>(), any::<u64>(), 1..u64::MAX), 0..=ENDINGS_MAX)) {
            let endings = list.iter().map(|&(peer, boot, number)| (Origin { peer: PeerId(peer), boot: Boot(boot) }, Seq(number))).collect();
            let endings = Endings { forgotten, endings };
            let mut out = Vec::new();
            endings.put(&mut out);
            prop_assert_eq!(read(&out).unwrap(), endings);
        }
    }

    #[test]
    fn w30_invalid_sequence_numbers_are_rejected() {
        for number in [0, u64::MAX] {
            let mut out = Vec::new();
            let origin = Origin { peer: PeerId(1), boot: Boot(1) };
            Endings { forgotten: false, endings: vec![(origin, Seq(number))] }.put(&mut out);
            assert_eq!(read(&out), Err(DropReason::BadSection));
        }
    }
}
