//! The directory: gossiped member metadata, such as roles, service addresses and versions.
//!
//! Chitchat (Scuttlebutt anti-entropy) replicates the metadata. Its messages are fragmented into
//! sections of Weft's packets and reassembled here. Chitchat 0.11 is the last version whose
//! messages can be serialised externally; later ones require their own unencrypted socket.
//!
//! Correctness never depends on the directory. Metadata can take tens of seconds to arrive and may
//! be outdated or missing, and messages are dropped and counted instead of applying backpressure.
//! Chitchat's failure detector only selects gossip partners and does not affect membership. The
//! directory is independent of the mesh's protocol and socket. It supports about 1,000 peers,
//! because chitchat sends a digest of all peers in one message of at most 64 KiB.
//!
//! Chitchat panics on some messages that only a faulty or malicious member would send, so those are
//! dropped first. In case there are others, it runs in a supervised task, which is restarted with
//! only this peer's metadata; restarts are counted.

#[cfg(test)]
mod churn_tests;
mod delta;
mod digest;
mod fragment;
mod framing;
mod metadata;
mod roster;
mod shared;
mod socket;
mod stats;
mod supervisor;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
#[cfg(test)]
use std::task::Poll;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use self::fragment::SECTION_BYTES_MAX;
pub(crate) use self::metadata::FACT_VALUE_BYTES_MAX;
pub use self::metadata::InvalidFact;
use self::shared::{Commands, Shared};
pub(crate) use self::stats::DirectoryStats;
use self::supervisor::Supervisor;

/// Interval between gossip rounds. Metadata changes only when a process starts or an operator acts.
/// With five peers, a round costs about one kilobyte.
pub(crate) const GOSSIP_INTERVAL: Duration = Duration::from_secs(10);
/// How long deleted entries and the metadata of silent peers are retained. With chitchat's default
/// of one day, every restart during that day would enlarge each digest.
const GRACE_PERIOD: Duration = Duration::from_secs(15 * 60);
/// Maximum queued incoming sections: under 1 MiB, or seven messages of the maximum size. Further
/// sections are dropped.
const INBOX_SECTIONS_MAX: usize = 1024;
/// Maximum queued outgoing sections (under 1 MiB). A message that does not fit is dropped entirely.
const OUTBOX_SECTIONS_MAX: usize = 1024;
/// Maximum peers waiting to be contacted, enough for a whole mesh that starts at once. Further
/// peers are counted and left for gossip to discover.
const CONTACTS_MAX: usize = 1024;

/// Configuration for a [`Directory`].
#[derive(Clone)]
pub(crate) struct DirectoryConfig {
    /// This peer's name: 1 to 64 bytes of printable ASCII. It appears in every digest, so shorter
    /// is cheaper.
    pub(crate) node_id: String,
    /// This peer's generation, which is higher than that of any earlier process with the same name.
    pub(crate) boot: u64,
    /// This peer's advertised address.
    pub(crate) addr: SocketAddr,
    /// The mesh name. Messages from other meshes are rejected.
    pub(crate) cluster: String,
    /// This peer's initial metadata.
    pub(crate) metadata: Vec<(String, String)>,
    /// Called when a section is ready to be sent.
    pub(crate) wake: Arc<dyn Fn() + Send + Sync>,
}

/// Timing parameters, which tests shorten.
#[derive(Clone, Copy, Debug)]
struct Timing {
    gossip_interval: Duration,
    /// Initial delay before restarting a failed task. Doubles up to [`RESTART_BACKOFF_MAX`].
    restart_backoff: Duration,
}

/// Maximum restart delay. A member whose every message crashes the task causes one restart every
/// five minutes.
const RESTART_BACKOFF_MAX: Duration = Duration::from_secs(300);

impl Default for Timing {
    fn default() -> Self {
        Self { gossip_interval: GOSSIP_INTERVAL, restart_backoff: Duration::from_secs(1) }
    }
}

/// Returns a fuzz target that passes each input through reassembly, the framing check and
/// chitchat's decoder.
pub(crate) fn fuzz_sections() -> impl FnMut(&[u8]) {
    use chitchat::{ChitchatMessage, Deserializable as _};

    let mut reassembler = fragment::Reassembler::default();
    let mut port = 0;
    move |bytes| {
        port = (port + 1) % 100;
        let from = SocketAddr::from(([10, 0, 0, 1], port));
        if bytes.len() > SECTION_BYTES_MAX {
            return;
        }
        if let fragment::Reassembly::Complete(message) = reassembler.push(from, bytes)
            && framing::is_valid(&message)
        {
            // Decoding may fail but must not panic. Message handling is not fuzzed, because it runs
            // in the supervised task.
            let message = digest::edit(&message, |_| ()).unwrap_or(message);
            let _ = ChitchatMessage::deserialize(&mut &message[..]);
        }
    }
}

/// A handle to the gossiped metadata of all peers.
///
/// Metadata takes tens of seconds to propagate and may be outdated or missing. All methods except
/// [`Directory::shutdown`] return immediately. Dropping the handle signals its tasks to stop;
/// `shutdown` also waits for them.
#[derive(Debug)]
pub(crate) struct Directory {
    node_id: String,
    addr: SocketAddr,
    shared: Arc<Shared>,
    inbox: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    outbox: Mutex<mpsc::Receiver<(SocketAddr, Vec<u8>)>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Directory {
    /// Starts the directory's tasks on the current Tokio runtime.
    ///
    /// Fails if the peer's name or initial metadata exceeds the limits.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub(crate) fn start(config: DirectoryConfig) -> Result<Self, InvalidFact> {
        Self::start_with_timing(config, Timing::default())
    }

