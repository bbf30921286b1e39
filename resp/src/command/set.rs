//! Set commands.

use indexmap::IndexSet;

use super::args::{self, ScanOptions};
use super::context::Context;
use super::error::Error;
use super::sample;
use super::spec::{Handler, Spec, numkeys_at};
use crate::acl::Categories;
use crate::config::Events;
use crate::keyspace::{Keyspace, Set};
use crate::protocol::Reply;

pub(super) const COMMANDS: &[Spec] = &[
    spec("sadd", -3, sadd).grows().fast(),
    spec("scard", 2, scard).read().fast(),
    spec("sdiff", -2, |cx, args| combine(cx, args, difference)).read().keys(1, -1, 1),
    spec("sdiffstore", -3, |cx, args| store(cx, args, difference, "sdiffstore"))
        .grows()
        .keys(1, -1, 1),
    spec("sinter", -2, |cx, args| combine(cx, args, intersection)).read().keys(1, -1, 1),
    spec("sintercard", -3, sintercard).read().keys_by(|args| numkeys_at(args, 1)),
    spec("sinterstore", -3, |cx, args| store(cx, args, intersection, "sinterstore"))
        .grows()
        .keys(1, -1, 1),
    spec("sismember", 3, sismember).read().fast(),
    spec("smembers", 2, smembers).read(),
    spec("smismember", -3, smismember).read().fast(),
    spec("smove", 4, smove).write().fast().keys(1, 2, 1),
    spec("spop", -2, spop).write().fast(),
    spec("srandmember", -2, srandmember).read(),
    spec("srem", -3, srem).write().fast(),
    spec("sscan", -3, sscan).read(),
    spec("sunion", -2, |cx, args| combine(cx, args, union)).read().keys(1, -1, 1),
    spec("sunionstore", -3, |cx, args| store(cx, args, union, "sunionstore"))
        .grows()
        .keys(1, -1, 1),
];

/// Combines sets into a list of distinct members. `None` stands for a missing key.
type Operation = for<'k> fn(&[Option<&'k Set>]) -> Vec<&'k [u8]>;

const fn spec(name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec::new(name, arity, Categories::SET, handler).keys(1, 1, 1)
}

fn sadd(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let added = add(cx.keys, args[1], &args[2..])?;
    cx.reply.integer(added);
    Ok(())
}

fn srem(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let removed = remove(cx.keys, args[1], &args[2..])?;
    cx.reply.integer(removed);
    Ok(())
}

fn add(keys: &mut Keyspace, key: &[u8], members: &[&[u8]]) -> Result<usize, Error> {
    members.iter().try_for_each(|m| args::check_member(keys, m))?;
    let set = keys.get_or_create::<Set>(key)?;
    let added = members.iter().filter(|member| set.insert(member)).count();
    if added > 0 {
        keys.notify(Events::SET, "sadd", key);
    }
    Ok(added)
}

fn remove(keys: &mut Keyspace, key: &[u8], members: &[&[u8]]) -> Result<usize, Error> {
    let set = keys.get_mut::<Set>(key)?;
    let removed = set.map_or(0, |set| members.iter().filter(|m| set.remove(m)).count());
    if removed > 0 {
        keys.notify(Events::SET, "srem", key);
    }
    Ok(removed)
}

fn smove(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, to, member) = (args[1], args[2], args[3]);
    let Some(source) = cx.keys.get::<Set>(from)? else {
        cx.reply.integer(0);
        return Ok(());
    };
    cx.keys.get::<Set>(to)?;
    let is_member = source.contains(member);
    if is_member && from != to {
        remove(cx.keys, from, &[member])?;
        // The `del` event of an emptied source precedes the events of the destination.
        cx.keys.commit();
        add(cx.keys, to, &[member])?;
    }
    cx.reply.integer(is_member);
    Ok(())
}

fn spop(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = match args[2..] {
        [] => None,
        [count] => Some(args::at_least(count, 0).ok_or(Error::NOT_POSITIVE)?),
        _ => return Err(Error::SYNTAX),
    };
    let mut popped = Vec::new();
    if let Some(set) = cx.keys.get_mut::<Set>(args[1])? {
        let count = count.unwrap_or(1).min(set.len());
        popped.extend((0..count).filter_map(|_| set.remove_at(cx.rng.usize(..set.len()))));
    }
    if !popped.is_empty() {
        cx.keys.notify(Events::SET, "spop", args[1]);
    }
    match count {
        Some(_) => reply_set(cx.reply, popped.iter().map(|member| &**member).collect()),
        None => cx.reply.bulk_or_null(popped.pop().as_deref()),
    }
    Ok(())
}

