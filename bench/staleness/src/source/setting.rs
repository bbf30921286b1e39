//! The PostgreSQL server, with its default settings, and the agent binary that all parts share.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use sqlx::PgPool;
use weft_test_support::postgres::{prepare_primary, quit};
use weft_test_support::servers::Server;

use crate::database::execute;

pub(super) struct Setting {
    pub(super) agent: PathBuf,
    pub(super) url: String,
    pub(super) pool: PgPool,
    pub(super) server: Server,
}

impl Setting {
    pub(super) async fn start(agent: &Path) -> Result<Self> {
        let mut server = Server::new(prepare_primary);
        server.restart();
        let url = format!("postgres://weft@{}/postgres?sslmode=disable", server.addr());
        Ok(Self { agent: agent.to_owned(), pool: PgPool::connect(&url).await?, url, server })
    }

    /// Creates a table without an index, whose IDs start at 0.
    pub(super) async fn create_heap(&self, name: &str, rows: i32) -> Result<()> {
        let rows = format!("SELECT generate_series(0, {rows} - 1) AS id, 0 AS version");
        execute(&self.pool, format!("CREATE TABLE {name} AS {rows}")).await?;
        execute(&self.pool, format!("VACUUM ANALYZE {name}")).await?;
        execute(&self.pool, "CHECKPOINT".into()).await
    }

    /// Like [`create_heap`](Self::create_heap), but with a primary key.
    pub(super) async fn create_table(&self, name: &str, rows: i32) -> Result<()> {
        self.create_heap(name, rows).await?;
        execute(&self.pool, format!("ALTER TABLE {name} ADD PRIMARY KEY (id)")).await
    }
}

impl Drop for Setting {
    fn drop(&mut self) {
        quit(&mut self.server);
    }
}

/// Returns the standard output of a command that must succeed.
pub(super) async fn output_of(mut command: Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = tokio::task::spawn_blocking(move || command.output()).await?;
    let output = output.with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
