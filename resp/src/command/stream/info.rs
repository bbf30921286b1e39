//! `XINFO`.

use super::syntax::{no_group, write_entries, write_entry, write_id};
use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::keyspace::{Consumer, Group, Progress, Stream, StreamId};
use crate::protocol::Reply;

/// The length of each list in the full form.
const DEFAULT_COUNT: usize = 10;

pub(super) fn xinfo(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (stream, reply) =
        (cx.keys.get::<Stream>(args[2])?.ok_or(Error::NO_SUCH_KEY)?, &mut *cx.reply);
    match args[3..] {
        [name] if is(args[1], "consumers") => {
            let group = stream.group(name).ok_or_else(|| no_group(args[2], name))?;
            write_consumers(reply, group, cx.keys.own_now_ms());
        }
        [] if is(args[1], "groups") => write_groups(reply, stream),
        [] => write_summary(reply, stream),
        [full] if is(full, "full") => write_full(reply, stream, DEFAULT_COUNT),
        [full, name, count] if is(full, "full") && is(name, "count") => {
            let count = usize::try_from(integer(count)?).unwrap_or(DEFAULT_COUNT);
            write_full(reply, stream, if count == 0 { usize::MAX } else { count });
        }
        _ => return Err(Error::subcommand_syntax(args)),
    }
    Ok(())
}

fn write_consumers(reply: &mut Reply, group: &Group, now_ms: i64) {
    reply.array(group.consumers.len());
    for (name, Consumer { seen_at, pending }) in &group.consumers {
        reply.map(4);
        reply.field("name").bulk(name);
        reply.field("pending").integer(pending.len());
        // Only one time is stored, so that a poll that finds nothing is not replicated.
        for field in ["idle", "inactive"] {
            reply.field(field).integer(now_ms.saturating_sub(seen_at.unwrap_or(0)).max(0));
        }
    }
}

fn write_groups(reply: &mut Reply, stream: &Stream) {
    reply.array(stream.groups().count());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.field("name").bulk(name);
        reply.field("consumers").integer(group.consumers.len());
        reply.field("pending").integer(group.pending.len());
        write_progress(reply, stream, group);
    }
}

fn write_summary(reply: &mut Reply, stream: &Stream) {
    write_head(reply, stream, 3);
    reply.field("groups").integer(stream.groups().count());
    for (name, entry) in
        [("first-entry", stream.iter().next()), ("last-entry", stream.iter().next_back())]
    {
        match entry {
            Some(entry) => write_entry(reply.field(name), entry),
            None => reply.field(name).null(),
        }
    }
}

fn write_full(reply: &mut Reply, stream: &Stream, count: usize) {
    write_head(reply, stream, 2);
    write_entries(reply.field("entries"), stream.iter().take(count));
    reply.field("groups").array(stream.groups().count());
    for (name, group) in stream.groups() {
        reply.map(7);
        reply.field("name").bulk(name);
        write_progress(reply, stream, group);
        write_pending(reply, group, (group.pending.keys(), count), true);
        reply.field("consumers").array(group.consumers.len());
        for (name, Consumer { seen_at, pending }) in &group.consumers {
            reply.map(5);
            reply.field("name").bulk(name);
            reply.field("seen-time").integer(seen_at.unwrap_or(0));
            reply.field("active-time").integer(seen_at.unwrap_or(0));
            write_pending(reply, group, (pending.iter(), count), false);
        }
    }
}

fn write_head(reply: &mut Reply, stream: &Stream, further_fields: usize) {
    reply.map(7 + further_fields);
    reply.field("length").integer(stream.length());
    reply.field("radix-tree-keys").integer(stream.blocks());
    reply.field("radix-tree-nodes").integer(stream.blocks());
    write_id(reply.field("last-generated-id"), stream.history().last_id);
    write_id(reply.field("max-deleted-entry-id"), stream.history().max_deleted_id);
    reply.field("entries-added").integer(stream.entries_added());
    write_id(reply.field("recorded-first-entry-id"), stream.first_id());
}

fn write_progress(reply: &mut Reply, stream: &Stream, group: &Group) {
    write_id(reply.field("last-delivered-id"), group.cursor().last_id);
    reply.field("entries-read").integer_or_null(group.cursor().entries_read);
    reply.field("lag").integer_or_null(Progress::of(stream).lag(group.cursor()));
}

fn write_pending<'a>(
    reply: &mut Reply,
    group: &Group,
    (ids, count): (impl ExactSizeIterator<Item = &'a StreamId>, usize),
    names_consumer: bool,
) {
    reply.field("pel-count").integer(ids.len());
    reply.field("pending").array(ids.len().min(count));
    for (&id, delivery) in ids.take(count).map(|id| (id, &group.pending[id])) {
        reply.array(3 + usize::from(names_consumer));
        write_id(reply, id);
        if names_consumer {
            reply.bulk(&delivery.consumer);
        }
        reply.integer(delivery.at);
        reply.integer(delivery.count);
    }
}
