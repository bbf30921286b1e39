//! The view of a collection as replicated elements, each with a name and a value.

use super::edit_log::{EditLog, Reversal};

/// A collection whose elements are replicated one by one.
///
/// | Type | Name | Value |
/// | --- | --- | --- |
/// | Hash | The field | Its value |
/// | Set | The member | Empty |
/// | Sorted set | The member | The score, as a big-endian `f64` |
/// | List | The position, as a big-endian `u64` | The item |
///
/// Streams and large strings describe their own elements. They are never packed.
pub(crate) trait Elements {
    /// Returns the number of elements.
    fn len(&self) -> usize;

    /// Returns whether an element takes precedence over a packed one with this name.
    fn has(&self, _name: &[u8]) -> bool {
        false
    }

    /// Fills an empty collection with valid [packed](super::packed) elements. These are not edits.
    fn load(&mut self, _packed: &[u8]) {}

    /// Removes the element that is cheapest to remove. The collection must not be empty.
    fn remove_last(&mut self);

    fn log(&self) -> &EditLog;

    fn log_mut(&mut self) -> &mut EditLog;

    /// Sets or removes an element that another agent changed. Changes arrive in any order, and
    /// malformed ones are ignored.
    fn apply(&mut self, name: &[u8], value: Option<&[u8]>);

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8]));

    /// Returns the newest element to the index from which it was removed. Replies list elements by
    /// index, and a scan in progress could miss one that has moved.
    fn move_last_to(&mut self, _index: usize) {}
}

impl Reversal {
    /// Reverses the last edit that has not been reversed yet.
    pub(in crate::keyspace) fn apply_to(self, elements: &mut dyn Elements) {
        elements.apply(&self.name, self.value.as_deref());
        if let Some(index) = self.index {
            elements.move_last_to(index);
        }
    }
}
