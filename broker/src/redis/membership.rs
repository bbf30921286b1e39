//! Tells the members of a Redis Cluster from a node that was removed and keeps running.
//!
//! Such a node still serves Pub/Sub, but only among its own clients. It has forgotten all slots.

use std::sync::Once;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use redis::aio::MultiplexedConnection;
use redis::{Value, cmd};

use super::errors::classify;
use crate::{BrokerError, ServerUrl};

/// The findings of all connections to one cluster.
#[derive(Debug)]
pub(super) struct Membership {
    url: String,
    /// Guards no other data, hence `Relaxed`.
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
        match cmd("CLUSTER").arg("SLOTS").query_async::<Vec<Value>>(connection).await {
            Ok(ranges) => {
                self.has_seen_slots.fetch_or(!ranges.is_empty(), Relaxed);
                Ok(Some(!ranges.is_empty()))
            }
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(None),
            Err(error) => Err(classify(error)),
        }
    }

    /// Accepts a node without slots only if no node has listed any, since Pub/Sub needs none.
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