fn scard(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.get(args[1])?.map_or(0, Set::len));
    Ok(())
}

fn sismember(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(contains(cx.keys.get(args[1])?, args[2]));
    Ok(())
}

fn smismember(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = cx.keys.get(args[1])?;
    cx.reply.array(args.len() - 2);
    for member in &args[2..] {
        cx.reply.integer(contains(set, member));
    }
    Ok(())
}

fn smembers(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_set(cx.reply, members(cx.keys.get(args[1])?).collect());
    Ok(())
}

fn srandmember(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = match args[2..] {
        [] => None,
        [count] => Some(args::random_count(count)?),
        _ => return Err(Error::SYNTAX),
    };
    match (cx.keys.get::<Set>(args[1])?, count) {
        (None, None) => cx.reply.null(),
        (None, Some(_)) => cx.reply.array(0),
        (Some(set), None) => cx.reply.bulk(set.at(cx.rng.usize(..set.len()))),
        (Some(set), Some(count)) if usize::try_from(count).is_ok_and(|n| n >= set.len()) => {
            cx.reply.bulks(set.listed().into_iter());
        }
        (Some(set), Some(count)) => {
            let indexes = sample::indexes(cx.rng, set.len(), count);
            cx.reply.array(indexes.len());
            for index in indexes {
                if cx.reply_is_full() {
                    break;
                }
                cx.reply.bulk(set.at(index));
            }
        }
    }
    Ok(())
}

fn sscan(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    // Redis checks the cursor, then the key, and the options only if the key exists.
    ScanOptions::parse(&args[2..3], false)?;
    let (mut cursor, mut found) = (0, Vec::new());
    if let Some(set) = cx.keys.get::<Set>(args[1])? {
        let options = ScanOptions::parse(&args[2..], false)?;
        let indexes = set.scan(options.cursor, options.count);
        cursor = indexes.start;
        found.extend(indexes.map(|i| set.at(i)).filter(|m| options.matches(m)));
    }
    Set::order(&mut found);
    cx.reply.array(2);
    cx.reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    cx.reply.bulks(found.into_iter());
    Ok(())
}

fn sintercard(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let numkeys = args::at_least(args[1], 1);
    let numkeys = numkeys.ok_or_else(|| Error::new("ERR numkeys should be greater than 0"))?;
    let Some((keys, options)) = args[2..].split_at_checked(numkeys) else {
        return Err(Error::new("ERR Number of keys can't be greater than number of args"));
    };
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, value] if args::is(name, "limit") => {
                args::at_least(value, 0).ok_or_else(|| Error::new("ERR LIMIT can't be negative"))?
            }
            _ => return Err(Error::SYNTAX),
        };
    }
    let limit = if limit == 0 { usize::MAX } else { limit };
    let sets = operands(cx.keys, keys)?;
    cx.reply.integer(common(&sets).take(limit).count());
    Ok(())
}

fn combine(cx: &mut Context<'_>, args: &[&[u8]], operation: Operation) -> Result<(), Error> {
    reply_set(cx.reply, operation(&operands(cx.keys, &args[1..])?));
    Ok(())
}

fn store(
    cx: &mut Context<'_>,
    args: &[&[u8]],
    operation: Operation,
    event: &str,
) -> Result<(), Error> {
    let mut result = Set::default();
    for member in operation(&operands(cx.keys, &args[2..])?) {
        result.insert(member);
    }
    cx.reply.integer(result.len());
    if result.len() > 0 {
        cx.keys.store(args[1], result);
        cx.keys.notify(Events::SET, event, args[1]);
    } else if cx.keys.remove(args[1]) {
        cx.keys.notify(Events::GENERIC, "del", args[1]);
    }
    Ok(())
}

/// Looks up the operands of a set operation. Repeats of any key but the first are dropped: they
/// cannot change the result, and would let a short request multiply the work on a large set.
fn operands<'k>(keys: &'k Keyspace, names: &[&[u8]]) -> Result<Vec<Option<&'k Set>>, Error> {
    let others: IndexSet<_> = names[1..].iter().collect();
    let names = names[..1].iter().chain(others);
    names.map(|name| Ok(keys.get(name)?)).collect()
}

fn common<'k>(sets: &[Option<&'k Set>]) -> impl Iterator<Item = &'k [u8]> {
    let smallest = sets.iter().min_by_key(|set| set.map_or(0, Set::len));
    members(smallest.copied().flatten()).filter(|m| sets.iter().all(|set| contains(*set, m)))
}

