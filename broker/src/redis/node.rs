//! Finds a server of a deployment, connects to it and checks its role.
//!
//! This queries Sentinels itself, because the client's Sentinel support tries them in turn, so one
//! that hangs would use up the time limit of every connection.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisConnectionInfo, RedisResult, Value, cmd};

use super::errors::classify;
use super::sentinel::Sentinel;
use super::target::{Address, Target, Topology};
use crate::BrokerError;

/// Time limit for connecting to one server. It is below the 5 s after which a mesh abandons a
/// connection, so that the error reported is the more specific one from here.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const ROLE_INTERVAL: Duration = Duration::from_secs(1);

/// A server and one connection to it. Commands on the connection have no time limit.
pub(super) struct Node {
    pub(super) address: Address,
    /// Opens further connections to the server.
    pub(super) client: Client,
    pub(super) connection: MultiplexedConnection,
    /// The Sentinel that named this server.
    pub(super) sentinel: Option<Sentinel>,
}

/// The reply to `HELLO`, which needs no permission. It is empty for a server without that command.
#[derive(Default)]
struct Hello(HashMap<String, Value>);

impl Hello {
    async fn query(connection: &mut MultiplexedConnection) -> RedisResult<Self> {
        match cmd("HELLO").arg(2).query_async(connection).await {
            Err(error) if error.detail().is_some_and(|text| text.contains("unknown command")) => {
                Ok(Self::default())
            }
            reply => reply.map(Self),
        }
    }

    /// Fails for a replica outside a cluster, because its messages reach no other server.
    fn check_role(&self) -> Result<(), BrokerError> {
        if self.get("role") == Some(b"replica") && self.get("mode") != Some(b"cluster") {
            return Err(BrokerError::unavailable(
                "the server is a replica; connect to its primary",
            ));
        }
        Ok(())
    }

    fn get(&self, field: &str) -> Option<&[u8]> {
        match self.0.get(field)? {
            Value::BulkString(value) => Some(value),
            _ => None,
        }
    }
}

/// Connects to the primary, or to any member of a cluster.
pub(super) async fn find(target: &Target) -> Result<Node, BrokerError> {
    let attempt = |seed| async move {
        match &target.topology {
            Topology::Standalone => Ok((open(target, seed).await?, true)),
            Topology::Cluster => {
                let node = open(target, seed).await?;
                let mut connection = node.connection.clone();
                connection.set_response_timeout(CONNECT_TIMEOUT);
                Ok((node, target.membership.knows_slots(&mut connection).await? != Some(false)))
            }
            Topology::Sentinel { primary } => {
                let sentinel = ask_sentinel(target, seed, primary).await?;
                let mut node = open(target, sentinel.primary.clone()).await?;
                node.sentinel = Some(sentinel);
                Ok((node, true))
            }
        }
    };
    let mut attempts: FuturesUnordered<_> = target.seeds().into_iter().map(attempt).collect();
    let (mut errors, mut empty_node) = (Vec::new(), None);
    while let Some(result) = attempts.next().await {
        match result {
            Ok((node, true)) => return Ok(node),
            Ok((node, false)) => empty_node = Some(node),
            Err(error) => errors.push(error),
        }
    }
    if let Some(node) = empty_node {
        match target.membership.accept_empty_node() {
            Ok(()) => return Ok(node),
            Err(error) => errors.insert(0, error),
        }
    }
    // A wrong password explains more than a seed that is down.
    Err(errors.into_iter().min_by_key(BrokerError::is_transient).expect("a URL has a host"))
}

/// Returns a client for the current primary, for code that opens its own connections.
#[cfg(feature = "presets")]
pub(crate) async fn find_primary(url: crate::ServerUrl) -> Result<Client, BrokerError> {
    Ok(find(&Target::new(url)?).await?.client)
}

/// Connects to a server that holds data, and checks that it fits the URL's scheme.
pub(super) async fn open(target: &Target, address: Address) -> Result<Node, BrokerError> {
    let greeted = greet(target, address, target.login()?).await?;
    let (node, hello) = greeted.map_err(classify)?;
    let is_cluster = target.topology == Topology::Cluster;
    let problem = match hello.get("mode") {
        Some(b"sentinel") => "the server is a Sentinel; use redis+sentinel://HOST/NAME",
        Some(b"cluster") if !is_cluster => "the server is in a Redis Cluster; use redis+cluster://",
        Some(b"standalone") if is_cluster => "the server is not in a cluster; remove +cluster",
        _ => return hello.check_role().map(|()| node),
    };
    Err(BrokerError::misconfigured(problem))
}

