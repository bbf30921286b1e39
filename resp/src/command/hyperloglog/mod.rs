//! HyperLogLog commands, which estimate the number of distinct elements.

mod sketch;

use self::sketch::Sketch;
use super::context::Context;
use super::error::Error;
use super::spec::Spec;
use crate::acl::Categories;
use crate::config::Events;
use crate::keyspace::{Keyspace, Ttl};

const HYPERLOGLOG: Categories = Categories::HYPERLOGLOG;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("pfadd", -2, HYPERLOGLOG, pfadd).grows().fast().keys(1, 1, 1),
    Spec::new("pfcount", -2, HYPERLOGLOG, pfcount).read().keys(1, -1, 1),
    Spec::new("pfmerge", -2, HYPERLOGLOG, pfmerge).grows().keys(1, -1, 1),
];

fn pfadd(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut sketch = union(cx.keys, &args[1..2])?;
    let mut has_changed = !cx.keys.contains(args[1]);
    for element in &args[2..] {
        has_changed |= sketch.add(element);
    }
    if has_changed {
        store(cx.keys, args[1], &sketch);
    }
    cx.reply.integer(has_changed);
    Ok(())
}

/// Redis caches the estimate in the value. Computing it each time keeps this a local read.
fn pfcount(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(union(cx.keys, &args[1..])?.estimate());
    Ok(())
}

fn pfmerge(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let sketch = union(cx.keys, &args[1..])?;
    store(cx.keys, args[1], &sketch);
    cx.reply.ok();
    Ok(())
}

fn union(keys: &Keyspace, names: &[&[u8]]) -> Result<Sketch, Error> {
    let mut sketch = Sketch::new();
    for name in names {
        if let Some(value) = keys.string(name)? {
            sketch.merge(value)?;
        }
    }
    Ok(sketch)
}

fn store(keys: &mut Keyspace, key: &[u8], sketch: &Sketch) {
    keys.set_string(key, &sketch.encode(), Ttl::Keep);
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
            ("APPEND b !", ":12305"),
            ("PFCOUNT b", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
        ]);
    }
}
