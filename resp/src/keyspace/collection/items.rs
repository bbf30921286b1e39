//! The ordered map behind lists, which is one buffer while it is small.

use std::collections::BTreeMap;

use super::packed::Packed;

/// Items by position. At most one of the two fields has any.
#[derive(Debug, Default)]
pub(super) struct Items {
    small: Packed,
    large: BTreeMap<u64, Box<[u8]>>,
}

impl Items {
    /// `packed` must be a [valid](super::packed::is_valid) list.
    pub(super) fn new(packed: &[u8]) -> Self {
        Self { small: Packed::new(packed), large: BTreeMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.small.len() + self.large.len()
    }

    /// Returns all items in their packed form, if they have it.
    pub(super) fn as_packed(&self) -> Option<&[u8]> {
        self.large.is_empty().then(|| self.small.as_bytes())
    }

    pub(super) fn get(&self, position: u64) -> Option<&[u8]> {
        let small = self.search(position).ok().map(|index| self.small.at(index).1);
        small.or_else(|| self.large.get(&position).map(|item| &**item))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
        let small = (0..self.small.len()).map(|index| positioned(self.small.at(index)));
        small.chain(self.large.iter().map(|(&position, item)| (position, &**item)))
    }

    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let (Ok(start) | Err(start)) = self.search(first);
        let small = (start..self.small.len()).map(|index| positioned(self.small.at(index)));
        small.chain(self.large.range(first..).map(|(&position, item)| (position, &**item)))
    }

    pub(super) fn insert(&mut self, position: u64, item: &[u8]) {
        let name = position.to_be_bytes();
        if self.large.is_empty() {
            let found = self.search(position).inspect(|&index| self.small.remove(index));
            if self.small.has_room(&name, item) {
                let (Ok(index) | Err(index)) = found;
                return self.small.insert(index, &name, item);
            }
            let small = std::mem::take(&mut self.small);
            self.large = small.iter().map(positioned).map(|(at, item)| (at, item.into())).collect();
        }
        self.large.insert(position, item.into());
    }

    pub(super) fn remove(&mut self, position: u64) -> Option<Box<[u8]>> {
        let Ok(index) = self.search(position) else { return self.large.remove(&position) };
        let item = self.small.at(index).1.into();
        self.small.remove(index);
        Some(item)
    }

    fn search(&self, position: u64) -> Result<usize, usize> {
        self.small.binary_search_by(|element| positioned(element).0.cmp(&position))
    }
}

fn positioned<'a>((name, item): (&[u8], &'a [u8])) -> (u64, &'a [u8]) {
    (name.try_into().map_or(0, u64::from_be_bytes), item)
}
