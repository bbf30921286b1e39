//! Builds a value from any of its encodings.

use super::compact::{Compact, Items};
use super::input::{Budget, Input, Invalid, Result, ensure};
use super::stream::{self, STREAM, STREAM_2, STREAM_3, STREAM_4, STREAM_5};
use crate::keyspace::{AnyCollection, Collection as _, End, Hash, List, Set, SortedSet, Value};
use crate::protocol::parse_f64;

// The encodings, under the names that Redis gives them.
pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
const ZSET: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const ZSET_2: u8 = 5;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const ZSET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_QUICKLIST: u8 = 14;
const HASH_LISTPACK: u8 = 16;
const ZSET_LISTPACK: u8 = 17;
const LIST_QUICKLIST_2: u8 = 18;
const SET_LISTPACK: u8 = 20;

pub(crate) enum Loaded {
    String(Vec<u8>),
    Collection(AnyCollection),
}

impl Loaded {
    pub(super) fn as_value(&self) -> Value<'_> {
        match self {
            Self::String(string) => Value::String(string),
            Self::Collection(collection) => Value::Collection(collection),
        }
    }
}

pub(super) fn value(body: &[u8], bytes_max: usize) -> Result<Loaded> {
    let (input, budget) = (&mut Input(body), &mut Budget(bytes_max));
    let loaded = match input.byte()? {
        STRING => Loaded::String(input.string(budget)?.into_owned()),
        encoding @ (STREAM | STREAM_2 | STREAM_3 | STREAM_4 | STREAM_5) => {
            Loaded::Collection(stream::load(encoding, input, budget)?.wrap())
        }
        encoding => Loaded::Collection(collection(encoding, input, budget)?),
    };
    ensure(input.0.is_empty()).map(|()| loaded)
}

/// Names the feature for which an encoding is refused.
pub(crate) const fn feature_of(encoding: u8) -> &'static str {
    match encoding {
        6 | 7 => "modules",
        22..=25 => "hash fields with a TTL",
        STREAM_4 | STREAM_5 => "idempotent producers",
        28 => "arrays",
        _ => "reader for it, but `weft redis import` works with any encoding",
    }
}

fn collection(encoding: u8, input: &mut Input<'_>, budget: &mut Budget) -> Result<AnyCollection> {
    let collection = match encoding {
        LIST | LIST_ZIPLIST | LIST_QUICKLIST | LIST_QUICKLIST_2 => List::default().wrap(),
        SET | SET_INTSET | SET_LISTPACK => Set::default().wrap(),
        HASH | HASH_ZIPLIST | HASH_LISTPACK => Hash::default().wrap(),
        ZSET | ZSET_2 | ZSET_ZIPLIST | ZSET_LISTPACK => SortedSet::default().wrap(),
        _ => return Err(Invalid::Unsupported(encoding)),
    };
    let mut builder = Builder { collection, budget };
    let is_sequence = matches!(encoding, LIST..=ZSET_2 | LIST_QUICKLIST | LIST_QUICKLIST_2);
    for _ in 0..if is_sequence { input.length()? } else { 1 } {
        let format = match encoding {
            LIST..=ZSET_2 => None,
            SET_INTSET => Some(Compact::Intset),
            LIST_ZIPLIST | ZSET_ZIPLIST | HASH_ZIPLIST | LIST_QUICKLIST => Some(Compact::Ziplist),
            LIST_QUICKLIST_2 => match input.length()? {
                1 => None,
                2 => Some(Compact::Listpack),
                _ => return Err(Invalid::Format),
            },
            _ => Some(Compact::Listpack),
        };
        let string = input.string(builder.budget)?;
        let second = match encoding {
            HASH => input.string(builder.budget)?.into_owned(),
            ZSET => text_score(input)?.into(),
            ZSET_2 => format!("{:e}", f64::from_le_bytes(input.array()?)).into(),
            _ => Vec::new(),
        };
        match format {
            Some(format) => builder.add_all(Items::new(format, &string)?)?,
            None => builder.add(&string, &second)?,
        }
    }
    ensure(builder.collection.elements().len() > 0).map(|()| builder.collection)
}

fn text_score<'a>(input: &mut Input<'a>) -> Result<&'a [u8]> {
    match input.byte()? {
        253 => Err(Invalid::Format),
        254 => Ok(b"inf"),
        255 => Ok(b"-inf"),
        len => input.take(len),
    }
}

struct Builder<'a> {
    collection: AnyCollection,
    budget: &'a mut Budget,
}

impl Builder<'_> {
    fn add_all(&mut self, mut items: Items<'_>) -> Result<()> {
        let has_pairs =
            matches!(self.collection, AnyCollection::Hash(_) | AnyCollection::SortedSet(_));
        while !items.is_done() {
            let first = items.string()?;
            self.add(&first, &has_pairs.then(|| items.string()).transpose()?.unwrap_or_default())?;
        }
        Ok(())
    }

    /// Adds an item, or a new member with its value or score.
    fn add(&mut self, first: &[u8], second: &[u8]) -> Result<()> {
        self.budget.charge(first.len() + second.len())?;
        ensure(match &mut self.collection {
            AnyCollection::List(list) => {
                list.push(End::Right, first);
                true
            }
            AnyCollection::Set(set) => set.insert(first),
            AnyCollection::Hash(hash) => hash.insert(first, second),
            AnyCollection::SortedSet(set) => {
                parse_f64(second).is_some_and(|score| set.insert(first, score).is_none())
            }
            AnyCollection::Stream(_) | AnyCollection::LargeString(_) => false,
        })
    }
}
