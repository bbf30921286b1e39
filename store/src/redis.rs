//! A store in Redis or a compatible server.
//!
//! Each read is one pipeline, and each write is one transaction.

use redis::aio::ConnectionLike;
use redis::{ErrorKind, Pipeline, RedisError, ServerErrorKind, cmd, pipe};
use std::time::Duration;

use crate::store::{Change, Page, Store, StoreError, Stored};

/// A store in Redis or a compatible server.
///
/// Each value is a hash with the fields `value` and `codec`, which other programs can read. `C` is
/// a connection that is cheap to clone, such as `redis::aio::ConnectionManager`, which reconnects
/// automatically. Redis Cluster is not supported.
#[derive(Clone)]
pub struct RedisStore<C> {
    connection: C,
    prefix: Vec<u8>,
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> RedisStore<C> {
    /// Creates a store that prepends `prefix`, such as `users:`, to its Redis keys.
    ///
    /// No other keys in the database may start with this prefix.
    pub fn new(connection: C, prefix: impl AsRef<[u8]>) -> Self {
        Self { connection, prefix: prefix.as_ref().to_vec() }
    }

    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }

    async fn rows(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let mut pipe = pipe();
        for key in keys {
            let key = self.key(key);
            pipe.cmd("HMGET").arg(&key).arg("value").arg("codec").cmd("PTTL").arg(key);
        }
        type Row = (Option<Vec<u8>>, Option<String>);
        let rows: Vec<redis::Value> = self.ask(&pipe).await?;
        let row = |row: &[redis::Value]| {
            let (value, codec): Row = redis::from_redis_value(row[0].clone())?;
            let ttl: i64 = redis::from_redis_value(row[1].clone())?;
            // -2 where it has expired since, -1 where it never does.
            let ttl = u64::try_from(ttl).ok().map(Duration::from_millis).ok_or(ttl);
            let stored = value.zip(codec).filter(|_| ttl != Err(-2));
            Ok(stored.map(|(bytes, codec)| Stored { bytes, codec, ttl: ttl.ok() }))
        };
        let rows = rows.chunks_exact(2).map(row).collect::<Result<_, redis::ParsingError>>();
        rows.map_err(|error| StoreError::Permanent(error.into()))
    }

    async fn ask<T: redis::FromRedisValue>(&self, pipe: &Pipeline) -> Result<T, StoreError> {
        pipe.query_async(&mut self.connection.clone()).await.map_err(failed)
    }
}

fn failed(error: RedisError) -> StoreError {
    // An aborted transaction has done nothing, and why is in its parts: the server loads, has no room, or can only be read.
    let is_busy = matches!(
        error.kind(),
        ErrorKind::Io
            | ErrorKind::ClusterConnectionNotFound
            | ErrorKind::Server(
                ServerErrorKind::BusyLoading
                    | ServerErrorKind::ExecAbort
                    | ServerErrorKind::TryAgain
                    | ServerErrorKind::ClusterDown
                    | ServerErrorKind::MasterDown
                    | ServerErrorKind::ReadOnly
            )
    );
    let says = ["OOM", "MISCONF", "NOREPLICAS", "BUSY"];
    let is_busy = is_busy || error.code().is_some_and(|code| says.contains(&code));
    if is_busy || error.is_connection_dropped() || error.is_timeout() {
        StoreError::Transient(error.into())
    } else {
        StoreError::Permanent(error.into())
    }
}

/// A pattern that matches these bytes alone.
pub(crate) fn literal(bytes: &[u8]) -> Vec<u8> {
    let escape = |&byte: &u8| {
        let is_special = b"*?[]\\^-".contains(&byte);
        is_special.then_some(b'\\').into_iter().chain([byte])
    };
    bytes.iter().flat_map(escape).collect()
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> Store for RedisStore<C> {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        if keys.is_empty() { Ok(Vec::new()) } else { self.rows(keys).await }
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        if changes.is_empty() {
            return Ok(());
        }
        let mut pipe = pipe();
        pipe.atomic();
        for Change { key, value } in changes {
            let key = self.key(key);
            // With the time to live that it had.
            pipe.cmd("DEL").arg(&key).ignore();
            let Some(Stored { bytes, codec, ttl }) = value else { continue };
            let set = pipe.cmd("HSET").arg(&key);
            set.arg("value").arg(&bytes[..]).arg("codec").arg(codec).ignore();
            if let Some(ttl) = ttl {
                let ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).clamp(1, 1 << 50);
                pipe.cmd("PEXPIRE").arg(key).arg(ms).ignore();
            }
        }
        self.ask(&pipe).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let (cursor, pattern) = (from.unwrap_or(b"0"), self.key(prefix));
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg([&literal(&pattern)[..], b"*"].concat());
        scan.arg("COUNT").arg(limit.max(1));
        let asked = scan.query_async(&mut self.connection.clone()).await;
        let (next, keys): (Vec<u8>, Vec<Vec<u8>>) = asked.map_err(failed)?;
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[self.prefix.len()..]).collect();
        let rows = self.get_many(&keys).await?;
        let entries = keys.iter().zip(rows);
        let entries = entries.filter_map(|(key, row)| Some((key.to_vec(), row?))).collect();
        Ok(Page { entries, next: (next != b"0").then_some(next) })
    }
}

impl<C> std::fmt::Debug for RedisStore<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisStore").finish_non_exhaustive()
    }
}