/// Fails when the server becomes a replica or leaves its cluster. Neither closes connections.
pub(super) async fn watch_role(
    target: &Target,
    mut connection: MultiplexedConnection,
) -> Result<(), BrokerError> {
    let mut checks_membership = target.topology == Topology::Cluster;
    loop {
        tokio::time::sleep(ROLE_INTERVAL).await;
        Hello::query(&mut connection).await.map_err(classify)?.check_role()?;
        if checks_membership {
            checks_membership = target.membership.check(&mut connection).await?;
        }
    }
}

async fn ask_sentinel(target: &Target, seed: Address, name: &str) -> Result<Sentinel, BrokerError> {
    // A Sentinel often has no password although its primary does, and then refuses `AUTH`.
    let greeted = match greet(target, seed.clone(), RedisConnectionInfo::default()).await? {
        Ok(greeted) => Ok(greeted),
        Err(_) => greet(target, seed, target.sentinel_login()?).await?,
    };
    let (mut sentinel, hello) = greeted.map_err(|error| match classify(error) {
        error if error.is_transient() => error,
        _ => BrokerError::misconfigured(
            "a Sentinel rejected the user name or password; correct them, or set \
             `sentinel_password_file` and `sentinel_user` if they differ from the primary's",
        ),
    })?;
    if hello.get("mode").is_some_and(|mode| mode != b"sentinel") {
        return Err(BrokerError::misconfigured(
            "the server is not a Sentinel; list the Sentinels' addresses, or remove +sentinel",
        ));
    }
    sentinel.connection.set_response_timeout(CONNECT_TIMEOUT);
    Sentinel::ask(sentinel.connection, name).await
}

/// Connects and sends `HELLO`. The inner error is the server's refusal of `login`.
async fn greet(
    target: &Target,
    address: Address,
    login: RedisConnectionInfo,
) -> Result<RedisResult<(Node, Hello)>, BrokerError> {
    let client = target.client(address.clone(), login)?;
    let greeting = async {
        let mut connection = open_connection(&client).await?;
        Hello::query(&mut connection).await.map(|hello| (connection, hello))
    };
    let (cause, is_refused) = match tokio::time::timeout(CONNECT_TIMEOUT, greeting).await {
        Ok(Ok((connection, hello))) => {
            return Ok(Ok((Node { address, client, connection, sentinel: None }, hello)));
        }
        Ok(Err(error)) if !error.is_io_error() => return Ok(Err(error)),
        Ok(Err(error)) => (error.to_string(), error.is_connection_refusal()),
        Err(_) => (format!("no reply within {CONNECT_TIMEOUT:?}"), false),
    };
    // A server that expects the other protocol just hangs or closes the connection.
    let remedy = match (is_refused, target.url.uses_tls()) {
        (true, _) => "check the address, and that the server runs",
        (false, true) => {
            "check the address, that the port uses TLS, and whether it needs a `cert_file`"
        }
        (false, false) => "check the address, and use rediss:// if the port uses TLS",
    };
    let (host, port) = address;
    Err(crate::tls::certificate_error(&cause).unwrap_or_else(|| {
        BrokerError::unavailable(format_args!(
            "cannot connect to Redis at {host} port {port}: {cause}; {remedy}"
        ))
    }))
}

/// Opens a connection without the client's time limits, which are a second or less by default.
pub(super) async fn open_connection(client: &Client) -> RedisResult<MultiplexedConnection> {
    let config =
        AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    client.get_multiplexed_async_connection_with_config(&config).await
}

impl Node {
    /// Completes an address that this cluster node reported. An empty host means its own.
    pub(super) fn resolve(&self, host: &str, port: u16) -> Address {
        let host = if host.is_empty() { &self.address.0 } else { host };
        (host.trim_matches(['[', ']']).to_owned(), port)
    }
}
