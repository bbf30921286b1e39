//! A child process of `weft demo --dashboard`, and the parent's handle to it.
//!
//! The child exits when its stdin closes, so it cannot outlive the parent, even after a SIGKILL.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::Context as _;
use weft::Mesh;

use super::workload::{self, Load};

/// The name of the hidden subcommand that runs a child.
pub(in crate::cli) const SUBCOMMAND: &str = "demo-live-peer";

const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

/// The settings of one peer.
#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct LivePeerArgs {
    #[arg(long)]
    pub(super) cluster: String,
    /// The peer's number, from 1, which determines its name and zone.
    #[arg(long)]
    pub(super) number: usize,
    /// The address of the first peer.
    #[arg(long)]
    pub(super) seed: Option<SocketAddr>,
    #[command(flatten)]
    pub(super) load: Load,
}

impl LivePeerArgs {
    pub(super) async fn start_mesh(&self) -> anyhow::Result<Mesh> {
        let mut builder = Mesh::builder(self.cluster.as_str())
            .name(self.name())
            .zone(ZONES[self.number.saturating_sub(1) % ZONES.len()])
            .bind((Ipv4Addr::LOCALHOST, 0).into());
        if let Some(seed) = self.seed {
            builder = builder.seed(seed.to_string());
        }
        Ok(builder.start().await?)
    }

    fn name(&self) -> String {
        format!("peer-{}", self.number)
    }
}

/// Runs a child until its parent exits. Must not be called inside a tokio runtime.
pub(in crate::cli) fn run(args: &LivePeerArgs) -> anyhow::Result<ExitCode> {
    std::thread::Builder::new().name("parent".into()).spawn(|| {
        // A read error also means that the parent is gone.
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        std::process::exit(0);
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mesh = args.start_mesh().await?;
        match workload::run(&mesh, args.load, args.number).await? {}
    })
}

/// A child process, which is killed on drop.
pub(super) struct PeerProcess {
    args: LivePeerArgs,
    child: Child,
}

impl PeerProcess {
    pub(super) fn spawn(args: LivePeerArgs) -> anyhow::Result<Self> {
        let LivePeerArgs { cluster, number, seed, load: Load { rate, keys, zipf, random } } = &args;
        let program = std::env::current_exe().context("cannot locate the weft executable")?;
        let child = Command::new(program)
            .args([SUBCOMMAND, &format!("--cluster={cluster}"), &format!("--number={number}")])
            .args(seed.map(|seed| format!("--seed={seed}")))
            .args([format!("--rate={rate}"), format!("--keys={keys}")])
            .args([format!("--zipf={zipf}"), format!("--random={random}")])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // In a separate process group, Ctrl-C reaches only the parent.
            .process_group(0)
            .spawn()
            .context("cannot start a peer")?;
        Ok(Self { args, child })
    }

    pub(super) fn name(&self) -> String {
        self.args.name()
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process with SIGKILL and reaps it, unless it has already exited.
    pub(super) fn kill(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }

    /// Starts a new generation if the process has exited, and returns whether it did.
    pub(super) fn restart_if_exited(&mut self) -> anyhow::Result<bool> {
        let has_exited = self.child.try_wait().context("cannot poll a peer")?.is_some();
        if has_exited {
            *self = Self::spawn(self.args.clone())?;
        }
        Ok(has_exited)
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
