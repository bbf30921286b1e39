//! List commands, including the blocking pops.

use super::args;
use super::context::Context;
use super::error::Error;
use super::spec::{Handler, Spec, numkeys_at};
use crate::acl::Categories;
use crate::config::Events;
use crate::keyspace::End::{self, Left, Right};
use crate::keyspace::{Keyspace, List};

pub(super) const COMMANDS: &[Spec] = &[
    spec("blmove", 6, blmove).grows().blocking().no_script().keys(1, 2, 1),
    spec("blmpop", -5, blmpop).write().blocking().keys_by(|args| numkeys_at(args, 2)),
    spec("blpop", -3, |cx, args| blocking_pop(cx, args, Left))
        .write()
        .blocking()
        .no_script()
        .keys(1, -2, 1),
    spec("brpop", -3, |cx, args| blocking_pop(cx, args, Right))
        .write()
        .blocking()
        .no_script()
        .keys(1, -2, 1),
    spec("brpoplpush", 4, brpoplpush).grows().blocking().no_script().keys(1, 2, 1),
    spec("lindex", 3, lindex).read(),
    spec("linsert", 5, linsert).grows(),
    spec("llen", 2, llen).read().fast(),
    spec("lmove", 5, lmove).grows().keys(1, 2, 1),
    spec("lmpop", -4, lmpop).write().keys_by(|args| numkeys_at(args, 1)),
    spec("lpop", -2, |cx, args| pop(cx, args, Left)).write().fast(),
    spec("lpos", -3, lpos).read(),
    spec("lpush", -3, |cx, args| push(cx, args, Left)).grows().fast(),
    spec("lpushx", -3, |cx, args| push_existing(cx, args, Left)).grows().fast(),
    spec("lrange", 4, lrange).read(),
    spec("lrem", 4, lrem).write(),
    spec("lset", 4, lset).grows(),
    spec("ltrim", 4, ltrim).write(),
    spec("rpop", -2, |cx, args| pop(cx, args, Right)).write().fast(),
    spec("rpoplpush", 3, rpoplpush).grows().keys(1, 2, 1),
    spec("rpush", -3, |cx, args| push(cx, args, Right)).grows().fast(),
    spec("rpushx", -3, |cx, args| push_existing(cx, args, Right)).grows().fast(),
];

const fn spec(name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec::new(name, arity, Categories::LIST, handler).keys(1, 1, 1)
}

fn push(cx: &mut Context<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    let list = cx.keys.get_or_create::<List>(args[1])?;
    args[2..].iter().for_each(|item| list.push(end, item));
    cx.reply.integer(list.len());
    cx.keys.notify(Events::LIST, push_name(end), args[1]);
    Ok(())
}

fn push_existing(cx: &mut Context<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    if cx.keys.contains(args[1]) {
        return push(cx, args, end);
    }
    cx.reply.integer(0);
    Ok(())
}

fn pop(cx: &mut Context<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    match args[2..] {
        [] => {
            let item = take(cx.keys, args[1], end, 1)?.and_then(|mut items| items.pop());
            cx.reply.bulk_or_null(item.as_deref());
        }
        [count] => {
            let count = args::at_least(count, 0).ok_or(Error::NOT_POSITIVE)?;
            match take(cx.keys, args[1], end, count)? {
                Some(items) => cx.reply.bulks(items.iter()),
                None => cx.reply.null_array(),
            }
        }
        _ => return Err(Error::arity(pop_name(end))),
    }
    Ok(())
}

fn blocking_pop(cx: &mut Context<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    let keys = &args[1..args.len() - 1];
    let timeout = args::timeout(args[args.len() - 1])?;
    for key in keys {
        if let Some(items) = take(cx.keys, key, end, 1)? {
            cx.reply.bulks([*key, &items[0]].into_iter());
            return Ok(());
        }
    }
    cx.block(keys, timeout);
    cx.reply.null_array();
    Ok(())
}

/// Pops up to `count` items. Returns `None` if the key does not exist.
fn take(keys: &mut Keyspace, key: &[u8], end: End, count: usize) -> Result<Option<Items>, Error> {
    let Some(list) = keys.get_mut::<List>(key)? else {
        return Ok(None);
    };
    let items = std::iter::from_fn(|| list.pop(end)).take(count).collect();
    if count > 0 {
        keys.notify(Events::LIST, pop_name(end), key);
    }
    Ok(Some(items))
}

type Items = smallvec::SmallVec<Box<[u8]>, 1>;

