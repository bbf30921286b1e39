//! Redis alone, as in <https://redis.io/docs/latest/develop/use-cases/cache-aside/>.
//!
//! A miss loads the row under a single-flight lock, and a write deletes the key after its commit.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use moka::sync::Cache;
use redis::aio::ConnectionManager;
use redis::{Cmd, FromRedisValue, cmd};
use tokio::sync::OnceCell;

use super::config::{ClientConfig, Update};
use crate::database::Table;
use crate::wait::{self, TIMEOUT};

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct CacheAside {
    connection: ConnectionManager,
    prefix: String,
    /// The misses in progress, which concurrent requests share.
    misses: Cache<i32, Arc<OnceCell<i32>>>,
}

impl CacheAside {
    pub(super) async fn start(config: &ClientConfig) -> Result<Self> {
        Ok(Self {
            connection: config.connect().await?,
            prefix: config.name.clone(),
            misses: Cache::builder().build(),
        })
    }

    pub(super) async fn read(&self, table: &Table, row: i32) -> Result<i32> {
        let key = self.key(row);
        let lock = format!("{key}:lock");
        if let Some(value) = self.run(cmd("GET").arg(&key)).await? {
            return Ok(value);
        }
        // One request per instance polls for the lock, so a stall does not overload Redis.
        let miss = async {
            // The lock outlasts any load here, so releasing it needs no check of its owner.
            let acquire = cmd("SET").arg((&lock, 1, "NX", "EX", TIMEOUT.as_secs())).clone();
            while !self.run::<bool>(&acquire).await? {
                tokio::time::sleep(LOCK_POLL_INTERVAL).await;
            }
            let result = self.fill(table, row).await;
            self.run::<()>(cmd("DEL").arg(&lock)).await?;
            result
        };
        let shared = self.misses.get_with(row, Arc::default);
        let result = shared.get_or_try_init(|| miss).await.copied();
        self.misses.invalidate(&row);
        result
    }

    pub(super) async fn write(&self, row: i32, update: Update) -> Result<()> {
        update.await?;
        self.run(cmd("DEL").arg(self.key(row))).await
    }

    pub(super) async fn catch_up(&self) -> Result<()> {
        wait::until("Redis responds", async || Ok(self.run::<()>(&cmd("PING")).await.is_ok())).await
    }

    /// Loads and caches a row, unless the lock's previous holder has.
    async fn fill(&self, table: &Table, row: i32) -> Result<i32> {
        let key = self.key(row);
        if let Some(value) = self.run(cmd("GET").arg(&key)).await? {
            return Ok(value);
        }
        let value = table.load(row).await?;
        self.run::<()>(cmd("SET").arg(&key).arg(value)).await?;
        Ok(value)
    }

    fn key(&self, row: i32) -> String {
        format!("{}:{row}", self.prefix)
    }

    async fn run<T: FromRedisValue>(&self, command: &Cmd) -> Result<T> {
        Ok(command.query_async(&mut self.connection.clone()).await?)
    }
}
