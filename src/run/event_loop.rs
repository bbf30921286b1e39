//! The event loop: drives the peer, handles commands and publishes status snapshots.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot, watch};
use weft_proto::member::MemberEvent;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use super::diagnostics::Diagnostics;
use super::interfaces::Interfaces;
use super::io::Io;
use super::keys::KeyChanges;
use super::seeds::{Resolver, Seeds};
use super::sockets::Sockets;
use super::watchers::Watchers;
use super::{COMMANDS_MAX, Command, End, Settings, Shared, now};
use crate::directory::Directory;
use crate::log;
use crate::net;
use crate::peer::Peer;
use crate::view::Metrics;

/// Interval between views while the state is changing and the view is being read.
const VIEW_EVERY: Duration = Duration::from_millis(50);
/// Interval between views that are not being read. Membership changes are published immediately.
const VIEW_UNREAD_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between checks that the cache housekeeping threads are running. The loop does
/// not wake up just for this check.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long the loop keeps running after it announces its departure. The membership protocol
/// repeats the announcement twice, the last time after 300 ms.
const GOODBYE: Duration = Duration::from_millis(350);

/// Time limit for leaving: the node's two seconds, plus time to drain the publish queue and
/// announce the departure. Anything unsent by then is lost.
const LEAVE_WITHIN: Duration = Duration::from_secs(3);

/// Maximum number of members and seeds whose route is looked up when the host's addresses change.
const DIRECTIONS_MAX: usize = 16;

/// The state owned by the event loop thread.
pub(crate) struct EventLoop {
    /// Declared first, so that a panic is reported before any other field is dropped.
    _end: End,
    pub(super) settings: Settings,
    pub(super) peer: Peer,
    pub(super) io: Io,
    shared: Arc<Shared>,
    commands: mpsc::Receiver<Command>,
    resolver: Resolver,
    seeds: watch::Receiver<Seeds>,
    interfaces: Interfaces,
    pub(super) warnings: Vec<String>,
    /// The warning about another peer with this peer's name, and when it was last raised.
    pub(super) namesake: Option<(String, Instant)>,
    pub(super) seed_warnings: Vec<String>,
    pub(super) diagnostics: Diagnostics,
    pub(super) started_at: Instant,
    confirmed: bool,
    /// The deadline for stopping. Set once the peer starts to leave.
    stop_at: Option<Instant>,
    key_changes: KeyChanges,
    refreshes: Vec<oneshot::Sender<()>>,
    view_at: Instant,
    view_stale: bool,
    /// When to next check the cache housekeeping threads.
    look_at: Instant,
}

