//! The few entries of a collection that is otherwise packed in its header, in one buffer.
//!
//! A body costs several times as much as a small collection, so the index keeps only this between
//! commands. It is neither stored nor sent.

use super::collection::{AnyCollection, packed};
use super::contents::Contents;
use super::layout::{Element, Kind};
use super::memory;

/// Every command applies the entries again. Beyond this many, they outweigh a body anyway.
const ENTRIES_MAX: usize = 16;

/// The element keeps its place in the base, or follows all others if it has none.
const SET: u8 = 0;
/// The element was removed from the base and added again, so it follows all others.
const MOVED: u8 = 1;
const REMOVED: u8 = 2;

/// The [`Kind`], and then each entry as one of the bytes above and a [packed] element.
#[derive(Debug)]
pub(super) struct Folded(Box<[u8]>);

impl Folded {
    /// Returns whether `contents` has a base, elements, and few entries, all of them journalled.
    pub(super) fn suits(contents: &Contents) -> bool {
        !contents.base().is_empty()
            && contents.len() > 0
            && !contents.has_edits()
            && contents.entry_count() <= ENTRIES_MAX
    }

    /// Returns `None` if the entries are too many or too large.
    pub(super) fn new(contents: &Contents) -> Option<Self> {
        let overlay = contents.overlay.as_ref().filter(|_| Self::suits(contents))?;
        let kind = contents.collection.kind();
        let (mut bytes, mut fits) = (vec![kind as u8], true);
        let mut put = |action: u8, name: &[u8], value: &[u8]| {
            fits &= bytes.len() + name.len() + value.len() <= packed::BYTES_MAX;
            if fits {
                bytes.push(action);
                packed::put_element(&mut bytes, name, value);
            }
        };
        contents.removals().for_each(|name| put(REMOVED, name, &[]));
        // Most elements come in the order of the base, and need no search.
        let (mut visible, mut furthest) = (overlay.visible().peekable(), 0);
        contents.collection.elements().for_each_element(&mut |name, value| {
            let next = visible.next_if(|(_, element)| element.0 == name).map(|(index, _)| index);
            let index = next.or_else(|| Some(overlay.find(name)?.0));
            if !index.is_some_and(|index| overlay.is_visible(index)) {
                put(if index.is_some_and(|it| it < furthest) { MOVED } else { SET }, name, value);
            }
            furthest = furthest.max(index.unwrap_or(usize::MAX));
        });
        fits.then(|| Self(bytes.into()))
    }

    pub(super) fn kind(&self) -> Kind {
        Kind::from_byte(self.0[0]).expect("invariant: `new` has written the kind")
    }

    /// Returns the collection that these entries form with the base of its header.
    pub(super) fn unfold(&self, base: &[u8]) -> Contents {
        let collection = AnyCollection::new(self.kind());
        let mut contents = Contents::new(collection.expect("invariant: it was a collection"));
        contents.set_base(base);
        for (action, (name, value)) in self.entries() {
            if action != SET {
                contents.apply(name, Element::Removal);
            }
            if action != REMOVED {
                contents.apply(name, Element::Value(value));
            }
        }
        contents
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let entries = self.entries().map(|(_, it)| memory::entry_bytes(it.0.len() + it.1.len()));
        memory::buffer_bytes(self.0.len()) + entries.sum::<usize>()
    }

    fn entries(&self) -> impl Iterator<Item = (u8, (&[u8], &[u8]))> {
        let mut rest = &self.0[1..];
        std::iter::from_fn(move || {
            Some((*rest.split_off_first()?, packed::take_element(&mut rest)?))
        })
    }
}
