//! Limits the lists in a JSON body before it is decoded.
//!
//! An element of two bytes can decode to over a hundred, so the size limit of a body does not bound
//! the memory that it takes. This pass stores nothing.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::limits::{LIST_ITEMS_MAX, LIST_OBJECTS_MAX};

/// Fails if a list or object is too long. Syntax errors are left to the decoder, which locates them.
pub(super) fn check(json: &str) -> Result<(), String> {
    match serde_json::from_str::<Shape>(json) {
        Err(error) if error.is_data() => Err(format!("{error}; split the request")),
        _ => Ok(()),
    }
}

#[derive(PartialEq)]
enum Shape {
    Scalar,
    Container,
}

struct Counter;

impl<'de> Deserialize<'de> for Shape {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Counter)
    }
}

macro_rules! scalars {
    ($($method:ident($($type:ty)?)),*) => {$(
        fn $method<E>(self $(, _: $type)?) -> Result<Shape, E> {
            Ok(Shape::Scalar)
        }
    )*};
}

impl<'de> Visitor<'de> for Counter {
    type Value = Shape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    scalars!(visit_unit(), visit_bool(bool), visit_str(&str));
    scalars!(visit_u64(u64), visit_i64(i64), visit_f64(f64));

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Shape, A::Error> {
        let mut len = 0;
        while let Some(item) = list.next_element::<Shape>()? {
            count(&mut len, if item == Shape::Scalar { LIST_ITEMS_MAX } else { LIST_OBJECTS_MAX })?;
        }
        Ok(Shape::Container)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Shape, A::Error> {
        let mut len = 0;
        while object.next_entry::<IgnoredAny, Shape>()?.is_some() {
            count(&mut len, LIST_ITEMS_MAX)?;
        }
        Ok(Shape::Container)
    }
}

fn count<E: Error>(len: &mut usize, max: usize) -> Result<(), E> {
    *len += 1;
    if *len > max {
        return Err(E::custom(format_args!("a list is too long: the limit is {max} items")));
    }
    Ok(())
}
