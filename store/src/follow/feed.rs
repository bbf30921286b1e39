//! The interface between a follower and a database.
//!
//! A follower has two connections. The listener receives notifications. The control connection
//! sends heartbeats and checks the server, so a heartbeat travels like another client's change.

use std::fmt;
use std::time::Duration;

use tokio::time::timeout;

/// The deadline for opening a connection or subscribing, which takes several round trips.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A database that reports changes. The caller applies a deadline to every method.
pub(super) trait Feed {
    type Control: Control;
    type Listener: Listener;

    /// Returns the server's address, for the log.
    fn address(&self) -> String;

    /// Returns the deadline of `connect`.
    fn connect_timeout(&self) -> Duration {
        CONNECT_TIMEOUT
    }

    /// Returns the deadline of `subscribe`. The follower reports a fault while it waits for longer
    /// than a connection may take.
    fn subscribe_timeout(&self) -> Duration {
        self.connect_timeout()
    }

    async fn connect(&self) -> Result<Self::Control, Fault>;

    /// Subscribes to changes, and to the heartbeat channel of `control`.
    async fn subscribe(&self, control: &mut Self::Control) -> Result<Self::Listener, Fault>;
}

pub(super) trait Control {
    /// Identifies the server and its role. A restart or failover changes the result.
    fn server(&self) -> &str;

    /// Returns an ID that only the followers of one election on one server share, if there is one.
    fn feed_id(&self) -> Option<u64> {
        None
    }

    /// Returns a hash of what the last check saw, which is the same for all followers of a server.
    fn state(&self) -> u64 {
        0
    }

    /// Sends `text` on the heartbeat channel.
    async fn send(&mut self, text: &str) -> Result<(), Fault>;

    /// Checks that the server reports all changes. Fails if its role has changed.
    async fn check(&mut self) -> Result<Check, Fault>;

    /// Returns a position in the server's log that follows all changes received so far.
    async fn position(&mut self) -> Result<u64, Fault> {
        Ok(0)
    }

    /// Returns the position that each of the server's standbys is known to have replayed.
    fn replayed(&self) -> Vec<u64> {
        Vec::new()
    }
}

pub(super) trait Listener {
    /// Waits for the next message. Fails, and never reconnects, if the connection is lost.
    async fn receive(&mut self) -> Result<Message, Fault>;
}

#[cfg_attr(
    not(feature = "source-only"),
    expect(dead_code, reason = "only a source holds changes back")
)]
pub(super) enum Message {
    Changes(Vec<Change>),
    /// A text on the heartbeat channel.
    Heartbeat(String),
    /// The same, ahead of earlier changes that the listener still holds back.
    EarlyHeartbeat(String),
    /// The changes that preceded this early heartbeat have now been delivered.
    Settled(String),
}

/// The cached values that a write has made stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// An index into the publisher's targets, which selects the namespace.
    pub(super) target: usize,
    pub(super) kind: ChangeKind,
    pub(super) text: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Key,
    Tag,
    /// Any key may have changed.
    All,
    /// Changes may have been missed, so the target is soft-invalidated.
    Missed,
}

#[cfg(any(test, feature = "postgres", feature = "redis"))]
impl Message {
    /// Reports one change to a follower that has one target.
    pub(super) fn change(kind: ChangeKind, text: impl Into<Vec<u8>>) -> Self {
        Self::Changes(vec![Change { target: 0, kind, text: text.into() }])
    }
}

/// The result of [`Control::check`].
#[derive(Default)]
pub(super) struct Check {
    /// Why changes may go unreported, if they may.
    pub(super) unverified: Option<String>,
    /// Whether the data was replaced without notifications since the previous check.
    pub(super) was_replaced: bool,
    /// The flushes of single targets, which other followers with the same state also find.
    pub(super) changes: Vec<Change>,
}

/// The reason why a follower has no proof that events reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// The server refuses connections, so its data is probably not changing.
    ServerDown,
    /// A connection failed or timed out. Other followers may be unaffected.
    Connection,
    /// The connections work, but the server may not report all changes.
    Unverified,
}

impl Fault {
    pub(super) fn new(kind: FaultKind, reason: impl fmt::Display) -> Self {
        Self { kind, reason: reason.to_string() }
    }

    pub(super) fn connection(reason: impl fmt::Display) -> Self {
        Self::new(FaultKind::Connection, reason)
    }
}

/// Runs one step within `limit`. `action` completes the phrase "cannot ..." in a fault.
pub(super) async fn step<T>(
    action: &str,
    limit: Duration,
    future: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let timed_out = |_| Err(Fault::connection(format_args!("no response within {limit:?}")));
    let result = timeout(limit, future).await.unwrap_or_else(timed_out);
    result.map_err(|Fault { kind, reason }| {
        Fault::new(kind, format_args!("cannot {action}: {reason}"))
    })
}
