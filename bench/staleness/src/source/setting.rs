//! A PostgreSQL server for each compared mode. Only log mode changes a setting, `wal_level`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use sqlx::PgPool;
use weft_test_support::postgres::{prepare_primary, quit};
use weft_test_support::servers::Server;

use super::followers::Followers;
use super::program::{output_of, share};
use crate::database::execute;

/// The name of each setting, and its source's `mode`. The tables rely on this order.
pub(super) const MODES: [(&str, Option<&str>); 3] =
    [("No source", None), ("Notify mode", Some("notify")), ("Log mode", Some("log"))];

pub(super) struct Setting {
    pub(super) name: &'static str,
    mode: Option<&'static str>,
    pub(super) url: String,
    pub(super) pool: PgPool,
    pub(super) followers: Option<Followers>,
    server: Server,
}

impl Setting {
    pub(super) async fn start(name: &'static str, mode: Option<&'static str>) -> Result<Self> {
        let mut server = Server::new(|directory, port| {
            let mut command = prepare_primary(directory, port);
            command.args((mode == Some("log")).then_some("--wal_level=logical"));
            command.env("LD_PRELOAD", directory.join("slow_sync.so"));
            command
        });
        let mut compile = Command::new("cc");
        fs::write(server.directory().join("slow_sync.c"), include_str!("slow_sync.c"))?;
        compile.args(["-shared", "-fPIC", "-o", "slow_sync.so", "slow_sync.c"]);
        compile.current_dir(server.directory());
        output_of(compile).await?;
        share(&server.directory().join("slow_sync.so"))?;
        server.restart();
        let url = format!("postgres://weft@{}/postgres?sslmode=disable", server.addr());
        Ok(Self { name, mode, pool: PgPool::connect(&url).await?, url, followers: None, server })
    }

    pub(super) fn directory(&self) -> &Path {
        self.server.directory()
    }

    /// Sets whether a commit takes at least 1 ms.
    pub(super) fn set_slow(&self, is_slow: bool) -> Result<()> {
        let flag = self.directory().join("slow");
        if is_slow != flag.exists() {
            if is_slow { fs::write(flag, "") } else { fs::remove_file(flag) }?;
        }
        Ok(())
    }

    /// Creates a table without an index, whose IDs start at 0.
    pub(super) async fn create_heap(&self, name: &str, rows: i32) -> Result<()> {
        let rows = format!("SELECT generate_series(0, {rows} - 1) AS id, 0 AS version");
        execute(&self.pool, format!("CREATE TABLE {name} AS {rows}")).await?;
        execute(&self.pool, format!("VACUUM ANALYZE {name}")).await?;
        execute(&self.pool, "CHECKPOINT".into()).await
    }

    /// Replaces the followers with those of `table`, if this setting has a source.
    pub(super) async fn follow(&mut self, agent: &Path, table: &str) -> Result<()> {
        let Some(mode) = self.mode else { return Ok(()) };
        let settings = format!("url = '{}'\nmode = '{mode}'", self.url);
        let followers = Followers::start(agent, &self.pool, table, &settings).await?;
        self.followers.insert(followers).catch_up().await
    }
}

impl Drop for Setting {
    fn drop(&mut self) {
        self.followers = None;
        quit(&mut self.server);
    }
}
