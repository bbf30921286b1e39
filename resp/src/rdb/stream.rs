//! Reads and writes streams.
//!
//! Entries are in *nodes*: listpacks that begin with counts and a list of fields, which their entries
//! can share. Each entry has flags, its ID relative to the node's, its content and its item count.

use std::collections::BTreeMap;

use super::compact::{Compact, Items};
use super::input::{Budget, Input, Invalid, Result, ensure};
use super::output::{Listpack, put_length, put_string};
use crate::keyspace::{Cursor, Delivery, History, Progress, Stream, StreamEntry, StreamId};

pub(super) const STREAM: u8 = 15;
/// Adds the counters of added and read entries.
pub(super) const STREAM_2: u8 = 19;
/// Adds a second time for each consumer.
pub(super) const STREAM_3: u8 = 21;
/// Adds idempotency records.
pub(super) const STREAM_4: u8 = 26;
/// Adds the pending entries that `XNACK` has released.
pub(super) const STREAM_5: u8 = 27;

const IS_DELETED: u64 = 1;
const SHARES_FIELDS: u64 = 2;
/// The default limits of a node in Redis.
const NODE_LEN_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4 << 10;

pub(super) fn load(encoding: u8, input: &mut Input<'_>, budget: &mut Budget) -> Result<Stream> {
    let mut stream = Stream::default();
    for _ in 0..input.length()? {
        let base = StreamId::from_bytes(&input.string(budget)?).ok_or(Invalid::Format)?;
        let node = input.string(budget)?;
        load_node(&mut stream, base, Items::new(Compact::Listpack, &node)?, budget)?;
    }
    let len = input.length()?;
    let mut history = History { last_id: load_id(input)?, ..History::default() };
    ensure(len == stream.length() as u64 && !stream.has_entry_after(history.last_id))?;
    if encoding >= STREAM_2 {
        let _first_id = load_id(input)?;
        history.max_deleted_id = load_id(input)?;
        history.removed = input.length()?.checked_sub(len).ok_or(Invalid::Format)?;
    }
    stream.set_history(Some(history));
    for _ in 0..input.length()? {
        load_group(&mut stream, encoding, input, budget)?;
    }
    if encoding >= STREAM_4 {
        let _settings = [input.length()?, input.length()?];
        let producers = input.length()?;
        if producers > 0 {
            return Err(Invalid::Unsupported(encoding));
        }
        let _counters = [input.length()?, input.length()?];
    }
    Ok(stream)
}

fn load_node(
    stream: &mut Stream,
    base: StreamId,
    mut items: Items<'_>,
    budget: &mut Budget,
) -> Result<()> {
    let count = items.number()?.checked_add(items.number()?).ok_or(Invalid::Format)?;
    let shared = (0..items.number()?).map(|_| budget.charge(0).and_then(|()| items.string()));
    let shared = shared.collect::<Result<Vec<_>>>()?;
    ensure(items.number()? == 0)?;
    for _ in 0..count {
        let (flags, ms, seq) = (items.number()?, items.number()?, items.number()?);
        let id = StreamId { ms: base.ms.wrapping_add(ms), seq: base.seq.wrapping_add(seq) };
        let (shares, mut content) = (flags & SHARES_FIELDS != 0, Vec::new());
        for index in 0..if shares { shared.len() } else { items.number()? as usize } {
            let field = shared.get(index).filter(|_| shares).cloned();
            let pair = [field.map_or_else(|| items.string(), Ok)?, items.string()?];
            budget.charge(pair[0].len() + pair[1].len())?;
            content.extend(pair);
        }
        items.number()?;
        if flags & IS_DELETED == 0 {
            ensure(id > stream.history().last_id && !content.is_empty())?;
            stream.push(id, &Vec::from_iter(content.iter().map(|item| &**item)));
            stream.forget_edits();
        }
    }
    ensure(items.is_done())
}

