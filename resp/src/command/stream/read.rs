//! `XREAD` and `XREADGROUP`.

use std::time::Duration;

use super::groups::see_consumer;
use super::syntax::{
    ReplyBudget, no_key_or_group, parse_count, parse_id, write_entries, write_entry, write_id,
};
use crate::command::args::is;
use crate::command::context::Context;
use crate::command::error::Error;
use crate::command::spec::KeyPositions;
use crate::keyspace::{Delivery, Group, Progress, Stream, StreamId};
use crate::protocol::{Protocol, Reply, parse_i64};

/// The arguments of either command.
#[derive(Default)]
pub(crate) struct StreamRead<'a> {
    pub(crate) group: Option<&'a [u8]>,
    consumer: &'a [u8],
    /// Zero means no limit, in both.
    count: usize,
    block: Option<Duration>,
    is_noack: bool,
    keys: &'a [&'a [u8]],
    ids: &'a [&'a [u8]],
}

impl<'a> StreamRead<'a> {
    /// Returns `None` for any other command.
    pub(crate) fn of(args: &'a [&'a [u8]]) -> Option<Self> {
        (is(args[0], "xread") || is(args[0], "xreadgroup")).then(|| Self::parse(args).ok())?
    }

    /// Returns whether a read that has blocked would now get entries or an error from a key.
    pub(crate) fn is_ready(&self, key: &[u8], stream: Option<&Stream>) -> bool {
        let has_entry_after = |id| stream.is_some_and(|stream| stream.has_entry_after(id));
        if let Some(name) = self.group {
            let group = stream.and_then(|stream| stream.group(name));
            return group.is_none_or(|group| has_entry_after(group.cursor().last_id));
        }
        let mut pairs = self.keys.iter().zip(self.ids);
        pairs.any(|(&other, id)| other == key && parse_id(id).is_ok_and(has_entry_after))
    }

    fn parse(args: &'a [&'a [u8]]) -> Result<Self, Error> {
        let (mut read, mut rest, has_group) =
            (Self::default(), &args[1..], is(args[0], "xreadgroup"));
        let needs_group = |option: &str| {
            has_group.then_some(()).ok_or_else(|| Error::new(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            )))
        };
        loop {
            let consumed = match *rest {
                [name, _, ..] if is(name, "streams") => break,
                [name, millis, ..] if is(name, "block") => {
                    read.block = Some(parse_timeout(millis)?);
                    2
                }
                [name, count, ..] if is(name, "count") => {
                    read.count = parse_count(count)?;
                    2
                }
                [name, group, consumer, ..] if is(name, "group") => {
                    needs_group("GROUP")?;
                    (read.group, read.consumer) = (Some(group), consumer);
                    3
                }
                [name, ..] if is(name, "noack") => {
                    needs_group("NOACK")?;
                    read.is_noack = true;
                    1
                }
                _ => return Err(Error::SYNTAX),
            };
            rest = &rest[consumed..];
        }
        (read.keys, read.ids) = rest[1..].split_at(rest.len() / 2);
        if read.keys.len() != read.ids.len() {
            let (name, ids) =
                if has_group { ("xreadgroup", " or '>'") } else { ("xread", ", '+', or '$'") };
            return Err(Error::new(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID{ids} must be \
                 specified."
            )));
        }
        if has_group && read.group.is_none() {
            return Err(Error::fixed("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(read)
    }

    const fn limit(&self) -> usize {
        if self.count == 0 { usize::MAX } else { self.count }
    }

    /// Returns the ID after which to read, or `None` for the new entries of a group.
    fn position(
        &self,
        key: &[u8],
        stream: Option<&Stream>,
        arg: &[u8],
    ) -> Result<Option<StreamId>, Error> {
        if let Some(group) =
            self.group.filter(|name| stream.and_then(|it| it.group(name)).is_none())
        {
            return Err(no_key_or_group(key, group, " in XREADGROUP with GROUP option"));
        }
        let last_id = stream.map_or(StreamId::MIN, |stream| stream.history().last_id);
        match (arg, self.group) {
            (b"$", None) => Ok(Some(last_id)),
            (b"+", None) => {
                Ok(stream.and_then(|it| it.iter().next_back()?.id.previous()).or(Some(last_id)))
            }
            (b">", Some(_)) => Ok(None),
            (b"$" | b"+", Some(_)) => Err(Error::new(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {0} ID would just return an empty result set.",
                arg.escape_ascii()
            ))),
            (b">", None) => Err(Error::fixed(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            _ => parse_id(arg).map(Some),
        }
    }
}

pub(super) fn keys(args: &[&[u8]]) -> KeyPositions {
    // Invalid options make the command fail before it accesses any key.
    let count = StreamRead::parse(args).map_or(0, |read| read.keys.len());
    (args.len() - 2 * count..args.len() - count).collect()
}

pub(super) fn xread(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let read = StreamRead::parse(args)?;
    let positions =
        read.keys.iter().zip(read.ids).map(|(key, id)| read.position(key, cx.keys.get(key)?, id));
    let positions = positions.collect::<Result<Vec<_>, _>>()?;
    (cx.keys.spares_watches, cx.keys.counts_lookups) = (true, false);
    let mut reader = Reader {
        read: &read,
        reply: Reply::new(cx.reply.protocol),
        streams: 0,
        budget: ReplyBudget::new(cx.effects.output_bytes_max(cx.config)),
        now_ms: cx.keys.own_now_ms(),
    };
    for (&key, &after) in read.keys.iter().zip(&positions) {
        let Some(group) = read.group else {
            cx.keys.get(key)?.zip(after).map(|(stream, after)| reader.list(key, stream, after));
            continue;
        };
        let (Some(stream), before) = (cx.keys.get_mut(key)?, reader.streams) else { continue };
        match after {
            Some(after) => reader.deliver_again((key, group), stream, after),
            None => reader.deliver((key, group), stream),
        }
        see_consumer(cx.keys, key, group, read.consumer, reader.streams > before)?;
    }
    match (reader.streams, cx.reply.protocol) {
        (0, _) => cx.reply.null_array(),
        (count, Protocol::Resp2) => cx.reply.array(count),
        (count, Protocol::Resp3) => cx.reply.map(count),
    }
    cx.reply.raw(&reader.reply.bytes);
    if let Some(timeout) = read.block.filter(|_| reader.streams == 0) {
        cx.block(read.keys, Some(timeout).filter(|timeout| !timeout.is_zero()));
        cx.effects.stream_ids = positions.into_iter().flatten().collect();
    }
    Ok(())
}

/// Writes the part of the reply for each stream that has something.
struct Reader<'a> {
    read: &'a StreamRead<'a>,
    reply: Reply,
    streams: usize,
    budget: ReplyBudget,
    now_ms: i64,
}

impl Reader<'_> {
    fn begin(&mut self, key: &[u8]) {
        self.streams += 1;
        if self.reply.protocol == Protocol::Resp2 {
            self.reply.array(2);
        }
        self.reply.bulk(key);
    }

    /// Writes the entries after an ID, and returns their IDs.
    fn list(&mut self, key: &[u8], stream: &Stream, after: StreamId) -> Vec<StreamId> {
        let entries = stream.range(after, StreamId::MAX).filter(|entry| entry.id > after);
        let entries = entries.take(self.read.limit()).take_while(|&it| self.budget.admits(it));
        let entries = Vec::from_iter(entries);
        if !entries.is_empty() {
            self.begin(key);
            write_entries(&mut self.reply, entries.iter().copied());
        }
        entries.iter().map(|entry| entry.id).collect()
    }

    fn deliver(&mut self, (key, group): (&[u8], &[u8]), stream: &mut Stream) {
        let mut cursor = stream.group(group).map(Group::cursor).unwrap_or_default();
        let progress = Progress::of(stream);
        for id in self.list(key, stream, cursor.last_id) {
            cursor = progress.advance(cursor, id);
            if !self.read.is_noack {
                stream.set_delivery(group, id, Some(self.delivery(1)));
            }
        }
        stream.set_cursor(group, Some(cursor));
    }

    /// Delivers the consumer's pending entries.
    fn deliver_again(&mut self, (key, name): (&[u8], &[u8]), stream: &mut Stream, after: StreamId) {
        let Some(group) = stream.group(name) else { return };
        let consumer = group.consumers.get(self.read.consumer).zip(after.next());
        let ids = consumer.into_iter().flat_map(|(it, start)| it.pending.range(start..));
        // An empty list would tell the consumer that it has no pending entries.
        let fits = |&(index, id): &(usize, &StreamId)| {
            stream.entry(*id).is_none_or(|entry| self.budget.admits(entry)) || index == 0
        };
        let ids = ids.take(self.read.limit()).enumerate().take_while(fits);
        let pending = Vec::from_iter(ids.map(|(_, id)| (*id, group.pending[id].count)));
        self.begin(key);
        self.reply.array(pending.len());
        for (id, count) in pending {
            if let Some(entry) = stream.entry(id) {
                write_entry(&mut self.reply, entry);
                stream.set_delivery(name, id, Some(self.delivery(count.saturating_add(1))));
            } else {
                self.reply.array(2);
                write_id(&mut self.reply, id);
                self.reply.null_array();
            }
        }
    }

    fn delivery(&self, count: u64) -> Delivery {
        Delivery { consumer: self.read.consumer.into(), at: self.now_ms, count }
    }
}

fn parse_timeout(arg: &[u8]) -> Result<Duration, Error> {
    let millis =
        parse_i64(arg).ok_or(Error::fixed("ERR timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| Error::fixed("ERR timeout is negative"))?;
    Ok(Duration::from_millis(millis))
}
