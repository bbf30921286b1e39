//! The assembly of a peer, without I/O: a [`Peer`] with its commands, watchers and views.
//!
//! The event loop and the simulator both drive a [`Station`], and a `Mesh` is a handle to one.
//! Application threads never access the state machine. They push to a bounded queue and read
//! atomically swapped snapshots.

mod diagnostics;
mod feed;
mod findings;
mod handle;
mod keys;
mod observer;
mod paths;
mod probation;
mod search;
mod silence;
mod view;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use weft_proto::id::PeerName;
use weft_proto::member::{Identity, MemberEvent, MemberState};
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

pub(crate) use self::diagnostics::Attachment;
use self::diagnostics::Diagnostics;
pub(crate) use self::feed::Feed;
pub(crate) use self::findings::loop_failed;
use self::handle::{COMMANDS_MAX, Command};
pub(crate) use self::handle::{Capacities, KeyCommand, Running, Shared, ShutdownGuard};
use self::keys::KeyChanges;
use self::observer::{Observed, Observer};
use self::probation::Probation;
use self::search::Search;
use self::watchers::Watchers;
use crate::bugs::Bug;
use crate::finding::code;
use crate::log;
use crate::peer::{Driver, Peer};
use crate::seeds::{Seed, SeedAddr, Seeds};
use crate::view::{BrokerStatus, Finding, Metrics, Severity, SocketStatus};

/// Interval between views while the state is changing and the view is being read.
const VIEW_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between views that are not being read, or of a peer without traffic. Membership changes
/// are published immediately.
const UNREAD_VIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long the peer keeps running after it announces its departure. The membership protocol
/// repeats the announcement, the last time after 300 ms.
const LEAVE_LINGER: Duration = Duration::from_millis(350);
/// How long it keeps running once a member knows of the departure and the records are safe. Nearby
/// members can fetch the last records in this time, and the others get them from a staying peer.
const ACKNOWLEDGED_LINGER: Duration = Duration::from_millis(10);
/// Time limit for leaving: the node's two seconds, plus time to drain the publish queue and
/// announce the departure. Anything unsent by then is lost.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// What a view reports about the transport and the metadata directory.
pub(crate) trait Surroundings {
    fn attachment(&self) -> Attachment;

    /// Returns `true` if packets stay on this host.
    fn is_local(&self) -> bool {
        false
    }

    fn multicast_group(&self) -> Option<SocketAddr> {
        None
    }

    fn broker_status(&self) -> Option<BrokerStatus> {
        None
    }

    fn socket_status(&self) -> SocketStatus {
        SocketStatus::default()
    }

    fn fill_metrics(&self, _metrics: &mut Metrics) {}

    /// Returns the metadata of the member that was started as `name`.
    fn facts(&self, _name: &str) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// Returns whether the metadata of `name` may date from before its generation `boot`.
    fn are_facts_outdated(&self, _name: &str, _boot: u64) -> bool {
        false
    }

    /// Sets an entry of this peer's metadata, if it fits.
    fn set_fact(&self, _key: &str, _value: &str) {}
}

/// A peer, and everything that connects it to the handles of its mesh.
pub(crate) struct Station {
    pub(crate) peer: Peer,
    pub(crate) shared: Arc<Shared>,
    commands: mpsc::Receiver<Command>,
    watchers: Watchers,
    /// The name that the peer was started with.
    name: PeerName,
    /// Whether the peer has neither multicast nor a broker to find others.
    needs_seed: bool,
    search: Search,
    probation: Probation,
    /// The seeds other than this peer: their addresses, and those that have none.
    other_seeds: (BTreeSet<SocketAddr>, Vec<String>),
    /// Seeds that a handle has set, and that the driver has to resolve.
    pub(crate) new_seeds: Option<Vec<Seed>>,
    pub(crate) startup_findings: Vec<Finding>,
    /// The warning about another peer with this peer's name, and when it was last raised.
    name_conflict: Option<(Finding, Instant)>,
    /// The latest processes whose names were taken over although they may be running, and when.
    displaced: Vec<(Identity, Instant)>,
    diagnostics: Diagnostics,
    started_at: Instant,
    /// Since when this peer has been able to look for others.
    searching_since: Instant,
    confirmed: bool,
    /// The deadline for stopping. Set once the peer starts to leave.
    stop_at: Option<Instant>,
    key_changes: KeyChanges,
    refresh_waiters: Vec<oneshot::Sender<()>>,
    view_published_at: Instant,
    /// Whether the state has changed since the last view.
    pub(crate) view_stale: bool,
}

