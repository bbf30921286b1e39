//! Combines the elements that are packed in a header, its *base*, with those that have entries.
//!
//! An entry takes precedence over the base, whichever arrives first. So agents with the same entries
//! have the same collection, and edits that two leaders have written as entries merge.

use std::collections::BTreeSet;

use super::collection::{AnyCollection, packed};
use super::layout::Element;
use super::memory;

/// A collection, and how it is stored.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) collection: AnyCollection,
    /// Absent if every element is an entry, and every entry an element.
    pub(super) overlay: Option<Box<Overlay>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    base: Box<[u8]>,
    /// One bit for each element of the base that has no entry.
    visible: u128,
    /// The names whose entry is a [removal](Element::Removal).
    removed: BTreeSet<Box<[u8]>>,
}

const _: () = assert!(packed::LEN_MAX <= u128::BITS as usize);

impl Overlay {
    /// Iterates over the elements of the base that have no entry, each after its index.
    pub(super) fn visible(&self) -> impl Iterator<Item = (usize, (&[u8], &[u8]))> {
        let end = (u128::BITS - self.visible.leading_zeros()) as usize;
        packed::elements(&self.base).take(end).enumerate().filter(|it| self.is_visible(it.0))
    }

    pub(super) const fn is_visible(&self, index: usize) -> bool {
        self.visible >> index & 1 == 1
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<(usize, &[u8])> {
        let mut all = packed::elements(&self.base).enumerate();
        all.find(|(_, element)| element.0 == name).map(|(index, (_, value))| (index, value))
    }

    /// Notes the state of a name's entry.
    fn note(&mut self, name: &[u8], element: Element<'_>) {
        if let Some((index, _)) = self.find(name) {
            self.visible &= !(1 << index);
            self.visible |= u128::from(element == Element::Absent) << index;
        }
        if element == Element::Removal {
            self.removed.insert(name.into());
        } else {
            self.removed.remove(name);
        }
    }
}

impl Contents {
    pub(super) const fn new(collection: AnyCollection) -> Self {
        Self { collection, overlay: None }
    }

    pub(super) fn len(&self) -> usize {
        self.collection.elements().len()
    }

    pub(super) fn base(&self) -> &[u8] {
        self.overlay.as_ref().map_or(&[], |overlay| &overlay.base)
    }

    pub(super) fn has_edits(&self) -> bool {
        self.collection.elements().log().has_edits()
    }

    pub(super) fn edited_bytes(&self) -> usize {
        self.collection.elements().log().edited_bytes()
    }

    /// Returns whether there is anything besides the base, stored or about to be.
    pub(super) fn has_entries(&self) -> bool {
        self.has_edits() || self.entry_count() > 0
    }

    /// Returns the number of entries, which is exact once the edits have been drained.
    pub(super) fn entry_count(&self) -> usize {
        let Some(overlay) = &self.overlay else { return self.len() };
        self.len().saturating_sub(overlay.visible.count_ones() as usize) + overlay.removed.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let (mut slots, mut bytes) = (self.len(), self.collection.elements().log().stored_bytes());
        if let Some(overlay) = &self.overlay {
            // The log counts an entry for every element. Those of the base are only in the
            // overlay's copy and in the collection, which has no tables while it is small.
            let packed = self.packed_elements();
            let packed = packed.map(|(name, value)| memory::element_bytes(name.len(), value.len()));
            let removals = self.removals().map(|name| memory::element_bytes(name.len(), 0));
            bytes = bytes.saturating_sub(packed.sum())
                + 2 * memory::buffer_bytes(overlay.base.len())
                + removals.sum::<usize>();
            if slots <= packed::LEN_MAX {
                slots = slots.min(self.entry_count());
            }
        }
        memory::body_bytes(self.collection.kind(), slots) + bytes
    }

    /// Iterates over the elements that only the base has.
    pub(super) fn packed_elements(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.overlay.iter().flat_map(|overlay| overlay.visible()).map(|(_, element)| element)
    }

    pub(super) fn removals(&self) -> impl Iterator<Item = &[u8]> {
        self.overlay.iter().flat_map(|overlay| &overlay.removed).map(|name| &**name)
    }

    pub(super) fn for_each_entry(&self, mut visit: impl FnMut(&[u8], Element<'_>)) {
        let packed = BTreeSet::from_iter(self.packed_elements().map(|(name, _)| name));
        self.collection.elements().for_each_element(&mut |name, value| {
            if !packed.contains(name) {
                visit(name, Element::Value(value));
            }
        });
        self.removals().for_each(|name| visit(name, Element::Removal));
    }

    /// Passes the entries that express the collection's edits to `write`, each before the base.
    pub(super) fn drain_edits(&mut self, mut write: impl FnMut(&[u8], Element<'_>, &[u8])) {
        self.collection.elements_mut().log_mut().drain(|name, value| {
            let element = match value {
                Some(value) => Element::Value(value),
                None if self.overlay.as_ref().is_some_and(|it| it.find(name).is_some()) => {
                    Element::Removal
                }
                None => Element::Absent,
            };
            self.overlay.iter_mut().for_each(|overlay| overlay.note(name, element));
            write(name, element, self.overlay.as_ref().map_or(&[], |overlay| &overlay.base));
        });
    }

    /// Applies a change of an entry in the replica.
    pub(super) fn apply(&mut self, name: &[u8], element: Element<'_>) {
        if element == Element::Removal || self.overlay.is_some() {
            self.overlay.get_or_insert_default().note(name, element);
        }
        let value = match element {
            Element::Value(value) => Some(value),
            Element::Removal => None,
            Element::Absent => self.overlay.as_ref().and_then(|it| Some(it.find(name)?.1)),
        };
        self.collection.elements_mut().apply(name, value);
        self.finish_replay();
    }

    /// Applies a change of the header.
    pub(super) fn set_base(&mut self, base: &[u8]) {
        if self.base() == base {
            return;
        }
        let (overlay, elements) =
            (self.overlay.get_or_insert_default(), self.collection.elements_mut());
        overlay.visible().for_each(|(_, (name, _))| elements.apply(name, None));
        (overlay.base, overlay.visible) = (base.into(), 0);
        if elements.len() == 0 && overlay.removed.is_empty() {
            elements.load(base);
            overlay.visible = !u128::MAX.unbounded_shl(elements.len() as u32);
        } else {
            for (index, (name, value)) in packed::elements(base).enumerate() {
                if !elements.has(name) && !overlay.removed.contains(name) {
                    elements.apply(name, Some(value));
                    overlay.visible |= 1 << index;
                }
            }
        }
        self.finish_replay();
    }

    fn finish_replay(&mut self) {
        self.collection.elements_mut().log_mut().drain(|_, _| {});
        self.overlay.take_if(|overlay| overlay.base.is_empty() && overlay.removed.is_empty());
    }
}
