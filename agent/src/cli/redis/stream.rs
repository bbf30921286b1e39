//! Reads streams with their groups, and lists the commands that rebuild one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use redis::{Cmd, FromRedisValue, ParsingError, RedisResult, Value, cmd, from_redis_value, pipe};

use super::server::{PAGE_LEN, Server};

pub(super) type Bytes = Vec<u8>;

/// An entry that `XNACK` has released has the idle time -1 in Redis, and was delivered in 1970 in a
/// copy. No other entry is idle for this long, which is over 30 years.
const IDLE_MS_MAX: i64 = 1 << 40;

#[derive(PartialEq)]
pub(super) struct Stream {
    entries: BTreeMap<Id, Vec<Bytes>>,
    last_id: Id,
    /// The number of added entries and the highest deleted ID.
    counters: Uncompared<Option<(u64, Id)>>,
    groups: BTreeMap<Bytes, Group>,
}

#[derive(PartialEq)]
struct Group {
    last_id: Id,
    entries_read: Uncompared<Option<u64>>,
    consumers: BTreeSet<Bytes>,
    /// The consumer, the idle time in milliseconds and the number of deliveries.
    pending: BTreeMap<Id, (Bytes, Uncompared<i64>, u64)>,
}

/// A figure that changes with time, or that some versions of Redis lack.
struct Uncompared<T>(T);

impl<T> PartialEq for Uncompared<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u128);

impl Id {
    fn text(self) -> String {
        format!("{}-{}", self.0 >> u64::BITS, self.0 as u64)
    }
}

impl FromRedisValue for Id {
    fn from_redis_value(value: Value) -> Result<Self, ParsingError> {
        let (text, half) =
            (String::from_redis_value(value)?, |it: &str| it.parse::<u64>().ok().map(u128::from));
        let id =
            text.split_once('-').and_then(|(ms, seq)| Some(half(ms)? << u64::BITS | half(seq)?));
        id.map(Self).ok_or_else(|| "invalid stream ID".into())
    }
}

type Fields = HashMap<String, Value>;

impl Stream {
    /// Reads streams in four round trips, and one more for each further page.
    pub(super) fn read_all(server: &mut Server, keys: &[&[u8]]) -> RedisResult<Vec<Self>> {
        let range = |key: &[u8], start: Id, len: usize| {
            cmd("XRANGE").arg((key, start.text(), "+", "COUNT", len)).take()
        };
        let first_pages = server.try_all(keys.iter().map(|key| range(key, Id(0), PAGE_LEN)))?;
        let mut queries = pipe();
        for key in keys {
            queries.cmd("XINFO").arg(("STREAM", key, "FULL", "COUNT", 1));
            queries.cmd("XINFO").arg(("GROUPS", key));
        }
        let (infos, mut streams) = (server.pipeline::<Value>(&queries)?, Vec::new());
        for ((key, first), infos) in keys.iter().zip(first_pages).zip(infos.as_chunks::<2>().0) {
            let entries = by_id(server, first, |start, len| range(key, start, len), |entry| entry)?;
            let info = from_redis_value(infos[0].clone())?;
            streams.push(Self::new(entries, info, from_redis_value(infos[1].clone())?)?);
        }
        read_consumers(server, keys, &mut streams)?;
        Ok(streams)
    }

    /// Builds a stream whose groups have no consumers yet.
    fn new(
        entries: BTreeMap<Id, Vec<Bytes>>,
        mut info: Fields,
        groups: Vec<Fields>,
    ) -> RedisResult<Self> {
        let counters = Option::zip(
            field(&mut info, "entries-added")?,
            field(&mut info, "max-deleted-entry-id")?,
        );
        let group = |mut info: Fields| {
            let group = Group {
                last_id: field(&mut info, "last-delivered-id")?,
                entries_read: Uncompared(field(&mut info, "entries-read")?),
                consumers: BTreeSet::new(),
                pending: BTreeMap::new(),
            };
            Ok((field(&mut info, "name")?, group))
        };
        Ok(Self {
            entries,
            last_id: field(&mut info, "last-generated-id")?,
            counters: Uncompared(counters),
            groups: groups.into_iter().map(group).collect::<RedisResult<_>>()?,
        })
    }

