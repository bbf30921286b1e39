//! HyperLogLog commands, which estimate the number of distinct elements.

mod encoding;
mod sketch;

use std::borrow::Cow;

use self::encoding::{EMPTY, Encoded, REGISTERS};
use super::context::Context;
use super::error::Error;
use super::spec::Spec;
use crate::acl::Categories;
use crate::config::Events;
use crate::keyspace::Keyspace;

const HYPERLOGLOG: Categories = Categories::HYPERLOGLOG;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("pfadd", -2, HYPERLOGLOG, pfadd).grows().fast().keys(1, 1, 1),
    Spec::new("pfcount", -2, HYPERLOGLOG, pfcount).read().keys(1, -1, 1),
    Spec::new("pfmerge", -2, HYPERLOGLOG, pfmerge).grows().keys(1, -1, 1),
];

fn pfadd(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let old = cx.keys.string(args[1])?;
    let mut value = old.map_or_else(|| EMPTY.to_vec().into(), Cow::Borrowed);
    Encoded::parse(&value)?;
    args[2..].iter().try_for_each(|element| sketch::add(&mut value, element))?;
    let has_changed = matches!(value, Cow::Owned(_));
    if let Cow::Owned(value) = value {
        store(cx.keys, args[1], &value);
    }
    cx.reply.integer(has_changed);
    Ok(())
}

/// Redis caches the estimate in the value. Computing it each time keeps this a local read.
fn pfcount(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(match &args[1..] {
        [key] => sketch::estimate(cx.keys.string(key)?.unwrap_or(EMPTY))?,
        names => sketch::estimate(&union(cx.keys, names)?)?,
    });
    Ok(())
}

fn pfmerge(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let sketch = union(cx.keys, &args[1..])?;
    store(cx.keys, args[1], &sketch);
    cx.reply.ok();
    Ok(())
}

fn union(keys: &Keyspace, names: &[&[u8]]) -> Result<Vec<u8>, Error> {
    let mut registers = [0; REGISTERS];
    for name in names {
        if let Some(value) = keys.string(name)? {
            Encoded::parse(value)?.merge_into(&mut registers)?;
        }
    }
    Ok(encoding::encode(&registers))
}

fn store(keys: &mut Keyspace, key: &[u8], sketch: &[u8]) {
    keys.revise_string(key, sketch);
    keys.notify(Events::STRING, "pfadd", key);
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn counts_and_merges_distinct_elements() {
        Session::new().check(&[
            ("PFADD a", ":1"),
            ("PFCOUNT a missing", ":0"),
            ("PFADD a x y z", ":1"),
            ("PFADD a x", ":0"),
            ("PFADD b z w", ":1"),
            ("PFCOUNT a b", ":4"),
            ("PFMERGE b a", "+OK"),
            ("PFCOUNT b", ":4"),
            ("APPEND b !", ":30"),
            ("PFCOUNT b", "-INVALIDOBJ Corrupted HLL object detected"),
            ("SETRANGE b 0 !", ":30"),
            ("PFCOUNT b", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
        ]);
    }
}
