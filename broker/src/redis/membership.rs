//! Tells the members of a Redis Cluster from a node that was removed and keeps running.
//!
//! Such a node still serves Pub/Sub, but only among its own clients. It has forgotten all slots.

use std::sync::Once;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use redis::aio::MultiplexedConnection;
use redis::{FromRedisValue, InfoDict, Value, cmd};

use super::errors::classify;
use crate::{BrokerError, ServerUrl};

/// The findings of all connections to one cluster.
#[derive(Debug)]
pub(super) struct Membership {
    url: String,
    /// Whether a node has or once had slots. Guards no other data, hence `Relaxed`.
    has_seen_slots: AtomicBool,
    warning: Once,
}

impl Membership {
    pub(super) fn new(url: &ServerUrl) -> Self {
        Self { url: url.to_string(), has_seen_slots: AtomicBool::new(false), warning: Once::new() }
    }

    /// Returns whether the node knows of any slot, or `None` if the user may not ask.
    pub(super) async fn knows_slots(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<Option<bool>, BrokerError> {
        let Some(ranges) = ask::<Vec<Value>>(connection, "SLOTS").await? else { return Ok(None) };
        if !ranges.is_empty() || has_left(connection).await? {
            self.has_seen_slots.store(true, Relaxed);
        }
        Ok(Some(!ranges.is_empty()))
    }

    /// Accepts a node without slots only if no node has had any, since Pub/Sub needs none.
    pub(super) fn accept_empty_node(&self) -> Result<(), BrokerError> {
        if self.has_seen_slots.load(Relaxed) {
            return Err(BrokerError::unavailable(
                "the node was removed from its Redis Cluster; list current nodes in the URL",
            ));
        }
        Ok(())
    }

    /// Fails if a peer's node was removed, and warns once if that cannot be determined. Returns
    /// `false` if the user may not ask, since each refusal adds to the server's ACL log.
    pub(super) async fn check(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<bool, BrokerError> {
        let knows_slots = self.knows_slots(connection).await?;
        let problem = match knows_slots {
            Some(true) => return Ok(true),
            Some(false) => {
                self.accept_empty_node()?;
                "the Redis Cluster node knows no slots, and may have been removed; list current \
                 nodes in the URL"
            }
            None => {
                "Redis denies CLUSTER SLOTS, so this peer can stay on a node that is removed from \
                 the cluster; add +cluster|slots to the user's ACL rule"
            }
        };
        self.warning.call_once(|| {
            // The mesh hides the events of this thread, which a subscriber must not block.
            let broker = self.url.clone();
            let thread = std::thread::Builder::new().name("weft-tracing".into());
            drop(thread.spawn(move || tracing::warn!(%broker, "{problem}")));
        });
        Ok(knows_slots.is_some())
    }
}

/// A removed node is alone like a new one, but keeps the epoch of its cluster.
async fn has_left(connection: &mut MultiplexedConnection) -> Result<bool, BrokerError> {
    Ok(ask::<InfoDict>(connection, "INFO").await?.is_some_and(|info| {
        info.get::<u64>("cluster_known_nodes") == Some(1)
            && info.get::<u64>("cluster_current_epoch") != Some(0)
    }))
}

/// Runs a subcommand of `CLUSTER`. Returns `None` if the user may not.
async fn ask<T: FromRedisValue>(
    connection: &mut MultiplexedConnection,
    subcommand: &str,
) -> Result<Option<T>, BrokerError> {
    match cmd("CLUSTER").arg(subcommand).query_async(connection).await {
        Ok(reply) => Ok(Some(reply)),
        Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(None),
        Err(error) => Err(classify(error)),
    }
}
