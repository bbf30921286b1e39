//! `XCLAIM` and `XAUTOCLAIM`, which give pending entries to another consumer.

use super::groups::see_consumer;
use super::syntax::{ReplyBudget, no_key_or_group, parse_id, parse_start, write_entries, write_id};
use crate::command::args::{at_least, is};
use crate::command::context::Context;
use crate::command::error::{Error, excerpt};
use crate::keyspace::{Cursor, Delivery, Group, Keyspace, Stream, StreamId};
use crate::protocol::{Reply, parse_i64};

const DEFAULT_COUNT: usize = 100;
/// The largest count that Redis accepts.
const COUNT_MAX: usize = usize::MAX >> 5;
/// `XAUTOCLAIM` looks at this many pending entries for each that it may return.
const ATTEMPTS_PER_ENTRY: usize = 10;

/// The options of a command, and its results so far.
#[derive(Default)]
struct Claim<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    now_ms: i64,
    min_idle_ms: i64,
    delivered_at: Option<i64>,
    retry_count: Option<u64>,
    is_forced: bool,
    is_just_id: bool,
    claimed: Vec<StreamId>,
    deleted: Vec<StreamId>,
}

impl<'a> Claim<'a> {
    fn new(args: &[&'a [u8]], now_ms: i64) -> Result<Self, Error> {
        let min_idle_ms = number(args, "min-idle-time", args[4])?;
        Ok(Self { group: args[2], consumer: args[3], now_ms, min_idle_ms, ..Self::default() })
    }

    fn try_entry(&mut self, stream: &mut Stream, id: StreamId) {
        if stream.entry(id).is_none() {
            return self.deleted.extend(stream.set_delivery(self.group, id, None).then_some(id));
        }
        let count = match stream.group(self.group).and_then(|group| group.pending.get(&id)) {
            Some(old) if old.idle_ms(self.now_ms) >= self.min_idle_ms => old.count,
            None if self.is_forced => 1,
            _ => return,
        };
        let count =
            self.retry_count.unwrap_or_else(|| count.saturating_add((!self.is_just_id).into()));
        let at =
            self.delivered_at.filter(|at| (0..self.now_ms).contains(at)).unwrap_or(self.now_ms);
        stream.set_delivery(
            self.group,
            id,
            Some(Delivery { consumer: self.consumer.into(), at, count }),
        );
        self.claimed.push(id);
    }

    /// Writes the claimed entries.
    fn finish(&self, cx: &mut Context<'_>, key: &[u8]) -> Result<(), Error> {
        see_consumer(cx.keys, key, self.group, self.consumer, !self.claimed.is_empty())?;
        match cx.keys.get::<Stream>(key)?.filter(|_| !self.is_just_id) {
            Some(stream) => {
                write_entries(cx.reply, self.claimed.iter().filter_map(|&id| stream.entry(id)))
            }
            None => write_ids(cx.reply, &self.claimed),
        }
        Ok(())
    }
}

pub(super) fn xclaim(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let now_ms = cx.keys.own_now_ms();
    let (stream, mut claim) = (stream_with_group(cx.keys, args)?, Claim::new(args, now_ms)?);
    let ids = Vec::from_iter(args[5..].iter().map_while(|arg| parse_id(arg).ok()));
    let (mut options, mut last_id) = (args[5 + ids.len()..].iter(), StreamId::MIN);
    while let Some(name) = options.next() {
        let unknown = || Error::new(format!("ERR Unrecognized XCLAIM option '{}'", excerpt(name)));
        let mut value = || options.next().ok_or_else(unknown);
        match &*name.to_ascii_lowercase() {
            b"force" => claim.is_forced = true,
            b"justid" => claim.is_just_id = true,
            b"idle" => {
                claim.delivered_at = now_ms.checked_sub(number(args, "IDLE option", value()?)?)
            }
            b"time" => claim.delivered_at = Some(number(args, "TIME option", value()?)?),
            b"retrycount" => {
                claim.retry_count = number(args, "RETRYCOUNT option", value()?)?.try_into().ok()
            }
            b"lastid" => last_id = parse_id(value()?)?,
            _ => return Err(unknown()),
        }
    }
    let cursor = stream.group(claim.group).map(Group::cursor).unwrap_or_default();
    stream.set_cursor(claim.group, Some(Cursor { last_id: last_id.max(cursor.last_id), ..cursor }));
    ids.into_iter().for_each(|id| claim.try_entry(stream, id));
    claim.finish(cx, args[1])
}

pub(super) fn xautoclaim(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (mut claim, start) = (Claim::new(args, cx.keys.own_now_ms())?, parse_start(args[5])?);
    let (mut options, mut count) = (args[6..].iter(), DEFAULT_COUNT);
    while let Some(name) = options.next() {
        if is(name, "justid") {
            claim.is_just_id = true;
        } else {
            let value = options.next().filter(|_| is(name, "count")).ok_or(Error::SYNTAX)?;
            let value = at_least(value, 1).filter(|&count| count <= COUNT_MAX);
            count = value.ok_or(Error::fixed("ERR COUNT must be > 0"))?;
        }
    }
    let stream = stream_with_group(cx.keys, args)?;
    let pending_from = |stream: &Stream, start: Option<StreamId>| {
        stream.group(args[2])?.pending.range(start?..).next().map(|(&id, _)| id)
    };
    let mut next = pending_from(stream, Some(start));
    let mut budget = ReplyBudget::new(cx.effects.output_bytes_max(cx.config));
    for _ in 0..count * ATTEMPTS_PER_ENTRY {
        let Some(id) = next.filter(|_| claim.claimed.len() + claim.deleted.len() < count) else {
            break;
        };
        if !claim.is_just_id && stream.entry(id).is_some_and(|entry| !budget.admits(entry)) {
            break;
        }
        claim.try_entry(stream, id);
        next = pending_from(stream, id.next());
    }
    cx.reply.array(3);
    write_id(cx.reply, next.unwrap_or_default());
    claim.finish(cx, args[1])?;
    write_ids(cx.reply, &claim.deleted);
    Ok(())
}

fn stream_with_group<'a>(keys: &'a mut Keyspace, args: &[&[u8]]) -> Result<&'a mut Stream, Error> {
    keys.spares_watches = true;
    let stream = keys.get_mut::<Stream>(args[1])?.filter(|stream| stream.group(args[2]).is_some());
    stream.ok_or_else(|| no_key_or_group(args[1], args[2], ""))
}

fn number(args: &[&[u8]], what: &str, arg: &[u8]) -> Result<i64, Error> {
    let invalid = || format!("ERR Invalid {what} argument for {}", excerpt(args[0]).to_uppercase());
    parse_i64(arg).ok_or_else(|| Error::new(invalid()))
}

fn write_ids(reply: &mut Reply, ids: &[StreamId]) {
    reply.array(ids.len());
    ids.iter().for_each(|&id| write_id(reply, id));
}
