//! [`Identifier`]: recognises the servers of a sink, so that it notices a failover or a restart.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use futures_util::future::join_all;
use redis::cmd;

use super::connection::{Connection, RESPONSE_TIMEOUT, cluster_primaries, open};
use super::errors::classify;
use super::node::{self, Node};
use super::target::{Address, Target, Topology};
use crate::{BrokerError, ServerUrl};

/// Identifies the servers of a sink and its duplicates. Clones share their state.
#[derive(Clone)]
pub(crate) struct Identifier {
    /// The last known run ID of each primary of a cluster, so that an outage is not a restart.
    run_ids: Arc<Mutex<BTreeMap<Address, Option<String>>>>,
    warning: Arc<Once>,
}

impl Identifier {
    pub(crate) fn new() -> Self {
        Self { run_ids: Arc::default(), warning: Arc::new(Once::new()) }
    }

    /// Connects, and also returns the identity of the server. This asks only the new primaries of a
    /// cluster, so that one that hangs does not delay every connection.
    pub(crate) async fn connect(
        &self,
        url: &ServerUrl,
    ) -> Result<(Connection, String), BrokerError> {
        let target = Target::new(url.clone())?;
        let mut node = node::find(&target).await?;
        let identity = self.identity(&mut node, &target, false).await?;
        Ok((open(node, target).await?, identity))
    }

    /// Returns a text that changes when `url` leads to another primary, or one has restarted.
    pub(crate) async fn identify(&self, url: &ServerUrl) -> Result<String, BrokerError> {
        let target = Target::new(url.clone())?;
        self.identity(&mut node::find(&target).await?, &target, true).await
    }

    async fn identity(
        &self,
        node: &mut Node,
        target: &Target,
        asks_all: bool,
    ) -> Result<String, BrokerError> {
        if target.topology != Topology::Cluster {
            // The address still reveals a failover by Sentinel.
            let run_id = self.run_id(node, target).await?;
            return Ok(run_id.unwrap_or_else(|| format!("{:?}", node.address)));
        }
        let primaries = cluster_primaries(node).await?;
        let asked = primaries.iter().filter(|it| asks_all || !self.run_ids().contains_key(it));
        join_all(asked.map(|address| self.ask_primary(target, address))).await;
        let mut run_ids = self.run_ids();
        run_ids.retain(|address, _| primaries.contains(address));
        // A hash, because the runner stores the identity with each delivery.
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&*run_ids);
        Ok(format!("{primaries:?}\0{hash:x}"))
    }

    async fn ask_primary(&self, target: &Target, address: &Address) {
        let ask =
            async { self.run_id(&mut node::open(target, address.clone()).await?, target).await };
        let run_id = ask.await.ok().flatten();
        let mut run_ids = self.run_ids();
        let known = run_ids.entry(address.clone()).or_default();
        *known = run_id.or_else(|| known.take());
    }

    /// Returns the ID that a server draws at each start, or `None` if the user may not ask.
    async fn run_id(
        &self,
        node: &mut Node,
        target: &Target,
    ) -> Result<Option<String>, BrokerError> {
        node.connection.set_response_timeout(RESPONSE_TIMEOUT);
        let info: String = match cmd("INFO").arg("server").query_async(&mut node.connection).await {
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => {
                self.warning.call_once(|| {
                    tracing::warn!(
                        to = %target.url,
                        "Redis denies INFO, so the sink cannot repeat the deliveries that are lost \
                         in a restart or a failover behind one address; add +info to its ACL rule"
                    );
                });
                return Ok(None);
            }
            reply => reply.map_err(classify)?,
        };
        Ok(info.lines().find_map(|line| line.strip_prefix("run_id:")).map(str::to_owned))
    }

    fn run_ids(&self) -> MutexGuard<'_, BTreeMap<Address, Option<String>>> {
        self.run_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
