//! Records the mutations of one collection until the keyspace journals them.

use super::packed;
use crate::keyspace::memory::element_bytes;

/// The unjournalled edits of a collection, and the size of its replicated entries.
#[derive(Debug, Default)]
pub(crate) struct EditLog {
    /// Each name, followed by its value.
    text: Vec<u8>,
    /// The length of each name, and of its value unless the element was removed.
    lengths: Vec<(usize, Option<usize>)>,
    stored_bytes: usize,
    /// Kept only while the edits may be rolled back.
    reversals: Option<Box<Reversals>>,
}

/// Boxed, because every collection has a log and few have these.
#[derive(Debug, Default)]
struct Reversals(Vec<Reversal>);

/// The state of an element before one edit.
#[derive(Debug)]
pub(in crate::keyspace) struct Reversal {
    pub(super) name: Box<[u8]>,
    pub(super) value: Option<Box<[u8]>>,
    /// The index from which the edit removed it.
    pub(super) index: Option<usize>,
}

impl EditLog {
    /// Counts the elements that an empty collection has loaded.
    pub(super) fn count(&mut self, loaded: &[u8]) {
        self.count_elements(packed::elements(loaded));
    }

    pub(super) fn count_elements<'a>(&mut self, all: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        let sizes = all.map(|(name, value)| element_bytes(name.len(), value.len()));
        self.stored_bytes = sizes.sum();
    }

    /// Records a new element, or a new value for one whose value was `old`.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8], old: Option<&[u8]>) {
        self.text.reserve(name.len() + value.len());
        self.text.extend_from_slice(name);
        self.text.extend_from_slice(value);
        self.lengths.push((name.len(), Some(value.len())));
        self.stored_bytes += element_bytes(name.len(), value.len());
        self.stored_bytes -= old.map_or(0, |old| element_bytes(name.len(), old.len()));
        if let Some(reversals) = &mut self.reversals {
            reversals.0.push(Reversal {
                name: name.into(),
                value: old.map(Box::from),
                index: None,
            });
        }
    }

    /// Records the removal of an element, with its index unless its name determines that.
    pub(crate) fn remove(&mut self, name: &[u8], old: &[u8], index: Option<usize>) {
        self.text.extend_from_slice(name);
        self.lengths.push((name.len(), None));
        self.stored_bytes -= element_bytes(name.len(), old.len());
        if let Some(reversals) = &mut self.reversals {
            reversals.0.push(Reversal { name: name.into(), value: Some(old.into()), index });
        }
    }

    /// Keeps what further edits replace, until [`take_reversals`](Self::take_reversals).
    pub(in crate::keyspace) fn keep_reversals(&mut self) {
        self.reversals.get_or_insert_default();
    }

    pub(in crate::keyspace) fn take_reversals(&mut self) -> Option<Vec<Reversal>> {
        self.reversals.take().map(|reversals| reversals.0)
    }

    /// Returns the memory that the elements take as separate entries.
    pub(in crate::keyspace) const fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    pub(in crate::keyspace) const fn has_edits(&self) -> bool {
        !self.lengths.is_empty()
    }

    /// Returns about the size that the edits would have if they were packed.
    pub(in crate::keyspace) const fn edited_bytes(&self) -> usize {
        self.text.len() + 2 * self.lengths.len()
    }

    /// Passes the edits to `visit` in order, and frees them.
    pub(in crate::keyspace) fn drain(&mut self, mut visit: impl FnMut(&[u8], Option<&[u8]>)) {
        let text = std::mem::take(&mut self.text);
        let mut rest = &text[..];
        for (name_len, value_len) in std::mem::take(&mut self.lengths) {
            let (name, value);
            (name, rest) = rest.split_at(name_len);
            (value, rest) = rest.split_at(value_len.unwrap_or(0));
            visit(name, value_len.map(|_| value));
        }
    }
}
