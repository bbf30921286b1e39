//! An agent process that follows one table, and a cache of that table in this process.

use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use weft::{Cache, Mesh};
use weft_test_support::ports;

use super::setting::{Setting, output_of};
use crate::database::execute;
use crate::marker;

/// Includes the cost of encryption. The mesh stays on loopback, so the key need not be secret.
const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// A running agent, which is killed on drop.
pub(super) struct Agent {
    process: Child,
    pub(super) mesh: Mesh,
    pub(super) cache: Cache<()>,
}

impl Agent {
    /// Installs the trigger on `table`, and waits until changes reach the cache.
    pub(super) async fn start(setting: &Setting, table: &str) -> Result<Self> {
        let (seed, bind, url) = (ports::reserve(), ports::reserve(), &setting.url);
        let config = format!(
            "cluster = '{table}'
            bind = '{bind}'
            seed = ['{seed}']
            http = 'off'
            log = 'warn'
            [[source]]
            url = '{url}'
            [[source.table]]
            table = '{table}'
            namespace = '{table}'
            keys = ['{{id}}']"
        );
        let path = setting.server.directory().join("weft.toml");
        fs::write(&path, config)?;
        let weft = |arguments: &[&str]| {
            let mut command = Command::new(&setting.agent);
            command.env_clear().env("WEFT_KEY", KEY).args(arguments).arg("-c").arg(&path);
            command
        };
        execute(&setting.pool, output_of(weft(&["source", "sql"])).await?).await?;
        let mesh = Mesh::builder(table).name("reader").bind(seed).key(KEY.parse()?).start().await?;
        let cache = mesh.cache_builder(table).build()?;
        let agent = Self { process: weft(&["agent"]).stdout(Stdio::null()).spawn()?, mesh, cache };
        marker::catch_up(&setting.pool, table, &agent.cache).await?;
        Ok(agent)
    }

    /// Caches `rows`, and returns their keys.
    pub(super) fn warm(&self, rows: impl Iterator<Item = i32>) -> Result<Vec<String>> {
        let fill = |key| self.cache.reserve(&key).fill(()).then_some(key);
        rows.map(|row| fill(row.to_string()).context("the cache refused a row")).collect()
    }

    /// Returns a field of the agent's `/proc/PID/status`.
    pub(super) fn memory_mib(&self, field: &str) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
        Ok(kib.context("the agent has exited")?.trim().parse::<f64>()? / 1024.0)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
