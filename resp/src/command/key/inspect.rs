//! Commands that describe keys without returning their values.

use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::DATABASES;
use crate::keyspace::{Keyspace, Kind};
use crate::protocol::parse_i64;

/// The longest string that Redis reports as `embstr`.
const EMBEDDED_BYTES_MAX: usize = 44;

const OBJECT_HELP: [&str; 5] = [
    "OBJECT <subcommand> <key>. Subcommands are:",
    "ENCODING <key>: the name of the closest Redis encoding.",
    "IDLETIME <key>: seconds since the key was last accessed on this agent.",
    "REFCOUNT <key>: always 1, because keys do not share values.",
    "FREQ <key>: an error, because there is no LFU eviction policy.",
];

pub(super) fn exists(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(args[1..].iter().filter(|key| cx.keys.probe(key)).count());
    Ok(())
}

pub(super) fn touch(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    // A lookup counts as an access even if it finds another type.
    let found = args[1..].iter().filter(|key| !matches!(cx.keys.string(key), Ok(None)));
    cx.reply.integer(found.count());
    Ok(())
}

pub(super) fn kind(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.keys.probe(args[1]);
    cx.reply.status(cx.keys.kind(args[1]).map_or("none", Kind::name));
    Ok(())
}

pub(super) fn object(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let known = ["encoding", "idletime", "refcount", "freq", "help"];
    let Some(subcommand) = known.into_iter().find(|name| is(args[1], name)) else {
        return Err(Error::unknown_subcommand(args));
    };
    if args.len() != if subcommand == "help" { 2 } else { 3 } {
        return Err(Error::arity(&format!("object|{subcommand}")));
    }
    let Some(key) = args.get(2) else {
        cx.reply.array(OBJECT_HELP.len());
        OBJECT_HELP.iter().for_each(|line| cx.reply.status(line));
        return Ok(());
    };
    match (subcommand, cx.keys.kind(key)) {
        (_, None) => cx.reply.null(),
        ("encoding", Some(kind)) => cx.reply.bulk(encoding(cx.keys, key, kind)?.as_bytes()),
        ("idletime", _) => cx.reply.integer(cx.keys.idle_ms(key).unwrap_or(0) / 1000),
        ("refcount", _) => cx.reply.integer(1),
        _ => {
            return Err(Error::fixed(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. \
                 Please note that when switching between policies at runtime LRU and LFU data \
                 will take some time to adjust.",
            ));
        }
    }
    Ok(())
}

pub(super) fn memory(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let [_, _, key, options @ ..] = args else {
        let (keys, bytes) =
            ((0..DATABASES).map(|db| cx.keys.counts(db).0).sum(), cx.keys.used_bytes());
        cx.reply.map(3);
        cx.reply.field("keys.count").integer(keys);
        cx.reply.field("keys.bytes-per-key").integer(bytes.checked_div(keys).unwrap_or(0));
        cx.reply.field("dataset.bytes").integer(bytes);
        return Ok(());
    };
    for option in options.chunks(2) {
        // The figure is exact, so no samples are taken.
        if !matches!(*option, [name, count] if is(name, "samples") && integer(count)? >= 0) {
            return Err(Error::SYNTAX);
        }
    }
    cx.reply.integer_or_null(cx.keys.memory_usage(key));
    Ok(())
}

/// Collections have one representation at every size, so they report Redis' general encodings.
fn encoding(keys: &Keyspace, key: &[u8], kind: Kind) -> Result<&'static str, Error> {
    Ok(match kind {
        Kind::String | Kind::LargeString => match keys.string(key)?.unwrap_or_default() {
            value if parse_i64(value).is_some() => "int",
            value if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => "raw",
        },
        Kind::Hash | Kind::Set => "hashtable",
        Kind::List => "quicklist",
        Kind::SortedSet => "skiplist",
        Kind::Stream => "stream",
    })
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn keys_are_described() {
        Session::new().check(&[
            ("MSET n 12 s text", "+OK"),
            ("EXISTS n n missing", ":2"),
            ("TYPE s", "+string"),
            ("TYPE missing", "+none"),
            ("OBJECT ENCODING n", "$3 int"),
            ("OBJECT ENCODING s", "$6 embstr"),
            ("OBJECT REFCOUNT missing", "$-1"),
            ("OBJECT FREQ", "-ERR wrong number of arguments for 'object|freq' command"),
        ]);
    }

    #[test]
    fn touch_resets_the_idle_time() {
        let mut session = Session::new();
        session.run("SET k v");
        session.advance_ms(5000);
        session.check(&[
            ("EXISTS k", ":1"),
            ("OBJECT IDLETIME k", ":5"),
            ("TOUCH k missing", ":1"),
            ("OBJECT IDLETIME k", ":0"),
        ]);
    }
}
