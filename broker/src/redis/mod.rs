//! [`RedisBroker`], and the connection code that the Redis sinks and locks share.

mod connection;
mod errors;
mod identity;
mod membership;
mod node;
mod pubsub;
#[cfg(feature = "presets")]
mod reconnecting;
mod sentinel;
mod streams;
mod target;

use weft::broker::{Broker, BrokerError, Session};

pub(crate) use self::connection::Connection;
#[cfg(feature = "locks")]
pub(crate) use self::connection::connect;
pub(crate) use self::errors::classify;
pub(crate) use self::identity::Identifier;
#[cfg(feature = "presets")]
pub(crate) use self::node::find_primary;
#[cfg(feature = "presets")]
pub(crate) use self::reconnecting::Reconnecting;
#[cfg(feature = "locks")]
pub(crate) use self::sentinel::Sentinel;
pub(crate) use self::target::check_url;
use self::target::{Target, Topology};
use crate::ServerUrl;

/// An adapter for Redis Pub/Sub or Redis Streams.
///
/// | URL | Connects to |
/// | --- | --- |
/// | `redis://HOST[:6379][/DATABASE]` | One server |
/// | `redis+cluster://HOST[:6379],...` | A Redis Cluster, through any of these nodes |
/// | `redis+sentinel://HOST[:26379],.../NAME[/DATABASE]` | The primary named by Sentinels |
///
/// The adapter uses Pub/Sub unless the scheme also has `+streams`. With Streams, a peer that
/// reconnects resumes from the last entry that it read. `rediss` instead of `redis` selects TLS.
/// These options apply in addition to those of every [`ServerUrl`]:
///
/// | Option | Meaning |
/// | --- | --- |
/// | `maxlen` | The number of messages that each stream keeps. At least 10; 1,000 by default. |
/// | `sentinel_user`, `sentinel_password_file` | The Sentinels' credentials, if they differ |
///
/// Pub/Sub uses the channels `weft.GROUP.NAME` in any database, and a Cluster forwards each message
/// to every node. Streams use the keys `weft.{GROUP}.NAME`, one for each peer and one for
/// broadcasts, which share a slot and expire 60 seconds after their last entry. A message has at
/// most 64 KiB. Give every peer the same `maxlen`, because each trims the streams that it writes
/// to. A new process starts at the end of each stream.
///
/// # Examples
///
/// ```
/// use weft_broker::RedisBroker;
///
/// let broker = RedisBroker::new("redis+streams://cache.internal?maxlen=5000".parse()?)?;
/// let builder = weft::Mesh::builder("shop").broker(broker);
/// # Ok::<(), weft_broker::BrokerError>(())
/// ```
#[derive(Clone, Debug)]
pub struct RedisBroker {
    target: Target,
    transport: Transport,
}

#[derive(Clone, Copy, Debug)]
enum Transport {
    PubSub,
    Streams { maxlen: u32 },
}

impl RedisBroker {
    /// Creates an adapter, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is not valid for Redis, or a file that it names cannot be used.
    pub fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        let transport = if url.variants().any(|variant| variant == "streams") {
            Transport::Streams { maxlen: streams::maxlen(&url)? }
        } else if url.option("maxlen").is_some() {
            return Err(BrokerError::misconfigured(
                "invalid URL: Pub/Sub keeps no messages; remove `maxlen`, or use redis+streams://",
            ));
        } else {
            Transport::PubSub
        };
        check_url(&url, &["maxlen"])?;
        Ok(Self { target: Target::new(url)?, transport })
    }
}

impl Broker for RedisBroker {
    fn address(&self) -> String {
        self.target.url.to_string()
    }

    fn is_local(&self) -> bool {
        // A local Sentinel or cluster node can refer to servers on other hosts.
        self.target.topology == Topology::Standalone && self.target.url.is_local()
    }

    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        let node = node::find(&self.target).await?;
        match self.transport {
            Transport::PubSub => pubsub::run(&self.target, node, session).await,
            Transport::Streams { maxlen } => {
                streams::run(&self.target, node, session, maxlen).await
            }
        }
    }
}
