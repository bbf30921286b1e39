//! Weft, with the calls of the README's example.

use anyhow::Result;
use weft::{Cache, Mesh, key};

use super::config::{ClientConfig, NAMESPACE, Update};
use crate::database::{Table, is_refused};
use crate::wait::TIMEOUT;

pub(crate) struct Peer {
    mesh: Mesh,
    cache: Cache<i32>,
}

impl Peer {
    pub(super) async fn start(config: &ClientConfig) -> Result<Self> {
        let mesh = config.join().await?;
        let cache = mesh.cache(NAMESPACE)?;
        Ok(Self { mesh, cache })
    }

    pub(super) async fn read(&self, table: &Table, row: i32) -> Result<i32> {
        Ok(self.cache.read_through(key(row), || table.load(row)).await?)
    }

    pub(super) async fn write(&self, row: i32, update: Update) -> Result<()> {
        let write = self.cache.begin_write(key(row)).await?;
        let value = match update.await {
            Err(error) if is_refused(&error) => {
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
