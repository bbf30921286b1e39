//! Supervises the chitchat task and restarts it when it fails.
//!
//! The supervisor feeds chitchat incoming messages and commands, and publishes metadata snapshots.
//! Chitchat's task is its only child and stops before it does. The supervisor waits only for events
//! and deadlines, so it does not poll while idle.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState,
    spawn_chitchat,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::digest::Digest;
use super::fragment::{Reassembler, Reassembly};
use super::metadata::Snapshot;
use super::shared::Shared;
use super::socket::{MeshSocket, MeshTransport};
use super::{CONTACTS_MAX, DirectoryConfig, GRACE_PERIOD, RESTART_BACKOFF_MAX, Timing};
use crate::log;

/// Minimum interval between contacts. Three per second keeps a starting mesh from flooding a
/// joining peer.
const CONTACT_INTERVAL: Duration = Duration::from_millis(334);
/// Maximum attempts to contact an unresponsive peer, after which gossip has to discover it.
const CONTACT_ATTEMPTS_MAX: u8 = 5;
/// Minimum interval between snapshot rebuilds, regardless of the message rate.
const SNAPSHOT_DELAY: Duration = Duration::from_millis(200);
/// Maximum messages queued for chitchat (at most 1 MiB). Further messages are dropped.
const MESSAGES_MAX: usize = 16;
/// Maximum node states, including old generations. A larger digest would not fit in a message,
/// which makes chitchat fail. Exceeding the limit restarts chitchat with empty state.
const STATES_MAX: usize = 1100;
/// The number of departed processes whose states trigger a compaction. Until then, or until
/// chitchat expires them, their metadata stays readable.
const DEPARTED_MAX: usize = 128;
/// Maximum total metadata size: 64 KiB for each of 1,000 peers. Exceeding it restarts chitchat.
const BYTES_MAX: usize = 64 << 20;
/// Timeout for stopping chitchat. It normally stops after the current message, so this only matters
/// if it hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Uptime after which the restart backoff is reset.
const BACKOFF_RESET_UPTIME: Duration = Duration::from_secs(600);

/// Retry state for a peer that is being contacted.
#[derive(Clone, Copy, Debug)]
struct Contact {
    due: Instant,
    attempts: u8,
}

/// The reason that a chitchat instance exited.
enum Exit {
    Stopped,
    /// Chitchat cannot remove a state, so a new instance continues with only these.
    Compacted(Vec<NodeState>),
    Failed(String),
}

/// The task that runs chitchat and restarts it on failure.
pub(super) struct Supervisor {
    config: DirectoryConfig,
    timing: Timing,
    shared: Arc<Shared>,
    inbox: mpsc::Receiver<(SocketAddr, Vec<u8>)>,
    outbox: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    reassembler: Reassembler,
    contacts: BTreeMap<SocketAddr, Contact>,
    /// The earliest time of the next contact, for rate limiting.
    next_contact_allowed: Instant,
}

impl Supervisor {
    pub(super) fn new(
        config: DirectoryConfig,
        timing: Timing,
        shared: Arc<Shared>,
        inbox: mpsc::Receiver<(SocketAddr, Vec<u8>)>,
        outbox: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    ) -> Self {
        // Derive the first message ID from the generation, so that fragments from a previous
        // process at the same address are not combined with ours. The low bits differ between
        // generations.
        let first_id = (config.boot as u32).wrapping_mul(0x9e37_79b9);
        shared.message_id.store(first_id, Ordering::Relaxed);
        Self {
            config,
            timing,
            shared,
            inbox,
            outbox,
            reassembler: Reassembler::default(),
            contacts: BTreeMap::new(),
            next_contact_allowed: Instant::now(),
        }
    }

    /// Runs until a stop is requested or the handle is dropped.
    pub(super) async fn run(mut self) {
        let mut backoff = self.timing.restart_backoff;
        let mut generation = self.config.boot;
        loop {
            let (started, mut states) = (Instant::now(), Vec::new());
            let reason = loop {
                match self.run_instance(generation, states).await {
                    Exit::Stopped => return,
                    Exit::Compacted(kept) => states = kept,
                    Exit::Failed(reason) => break reason,
                }
            };
            if started.elapsed() >= BACKOFF_RESET_UPTIME {
                backoff = self.timing.restart_backoff;
            }
            self.shared.counters.restarts.add(1);
            log::warn!(%reason, wait_ms = backoff.as_millis(), "restarting member metadata gossip");
            if self.back_off(backoff).await {
                return;
            }
            backoff = (backoff * 2).min(RESTART_BACKOFF_MAX);
            generation = generation.saturating_add(1);
            self.recontact_known_peers();
        }
    }