impl Station {
    /// Assembles a peer around `node`, and returns it with the handle for its `Mesh`.
    pub(crate) fn new(node: Node, shared: Shared, needs_seed: bool, now: Now) -> (Self, Running) {
        let shared = Arc::new(shared);
        let (running, commands) = Running::new(Arc::clone(&shared));
        let (registry, queue) = (Arc::clone(&shared.registry), Arc::clone(&shared.queue));
        let station = Self {
            watchers: Watchers::new(&shared, &node),
            name: node.config().name.clone(),
            peer: Peer::new(node, registry, queue, &shared.services),
            shared,
            commands,
            needs_seed,
            search: Search::default(),
            probation: Probation::new(now.at),
            other_seeds: Default::default(),
            new_seeds: None,
            startup_findings: Vec::new(),
            name_conflict: None,
            displaced: Vec::new(),
            diagnostics: Diagnostics::default(),
            started_at: now.at,
            searching_since: now.at,
            confirmed: false,
            stop_at: None,
            key_changes: KeyChanges::default(),
            refresh_waiters: Vec::new(),
            view_published_at: Instant::ZERO,
            view_stale: true,
        };
        (station, running)
    }

    /// Runs one iteration: handles commands, steps the peer and serves the watchers.
    pub(crate) fn step(&mut self, driver: &mut impl Driver) {
        let time = driver.now();
        self.poll_commands(time);
        self.poll_search(time);
        let was_introduced = self.peer.node.is_introduced();
        let mut observer = Observer::new(driver, &mut self.watchers);
        self.peer.step(&mut observer);
        let Observed { had_activity, member_events, left } = observer.observed;
        if self.watchers.serve_requests(&self.peer.node, time) {
            self.shared.waker.wake_by_ref();
        }
        self.view_stale |= had_activity;
        if was_introduced != self.peer.node.is_introduced() {
            self.expedite_view();
            if let Some(warning) = self.join_warning() {
                log::warn!("{warning}");
            }
        }
        if !member_events.is_empty() {
            self.update_search(time);
        }
        for event in member_events {
            self.handle_member_event(time, event);
        }
        if let Some(confirmed) = left {
            // Other peers stop sending records to this one as soon as they see that it has left.
            self.shared.registry.stop();
            self.confirmed = confirmed;
            if let streams @ 1.. = self.peer.node.pending_handovers() {
                log::warn!(
                    streams,
                    "no staying peer has confirmed the records that this one acknowledged; if \
                     their origins have left too, other caches may keep old values until they expire"
                );
            }
            let alone = self.peer.node.live_members() == 0;
            let linger_until = time.at + if alone { Duration::ZERO } else { LEAVE_LINGER };
            self.stop_at = Some(self.stop_at.map_or(linger_until, |at| at.min(linger_until)));
        }
        if let Some(known_at) = self.peer.node.departure_known_at()
            && self.confirmed
            && self.peer.node.pending_handovers() == 0
        {
            self.stop_at = self.stop_at.map(|at| at.min(known_at + ACKNOWLEDGED_LINGER));
        }
    }

    /// Returns the earliest timer deadline, other than that of the next view.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let (search, probation) = (self.search.deadline(), self.probation.deadline());
        [self.peer.deadline(), self.stop_at, self.key_changes.deadline(), search, probation]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns `true` if a handle has asked the peer to leave, or the last one was dropped.
    pub(crate) fn is_asked_to_leave(&self) -> bool {
        self.shared.leave_requested.load(Ordering::Acquire) || self.commands.is_closed()
    }