/// The arguments of `LMPOP` and `BLMPOP`, from `numkeys` on.
struct MultiPop<'a> {
    keys: &'a [&'a [u8]],
    end: End,
    count: usize,
}

impl<'a> MultiPop<'a> {
    fn parse(args: &'a [&'a [u8]]) -> Result<Self, Error> {
        let positive = |arg, name| {
            let number = args::at_least(arg, 1);
            number.ok_or_else(|| Error::new(format!("ERR {name} should be greater than 0")))
        };
        let numkeys = positive(args[0], "numkeys")?;
        let Some((keys, [end, options @ ..])) = args[1..].split_at_checked(numkeys) else {
            return Err(Error::SYNTAX);
        };
        let end = parse_end(end)?;
        let (count, rest) = match options {
            [name, count, rest @ ..] if args::is(name, "count") => {
                (positive(count, "count")?, rest)
            }
            rest => (1, rest),
        };
        if !rest.is_empty() {
            return Err(Error::SYNTAX);
        }
        Ok(Self { keys, end, count })
    }

    /// Pops from the first list that exists, replies, and returns whether there was one.
    fn run(&self, cx: &mut Context<'_>) -> Result<bool, Error> {
        for key in self.keys {
            if let Some(items) = take(cx.keys, key, self.end, self.count)? {
                cx.reply.array(2);
                cx.reply.bulk(key);
                cx.reply.bulks(items.iter());
                return Ok(true);
            }
        }
        cx.reply.null_array();
        Ok(false)
    }
}

fn lmpop(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    MultiPop::parse(&args[1..])?.run(cx).map(drop)
}

fn blmpop(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let pop = MultiPop::parse(&args[2..])?;
    let timeout = args::timeout(args[1])?;
    if !pop.run(cx)? {
        cx.block(pop.keys, timeout);
    }
    Ok(())
}

fn lmove(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    move_item(cx, args, parse_end(args[3])?, parse_end(args[4])?).map(drop)
}

fn rpoplpush(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    move_item(cx, args, Right, Left).map(drop)
}

fn blmove(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    blocking_move(cx, args, parse_end(args[3])?, parse_end(args[4])?)
}

fn brpoplpush(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    blocking_move(cx, args, Right, Left)
}

fn blocking_move(cx: &mut Context<'_>, args: &[&[u8]], from: End, to: End) -> Result<(), Error> {
    let timeout = args::timeout(args[args.len() - 1])?;
    if !move_item(cx, args, from, to)? {
        cx.block(&args[1..2], timeout);
    }
    Ok(())
}

/// Moves an item from the list `args[1]` to `args[2]`, replies, and returns whether there was one.
fn move_item(cx: &mut Context<'_>, args: &[&[u8]], from: End, to: End) -> Result<bool, Error> {
    let (source, destination) = (args[1], args[2]);
    let item = cx.keys.get::<List>(source)?.and_then(|list| match from {
        Left => list.iter().next(),
        Right => list.iter().next_back(),
    });
    cx.reply.bulk_or_null(item);
    let Some(item) = item.map(<[u8]>::to_vec) else {
        return Ok(false);
    };
    // Pushing first checks the destination's type before anything changes, and means that a list
    // rotated onto itself is never empty, so it keeps its TTL.
    cx.keys.get_or_create::<List>(destination)?.push(to, &item);
    cx.keys.notify(Events::LIST, push_name(to), destination);
    take(cx.keys, source, from, 1)?;
    Ok(true)
}

fn llen(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.get(args[1])?.map_or(0, List::len));
    Ok(())
}

fn lindex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let item = match cx.keys.get::<List>(args[1])? {
        Some(list) => parse_index(args[2], list)?.and_then(|i| list.range(i..i + 1).next()),
        None => None,
    };
    cx.reply.bulk_or_null(item);
    Ok(())
}

fn lrange(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, end) = (args::integer(args[2])?, args::integer(args[3])?);
    let Some(list) = cx.keys.get::<List>(args[1])? else {
        cx.reply.array(0);
        return Ok(());
    };
    let indexes = args::range(start, end, list.len());
    cx.reply.array(indexes.len());
    list.range(indexes).for_each(|item| cx.reply.bulk(item));
    Ok(())
}

fn lset(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let list = cx.keys.get_mut::<List>(args[1])?.ok_or(Error::NO_SUCH_KEY)?;
    if !parse_index(args[2], list)?.is_some_and(|index| list.replace(index, args[3])) {
        return Err(Error::new("ERR index out of range"));
    }
    cx.keys.notify(Events::LIST, "lset", args[1]);
    cx.reply.ok();
    Ok(())
}