    /// Sleeps for `backoff`. Returns `true` early if a stop is requested.
    async fn back_off(&self, backoff: Duration) -> bool {
        let deadline = Instant::now() + backoff;
        loop {
            if self.shared.commands().stop {
                return true;
            }
            tokio::select! {
                () = self.shared.commands_changed.notified() => {}
                () = sleep_until(deadline) => return false,
            }
        }
    }

    /// Clears the snapshot and schedules a contact with each peer in it, because a restarted
    /// chitchat knows no peers.
    fn recontact_known_peers(&mut self) {
        let now = Instant::now();
        let snapshot = self.shared.snapshot.swap(Arc::default());
        for entry in snapshot.nodes.values().filter(|entry| entry.addr != self.config.addr) {
            if self.contacts.len() < CONTACTS_MAX {
                self.contacts.insert(entry.addr, Contact { due: now, attempts: 0 });
            }
        }
    }

    /// Runs one chitchat instance until it fails or is stopped.
    async fn run_instance(&mut self, generation: u64, states: Vec<NodeState>) -> Exit {
        let config = self.chitchat_config(generation);
        let (messages, messages_rx) = mpsc::channel(MESSAGES_MAX);
        let transport = MeshTransport::new(MeshSocket {
            shared: Arc::clone(&self.shared),
            messages: messages_rx,
            outbox: self.outbox.clone(),
            wake: Arc::clone(&self.config.wake),
            own: config.chitchat_id.clone(),
            ignored: Digest::new(),
            gossip_interval: config.gossip_interval,
            redirect_at: Instant::now(),
        });
        let chitchat = match spawn_chitchat(config, vec![], &transport).await {
            Ok(chitchat) => chitchat,
            Err(error) => return Exit::Failed(error.to_string()),
        };
        restore(&mut *chitchat.chitchat().lock().await, states);
        let died = chitchat.termination_watcher();
        tokio::pin!(died);
        let mut snapshot_at = None;
        // Commands may have been issued before this instance started, so process them once up
        // front.
        self.shared.commands_changed.notify_one();
        let exit = loop {
            let contact_at = self.next_contact_at();
            tokio::select! {
                result = &mut died => {
                    break Exit::Failed(result.err().map_or_else(|| "task ended".to_owned(), |e| e.to_string()));
                }
                section = self.inbox.recv() => match section {
                    Some((from, section)) => self.handle_section(from, &section, &messages),
                    None => break Exit::Stopped,
                },
                () = self.shared.commands_changed.notified() => {
                    if self.shared.commands().stop {
                        break Exit::Stopped;
                    }
                    if let Err(reason) = self.apply_commands(&chitchat).await {
                        break Exit::Failed(reason);
                    }
                }
                () = self.shared.state_changed.notified() => {
                    snapshot_at.get_or_insert_with(|| Instant::now() + SNAPSHOT_DELAY);
                }
                () = sleep_until_opt(snapshot_at) => {
                    snapshot_at = None;
                    if let Err(exit) = chitchat.with_chitchat(|it| self.publish_snapshot(it)).await {
                        break exit;
                    }
                }
                () = sleep_until_opt(contact_at) => self.contact_next(&chitchat),
            }
        };
        // An error is either the failure that is already being reported or a hang. A hung task ends
        // when its queues close.
        let _ = timeout(STOP_TIMEOUT, chitchat.shutdown()).await;
        exit
    }

