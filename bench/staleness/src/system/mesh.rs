//! Weft, with the calls of the README's example.

use std::time::Duration;

use anyhow::Result;
use weft::{Cache, Mesh, key};

use super::config::{ClientConfig, NAMESPACE, System, Update};
use crate::database::{NotConnected, Table};
use crate::wait::TIMEOUT;

/// Must exceed the standby's lag, and the time from an announcement to its commit.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Peer {
    mesh: Mesh,
    cache: Cache<i32>,
}

impl Peer {
    pub(super) async fn start(config: &ClientConfig) -> Result<Self> {
        let mesh = config.join().await?;
        let mut builder = mesh.cache_builder(NAMESPACE);
        if config.system == System::WeftRepeating {
            builder = builder.repeat_after(REPEAT_AFTER);
        }
        let cache = builder.build()?;
        Ok(Self { mesh, cache })
    }

    /// Waits for the clear that follows the creation of a cache with `repeat_after`.
    pub(super) async fn settle(&self) -> Result<()> {
        Ok(tokio::time::timeout(TIMEOUT, self.cache.wait_for_pending_clears()).await?)
    }

    pub(super) async fn read(&self, table: &Table, row: i32) -> Result<i32> {
        Ok(self.cache.read_through(key(row), || table.load(row)).await?)
    }

    pub(super) async fn write(&self, row: i32, update: Update) -> Result<()> {
        let write = self.cache.begin_write(key(row)).await?;
        let value = match update.await {
            Err(error) if error.is::<NotConnected>() => {
                write.cancel();
                return Err(error);
            }
            result => result?,
        };
        write.commit_value(value).await?;
        Ok(())
    }

    pub(super) async fn token(&self) -> Result<String> {
        Ok(self.mesh.token().await?.to_string())
    }

    pub(super) async fn catch_up(&self, token: &str) -> Result<()> {
        Ok(self.mesh.reached(&token.parse()?, TIMEOUT).await?)
    }
}
