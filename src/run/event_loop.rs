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
use weft_proto::wire::note::Priority;

use super::diagnostics::{Attachment, Diagnostics};
use super::gathering::{Gathering, Iteration};
use super::interfaces::Interfaces;
use super::io::Io;
use super::keys::KeyChanges;
use super::seeds::{Resolver, Seeds};
use super::transport::Transport;
use super::watchers::Watchers;
use super::{COMMANDS_MAX, Command, Settings, Shared, ShutdownGuard, now};
use crate::directory::Directory;
use crate::log;
use crate::net;
use crate::peer::Peer;
use crate::view::{Finding, Metrics};

/// Interval between views while the state is changing and the view is being read.
const VIEW_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between views that are not being read. Membership changes are published immediately.
const UNREAD_VIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between checks that the cache housekeeping threads are running. The loop does
/// not wake up just for this check.
const THREAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the loop keeps running after it announces its departure. The membership protocol
/// repeats the announcement twice, the last time after 300 ms.
const LEAVE_LINGER: Duration = Duration::from_millis(350);

/// Time limit for leaving: the node's two seconds, plus time to drain the publish queue and
/// announce the departure. Anything unsent by then is lost.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of members and seeds whose route is looked up when the host's addresses change.
const ROUTE_LOOKUPS_MAX: usize = 16;

/// The state owned by the event loop thread.
pub(crate) struct EventLoop {
    /// Declared first, so that a panic is reported before any other field is dropped.
    _shutdown: ShutdownGuard,
    pub(super) settings: Settings,
    pub(super) peer: Peer,
    pub(super) io: Io,
    shared: Arc<Shared>,
    commands: mpsc::Receiver<Command>,
    resolver: Resolver,
    pub(super) seeds: watch::Receiver<Seeds>,
    interfaces: Interfaces,
    pub(super) startup_findings: Vec<Finding>,
    /// The warning about another peer with this peer's name, and when it was last raised.
    pub(super) name_conflict: Option<(String, Instant)>,
    pub(super) seed_warnings: Vec<String>,
    pub(super) diagnostics: Diagnostics,
    pub(super) started_at: Instant,
    confirmed: bool,
    /// The deadline for stopping. Set once the peer starts to leave.
    stop_at: Option<Instant>,
    key_changes: KeyChanges,
    gathering: Gathering,
    refresh_waiters: Vec<oneshot::Sender<()>>,
    view_published_at: Instant,
    view_stale: bool,
    /// When to next check the cache housekeeping threads.
    next_thread_check: Instant,
}

