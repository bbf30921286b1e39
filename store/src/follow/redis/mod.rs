//! Change data capture with Redis keyspace notifications.
//!
//! A working subscription does not prove that Redis sends these notifications. `inspect` reads the
//! server's configuration and state, and `canary` tests the notifications if that is not permitted.
//! `cluster` finds the primaries of a Redis Cluster, each of which reports only its own keys.

mod canary;
mod cluster;
mod inspect;

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use redis::aio::{MultiplexedConnection, PubSubStream};
use redis::{AsyncConnectionConfig, Client, RedisError, cmd};
use weft::Mesh;

use self::canary::{Canary, Observer};
use self::cluster::Topology;
use self::inspect::{Info, Mode};
use super::feed::{ChangeKind, Check, Control, Fault, FaultKind, Feed, Listener, Message};
use super::{ChannelName, follow};

/// Invalidates keys on all peers when Redis reports that they have changed.
///
/// Follows the Redis keys that start with `prefix` in database number `database`, and invalidates
/// them in `namespace` with the prefix removed. The function runs until this peer leaves the mesh,
/// and reconnects after errors.
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh, client: redis::Client) {
/// tokio::spawn(async move {
///     weft_store::follow_redis(&mesh, "users", &client, 0, "users:").await;
/// });
/// # }
/// ```
///
/// Several processes can follow the same keys. One publishes, and another takes over within five
/// seconds if it stops, as with `follow_postgres`.
///
/// # Requirements
///
/// Enable keyspace notifications with `notify-keyspace-events KA` in the server's configuration
/// file. `CONFIG SET` alone does not survive a restart. Redis reports an expired key when it
/// removes the key.
///
/// The follower checks the server every second with `CONFIG GET` and `INFO`. If either command is
/// forbidden, it instead writes short-lived keys that start with `weft:probe:` and waits for their
/// notifications. That test needs write access, and cannot detect a missing `e` (eviction) flag.
///
/// `FLUSHDB`, `FLUSHALL` and `SWAPDB` send no notifications. The next check detects them and
/// invalidates the namespace, possibly also if they affected another database of the server.
///
/// # Failures
///
/// If a check fails or heartbeats stop, the follower logs a warning and
/// [soft-invalidates](weft::Invalidate::soft) the namespace every five seconds until it recovers. A
/// follower that has only lost its connection first asks whether another follower still listens. A
/// server that refuses connections gets 30 seconds to restart before the first invalidation.
///
/// The namespace is also soft-invalidated once in each of these cases:
///
/// - The follower has subscribed at its first start, or after a restart or failover of the server.
/// - The address leads to another server while the old one keeps running. Noticing that takes up
///   to about 35 seconds.
/// - The publisher falls 100,000 changes or 32 MiB of keys behind.
///
/// # Replicas, Sentinel and Cluster
///
/// `client` may name a replica, which counts as working while it is connected to its primary. It
/// must not name a Sentinel. If it names any node of a Redis Cluster, the follower subscribes to
/// every primary and tracks failovers, so all nodes need the setting above.
#[doc(alias("cdc", "keyspace_notifications"))]
pub async fn follow_redis(
    mesh: &Mesh,
    namespace: &str,
    client: &Client,
    database: u32,
    prefix: impl AsRef<[u8]>,
) {
    let keyspace = format!("__keyspace@{database}__:");
    let channels = [keyspace.as_bytes(), prefix.as_ref()].concat();
    let heartbeats = ChannelName::new(mesh, namespace, &channels);
    let mut topology = Arc::new(Topology::discover(client).await);
    let mut catch_up = false;
    loop {
        let followers = topology.servers().into_iter().map(|client| {
            let feed = KeyspaceEvents {
                client,
                database,
                keyspace: keyspace.clone(),
                channels: channels.clone(),
                heartbeats: heartbeats.clone(),
                topology: Arc::clone(&topology),
            };
            follow(feed, mesh, namespace, catch_up)
        });
        let followers = join_all(followers);
        let changed = tokio::select! {
            _ = followers => return,
            changed = topology.changed() => changed,
        };
        (topology, catch_up) = (Arc::new(changed), true);
    }
}

/// The keyspace notifications of one server.
struct KeyspaceEvents {
    client: Client,
    database: u32,
    /// The prefix of the notification channels of all keys in the database.
    keyspace: String,
    /// The prefix of the notification channels of the followed keys.
    channels: Vec<u8>,
    heartbeats: ChannelName,
    topology: Arc<Topology>,
}

impl KeyspaceEvents {
    /// Selects the followed database for the canary, and rejects one that does not exist.
    async fn select(&self, connection: &mut MultiplexedConnection) -> Result<(), Fault> {
        let database = self.database;
        if self.client.get_connection_info().redis_settings().db() == i64::from(database) {
            return Ok(());
        }
        match cmd("SELECT").arg(database).exec_async(connection).await {
            Err(error) if error.code() != Some("NOPERM") => {
                Err(Fault::connection(format_args!("database {database} is unusable: {error}")))
            }
            _ => Ok(()),
        }
    }
}

impl Feed for KeyspaceEvents {
    type Control = Sender;
    type Listener = Receiver;

    fn address(&self) -> String {
        self.client.get_connection_info().addr().to_string()
    }

    async fn connect(&self) -> Result<Sender, Fault> {
        // The previous connection may have failed because the node has left the cluster.
        self.topology.refresh_if_cluster();
        let mut connection = connect(&self.client).await?;
        let mode = inspect::mode(&mut connection).await?;
        if mode == Mode::Sentinel {
            return Err(Fault::connection("this is a Sentinel; use the address of the primary"));
        }
        self.select(&mut connection).await?;
        let info = if_permitted(Info::read(&connection).await)?;
        let flags = if_permitted(inspect::notification_flags(&mut connection).await)?.flatten();

        // `PUBLISH` reaches replicas and all nodes of a cluster, but their events differ. Each of
        // them therefore has its own election.
        let mut heartbeats = self.heartbeats.clone();
        if mode == Mode::Cluster {
            heartbeats = heartbeats.with(self.address());
        }
        if let Some(replica) = info.as_ref().filter(|info| info.is_replica()) {
            heartbeats = heartbeats.with(&replica.server);
        }
        let counts_flushes = info.as_ref().is_some_and(Info::counts_flushes);
        let needs_canary = flags.is_none() || !counts_flushes;
        Ok(Sender {
            connection,
            heartbeats: heartbeats.finish(),
            info,
            can_read_flags: flags.is_some(),
            canary: needs_canary.then(|| Canary::new(&self.keyspace, !counts_flushes)),
            cluster: (mode == Mode::Cluster).then(|| Arc::clone(&self.topology)),
        })
    }

    async fn subscribe(&self, control: &mut Sender) -> Result<Receiver, Fault> {
        let mut subscriber = self.client.get_async_pubsub().await?;
        subscriber.subscribe(&control.heartbeats).await?;
        let pattern = [&crate::redis::escape_glob(&self.channels)[..], b"*"].concat();
        subscriber.psubscribe(&pattern).await?;
        let observer = match &mut control.canary {
            Some(canary) => canary.subscribe(&mut subscriber).await?,
            None => None,
        };
        Ok(Receiver {
            messages: subscriber.into_on_message(),
            pattern,
            prefix_length: self.channels.len(),
            canaries: format!("{}{}", self.keyspace, canary::KEY_PREFIX),
            observer,
        })
    }
}

struct Sender {
    connection: MultiplexedConnection,
    heartbeats: String,
    /// The latest `INFO`, unless the command is forbidden.
    info: Option<Info>,
    can_read_flags: bool,
    canary: Option<Canary>,
    cluster: Option<Arc<Topology>>,
}

impl Control for Sender {
    fn server(&self) -> &str {
        self.info.as_ref().map_or("", |info| &info.server)
    }

    async fn send(&mut self, text: &str) -> Result<(), Fault> {
        Ok(cmd("PUBLISH").arg(&self.heartbeats).arg(text).exec_async(&mut self.connection).await?)
    }

    async fn check(&mut self) -> Result<Check, Fault> {
        let Self { connection, info, can_read_flags, canary, cluster, .. } = self;
        // The requests are concurrent, so that a check takes few round trips.
        let (info_check, flags, cluster_problem) = tokio::try_join!(
            inspect::check_info(connection.clone(), info.as_mut()),
            inspect::check_flags(connection.clone(), *can_read_flags),
            cluster::check(connection.clone(), cluster.as_deref()),
        )?;
        let unverified = info_check.unverified.or(flags).or(cluster_problem);
        let check = match canary {
            Some(canary) if unverified.is_none() => canary.check(connection).await?,
            _ => Check { unverified, ..Check::default() },
        };
        Ok(Check { was_replaced: check.was_replaced || info_check.was_replaced, ..check })
    }
}

struct Receiver {
    messages: PubSubStream,
    /// The subscription to the followed keys.
    pattern: Vec<u8>,
    /// The length of a channel's name before the cache key.
    prefix_length: usize,
    /// The prefix of the channels of every follower's canary keys.
    canaries: String,
    observer: Option<Observer>,
}

impl Listener for Receiver {
    async fn receive(&mut self) -> Result<Message, Fault> {
        while let Some(message) = self.messages.next().await {
            let payload = String::from_utf8_lossy(message.get_payload_bytes());
            if !message.from_pattern() {
                return Ok(Message::Heartbeat(payload.into_owned()));
            }
            if message.get_pattern::<Vec<u8>>()? == self.pattern {
                let mut channel: Vec<u8> = message.get_channel()?;
                if !channel.starts_with(self.canaries.as_bytes()) {
                    channel.drain(..self.prefix_length.min(channel.len()));
                    return Ok(Message::change(ChangeKind::Key, channel));
                }
            } else if let Some(observer) = &mut self.observer {
                observer.observe(&payload);
            }
        }
        Err(Fault::connection("connection lost"))
    }
}

/// Connects without the client's default timeouts, which are shorter than a follower's deadlines.
async fn connect(client: &Client) -> Result<MultiplexedConnection, RedisError> {
    let config = AsyncConnectionConfig::new().set_connection_timeout(None);
    client.get_multiplexed_async_connection_with_config(&config.set_response_timeout(None)).await
}

/// Returns `None` if the command is forbidden, renamed or not implemented.
fn if_permitted<T>(reply: Result<T, RedisError>) -> Result<Option<T>, RedisError> {
    match reply {
        Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(None),
        reply => reply.map(Some),
    }
}

impl From<RedisError> for Fault {
    fn from(error: RedisError) -> Self {
        let is_down = error.is_connection_refusal() || error.code() == Some("LOADING");
        Self::new(if is_down { FaultKind::ServerDown } else { FaultKind::Connection }, error)
    }
}