    fn chitchat_config(&self, generation: u64) -> ChitchatConfig {
        let interval = self.timing.gossip_interval;
        ChitchatConfig {
            chitchat_id: ChitchatId::new(&*self.config.node_id, generation, self.config.addr),
            cluster_id: self.config.cluster.clone(),
            gossip_interval: interval,
            listen_addr: self.config.addr,
            // Contacts come from the member list. Seeds would be a second, competing source.
            seed_nodes: Vec::new(),
            // The detector only selects gossip partners. A few minutes of samples are enough, and
            // they are stored for each of up to 1,000 peers.
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: 8.0,
                sampling_window_size: 32,
                max_interval: interval * 6,
                initial_interval: interval,
                dead_node_grace_period: GRACE_PERIOD,
            },
            marked_for_deletion_grace_period: GRACE_PERIOD,
            catchup_callback: None,
            extra_liveness_predicate: None,
        }
    }

    fn handle_section(
        &mut self,
        from: SocketAddr,
        section: &[u8],
        messages: &mpsc::Sender<(SocketAddr, Vec<u8>)>,
    ) {
        let counters = &self.shared.counters;
        counters.sections_in.add(1);
        match self.reassembler.push(from, section) {
            Reassembly::Incomplete => {}
            Reassembly::Malformed => counters.sections_malformed.add(1),
            Reassembly::Complete(message) => {
                if messages.try_send((from, message)).is_err() {
                    counters.messages_dropped.add(1);
                }
            }
        }
        counters.partials_evicted.add(self.reassembler.take_evicted());
    }

    async fn apply_commands(&mut self, chitchat: &ChitchatHandle) -> Result<(), String> {
        let (metadata, contacts) = {
            let mut commands = self.shared.commands();
            (commands.metadata.clone(), std::mem::take(&mut commands.contacts))
        };
        let now = Instant::now();
        let live = self.shared.roster().addrs();
        self.contacts.retain(|addr, _| live.contains(addr));
        for addr in contacts.into_iter().filter(|addr| live.contains(addr)) {
            if self.contacts.len() < CONTACTS_MAX || self.contacts.contains_key(&addr) {
                self.contacts.insert(addr, Contact { due: now, attempts: 0 });
            } else {
                self.shared.counters.contacts_refused.add(1);
            }
        }
        // A member that impersonates this peer can push our version to its maximum. Setting an
        // entry then panics, and it does so on this task rather than chitchat's.
        let set = |chitchat: &mut Chitchat| {
            catch_unwind(AssertUnwindSafe(|| {
                let state = chitchat.self_node_state();
                for (key, value) in &metadata {
                    state.set(key, value);
                }
            }))
            .map_err(|_| "cannot set this peer's metadata".to_owned())
        };
        chitchat.with_chitchat(set).await?;
        self.shared.state_changed.notify_one();
        Ok(())
    }

    fn publish_snapshot(&self, chitchat: &Chitchat) -> Result<(), Exit> {
        let (previous, states) = (self.shared.snapshot.load_full(), chitchat.node_states());
        let departed = self.shared.roster().departed(chitchat.self_chitchat_id(), states);
        if departed.len() >= DEPARTED_MAX || states.len() > STATES_MAX && !departed.is_empty() {
            let mut kept = states.clone();
            kept.retain(|id, _| !departed.contains(id));
            self.shared.snapshot.store(Arc::new(previous.updated(&kept)));
            return Err(Exit::Compacted(kept.into_values().collect()));
        }
        let snapshot = Snapshot { departed, ..previous.updated(states) };
        if snapshot.states > STATES_MAX {
            return Err(Exit::Failed(format!(
                "{} node states exceed the limit of {STATES_MAX}",
                snapshot.states
            )));
        }
        if snapshot.bytes > BYTES_MAX {
            return Err(Exit::Failed(format!(
                "{} bytes of metadata exceed the limit of {BYTES_MAX}",
                snapshot.bytes
            )));
        }
        self.shared.snapshot.store(Arc::new(snapshot));
        Ok(())
    }

    /// Returns when the next contact is due.
    fn next_contact_at(&self) -> Option<Instant> {
        let due = self.contacts.values().map(|contact| contact.due).min()?;
        Some(due.max(self.next_contact_allowed))
    }

    fn contact_next(&mut self, chitchat: &ChitchatHandle) {
        let next = self.contacts.iter().min_by_key(|(_, contact)| contact.due);
        let Some((&addr, &Contact { attempts, .. })) = next else {
            return;
        };
        // Always make the first attempt, because the stored metadata may be from the peer's
        // previous generation.
        let responded = attempts > 0 && self.shared.snapshot.load().has_metadata_from(addr);
        if responded || attempts >= CONTACT_ATTEMPTS_MAX {
            self.contacts.remove(&addr);
            return;
        }
        let now = Instant::now();
        self.next_contact_allowed = now + CONTACT_INTERVAL;
        let due = now + self.timing.gossip_interval;
        self.contacts.insert(addr, Contact { due, attempts: attempts + 1 });
        if chitchat.gossip(addr).is_err() {
            log::debug!(%addr, "peer not contacted: metadata gossip is stopping");
        }
    }
}

/// Copies the states that a compaction has kept into a new instance, with their versions.
fn restore(chitchat: &mut Chitchat, states: Vec<NodeState>) {
    for state in states {
        let entries = state.key_values_including_deleted();
        chitchat.reset_node_state_if_update(
            state.chitchat_id(),
            entries.map(|(key, value)| (key.to_owned(), value.clone())),
            state.max_version(),
            state.last_gc_version(),
        );
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn sleep_until_opt(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
