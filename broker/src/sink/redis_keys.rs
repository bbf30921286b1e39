//! [`RedisSink`]: deletes invalidated keys from Redis.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use futures_util::future::{join_all, try_join_all};
use redis::cluster_routing::Slot;
use redis::{RedisError, RedisResult, cmd};

use super::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
use crate::redis::{Connection, Identifier, check_url, classify};
use crate::{BrokerError, ServerUrl};

/// The number of keys that one `SCAN` examines, which blocks the server for about a millisecond.
const SCAN_COUNT: usize = 1_000;

/// A sink that deletes keys from Redis with `UNLINK`.
///
/// It takes the standalone, Cluster and Sentinel URLs of a [`RedisBroker`](crate::RedisBroker).
/// Deleting a prefix scans the whole database on every primary, once for all that are waiting.
///
/// The scan does not delay single keys, and can miss keys that move during a resharding.
///
/// A deposed primary can accept deletions that its successor never receives, so after a change of
/// primary or its restart the runner repeats the last minute's deliveries. It reports a gap if they
/// exceed 64 MiB or another process made them, except that a restart in a Cluster is noticed only
/// by the process that delivered. Without permission for `INFO`, a new server at the same address
/// goes unnoticed, and the sink logs a warning.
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
    /// A connection, and the identity of its server.
    connection: Option<(Connection, String)>,
    identifier: Identifier,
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
        Ok(Self { url, prefix: prefix.into(), connection: None, identifier: Identifier::new() })
    }
}

impl Sink for RedisSink {
    fn info(&self) -> SinkInfo {
        SinkInfo::new(&self.url, Accepts::KeysAndPrefixes).prefix(&self.prefix).batches_prefixes()
    }

    fn duplicate(&self) -> Option<DynSink> {
        let (url, prefix) = (self.url.clone(), self.prefix.clone());
        Some(DynSink::new(Self {
            url,
            prefix,
            connection: None,
            identifier: self.identifier.clone(),
        }))
    }

    async fn current_server(&mut self) -> Result<Option<String>, BrokerError> {
        self.identifier.identify(&self.url).await.map(Some)
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        // The connection is put back only if it works, so cancellation also drops it.
        let (connection, server) = match self.connection.take() {
            Some(connection) => connection,
            None => self.identifier.connect(&self.url).await?,
        };
        receipt.server(&server);
        let is_cluster = self.url.variants().any(|variant| variant == "cluster");
        let result = match batch {
            Batch::Keys(keys) => match unlink(&connection, is_cluster, keys).await {
                Err(error) if is_denied_key(&error) => {
                    unlink_each(&connection, keys, receipt).await
                }
                result => Ok(result.map_err(classify)?),
            },
            Batch::Events(_) => return Err(batch.unsupported()),
            _ => Ok(unlink_prefixes(&connection, is_cluster, batch.prefixes()).await?),
        };
        self.connection = Some((connection, server));
        result
    }
}

impl fmt::Debug for RedisSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisSink").field(&self.url).field(&self.prefix).finish()
    }
}

/// Sends one command for each slot of a cluster. The client can split a command itself, but then
/// skips the primaries to which it has no connection, and reports success.
async fn unlink(connection: &Connection, is_cluster: bool, keys: &[Vec<u8>]) -> RedisResult<()> {
    let mut commands = HashMap::new();
    for key in keys {
        let slot = is_cluster.then(|| Slot::for_key(key));
        commands.entry(slot).or_insert_with(|| cmd("UNLINK")).arg(key);
    }
    let requests = commands.into_values().map(|command| {
        let mut connection = connection.clone();
        async move { command.exec_async(&mut connection).await }
    });
    try_join_all(requests).await.map(drop)
}

/// Returns `true` if the user's ACL rule excludes one of a command's keys.
fn is_denied_key(error: &RedisError) -> bool {
    error.code() == Some("NOPERM") && error.detail().is_some_and(|text| text.contains("to access"))
}

/// Sends one command for each key, to find out which ones fail.
async fn unlink_each(
    connection: &Connection,
    keys: &[Vec<u8>],
    receipt: &mut Receipt,
) -> Result<(), BrokerError> {
    let requests = Vec::from_iter(keys.chunks(1).map(|key| unlink(connection, false, key)));
    let mut outcome = Ok(());
    for (index, result) in join_all(requests).await.into_iter().enumerate() {
        let result =
            result.map_err(classify).inspect_err(|error| receipt.fail(index, error.clone()));
        let recorded = result.map(|()| receipt.accept(index));
        outcome = outcome.and(recorded);
    }
    outcome
}

async fn unlink_prefixes(
    connection: &Connection,
    is_cluster: bool,
    prefixes: &[Vec<u8>],
) -> Result<(), BrokerError> {
    // Without the prefixes that another covers, only the nearest one before a key can match it.
    let mut prefixes = Vec::from_iter(BTreeSet::from_iter(prefixes));
    prefixes.dedup_by(|next, kept| next.starts_with(kept));
    let (Some(first), Some(last)) = (prefixes.first(), prefixes.last()) else { return Ok(()) };
    let pattern =
        pattern_for(&first[..first.iter().zip(*last).take_while(|(a, b)| a == b).count()]);
    let is_covered = |key: &Vec<u8>| {
        let before = &prefixes[..prefixes.partition_point(|prefix| *prefix <= key)];
        before.last().is_some_and(|prefix| key.starts_with(prefix))
    };
    for mut primary in connection.primaries().await? {
        let mut cursor = 0_u64;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(cursor).arg("MATCH").arg(&pattern).arg("COUNT").arg(SCAN_COUNT);
            let mut keys: Vec<Vec<u8>>;
            (cursor, keys) = scan.query_async(&mut primary).await.map_err(classify)?;
            keys.retain(is_covered);
            unlink(connection, is_cluster, &keys).await.map_err(classify)?;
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
