//! Hash commands.

use super::args::{self, ScanOptions};
use super::context::Context;
use super::error::Error;
use super::spec::{Handler, Spec};
use super::{float, sample};
use crate::acl::Categories;
use crate::config::Events;
use crate::keyspace::{Hash, Keyspace};
use crate::protocol::{Protocol, parse_f64, parse_i64};

pub(super) const COMMANDS: &[Spec] = &[
    spec("hdel", -3, hdel).write().fast(),
    spec("hexists", 3, hexists).read().fast(),
    spec("hget", 3, hget).read().fast(),
    spec("hgetall", 2, hgetall).read(),
    spec("hincrby", 4, hincrby).grows().fast(),
    spec("hincrbyfloat", 4, hincrbyfloat).grows().fast(),
    spec("hkeys", 2, hkeys).read(),
    spec("hlen", 2, hlen).read().fast(),
    spec("hmget", -3, hmget).read().fast(),
    spec("hmset", -4, hmset).grows().fast(),
    spec("hrandfield", -2, hrandfield).read(),
    spec("hscan", -3, hscan).read(),
    spec("hset", -4, hset).grows().fast(),
    spec("hsetnx", 4, hsetnx).grows().fast(),
    spec("hstrlen", 3, hstrlen).read().fast(),
    spec("hvals", 2, hvals).read(),
];

const fn spec(name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec::new(name, arity, Categories::HASH, handler).keys(1, 1, 1)
}

fn hset(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let added = set_fields(cx, "hset", args)?;
    cx.reply.integer(added);
    Ok(())
}

fn hmset(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_fields(cx, "hmset", args)?;
    cx.reply.ok();
    Ok(())
}

fn hsetnx(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let added = match field(cx.keys, args)? {
        Some(_) => 0,
        None => set_fields(cx, "hsetnx", args)?,
    };
    cx.reply.integer(added);
    Ok(())
}

/// Stores the pairs that follow the key and returns the number of new fields.
fn set_fields(cx: &mut Context<'_>, name: &str, args: &[&[u8]]) -> Result<usize, Error> {
    let (pairs, []) = args[2..].as_chunks::<2>() else {
        return Err(Error::arity(name));
    };
    for [field, _] in pairs {
        args::check_member(cx.keys, field)?;
    }
    let hash = cx.keys.get_or_create::<Hash>(args[1])?;
    let added = pairs.iter().filter(|[f, v]| hash.insert(f, v)).count();
    cx.keys.notify(Events::HASH, "hset", args[1]);
    Ok(added)
}

fn hdel(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let hash = cx.keys.get_mut::<Hash>(args[1])?;
    let removed = hash.map_or(0, |h| args[2..].iter().filter(|f| h.remove(f)).count());
    if removed > 0 {
        cx.keys.notify(Events::HASH, "hdel", args[1]);
    }
    cx.reply.integer(removed);
    Ok(())
}

fn hincrby(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let increment = args::integer(args[3])?;
    let old = field(cx.keys, args)?.map_or(Some(0), parse_i64);
    let old = old.ok_or_else(|| Error::new("ERR hash value is not an integer"))?;
    let sum = old.checked_add(increment);
    let sum = sum.ok_or_else(|| Error::new("ERR increment or decrement would overflow"))?;
    store_sum(cx, args, itoa::Buffer::new().format(sum), "hincrby")?;
    cx.reply.integer(sum);
    Ok(())
}

fn hincrbyfloat(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if !args::float(args[3])?.is_finite() {
        return Err(Error::new("ERR value is NaN or Infinity"));
    }
    let old = field(cx.keys, args)?.unwrap_or(b"0");
    if parse_f64(old).is_none() {
        return Err(Error::new("ERR hash value is not a float"));
    }
    let sum = float::add_floats(old, args[3])?;
    store_sum(cx, args, &sum, "hincrbyfloat")?;
    cx.reply.bulk(sum.as_bytes());
    Ok(())
}

fn store_sum(cx: &mut Context<'_>, args: &[&[u8]], sum: &str, event: &str) -> Result<(), Error> {
    args::check_member(cx.keys, args[2])?;
    let hash = cx.keys.get_or_create::<Hash>(args[1])?;
    hash.insert(args[2], sum.as_bytes());
    cx.keys.notify(Events::HASH, event, args[1]);
    Ok(())
}

