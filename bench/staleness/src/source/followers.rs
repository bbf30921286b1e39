//! Two agent processes that follow one table, and a cache of that table in this process.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use sqlx::PgPool;
use tempfile::TempDir;
use weft::{Cache, Mesh};
use weft_test_support::ports;

use super::program::output_of;
use crate::database::execute;
use crate::{marker, wait};

/// Includes the cost of encryption. The mesh stays on loopback, so the key need not be secret.
const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const NAMES: [&str; 2] = ["first", "second"];

/// The running agents, which are killed on drop.
pub(super) struct Followers {
    processes: Vec<Child>,
    primary: PgPool,
    table: String,
    pub(super) mesh: Mesh,
    pub(super) cache: Cache<i32>,
    _directory: TempDir,
}

impl Followers {
    /// Installs the trigger on `table`, and starts the agents with these `[[source]]` settings.
    pub(super) async fn start(
        agent: &Path,
        primary: &PgPool,
        table: &str,
        settings: &str,
    ) -> Result<Self> {
        let (seed, directory) = (ports::reserve(), TempDir::new()?);
        let file = directory.path().join("weft.toml");
        let config = format!(
            "cluster = '{table}'
            seed = ['{seed}']
            http = 'off'
            log = 'warn'
            [[source]]
            {settings}
            [[source.table]]
            table = '{table}'
            namespace = '{table}'
            keys = ['{{id}}']"
        );
        fs::write(&file, config)?;
        let weft = |arguments: &[&str]| {
            let mut command = Command::new(agent);
            command.env_clear().env("WEFT_KEY", KEY).args(arguments).arg("-c").arg(&file);
            command
        };
        execute(primary, output_of(weft(&["source", "sql"])).await?).await?;
        let commands =
            NAMES.map(|it| weft(&["agent", "--name", it, "--bind", &ports::reserve().to_string()]));
        let mesh = Mesh::builder(table).name("reader").bind(seed).key(KEY.parse()?);
        let mesh =
            mesh.min_members(NAMES.len() + 1).remember_sources(directory.path()).start().await?;
        let cache = marker::cache(&mesh, table)?;
        let (primary, table) = (primary.clone(), table.to_owned());
        let mut followers =
            Self { processes: Vec::new(), primary, table, mesh, cache, _directory: directory };
        for mut command in commands {
            followers.processes.push(command.stdout(Stdio::null()).spawn()?);
        }
        Ok(followers)
    }

    /// Waits until both agents are members, and all earlier commits have reached the cache.
    pub(super) async fn catch_up(&self) -> Result<()> {
        wait::until("both followers run", async || Ok(self.mesh.ready().await)).await?;
        marker::catch_up(&self.primary, &self.table, &self.cache).await.map(drop)
    }

    /// Caches `rows`, and returns their keys.
    pub(super) fn warm(&self, rows: impl Iterator<Item = i32>) -> Result<Vec<String>> {
        let fill = |key| self.cache.reserve(&key).fill(0).then_some(key);
        rows.map(|row| fill(row.to_string()).context("the cache refused a row")).collect()
    }

    /// Runs `task`, and counts the flushes meanwhile, as the losses of a key that no row has.
    pub(super) async fn count_flushes<T>(
        &self,
        task: impl Future<Output = Result<T>>,
    ) -> Result<(T, usize)> {
        let (mut task, mut flushes) = (std::pin::pin!(task), 0);
        self.cache.reserve("unchanged").fill(0);
        loop {
            let result = tokio::time::timeout(wait::POLL_INTERVAL, &mut task).await;
            if self.cache.get("unchanged").is_none() {
                self.cache.reserve("unchanged").fill(0);
                flushes += 1;
            }
            if let Ok(result) = result {
                return Ok((result?, flushes));
            }
        }
    }

    /// Returns the larger of the agents' values for a field of `/proc/PID/status`.
    pub(super) fn memory_mib(&self, field: &str) -> Result<f64> {
        self.processes.iter().try_fold(0.0, |max: f64, process| {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
            Ok(max.max(kib.context("an agent has exited")?.trim().parse::<f64>()? / 1024.0))
        })
    }
}

impl Drop for Followers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.kill().ok();
            process.wait().ok();
        }
    }
}
