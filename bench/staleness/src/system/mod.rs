//! The compared systems in Rust, each used as its documentation advises.
//!
//! A trial ends before any entry would expire, so the benchmark counts the values that only a time
//! to live would correct.

mod cache_aside;
mod config;
mod mesh;
mod pub_sub;

use anyhow::{Result, bail};

use self::cache_aside::CacheAside;
pub(crate) use self::config::{ClientConfig, NAMESPACE, System, Update};
use self::mesh::Peer;
use self::pub_sub::PubSubCache;
use crate::database::Table;

/// The cache of one instance of the application.
pub(crate) enum Client {
    Weft(Peer),
    Moka(PubSubCache),
    Redis(CacheAside),
}

impl Client {
    pub(crate) async fn start(config: &ClientConfig) -> Result<Self> {
        Ok(match config.system {
            System::Rust | System::Source => Self::Weft(Peer::start(config).await?),
            System::Python | System::Node => bail!("{} has its own program", config.system.name()),
            System::Moka => Self::Moka(PubSubCache::start(config).await?),
            System::Redis => Self::Redis(CacheAside::start(config).await?),
        })
    }

    pub(crate) async fn read(&self, table: &Table, row: i32) -> Result<i32> {
        match self {
            Self::Weft(peer) => peer.read(table, row).await,
            Self::Moka(cache) => cache.read(table, row).await,
            Self::Redis(cache) => cache.read(table, row).await,
        }
    }

    pub(crate) async fn write(&self, row: i32, update: Update) -> Result<()> {
        match self {
            Self::Weft(peer) => peer.write(row, update).await,
            Self::Moka(cache) => cache.write(row, update).await,
            Self::Redis(cache) => cache.write(row, update).await,
        }
    }

    /// Returns Weft's consistency token. Redis needs none, because it orders all commands.
    pub(crate) async fn token(&self) -> Result<Option<String>> {
        match self {
            Self::Weft(peer) => peer.token().await.map(Some),
            Self::Moka(_) | Self::Redis(_) => Ok(None),
        }
    }

    /// Waits until this client is connected and has applied the invalidations that Redis has
    /// received, or that `token` covers.
    pub(crate) async fn catch_up(&self, token: Option<&str>) -> Result<()> {
        match (self, token) {
            (Self::Weft(peer), Some(token)) => peer.catch_up(token).await,
            (Self::Weft(_), None) => Ok(()),
            (Self::Moka(cache), _) => cache.catch_up().await,
            (Self::Redis(cache), _) => cache.catch_up().await,
        }
    }
}
