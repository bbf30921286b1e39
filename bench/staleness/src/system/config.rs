//! The types that the clients of all systems share.

use anyhow::Result;
use futures_util::future::BoxFuture;
use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use serde::{Deserialize, Serialize};
use weft::Mesh;

use crate::network::Addresses;
use crate::wait::{self, TIMEOUT};

pub(crate) const NAMESPACE: &str = "rows";

/// Changes a row in the database when it is awaited, and returns the new value.
pub(crate) type Update = BoxFuture<'static, Result<i32>>;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub(crate) enum System {
    /// Weft in Rust
    Rust,
    /// Weft in Python
    Python,
    /// Weft in Node.js, with an agent for each process
    Node,
    /// Weft in Rust, and a peer that follows the table in log mode, with `standbys`
    Source,
    /// moka with Redis Pub/Sub
    Moka,
    /// Redis alone
    Redis,
}

impl System {
    pub(crate) const fn is_in_rust(self) -> bool {
        !matches!(self, Self::Python | Self::Node)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Rust => "Weft in Rust",
            Self::Python => "Weft in Python",
            Self::Node => "Weft in Node.js",
            Self::Source => "Weft in Rust, with a source",
            Self::Moka => "moka with Redis Pub/Sub",
            Self::Redis => "Redis alone",
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ClientConfig {
    pub(crate) system: System,
    /// Names the trial's table, cluster, channel and key prefix.
    pub(crate) name: String,
    pub(crate) host: usize,
    /// The number of hosts in the trial.
    pub(crate) members: usize,
    pub(crate) addresses: Addresses,
}

impl ClientConfig {
    /// Joins the trial's mesh, and waits for all of its hosts.
    pub(crate) async fn join(&self) -> Result<Mesh> {
        let mesh = Mesh::builder(&self.name)
            .name(format!("host-{}", self.host))
            .bind(self.addresses.bind)
            .advertise(self.addresses.advertise)
            .seed(self.addresses.seed.to_string())
            .min_members(self.members)
            .start()
            .await?;
        wait::until("the mesh has formed", async || Ok(mesh.ready().await)).await?;
        Ok(mesh)
    }

    pub(super) fn redis(&self) -> Result<redis::Client> {
        Ok(redis::Client::open(format!("redis://{}", self.addresses.redis))?)
    }

    /// Returns a connection to Redis that reconnects by itself.
    pub(super) async fn connect(&self) -> Result<ConnectionManager> {
        let config = ConnectionManagerConfig::new()
            .set_connection_timeout(Some(TIMEOUT))
            .set_response_timeout(Some(TIMEOUT));
        Ok(ConnectionManager::new_with_config(self.redis()?, config).await?)
    }
}
