//! An instance of the application in a child process, whose standard input is a [`Channel`]'s
//! socket. It exits when that closes, so it does not outlive the benchmark.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32};

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;
use tokio::net::UnixStream;
use tokio::task::{JoinSet, spawn_blocking};
use weft_test_support::servers::Server;

use crate::channel::Channel;
use crate::database::Table;
use crate::network::Addresses;
use crate::system::{ClientConfig, System};
use crate::wait;

/// A running instance, which is killed on drop.
pub(crate) struct Process {
    pub(crate) channel: Channel,
    child: Child,
    queries: Arc<Queries>,
    _server: JoinSet<Result<()>>,
    /// The agent of a Node.js process's host.
    _agent: Option<Server>,
    _runtime_directory: TempDir,
}

/// Runs the queries of one instance.
struct Queries {
    table: Table,
    hangs_after_commits: AtomicBool,
    marker_loads: AtomicI32,
}

impl Process {
    pub(crate) async fn start(config: &ClientConfig, table: &Table) -> Result<Self> {
        let Addresses { bind, advertise, seed, .. } = config.addresses;
        // With this prefix, Python does not warn of the other trials' meshes.
        let directory = TempDir::with_prefix("weft-pytest-")?;
        let mut agent = None;
        let mut command;
        match config.system {
            System::Python => {
                command = Command::new(in_checkout("target/python/venv/bin/python"));
                command.arg(in_checkout("bench/python_staleness.py")).env_clear();
                command.env("WEFT_CLUSTER", &config.name);
                command.env("WEFT_BIND", bind.to_string());
                command.env("WEFT_ADVERTISE", advertise.ip().to_string());
                command.env("WEFT_SEED", seed.to_string());
                // Each process is a host of its own.
                command.env("WEFT_RUNTIME_DIR", directory.path());
            }
            System::Node => {
                let binary = in_checkout("target/debug/weft");
                let agent = agent.insert(start_agent(&binary, config).await?);
                command = Command::new("node");
                command.arg(in_checkout("node/bench/staleness.ts")).env_clear();
                command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
                command.env("WEFT_AGENT", agent.addr().to_string());
            }
            System::Rust | System::Source | System::Moka | System::Redis => {
                command = Command::new(std::env::current_exe()?);
                command.args(["--writer", &serde_json::to_string(config)?]);
            }
        }
        let (ours, theirs) = UnixStream::pair()?;
        let child = command.stdin(OwnedFd::from(theirs.into_std()?)).spawn();
        let child =
            child.with_context(|| format!("running {}", command.get_program().display()))?;
        let queries = Arc::new(Queries {
            table: table.clone(),
            hangs_after_commits: AtomicBool::new(false),
            marker_loads: AtomicI32::new(0),
        });
        let (channel, outbox) = Channel::new();
        let shared = Arc::clone(&queries);
        let handle = move |verb, row| Arc::clone(&shared).run(verb, row);
        let server = JoinSet::from_iter([channel.clone().serve(ours, outbox, handle)]);
        Ok(Self {
            channel,
            child,
            queries,
            _server: server,
            _agent: agent,
            _runtime_directory: directory,
        })
    }

    pub(crate) async fn read(&self, row: i32) -> Result<i32> {
        Ok(self.channel.call("read", row).await?.parse()?)
    }

    /// Waits until the instance caches a marker, which is a negative row. Returns its value.
    pub(crate) async fn cache_marker(&self, marker: i32) -> Result<i32> {
        let mut value = 0;
        wait::until("a process caches", async || {
            let previous = std::mem::replace(&mut value, self.read(marker).await?);
            Ok(previous == value)
        })
        .await?;
        Ok(value)
    }

    /// Keeps every later `update` from returning.
    pub(crate) fn hang_after_commits(&self) {
        self.queries.hangs_after_commits.store(true, SeqCst);
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill().ok();
    }
}

impl Queries {
    async fn run(self: Arc<Self>, verb: String, row: String) -> Result<String> {
        let row: i32 = row.parse()?;
        let version = match verb.as_str() {
            // A marker needs no database, and has a new value at each load.
            "load" if row < 0 => self.marker_loads.fetch_add(1, SeqCst) + 1,
            "load" => self.table.load(row).await?,
            "update" => {
                let version = self.table.update(row).await?;
                if self.hangs_after_commits.load(SeqCst) {
                    std::future::pending::<()>().await;
                }
                version
            }
            _ => bail!("unknown request {verb}"),
        };
        Ok(version.to_string())
    }
}

/// Starts the agent of a host.
pub(crate) async fn start_agent(binary: &Path, config: &ClientConfig) -> Result<Server> {
    let mut agent = Server::new(|_, port| {
        let Addresses { bind, advertise, seed, .. } = config.addresses;
        let mut command = Command::new(binary);
        command.env_clear();
        command.args(["agent", &format!("--name=host-{}", config.host), "--cluster", &config.name]);
        command.args([format!("--bind={bind}"), format!("--advertise={advertise}")]);
        command.args([format!("--seed={seed}"), format!("--http=127.0.0.1:{port}")]);
        command
    });
    // This thread must keep relaying the packets of the hosts that already run.
    let started = spawn_blocking(move || {
        agent.restart();
        agent
    });
    Ok(started.await?)
}

fn in_checkout(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}
