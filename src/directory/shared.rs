//! State shared by the directory handle, the supervisor and chitchat's socket.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use arc_swap::ArcSwap;
use tokio::sync::Notify;

use super::lock;
use super::metadata::Snapshot;
use super::roster::Roster;
use super::stats::{Counters, DirectoryStats};

/// Commands from the handle, which the supervisor applies when it next wakes.
#[derive(Debug)]
pub(super) struct Commands {
    /// The desired metadata of this peer.
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) contacts: VecDeque<SocketAddr>,
    pub(super) stop: bool,
}

impl Commands {
    pub(super) fn new(metadata: BTreeMap<String, String>) -> Self {
        Self { metadata, contacts: VecDeque::new(), stop: false }
    }
}

/// The state shared between the directory's tasks.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) counters: Counters,
    pub(super) snapshot: ArcSwap<Snapshot>,
    /// Signaled when chitchat's state may have changed.
    pub(super) state_changed: Notify,
    commands: Mutex<Commands>,
    pub(super) commands_changed: Notify,
    pub(super) message_id: AtomicU32,
    roster: Mutex<Roster>,
    heartbeat: AtomicU64,
}

impl Shared {
    pub(super) fn new(commands: Commands) -> Self {
        Self {
            counters: Counters::default(),
            snapshot: ArcSwap::default(),
            state_changed: Notify::new(),
            commands: Mutex::new(commands),
            commands_changed: Notify::new(),
            message_id: AtomicU32::new(0),
            roster: Mutex::default(),
            heartbeat: AtomicU64::new(1),
        }
    }

    pub(super) fn commands(&self) -> MutexGuard<'_, Commands> {
        lock(&self.commands)
    }

    /// Updates the commands and wakes the supervisor.
    pub(super) fn update_commands<T>(&self, update: impl FnOnce(&mut Commands) -> T) -> T {
        let result = update(&mut self.commands());
        self.commands_changed.notify_one();
        result
    }

    pub(super) fn next_message_id(&self) -> u32 {
        // Relaxed: IDs only need to be unique, which the atomic increment guarantees.
        self.message_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn roster(&self) -> MutexGuard<'_, Roster> {
        lock(&self.roster)
    }

    /// Returns this peer's next heartbeat. Chitchat's own starts again after each compaction.
    pub(super) fn next_heartbeat(&self) -> u64 {
        // Relaxed: the value only needs to increase.
        self.heartbeat.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn stats(&self) -> DirectoryStats {
        let snapshot = self.snapshot.load();
        self.counters.read(snapshot.nodes.len() as u64, snapshot.bytes as u64)
    }
}
