//! Finds the primaries of a Redis Cluster, and notices when they change.

use std::collections::BTreeSet;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Client, ConnectionAddr, RedisError, Value, cmd, from_redis_value_ref};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::inspect::{self, Mode};
use super::{connect, if_permitted};
use crate::follow::feed::{CONNECT_TIMEOUT, Fault};

/// The minimum time between two discoveries.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The host and port of each primary that serves slots. Empty for a server outside a cluster.
type Primaries = BTreeSet<(String, u16)>;

/// The servers that a follower subscribes to.
pub(super) struct Topology {
    /// The client that the application provided.
    seed: Client,
    primaries: Primaries,
    /// Signals that the primaries may have changed.
    refresh: Notify,
}

impl Topology {
    /// Assumes a single server if `seed` does not respond. [`check`] corrects that later.
    pub(super) async fn discover(seed: &Client) -> Self {
        let mut topology = Self::new(seed, Primaries::new());
        topology.primaries = topology.query_primaries(seed).await.unwrap_or_default();
        topology
    }

    pub(super) fn servers(&self) -> Vec<Client> {
        if self.primaries.is_empty() {
            return vec![self.seed.clone()];
        }
        self.primaries.iter().filter_map(|(host, port)| self.client(host, *port)).collect()
    }

    pub(super) fn refresh_if_cluster(&self) {
        if !self.primaries.is_empty() {
            self.refresh.notify_one();
        }
    }

    /// Waits until the primaries differ from these, and returns the new topology.
    pub(super) async fn changed(&self) -> Self {
        let mut nodes = self.servers();
        nodes.insert(0, self.seed.clone());
        loop {
            self.refresh.notified().await;
            sleep(REFRESH_INTERVAL).await;
            for node in &nodes {
                match self.query_primaries(node).await {
                    Some(found) if found == self.primaries => break,
                    Some(found) => return Self::new(&self.seed, found),
                    None => {}
                }
            }
        }
    }

    fn new(seed: &Client, primaries: Primaries) -> Self {
        Self { seed: seed.clone(), primaries, refresh: Notify::new() }
    }

    /// Returns the primaries according to `node`, unless it is unreachable or may be out of date.
    async fn query_primaries(&self, node: &Client) -> Option<Primaries> {
        let query = async {
            let mut connection = connect(node).await.ok()?;
            if inspect::mode(&mut connection).await.ok()? != Mode::Cluster {
                return Some(Primaries::new());
            }
            // A node that is cut off from the majority reports a failed state.
            let info: String =
                cmd("CLUSTER").arg("INFO").query_async(&mut connection).await.ok()?;
            let primaries = self.read_primaries(&mut connection).await.ok()?;
            info.contains("cluster_state:ok").then_some(primaries)
        };
        timeout(CONNECT_TIMEOUT, query).await.ok()?
    }

    async fn read_primaries(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<Primaries, RedisError> {
        // Each range is its first slot, its last slot, its primary and its replicas.
        let ranges: Vec<Vec<Value>> = cmd("CLUSTER").arg("SLOTS").query_async(connection).await?;
        let seed_host = match self.seed.get_connection_info().addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host.as_str(),
            _ => "localhost",
        };
        let mut primaries = Primaries::new();
        for range in &ranges {
            let node = range.get(2).and_then(Value::as_sequence);
            let Some([host, port, ..]) = node else { continue };
            // A missing host stands for the one that the client already uses.
            let host: Option<String> = from_redis_value_ref(host)?;
            let host = host.filter(|host| !host.is_empty()).unwrap_or_else(|| seed_host.into());
            primaries.insert((host, from_redis_value_ref(port)?));
        }
        Ok(primaries)
    }

    /// Returns a client with the seed's credentials and TLS settings.
    fn client(&self, host: &str, port: u16) -> Option<Client> {
        let info = self.seed.get_connection_info().clone();
        let host = host.to_owned();
        let address = match info.addr().clone() {
            ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
                ConnectionAddr::TcpTls { host, port, insecure, tls_params }
            }
            _ => ConnectionAddr::Tcp(host, port),
        };
        // Only parsing a URL can fail.
        Client::open(info.set_addr(address)).ok()
    }
}

/// For a node of a cluster, returns why some of the cluster's primaries may not be followed.
pub(super) async fn check(
    mut connection: MultiplexedConnection,
    topology: Option<&Topology>,
) -> Result<Option<String>, Fault> {
    let Some(topology) = topology else { return Ok(None) };
    let reason = match if_permitted(topology.read_primaries(&mut connection).await)? {
        Some(primaries) if !primaries.is_empty() && primaries == topology.primaries => {
            return Ok(None);
        }
        Some(_) => "the cluster is down, its primaries are changing, or CLUSTER INFO is forbidden",
        None => "cannot find the cluster's primaries: permit CLUSTER SLOTS and CLUSTER INFO",
    };
    topology.refresh.notify_one();
    Ok(Some(reason.to_owned()))
}
