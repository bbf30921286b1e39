//! One subscription to a database, from connecting until the first failure.
//!
//! Three loops run concurrently, so that none can delay another: `receive` drains the listener into
//! the election's bounded buffer, `publish` carries out the election's actions, and `monitor` uses
//! the control connection to prove that events still arrive.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::election::{Action, BufferLimits, Election, Event, Heartbeat};
use super::feed::{Change, Control, Fault, FaultKind, Feed, Listener, Message, step};
use super::health::Health;
use super::publish::{Publisher, may_be_cached};
use super::random_id;
use super::witness::Witness;

/// The deadline for a command, and for a probe to return.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Only the subscription of a replication slot can take longer than a connection.
pub(super) const SUBSCRIPTION_WAITS: &str = "a new replication slot is waiting for transactions \
    that have written; wait for them, or end them (see `backend_xid` and `xact_start` in \
    pg_stat_activity)";

/// The time between checks of the server.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A listener that receives nothing for this long is probed. Heartbeats normally arrive sooner.
const QUIET_MAX: Duration = Duration::from_millis(1_500);

/// How often a new connection tests whether the address still leads to the same server.
pub(super) const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// After this many unverified checks in a row the follower reconnects, because the address or its
/// permissions may have changed.
const UNVERIFIED_CHECKS_MAX: u32 = 10;

/// The resolution of the election's timers.
const ELECTION_TICK: Duration = Duration::from_millis(100);

/// How often a follower compares its repeats with the positions of the database's standbys.
pub(super) const REPLAY_INTERVAL: Duration = Duration::from_millis(100);

/// Follows `feed` until a step fails.
pub(super) async fn run(
    feed: &impl Feed,
    publisher: Publisher<'_>,
    health: &Health<'_>,
) -> Result<Infallible, Fault> {
    let mut control = step("connect", feed.connect_timeout(), feed.connect()).await?;
    health.connected(control.feed_id());
    let listener = subscribe(feed, &mut control, health).await?;
    // The election starts only now, so that its catch-up invalidation follows the subscription.
    let session = Session::new(health, Witness::new(publisher.mesh), control.replayed().len());
    control.server().clone_into(&mut publisher.report.activity().server);
    let working = async {
        session.probe(&mut control).await?;
        session.check(&mut control).await?;
        // If the control connection is busy, one heartbeat waits and later ones are skipped.
        let (sender, heartbeats) = mpsc::channel(1);
        tokio::select! {
            failed = session.publish(publisher, sender) => failed,
            failed = session.monitor(feed, &mut control, heartbeats) => failed,
        }
    };
    let failed = tokio::select! {
        failed = session.receive(listener) => failed,
        failed = working => failed,
    };
    session.finish(publisher);
    failed
}

async fn subscribe<F: Feed>(
    feed: &F,
    control: &mut F::Control,
    health: &Health<'_>,
) -> Result<F::Listener, Fault> {
    let mut listener = pin!(step("subscribe", feed.subscribe_timeout(), feed.subscribe(control)));
    if let Ok(result) = timeout(feed.connect_timeout() + CHECK_INTERVAL, &mut listener).await {
        return result;
    }
    health.disconnected(Fault::connection(SUBSCRIPTION_WAITS));
    listener.await
}

struct Session<'a> {
    start: Instant,
    health: &'a Health<'a>,
    witness: Witness<'a>,
    election: Mutex<Election>,
    /// Wakes `publish` when the election has new input.
    wake: Notify,
    /// When the listener last received a message.
    received: watch::Sender<Instant>,
    /// The probes that have not returned yet: at most one for each of two control connections.
    probes: watch::Sender<Vec<String>>,
}

impl<'a> Session<'a> {
    fn new(health: &'a Health<'a>, witness: Witness<'a>, standbys: usize) -> Self {
        let start = Instant::now();
        Self {
            start,
            health,
            witness,
            election: Mutex::new(Election::new(random_id(), BufferLimits::DEFAULT, standbys)),
            wake: Notify::new(),
            received: watch::Sender::new(start),
            probes: watch::Sender::default(),
        }
    }

    async fn receive(&self, mut listener: impl Listener) -> Result<Infallible, Fault> {
        loop {
            let message = listener.receive().await?;
            self.received.send_replace(Instant::now());
            match message {
                Message::Changes(changes) => self.receive_changes(changes),
                Message::Heartbeat(text) => {
                    self.receive_heartbeat(&text);
                    self.settle(&text);
                }
                Message::EarlyHeartbeat(text) => self.receive_heartbeat(&text),
                Message::Settled(text) => self.settle(&text),
            }
            self.wake.notify_one();
        }
    }

    fn receive_changes(&self, changes: Vec<Change>) {
        let now = self.start.elapsed();
        for change in changes.into_iter().filter(may_be_cached) {
            self.election().receive(Event::Change(change), now);
        }
    }

    fn receive_heartbeat(&self, text: &str) {
        let Some(heartbeat) = Heartbeat::decode(text) else {
            return self.probes.send_modify(|probes| probes.retain(|probe| probe != text));
        };
        self.health.heartbeat_from(heartbeat.sender);
        if self.witness.counts(text) {
            self.election().receive(Event::Heartbeat(heartbeat), self.start.elapsed());
        }
    }

    fn settle(&self, text: &str) {
        if let Some(heartbeat) = Heartbeat::decode(text) {
            self.election().receive(Event::Settled(heartbeat), self.start.elapsed());
        }
    }