impl EventLoop {
    #[expect(clippy::too_many_arguments, reason = "called only by `open`, which creates them")]
    pub(super) fn new(
        settings: Settings,
        node: Node,
        transport: Transport,
        shared: Arc<Shared>,
        commands: mpsc::Receiver<Command>,
        directory: Directory,
        resolver: Resolver,
        interfaces: Interfaces,
        startup_findings: Vec<Finding>,
    ) -> Self {
        let watchers = Watchers::new(Arc::clone(&shared.watchers), &node);
        let mut event_loop = Self {
            _shutdown: ShutdownGuard(Arc::clone(&shared)),
            gathering: Gathering::new(shared.queue.capacity()),
            settings,
            peer: Peer::new(
                node,
                &shared.replicas,
                Arc::clone(&shared.extensions),
                Arc::clone(&shared.queue),
            ),
            io: Io::new(transport, directory, watchers),
            shared,
            commands,
            seeds: resolver.watch(),
            resolver,
            interfaces,
            startup_findings,
            name_conflict: None,
            seed_warnings: Vec::new(),
            diagnostics: Diagnostics::default(),
            started_at: now().at,
            confirmed: false,
            stop_at: None,
            key_changes: KeyChanges::default(),
            refresh_waiters: Vec::new(),
            view_published_at: Instant::ZERO,
            view_stale: true,
            next_thread_check: Instant::ZERO,
        };
        event_loop.peer.replicas.admission.min_members = event_loop.settings.min_members;
        event_loop.poll_interfaces(now());
        event_loop.update_seeds(now());
        event_loop.publish_view(now());
        event_loop
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Runs until the peer has left the mesh. Returns the background tasks for the caller to stop.
    pub(super) fn run(mut self) -> (Directory, Resolver) {
        let should_stop =
            || self.shared.leave_requested.load(Ordering::Acquire) || self.commands.is_closed();
        self.shared.registry.resumption().wait_for_caches(should_stop);
        loop {
            let time = now();
            self.poll_commands(time);
            self.poll_interfaces(time);
            self.poll_seeds(time);
            self.poll_directory();
            self.step();
            if self.io.watchers.serve_requests(&self.peer.node, time) {
                self.shared.waker.wake();
            }
            self.handle_events(time);
            if self.stop_at.is_some_and(|at| at <= now().at) {
                break;
            }
            self.refresh_view(time);
            if self.next_thread_check <= time.at {
                self.next_thread_check = time.at + THREAD_CHECK_INTERVAL;
                self.shared.registry.restart_threads();
            }
            self.sleep();
        }
        self.view_stale = true;
        self.publish_view(now());
        self.shared.confirmed.store(self.confirmed, Ordering::Release);
        self.shared.shutdown();
        // Closing the command channel releases callers that wait for the loop to stop. They may
        // rebind the port or exit at once, so close the sockets first.
        drop(self.io.transport);
        drop(self.commands);
        (self.io.directory, self.resolver)
    }

    /// Runs one iteration of the peer, and passes on what only its transport can observe.
    fn step(&mut self) {
        if let Transport::Broker(port) = &mut self.io.transport {
            let was_connected = port.is_connected();
            self.view_stale |= port.poll(&mut self.peer.node);
            if was_connected != port.is_connected() {
                self.view_published_at = Instant::ZERO;
            }
            self.peer.is_gathering = self.gathering.begin_iteration(now().at);
        }
        self.peer.step(&mut self.io);
        match &mut self.io.transport {
            Transport::Udp(sockets) => {
                for (to, bytes) in sockets.take_too_large() {
                    self.peer.node.handle_refused(now(), to, bytes);
                }
            }
            Transport::Broker(port) => {
                let iteration = Iteration {
                    dequeued: self.peer.dequeued,
                    still_queued: self.shared.queue.len(),
                    is_connected: port.is_connected(),
                };
                self.gathering.end_iteration(now().at, iteration);
            }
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
            self.shared.waker.wake();
        }
        if self.key_changes.poll(&mut self.peer.node, time.at) {
            self.view_stale = true;
        }
    }

    fn begin_leaving(&mut self, time: Now) {
        if self.stop_at.is_none() {
            self.peer.leave(time);
            self.stop_at = Some(time.at + LEAVE_TIMEOUT);
            let peer = self.peer.node.config().name.clone();
            log::info!(%peer, "leaving");
        }
    }

    fn handle_command(&mut self, time: Now, command: Command) {
        match command {
            Command::Keys(command, reply) => {
                self.key_changes.submit(&mut self.peer.node, time.at, command, reply);
            }
            Command::Refresh(reply) => self.refresh_waiters.push(reply),
            Command::Seeds(_) if self.io.transport.broker().is_some() => {}
            Command::Seeds(specs) => self.resolver.set_specs(specs),
            #[cfg(feature = "sim")]
            Command::Panic => panic!("panic injected by a test"),
            Command::Forget(peer, reply) => {
                let forgotten = self.peer.node.forget_peer(time, &peer);
                if forgotten > 0 {
                    log::warn!(%peer, forgotten, "peer forgotten by an operator");
                    self.view_stale = true;
                }
                // The caller may have stopped waiting.
                let _ = reply.send(forgotten);
            }
        }
    }

    fn poll_directory(&mut self) {
        while let Some((to, bytes)) = self.io.directory.poll_transmit() {
            if !self.peer.node.send_directory(to, &bytes) {
                break;
            }
        }
    }

    /// Handles the events of the last iteration, other than their effects on the caches.
    fn handle_events(&mut self, time: Now) {
        self.view_stale |= std::mem::take(&mut self.io.had_activity);
        for event in std::mem::take(&mut self.io.member_events) {
            self.handle_member_event(time, event);
        }
        if let Some(confirmed) = self.io.left.take() {
            // Other peers stop sending records to this one as soon as they see that it has left.
            self.shared.registry.stop();
            self.confirmed = confirmed;
            let alone = self.peer.node.live_members() == 0;
            let linger_until = time.at + if alone { Duration::ZERO } else { LEAVE_LINGER };
            self.stop_at = Some(self.stop_at.map_or(linger_until, |at| at.min(linger_until)));
        }
    }

    fn handle_member_event(&mut self, time: Now, event: MemberEvent) {
        self.view_stale = true;
        self.view_published_at = Instant::ZERO;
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
                let message =
                    if old.boot == new.boot { "member moved" } else { "member restarted" };
                self.io.directory.contact(new.addr);
                log::info!(peer = %new.name, addr = %new.addr, "{message}");
            }
            MemberEvent::Moved { addr } => {
                log::warn!(%addr, "this peer's advertised address changed");
            }
            MemberEvent::Rejoined { bump } => {
                log::warn!(bump, "this peer had been declared down and has rejoined");
            }
            MemberEvent::NameConflict { other } => {
                let (own, other_name) = (&self.peer.node.config().name, &other.name);
                let warning = format!(
                    "another live peer at {} has this peer's name {other_name}; give each peer a \
                     unique name",
                    other.addr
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

    fn poll_interfaces(&mut self, time: Now) {
        if let Some(addresses) = self.interfaces.changed_addresses() {
            self.update_addresses(time, addresses);
        }
        if let Some(chosen) = self.interfaces.changed_multicast()
            && let Transport::Udp(sockets) = &mut self.io.transport
            && let Some(port) = &mut sockets.multicast
        {
            // Failures are already logged, and the status warns if multicast reaches no other host.
            let _ = port.rejoin(chosen);
            let on: Vec<_> =
                port.group().interfaces().iter().map(|interface| &*interface.name).collect();
            let on = on.join(" ");
            log::info!(%on, "network interfaces changed; rejoined the multicast group");
            self.view_stale = true;
        }
    }

    /// Passes the host's addresses to the node, ordered by how many members and seeds are routed
    /// from each.
    fn update_addresses(&mut self, time: Now, mut addresses: Vec<SocketAddr>) {
        let own = &self.peer.node.config().name;
        let others = self.peer.node.members().filter(|(identity, _)| identity.name != *own);
        let others = others.map(|(identity, _)| identity.addr.ip());
        let seeds = self.seeds.borrow().addrs.clone().into_iter().map(|seed| seed.ip());
        let sources: Vec<IpAddr> =
            others.chain(seeds).take(ROUTE_LOOKUPS_MAX).filter_map(net::source_ip_for).collect();
        let has_others =
            self.peer.node.members().count() > 1 || !self.seeds.borrow().addrs.is_empty();
        if has_others && sources.is_empty() {
            // The network is temporarily down: no remaining address has a route to any peer.
            return;
        }
        let route_count = |addr: &SocketAddr| sources.iter().filter(|ip| **ip == addr.ip()).count();
        addresses.sort_by_key(|addr| Reverse(route_count(addr)));
        self.peer.node.set_addresses(time, addresses);
        self.view_stale = true;
    }

    fn poll_seeds(&mut self, time: Now) {
        // This cannot fail, because the resolver lives as long as the loop.
        if self.seeds.has_changed().unwrap_or(false) {
            self.update_seeds(time);
        }
    }

    fn update_seeds(&mut self, time: Now) {
        let seeds = self.seeds.borrow_and_update().clone();
        self.diagnostics.set_seeds(&seeds.addrs, self.peer.node.config().addr);
        let bound = self.io.transport.local_addr();
        let is_own = |seed: &SocketAddr| {
            let is_local = || bound.ip().is_unspecified() && net::is_local_ip(seed.ip());
            *seed == bound || seed.port() == bound.port() && is_local()
        };
        let others = seeds.addrs.iter().copied().filter(|seed| !is_own(seed));
        self.peer.note_seeds(others.collect(), seeds.unresolved);
        self.peer.node.set_seeds(time, seeds.addrs);
        self.seed_warnings = seeds.warnings;
        self.view_stale = true;
    }

    /// Returns when to publish the next view, either because the current one is stale or because
    /// the diagnostics are due.
    fn view_deadline(&self) -> Option<Instant> {
        // Relaxed: an outdated value only delays the next view.
        let read = self.shared.view_read.load(Ordering::Relaxed);
        let interval = if read { VIEW_INTERVAL } else { UNREAD_VIEW_INTERVAL };
        let stale = self.view_stale.then(|| self.view_published_at + interval);
        stale.into_iter().chain(self.diagnostics.deadline(self.started_at)).min()
    }

    fn refresh_view(&mut self, time: Now) {
        let due = self.view_deadline().is_some_and(|at| at <= time.at);
        if due || !self.refresh_waiters.is_empty() {
            self.publish_view(time);
            for reply in self.refresh_waiters.drain(..) {
                // The caller may have stopped waiting.
                let _ = reply.send(());
            }
        }
    }

    fn publish_view(&mut self, time: Now) {
        self.diagnostics.update(
            &self.peer.node,
            time,
            self.started_at,
            Attachment::of(&self.io.transport),
        );
        let isolation = self.alone_finding().map(|finding| Arc::new(finding.to_string()));
        self.shared.registry.isolation.store(isolation);
        self.announce_replicated();
        let view = self.build_view(time);
        self.shared.view_read.store(false, Ordering::Relaxed);
        self.shared.view.store(Arc::new(view));
        self.shared.view_changed.notify_waiters();
        self.view_published_at = time.at;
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
        self.io.transport.fill_metrics(&mut metrics);
        self.io.watchers.fill_metrics(&mut metrics);
        metrics
    }

    /// Returns the earliest timer deadline.
    fn deadline(&self) -> Option<Instant> {
        [self.peer.deadline(), self.view_deadline(), self.stop_at, self.key_changes.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Sleeps until a datagram arrives, another thread wakes the loop or a timer expires.
    fn sleep(&mut self) {
        // Records that are gathering, or do not fit in the send window, must not keep the loop
        // awake.
        let pause_end = self.gathering.deadline();
        let can_send = |priority| {
            self.peer.node.has_room_for(priority)
                && (priority == Priority::High || pause_end.is_none())
        };
        let timeout = if !self.shared.queue.prepare_sleep(can_send) {
            // More records are ready to publish, so poll the sockets without blocking.
            Some(Duration::ZERO)
        } else {
            let deadline = self.deadline().into_iter().chain(pause_end).min();
            deadline.map(|deadline| deadline.saturating_since(now().at))
        };
        self.io.transport.sleep(&self.shared.waker, timeout);
        self.shared.queue.cancel_sleep();
    }
}
