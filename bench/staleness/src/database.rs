//! The PostgreSQL servers, and the table of one trial.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::Result;
use sqlx::{AssertSqlSafe, PgPool, PgTransaction};
use tokio::sync::{RwLock, RwLockWriteGuard};
use weft_test_support::postgres::Postgres;

use crate::wait;

const STANDBY_DELAY: Duration = Duration::from_millis(300);

/// A primary and its delayed standby.
pub(crate) struct Database {
    pub(crate) primary: PgPool,
    standby: PgPool,
    pub(crate) primary_url: String,
    _servers: [Postgres; 2],
}

impl Database {
    pub(crate) fn start() -> Result<Self> {
        let primary = Postgres::primary();
        let standby = primary.standby(STANDBY_DELAY);
        Ok(Self {
            primary: PgPool::connect_lazy(&primary.url())?,
            standby: PgPool::connect_lazy(&standby.url())?,
            primary_url: primary.url(),
            _servers: [standby, primary],
        })
    }

    /// Creates a table with `changed` rows for the writer, and as many to show needless reloads.
    pub(crate) async fn create_table(&self, name: &str, changed: i32) -> Result<Table> {
        let rows = format!("SELECT generate_series(0, {}) AS id, 0 AS version", 2 * changed - 1);
        execute(&self.primary, format!("CREATE TABLE {name} AS {rows}")).await?;
        Ok(Table {
            name: name.to_owned(),
            changed,
            primary: self.primary.clone(),
            standby: self.standby.clone(),
            source: self.primary.clone(),
            queries: Arc::default(),
            gate: Arc::default(),
        })
    }
}

/// Rows with a version each, which is the cached value and starts at 0.
#[derive(Clone)]
pub(crate) struct Table {
    name: String,
    changed: i32,
    primary: PgPool,
    standby: PgPool,
    /// The server that loads read.
    source: PgPool,
    queries: Arc<AtomicUsize>,
    /// Loads pass this after their query.
    gate: Arc<RwLock<()>>,
}

impl Table {
    pub(crate) const fn rows(&self) -> Range<i32> {
        0..2 * self.changed
    }

    pub(crate) const fn changed_rows(&self) -> Range<i32> {
        0..self.changed
    }

    pub(crate) const fn unchanged_rows(&self) -> Range<i32> {
        self.changed..2 * self.changed
    }

    /// Reads a row after a cache miss, and counts the query.
    pub(crate) async fn load(&self, row: i32) -> sqlx::Result<i32> {
        let sql = format!("SELECT version FROM {} WHERE id = {row}", self.name);
        let version = integer(&self.source, sql).await?;
        self.queries.fetch_add(1, SeqCst);
        drop(self.gate.read().await);
        Ok(version)
    }

    /// Returns the number of loads since the previous call.
    pub(crate) fn take_queries(&self) -> usize {
        self.queries.swap(0, SeqCst)
    }

    /// Returns the primary's version of every row.
    pub(crate) async fn versions(&self) -> Result<Vec<i32>> {
        let sql = format!("SELECT version FROM {} ORDER BY id", self.name);
        Ok(sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(&self.primary).await?)
    }

    /// Changes the writer's rows without the writer.
    pub(crate) async fn update_directly(&self) -> Result<()> {
        let Self { name, changed, primary, .. } = self;
        execute(primary, format!("UPDATE {name} SET version = 1 WHERE id < {changed}")).await
    }

    /// Keeps loads from returning their results until the guard is dropped.
    pub(crate) async fn hold_loads(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Blocks updates until the transaction ends.
    pub(crate) async fn lock_rows(&self) -> Result<PgTransaction<'static>> {
        let mut transaction = self.primary.begin().await?;
        let sql = format!("SELECT FROM {} FOR UPDATE", self.name);
        sqlx::query(AssertSqlSafe(sql)).execute(&mut *transaction).await?;
        Ok(transaction)
    }

    /// Directs loads to the standby, once it has the table.
    pub(crate) async fn read_from_standby(&mut self) -> Result<()> {
        self.source = self.standby.clone();
        wait_for_count(&self.standby, &format!("pg_tables WHERE tablename = '{}'", self.name), 1)
            .await
    }

    pub(crate) async fn pause_standby(&self) -> Result<()> {
        execute(&self.standby, "SELECT pg_wal_replay_pause()".into()).await
    }

    pub(crate) async fn resume_standby(&self) -> Result<()> {
        execute(&self.standby, "SELECT pg_wal_replay_resume()".into()).await
    }

    pub(crate) async fn wait_for_queries(&self, count: usize) -> Result<()> {
        wait::until("the loads have read", async || Ok(self.queries.load(SeqCst) >= count)).await
    }

    pub(crate) async fn wait_for_blocked_updates(&self) -> Result<()> {
        wait_for_count(&self.primary, "pg_locks WHERE NOT granted", self.changed).await
    }

    /// Waits until loads see every update.
    pub(crate) async fn wait_for_commits(&self) -> Result<()> {
        wait_for_count(&self.source, &format!("{} WHERE version > 0", self.name), self.changed)
            .await
    }
}

/// Changes a row in autocommit mode, and returns its new version.
pub(crate) async fn update(primary: &PgPool, table: &str, row: i32) -> sqlx::Result<i32> {
    let sql =
        format!("UPDATE {table} SET version = version + 1 WHERE id = {row} RETURNING version");
    integer(primary, sql).await
}

pub(crate) async fn execute(server: &PgPool, sql: String) -> Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(server).await?;
    Ok(())
}

async fn integer(server: &PgPool, sql: String) -> sqlx::Result<i32> {
    sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(server).await
}

async fn wait_for_count(server: &PgPool, rows: &str, count: i32) -> Result<()> {
    wait::until(&format!("{rows} has {count} rows"), async || {
        Ok(integer(server, format!("SELECT count(*)::int FROM {rows}")).await? == count)
    })
    .await
}
