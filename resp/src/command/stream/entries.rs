//! Commands that add, delete and list entries.

use super::syntax::{
    parse_count, parse_end, parse_id, parse_ids, parse_number, parse_start, write_entries, write_id,
};
use super::trim::Trim;
use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Elements as _, History, Keyspace, Stream, StreamId};

/// The ID argument of `XADD`.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    Automatic,
    At(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(arg: &[u8]) -> Result<Self, Error> {
        match arg {
            b"*" => Ok(Self::Automatic),
            [ms @ .., b'-', b'*'] => parse_number(ms).map(Self::At),
            _ => parse_id(arg).map(Self::Exactly),
        }
    }

    fn after(self, last: StreamId, now_ms: i64) -> Result<StreamId, Error> {
        let next = last.next().ok_or(Error::fixed(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let first_at = |ms| next.max(StreamId { ms, seq: 0 });
        match self {
            Self::Automatic => Ok(first_at(now_ms.try_into().unwrap_or(0))),
            Self::At(ms) if ms >= next.ms => Ok(first_at(ms)),
            Self::Exactly(id) if id >= next => Ok(id),
            _ => Err(Error::fixed(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

pub(super) fn get_or_create<'a>(
    keys: &'a mut Keyspace,
    key: &[u8],
) -> Result<&'a mut Stream, Error> {
    let stream = keys.get_or_create::<Stream>(key)?;
    if stream.len() == 0 {
        stream.set_history(Some(History::default()));
    }
    Ok(stream)
}

pub(super) fn xadd(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, mut rest, mut trim, mut creates) = (args[1], &args[2..], Trim::default(), true);
    let id = loop {
        while trim.accept(&mut rest)? {}
        match rest.split_off_first() {
            Some(option) if is(option, "nomkstream") => creates = false,
            id => break id.map_or(Ok(NewId::Automatic), |id| NewId::parse(id))?,
        }
    };
    trim.check(false)?;
    if rest.is_empty() || rest.len() % 2 == 1 {
        return Err(Error::arity("xadd"));
    }
    if id == NewId::Exactly(StreamId::MIN) {
        return Err(Error::fixed("ERR The ID specified in XADD must be greater than 0-0"));
    }
    if !creates && cx.keys.get::<Stream>(key)?.is_none() {
        cx.reply.null();
        return Ok(());
    }
    let now_ms = cx.keys.now_ms();
    let stream = get_or_create(cx.keys, key)?;
    let id = id.after(stream.history().last_id, now_ms)?;
    stream.push(id, rest);
    let cut = trim.plan(stream);
    cx.keys.notify(Events::STREAM, "xadd", key);
    if let Some(cut) = cut {
        cut.apply(cx.keys, key);
    }
    write_id(cx.reply, id);
    Ok(())
}

pub(super) fn xdel(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut removed = 0;
    if let Some(stream) = cx.keys.get_mut::<Stream>(args[1])? {
        for id in parse_ids(&args[2..])? {
            if stream.entry(id).is_some() {
                stream.remove_range(id, id);
                let old = stream.history();
                stream.set_history(Some(History {
                    max_deleted_id: old.max_deleted_id.max(id),
                    ..old
                }));
                removed += 1;
            }
        }
    }
    if removed > 0 {
        cx.keys.notify(Events::STREAM, "xdel", args[1]);
    }
    cx.reply.integer(removed);
    Ok(())
}

pub(super) fn xsetid(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let too_small = |what: &str, bound: &str| {
        Error::new(format!("ERR The {what} specified in XSETID is smaller than {bound}"))
    };
    let (last_id, mut added, mut max_deleted_id) = (parse_id(args[2])?, None, StreamId::MIN);
    for option in args[3..].chunks(2) {
        match *option {
            [name, count] if is(name, "entriesadded") => {
                let negative = Error::fixed("ERR entries_added must be positive");
                added = Some(u64::try_from(integer(count)?).map_err(|_| negative)?);
            }
            [name, id] if is(name, "maxdeletedid") => max_deleted_id = parse_id(id)?,
            _ => return Err(Error::SYNTAX),
        }
        if last_id < max_deleted_id {
            return Err(too_small("ID", "the provided max_deleted_entry_id"));
        }
    }
    cx.keys.spares_watches = true;
    let stream = cx.keys.get_mut::<Stream>(args[1])?.ok_or(Error::NO_SUCH_KEY)?;
    let old = stream.history();
    if last_id < old.max_deleted_id {
        return Err(too_small("ID", "current max_deleted_entry_id"));
    }
    if stream.has_entry_after(last_id) {
        return Err(too_small("ID", "the target stream top item"));
    }
    let removed = added.map_or(Some(old.removed), |it| it.checked_sub(stream.length() as u64));
    let removed = removed.ok_or_else(|| too_small("entries_added", "the target stream length"))?;
    if max_deleted_id == StreamId::MIN {
        max_deleted_id = old.max_deleted_id;
    }
    stream.set_history(Some(History { last_id, max_deleted_id, removed }));
    cx.keys.notify(Events::STREAM, "xsetid", args[1]);
    cx.reply.ok();
    Ok(())
}

pub(super) fn xlen(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.get(args[1])?.map_or(0, Stream::length));
    Ok(())
}

pub(super) fn xrange(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let is_reversed = is(args[0], "xrevrange");
    let (start, end) = if is_reversed { (args[3], args[2]) } else { (args[2], args[3]) };
    let (start, end, mut count) = (parse_start(start)?, parse_end(end)?, usize::MAX);
    for option in args[4..].chunks(2) {
        match *option {
            [name, value] if is(name, "count") => count = parse_count(value)?,
            _ => return Err(Error::SYNTAX),
        }
    }
    match cx.keys.get::<Stream>(args[1])?.map(|stream| stream.range(start, end)) {
        None => cx.reply.array(0),
        Some(_) if count == 0 => cx.reply.null_array(),
        Some(entries) if is_reversed => write_entries(cx.reply, entries.rev().take(count)),
        Some(entries) => write_entries(cx.reply, entries.take(count)),
    }
    Ok(())
}