/// Looks up the field `args[2]` of the hash `args[1]`.
fn field<'k>(keys: &'k Keyspace, args: &[&[u8]]) -> Result<Option<&'k [u8]>, Error> {
    Ok(keys.get::<Hash>(args[1])?.and_then(|hash| hash.get(args[2])))
}

fn hget(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.bulk_or_null(field(cx.keys, args)?);
    Ok(())
}

fn hexists(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(field(cx.keys, args)?.is_some());
    Ok(())
}

fn hstrlen(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(field(cx.keys, args)?.map_or(0, <[u8]>::len));
    Ok(())
}

fn hlen(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.get(args[1])?.map_or(0, Hash::len));
    Ok(())
}

fn hmget(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let hash = cx.keys.get::<Hash>(args[1])?;
    cx.reply.array(args.len() - 2);
    for field in &args[2..] {
        if cx.reply_is_full() {
            break;
        }
        cx.reply.bulk_or_null(hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

fn hgetall(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let hash = cx.keys.get::<Hash>(args[1])?;
    cx.reply.map(hash.map_or(0, Hash::len));
    for (field, value) in hash.into_iter().flat_map(Hash::iter) {
        cx.reply.bulk(field);
        cx.reply.bulk(value);
    }
    Ok(())
}

fn hkeys(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match cx.keys.get::<Hash>(args[1])? {
        Some(hash) => cx.reply.bulks(hash.iter().map(|(field, _)| field)),
        None => cx.reply.array(0),
    }
    Ok(())
}

fn hvals(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match cx.keys.get::<Hash>(args[1])? {
        Some(hash) => cx.reply.bulks(hash.iter().map(|(_, value)| value)),
        None => cx.reply.array(0),
    }
    Ok(())
}

fn hrandfield(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(count) = args.get(2) else {
        let hash = cx.keys.get::<Hash>(args[1])?;
        let field = hash.map(|hash| hash.at(cx.rng.usize(..hash.len())).0);
        cx.reply.bulk_or_null(field);
        return Ok(());
    };
    let count = args::random_count(count)?;
    let with_values = match args[3..] {
        [] => false,
        [option] if args::is(option, "withvalues") => true,
        _ => return Err(Error::SYNTAX),
    };
    // Redis rejects a count whose reply length would overflow, however small the hash is.
    if with_values && count.checked_mul(2).is_none() {
        return Err(Error::new("ERR value is out of range"));
    }
    let Some(hash) = cx.keys.get::<Hash>(args[1])? else {
        cx.reply.array(0);
        return Ok(());
    };
    let indexes = sample::indexes(cx.rng, hash.len(), count);
    let is_nested = with_values && cx.reply.protocol == Protocol::Resp3;
    let width = if with_values && !is_nested { 2 } else { 1 };
    cx.reply.array(indexes.len() * width);
    for (field, value) in indexes.map(|index| hash.at(index)) {
        if cx.reply_is_full() {
            break;
        }
        if is_nested {
            cx.reply.array(2);
        }
        cx.reply.bulk(field);
        if with_values {
            cx.reply.bulk(value);
        }
    }
    Ok(())
}

fn hscan(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    // Redis checks the cursor, then the key, and the options only if the key exists.
    ScanOptions::parse(&args[2..3], false)?;
    let (mut cursor, mut found) = (0, Vec::new());
    if let Some(hash) = cx.keys.get::<Hash>(args[1])? {
        let options = ScanOptions::parse(&args[2..], false)?;
        let indexes = hash.scan(options.cursor, options.count);
        cursor = indexes.start;
        let pairs = indexes.map(|index| hash.at(index));
        let pairs = pairs.filter(|(field, _)| options.matches(field));
        found.extend(pairs.flat_map(<[_; 2]>::from));
    }
    cx.reply.array(2);
    cx.reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    cx.reply.bulks(found.into_iter());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::command::testing::Session;

    #[test]
    fn fields_keep_insertion_order() {
        Session::new().check(&[
            ("HSET h c 1 a 2 b 3 c 4", ":3"),
            ("HSETNX h a 9", ":0"),
            ("HDEL h c x", ":1"),
            ("HSETNX h c 55", ":1"),
            ("HMSET h a 6", "+OK"),
            ("HGETALL h", "*6 $1 a $1 6 $1 b $1 3 $1 c $2 55"),
            ("HKEYS h", "*3 $1 a $1 b $1 c"),
            ("HVALS h", "*3 $1 6 $1 3 $2 55"),
            ("HMGET h b x", "*2 $1 3 $-1"),
            ("HSTRLEN h c", ":2"),
            ("HEXISTS h c", ":1"),
            ("HLEN h", ":3"),
            ("HDEL h a b c", ":3"),
            ("HGET h a", "$-1"),
            ("HGETALL h", "*0"),
            ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
        ]);
    }

    #[test]
    fn increments_check_their_operands() {
        Session::new().check(&[
            ("HINCRBY h n 9223372036854775807", ":9223372036854775807"),
            ("HINCRBY h n 1", "-ERR increment or decrement would overflow"),
            ("HINCRBYFLOAT h f 0.1", "$3 0.1"),
            ("HINCRBYFLOAT h f 0.2", "$3 0.3"),
            ("HINCRBY h f 1", "-ERR hash value is not an integer"),
            ("HINCRBYFLOAT h f inf", "-ERR value is NaN or Infinity"),
            ("HINCRBYFLOAT h f x", "-ERR value is not a valid float"),
            ("HSET h s x i inf", ":2"),
            ("HINCRBYFLOAT h s 1", "-ERR hash value is not a float"),
            ("HINCRBYFLOAT h i 1", "-ERR increment would produce NaN or Infinity"),
        ]);
    }

    #[test]
    fn random_fields_are_nested_only_in_resp3() {
        let mut session = Session::new();
        session.check(&[
            ("HRANDFIELD h", "$-1"),
            ("HSET h a 1", ":1"),
            ("HRANDFIELD h", "$1 a"),
            ("HRANDFIELD h 0", "*0"),
            ("HRANDFIELD h 5", "*1 $1 a"),
            ("HRANDFIELD h -2 WITHVALUES", "*4 $1 a $1 1 $1 a $1 1"),
            ("HRANDFIELD h 1 x", "-ERR syntax error"),
        ]);
        session.resp3();
        session.check(&[
            ("HRANDFIELD h 1 WITHVALUES", "*1 *2 $1 a $1 1"),
            ("HGETALL h", "%1 $1 a $1 1"),
        ]);
    }

    #[test]
    fn only_changes_emit_events() {
        let mut session = Session::new();
        for command in ["HSET h a 1", "HSETNX h a 1", "HINCRBY h a 1", "HDEL h x", "HDEL h a"] {
            session.run(command);
        }
        assert_eq!(session.events(), ["hset h", "hincrby h", "hdel h", "del h"]);
    }

    #[test]
    fn oversized_field_rejects_the_whole_command() {
        let mut session = Session::new();
        session.keys.value_bytes_max = 0;
        let field = "f".repeat(crate::keyspace::MEMBER_BYTES_MAX + 1);
        assert!(session.run(&format!("HSET h a 1 {field} 2")).starts_with("-ERR"));
        assert_eq!(session.run("HLEN h"), ":0");
    }

    #[test]
    fn scan_returns_every_field_that_stays() {
        let mut session = Session::new();
        for n in 0..1000 {
            session.run(&format!("HSET h stay{n} v go{n} v"));
        }
        let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
        for step in 0.. {
            let reply = session.run(&format!("HSCAN h {cursor} MATCH stay* COUNT 7"));
            let words: Vec<_> = reply.split(' ').map(str::to_owned).collect();
            seen.extend(words.iter().skip(5).step_by(4).cloned());
            cursor.clone_from(&words[2]);
            if cursor == "0" {
                assert!(step > 100, "the scan took {step} steps");
                break;
            }
            session.run(&format!("HDEL h go{step} go{}", 999 - step));
        }
        assert_eq!(seen, (0..1000).map(|n| format!("stay{n}")).collect());
    }
}