    fn start_with_timing(config: DirectoryConfig, timing: Timing) -> Result<Self, InvalidFact> {
        metadata::validate_key(&config.node_id)?;
        let mut entries = BTreeMap::new();
        for (key, value) in &config.metadata {
            metadata::insert(&mut entries, key, value)?;
        }
        let shared = Arc::new(Shared::new(Commands::new(entries)));
        let (inbox, inbox_rx) = mpsc::channel(INBOX_SECTIONS_MAX);
        let (outbox_tx, outbox) = mpsc::channel(OUTBOX_SECTIONS_MAX);
        let (node_id, addr) = (config.node_id.clone(), config.addr);
        let supervisor = Supervisor::new(config, timing, Arc::clone(&shared), inbox_rx, outbox_tx);
        let task = tokio::spawn(supervisor.run());
        Ok(Self {
            node_id,
            addr,
            shared,
            inbox,
            outbox: Mutex::new(outbox),
            task: Mutex::new(Some(task)),
        })
    }

    /// Queues a section received from `from`. If the queue is full, the section is dropped and
    /// counted; later gossip rounds make up for it.
    pub(crate) fn handle(&self, from: SocketAddr, section: &[u8]) {
        if section.len() > SECTION_BYTES_MAX {
            self.shared.counters.sections_malformed.add(1);
        } else if self.inbox.try_send((from, section.to_vec())).is_err() {
            self.shared.counters.inbox_dropped.add(1);
        }
    }

    /// Returns the next outgoing section and its destination, if any.
    pub(crate) fn poll_transmit(&self) -> Option<(SocketAddr, Vec<u8>)> {
        lock(&self.outbox).try_recv().ok()
    }

    /// Waits for the next outgoing section. Returns `None` after [`Directory::shutdown`].
    ///
    /// This method is cancel safe. Only one task may wait at a time.
    #[cfg(test)]
    pub(crate) async fn next_transmit(&self) -> Option<(SocketAddr, Vec<u8>)> {
        std::future::poll_fn(|context| match lock(&self.outbox).poll_recv(context) {
            Poll::Ready(section) => Poll::Ready(section),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// Adds a live member, or changes its address. Gossip involves only live members.
    pub(crate) fn add_member(&self, name: &str, addr: SocketAddr) {
        self.shared.roster().insert(name, addr);
        self.shared.state_changed.notify_one();
    }

    /// Removes a member that has left or is down.
    pub(crate) fn remove_member(&self, name: &str) {
        self.shared.roster().remove(name);
        self.shared.commands_changed.notify_one();
    }

    pub(crate) fn has_member(&self, name: &str) -> bool {
        self.shared.roster().contains(name)
    }

    /// Schedules gossip with the live member at `addr`.
    ///
    /// At most three peers are contacted per second. Each is retried a few times until its metadata
    /// arrives.
    pub(crate) fn contact(&self, addr: SocketAddr) {
        if addr == self.addr {
            return;
        }
        let accepted = self.shared.update_commands(|commands| {
            let has_capacity = commands.contacts.len() < CONTACTS_MAX;
            if has_capacity && !commands.contacts.contains(&addr) {
                commands.contacts.push_back(addr);
            }
            has_capacity
        });
        if !accepted {
            self.shared.counters.contacts_refused.add(1);
        }
    }

    /// Sets a metadata entry of this peer. Setting the current value again causes no traffic, and
    /// an invalid entry changes nothing.
    pub(crate) fn set(&self, key: &str, value: &str) -> Result<(), InvalidFact> {
        self.shared.update_commands(|commands| metadata::insert(&mut commands.metadata, key, value))
    }

    /// Returns the metadata of a peer's newest generation.
    ///
    /// The map is empty if none has been received, which does not imply that the peer is down.
    #[must_use]
    pub(crate) fn metadata(&self, node_id: &str) -> BTreeMap<String, String> {
        if node_id == self.node_id {
            return self.shared.commands().metadata.clone();
        }
        self.shared
            .snapshot
            .load()
            .nodes
            .get(node_id)
            .map_or_else(BTreeMap::new, |entry| BTreeMap::clone(&entry.entries))
    }

    /// Returns whether the metadata of another peer dates from before its generation `boot`.
    pub(crate) fn is_outdated(&self, node_id: &str, boot: u64) -> bool {
        let nodes = &self.shared.snapshot.load().nodes;
        node_id != self.node_id && nodes.get(node_id).is_none_or(|it| it.generation() < boot)
    }

    /// Returns the cumulative counters and the current size of the directory.
    #[must_use]
    pub(crate) fn stats(&self) -> DirectoryStats {
        self.shared.stats()
    }

    /// Stops the directory and waits for its tasks to finish, which takes at most about two
    /// seconds.
    pub(crate) async fn shutdown(&self) {
        self.shared.update_commands(|commands| commands.stop = true);
        let task = lock(&self.task).take();
        if let Some(task) = task {
            // An error means that the task panicked. The panic hook has reported it, and there is
            // nothing to clean up.
            let _ = task.await;
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        self.shared.update_commands(|commands| commands.stop = true);
    }
}

/// Locks a mutex, ignoring poisoning. No code that can panic runs under this module's locks, so the
/// value is always consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
