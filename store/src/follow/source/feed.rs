//! The connections of a source's follower, and what both modes do with them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::catalog::{self, Inspection};
use super::client::Purpose;
use super::log::{self, Messages, Slot};
use super::notify::{self, Notifications, Notifier};
use super::rows::Rows;
use super::server::{Server, parse};
use super::{Mode, warnings};
use crate::follow::feed::{ChangeKind, Check, Control, Fault, Feed, Listener, Message};
use crate::follow::health::INVALIDATE_INTERVAL;
use crate::follow::{ChannelName, POSTGRES_IDENTITY};

/// How far a slot's reader may be behind before it flushes.
const SLOT_LAG_MAX: Duration = Duration::from_secs(5);
/// How far a standby may be behind before it is reported.
const STANDBY_LAG_MAX: Duration = Duration::from_secs(10);
/// Checks are at least a second apart, so this many cover both.
const POSITIONS_MAX: usize = 12;

impl Feed for Rows {
    type Control = Sender;
    type Listener = Receiver;

    fn address(&self) -> String {
        self.source.name().to_owned()
    }

    fn connect_timeout(&self) -> Duration {
        self.source.address.timeout()
    }

    fn subscribe_timeout(&self) -> Duration {
        match self.source.mapping.mode {
            Mode::Notify => self.connect_timeout(),
            Mode::Log => log::SUBSCRIBE_TIMEOUT,
        }
    }

    async fn connect(&self) -> Result<Sender, Fault> {
        let mut server = self.open(Purpose::Primary).await?;
        Ok(Sender {
            identity: server.value(&format!("SELECT {POSTGRES_IDENTITY}")).await?,
            server,
            feed: self.clone(),
            subscription: None,
            previous: None,
            positions: VecDeque::new(),
            flushed: None,
        })
    }

    async fn subscribe(&self, control: &mut Sender) -> Result<Receiver, Fault> {
        control.server.expect_no_abandoned_statement().await?;
        let (subscription, receiver) = if self.source.mapping.mode == Mode::Log {
            let (slot, messages) = log::subscribe(self, &mut control.server).await?;
            (Subscription::Log(slot), Receiver::Log(Box::new(messages)))
        } else {
            let (notifier, notifications) = notify::subscribe(self).await?;
            (Subscription::Notify(notifier), Receiver::Notify(Box::new(notifications)))
        };
        control.subscription = Some(subscription);
        Ok(receiver)
    }
}

enum Subscription {
    Notify(Notifier),
    Log(Slot),
}

pub(super) struct Sender {
    pub(super) server: Server,
    identity: String,
    feed: Rows,
    subscription: Option<Subscription>,
    previous: Option<Inspection>,
    /// The end of the server's flushed log at the latest checks, newest first.
    positions: VecDeque<(Instant, u64)>,
    /// When the tables that have a problem were last flushed.
    flushed: Option<Instant>,
}

impl Sender {
    /// Fails if the server has changed, and records its position.
    async fn observe(&mut self) -> Result<(), Fault> {
        let query = format!("SELECT {POSTGRES_IDENTITY}, pg_current_wal_flush_lsn() - '0/0'");
        // A hardened server may not let this role call the function.
        let is_needed = self.feed.source.mapping.mode == Mode::Log || !self.replayed().is_empty();
        let query = if is_needed { query } else { format!("SELECT {POSTGRES_IDENTITY}, 0") };
        let [identity, position] = self.server.row(&query).await?;
        if identity.as_ref() != Some(&self.identity) {
            return Err(Fault::connection("the server or its read-only mode has changed"));
        }
        self.positions.push_front((Instant::now(), parse(position)?));
        self.positions.truncate(POSITIONS_MAX);
        Ok(())
    }

    /// Returns a position that the server's log had reached `duration` ago.
    fn position_before(&self, duration: Duration) -> u64 {
        let earlier = self.positions.iter().find(|(time, _)| time.elapsed() >= duration);
        earlier.map_or(0, |(_, position)| *position)
    }
}

