//! A process's peer: its start, its waits for other peers, and its end.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use pollster::block_on;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft::invalidation::AckError;
use weft::mesh::HorizonPolicy;
use weft::{Key, Mesh, StartError};

use crate::process::{Level, log};
use crate::register::Register;
use crate::roster::{Roster, Sibling, Stage};
use crate::{MeshError, raw};

/// Every worker has a repair log. This holds several hundred thousand invalidations.
const LOG_BYTES: usize = 4 * 1024 * 1024;

/// The settings of a new peer. See `Plan` in `weft_mesh/_rendezvous.py`.
///
/// Addresses and paths arrive as text, because converting their objects would run Python code.
#[derive(FromPyObject)]
pub(crate) struct Plan {
    cluster: String,
    name_prefix: String,
    keys: Vec<String>,
    pub(crate) seeds: Vec<String>,
    pub(crate) is_networked: bool,
    bind: Option<(String, Option<u16>)>,
    advertise: Option<String>,
    is_strict: bool,
    pub(crate) leaves_after_fork: bool,
    roster: PathBuf,
    local_key_file: PathBuf,
    local_key: String,
    registers: Vec<(PathBuf, bool, bool)>,
    source_dirs: Vec<PathBuf>,
}

pub(crate) struct Peer {
    pub(crate) mesh: Mesh,
    pub(crate) plan: Plan,
    /// `None` once the peer has left.
    roster: Mutex<Option<Roster>>,
    /// The address in its slot.
    address: SocketAddr,
    /// Empty once the peer has left.
    registers: Mutex<Vec<Register>>,
    /// The text of this process's entry in them.
    pub(crate) entry: Mutex<String>,
    is_ready: AtomicBool,
    pub(crate) is_leaving: AtomicBool,
    /// Why the peer is not ready.
    pub(crate) problem: Mutex<String>,
}

impl Peer {
    pub(crate) fn start(plan: Plan) -> PyResult<Self> {
        let unusable =
            |error| MeshError::new_err(format!("cannot use {}: {error}", plan.roster.display()));
        let roster = Roster::enter(&plan.roster).map_err(unusable)?;
        let (mesh, address) = plan.start_mesh(&roster)?;
        roster.listen_at(address).map_err(unusable)?;
        let is_only_process = roster.siblings(Stage::Listening).map_err(unusable)?.is_empty();
        // Registers only serve warnings, so an unusable one does not stop the peer.
        let registers = plan
            .registers
            .iter()
            .flat_map(|(path, is_own, is_public)| Register::open(path, *is_own, *is_public));
        let peer = Self {
            mesh,
            roster: Mutex::new(Some(roster)),
            address,
            registers: Mutex::new(registers.collect()),
            entry: Mutex::default(),
            is_ready: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            problem: Mutex::new("this process is still joining".to_owned()),
            plan,
        };
        if is_only_process && peer.plan.seeds.is_empty() && peer.mesh.status().multicast.is_none() {
            peer.become_ready().map_err(MeshError::new_err)?;
        }
        Ok(peer)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.mesh.is_running() && !self.is_leaving.load(SeqCst)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(SeqCst)
    }

    /// Lets the process store values, once its siblings can see that it may have some.
    pub(crate) fn become_ready(&self) -> Result<(), String> {
        self.with_roster(|roster| roster.reach(Stage::Caching))?;
        self.is_ready.store(true, SeqCst);
        self.publish_entry();
        Ok(())
    }

    /// Lists this process once it has joined. Until then, a seed may connect it to the others.
    pub(crate) fn publish_entry(&self) {
        let entry = lock(&self.entry);
        for register in lock(&self.registers).iter().filter(|_| self.is_ready()) {
            if let Err(error) = register.publish(&entry) {
                log(Level::Info, format!("cannot list this process for other meshes: {error}"));
            }
        }
    }

