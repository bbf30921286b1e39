//! Three server processes of one system, on free loopback ports.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};

use crate::system::{Client as _, Member, System};

const NAMES: [&str; 3] = ["a", "b", "c"];
const START_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of each server's last log lines that are printed if the group does not start.
const LOG_LINES_MAX: usize = 10;

/// A running group. Dropping it kills the servers and removes their data.
pub(crate) struct Group<S> {
    pub(crate) system: S,
    pub(crate) members: Vec<Member>,
    processes: Vec<Child>,
    dir: PathBuf,
}

impl<S: System> Group<S> {
    /// Starts the servers, with their data in a new directory under `parent`.
    pub(crate) fn start(system: S, parent: &Path) -> Result<Self> {
        let addrs = free_addrs(2 * NAMES.len())?;
        let member = |(name, pair): (_, &[SocketAddr])| Member {
            name,
            client_addr: pair[0],
            peer_addr: pair[1],
        };
        let members = NAMES.into_iter().zip(addrs.chunks(2)).map(member).collect();
        let dir = parent.join(format!("bench-strong-{}-{}", std::process::id(), S::NAME));
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let mut group = Self { system, members, processes: Vec::new(), dir };
        for index in 0..NAMES.len() {
            group.processes.push(group.spawn(index)?);
        }
        Ok(group)
    }

    pub(crate) async fn clients(&self, index: usize, count: usize) -> Result<Vec<S::Client>> {
        self.system.connect(self.members[index].client_addr, count).await
    }

    pub(crate) async fn client(&self, index: usize) -> Result<S::Client> {
        self.clients(index, 1).await?.pop().context("no client was connected")
    }

    /// Waits until every server accepts writes, and returns the index of the leader.
    pub(crate) async fn leader(&self) -> Result<usize> {
        let start = Instant::now();
        loop {
            match timeout(ATTEMPT_TIMEOUT, self.probe()).await.unwrap_or_else(|e| Err(e.into())) {
                Ok(leader) => return Ok(leader),
                Err(_) if start.elapsed() < START_TIMEOUT => sleep(POLL_INTERVAL).await,
                Err(error) => {
                    self.print_logs();
                    return Err(error.context("the group did not become available"));
                }
            }
        }
    }

    /// Sends SIGKILL to a server.
    pub(crate) fn kill(&mut self, index: usize) -> Result<()> {
        Ok(self.processes[index].kill()?)
    }

    /// Starts a killed server again, with its data.
    pub(crate) fn restart(&mut self, index: usize) -> Result<()> {
        self.processes[index].wait()?;
        self.processes[index] = self.spawn(index)?;
        Ok(())
    }

    async fn probe(&self) -> Result<usize> {
        let mut leader = None;
        for (index, member) in self.members.iter().enumerate() {
            let mut client = self.client(index).await?;
            client.put("probe", member.name).await?;
            if client.is_leader(member).await? {
                leader = Some(index);
            }
        }
        leader.context("no server is the leader")
    }

    fn spawn(&self, index: usize) -> Result<Child> {
        let member = &self.members[index];
        let mut command = self.system.command(member, &self.members, &self.dir.join(member.name));
        // The caller's settings must not change either system.
        for (name, _) in std::env::vars_os() {
            let is_setting =
                ["WEFT_", "ETCD_"].iter().any(|p| name.to_string_lossy().starts_with(p));
            if is_setting && command.get_envs().all(|(own, _)| own != name) {
                command.env_remove(name);
            }
        }
        let log = File::create(self.log_path(member))?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        command.spawn().with_context(|| format!("cannot run {}", command.get_program().display()))
    }

    fn log_path(&self, member: &Member) -> PathBuf {
        self.dir.join(format!("{}.log", member.name))
    }

    fn print_logs(&self) {
        for member in &self.members {
            let log = fs::read_to_string(self.log_path(member)).unwrap_or_default();
            for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_MAX)) {
                eprintln!("{} {}: {line}", S::NAME, member.name);
            }
        }
    }
}

impl<S> Drop for Group<S> {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Returns distinct loopback addresses that are free for TCP and UDP.
fn free_addrs(count: usize) -> Result<Vec<SocketAddr>> {
    let (mut addrs, mut listeners) = (Vec::new(), Vec::new());
    while addrs.len() < count {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let addr = listener.local_addr()?;
        if UdpSocket::bind(addr).is_ok() {
            addrs.push(addr);
        }
        listeners.push(listener);
    }
    Ok(addrs)
}
