//! IDs and entries in arguments and replies, and the errors that stream commands share.

use smallvec::SmallVec;

use crate::command::args::integer;
use crate::command::error::{Error, excerpt};
use crate::keyspace::{StreamEntry, StreamId};
use crate::protocol::Reply;

const INVALID_ID: Error =
    Error::fixed("ERR Invalid stream ID specified as stream command argument");

/// Parses an ID, whose sequence number defaults to zero.
pub(super) fn parse_id(arg: &[u8]) -> Result<StreamId, Error> {
    parse_with_default(arg, 0)
}

pub(super) fn parse_ids(args: &[&[u8]]) -> Result<Vec<StreamId>, Error> {
    args.iter().map(|arg| parse_id(arg)).collect()
}

/// Parses an ID, `-` or `+`.
pub(super) fn parse_position(arg: &[u8], default_seq: u64) -> Result<StreamId, Error> {
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse_with_default(arg, default_seq),
    }
}

/// Returns the first ID of an interval.
pub(super) fn parse_start(arg: &[u8]) -> Result<StreamId, Error> {
    let Some(excluded) = arg.strip_prefix(b"(") else { return parse_position(arg, 0) };
    parse_id(excluded)?.next().ok_or(Error::fixed("ERR invalid start ID for the interval"))
}

/// Returns the last ID of an interval.
pub(super) fn parse_end(arg: &[u8]) -> Result<StreamId, Error> {
    let Some(excluded) = arg.strip_prefix(b"(") else { return parse_position(arg, u64::MAX) };
    let end = parse_with_default(excluded, u64::MAX)?.previous();
    end.ok_or(Error::fixed("ERR invalid end ID for the interval"))
}

/// Parses a count, in which a negative number means zero.
pub(super) fn parse_count(arg: &[u8]) -> Result<usize, Error> {
    Ok(usize::try_from(integer(arg)?).unwrap_or(0))
}

/// Parses one half of an ID.
pub(super) fn parse_number(text: &[u8]) -> Result<u64, Error> {
    str::from_utf8(text.trim_ascii_start()).ok().and_then(|it| it.parse().ok()).ok_or(INVALID_ID)
}

fn parse_with_default(arg: &[u8], default_seq: u64) -> Result<StreamId, Error> {
    let mut halves = arg.splitn(2, |&byte| byte == b'-').map(parse_number);
    Ok(StreamId {
        ms: halves.next().ok_or(INVALID_ID)??,
        seq: halves.next().unwrap_or(Ok(default_seq))?,
    })
}

pub(super) fn write_id(reply: &mut Reply, id: StreamId) {
    let (mut text, mut digits) = (SmallVec::<u8, 64>::new(), itoa::Buffer::new());
    text.extend_from_slice_copy(digits.format(id.ms).as_bytes());
    text.push(b'-');
    text.extend_from_slice_copy(digits.format(id.seq).as_bytes());
    reply.bulk(&text);
}

pub(super) fn write_entry(reply: &mut Reply, entry: StreamEntry<'_>) {
    reply.array(2);
    write_id(reply, entry.id);
    reply.array(entry.items().count());
    entry.items().for_each(|item| reply.bulk(item));
}

pub(super) fn write_entries<'a>(reply: &mut Reply, entries: impl Iterator<Item = StreamEntry<'a>>) {
    let entries = Vec::from_iter(entries);
    reply.array(entries.len());
    entries.into_iter().for_each(|entry| write_entry(reply, entry));
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (excerpt(key), excerpt(group));
    Error::new(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

pub(super) fn no_key_or_group(key: &[u8], group: &[u8], suffix: &str) -> Error {
    let (key, group) = (excerpt(key), excerpt(group));
    Error::new(format!("NOGROUP No such key '{key}' or consumer group '{group}'{suffix}"))
}

/// Ends a delivery early, so that a backlog of large entries can be read within the output limit.
pub(super) struct ReplyBudget {
    left: usize,
    is_used: bool,
}

impl ReplyBudget {
    pub(super) const fn new(max_output_bytes: usize) -> Self {
        Self { left: max_output_bytes / 2, is_used: false }
    }

    /// Returns whether the entry fits. The first always does.
    pub(super) fn admits(&mut self, entry: StreamEntry<'_>) -> bool {
        /// The most that RESP adds to an ID or to an item.
        const FRAMING_BYTES: usize = 16;
        self.left =
            self.left.saturating_sub(entry.bytes() + FRAMING_BYTES * (4 + entry.items().count()));
        !std::mem::replace(&mut self.is_used, true) || self.left > 0
    }
}
