//! Reads and scans of a Redis store.

use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{ErrorKind, Pipeline, RedisResult, Value, from_redis_value, pipe};

use super::errors::foreign_key;
use super::{RedisStore, escape_glob};
use crate::store::{Page, StoreError, Stored};

/// A scan page ends with the value that reaches this size.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Keeps one `SCAN` from blocking the server, and bounds the keys that a cursor carries.
const SCAN_COUNT_MAX: usize = 10_000;

impl<C: ConnectionLike + Clone + Send + Sync + 'static> RedisStore<C> {
    /// Runs a pipeline. A command whose key has the wrong type yields `None`.
    pub(super) async fn query_each(&self, mut pipe: Pipeline) -> RedisResult<Vec<Option<Value>>> {
        if pipe.is_empty() {
            return Ok(Vec::new());
        }
        let replies: Vec<Value> =
            pipe.ignore_errors().query_async(&mut self.connection.clone()).await?;
        let check = |reply| match reply {
            Value::ServerError(error) if error.code() == "WRONGTYPE" => Ok(None),
            Value::ServerError(error) => Err(error.into()),
            reply => Ok(Some(reply)),
        };
        replies.into_iter().map(check).collect()
    }

    /// Returns one result per key. Another program's hash is missing, and another type an error.
    pub(super) async fn read_values(
        &self,
        keys: &[&[u8]],
    ) -> RedisResult<Vec<Result<Option<Stored>, StoreError>>> {
        let mut pipe = pipe();
        for key in keys {
            let key = self.key(key);
            pipe.cmd("HMGET").arg(&key).arg("value").arg("codec");
            pipe.cmd("HLEN").arg(&key).cmd("PTTL").arg(key);
        }
        let mut replies = self.with_role_check(self.query_each(pipe)).await?.into_iter();
        let mut values = Vec::with_capacity(keys.len());
        for key in keys {
            let [Some(fields), Some(count), Some(ttl)] = [(); 3].map(|()| replies.next().flatten())
            else {
                values.push(Err(foreign_key(&self.key(key))));
                continue;
            };
            let (bytes, codec): (Option<Vec<u8>>, Option<Vec<u8>>) = from_redis_value(fields)?;
            let (count, ttl): (u64, i64) = (from_redis_value(count)?, from_redis_value(ttl)?);
            // `PTTL` is -2 if the key has just been removed, and -1 if it never expires.
            let fields = bytes.zip(codec).filter(|_| count == 2 && ttl != -2);
            values.push(Ok(fields.map(|(bytes, codec)| Stored {
                bytes,
                codec: String::from_utf8_lossy(&codec).into_owned(),
                ttl: u64::try_from(ttl).ok().map(Duration::from_millis),
            })));
        }
        Ok(values)
    }

    /// Reads one page. `SCAN` cannot resume in the middle of a reply, so the keys that do not fit
    /// travel in the page's cursor.
    pub(super) async fn read_page(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> RedisResult<Page> {
        let invalid = (ErrorKind::Client, "the scan cursor does not come from this store");
        let (mut cursor, mut keys) = from.map_or(Some((0, Vec::new())), decode).ok_or(invalid)?;
        if keys.is_empty() {
            let pattern = [&escape_glob(&self.key(prefix))[..], b"*"].concat();
            let mut scan = pipe();
            // `SCAN` has no key. This makes a cluster client send it to the store's node.
            scan.cmd("PTTL").arg(&self.prefix).ignore();
            scan.cmd("SCAN").arg(cursor).arg("MATCH").arg(pattern);
            scan.arg("COUNT").arg(limit.clamp(1, SCAN_COUNT_MAX));
            ((cursor, keys),) = scan.query_async(&mut self.connection.clone()).await?;
        }
        let mut sizes = pipe();
        for key in &keys {
            sizes.cmd("HSTRLEN").arg(key).arg("value");
        }
        let (mut count, mut bytes) = (0, 0);
        for size in self.query_each(sizes).await? {
            if bytes < PAGE_BYTES_MAX {
                count += 1;
                bytes += size.map_or(Ok(0), from_redis_value::<usize>)?;
            }
        }
        let (taken, rest) = keys.split_at(count);
        let taken: Vec<&[u8]> =
            taken.iter().filter_map(|key| key.strip_prefix(&self.prefix[..])).collect();
        let values = taken.iter().zip(self.read_values(&taken).await?);
        let entries = values.filter_map(|(key, value)| Some((key.to_vec(), value.ok()??)));
        let next = (cursor != 0 || !rest.is_empty()).then(|| encode(cursor, rest));
        Ok(Page { entries: entries.collect(), next })
    }
}

/// Encodes the server's cursor, followed by each unread key with its length.
fn encode(cursor: u64, keys: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = cursor.to_le_bytes().to_vec();
    for key in keys {
        bytes.extend((key.len() as u64).to_le_bytes());
        bytes.extend(key);
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<(u64, Vec<Vec<u8>>)> {
    let (cursor, mut rest) = bytes.split_first_chunk()?;
    let mut keys = Vec::new();
    while !rest.is_empty() {
        let (len, tail) = rest.split_first_chunk()?;
        let (key, tail) = tail.split_at_checked(usize::try_from(u64::from_le_bytes(*len)).ok()?)?;
        keys.push(key.to_vec());
        rest = tail;
    }
    Some((u64::from_le_bytes(*cursor), keys))
}
