//! The connections of a source's follower.
//!
//! Each follower finds DDL by comparing two of its own checks, so a new one cannot see what
//! happened before its first. It may rely on the publisher for that only once the publisher has
//! seen it too. A heartbeat therefore ends in a hash of the sender's last check, and a follower
//! whose own check differs ignores it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
// The hash is shared within one task.
use std::sync::atomic::Ordering::Relaxed;

use sqlx::postgres::{PgConnectOptions, PgListener};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::catalog::{self, Inspection, QUEUE_PROBLEM};
use super::name::literal;
use super::{Source, Verdict};
use crate::follow::ChannelName;
use crate::follow::election::Heartbeat;
use crate::follow::feed::{Check, Control, Fault, FaultKind, Feed, Listener, Message};
use crate::follow::postgres::{expect_server, identify, next_notification, open_listener};

/// The used share of the notification queue at which followers stop adding to it.
const QUEUE_USAGE_MAX: f64 = 0.4;
const _: () = assert!(QUEUE_USAGE_MAX > super::script::QUEUE_USAGE_MAX);

/// The first makes the server disconnect a frozen listener, which would keep the queue from
/// draining. The second is needed because a listener is always idle.
const LISTENER_SETTINGS: &str = "SET tcp_user_timeout = '30s'; SET idle_session_timeout = 0";
const SERVER_VERSION_MIN: u32 = 14;

#[derive(Clone)]
pub(super) struct Rows {
    source: Arc<Source>,
    heartbeats: String,
}

impl Rows {
    pub(super) fn new(source: &Source, heartbeats: String) -> Self {
        Self { source: Arc::new(source.clone()), heartbeats }
    }

    async fn options(&self) -> Result<PgConnectOptions, Fault> {
        let source = Arc::clone(&self.source);
        let options = tokio::task::spawn_blocking(move || source.address.options()).await;
        options.map_err(Fault::connection)?.map_err(Fault::connection)
    }
}

impl Feed for Rows {
    type Control = Sender;
    type Listener = Receiver;

    fn address(&self) -> String {
        self.source.name().to_owned()
    }

    async fn connect(&self) -> Result<Sender, Fault> {
        let mut connection = PgConnection::connect_with(&self.options().await?).await?;
        if connection.server_version_num().is_some_and(|it| it / 10_000 < SERVER_VERSION_MIN) {
            let problem =
                format!("the server is too old; use PostgreSQL {SERVER_VERSION_MIN} or later");
            return Err(Fault::new(FaultKind::Unverified, problem));
        }
        let server = identify(&mut connection).await?;
        Ok(Sender { connection, server, feed: self.clone(), previous: None, state: Arc::default() })
    }

    async fn subscribe(&self, control: &mut Sender) -> Result<Receiver, Fault> {
        let mut listener = open_listener(self.options().await?).await?;
        sqlx::raw_sql(LISTENER_SETTINGS).execute(&mut listener).await?;
        let mut channels = Vec::from_iter(self.source.mapping.triggers.iter().map(|it| &*it.name));
        channels.push(&self.heartbeats);
        listener.listen_all(channels).await?;
        Ok(Receiver { listener, feed: self.clone(), state: Arc::clone(&control.state) })
    }
}

pub(super) struct Sender {
    connection: PgConnection,
    server: String,
    feed: Rows,
    previous: Option<Inspection>,
    /// A hash of `previous`.
    state: Arc<AtomicU64>,
}

impl Sender {
    pub(super) async fn verdict(&mut self) -> Result<Verdict, Fault> {
        let triggers = &self.feed.source.mapping.triggers;
        let problems = catalog::inspect(&mut self.connection, triggers, None).await?.problems;
        Ok(Verdict { problems, warnings: catalog::warnings(&mut self.connection, triggers).await? })
    }
}

impl Control for Sender {
    fn server(&self) -> &str {
        &self.server
    }

    async fn send(&mut self, text: &str) -> Result<(), Fault> {
        let text = format!("{text} {:x}", self.state.load(Relaxed));
        notify(&mut self.connection, &self.feed.heartbeats, &text).await
    }

    async fn check(&mut self) -> Result<Check, Fault> {
        let Self { connection, previous, feed, .. } = self;
        expect_server(connection, &self.server).await?;
        let triggers = &feed.source.mapping.triggers;
        let inspection = catalog::inspect(connection, triggers, previous.as_ref()).await?;
        for (channel, version) in &inspection.versions {
            if previous.as_ref().is_some_and(|it| it.versions.get(channel) != Some(version)) {
                // As a notification, the flush is buffered for a takeover like any other change.
                notify(connection, channel, "").await?;
            }
        }
        let state = inspection.versions.values().chain(&inspection.skips);
        self.state.store(state.fold(ChannelName::EMPTY, ChannelName::with).hash, Relaxed);
        let unverified = previous.insert(inspection).problems.first().cloned();
        Ok(Check { unverified, was_replaced: false })
    }
}

async fn notify(connection: &mut PgConnection, channel: &str, text: &str) -> Result<(), Fault> {
    // A prepared statement would stay on a connection that a pooler then gives to the application.
    let query = format!(
        "SELECT pg_notify({}, {}) WHERE pg_notification_queue_usage() < {QUEUE_USAGE_MAX}",
        literal(channel),
        literal(text)
    );
    if sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(connection).await?.is_empty() {
        return Err(Fault::new(FaultKind::Unverified, QUEUE_PROBLEM));
    }
    Ok(())
}

pub(super) struct Receiver {
    listener: PgListener,
    feed: Rows,
    state: Arc<AtomicU64>,
}

impl Listener for Receiver {
    async fn receive(&mut self) -> Result<Message, Fault> {
        loop {
            let notification = next_notification(&mut self.listener).await?;
            let (channel, payload) = (notification.channel(), notification.payload());
            if channel != self.feed.heartbeats {
                return Ok(Message::Changes(self.feed.source.mapping.changes(channel, payload)));
            } else if let Some(text) = accept(payload, self.state.load(Relaxed)) {
                return Ok(Message::Heartbeat(text.to_owned()));
            }
        }
    }
}

/// Returns the text of a probe, or of a heartbeat whose sender has seen the same `state`.
pub(super) fn accept(payload: &str, state: u64) -> Option<&str> {
    let (text, theirs) = payload.rsplit_once(' ')?;
    (u64::from_str_radix(theirs, 16) == Ok(state) || Heartbeat::decode(text).is_none())
        .then_some(text)
}