fn ltrim(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, end) = (args::integer(args[2])?, args::integer(args[3])?);
    if let Some(list) = cx.keys.get_mut::<List>(args[1])? {
        let kept = args::range(start, end, list.len());
        let count = list.len() - kept.len();
        cx.keys.mark_modified(args[1]);
        cx.keys.notify(Events::LIST, "ltrim", args[1]);
        let survivors = |list: &List| list.slice(kept.clone());
        cx.keys.trim(args[1], count, |list: &mut List| list.trim(kept.clone()), survivors);
    }
    cx.reply.ok();
    Ok(())
}

fn lrem(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, limit) = direction(args::integer(args[2])?);
    let list = cx.keys.get_mut::<List>(args[1])?;
    let removed = list.map_or(0, |list| list.remove_equal(args[3], from, or_all(limit)));
    if removed > 0 {
        cx.keys.notify(Events::LIST, "lrem", args[1]);
    }
    cx.reply.integer(removed);
    Ok(())
}

fn linsert(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let is_after = args::is(args[2], "after");
    if !is_after && !args::is(args[2], "before") {
        return Err(Error::SYNTAX);
    }
    let Some(list) = cx.keys.get_mut::<List>(args[1])? else {
        cx.reply.integer(0);
        return Ok(());
    };
    let Some(pivot) = list.iter().position(|item| item == args[3]) else {
        cx.reply.integer(-1);
        return Ok(());
    };
    list.insert(pivot + usize::from(is_after), args[4]);
    cx.reply.integer(list.len());
    cx.keys.notify(Events::LIST, "linsert", args[1]);
    Ok(())
}

fn lpos(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (mut rank, mut count, mut compared_max) = (1, None, 0);
    for option in args[3..].chunks(2) {
        let amount = |value, name| {
            let amount = args::at_least(value, 0);
            amount.ok_or_else(|| Error::new(format!("ERR {name} can't be negative")))
        };
        match *option {
            [name, value] if args::is(name, "rank") => rank = parse_rank(value)?,
            [name, value] if args::is(name, "count") => count = Some(amount(value, "COUNT")?),
            [name, value] if args::is(name, "maxlen") => compared_max = amount(value, "MAXLEN")?,
            _ => return Err(Error::SYNTAX),
        }
    }
    let (from, rank) = direction(rank);
    let mut found = Vec::new();
    if let Some(list) = cx.keys.get::<List>(args[1])? {
        let (mut indexes, mut items) = (0..list.len(), list.iter());
        let items = std::iter::from_fn(|| match from {
            Left => indexes.next().zip(items.next()),
            Right => indexes.next_back().zip(items.next_back()),
        });
        let equal = items.take(or_all(compared_max)).filter(|(_, item)| *item == args[2]);
        found.extend(equal.skip(rank - 1).take(count.map_or(1, or_all)).map(|(index, _)| index));
    }
    if count.is_some() {
        cx.reply.array(found.len());
    } else if found.is_empty() {
        cx.reply.null();
    }
    found.into_iter().for_each(|index| cx.reply.integer(index));
    Ok(())
}

fn parse_rank(arg: &[u8]) -> Result<i64, Error> {
    match args::integer(arg)? {
        0 => Err(Error::new(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
             or use negative to start from the end of the list",
        )),
        rank => Ok(rank),
    }
}

/// Parses an index, which counts from the right if negative. `None` is outside the list.
fn parse_index(arg: &[u8], list: &List) -> Result<Option<usize>, Error> {
    Ok(match direction(args::integer(arg)?) {
        (Left, index) => (index < list.len()).then_some(index),
        (Right, distance) => list.len().checked_sub(distance),
    })
}

fn parse_end(arg: &[u8]) -> Result<End, Error> {
    if args::is(arg, "left") {
        Ok(Left)
    } else if args::is(arg, "right") {
        Ok(Right)
    } else {
        Err(Error::SYNTAX)
    }
}

/// Splits a number into the end that its sign selects and its magnitude.
fn direction(number: i64) -> (End, usize) {
    let magnitude = usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX);
    (if number < 0 { Right } else { Left }, magnitude)
}

/// Interprets a limit of zero as no limit.
fn or_all(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

fn push_name(end: End) -> &'static str {
    match end {
        Left => "lpush",
        Right => "rpush",
    }
}

