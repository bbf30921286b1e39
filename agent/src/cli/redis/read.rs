//! Reads keys. The first pages of many keys share one round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use redis::{Cmd, FromRedisValue, RedisResult, Value, cmd, from_redis_value, pipe};

use super::content::{Content, Record};
use super::server::{PAGE_LEN, Server};
use super::stream::{Bytes, Stream};

/// The keys of one batch take about this much memory, unless it has only one.
const BATCH_BYTES: usize = 8 << 20;

/// Returns the memory that each key takes, where the server tells it.
pub(super) fn sizes<'a>(
    server: &mut Server,
    keys: impl Iterator<Item = &'a [u8]>,
) -> RedisResult<Vec<Option<usize>>> {
    let replies = server.try_all(keys.map(|key| cmd("MEMORY").arg(("USAGE", key)).take()))?;
    let size = |reply| Some(from_redis_value::<Option<usize>>(reply).ok()?.unwrap_or(0));
    Ok(replies.into_iter().map(|reply| reply.and_then(size)).collect())
}

/// Splits keys into batches. A server that does not tell their sizes gets small ones.
pub(super) fn batches(server: &mut Server, keys: Vec<Bytes>) -> RedisResult<Vec<Vec<Bytes>>> {
    let sizes = sizes(server, keys.iter().map(Vec::as_slice))?;
    let (mut batches, mut room) = (Vec::<Vec<_>>::new(), 0);
    for (key, size) in keys.into_iter().zip(sizes) {
        let size = size.unwrap_or(BATCH_BYTES / 16);
        match batches.last_mut().filter(|_| size <= room) {
            Some(batch) => batch.push(key),
            None => {
                batches.push(vec![key]);
                room = BATCH_BYTES;
            }
        }
        room = room.saturating_sub(size);
    }
    Ok(batches)
}

/// Returns the record of each key that exists.
pub(super) fn records(server: &mut Server, keys: &[Bytes]) -> RedisResult<Vec<Option<Record>>> {
    let (mut queries, start) = (pipe(), Instant::now());
    keys.iter().for_each(|key| _ = queries.cmd("TYPE").arg(key).cmd("PTTL").arg(key));
    let (heads, period) = (server.pipeline::<(String, i64)>(&queries)?, start..Instant::now());
    let kinds = || keys.iter().zip(heads.iter().map(|(kind, _)| kind.as_str()));
    let first_pages =
        server.try_all(kinds().map(|(key, kind)| page_query(kind, key, 0, PAGE_LEN)))?;
    let streams = Vec::from_iter(kinds().filter(|it| it.1 == "stream").map(|it| &it.0[..]));
    let (mut streams, mut records) = (Stream::read_all(server, &streams)?.into_iter(), Vec::new());
    for ((key, (kind, ttl_ms)), first) in keys.iter().zip(heads).zip(first_pages) {
        let content = match &*kind {
            "stream" => streams.next().map(Content::Stream),
            kind => Pages { server, kind, key, first, len: PAGE_LEN }.content()?,
        };
        let ttl = u64::try_from(ttl_ms).ok().map(|ms| (Duration::from_millis(ms), period.clone()));
        records.push(content.filter(|_| ttl_ms >= -1).map(|content| Record { content, ttl }));
    }
    if server.has_field_ttls {
        mark_field_ttls(server, keys, &mut records)?;
    }
    Ok(records)
}

/// Marks the hashes that have a field with a TTL as unsupported.
fn mark_field_ttls(
    server: &mut Server,
    keys: &[Bytes],
    records: &mut [Option<Record>],
) -> RedisResult<()> {
    let (mut queries, mut owners) = (pipe(), Vec::new());
    for (index, record) in records.iter().enumerate() {
        let Some(Record { content: Content::Hash(hash), .. }) = record else { continue };
        for fields in Vec::from_iter(hash.keys()).chunks(PAGE_LEN) {
            queries.cmd("HPTTL").arg((&keys[index], "FIELDS", fields.len(), fields));
            owners.push(index);
        }
    }
    for (index, ttls) in owners.into_iter().zip(server.pipeline::<Vec<i64>>(&queries)?) {
        if let Some(record) = records[index].as_mut().filter(|_| ttls.iter().any(|&it| it >= 0)) {
            record.content = Content::Unsupported("Weft lacks TTLs of hash fields".to_owned());
        }
    }
    Ok(())
}

fn page_query(kind: &str, key: &[u8], position: u64, len: usize) -> Cmd {
    let scan = |name| cmd(name).arg(key).arg(position).arg("COUNT").arg(len).take();
    match kind {
        "string" => cmd("GET").arg(key).take(),
        "list" => cmd("LRANGE").arg(key).arg(position).arg(position + len as u64 - 1).take(),
        "set" => scan("SSCAN"),
        "hash" => scan("HSCAN"),
        "zset" => scan("ZSCAN"),
        _ => cmd("EXISTS").arg(key).take(),
    }
}

struct Pages<'a> {
    server: &'a mut Server,
    kind: &'a str,
    key: &'a [u8],
    first: Option<Value>,
    len: usize,
}

impl Pages<'_> {
    /// Returns `None` if the key is gone.
    fn content(&mut self) -> RedisResult<Option<Content>> {
        Ok(match self.kind {
            "none" => None,
            "string" => self.next::<Option<Bytes>>(0)?.map(Content::String),
            "list" => Some(self.list()?).filter(|items| !items.is_empty()).map(Content::List),
            "set" => self.scan::<Bytes>()?.map(|all| Content::Set(BTreeSet::from_iter(all))),
            "zset" => self.scan()?.map(|all| Content::SortedSet(BTreeMap::from_iter(all))),
            "hash" => self.scan()?.map(|all| Content::Hash(BTreeMap::from_iter(all))),
            other => Some(Content::Unsupported(format!("Weft lacks the type {other}"))),
        })
    }

    fn next<T: FromRedisValue>(&mut self, position: u64) -> RedisResult<T> {
        let query = |len| page_query(self.kind, self.key, position, len);
        self.server.page(self.first.take(), &mut self.len, query)
    }

    fn list(&mut self) -> RedisResult<Vec<Bytes>> {
        let mut items = Vec::new();
        loop {
            let before = items.len();
            items.extend(self.next::<Vec<Bytes>>(before as u64)?);
            if items.len() - before < self.len {
                return Ok(items);
            }
        }
    }

    fn scan<T: FromRedisValue>(&mut self) -> RedisResult<Option<Vec<T>>> {
        let (mut cursor, mut all) = (0, Vec::new());
        loop {
            let page: Vec<T>;
            (cursor, page) = self.next(cursor)?;
            all.extend(page);
            if cursor == 0 {
                return Ok((!all.is_empty()).then_some(all));
            }
        }
    }
}
