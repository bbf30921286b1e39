//! Reads keys. The first pages of many keys share one round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use redis::{Cmd, FromRedisValue, RedisResult, Value, cmd, from_redis_value, pipe};

use super::content::{Content, Record};
use super::server::Server;
use super::stream::{Bytes, PAGE_LEN, Stream};

/// The keys of one batch take about this much memory, unless it has only one.
const BATCH_BYTES: usize = 8 << 20;

/// Splits keys into batches. A server that does not tell their sizes gets small ones.
pub(super) fn batches(server: &mut Server, keys: Vec<Bytes>) -> RedisResult<Vec<Vec<Bytes>>> {
    let mut queries = pipe();
    keys.iter().for_each(|key| _ = queries.cmd("MEMORY").arg("USAGE").arg(key));
    let sizes = server.pipeline::<Value>(queries.ignore_errors())?;
    let (mut batches, mut room) = (Vec::<Vec<_>>::new(), 0);
    for (key, size) in keys.into_iter().zip(sizes) {
        let size = from_redis_value(size).unwrap_or(BATCH_BYTES / 16);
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
    queries.clear();
    for (key, (kind, _)) in keys.iter().zip(&heads).filter(|_| keys.len() > 1) {
        queries.add_command(page_query(kind, key, 0, PAGE_LEN));
    }
    let mut first_pages = server.pipeline::<Value>(&queries)?.into_iter();
    let read = |(key, (kind, ttl_ms)): (&Bytes, (String, i64))| {
        let mut pages =
            Pages { server, kind: &kind, key, first: first_pages.next(), len: PAGE_LEN };
        let ttl = u64::try_from(ttl_ms).ok().map(|ms| (Duration::from_millis(ms), period.clone()));
        Ok(pages.content()?.filter(|_| ttl_ms >= -1).map(|content| Record { content, ttl }))
    };
    keys.iter().zip(heads).map(read).collect()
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
            "hash" => self.scan()?.map(|all| self.hash(all)).transpose()?,
            "stream" => Some(Content::Stream(Stream::read(self.server, self.key)?)),
            other => Some(Content::Unsupported(format!("Weft lacks the type {other}"))),
        })
    }

    fn next<T: FromRedisValue>(&mut self, position: u64) -> RedisResult<T> {
        match self.first.take() {
            Some(page) => Ok(from_redis_value(page)?),
            None => self
                .server
                .page(&mut self.len, |len| page_query(self.kind, self.key, position, len)),
        }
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

    fn hash(&mut self, fields: Vec<(Bytes, Bytes)>) -> RedisResult<Content> {
        for page in fields.chunks(PAGE_LEN) {
            let mut query = cmd("HPTTL").arg(self.key).arg("FIELDS").arg(page.len()).take();
            page.iter().for_each(|(field, _)| _ = query.arg(field));
            if self.server.has_field_ttls
                && self.server.query::<Vec<i64>>(&query)?.iter().any(|&ttl| ttl >= 0)
            {
                return Ok(Content::Unsupported("Weft lacks TTLs of hash fields".to_owned()));
            }
        }
        Ok(Content::Hash(fields.into_iter().collect()))
    }
}