    pub(crate) fn begin_leaving(&mut self, time: Now) {
        if self.stop_at.is_none() {
            self.peer.leave(time);
            self.stop_at = Some(time.at + LEAVE_TIMEOUT);
            let peer = self.peer.node.config().name.clone();
            log::info!(%peer, "leaving");
        }
    }

    /// Returns `true` once the peer has left, or has run out of time to do so.
    pub(crate) fn must_stop(&self, now: Instant) -> bool {
        self.stop_at.is_some_and(|at| at <= now)
    }

    /// Stops the caches and fails all calls. [`release`](Self::release) must follow.
    pub(crate) fn stop(&self) {
        self.shared.confirmed.store(self.confirmed, Ordering::Release);
        self.shared.was_last.store(self.is_last(), Ordering::Release);
        let is_undelivered = self.has_undelivered_records();
        if is_undelivered {
            self.shared.undelivered.store(true, Ordering::Release);
            log::warn!(
                "left, but no peer confirmed the last records; other caches may keep old values \
                 until they expire"
            );
        }
        let (open, in_doubt) = (self.shared.queue.writes(), self.shared.registry.writes_in_doubt());
        if open > 0 {
            log::warn!(
                writes = open,
                "left with writes in flight; if the source commits one later, other caches may \
                 keep the old value until it expires"
            );
        }
        if in_doubt > 0 {
            log::warn!(
                writes = in_doubt,
                "left within 36 s of dropping unfinished writes, or while holding their guards; if \
                 the source commits one later, other caches may keep the old value until \
                 it expires"
            );
        }
        self.shared.has_warned.store(is_undelivered || open + in_doubt > 0, Ordering::Release);
        self.shared.shutdown();
    }

    /// Returns `true` if records are unconfirmed although this peer has a seed, lacks its broker,
    /// or knows a member that has not left.
    fn has_undelivered_records(&self) -> bool {
        let node = &self.peer.node;
        let has_records = node.records_issued() > 0 || self.shared.queue.len() > 0;
        let has_members = || {
            node.members()
                .any(|(it, state)| state != MemberState::Left && it.name != node.config().name)
        };
        let expects_others = self.has_other_seeds() || self.diagnostics.may_have_strangers;
        !self.confirmed && has_records && (expects_others || has_members())
            || node.has_stranded_records()
    }

    /// Returns `true` if this peer has joined a mesh whose other members have left or are leaving.
    fn is_last(&self) -> bool {
        let node = &self.peer.node;
        let mut others = node.members().filter(|(it, _)| it.name != node.config().name);
        node.joined()
            && !self.diagnostics.may_have_strangers
            && others.all(|(it, state)| state == MemberState::Left || node.leaves_too(it.peer()))
            // The time affects only the durations.
            && node.absent_strangers(Now::default()).next().is_none()
    }

    /// Releases the callers that wait for the peer to stop.
    pub(crate) fn release(&mut self) {
        self.commands = mpsc::channel(1).1;
        (self.key_changes, self.refresh_waiters) = Default::default();
    }

    /// Sets whether the broker has yet to be reached. The search for other peers begins only then.
    pub(crate) fn set_awaits_broker(&mut self, awaits: bool, now: Instant) {
        if self.peer.services.set_awaits_broker(awaits, now) {
            self.searching_since = now;
        }
    }

    /// Replaces the resolved seeds. `is_own` recognises those that stand for this peer.
    pub(crate) fn set_seeds(&mut self, time: Now, seeds: Seeds, is_own: impl Fn(SeedAddr) -> bool) {
        if !seeds.is_empty() {
            self.peer.node.expect_others();
        }
        self.search.set_seeds(seeds, is_own, time);
        self.update_search(time);
        self.note_seeds();
        self.view_stale = true;
    }

