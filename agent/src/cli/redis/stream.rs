//! Reads a stream with its groups, and lists the commands that rebuild it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use redis::{Cmd, FromRedisValue, ParsingError, RedisResult, Value, cmd, from_redis_value};

use super::server::Server;

pub(super) type Bytes = Vec<u8>;
/// The number of elements that one command reads, which keeps the source responsive.
pub(super) const PAGE_LEN: usize = 512;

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
    pending: BTreeMap<Id, (Bytes, Uncompared<u64>, u64)>,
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
    pub(super) fn read(server: &mut Server, key: &[u8]) -> RedisResult<Self> {
        let query = |start: Id, len| {
            cmd("XRANGE").arg(key).arg(start.text()).arg("+").arg("COUNT").arg(len).take()
        };
        let entries = by_id(server, query, |entry| entry)?;
        let mut info: Fields =
            server.query(cmd("XINFO").arg(("STREAM", key, "FULL", "COUNT", 1)))?;
        let counters = Option::zip(
            field(&mut info, "entries-added")?,
            field(&mut info, "max-deleted-entry-id")?,
        );
        let mut groups = BTreeMap::new();
        for mut info in server.query::<Vec<Fields>>(cmd("XINFO").arg(("GROUPS", key)))? {
            let name: Bytes = field(&mut info, "name")?;
            let mut consumers: Vec<Fields> =
                server.query(cmd("XINFO").arg(("CONSUMERS", key, &name)))?;
            let query =
                |start: Id, len| cmd("XPENDING").arg((key, &name, start.text(), "+", len)).take();
            let group = Group {
                last_id: field(&mut info, "last-delivered-id")?,
                entries_read: Uncompared(field(&mut info, "entries-read")?),
                consumers: consumers
                    .iter_mut()
                    .map(|it| field(it, "name"))
                    .collect::<RedisResult<_>>()?,
                pending: by_id(server, query, |(id, consumer, idle, count)| {
                    (id, (consumer, Uncompared(idle), count))
                })?,
            };
            groups.insert(name, group);
        }
        Ok(Self {
            entries,
            last_id: field(&mut info, "last-generated-id")?,
            counters: Uncompared(counters),
            groups,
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
            let read = group.entries_read.0.filter(|_| has_counters).map(|it| ("ENTRIESREAD", it));
            add(cmd("XGROUP").arg(("CREATE", key, name, group.last_id.text(), read)));
            for consumer in &group.consumers {
                add(cmd("XGROUP").arg(("CREATECONSUMER", key, name, consumer)));
            }
            for (id, (consumer, idle, count)) in &group.pending {
                let options = ("IDLE", idle.0, "RETRYCOUNT", count, "FORCE", "JUSTID");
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
        commands
    }
}

fn field<T: FromRedisValue>(fields: &mut Fields, name: &str) -> RedisResult<T> {
    Ok(from_redis_value(fields.remove(name).unwrap_or(Value::Nil))?)
}

/// Reads all pages of a list that is ordered by ID.
fn by_id<Row: FromRedisValue, T>(
    server: &mut Server,
    query: impl Fn(Id, usize) -> Cmd,
    split: fn(Row) -> (Id, T),
) -> RedisResult<BTreeMap<Id, T>> {
    let (mut all, mut len, mut next) = (BTreeMap::new(), PAGE_LEN, Some(0));
    while let Some(start) = next.take() {
        let rows: Vec<Value> = server.page(&mut len, |len| query(Id(start), len))?;
        let is_full = rows.len() == len;
        for row in rows {
            let (id, value) = split(from_redis_value(row)?);
            all.insert(id, value);
            next = id.0.checked_add(1).filter(|_| is_full);
        }
    }
    Ok(all)
}