fn load_group(
    stream: &mut Stream,
    encoding: u8,
    input: &mut Input<'_>,
    budget: &mut Budget,
) -> Result<()> {
    let (name, last_id) = (input.string(budget)?, load_id(input)?);
    let entries_read = if encoding >= STREAM_2 {
        Some(input.length()?).filter(|&count| count < u64::MAX)
    } else {
        Progress::of(stream).rank(last_id)
    };
    ensure(stream.group(&name).is_none())?;
    budget.charge(name.len())?;
    stream.set_cursor(&name, Some(Cursor { last_id, entries_read }));
    let mut unowned = BTreeMap::new();
    for _ in 0..input.length()? {
        let (id, at) = (load_raw_id(input)?, i64::from_le_bytes(input.array()?));
        let delivery = Delivery { consumer: Box::default(), at, count: input.length()? };
        ensure(unowned.insert(id, delivery).is_none())?;
    }
    for _ in 0..input.length()? {
        let consumer = input.string(budget)?;
        budget.charge(name.len() + consumer.len())?;
        stream.set_seen(&name, &consumer, Some(i64::from_le_bytes(input.array()?)));
        input.take(if encoding >= STREAM_3 { size_of::<i64>() } else { 0 })?;
        load_deliveries(stream, &name, &consumer, &mut unowned, input, budget)?;
    }
    if encoding >= STREAM_5 {
        // A delivery needs a consumer, so released entries get the one with the empty name. Their
        // time is zero, which lets any other claim them.
        load_deliveries(stream, &name, b"", &mut unowned, input, budget)?;
    }
    ensure(unowned.is_empty())
}

/// Reads a list of IDs, and moves their deliveries from `unowned` to a consumer.
fn load_deliveries(
    stream: &mut Stream,
    group: &[u8],
    consumer: &[u8],
    unowned: &mut BTreeMap<StreamId, Delivery>,
    input: &mut Input<'_>,
    budget: &mut Budget,
) -> Result<()> {
    for _ in 0..input.length()? {
        let id = load_raw_id(input)?;
        let delivery = unowned.remove(&id).ok_or(Invalid::Format)?;
        budget.charge(group.len() + consumer.len())?;
        stream.set_delivery(group, id, Some(Delivery { consumer: consumer.into(), ..delivery }));
    }
    Ok(())
}

fn load_id(input: &mut Input<'_>) -> Result<StreamId> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

fn load_raw_id(input: &mut Input<'_>) -> Result<StreamId> {
    StreamId::from_bytes(input.take(size_of::<StreamId>())?).ok_or(Invalid::Format)
}

pub(super) fn put(out: &mut Vec<u8>, stream: &Stream) {
    let entries = Vec::from_iter(stream.iter());
    let runs = entries.split_inclusive(|entry| entry.bytes() >= NODE_BYTES_MAX);
    let nodes = runs.flat_map(|run| run.chunks(NODE_LEN_MAX));
    put_length(out, nodes.clone().count() as u64);
    nodes.for_each(|node| put_node(out, node));
    put_length(out, entries.len() as u64);
    let History { last_id, max_deleted_id, .. } = stream.history();
    [last_id, stream.first_id(), max_deleted_id].into_iter().for_each(|id| put_id(out, id));
    put_length(out, stream.entries_added());
    put_length(out, stream.groups().count() as u64);
    for (name, group) in stream.groups() {
        put_string(out, name);
        put_id(out, group.cursor().last_id);
        put_length(out, group.cursor().entries_read.unwrap_or(u64::MAX));
        put_length(out, group.pending.len() as u64);
        for (id, delivery) in &group.pending {
            out.extend(id.to_bytes());
            out.extend(delivery.at.to_le_bytes());
            // Redis reports it as signed, and `XNACK FATAL` starts it at the maximum.
            put_length(out, delivery.count.min(i64::MAX.cast_unsigned()));
        }
        put_length(out, group.consumers.len() as u64);
        for (name, consumer) in &group.consumers {
            put_string(out, name);
            out.extend(consumer.seen_at.unwrap_or(0).to_le_bytes());
            put_length(out, consumer.pending.len() as u64);
            out.extend(consumer.pending.iter().flat_map(|id| id.to_bytes()));
        }
    }
}

fn put_node(out: &mut Vec<u8>, entries: &[StreamEntry<'_>]) {
    let (mut node, base, shared) =
        (Listpack::default(), entries[0].id, entries[0].items().step_by(2));
    [entries.len(), 0, shared.clone().count()].into_iter().for_each(|it| node.number(it as u64));
    shared.clone().for_each(|field| node.string(field));
    node.number(0);
    for entry in entries {
        let shares = entry.items().step_by(2).eq(shared.clone());
        let pairs = entry.items().count() as u64 / 2;
        node.number(if shares { SHARES_FIELDS } else { 0 });
        node.number(entry.id.ms.wrapping_sub(base.ms));
        node.number(entry.id.seq.wrapping_sub(base.seq));
        if shares {
            entry.items().skip(1).step_by(2).for_each(|value| node.string(value));
            node.number(3 + pairs);
        } else {
            node.number(pairs);
            entry.items().for_each(|item| node.string(item));
            node.number(4 + 2 * pairs);
        }
    }
    put_string(out, &base.to_bytes());
    put_string(out, &node.finish());
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}
