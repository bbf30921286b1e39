//! The map behind hashes and sets, which is one buffer while it is small.

use indexmap::IndexMap;

use super::packed::{self, Packed};

/// Names with values. Up to `ORDERED_MAX` of them stay in the order of their insertion.
#[derive(Debug)]
pub(super) enum Fields<const ORDERED_MAX: usize> {
    Small(Packed),
    Large(IndexMap<Box<[u8]>, Box<[u8]>>),
}

impl<const ORDERED_MAX: usize> Default for Fields<ORDERED_MAX> {
    fn default() -> Self {
        const { assert!(ORDERED_MAX >= packed::LEN_MAX) };
        Self::Small(Packed::default())
    }
}

impl<const ORDERED_MAX: usize> Fields<ORDERED_MAX> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Small(packed) => packed.len(),
            Self::Large(map) => map.len(),
        }
    }

    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        match self {
            Self::Small(packed) => packed.position(name),
            Self::Large(map) => map.get_index_of(name),
        }
    }

    pub(super) fn at(&self, index: usize) -> (&[u8], &[u8]) {
        match self {
            Self::Small(packed) => packed.at(index),
            Self::Large(map) => {
                let (name, value) = map.get_index(index).expect("the index is below the length");
                (name, value)
            }
        }
    }

    /// Sets the value of a name, given its [`position`](Self::position).
    pub(super) fn set(&mut self, position: Option<usize>, name: &[u8], value: &[u8]) {
        match (&mut *self, position) {
            (Self::Small(packed), _) if packed.has_room(name, value) => {
                position.into_iter().for_each(|index| packed.remove(index));
                packed.insert(position.unwrap_or(packed.len()), name, value);
            }
            (Self::Small(packed), _) => {
                let all = packed.iter().chain([(name, value)]);
                *self = Self::Large(all.map(|(name, value)| (name.into(), value.into())).collect());
            }
            (Self::Large(map), Some(index)) => map[index] = value.into(),
            (Self::Large(map), None) => drop(map.insert(name.into(), value.into())),
        }
    }

    pub(super) fn remove(&mut self, index: usize) {
        match self {
            Self::Small(packed) => packed.remove(index),
            Self::Large(map) => {
                if map.len() <= ORDERED_MAX {
                    map.shift_remove_index(index);
                } else {
                    map.swap_remove_index(index);
                }
                if map.len() < map.capacity() / 4 {
                    map.shrink_to_fit();
                }
            }
        }
    }

    /// Puts the last name where [`remove`](Self::remove) has taken it from.
    pub(super) fn move_last_to(&mut self, index: usize) {
        let last = self.len() - 1;
        let index = index.min(last);
        match self {
            Self::Small(packed) => {
                let [name, value] = <[_; 2]>::from(packed.at(last)).map(<[u8]>::to_vec);
                packed.remove(last);
                packed.insert(index, &name, &value);
            }
            Self::Large(map) if last < ORDERED_MAX => map.move_index(last, index),
            Self::Large(map) => map.swap_indices(last, index),
        }
    }
}
