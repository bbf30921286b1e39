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

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::fragment::{Joined, Reassembler};
use super::shared::Shared;
use super::socket::{MeshSocket, MeshTransport};
use super::{CONTACTS_MAX, DirectoryConfig, GRACE, RESTART_WAIT_MAX, Tuning};
use crate::log;

/// Minimum interval between contacts. Three per second keeps a starting mesh from flooding a
/// joining peer.
const CONTACT_SPACING: Duration = Duration::from_millis(334);
/// Maximum attempts to contact an unresponsive peer, after which gossip has to discover it.
const CONTACT_TRIES_MAX: u8 = 5;
/// Minimum interval between snapshot rebuilds, regardless of the message rate.
const BOOK_DELAY: Duration = Duration::from_millis(200);
/// Maximum messages queued for chitchat (at most 1 MiB). Further messages are dropped.
const MESSAGES_MAX: usize = 16;
/// Maximum node states, including old generations. A larger digest would not fit in a message,
/// which makes chitchat fail. Exceeding the limit restarts chitchat with empty state.
const STATES_MAX: usize = 1100;
/// Maximum total metadata size: 64 KiB for each of 1,000 peers. Exceeding it restarts chitchat.
const BYTES_MAX: usize = 64 << 20;
/// Timeout for stopping chitchat. It normally stops after the current message, so this only matters
/// if it hangs.
const STOP_WAIT: Duration = Duration::from_secs(1);
/// Uptime after which the restart backoff is reset.
const GOOD_LIFE: Duration = Duration::from_secs(600);

/// Retry state for a peer that is being contacted.
#[derive(Clone, Copy, Debug)]
struct Contact {
    due: Instant,
    tries: u8,
}

/// The reason that a chitchat instance exited.
enum Ended {
    Stopped,
    Died(String),
}

/// The task that runs chitchat and restarts it on failure.
pub(super) struct Supervisor {
    config: DirectoryConfig,
    tuning: Tuning,
    shared: Arc<Shared>,
    inbox: mpsc::Receiver<(SocketAddr, Vec<u8>)>,
    outbox: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    join: Reassembler,
    contacts: BTreeMap<SocketAddr, Contact>,
    /// The earliest time of the next contact, for rate limiting.
    contact_from: Instant,
}

