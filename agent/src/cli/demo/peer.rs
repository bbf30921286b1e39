//! A child process of `weft demo --dashboard`, and the parent's handle to it.
//!
//! The child exits when its stdin closes, so it cannot outlive the parent, even after a SIGKILL.
//! It then removes the directories that the parent has left.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::{fs, io};

use anyhow::Context as _;
use weft::Mesh;

use super::redis_server::RedisServer;
use super::region;
use super::workload::{self, Load};
use crate::http::{Admin, Namespaces};

/// The name of the hidden subcommand that runs a child.
pub(in crate::cli) const SUBCOMMAND: &str = "demo-live-peer";

/// The smallest Raft group that survives a kill.
pub(super) const SERVERS_MAX: usize = 3;
/// A removal fails if a voter creates a file at the same time, which is rare.
const REMOVALS_MAX: usize = 3;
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
    /// The mesh port to use if it is free, or 0 for any.
    #[arg(long)]
    pub(super) port: u16,
    /// The peers up to this number are voters and serve Redis clients.
    #[arg(long)]
    pub(super) servers: usize,
    /// The parent of the voters' directories.
    #[arg(long)]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) load: Load,
}

impl LivePeerArgs {
    pub(super) async fn start(&self) -> anyhow::Result<Admin> {
        let port = UdpSocket::bind((Ipv4Addr::LOCALHOST, self.port)).map_or(0, |_| self.port);
        let mut builder = Mesh::builder(self.cluster.as_str())
            .name(name(self.number))
            .region(region::HOME)
            .separate_regions()
            .zone(ZONES[self.number.saturating_sub(1) % ZONES.len()])
            .bind((Ipv4Addr::LOCALHOST, port).into());
        if let Some(seed) = self.seed {
            builder = builder.seed(seed.to_string());
        }
        #[cfg(feature = "strong")]
        if self.is_server() {
            let dir = self.dir.join(name(self.number));
            builder = builder.voters((1..=self.servers).map(name)).strong_dir(dir);
        }
        let mesh = builder.start().await?;
        Ok(Admin::new(mesh.clone(), Namespaces::open(&mesh, &[], 0, None), None).embedded())
    }

    const fn is_server(&self) -> bool {
        self.number <= self.servers
    }
}

fn name(number: usize) -> String {
    format!("peer-{number}")
}

/// Removes the directories of voters that may still be running, and then `dir` if it is empty.
pub(super) fn remove_directories(dir: &Path) {
    for _ in 0..REMOVALS_MAX {
        for number in 1..=SERVERS_MAX {
            fs::remove_dir_all(dir.join(name(number))).ok();
        }
        if fs::remove_dir(dir).is_ok() {
            return;
        }
    }
}

/// Runs a child until its parent exits. Must not be called inside a tokio runtime.
pub(in crate::cli) fn run(args: &LivePeerArgs) -> anyhow::Result<ExitCode> {
    let dir = args.dir.clone();
    std::thread::Builder::new().name("parent".into()).spawn(move || {
        // A read error also means that the parent is gone.
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        remove_directories(&dir);
        Mesh::skip_leave_at_exit();
        std::process::exit(0);
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut admin = args.start().await?;
        let redis = args.is_server().then(|| RedisServer::start(&mut admin)).transpose()?;
        let caches = workload::run(admin.mesh(), args.load, args.number);
        let Some(redis) = redis else { match caches.await? {} };
        tokio::select! {
            Err(error) = caches => Err(error),
            Err(error) = redis.run(admin.mesh(), args.load, args.number) => Err(error),
        }
    })
}

/// A child process, which is killed on drop.
pub(super) struct PeerProcess {
    args: LivePeerArgs,
    child: Child,
}

impl PeerProcess {
    pub(super) fn spawn(args: LivePeerArgs) -> anyhow::Result<Self> {
        let LivePeerArgs { cluster, number, seed, port, servers, dir, load } = &args;
        let Load { rate, keys, zipf, random } = load;
        let program = std::env::current_exe().context("cannot locate the weft executable")?;
        let child = Command::new(program)
            .args([SUBCOMMAND, &format!("--cluster={cluster}"), &format!("--number={number}")])
            .args(seed.map(|seed| format!("--seed={seed}")))
            .args([format!("--rate={rate}"), format!("--keys={keys}")])
            .args([format!("--zipf={zipf}"), format!("--random={random}")])
            .args([format!("--port={port}"), format!("--servers={servers}")])
            .arg("--dir")
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // In a separate process group, Ctrl-C reaches only the parent.
            .process_group(0)
            .spawn()
            .context("cannot start a peer")?;
        Ok(Self { args, child })
    }

    pub(super) fn name(&self) -> String {
        name(self.args.number)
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
    pub(super) fn restart_if_exited(&mut self, mesh: &Mesh) -> anyhow::Result<bool> {
        let has_exited = self.child.try_wait().context("cannot poll a peer")?.is_some();
        if has_exited {
            // At another address, the peers would report that the old process may still run.
            let members = mesh.members();
            let old = members.iter().find(|member| member.name == self.name());
            let port = old.map_or(0, |member| member.addr.port());
            *self = Self::spawn(LivePeerArgs { port, ..self.args.clone() })?;
        }
        Ok(has_exited)
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
