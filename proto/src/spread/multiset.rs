//! An ordered multiset, used to find the minimum over all receivers without scanning them.

use std::collections::BTreeMap;

/// An ordered multiset, stored as a count per value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Multiset<T>(BTreeMap<T, usize>);

impl<T> Default for Multiset<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord + Copy> Multiset<T> {
    /// Adds one occurrence of `value`.
    pub(super) fn insert(&mut self, value: T) {
        *self.0.entry(value).or_insert(0) += 1;
    }

    /// Removes one occurrence of `value`.
    pub(super) fn remove(&mut self, value: T) {
        if let Some(count) = self.0.get_mut(&value) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&value);
            }
        }
    }

    /// Returns the smallest value.
    pub(super) fn first(&self) -> Option<T> {
        self.0.first_key_value().map(|(&value, _)| value)
    }

    /// Returns the smallest value that is at least `from`.
    pub(super) fn first_from(&self, from: T) -> Option<T> {
        self.0.range(from..).next().map(|(&value, _)| value)
    }
}
