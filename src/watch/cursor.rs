//! Resumable watch positions: a version vector with a text encoding that any peer accepts.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use thiserror::Error;
use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::limits::STREAMS_MAX;

/// Precedes each stream in the text encoding.
const SEPARATOR: char = '-';
/// The number of hexadecimal digits in a stream ID. The sequence number follows them.
const ID_DIGITS: usize = 16;
/// The highest valid position, chosen so that the next sequence number never overflows.
const SEQ_MAX: u64 = u64::MAX - 1;

/// A compact identifier for an origin.
///
/// Generations of one peer never collide. Different peers are as unlikely to collide as their peer
/// IDs, which are hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId(u64);

impl StreamId {
    pub(super) const fn from_origin(origin: Origin) -> Self {
        // Multiplying by any odd factor keeps generations distinct. This one also mixes them into
        // all bits.
        Self(origin.peer.0 ^ origin.boot.0.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}

/// The position of a [`Watch`](super::Watch): the last record it has processed from each stream.
///
/// Pass a cursor to [`WatchFilter::after`](super::WatchFilter::after) to resume watching on any
/// peer of the mesh. A cursor is valid for one day.
///
/// Save a cursor with `to_string` and restore it with `parse`. The text takes about 20 bytes for
/// each live or recently stopped process. The default cursor, written `0`, starts at the oldest
/// records that the peer still has.
///
/// A stopped process stays in the cursor for about ten minutes. The HTTP API omits a cursor of
/// more than 1,000 processes.
#[doc(alias("offset", "resume_token"))]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Wall-clock time in milliseconds. Streams forgotten before it have been fully delivered.
    pub(super) timestamp_ms: u64,
    /// The last delivered sequence number of each stream.
    pub(super) positions: BTreeMap<StreamId, u64>,
}

impl Cursor {
    /// Dates the cursor no later than the start of the process `name`, unless it covers a record of
    /// that process. Nothing else proves that the process has seen everything since.
    #[cfg(feature = "regions")]
    pub(crate) fn dated_without_clocks(mut self, name: &str, boot: u64) -> Self {
        let origin = weft_proto::id::PeerName::new(name)
            .map(|name| Origin { peer: name.id(), boot: Boot(boot) });
        let position = origin.ok().and_then(|it| self.positions.get(&StreamId::from_origin(it)));
        if position.is_none_or(|&position| position == 0) {
            self.timestamp_ms = self.timestamp_ms.min(boot / 1_000);
        }
        self
    }

    /// Returns this cursor with the position of one stream set to `seq`.
    ///
    /// A watch that resumes from it delivers that stream's records after `seq`, even if they were
    /// delivered before. `peer` and `boot` identify the stream, as in [`Applied`](super::Applied).
    ///
    /// Rewinding the watched peer's own stream makes the whole cursor count as that old. Flushes
    /// since then, and records of processes that have stopped since then, may be delivered again.
    #[must_use]
    pub fn with(mut self, peer: u64, boot: u64, seq: u64) -> Self {
        let origin = Origin { peer: PeerId(peer), boot: Boot(boot) };
        self.positions.insert(StreamId::from_origin(origin), seq.min(SEQ_MAX));
        self
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.timestamp_ms)?;
        self.positions.iter().try_for_each(|(id, seq)| write!(f, "{SEPARATOR}{:016x}{seq:x}", id.0))
    }
}

/// The error returned when a string cannot be parsed as a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "not a cursor of this version of Weft; pass a cursor exactly as a watcher returned it, or 0 \
     to start at the oldest record"
)]
pub struct InvalidCursor;

fn parse_hex(digits: &str) -> Result<u64, InvalidCursor> {
    // `from_str_radix` alone would accept a leading sign.
    let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(digits, 16).ok().filter(|_| is_hex).ok_or(InvalidCursor)
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let mut parts = text.split(SEPARATOR);
        let timestamp_ms = parse_hex(parts.next().unwrap_or_default())?;
        let mut positions = BTreeMap::new();
        for part in parts {
            let (id, seq) = part.split_at_checked(ID_DIGITS).ok_or(InvalidCursor)?;
            let seq = parse_hex(seq).ok().filter(|&seq| seq <= SEQ_MAX).ok_or(InvalidCursor)?;
            positions.insert(StreamId(parse_hex(id)?), seq);
            if positions.len() > STREAMS_MAX {
                return Err(InvalidCursor);
            }
        }
        Ok(Self { timestamp_ms, positions })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cursor_round_trips_through_text(at: u64, marks in prop::collection::btree_map(any::<u64>(), 0..=SEQ_MAX, 0..9)) {
            let marks = marks.into_iter().map(|(id, seq)| (StreamId(id), seq)).collect();
            let cursor = Cursor { timestamp_ms: at, positions: marks };
            prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }

        #[test]
        fn arbitrary_text_round_trips_or_is_rejected(text in "[0-9a-fg+-]{0,80}|.*") {
            if let Ok(cursor) = text.parse::<Cursor>() {
                prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
            }
        }
    }

    #[test]
    fn malformed_cursor_is_rejected() {
        assert_eq!("0".parse(), Ok(Cursor::default()));
        let id = "0123456789abcdef";
        assert!(format!("1-{id}1").parse::<Cursor>().is_ok());
        for bad in
            ["", "-", "1-", "+1", "1-12", &format!("1-{id}"), &format!("1-{id}ffffffffffffffff")]
        {
            assert_eq!(bad.parse::<Cursor>(), Err(InvalidCursor), "{bad}");
        }
    }
}