impl EventLoop {
    #[expect(clippy::too_many_arguments, reason = "called only by `open`, which creates them")]
    pub(super) fn new(
        settings: Settings,
        node: Node,
        sockets: Sockets,
        shared: Arc<Shared>,
        commands: mpsc::Receiver<Command>,
        directory: Directory,
        resolver: Resolver,
        interfaces: Interfaces,
        warnings: Vec<String>,
    ) -> Self {
        let watchers = Watchers::new(Arc::clone(&shared.watchers), &node);
        let mut event_loop = Self {
            _end: End(Arc::clone(&shared)),
            settings,
            peer: Peer::new(node, &shared.spaces, Arc::clone(&shared.queue)),
            io: Io::new(sockets, directory, watchers),
            shared,
            commands,
            seeds: resolver.watch(),
            resolver,
            interfaces,
            warnings,
            namesake: None,
            seed_warnings: Vec::new(),
            diagnostics: Diagnostics::default(),
            started_at: now().at,
            confirmed: false,
            stop_at: None,
            key_changes: KeyChanges::default(),
            refreshes: Vec::new(),
            view_at: Instant::ZERO,
            view_stale: true,
            look_at: Instant::ZERO,
        };
        event_loop.take_interfaces(now());
        event_loop.use_seeds(now());
        event_loop.publish_view(now());
        event_loop
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Runs until the peer has left the mesh. Returns the background tasks for the caller to stop.
    pub(super) fn run(mut self) -> (Directory, Resolver) {
        let is_over = || self.shared.leave.load(Ordering::Acquire) || self.commands.is_closed();
        self.shared.registry.resumption().wait_for_caches(is_over);
        loop {
            let moment = now();
            self.take_commands(moment);
            self.take_interfaces(moment);
            self.take_seeds(moment);
            self.take_directory();
            self.peer.turn(&mut self.io);
            for (to, bytes) in self.io.sockets.take_too_large() {
                self.peer.node.handle_refused(now(), to, bytes);
            }
            if self.io.watchers.answer(&self.peer.node, moment) {
                self.shared.wake.wake();
            }
            self.take_news(moment);
            if self.stop_at.is_some_and(|at| at <= now().at) {
                break;
            }
            self.refresh_view(moment);
            if self.look_at <= moment.at {
                self.look_at = moment.at + LOOK_EVERY;
                self.shared.registry.look_after_threads();
            }
            self.sleep();
        }
        self.view_stale = true;
        self.publish_view(now());
        self.shared.confirmed.store(self.confirmed, Ordering::Release);
        self.shared.end();
        // Closing the command channel releases callers that wait for the loop to stop. They may
        // rebind the port or exit at once, so close the sockets first.
        drop(self.io.sockets);
        drop(self.commands);
        (self.io.directory, self.resolver)
    }

    fn take_commands(&mut self, moment: Now) {
        if self.shared.leave.load(Ordering::Acquire) {
            self.begin_leaving(moment);
        }
        // A caller that queues a command after this point also wakes the loop.
        let mut taken = 0;
        while taken < COMMANDS_MAX {
            match self.commands.try_recv() {
                Ok(command) => {
                    taken += 1;
                    self.handle_command(moment, command);
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    // The last handle was dropped.
                    self.begin_leaving(moment);
                    break;
                }
            }
        }
        if taken > 0 {
            self.shared.commands_taken.notify_waiters();
        }
        if taken == COMMANDS_MAX {
            // The channel may have more commands, or may have been closed.
            self.shared.wake.wake();
        }
        if self.key_changes.look(&mut self.peer.node, moment.at) {
            self.view_stale = true;
        }
    }

    fn begin_leaving(&mut self, moment: Now) {
        if self.stop_at.is_none() {
            self.peer.leave(moment);
            self.stop_at = Some(moment.at + LEAVE_WITHIN);
            let peer = self.peer.node.config().name.clone();
            log::info!(%peer, "leaving");
        }
    }

    fn handle_command(&mut self, moment: Now, command: Command) {
        match command {
            Command::Keys(command, answer) => {
                self.key_changes.begin(&mut self.peer.node, moment.at, command, answer);
            }
            Command::Refresh(answer) => self.refreshes.push(answer),
            #[cfg(feature = "sim")]
            Command::Panic => panic!("panic injected by a test"),
            Command::Forget(peer, answer) => {
                let forgotten = self.peer.node.forget_peer(moment, &peer);
                if forgotten > 0 {
                    log::warn!(%peer, forgotten, "peer forgotten by an operator");
                    self.view_stale = true;
                }
                // The caller may have stopped waiting.
                let _ = answer.send(forgotten);
            }
        }
    }

    fn take_directory(&mut self) {
        while let Some((to, bytes)) = self.io.directory.poll_transmit() {
            if !self.peer.node.send_directory(to, &bytes) {
                break;
            }
        }
    }

    /// Handles the events of the last iteration, other than their effects on the caches.
    fn take_news(&mut self, moment: Now) {
        self.view_stale |= std::mem::take(&mut self.io.is_news);
        for event in std::mem::take(&mut self.io.members) {
            self.note_member(moment, event);
        }
        if let Some(confirmed) = self.io.left.take() {
            // Other peers stop sending records to this one as soon as they see that it has left.
            self.shared.registry.stop();
            self.confirmed = confirmed;
            let alone = self.peer.node.live_members() == 0;
            let last = moment.at + if alone { Duration::ZERO } else { GOODBYE };
            self.stop_at = Some(self.stop_at.map_or(last, |at| at.min(last)));
        }
    }

    fn note_member(&mut self, moment: Now, event: MemberEvent) {
        self.view_stale = true;
        self.view_at = Instant::ZERO;
        match event {
            MemberEvent::Up(identity) => {
                self.io.directory.contact(identity.addr);
                log::info!(peer = %identity.name, addr = %identity.addr, "member up");
            }
            MemberEvent::Down(identity) => {
                log::info!(peer = %identity.name, addr = %identity.addr, "member down");
            }
            MemberEvent::Left(identity) => log::info!(peer = %identity.name, "member left"),
            MemberEvent::Renamed { old, new } => {
                let what = if old.boot == new.boot { "member moved" } else { "member restarted" };
                self.io.directory.contact(new.addr);
                log::info!(peer = %new.name, addr = %new.addr, "{what}");
            }
            MemberEvent::Moved { addr } => {
                log::warn!(%addr, "this peer's advertised address changed");
            }
            MemberEvent::Rejoined { bump } => {
                log::warn!(bump, "this peer had been declared down and has rejoined");
            }
            MemberEvent::NameConflict { other } => {
                let (own, theirs) = (&self.peer.node.config().name, &other.name);
                let warning = format!(
                    "another live peer at {} has this peer's name {theirs}; give each peer a \
                     unique name",
                    other.addr
                );
                if own == theirs {
                    self.namesake = Some((warning.clone(), moment.at));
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

    fn take_interfaces(&mut self, moment: Now) {
        if let Some(addresses) = self.interfaces.changed_addresses() {
            self.use_addresses(moment, addresses);
        }
        if let Some(chosen) = self.interfaces.changed_multicast()
            && let Some(port) = &mut self.io.sockets.multicast
        {
            // Failures are already logged, and the status warns if multicast reaches no other host.
            let _ = port.rejoin(chosen);
            let on: Vec<_> = port.group().interfaces().iter().map(|one| &*one.name).collect();
            let on = on.join(" ");
            log::info!(%on, "network interfaces changed; rejoined the multicast group");
            self.view_stale = true;
        }
    }

    /// Passes the host's addresses to the node, ordered by how many members and seeds are routed
    /// from each.
    fn use_addresses(&mut self, moment: Now, mut addresses: Vec<SocketAddr>) {
        let own = &self.peer.node.config().name;
        let others = self.peer.node.members().filter(|(identity, _)| identity.name != *own);
        let others = others.map(|(identity, _)| identity.addr.ip());
        let seeds = self.seeds.borrow().addrs.clone().into_iter().map(|seed| seed.ip());
        let facing: Vec<IpAddr> =
            others.chain(seeds).take(DIRECTIONS_MAX).filter_map(net::facing).collect();
        let has_others =
            self.peer.node.members().count() > 1 || !self.seeds.borrow().addrs.is_empty();
        if has_others && facing.is_empty() {
            // The network is temporarily down: no remaining address has a route to any peer.
            return;
        }
        let leading = |addr: &SocketAddr| facing.iter().filter(|ip| **ip == addr.ip()).count();
        addresses.sort_by_key(|addr| Reverse(leading(addr)));
        self.peer.node.set_addresses(moment, addresses);
        self.view_stale = true;
    }

    fn take_seeds(&mut self, moment: Now) {
        // This cannot fail, because the resolver lives as long as the loop.
        if self.seeds.has_changed().unwrap_or(false) {
            self.use_seeds(moment);
        }
    }

    fn use_seeds(&mut self, moment: Now) {
        let seeds = self.seeds.borrow_and_update().clone();
        self.diagnostics.seeds(&seeds.addrs, self.peer.node.config().addr);
        let bound = self.io.sockets.port.local_addr();
        let is_own = |seed: &SocketAddr| {
            let is_local = || bound.ip().is_unspecified() && net::is_here(seed.ip());
            *seed == bound || seed.port() == bound.port() && is_local()
        };
        let others = seeds.addrs.iter().copied().filter(|seed| !is_own(seed));
        self.peer.discovery.set_seeds(others.collect(), seeds.unresolved);
        self.peer.node.set_seeds(moment, seeds.addrs);
        self.seed_warnings = seeds.warnings;
        self.view_stale = true;
    }

    /// Returns when to publish the next view, either because the current one is stale or because
    /// the diagnostics are due.
    fn view_due(&self) -> Option<Instant> {
        // Relaxed: an outdated value only delays the next view.
        let read = self.shared.view_read.load(Ordering::Relaxed);
        let every = if read { VIEW_EVERY } else { VIEW_UNREAD_EVERY };
        let stale = self.view_stale.then(|| self.view_at + every);
        stale.into_iter().chain(self.diagnostics.due(self.started_at)).min()
    }

    fn refresh_view(&mut self, moment: Now) {
        let due = self.view_due().is_some_and(|at| at <= moment.at);
        if due || !self.refreshes.is_empty() {
            self.publish_view(moment);
            for answer in self.refreshes.drain(..) {
                // The caller may have stopped waiting.
                let _ = answer.send(());
            }
        }
    }

    fn publish_view(&mut self, moment: Now) {
        let bound = self.io.sockets.port.local_addr();
        let multicast = self.io.sockets.multicast.as_ref();
        self.diagnostics.look(&self.peer.node, moment, self.started_at, bound, multicast);
        self.announce_replicated();
        let view = self.build_view(moment);
        self.shared.view_read.store(false, Ordering::Relaxed);
        self.shared.view.store(Arc::new(view));
        self.shared.view_changed.notify_waiters();
        self.view_at = moment.at;
        self.view_stale = false;
    }

    /// Collects the metrics of the node and the event loop. `Mesh::metrics` adds the others.
    pub(super) fn metrics(&self) -> Metrics {
        let node = &self.peer.node;
        let (outstanding, window, lagging) = node.flow();
        let (log, log_max) = node.log_bytes();
        let mut metrics = Metrics {
            running: true,
            repairs_open: node.open_repairs() as u64,
            members_live: node.live_members() as u64 + 1,
            window_bytes: window,
            outstanding_bytes: outstanding,
            receivers_lagging: lagging as u64,
            log_bytes: log as u64,
            log_bytes_max: log_max as u64,
            log_summary_bytes: node.summary_bytes() as u64,
            records_missing: node.streams().map(|stream| stream.missing).sum(),
            queue_records: self.shared.queue.len() as u64,
            queue_records_max: self.shared.queue.capacity() as u64,
            publish_wait_times: self.shared.queue.wait_times(),
            directory_drops: self.io.directory.stats().drops(),
            ..Metrics::from_node_stats(&node.stats())
        };
        self.io.sockets.fill_metrics(&mut metrics);
        self.io.watchers.fill_metrics(&mut metrics);
        metrics
    }

    /// Returns the earliest timer deadline.
    fn deadline(&self) -> Option<Instant> {
        [self.peer.deadline(), self.view_due(), self.stop_at, self.key_changes.due()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Sleeps until a datagram arrives, another thread wakes the loop or a timer expires.
    fn sleep(&mut self) {
        // Records that do not fit in the send window must not keep the loop awake.
        let takes = |priority| self.peer.node.has_room_for(priority);
        let timeout = if !self.shared.queue.prepare_sleep(takes) {
            // More records are ready to publish, so poll the sockets without blocking.
            Some(Duration::ZERO)
        } else {
            self.deadline().map(|deadline| deadline.saturating_since(now().at))
        };
        self.io.sockets.sleep(&self.shared.wake, timeout);
        self.shared.queue.awake();
    }
}
