//! Reassembly of values that are too large for one record and arrive in fragments.

use weft_proto::id::Origin;
use weft_proto::wire::value::ValueChange;

/// The memory limit for incomplete records. Beyond it, the oldest is abandoned, and its value has
/// to come from another replica.
const BYTES_MAX: usize = 16 << 20;
/// The memory that a fragment takes in addition to its bytes.
const PIECE_COST: usize = 64;

/// A record text of which some fragments have arrived.
#[derive(Debug)]
struct Text {
    /// The stream, and the ID of the text within it.
    of: (Origin, u32),
    pieces: Vec<Option<Box<[u8]>>>,
    /// The sequence number of the last fragment, once that has arrived.
    last: u64,
}

impl Text {
    fn bytes(&self) -> usize {
        self.pieces.iter().flatten().map(|text| text.len()).sum::<usize>()
            + self.pieces.len() * PIECE_COST
    }
}

/// Collects fragments until a record text is complete.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    texts: Vec<Text>,
    bytes: usize,
}

impl Pieces {
    /// Adds the fragment from record `seq` of `origin`.
    ///
    /// If that completes a text, returns the sequence number of its last fragment and the text. The
    /// flag is `true` if an incomplete text was abandoned to stay within the memory limit.
    pub(crate) fn add(
        &mut self,
        (origin, seq): (Origin, u64),
        change: &ValueChange<'_>,
    ) -> (Option<(u64, Vec<u8>)>, bool) {
        let &ValueChange::Piece { number, place: (place, of), text } = change else {
            return (None, false);
        };
        let (place, of, id) = (usize::from(place), usize::from(of), (origin, number));
        let is_it = |one: &Text| one.of == id && one.pieces.len() == of;
        let at = self.texts.iter().position(is_it).unwrap_or_else(|| {
            self.texts.push(Text { of: id, pieces: vec![None; of], last: 0 });
            self.bytes += of * PIECE_COST;
            self.texts.len() - 1
        });
        let into = &mut self.texts[at];
        if into.pieces[place].is_none() {
            self.bytes += text.len();
            into.pieces[place] = Some(text.into());
        }
        if place + 1 == of {
            into.last = seq;
        }
        if into.pieces.iter().all(Option::is_some) {
            let text = self.remove(at);
            let pieces: Vec<_> = text.pieces.into_iter().flatten().collect();
            return (Some((text.last, pieces.concat())), false);
        }
        let is_full = self.bytes > BYTES_MAX;
        if is_full {
            self.remove(0);
        }
        (None, is_full)
    }

    fn remove(&mut self, at: usize) -> Text {
        let text = self.texts.remove(at);
        self.bytes -= text.bytes();
        text
    }
}