fn pop_name(end: End) -> &'static str {
    match end {
        Left => "lpop",
        Right => "rpop",
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn push_and_pop_work_at_both_ends() {
        Session::new().check(&[
            ("LPUSHX l a", ":0"),
            ("LPOP l", "$-1"),
            ("LPOP l 1", "*-1"),
            ("LPUSH l b a", ":2"),
            ("RPUSHX l c d", ":4"),
            ("LPOP l 0", "*0"),
            ("LPOP l", "$1 a"),
            ("RPOP l 2", "*2 $1 d $1 c"),
            ("RPOP l -1", "-ERR value is out of range, must be positive"),
            ("RPOP l 1 1", "-ERR wrong number of arguments for 'rpop' command"),
            ("LMPOP 2 none l LEFT COUNT 5", "*2 $1 l *1 $1 b"),
            ("LMPOP 1 l LEFT", "*-1"),
            ("LMPOP 2 l LEFT", "-ERR syntax error"),
            ("LMPOP 1 l LEFT COUNT 0", "-ERR count should be greater than 0"),
        ]);
    }

    #[test]
    fn indexes_count_from_either_end() {
        Session::new().check(&[
            ("LSET l 0 x", "-ERR no such key"),
            ("RPUSH l a b c d e", ":5"),
            ("LINDEX l -5", "$1 a"),
            ("LINDEX l -6", "$-1"),
            ("LINDEX l 5", "$-1"),
            ("LSET l -2 x", "+OK"),
            ("LSET l 5 x", "-ERR index out of range"),
            ("LRANGE l -2 99", "*2 $1 x $1 e"),
            ("LRANGE l 3 1", "*0"),
            ("LTRIM l 1 -3", "+OK"),
            ("LINSERT l AFTER b y", ":3"),
            ("LINSERT l BEFORE b z", ":4"),
            ("LINSERT l BEFORE none z", ":-1"),
            ("LRANGE l 0 -1", "*4 $1 z $1 b $1 y $1 c"),
            ("LTRIM l 9 10", "+OK"),
            ("LLEN l", ":0"),
        ]);
    }

    #[test]
    fn search_starts_at_the_requested_end() {
        Session::new().check(&[
            ("RPUSH l a b a c a", ":5"),
            ("LPOS l a RANK 2", ":2"),
            ("LPOS l a RANK -1 COUNT 2", "*2 :4 :2"),
            ("LPOS l a COUNT 0 MAXLEN 3", "*2 :0 :2"),
            ("LPOS l x", "$-1"),
            ("LPOS l a COUNT -1", "-ERR COUNT can't be negative"),
            ("LREM l -2 a", ":2"),
            ("LRANGE l 0 -1", "*3 $1 a $1 b $1 c"),
            ("LREM l 0 b", ":1"),
        ]);
    }

    #[test]
    fn move_keeps_the_item_if_the_destination_is_no_list() {
        Session::new().check(&[
            ("RPUSH l a b", ":2"),
            ("SADD s a", ":1"),
            ("RPOPLPUSH none s", "$-1"),
            ("RPOPLPUSH l s", WRONG_TYPE),
            ("RPOPLPUSH l l", "$1 b"),
            ("LMOVE l l LEFT LEFT", "$1 b"),
            ("LMOVE l m LEFT RIGHT", "$1 b"),
            ("LRANGE l 0 -1", "*1 $1 a"),
            ("LRANGE m 0 -1", "*1 $1 b"),
        ]);
    }

    #[test]
    fn blocking_commands_pop_from_the_first_existing_list() {
        Session::new().check(&[
            ("RPUSH l a b c d e", ":5"),
            ("BLPOP none l 0", "*2 $1 l $1 a"),
            ("BRPOP l 0.5", "*2 $1 l $1 e"),
            ("BLMOVE l m LEFT LEFT 0", "$1 b"),
            ("BRPOPLPUSH l m 0", "$1 d"),
            ("BLMPOP 0 2 m l RIGHT COUNT 3", "*2 $1 m *2 $1 b $1 d"),
            ("BLPOP l -1", "-ERR timeout is negative"),
            ("BLPOP none 0", "*-1"),
            ("BLMOVE none m LEFT LEFT 0", "$-1"),
        ]);
    }

    #[test]
    fn move_emits_the_push_before_the_pop() {
        let mut session = Session::new();
        for command in ["RPUSH l a", "LREM l 0 x", "LPOP l 0", "RPOPLPUSH l m"] {
            session.run(command);
        }
        assert_eq!(session.events(), ["rpush l", "lpush m", "rpop l", "del l"]);
    }
}
