//! The PostgreSQL servers, and the table of one trial.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, PgPool, PgTransaction};
use tokio::sync::{RwLock, RwLockWriteGuard};
use weft_test_support::postgres::{Postgres, program};

use crate::wait;

const STANDBY_DELAY: Duration = Duration::from_millis(300);

/// The settings of both servers.
const SETTINGS: [&str; 5] = [
    "wal_level = logical",
    // Each update has a connection of its own.
    "max_connections = 300",
    // Each follower takes a slot and a sender, and one that has stopped may still hold them.
    "max_replication_slots = 20",
    "max_wal_senders = 20",
    // After a pause of 30 s, the replay would otherwise cancel the loads that conflict with it.
    "max_standby_streaming_delay = -1",
];

/// The size of the pool for loads, in a trial with its own database.
const OWN_POOL_CONNECTIONS: u32 = 3;

/// The error of an update that was never sent, and so has changed nothing.
const REFUSED: &str = "refused";

/// A primary and its delayed standby.
pub(crate) struct Servers {
    pub(crate) shared: Database,
    standby: Postgres,
    primary: Postgres,
}

#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) primary: PgPool,
    /// Connects to the shared database on the standby.
    standby: PgPool,
    /// Connects to the primary's server even while this database refuses connections.
    server: PgPool,
    pub(crate) primary_url: String,
    pub(crate) standby_url: String,
}

impl Servers {
    pub(crate) fn start() -> Result<Self> {
        let mut primary = Postgres::primary();
        let mut alter = program("psql");
        alter
            .args(SETTINGS.map(|it| format!("--command=ALTER SYSTEM SET {it}")))
            .arg(primary.url());
        let output = alter.arg("--no-psqlrc").output()?;
        ensure!(output.status.success(), "psql: {}", String::from_utf8_lossy(&output.stderr));
        primary.restart();
        let standby = primary.standby(STANDBY_DELAY);
        let pool = PgPool::connect_lazy(&primary.url())?;
        let shared = Database {
            primary: pool.clone(),
            standby: PgPool::connect_lazy(&standby.url())?,
            server: pool,
            primary_url: primary.url(),
            standby_url: standby.url(),
        };
        Ok(Self { shared, standby, primary })
    }

    /// Creates a database whose faults affect no other trial. Give its table the same name.
    pub(crate) async fn create_database(&self, name: &str) -> Result<Database> {
        execute(&self.shared.server, format!("CREATE DATABASE {name}")).await?;
        let [primary_url, standby_url] = [&self.primary, &self.standby]
            .map(|server| format!("postgres://weft@{}/{name}?sslmode=disable", server.addr()));
        // Loads wait for a connection until a stall ends.
        let options = PgPoolOptions::new().acquire_timeout(wait::TIMEOUT);
        let primary = options.max_connections(OWN_POOL_CONNECTIONS).connect_lazy(&primary_url)?;
        Ok(Database {
            standby: self.shared.standby.clone(),
            primary,
            server: self.shared.server.clone(),
            primary_url,
            standby_url,
        })
    }
}

impl Database {
    /// Creates a table with `changed` rows for the writer, and as many to show needless reloads.
    pub(crate) async fn create_table(&self, name: &str, changed: i32) -> Result<Table> {
        let rows = format!("SELECT generate_series(0, {}) AS id, 0 AS version", 2 * changed - 1);
        execute(&self.primary, format!("CREATE TABLE {name} AS {rows}")).await?;
        Ok(Table {
            name: name.to_owned(),
            changed,
            primary: self.primary.clone(),
            standby: self.standby.clone(),
            server: self.server.clone(),
            reads_standby: Arc::default(),
            queries: Arc::default(),
            results: Arc::default(),
            gate: Arc::default(),
        })
    }
}

/// Rows with a version each, which is the cached value and starts at 0.
#[derive(Clone)]
pub(crate) struct Table {
    pub(crate) name: String,
    changed: i32,
    pub(crate) primary: PgPool,
    standby: PgPool,
    server: PgPool,
    reads_standby: Arc<AtomicBool>,
    queries: Arc<AtomicUsize>,
    /// The loads that have reached `gate` since it last closed.
    results: Arc<AtomicUsize>,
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

