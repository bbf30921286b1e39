//! [`Connection`]: runs commands on a standalone server, a cluster or a Sentinel's primary.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::{Cmd, Pipeline, RedisFuture, Value, cmd};

use super::errors::classify;
use super::node::{self, CONNECT_TIMEOUT, Node};
use super::target::{Address, Target, Topology, tcp_settings};
use crate::BrokerError;

/// Time limit for a command or pipeline.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough to follow `MOVED` and then `ASK` while a slot migrates.
const CLUSTER_RETRIES: u32 = 2;

/// A connection for commands. Clones share it.
///
/// It does not reconnect or follow a failover: after an error, drop it and connect again.
///
/// On a cluster, each command goes to the owner of its key, and all keys of a pipeline must be in
/// one slot. The client retries there to follow redirections, so a command can run twice.
#[derive(Clone)]
pub(crate) struct Connection(Route);

#[derive(Clone)]
enum Route {
    Single(MultiplexedConnection),
    Cluster(ClusterConnection, Arc<Target>),
}

/// Connects within the current runtime. This ignores `+streams` and unknown options; see
/// [`check_url`](super::check_url). Also returns the Sentinel that named the server, if any.
#[cfg(any(feature = "locks", feature = "presets"))]
pub(crate) async fn connect(
    url: &crate::ServerUrl,
) -> Result<(Connection, Option<super::sentinel::Sentinel>), BrokerError> {
    let target = Target::new(url.clone())?;
    let mut node = node::find(&target).await?;
    let sentinel = node.sentinel.take();
    Ok((open(node, target).await?, sentinel))
}

pub(super) async fn cluster_primaries(seed: &mut Node) -> Result<BTreeSet<Address>, BrokerError> {
    seed.connection.set_response_timeout(RESPONSE_TIMEOUT);
    let ranges: Vec<Value> =
        cmd("CLUSTER").arg("SLOTS").query_async(&mut seed.connection).await.map_err(classify)?;
    let addresses = ranges.iter().map(|range| {
        let [host, Value::Int(port), ..] = range.as_sequence()?.get(2)?.as_sequence()? else {
            return None;
        };
        let host: Option<String> = redis::from_redis_value_ref(host).ok()?;
        Some(seed.resolve(&host.unwrap_or_default(), u16::try_from(*port).ok()?))
    });
    let addresses: Option<BTreeSet<_>> = addresses.collect();
    let addresses = addresses.filter(|addresses| !addresses.is_empty());
    addresses
        .ok_or_else(|| BrokerError::unavailable("the Redis Cluster did not list its primaries"))
}

/// The cluster client reduces its errors to text, so a cluster also starts with one node.
pub(super) async fn open(node: Node, target: Target) -> Result<Connection, BrokerError> {
    if target.topology != Topology::Cluster {
        return Ok(Connection::single(node));
    }
    let mut builder = ClusterClient::builder([node.client.get_connection_info().clone()])
        .tcp_settings(tcp_settings())
        .connection_timeout(CONNECT_TIMEOUT)
        .response_timeout(RESPONSE_TIMEOUT)
        .retries(CLUSTER_RETRIES)
        .max_connection_attempts(NonZeroUsize::MIN);
    if let Some(certificates) = target.certificates()? {
        builder = builder.certs(certificates);
    }
    let client = builder.build().map_err(classify)?;
    let connection = client.get_async_connection().await.map_err(classify)?;
    Ok(Connection(Route::Cluster(connection, Arc::new(target))))
}

impl Connection {
    fn single(Node { mut connection, .. }: Node) -> Self {
        connection.set_response_timeout(RESPONSE_TIMEOUT);
        Self(Route::Single(connection))
    }

    /// Returns a connection to each primary, for commands without a key such as `SCAN`.
    pub(crate) async fn primaries(&self) -> Result<Vec<Self>, BrokerError> {
        let Route::Cluster(_, target) = &self.0 else { return Ok(vec![self.clone()]) };
        let addresses = cluster_primaries(&mut node::find(target).await?).await?;
        let mut primaries = Vec::new();
        for address in addresses {
            primaries.push(Self::single(node::open(target, address).await?));
        }
        Ok(primaries)
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match &mut self.0 {
            Route::Single(connection) => connection.req_packed_command(command),
            Route::Cluster(connection, _) => connection.req_packed_command(command),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match &mut self.0 {
            Route::Single(connection) => connection.req_packed_commands(pipeline, offset, count),
            Route::Cluster(cluster, _) => cluster.req_packed_commands(pipeline, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match &self.0 {
            Route::Single(connection) => connection.get_db(),
            Route::Cluster(connection, _) => connection.get_db(),
        }
    }
}