impl Control for Sender {
    fn server(&self) -> &str {
        &self.identity
    }

    fn feed_id(&self) -> Option<u64> {
        Some(ChannelName::EMPTY.with(&self.feed.heartbeats).with(&self.identity).hash)
    }

    fn state(&self) -> u64 {
        self.previous.as_ref().map_or(0, Inspection::state)
    }

    async fn send(&mut self, text: &str) -> Result<(), Fault> {
        let Self { server, feed: Rows { heartbeats, .. }, .. } = self;
        match &self.subscription {
            Some(Subscription::Notify(notifier)) => notifier.send(server, heartbeats, text).await,
            _ => log::send(server, heartbeats, text).await,
        }
    }

    async fn check(&mut self) -> Result<Check, Fault> {
        self.observe().await?;
        let lag = match &self.subscription {
            Some(Subscription::Log(slot)) => {
                let position = self.position_before(SLOT_LAG_MAX);
                slot.check(&mut self.server, position).await?
            }
            _ => None,
        };
        // Either way, changes to any table may be unknown to this follower.
        let blind = lag.map(str::to_owned).or_else(|| self.feed.standbys.rival(&self.identity));
        let mapping = &self.feed.source.mapping;
        if self.previous.is_none() {
            for warning in warnings::collations(&mut self.server, mapping).await? {
                tracing::warn!(source = self.feed.source.name(), "{warning}");
            }
        }
        let inspection =
            catalog::inspect(&mut self.server, mapping, self.previous.as_ref()).await?;
        let is_due = self.flushed.is_none_or(|time| time.elapsed() >= INVALIDATE_INTERVAL);
        let has_rewound = self.feed.standbys.take_rewound();
        let mut check = Check { unverified: inspection.unverified.clone(), ..Check::default() };
        for (index, (trigger, table)) in mapping.triggers.iter().zip(&inspection.tables).enumerate()
        {
            if self.previous.as_ref().is_some_and(|it| it.tables[index].version != table.version) {
                check.changes.extend(trigger.flushes(ChangeKind::All));
            } else if has_rewound || is_due && (blind.is_some() || table.problem.is_some()) {
                check.changes.extend(trigger.flushes(ChangeKind::Missed));
                self.flushed = Some(Instant::now());
            }
        }
        let standbys = self.feed.standbys.problems(self.position_before(STANDBY_LAG_MAX));
        let problems = blind.into_iter().chain(inspection.problems());
        self.report(problems.chain(standbys).collect());
        self.previous = Some(inspection);
        Ok(check)
    }

    async fn position(&mut self) -> Result<u64, Fault> {
        // `pg_current_wal_lsn` can precede an asynchronous commit.
        let position = self.server.value("SELECT pg_current_wal_insert_lsn() - '0/0'").await?;
        self.feed.standbys.wait_for(position);
        Ok(position)
    }

    fn replayed(&self) -> Vec<u64> {
        self.feed.standbys.replayed()
    }
}

impl Sender {
    /// Logs the problems that have begun or ended, and keeps them for the health check.
    fn report(&self, problems: Vec<String>) {
        let source = self.feed.source.name();
        let previous =
            std::mem::replace(&mut self.feed.report.activity().problems, problems.clone());
        let (previous, current) = (BTreeSet::from_iter(previous), BTreeSet::from_iter(problems));
        for why in current.difference(&previous) {
            tracing::warn!(source, why, "the source may miss changes");
        }
        if current.is_empty() && !previous.is_empty() {
            tracing::info!(source, "the source's problems have ended");
        }
    }
}

pub(super) enum Receiver {
    Notify(Box<Notifications>),
    Log(Box<Messages>),
}

impl Listener for Receiver {
    async fn receive(&mut self) -> Result<Message, Fault> {
        match self {
            Self::Notify(notifications) => notifications.receive().await,
            Self::Log(messages) => messages.receive().await,
        }
    }
}