    /// Reads a row after a cache miss, and counts the query even if it fails or is abandoned.
    pub(crate) async fn load(&self, row: i32) -> sqlx::Result<i32> {
        let sql = format!("SELECT version FROM {} WHERE id = {row}", self.name);
        self.queries.fetch_add(1, SeqCst);
        let version = integer(self.source(), sql).await?;
        self.results.fetch_add(1, SeqCst);
        drop(self.gate.read().await);
        Ok(version)
    }

    /// Changes a row in autocommit mode, and returns its new version.
    pub(crate) async fn update(&self, row: i32) -> Result<i32> {
        let options = self.primary.connect_options();
        let mut connection = PgConnection::connect_with(&options).await.context(REFUSED)?;
        let name = &self.name;
        let sql =
            format!("UPDATE {name} SET version = version + 1 WHERE id = {row} RETURNING version");
        let version = sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(&mut connection).await?;
        connection.close().await?;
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
        self.results.store(0, SeqCst);
        self.gate.write().await
    }

    /// Blocks updates until the transaction ends.
    pub(crate) async fn lock_rows(&self) -> Result<PgTransaction<'static>> {
        self.begin_with(format!("SELECT FROM {} FOR UPDATE", self.name)).await
    }

    /// Blocks loads too, until the transaction ends.
    pub(crate) async fn lock(&self) -> Result<PgTransaction<'static>> {
        self.begin_with(format!("LOCK TABLE {}", self.name)).await
    }

    /// Closes the connections to the table's own database, and has PostgreSQL refuse new ones.
    pub(crate) async fn refuse_connections(&self) -> Result<()> {
        self.allow_connections(false).await?;
        let sessions = format!("pg_stat_activity WHERE datname = '{}'", self.name);
        let sql = format!("SELECT count(pg_terminate_backend(pid))::int FROM {sessions}");
        wait::until("the sessions have ended", async || {
            Ok(integer(&self.server, sql.clone()).await? == 0)
        })
        .await
    }

    pub(crate) async fn accept_connections(&self) -> Result<()> {
        self.allow_connections(true).await
    }

    /// Directs loads to the standby, once it has the table.
    pub(crate) async fn read_from_standby(&self) -> Result<()> {
        self.reads_standby.store(true, SeqCst);
        wait_for_count(&self.standby, &format!("pg_tables WHERE tablename = '{}'", self.name), 1)
            .await
    }

    pub(crate) async fn pause_standby(&self) -> Result<()> {
        execute(&self.standby, "SELECT pg_wal_replay_pause()".into()).await
    }

    pub(crate) async fn resume_standby(&self) -> Result<()> {
        execute(&self.standby, "SELECT pg_wal_replay_resume()".into()).await
    }

    pub(crate) async fn wait_for_held_loads(&self, count: usize) -> Result<()> {
        wait::until("the loads have read", async || Ok(self.results.load(SeqCst) >= count)).await
    }

    pub(crate) async fn wait_for_blocked_updates(&self) -> Result<()> {
        wait_for_count(&self.primary, "pg_locks WHERE NOT granted", self.changed).await
    }

    /// Waits until loads see every update.
    pub(crate) async fn wait_for_commits(&self) -> Result<()> {
        wait_for_count(self.source(), &format!("{} WHERE version > 0", self.name), self.changed)
            .await
    }

    /// Returns the server that loads read.
    fn source(&self) -> &PgPool {
        if self.reads_standby.load(SeqCst) { &self.standby } else { &self.primary }
    }

    async fn begin_with(&self, sql: String) -> Result<PgTransaction<'static>> {
        let mut transaction = self.primary.begin().await?;
        sqlx::query(AssertSqlSafe(sql)).execute(&mut *transaction).await?;
        Ok(transaction)
    }

    async fn allow_connections(&self, allow: bool) -> Result<()> {
        let sql = format!("ALTER DATABASE {} ALLOW_CONNECTIONS {allow}", self.name);
        execute(&self.server, sql).await
    }
}

/// Returns whether [`Table::update`] could not connect, also if the error has crossed a channel.
pub(crate) fn is_refused(error: &anyhow::Error) -> bool {
    error.to_string() == REFUSED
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