impl Supervisor {
    pub(super) fn new(
        config: DirectoryConfig,
        tuning: Tuning,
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
            tuning,
            shared,
            inbox,
            outbox,
            join: Reassembler::default(),
            contacts: BTreeMap::new(),
            contact_from: Instant::now(),
        }
    }

    /// Runs until a stop is requested or the handle is dropped.
    pub(super) async fn run(mut self) {
        let mut wait = self.tuning.restart_wait;
        let mut generation = self.config.boot;
        loop {
            let born = Instant::now();
            let reason = match self.live(generation).await {
                Ended::Stopped => return,
                Ended::Died(reason) => reason,
            };
            if born.elapsed() >= GOOD_LIFE {
                wait = self.tuning.restart_wait;
            }
            self.shared.counters.restarts.add(1);
            log::warn!(%reason, wait_ms = wait.as_millis(), "restarting member metadata gossip");
            if self.rest(wait).await {
                return;
            }
            wait = (wait * 2).min(RESTART_WAIT_MAX);
            generation = generation.saturating_add(1);
            self.contact_known();
        }
    }

    /// Sleeps for `backoff`. Returns `true` early if a stop is requested.
    async fn rest(&self, wait: Duration) -> bool {
        let until = Instant::now() + wait;
        loop {
            if self.shared.wishes().stop {
                return true;
            }
            tokio::select! {
                () = self.shared.wished.notified() => {}
                () = sleep_until(until) => return false,
            }
        }
    }

    /// Clears the snapshot and schedules a contact with each peer in it, because a restarted
    /// chitchat knows no peers.
    fn contact_known(&mut self) {
        let now = Instant::now();
        let book = self.shared.book.swap(Arc::default());
        for entry in book.nodes.values().filter(|entry| entry.addr != self.config.addr) {
            if self.contacts.len() < CONTACTS_MAX {
                self.contacts.insert(entry.addr, Contact { due: now, tries: 0 });
            }
        }
    }

    /// Runs one chitchat instance until it fails or is stopped.
    async fn live(&mut self, generation: u64) -> Ended {
        let (messages, messages_out) = mpsc::channel(MESSAGES_MAX);
        let transport = MeshTransport::new(MeshSocket {
            shared: Arc::clone(&self.shared),
            messages: messages_out,
            outbox: self.outbox.clone(),
            wake: Arc::clone(&self.config.wake),
        });
        let chitchat =
            match spawn_chitchat(self.chitchat_config(generation), vec![], &transport).await {
                Ok(chitchat) => chitchat,
                Err(error) => return Ended::Died(error.to_string()),
            };
        let died = chitchat.termination_watcher();
        tokio::pin!(died);
        let mut book_at = None;
        // Commands may have been issued before this instance started, so process them once up
        // front.
        self.shared.wished.notify_one();
        let ended = loop {
            let contact_at = self.contact_at();
            tokio::select! {
                result = &mut died => {
                    break Ended::Died(result.err().map_or_else(|| "task ended".to_owned(), |e| e.to_string()));
                }
                section = self.inbox.recv() => match section {
                    Some((from, section)) => self.read(from, &section, &messages),
                    None => break Ended::Stopped,
                },
                () = self.shared.wished.notified() => {
                    if self.shared.wishes().stop {
                        break Ended::Stopped;
                    }
                    if let Err(reason) = self.take_wishes(&chitchat).await {
                        break Ended::Died(reason);
                    }
                }
                () = self.shared.moved.notified() => {
                    book_at.get_or_insert_with(|| Instant::now() + BOOK_DELAY);
                }
                () = at(book_at) => {
                    book_at = None;
                    if let Err(reason) = self.write_book(&chitchat).await {
                        break Ended::Died(reason);
                    }
                }
                () = at(contact_at) => self.contact(&chitchat),
            }
        };
        // An error is either the failure that is already being reported or a hang. A hung task ends
        // when its queues close.
        let _ = timeout(STOP_WAIT, chitchat.shutdown()).await;
        ended
    }

    fn chitchat_config(&self, generation: u64) -> ChitchatConfig {
        let interval = self.tuning.gossip_interval;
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
                dead_node_grace_period: GRACE,
            },
            marked_for_deletion_grace_period: GRACE,
            catchup_callback: None,
            extra_liveness_predicate: None,
        }
    }

    fn read(
        &mut self,
        from: SocketAddr,
        section: &[u8],
        messages: &mpsc::Sender<(SocketAddr, Vec<u8>)>,
    ) {
        let counters = &self.shared.counters;
        counters.sections_in.add(1);
        match self.join.push(from, section) {
            Joined::Waiting => {}
            Joined::Malformed => counters.sections_malformed.add(1),
            Joined::Message(message) => {
                if messages.try_send((from, message)).is_err() {
                    counters.messages_dropped.add(1);
                }
            }
        }
        counters.partials_evicted.add(self.join.take_evicted());
    }

    async fn take_wishes(&mut self, chitchat: &ChitchatHandle) -> Result<(), String> {
        let (own, contacts) = {
            let mut wishes = self.shared.wishes();
            (wishes.own.clone(), std::mem::take(&mut wishes.contacts))
        };
        let now = Instant::now();
        for addr in contacts {
            if self.contacts.len() < CONTACTS_MAX || self.contacts.contains_key(&addr) {
                self.contacts.insert(addr, Contact { due: now, tries: 0 });
            } else {
                self.shared.counters.contacts_refused.add(1);
            }
        }
        // A member that impersonates this peer can push our version to its maximum. Setting an
        // entry then panics, and it does so on this task rather than chitchat's.
        let set = |chitchat: &mut chitchat::Chitchat| {
            catch_unwind(AssertUnwindSafe(|| {
                let state = chitchat.self_node_state();
                for (key, value) in &own {
                    state.set(key, value);
                }
            }))
            .map_err(|_| "cannot set this peer's metadata".to_owned())
        };
        chitchat.with_chitchat(set).await?;
        self.shared.moved.notify_one();
        Ok(())
    }

    async fn write_book(&self, chitchat: &ChitchatHandle) -> Result<(), String> {
        let before = self.shared.book.load_full();
        let book = chitchat.with_chitchat(|chitchat| before.next(chitchat.node_states())).await;
        if book.states > STATES_MAX {
            return Err(format!("{} node states exceed the limit of {STATES_MAX}", book.states));
        }
        if book.bytes > BYTES_MAX {
            return Err(format!(
                "{} bytes of metadata exceed the limit of {BYTES_MAX}",
                book.bytes
            ));
        }
        self.shared.book.store(Arc::new(book));
        Ok(())
    }

    /// Returns when the next contact is due.
    fn contact_at(&self) -> Option<Instant> {
        let due = self.contacts.values().map(|contact| contact.due).min()?;
        Some(due.max(self.contact_from))
    }

    fn contact(&mut self, chitchat: &ChitchatHandle) {
        let next = self.contacts.iter().min_by_key(|(_, contact)| contact.due);
        let Some((&addr, &Contact { tries, .. })) = next else {
            return;
        };
        // Always make the first attempt, because the stored metadata may be from the peer's
        // previous generation.
        let answered = tries > 0 && self.shared.book.load().knows(addr);
        if answered || tries >= CONTACT_TRIES_MAX {
            self.contacts.remove(&addr);
            return;
        }
        let now = Instant::now();
        self.contact_from = now + CONTACT_SPACING;
        let due = now + self.tuning.gossip_interval;
        self.contacts.insert(addr, Contact { due, tries: tries + 1 });
        if chitchat.gossip(addr).is_err() {
            log::debug!(%addr, "peer not contacted: metadata gossip is stopping");
        }
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn at(when: Option<Instant>) {
    match when {
        Some(when) => sleep_until(when).await,
        None => std::future::pending().await,
    }
}