    /// Returns whether the seeds should be resolved often, because they may lead to missing peers.
    pub(crate) fn is_searching(&self) -> bool {
        self.peer.node.live_members() == 0
            || self.search.is_apart && self.has_other_seeds()
            || self.probation.is_clearing
    }

    /// Returns whether the peer has met no other host, although there may be one.
    pub(crate) fn is_cut_off(&self) -> bool {
        let node = &self.peer.node;
        let knows_other_hosts =
            || node.members().any(|(it, _)| it.addr.ip() != node.config().addr.ip());
        self.search.is_apart && (self.has_other_seeds() || !node.joined() || knows_other_hosts())
    }

    fn has_other_seeds(&self) -> bool {
        !(self.other_seeds.0.is_empty() && self.other_seeds.1.is_empty())
    }

    fn update_search(&mut self, time: Now) {
        self.search.update(&mut self.peer.node, time);
        self.probation.update(&self.search, &self.peer.node, time);
        let others = (self.search.others(&self.peer.node), self.search.resolved.unresolved.clone());
        if others != self.other_seeds {
            self.other_seeds = others;
            self.note_seeds();
        }
    }

    fn note_seeds(&mut self) {
        self.peer.note_seeds(self.other_seeds.0.clone(), self.other_seeds.1.clone());
    }

    fn poll_search(&mut self, time: Now) {
        if self.search.deadline().is_some_and(|at| at <= time.at) {
            self.update_search(time);
            let is_silent = Bug::SkipsSweep.is(self.peer.bugs);
            for addr in self.search.sweep(&self.peer.node, time).into_iter().filter(|_| !is_silent)
            {
                self.peer.node.greet(time, addr);
            }
        }
        let was_clearing = self.probation.is_clearing;
        let Peer { node, bugs, .. } = &self.peer;
        self.probation.poll(&self.search, node, &self.shared.registry, time, *bugs);
        if was_clearing != self.probation.is_clearing {
            self.expedite_view();
        }
    }

    fn poll_commands(&mut self, time: Now) {
        if self.shared.leave_requested.load(Ordering::Acquire) {
            self.begin_leaving(time);
        }
        // A caller that queues a command after this point also wakes the loop.
        let mut taken = 0;
        while taken < COMMANDS_MAX {
            match self.commands.try_recv() {
                Ok(command) => {
                    taken += 1;
                    self.handle_command(time, command);
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    // The last handle was dropped.
                    self.begin_leaving(time);
                    break;
                }
            }
        }
        if taken > 0 {
            self.shared.commands_taken.notify_waiters();
        }
        if taken == COMMANDS_MAX {
            // The channel may have more commands, or may have been closed.
            self.shared.waker.wake_by_ref();
        }
        if self.key_changes.poll(&mut self.peer.node, time.at) {
            self.view_stale = true;
        }
    }

    fn handle_command(&mut self, time: Now, command: Command) {
        match command {
            Command::Keys(command, reply) => {
                self.key_changes.submit(&mut self.peer.node, time.at, command, reply);
            }
            Command::Refresh(reply) => self.refresh_waiters.push(reply),
            Command::Seeds(specs) => self.new_seeds = Some(specs),
            Command::Siblings(addrs) => {
                self.search.siblings = addrs;
                self.update_search(time);
            }
            #[cfg(feature = "sim")]
            Command::Panic => panic!("panic injected by a test"),
            Command::Forget(peer, reply) => {
                let was_unmet =
                    self.shared.registry.reports.unmet_members().remove(peer.as_str()).is_some();
                let forgotten = self.peer.node.forget_peer(time, &peer).max(was_unmet.into());
                let forgotten = forgotten.max(self.peer.services.forget(peer.as_str()).into());
                if forgotten > 0 {
                    log::warn!(%peer, forgotten, "peer forgotten by an operator");
                    self.expedite_view();
                }
                // The caller may have stopped waiting.
                let _ = reply.send(forgotten);
            }
        }
    }

