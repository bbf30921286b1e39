//! The feed of `NOTIFY`.

use tokio::sync::mpsc;

use super::catalog::QUEUE_PROBLEM;
use super::client::Purpose;
use super::name::{identifier, literal};
use super::rows::Rows;
use super::server::Server;
use crate::follow::feed::{Fault, FaultKind, Message};

/// The used share of the notification queue at which followers stop adding to it.
const QUEUE_USAGE_MAX: f64 = 0.4;
const _: () = assert!(QUEUE_USAGE_MAX > super::function::QUEUE_USAGE_MAX);

/// The first makes the server disconnect a frozen listener, which would keep the queue from
/// draining. The second is needed because a listener is always idle.
const LISTENER_SETTINGS: &str = "SET tcp_user_timeout = '30s'; SET idle_session_timeout = 0";

pub(super) const BLOCKED: &str = "a stalled commit holds the lock of NOTIFY, and blocks all writes \
    to mapped tables; check the disk and the synchronous standbys";

const LOCK_NOT_AVAILABLE: &str = "55P03";

pub(super) async fn subscribe(feed: &Rows) -> Result<(Notifier, Notifications), Fault> {
    let mut server = feed.open(Purpose::Primary).await?;
    let channels = feed.source.mapping.triggers.iter().map(|it| &it.name).chain([&feed.heartbeats]);
    let listen = Vec::from_iter(channels.map(|it| format!("LISTEN {}", identifier(it))));
    server.query(LISTENER_SETTINGS).await?;
    server.connection.query(&listen.join("; ")).await?;
    let (sender, blocked) = mpsc::channel(1);
    Ok((Notifier { blocked: sender }, Notifications { server, feed: feed.clone(), blocked }))
}

pub(super) struct Notifier {
    blocked: mpsc::Sender<String>,
}

impl Notifier {
    /// While a stalled commit holds the lock of `NOTIFY`, no mapped table can change. It then
    /// suffices that the listener's connection works, so the listener gets the text directly.
    pub(super) async fn send(
        &self,
        server: &mut Server,
        channel: &str,
        text: &str,
    ) -> Result<(), Fault> {
        let query = format!(
            "SET LOCAL synchronous_commit = off; \
             SELECT pg_notify({}, {}) WHERE pg_notification_queue_usage() < {QUEUE_USAGE_MAX}",
            literal(channel),
            literal(text)
        );
        match server.query(&query).await {
            Ok(rows) if rows.is_empty() => Err(Fault::new(FaultKind::Unverified, QUEUE_PROBLEM)),
            Ok(_) => Ok(()),
            Err(error) if error.code == LOCK_NOT_AVAILABLE => {
                self.blocked.send(text.to_owned()).await.map_err(Fault::connection)
            }
            Err(error) => Err(error.into()),
        }
    }
}

pub(super) struct Notifications {
    server: Server,
    feed: Rows,
    blocked: mpsc::Receiver<String>,
}

impl Notifications {
    pub(super) async fn receive(&mut self) -> Result<Message, Fault> {
        let (channel, payload) = tokio::select! {
            notification = self.server.connection.notification() => notification?,
            Some(text) = self.blocked.recv() => {
                self.server.connection.query("").await?;
                // Earlier notifications may still be in the connection's buffer.
                return Ok(Message::EarlyHeartbeat(text));
            }
        };
        Ok(if channel == self.feed.heartbeats {
            Message::Heartbeat(payload)
        } else {
            Message::Changes(self.feed.source.mapping.changes(&channel, payload.as_bytes()))
        })
    }
}