    async fn publish(
        &self,
        publisher: Publisher<'_>,
        heartbeats: mpsc::Sender<Heartbeat>,
    ) -> Result<Infallible, Fault> {
        loop {
            let action = self.election().next(self.start.elapsed());
            publisher.report.activity().is_publisher = self.election().is_publisher();
            match action {
                Some(Action::Invalidate(invalidation)) => {
                    let is_shared = publisher.publish(invalidation).await.map_err(|error| {
                        Fault::connection(format_args!("cannot publish an invalidation: {error}"))
                    })?;
                    self.election().published(is_shared);
                }
                Some(Action::Send(heartbeat)) => {
                    let _ = heartbeats.try_send(heartbeat);
                }
                None => {
                    let _ = timeout(ELECTION_TICK, self.wake.notified()).await;
                }
            }
        }
    }

    async fn monitor(
        &self,
        feed: &impl Feed,
        control: &mut impl Control,
        mut heartbeats: mpsc::Receiver<Heartbeat>,
    ) -> Result<Infallible, Fault> {
        let feed_id = control.feed_id();
        let tick = if control.replayed().is_empty() { CHECK_INTERVAL } else { REPLAY_INTERVAL };
        let checks = async {
            let mut unverified_checks = 0;
            loop {
                let next_check = Instant::now() + CHECK_INTERVAL;
                while Instant::now() < next_check {
                    let deadline = next_check.min(Instant::now() + tick);
                    if let Ok(Some(heartbeat)) = timeout_at(deadline, heartbeats.recv()).await {
                        let text = self.witness.mark(heartbeat);
                        step("send a heartbeat", COMMAND_TIMEOUT, control.send(&text)).await?;
                    }
                    self.track_replay(control).await?;
                }
                let quiet_for = self.received.borrow().elapsed();
                if quiet_for > QUIET_MAX {
                    self.probe(control).await?;
                }
                match self.check(control).await? {
                    None => unverified_checks = 0,
                    Some(fault) if unverified_checks == UNVERIFIED_CHECKS_MAX => return Err(fault),
                    Some(_) => unverified_checks += 1,
                }
            }
        };
        tokio::select! {
            failed = checks => failed,
            failed = self.check_address(feed, feed_id) => failed,
        }
    }

    /// Releases the repeats that a standby of the database has replayed.
    async fn track_replay(&self, control: &mut impl Control) -> Result<(), Fault> {
        if self.election().repeats.request_position() {
            let position = step("read the log's position", COMMAND_TIMEOUT, control.position());
            let position = position.await?;
            self.election().repeats.set_position(position);
        }
        self.election().repeats.set_replayed(&control.replayed());
        self.wake.notify_one();
        Ok(())
    }

    /// Detects a failover that leaves the old server running and its connections open.
    async fn check_address(&self, feed: &impl Feed, id: Option<u64>) -> Result<Infallible, Fault> {
        loop {
            sleep(ADDRESS_CHECK_INTERVAL).await;
            // A server at its connection limit still serves the existing connections.
            let Ok(mut control) = step("connect", feed.connect_timeout(), feed.connect()).await
            else {
                continue;
            };
            let result = match id {
                None => self.probe(&mut control).await,
                _ if control.feed_id() == id => Ok(()),
                _ => Err(Fault::connection("its start time or read-only mode differs")),
            };
            if let Err(Fault { reason, .. }) = result {
                self.health.require_catch_up();
                let reason = format!("the address may lead to another server now: {reason}");
                return Err(Fault::connection(reason));
            }
        }
    }

    /// Sends a message through `control`, and waits until the listener receives it.
    async fn probe(&self, control: &mut impl Control) -> Result<(), Fault> {
        // Followers of every release ignore a text that is not a heartbeat.
        let text = format!("probe {:x}", random_id());
        self.probes.send_modify(|probes| probes.push(text.clone()));
        let round_trip = async {
            control.send(&text).await?;
            let _ = self.probes.subscribe().wait_for(|probes| !probes.contains(&text)).await;
            Ok(())
        };
        step("receive a test notification", COMMAND_TIMEOUT, round_trip).await
    }

    /// Checks the server and acts on the result. Returns the fault if the feed is unverified.
    async fn check(&self, control: &mut impl Control) -> Result<Option<Fault>, Fault> {
        let check = step("check the server", COMMAND_TIMEOUT, control.check()).await?;
        self.witness.observe(control.state());
        let fault = check.unverified.map(|reason| Fault::new(FaultKind::Unverified, reason));
        if let Some(fault) = &fault {
            self.health.unverified(fault.clone());
        } else if self.health.listening(control.server()) {
            self.election().request_catch_up();
        }
        if check.was_replaced {
            self.election().request_invalidate_all();
        }
        self.receive_changes(check.changes);
        self.wake.notify_one();
        Ok(fault)
    }

    /// Publishes the changes that this session has received but not yet published.
    fn finish(self, publisher: Publisher<'_>) {
        let mut election = self.election.into_inner().unwrap_or_else(PoisonError::into_inner);
        publisher.report.activity().is_publisher = false;
        publisher.report.activity().server.clear();
        // Otherwise a series of sessions, each too short for an election, would never invalidate.
        if !election.is_complete() || election.repeats.has_flush() {
            self.health.require_catch_up();
        }
        while let Some(invalidation) = election.next_invalidation() {
            publisher.publish_now(invalidation);
        }
    }

    fn election(&self) -> MutexGuard<'_, Election> {
        self.election.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
