//! Tests keyspace notifications by changing a key, for servers that forbid `CONFIG GET` or `INFO`.
//!
//! Each check causes one event of every class, and then publishes an end mark. Redis delivers them
//! in order, so the listener knows at the mark which classes are disabled.

use std::time::Duration;

use redis::aio::{MultiplexedConnection, PubSub};
use redis::{RedisError, cmd, pipe};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::if_permitted;
use crate::follow::feed::{Check, Fault};
use crate::follow::random_id;

/// The prefix of all canary keys.
pub(super) const KEY_PREFIX: &str = "weft:probe:";

/// The events that a check causes. It cannot cause an eviction or a module's event.
const EVENTS: [&str; 8] = ["hset", "rpush", "sadd", "zadd", "xadd", "del", "set", "expired"];
const END_MARK: &str = "end";

/// How long the marker key outlives its follower.
const MARKER_TTL_SECONDS: u32 = 60;

/// Longer than the lifetime of the expiring key, which is 1 ms.
const EXPIRY_WAIT: Duration = Duration::from_millis(5);

/// How many hash tags one check tries, to find a slot that this node of a cluster serves.
const TAG_ATTEMPTS_MAX: u32 = 1_000;

pub(super) struct Canary {
    /// The prefix of the database's notification channels.
    keyspace: String,
    /// The start of this canary's keys, up to the middle of their hash tag.
    stem: String,
    /// Completes the hash tag.
    tag: u64,
    /// Whether the server accepted the hash tag in the previous check.
    has_slot: bool,
    /// Whether to keep a marker key, whose disappearance reveals a flush or swap of the database.
    uses_marker: bool,
    has_marker: bool,
    /// The missing events of each check. `None` if subscribing to them is forbidden.
    results: Option<mpsc::Receiver<Vec<&'static str>>>,
}

impl Canary {
    pub(super) fn new(keyspace: &str, uses_marker: bool) -> Self {
        Self {
            keyspace: keyspace.to_owned(),
            stem: format!("{KEY_PREFIX}{{{:x}-", random_id()),
            tag: 0,
            has_slot: false,
            uses_marker,
            has_marker: false,
            results: None,
        }
    }

    /// Subscribes to the events of this canary's keys, if that is permitted.
    pub(super) async fn subscribe(
        &mut self,
        subscriber: &mut PubSub,
    ) -> Result<Option<Observer>, RedisError> {
        let pattern = format!("{}{}*", self.keyspace, self.stem);
        Ok(if_permitted(subscriber.psubscribe(pattern).await)?.map(|()| {
            // One check runs at a time.
            let (sender, receiver) = mpsc::channel(1);
            self.results = Some(receiver);
            Observer { missing: EVENTS.to_vec(), results: sender }
        }))
    }

    pub(super) async fn check(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<Check, Fault> {
        let unusable = |cause: &str| Check {
            unverified: Some(format!(
                "cannot verify keyspace notifications: permit CONFIG GET and INFO, or writing and \
                 subscribing to the keys {KEY_PREFIX}* ({cause})"
            )),
            ..Check::default()
        };
        if self.results.is_none() {
            return Ok(unusable("subscribing is forbidden"));
        }
        let was_replaced = match self.cause_events(connection).await {
            Ok(was_replaced) => was_replaced,
            Err(error) if error.is_io_error() => return Err(error.into()),
            Err(error) => return Ok(unusable(error.code().unwrap_or("a write was refused"))),
        };
        let missing = match &mut self.results {
            Some(results) => results.recv().await,
            None => None,
        };
        let missing = missing.ok_or_else(|| Fault::connection("connection lost"))?;
        let unverified = (!missing.is_empty()).then(|| {
            format!(
                "the server does not report the events {}; add the flags KA to \
                 notify-keyspace-events in its configuration",
                missing.join(", ")
            )
        });
        Ok(Check { unverified, was_replaced, ..Check::default() })
    }

    /// Causes all [`EVENTS`] and the end mark. Returns whether the marker had disappeared.
    async fn cause_events(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<bool, RedisError> {
        // After an error the slot may have moved.
        if !std::mem::take(&mut self.has_slot) {
            self.find_slot(connection).await?;
        }
        let (key, marker) = (self.key("events"), self.key("marker"));
        // The transaction ensures that no key is left without an expiry.
        let mut writes = pipe();
        writes.atomic().cmd("EXISTS").arg(&marker);
        let types: [(&str, &[&str]); 5] = [
            ("HSET", &["field", "1"]),
            ("RPUSH", &["1"]),
            ("SADD", &["1"]),
            ("ZADD", &["1", "1"]),
            ("XADD", &["*", "field", "1"]),
        ];
        for (command, arguments) in types {
            writes.cmd(command).arg(&key).arg(arguments).ignore().cmd("DEL").arg(&key).ignore();
        }
        writes.cmd("SET").arg(&key).arg(1).arg("PX").arg(1).ignore();
        if self.uses_marker {
            writes.cmd("SET").arg(&marker).arg(1).arg("EX").arg(MARKER_TTL_SECONDS).ignore();
        }
        let had_marker = std::mem::take(&mut self.has_marker);
        let (marker_exists,): (bool,) = writes.query_async(connection).await?;

        // Reading an expired key removes it at once.
        sleep(EXPIRY_WAIT).await;
        let mut end = pipe();
        end.atomic().cmd("EXISTS").arg(&key);
        end.cmd("PUBLISH").arg(format!("{}{key}", self.keyspace)).arg(END_MARK);
        end.exec_async(connection).await?;
        (self.has_slot, self.has_marker) = (true, self.uses_marker);
        Ok(had_marker && !marker_exists)
    }

    /// Changes the hash tag until the server no longer redirects the keys to another node.
    async fn find_slot(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), RedisError> {
        for _ in 0..TAG_ATTEMPTS_MAX {
            match cmd("EXISTS").arg(self.key("marker")).exec_async(connection).await {
                Err(error) if matches!(error.code(), Some("MOVED" | "ASK")) => self.tag += 1,
                reply => return reply,
            }
        }
        Ok(())
    }

    fn key(&self, name: &str) -> String {
        format!("{}{}}}:{name}", self.stem, self.tag)
    }
}

/// The listener's side of a [`Canary`].
pub(super) struct Observer {
    missing: Vec<&'static str>,
    results: mpsc::Sender<Vec<&'static str>>,
}

impl Observer {
    pub(super) fn observe(&mut self, event: &str) {
        if event == END_MARK {
            let _ = self.results.try_send(std::mem::replace(&mut self.missing, EVENTS.to_vec()));
        } else {
            self.missing.retain(|missing| *missing != event);
        }
    }
}
