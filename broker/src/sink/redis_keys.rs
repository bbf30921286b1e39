//! [`RedisSink`]: deletes invalidated keys from Redis.

use std::collections::HashMap;
use std::fmt;

use futures_util::future::try_join_all;
use redis::cluster_routing::Slot;
use redis::cmd;

use super::target::{Accepts, Batch, Receipt, Sink, SinkInfo};
use crate::redis::{Connection, check_url, classify, connect};
use crate::{BrokerError, ServerUrl};

/// The number of keys that one `SCAN` examines, which blocks the server for about a millisecond.
const SCAN_COUNT: usize = 1_000;

/// A sink that deletes keys from Redis with `UNLINK`.
///
/// It takes the standalone, Cluster and Sentinel URLs of a [`RedisBroker`](crate::RedisBroker).
/// Deleting a prefix scans the whole database on every primary.
///
/// # Examples
///
/// ```
/// use weft_broker::sink::RedisSink;
///
/// let sink = RedisSink::new("redis://cache.internal/2".parse()?, "products:")?;
/// # Ok::<(), weft_broker::BrokerError>(())
/// ```
pub struct RedisSink {
    url: ServerUrl,
    prefix: String,
    connection: Option<Connection>,
}

impl RedisSink {
    /// Creates a sink that puts `prefix` before every key, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is not valid for Redis, or a file that it names cannot be used.
    pub fn new(url: ServerUrl, prefix: impl Into<String>) -> Result<Self, BrokerError> {
        if url.variants().any(|variant| variant == "streams") {
            return Err(BrokerError::misconfigured(
                "invalid URL: this sink deletes keys; remove +streams, or use a `RedisStreamSink`",
            ));
        }
        if url.option("stream").is_some() {
            return Err(BrokerError::misconfigured(
                "invalid URL: without +streams, a Redis sink deletes keys; remove `stream`, or use \
                 redis+streams://",
            ));
        }
        check_url(&url, &[])?;
        Ok(Self { url, prefix: prefix.into(), connection: None })
    }
}

impl Sink for RedisSink {
    fn info(&self) -> SinkInfo {
        SinkInfo::new(&self.url, Accepts::KeysAndPrefixes).prefix(&self.prefix)
    }

    async fn deliver(&mut self, batch: &Batch, _: &mut Receipt) -> Result<(), BrokerError> {
        // The connection is put back only after a success, so cancellation also drops it.
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(&self.url).await?,
        };
        let is_cluster = self.url.variants().any(|variant| variant == "cluster");
        match batch {
            Batch::Keys(keys) => unlink(&connection, is_cluster, keys).await?,
            Batch::Prefix(prefix) => unlink_prefix(&connection, is_cluster, prefix).await?,
            Batch::Events(_) => return Err(batch.unsupported()),
        }
        self.connection = Some(connection);
        Ok(())
    }
}

impl fmt::Debug for RedisSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisSink").field(&self.url).field(&self.prefix).finish()
    }
}

/// Sends one command for each slot of a cluster. The client can split a command itself, but then
/// skips the primaries to which it has no connection, and reports success.
async fn unlink(
    connection: &Connection,
    is_cluster: bool,
    keys: &[Vec<u8>],
) -> Result<(), BrokerError> {
    let mut commands = HashMap::new();
    for key in keys {
        let slot = is_cluster.then(|| Slot::for_key(key));
        commands.entry(slot).or_insert_with(|| cmd("UNLINK")).arg(key);
    }
    let requests = commands.into_values().map(|command| {
        let mut connection = connection.clone();
        async move { command.exec_async(&mut connection).await }
    });
    try_join_all(requests).await.map(drop).map_err(classify)
}

async fn unlink_prefix(
    connection: &Connection,
    is_cluster: bool,
    prefix: &[u8],
) -> Result<(), BrokerError> {
    let pattern = pattern_for(prefix);
    for mut primary in connection.primaries().await? {
        let mut cursor = 0_u64;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(cursor).arg("MATCH").arg(&pattern).arg("COUNT").arg(SCAN_COUNT);
            let keys: Vec<Vec<u8>>;
            (cursor, keys) = scan.query_async(&mut primary).await.map_err(classify)?;
            unlink(connection, is_cluster, &keys).await?;
            if cursor == 0 {
                break;
            }
        }
    }
    Ok(())
}

/// Returns the glob pattern that matches exactly the keys that start with `prefix`.
fn pattern_for(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for &byte in prefix {
        if br"*?[]\".contains(&byte) {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    pattern.push(b'*');
    pattern
}