    /// Lists this process again in each register that was deleted or replaced.
    pub(crate) fn restore_registers(&self) {
        let mut has_reopened = false;
        for register in lock(&self.registers).iter_mut().filter(|it| it.is_detached()) {
            // After a failure, the old file stays open and the next call tries again.
            if let Ok(successor) = register.reopen() {
                *register = successor;
                has_reopened = true;
            }
        }
        if has_reopened {
            self.publish_entry();
        }
    }

    /// Returns the mesh and ID of each process of this application that is in another mesh.
    pub(crate) fn other_meshes(&self) -> Vec<(String, i32)> {
        let relatives: Vec<_> = {
            let entry = lock(&self.entry);
            lock(&self.registers).iter().flat_map(|register| register.relatives(&entry)).collect()
        };
        if relatives.is_empty() || !(self.is_ready() || self.plan.seeds.is_empty()) {
            return Vec::new();
        }
        let members = self.mesh.members();
        let is_member = |part: &str| members.iter().any(|it| it.name.contains(part));
        let apart = relatives.into_iter().filter(|it| !is_member(&it.name_part));
        apart.map(|it| (it.description, it.pid)).collect()
    }

    pub(crate) fn with_roster<R>(
        &self,
        read: impl FnOnce(&Roster) -> std::io::Result<R>,
    ) -> Result<R, String> {
        let roster = lock(&self.roster);
        read(roster.as_ref().ok_or("this process has left the mesh")?)
            .map_err(|error| format!("cannot use {}: {error}", self.plan.roster.display()))
    }

    /// Leaves if the runtime directory was removed or damaged, since later processes would form a
    /// second mesh. The next use of a cache starts a new peer.
    pub(crate) fn leave_if_lost(&self) {
        // Leaving removes the peer from the roster too.
        if !self.is_findable() && self.mesh.is_running() {
            let message = "the runtime directory was removed or damaged; joining again";
            log(Level::Warning, message.to_owned());
            self.leave();
        }
    }

    /// Returns whether a new process would still find this one, and have its key.
    fn is_findable(&self) -> bool {
        let key = match std::fs::read_to_string(&self.plan.local_key_file) {
            Ok(text) => text.trim() == self.plan.local_key,
            // Running out of descriptors, for example, says nothing about the file.
            Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData),
        };
        let is_listed = |roster: &Roster| {
            Ok(roster.is_at(&self.plan.roster)?
                && roster.address(roster.slot) == Some(self.address))
        };
        key && self.with_roster(is_listed).unwrap_or(false)
    }

    /// Returns the names of the live members, including this one.
    pub(crate) fn live_members(&self) -> Vec<String> {
        let members = self.mesh.members().into_iter();
        members.filter(|member| member.state.is_live()).map(|member| member.name).collect()
    }

    /// Returns the slot of a member, if it is in this host's roster.
    pub(crate) fn slot_of(&self, name: &str) -> Option<u32> {
        name.strip_prefix(&self.plan.name_prefix)?.split('~').next()?.parse().ok()
    }

    /// Waits until one other peer has every record of this one, or until all have.
    ///
    /// For this host, the roster overrides the failure detector: a process that has exited is not
    /// awaited, and one that may have values is, even if it is unknown or was declared down.
    /// Only the processes in the slots `excused` are exempt.
    pub(crate) async fn confirm(
        &self,
        by_all: bool,
        timeout: Duration,
        excused: &[u32],
    ) -> Result<(), String> {
        // A process that starts to cache after this point loads only current values.
        let before = self.with_roster(|roster| roster.siblings(Stage::Caching))?;
        let wait = if by_all { self.mesh.acked_by_all() } else { self.mesh.acked(1) };
        let (acks, missing) = match wait.timeout(timeout).await {
            Ok(_) if !by_all => return Ok(()),
            Ok(acks) => (acks.by, Vec::new()),
            Err(AckError::TooFewPeers { .. }) => (Vec::new(), Vec::new()),
            Err(AckError::Unconfirmed { acks, missing }) => (acks.by, missing),
            Err(error) => return Err(error.to_string()),
        };
        let after = self.with_roster(|roster| roster.siblings(Stage::Caching))?;
        let is_awaited = |sibling: &&Sibling| {
            after.iter().any(|it| (it.slot, it.pid) == (sibling.slot, sibling.pid))
                && !excused.contains(&sibling.slot)
                && !acks.iter().any(|ack| self.slot_of(&ack.peer) == Some(sibling.slot))
        };
        let local = before.iter().filter(is_awaited).map(|it| format!("process {}", it.pid));
        let remote = missing.into_iter().filter(|it| self.slot_of(&it.peer).is_none());
        let cause = |is_cut| if is_cut { " (its link with this process is cut)" } else { "" };
        let remote = remote.map(|it| format!("{}{}", it.peer, cause(it.is_link_cut)));
        let silent: Vec<String> = local.chain(remote).collect();
        if silent.is_empty() {
            return Ok(());
        }
        Err(format!("no response from {}", silent.join(", ")))
    }

    /// Leaves the mesh and frees the slot. Returns `false` if other peers may have missed records.
    pub(crate) fn leave(&self) -> bool {
        // The lock makes a second caller wait until the slot is free.
        let mut roster = lock(&self.roster);
        if let Some(slot) = roster.as_ref() {
            slot.withdraw();
        }
        lock(&self.registers).clear();
        let is_delivered = match self.spawn_leave() {
            Ok(thread) => thread.join().unwrap_or(false),
            Err(_) => !block_on(self.mesh.leave()).undelivered,
        };
        *roster = None;
        is_delivered
    }

    /// Runs `Mesh::leave` in a new thread. With the feature `strong` it needs a thread-local of
    /// Tokio, and uWSGI runs Python's exit hooks after the caller's have been destroyed.
    pub(crate) fn spawn_leave(&self) -> std::io::Result<JoinHandle<bool>> {
        let (mesh, builder) = (self.mesh.clone(), thread::Builder::new());
        let leave = move || !block_on(mesh.leave()).undelivered;
        raw::without_signals(|| builder.name("weft-leave".to_owned()).spawn(leave))
    }
}

