//! The types that consist of elements, in the form in which commands use them.

mod edit_log;
mod elements;
mod fields;
mod hash;
mod items;
mod large_string;
mod list;
pub(super) mod packed;
#[cfg(test)]
mod replay_tests;
mod set;
mod sorted_set;
mod stream;

pub(super) use self::edit_log::Reversal;
pub(crate) use self::elements::Elements;
pub(crate) use self::hash::*;
pub(super) use self::large_string::LargeString;
pub(crate) use self::list::*;
pub(crate) use self::set::*;
pub(crate) use self::sorted_set::*;
pub(crate) use self::stream::*;
use super::layout::Kind;

/// One of the collection types.
pub(crate) trait Collection: Elements + Default {
    const KIND: Kind;

    fn wrap(self) -> AnyCollection;
    fn downcast(any: &AnyCollection) -> Option<&Self>;
    fn downcast_mut(any: &mut AnyCollection) -> Option<&mut Self>;
}

macro_rules! collections {
    ($($name:ident),*) => {
        /// A collection of any type.
        #[derive(Debug)]
        pub(crate) enum AnyCollection {
            $($name(Box<$name>)),*
        }

        impl AnyCollection {
            /// Returns an empty collection, or `None` if `kind` is not a collection type.
            pub(super) fn new(kind: Kind) -> Option<Self> {
                match kind {
                    Kind::String => None,
                    $(Kind::$name => Some(Self::$name(Box::default()))),*
                }
            }

            pub(super) const fn kind(&self) -> Kind {
                match self {
                    $(Self::$name(_) => Kind::$name),*
                }
            }

            pub(crate) fn elements(&self) -> &dyn Elements {
                match self {
                    $(Self::$name(collection) => &**collection),*
                }
            }

            pub(super) fn elements_mut(&mut self) -> &mut dyn Elements {
                match self {
                    $(Self::$name(collection) => &mut **collection),*
                }
            }
        }

        $(impl Collection for $name {
            const KIND: Kind = Kind::$name;

            fn wrap(self) -> AnyCollection {
                AnyCollection::$name(Box::new(self))
            }

            fn downcast(any: &AnyCollection) -> Option<&Self> {
                if let AnyCollection::$name(collection) = any { Some(collection) } else { None }
            }

            fn downcast_mut(any: &mut AnyCollection) -> Option<&mut Self> {
                if let AnyCollection::$name(collection) = any { Some(collection) } else { None }
            }
        })*
    };
}

collections!(Hash, Set, List, SortedSet, Stream, LargeString);

impl AnyCollection {
    /// Returns the [packed] elements, unless they exceed a number or a size.
    pub(super) fn pack(&self, (len_max, bytes_max): (usize, usize)) -> Option<Vec<u8>> {
        let elements = Some(self.elements()).filter(|elements| elements.len() <= len_max)?;
        if let Some(bytes) = List::downcast(self).and_then(List::as_packed) {
            return (bytes.len() <= bytes_max).then(|| bytes.to_vec());
        }
        let (mut bytes, mut fits) = (Vec::with_capacity(256), true);
        elements.for_each_element(&mut |name, value| {
            fits &= bytes.len() + name.len() + value.len() <= bytes_max;
            if fits {
                packed::put_element(&mut bytes, name, value);
            }
        });
        (fits && bytes.len() <= bytes_max).then_some(bytes)
    }

    /// Returns a collection with the same elements.
    pub(super) fn duplicate(&self) -> Self {
        let mut copy = Self::new(self.kind()).expect("invariant: it is a collection type");
        let mut add = |name: &[u8], value: &[u8]| copy.elements_mut().apply(name, Some(value));
        self.elements().for_each_element(&mut add);
        copy
    }
}

/// Loads the bytes as packed elements of each type for which they are valid, and edits them.
pub(crate) fn fuzz_packed(bytes: &[u8]) {
    let kinds = [Kind::Hash, Kind::Set, Kind::List, Kind::SortedSet].into_iter();
    for mut collection in
        kinds.filter(|&it| packed::is_valid(it, bytes)).filter_map(AnyCollection::new)
    {
        collection.elements_mut().load(bytes);
        let again =
            collection.pack((packed::LEN_MAX, packed::BYTES_MAX)).expect("it has not grown");
        assert!(packed::elements(&again).eq(packed::elements(bytes)), "elements should round-trip");
        let elements = collection.elements_mut();
        packed::elements(bytes).for_each(|(name, value)| elements.apply(value, Some(name)));
        while elements.len() > 0 {
            elements.remove_last();
        }
    }
}

/// Applies the bytes, as packed names and values, to a stream. An empty value is a removal.
pub(crate) fn fuzz_stream(bytes: &[u8]) {
    let mut stream = Stream::default();
    for (name, value) in packed::elements(bytes) {
        stream.apply(name, Some(value).filter(|value| !value.is_empty()));
    }
    if let Some(id) = stream.history().last_id.next() {
        stream.push(id, &[b"field", b"value"]);
    }
    assert_eq!(stream.iter().count(), stream.length());
    assert!(stream.iter().is_sorted_by(|a, b| a.id < b.id), "IDs should rise");
    (0..stream.len()).for_each(|_| stream.remove_last());
    assert_eq!((stream.len(), stream.length(), stream.log().stored_bytes()), (0, 0, 0));
}