    fn handle_member_event(&mut self, time: Now, event: MemberEvent) {
        self.expedite_view();
        match event {
            MemberEvent::Up(identity) => {
                log::info!(peer = %identity.name, addr = %identity.addr, "member up");
            }
            MemberEvent::Down(identity) => {
                log::info!(peer = %identity.name, addr = %identity.addr, "member down");
            }
            MemberEvent::Left(identity) => log::info!(peer = %identity.name, "member left"),
            MemberEvent::Renamed { old, new } => {
                let message =
                    if old.boot == new.boot { "member moved" } else { "member restarted" };
                self.note_successor(old, &new, time);
                log::info!(peer = %new.name, addr = %new.addr, "{message}");
            }
            MemberEvent::Moved { addr } if !self.peer.node.joined() => {
                log::info!(%addr, "this peer's advertised address changed");
            }
            MemberEvent::Moved { addr } => {
                log::warn!(%addr, "this peer's advertised address changed");
            }
            MemberEvent::Rejoined { bump } => {
                log::warn!(bump, "this peer had been declared down and has rejoined");
            }
            MemberEvent::NameConflict { other } => {
                let (own, other_name) = (&self.peer.node.config().name, &other.name);
                let warning = Finding::new(
                    code::DUPLICATE_NAME,
                    Severity::Warning,
                    format!(
                        "another live peer at {} has this peer's name {other_name}",
                        other.addr
                    ),
                    "give each peer a unique name",
                );
                if own == other_name {
                    self.name_conflict = Some((warning.clone(), time.at));
                    log::error!("{warning}");
                } else {
                    // The status shows this warning for as long as the other peer is live.
                    let own = own.clone();
                    log::error!("{warning} (this peer continues as {own})");
                }
            }
            MemberEvent::BootBehind { seen } => {
                log::warn!(
                    seen = seen.0,
                    "the mesh knows a later generation of this peer's name, so this peer raised \
                     its own; either the wall clock went backwards or another peer has the name"
                );
            }
        }
    }

    /// Makes the next view due at once.
    pub(crate) const fn expedite_view(&mut self) {
        (self.view_stale, self.view_published_at) = (true, Instant::ZERO);
    }

    /// Returns when to publish the next view, either because the current one is stale or because
    /// the diagnostics are due.
    pub(crate) fn view_deadline(&self) -> Option<Instant> {
        // Relaxed: an outdated value only delays the next view.
        let read = self.shared.view_read.load(Ordering::Relaxed);
        let interval = if read && self.view_stale { VIEW_INTERVAL } else { UNREAD_VIEW_INTERVAL };
        // Timers change the state too, which a reader must see although no packet arrives.
        let stale = (read || self.view_stale).then(|| self.view_published_at + interval);
        let diagnostics = self.diagnostics.deadline(self.searching_since);
        [stale, diagnostics, self.peer.services.findings_deadline()].into_iter().flatten().min()
    }

    pub(crate) fn is_view_due(&self, now: Instant) -> bool {
        self.view_deadline().is_some_and(|at| at <= now) || !self.refresh_waiters.is_empty()
    }

    pub(crate) fn publish_view(&mut self, time: Now, surroundings: &dyn Surroundings) {
        self.diagnostics.is_clearing = self.probation.is_clearing;
        self.diagnostics.update(
            &self.peer.node,
            &self.search,
            time,
            self.searching_since,
            surroundings.attachment(),
        );
        let isolation = self.alone_finding(surroundings).map(|it| Arc::new(it.to_string()));
        self.shared.registry.isolation.store(isolation);
        let view = self.build_view(time, surroundings);
        self.shared.view_read.store(false, Ordering::Relaxed);
        self.shared.view.store(Arc::new(view));
        self.shared.view_changed.notify_waiters();
        (self.view_stale, self.view_published_at) = (false, time.at);
        for reply in self.refresh_waiters.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply.send(());
        }
    }
}
