//! Records the mutations of one collection until the keyspace journals them.

use weft::extension::ENTRY_OVERHEAD_BYTES;

/// The approximate size of the key prefix and the tags in an element's entry.
const FRAMING_BYTES: usize = 32;

/// The unjournalled edits of a collection, and the size of its replicated entries.
#[derive(Debug, Default)]
pub(crate) struct EditLog {
    /// Each name, followed by its value.
    text: Vec<u8>,
    /// The length of each name, and of its value unless the element was removed.
    lengths: Vec<(usize, Option<usize>)>,
    stored_bytes: usize,
}

impl EditLog {
    /// Records a new element, or a new value for one whose value had `old_value_len` bytes.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8], old_value_len: Option<usize>) {
        self.text.extend_from_slice(name);
        self.text.extend_from_slice(value);
        self.lengths.push((name.len(), Some(value.len())));
        self.stored_bytes += entry_bytes(name, value.len());
        self.stored_bytes -= old_value_len.map_or(0, |len| entry_bytes(name, len));
    }

    /// Records the removal of an element.
    pub(crate) fn remove(&mut self, name: &[u8], old_value_len: usize) {
        self.text.extend_from_slice(name);
        self.lengths.push((name.len(), None));
        self.stored_bytes -= entry_bytes(name, old_value_len);
    }

    /// Returns the memory that the collection's entries take in a replica.
    pub(in crate::keyspace) const fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    pub(in crate::keyspace) const fn has_edits(&self) -> bool {
        !self.lengths.is_empty()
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

const fn entry_bytes(name: &[u8], value_len: usize) -> usize {
    ENTRY_OVERHEAD_BYTES + FRAMING_BYTES + name.len() + value_len
}
