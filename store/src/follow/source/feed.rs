//! The connections of a source's follower.

use std::sync::Arc;

use sqlx::postgres::{PgConnectOptions, PgListener};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::catalog::{self, Inspection, QUEUE_PROBLEM};
use super::name::literal;
use super::{Source, Verdict};
use crate::follow::ChannelName;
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
        Ok(Sender { connection, server, feed: self.clone(), previous: None })
    }

    async fn subscribe(&self, _: &mut Sender) -> Result<Receiver, Fault> {
        let mut listener = open_listener(self.options().await?).await?;
        sqlx::raw_sql(LISTENER_SETTINGS).execute(&mut listener).await?;
        let mut channels = Vec::from_iter(self.source.mapping.triggers.iter().map(|it| &*it.name));
        channels.push(&self.heartbeats);
        listener.listen_all(channels).await?;
        Ok(Receiver { listener, feed: self.clone() })
    }
}

pub(super) struct Sender {
    connection: PgConnection,
    server: String,
    feed: Rows,
    previous: Option<Inspection>,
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

    fn state(&self) -> u64 {
        let parts = self.previous.iter().flat_map(|it| it.versions.values().chain(&it.skips));
        parts.fold(ChannelName::EMPTY, ChannelName::with).hash
    }

    async fn send(&mut self, text: &str) -> Result<(), Fault> {
        notify(&mut self.connection, &self.feed.heartbeats, text).await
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
}

impl Listener for Receiver {
    async fn receive(&mut self) -> Result<Message, Fault> {
        let notification = next_notification(&mut self.listener).await?;
        let (channel, payload) = (notification.channel(), notification.payload());
        Ok(if channel == self.feed.heartbeats {
            Message::Heartbeat(payload.to_owned())
        } else {
            Message::Changes(self.feed.source.mapping.changes(channel, payload))
        })
    }
}