fn intersection<'k>(sets: &[Option<&'k Set>]) -> Vec<&'k [u8]> {
    common(sets).collect()
}

fn union<'k>(sets: &[Option<&'k Set>]) -> Vec<&'k [u8]> {
    let all: IndexSet<_> = sets.iter().copied().flat_map(members).collect();
    all.into_iter().collect()
}

fn difference<'k>(sets: &[Option<&'k Set>]) -> Vec<&'k [u8]> {
    let mut remaining: IndexSet<_> = members(sets[0]).collect();
    // Walking the smaller side keeps the work linear in the total size of the operands.
    for set in sets[1..].iter().flatten() {
        if remaining.len() <= set.len() {
            remaining.retain(|member| !set.contains(member));
        } else {
            for member in set.iter() {
                remaining.swap_remove(member);
            }
        }
    }
    members(sets[0]).filter(|m| remaining.contains(m)).collect()
}

fn members(set: Option<&Set>) -> impl Iterator<Item = &[u8]> {
    set.into_iter().flat_map(Set::iter)
}

fn contains(set: Option<&Set>, member: &[u8]) -> bool {
    set.is_some_and(|set| set.contains(member))
}

fn reply_set(reply: &mut Reply, mut members: Vec<&[u8]>) {
    Set::order(&mut members);
    reply.set(members.len());
    members.into_iter().for_each(|member| reply.bulk(member));
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn integers_are_listed_in_numeric_order() {
        let mut session = Session::new();
        session.check(&[
            ("SADD s 10 -1 9 9", ":3"),
            ("SMEMBERS s", "*3 $2 -1 $1 9 $2 10"),
            ("SRANDMEMBER s 3", "*3 $2 -1 $1 9 $2 10"),
            ("SSCAN s 0 MATCH *1*", "*2 $1 0 *2 $2 -1 $2 10"),
            ("SMISMEMBER s 9 09", "*2 :1 :0"),
            ("SREM s 9 -1 7", ":2"),
            ("SISMEMBER s 10", ":1"),
            ("SRANDMEMBER s -2", "*2 $2 10 $2 10"),
            ("SRANDMEMBER s", "$2 10"),
        ]);
        session.resp3();
        session.check(&[("SMEMBERS s", "~1 $2 10"), ("SPOP s 2", "~1 $2 10"), ("SPOP s", "_")]);
    }

    #[test]
    fn operations_treat_missing_keys_as_empty() {
        Session::new().check(&[
            ("SADD a 1 2 3", ":3"),
            ("SADD b 2 3 4 5", ":4"),
            ("SADD c 3", ":1"),
            ("SINTER a b", "*2 $1 2 $1 3"),
            ("SINTER a none", "*0"),
            ("SUNION c none a a", "*3 $1 1 $1 2 $1 3"),
            ("SDIFF a none c", "*2 $1 1 $1 2"),
            ("SDIFF a b", "*1 $1 1"),
            ("SDIFF a a", "*0"),
            ("SINTERCARD 2 a b LIMIT 0", ":2"),
            ("SINTERCARD 2 a b LIMIT 1", ":1"),
            ("SINTERCARD 0 a", "-ERR numkeys should be greater than 0"),
            ("SINTERCARD 1 a b", "-ERR syntax error"),
            ("SUNIONSTORE a a b", ":5"),
            ("SDIFFSTORE b a c", ":4"),
            ("HSET h f v", ":1"),
            ("SINTER none h", WRONG_TYPE),
            ("SINTERSTORE h a c", ":1"),
            ("SCARD h", ":1"),
        ]);
    }

    #[test]
    fn move_checks_the_destination_before_removing() {
        Session::new().check(&[
            ("SADD s a", ":1"),
            ("HSET h f v", ":1"),
            ("SMOVE none h a", ":0"),
            ("SMOVE s h a", WRONG_TYPE),
            ("SMOVE s s a", ":1"),
            ("SMOVE s t b", ":0"),
            ("SMOVE s t a", ":1"),
            ("SCARD s", ":0"),
            ("SPOP t 0", "*0"),
            ("SPOP t -1", "-ERR value is out of range, must be positive"),
            ("SPOP t", "$1 a"),
        ]);
    }

    #[test]
    fn only_changes_emit_events() {
        let mut session = Session::new();
        let commands = "SADD s a, SADD s a, SREM s x, SUNIONSTORE t s, SDIFFSTORE t s s, SPOP s";
        for command in commands.split(", ") {
            session.run(command);
        }
        assert_eq!(session.events(), ["sadd s", "sunionstore t", "del t", "spop s", "del s"]);
    }
}