impl Plan {
    /// Starts a peer on a free port, preferably that of the slot's last process. With the same name
    /// and address, it replaces a killed one at once. Also returns its address for its siblings.
    fn start_mesh(&self, roster: &Roster) -> PyResult<(Mesh, SocketAddr)> {
        let policy = if self.is_strict { HorizonPolicy::Strict } else { HorizonPolicy::Available };
        let mut builder = Mesh::builder(&self.cluster)
            .name(format!("{}{}", self.name_prefix, roster.slot))
            .seeds(&self.seeds)
            .horizon_policy(policy)
            .log_bytes(LOG_BYTES);
        for directory in &self.source_dirs {
            builder = builder.remember_sources(directory);
        }
        for key in &self.keys {
            let key = key.parse::<Key>();
            builder = builder.key(key.map_err(|error| PyValueError::new_err(error.to_string()))?);
        }
        if let Some(ip) = &self.advertise {
            builder = builder.advertise(SocketAddr::new(ip.parse()?, 0));
        }
        let bind: Option<(IpAddr, _)> = match &self.bind {
            Some((ip, port)) => Some((ip.parse()?, *port)),
            None => (!self.is_networked).then_some((Ipv4Addr::LOCALHOST.into(), Some(0))),
        };
        let last_port = roster.address(roster.slot).map(|address| address.port());
        let builder = builder.worker_env(self.is_networked).place_worker(bind, last_port);
        let mesh = block_on(builder.start()).map_err(|error| match error {
            StartError::Insecure(_) => PyValueError::new_err(
                "WEFT_KEY_FILE is missing, and a mesh of several hosts needs it; create a key with \
                 `openssl rand -hex 32`, and copy that file to each host",
            ),
            error => MeshError::new_err(error.to_string()),
        })?;
        block_on(mesh.refresh());
        let mut address = mesh.status().addr;
        match bind {
            Some((ip, _)) if !ip.is_unspecified() => address.set_ip(ip),
            // The host's other addresses can change.
            _ if !address.ip().is_loopback() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            _ => {}
        }
        Ok((mesh, address))
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
