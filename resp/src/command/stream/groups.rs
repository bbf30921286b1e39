//! `XGROUP`, `XACK` and `XPENDING`.

use super::entries::get_or_create;
use super::syntax::{
    no_group, no_key_or_group, parse_count, parse_end, parse_id, parse_ids, parse_position,
    parse_start, write_id,
};
use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::dispatch::admit_growth;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Cursor, Group, Keyspace, Stream, StreamId};
use crate::protocol::Reply;

const NO_KEY: Error = Error::fixed(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

/// Creates a consumer of an existing group if necessary, and notes the time if it was served.
pub(super) fn see_consumer(
    keys: &mut Keyspace,
    key: &[u8],
    group: &[u8],
    name: &[u8],
    was_served: bool,
) -> Result<(), Error> {
    let now_ms = keys.own_now_ms();
    let stream = keys.get_mut::<Stream>(key)?.ok_or(NO_KEY)?;
    let is_new = stream.group(group).and_then(|it| it.consumers.get(name)?.seen_at).is_none();
    if is_new || was_served {
        stream.set_seen(group, name, Some(now_ms));
    }
    if is_new {
        keys.notify(Events::STREAM, "xgroup-createconsumer", key);
    }
    Ok(())
}

pub(super) fn xgroup(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (verb, key, name) = (args[1], args[2], args[3]);
    if is(verb, "create") || is(verb, "createconsumer") {
        admit_growth(cx)?;
    }
    cx.keys.spares_watches = true;
    if is(verb, "create") || is(verb, "setid") {
        return set_cursor(cx, args);
    }
    let stream = cx.keys.get_mut::<Stream>(key)?.ok_or(NO_KEY)?;
    let Some(&consumer) = args.get(4) else {
        let exists = stream.group(name).is_some();
        stream.remove_group(name);
        if exists {
            cx.keys.notify(Events::STREAM, "xgroup-destroy", key);
        }
        cx.reply.integer(exists);
        return Ok(());
    };
    let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
    match (is(verb, "createconsumer"), group.consumers.contains_key(consumer)) {
        (true, false) => {
            see_consumer(cx.keys, key, name, consumer, false)?;
            cx.reply.integer(1);
        }
        (false, true) => {
            cx.reply.integer(stream.remove_consumer(name, consumer));
            cx.keys.notify(Events::STREAM, "xgroup-delconsumer", key);
        }
        _ => cx.reply.integer(0),
    }
    Ok(())
}

/// Runs `XGROUP CREATE` or `XGROUP SETID`.
fn set_cursor(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (is_new, key, name) = (is(args[1], "create"), args[2], args[3]);
    let (mut options, mut makes_stream, mut entries_read) = (args[5..].iter(), false, None);
    while let Some(option) = options.next() {
        if is_new && is(option, "mkstream") {
            makes_stream = true;
            continue;
        }
        let count = options.next().filter(|_| is(option, "entriesread"));
        entries_read = match integer(count.ok_or_else(|| Error::subcommand_syntax(args))?)? {
            ..-1 => return Err(Error::fixed("ERR value for ENTRIESREAD must be positive or -1")),
            count => u64::try_from(count).ok(),
        };
    }
    let stream = cx.keys.get::<Stream>(key)?;
    let exists = stream.is_some_and(|stream| stream.group(name).is_some());
    let last_id = match args[4] {
        _ if stream.is_none() && !makes_stream => return Err(NO_KEY),
        _ if !is_new && !exists => return Err(no_group(key, name)),
        b"$" => stream.map_or(StreamId::MIN, |stream| stream.history().last_id),
        id if is_new => parse_id(id)?,
        id => parse_position(id, 0)?,
    };
    if is_new && exists {
        return Err(Error::fixed("BUSYGROUP Consumer Group name already exists"));
    }
    let stream = get_or_create(cx.keys, key)?;
    if is_new {
        stream.remove_group(name);
    }
    let entries_read = entries_read.map(|count| count.min(stream.entries_added()));
    stream.set_cursor(name, Some(Cursor { last_id, entries_read }));
    cx.keys.notify(Events::STREAM, if is_new { "xgroup-create" } else { "xgroup-setid" }, key);
    cx.reply.ok();
    Ok(())
}

pub(super) fn xack(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.keys.spares_watches = true;
    let (group, mut count) = (args[2], 0);
    if let Some(stream) = cx.keys.get_mut::<Stream>(args[1])?.filter(|it| it.group(group).is_some())
    {
        let ids = parse_ids(&args[3..])?.into_iter();
        count = ids.filter(|&id| stream.set_delivery(group, id, None)).count();
    }
    cx.reply.integer(count);
    Ok(())
}

pub(super) fn xpending(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let group = || {
        let group = cx.keys.get::<Stream>(args[1])?.and_then(|stream| stream.group(args[2]));
        group.ok_or_else(|| no_key_or_group(args[1], args[2], ""))
    };
    let (min_idle_ms, rest) = match args.len() {
        3 => return group().map(|group| write_summary(cx.reply, group)),
        6..=9 if is(args[3], "idle") => (integer(args[4])?, &args[5..]),
        6..=9 => (0, &args[3..]),
        _ => return Err(Error::SYNTAX),
    };
    let [start, end, count, consumer @ ..] = rest else { return Err(Error::SYNTAX) };
    let (count, start, end) = (parse_count(count)?, parse_start(start)?, parse_end(end)?);
    let (group, now_ms) = (group()?, cx.keys.own_now_ms());
    let ids: &mut dyn Iterator<Item = &StreamId> = match consumer.first() {
        Some(&name) => {
            &mut group.consumers.get(name).into_iter().flat_map(|it| it.pending.range(start..))
        }
        None => &mut group.pending.range(start..).map(|(id, _)| id),
    };
    let found = ids.take_while(|&&id| id <= end).map(|id| (*id, &group.pending[id]));
    let found = Vec::from_iter(found.filter(|it| it.1.idle_ms(now_ms) >= min_idle_ms).take(count));
    cx.reply.array(found.len());
    for (id, delivery) in found {
        cx.reply.array(4);
        write_id(cx.reply, id);
        cx.reply.bulk(&delivery.consumer);
        cx.reply.integer(delivery.idle_ms(now_ms));
        cx.reply.integer(delivery.count);
    }
    Ok(())
}

fn write_summary(reply: &mut Reply, group: &Group) {
    reply.array(4);
    reply.integer(group.pending.len());
    for end in [group.pending.first_key_value(), group.pending.last_key_value()] {
        match end {
            Some((&id, _)) => write_id(reply, id),
            None => reply.null(),
        }
    }
    let busy = group.consumers.iter().filter(|(_, consumer)| !consumer.pending.is_empty());
    match busy.clone().count() {
        0 => reply.null_array(),
        count => reply.array(count),
    }
    for (name, consumer) in busy {
        reply.bulks([name, consumer.pending.len().to_string().as_bytes()].into_iter());
    }
}