    pub(super) fn commands(&self, key: &[u8], has_counters: bool) -> Vec<Cmd> {
        // Only an entry that exists can become pending, so deleted ones return for a moment.
        let pending = self.groups.values().flat_map(|group| group.pending.keys());
        let ids = BTreeSet::from_iter(self.entries.keys().chain(pending));
        let (placeholder, mut commands) = (vec![Bytes::new(); 2], Vec::new());
        let mut add = |command: &mut Cmd| commands.push(command.take());
        add(cmd("XGROUP").arg(("CREATE", key, "-", 0, "MKSTREAM")));
        add(cmd("XGROUP").arg(("DESTROY", key, "-")));
        for id in &ids {
            add(cmd("XADD").arg((key, id.text(), self.entries.get(id).unwrap_or(&placeholder))));
        }
        for (name, group) in &self.groups {
            add(cmd("XGROUP").arg(("CREATE", key, name, group.last_id.text())));
            for consumer in &group.consumers {
                add(cmd("XGROUP").arg(("CREATECONSUMER", key, name, consumer)));
            }
            for (id, (consumer, idle, count)) in &group.pending {
                let time =
                    if (0..IDLE_MS_MAX).contains(&idle.0) { ("IDLE", idle.0) } else { ("TIME", 0) };
                let options = (time, "RETRYCOUNT", count, "FORCE", "JUSTID");
                add(cmd("XCLAIM").arg((key, name, consumer, 0, id.text(), options)));
            }
        }
        // Unlike deleting, trimming leaves the lag of the groups known.
        let is_deleted = |id: &&&Id| !self.entries.contains_key(id);
        let untrimmed = ids.iter().skip_while(is_deleted);
        add(cmd("XTRIM").arg((key, "MAXLEN", untrimmed.clone().count())));
        untrimmed.filter(is_deleted).for_each(|id| add(cmd("XDEL").arg((key, id.text()))));
        let counters = self.counters.0.filter(|_| has_counters);
        let counters =
            counters.map(|(added, id)| ("ENTRIESADDED", added, "MAXDELETEDID", id.text()));
        add(cmd("XSETID").arg((key, self.last_id.text(), counters)));
        // This comes last, because the target lowers the count to the entries added so far.
        for (name, group) in self.groups.iter().filter(|_| has_counters) {
            let passed = || ids.iter().take_while(|id| ***id <= group.last_id).count() as u64;
            let read =
                if self.counters.0.is_some() { group.entries_read.0 } else { Some(passed()) };
            if let Some(read) = read {
                add(cmd("XGROUP").arg((
                    "SETID",
                    key,
                    name,
                    group.last_id.text(),
                    "ENTRIESREAD",
                    read,
                )));
            }
        }
        commands
    }
}

/// Fills in the consumers and the pending entries of every group.
fn read_consumers(server: &mut Server, keys: &[&[u8]], streams: &mut [Stream]) -> RedisResult<()> {
    let pending = |key: &[u8], name: &[u8], start: Id, len: usize| {
        cmd("XPENDING").arg((key, name, start.text(), "+", len)).take()
    };
    let (mut groups, mut queries) = (Vec::new(), pipe());
    for (&key, stream) in keys.iter().zip(streams) {
        for (name, group) in &mut stream.groups {
            queries.cmd("XINFO").arg(("CONSUMERS", key, name));
            groups.push((key, name, group));
        }
    }
    let first_pages =
        server.try_all(groups.iter().map(|(key, name, _)| pending(key, name, Id(0), PAGE_LEN)))?;
    let replies = server.pipeline::<Vec<Fields>>(&queries)?.into_iter().zip(first_pages);
    for ((key, name, group), (mut consumers, first)) in groups.into_iter().zip(replies) {
        let query = |start, len| pending(key, name, start, len);
        group.pending = by_id(server, first, query, |(id, consumer, idle, count)| {
            (id, (consumer, Uncompared(idle), count))
        })?;
        group.consumers =
            consumers.iter_mut().map(|it| field(it, "name")).collect::<RedisResult<_>>()?;
        // Released entries have no consumer, and in a copy they get the one with the empty name.
        if group.pending.values().any(|(consumer, ..)| consumer.is_empty()) {
            group.consumers.insert(Bytes::new());
        }
    }
    Ok(())
}

fn field<T: FromRedisValue>(fields: &mut Fields, name: &str) -> RedisResult<T> {
    Ok(from_redis_value(fields.remove(name).unwrap_or(Value::Nil))?)
}

/// Reads all pages of a list that is ordered by ID.
fn by_id<Row: FromRedisValue, T>(
    server: &mut Server,
    mut first: Option<Value>,
    query: impl Fn(Id, usize) -> Cmd,
    split: fn(Row) -> (Id, T),
) -> RedisResult<BTreeMap<Id, T>> {
    let (mut all, mut len, mut next) = (BTreeMap::new(), PAGE_LEN, Some(0));
    while let Some(start) = next.take() {
        let rows: Vec<Value> = server.page(first.take(), &mut len, |len| query(Id(start), len))?;
        let is_full = rows.len() == len;
        for row in rows {
            let (id, value) = split(from_redis_value(row)?);
            all.insert(id, value);
            next = id.0.checked_add(1).filter(|_| is_full);
        }
    }
    Ok(all)
}
