//! The departures section: retirements, and what a peer remembers of ended streams (W-32).

use super::{Kind, Section, put, put_origin, take_origin};
use crate::error::DropReason;
use crate::id::Origin;
use crate::limits::DEPARTURES_MAX;
use crate::wire::bytes::{Reader, Write};

const _: () = assert!(DEPARTURES_MAX <= u32::BITS as usize, "the word has a bit per entry");

/// The meaning of a section's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The entries of one retirement.
    Retirement = 0,
    /// Streams that the sender has retired.
    Retired = 1,
    /// Streams that the sender has forgotten, but still lists.
    Forgotten = 2,
    /// Streams whose origins are unreachable. The number is a duration in seconds.
    Absent = 3,
    /// Closed streams that the sender still lists. Presumed unless their origins closed them.
    Closed = 4,
}

/// A stream whose origin is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) origin: Origin,
    /// The last sequence number, unless the [`Subject`] says otherwise.
    pub(crate) number: u64,
    /// Whether later records may exist beyond a partition.
    pub(crate) is_presumed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Departures {
    pub(crate) subject: Subject,
    pub(crate) entries: Vec<Departure>,
}

impl Departures {
    /// Appends a section with at most [`DEPARTURES_MAX`] entries.
    pub(crate) fn put(subject: Subject, entries: &[Departure], out: &mut Vec<u8>) {
        debug_assert!(entries.len() <= DEPARTURES_MAX, "the caller must limit the entries");
        let word = entries.iter().rfold(0, |word, entry| word << 1 | u32::from(entry.is_presumed));
        put(out, Kind::Departures, subject as u8, word, |out| {
            for entry in entries {
                put_origin(out, entry.origin);
                out.put_u64(entry.number);
            }
        });
    }

    /// Decodes a section. Returns `None` if its subject is unknown.
    pub(crate) fn take(section: &Section<'_>) -> Result<Option<Self>, DropReason> {
        let Section { flags, word, body, .. } = *section;
        let subjects = [
            Subject::Retirement,
            Subject::Retired,
            Subject::Forgotten,
            Subject::Absent,
            Subject::Closed,
        ];
        let Some(&subject) = subjects.get(usize::from(flags)) else { return Ok(None) };
        let (mut reader, mut entries) = (Reader::new(body), Vec::new());
        while !reader.is_empty() {
            let (origin, number) = (take_origin(&mut reader)?, reader.u64()?);
            if entries.len() == DEPARTURES_MAX || number == u64::MAX {
                return Err(DropReason::BadSection);
            }
            entries.push(Departure { origin, number, is_presumed: word >> entries.len() & 1 == 1 });
        }
        Ok(Some(Self { subject, entries }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Boot, PeerId};
    use crate::wire::section;

    fn take(bytes: &[u8]) -> Result<Option<Departures>, DropReason> {
        Departures::take(&section::next(&mut Reader::new(bytes))?.unwrap())
    }

    #[test]
    fn w32_departures_match_their_vector() {
        let origin = Origin { peer: PeerId(1), boot: Boot(2) };
        let entries = [false, true].map(|is_presumed| Departure { origin, number: 3, is_presumed });
        let mut out = Vec::new();
        Departures::put(Subject::Retired, &entries, &mut out);
        let words = [0x0000_0002_0030_0152_u64, 1, 2, 3, 1, 2, 3].map(u64::to_le_bytes);
        assert_eq!(out, words.as_flattened());
        let expected = Departures { subject: Subject::Retired, entries: entries.into() };
        assert_eq!(take(&out), Ok(Some(expected)));
    }

    #[test]
    fn w32_invalid_departures_are_rejected() {
        for (subject, body, expected) in [
            (0, vec![1; 24 * (DEPARTURES_MAX + 1)], Err(DropReason::BadSection)),
            (0, vec![0xff; 24], Err(DropReason::BadSection)),
            (0, vec![1; 16], Err(DropReason::Truncated)),
            (5, vec![1; 16], Ok(None)),
        ] {
            let mut out = Vec::new();
            put(&mut out, Kind::Departures, subject, 0, |out| out.extend(body));
            assert_eq!(take(&out), expected);
        }
    }
}
