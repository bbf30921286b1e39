//! [`Reconnecting`]: the connection of a preset's store to a Redis Cluster.
//!
//! The cluster client does not recover once it has taken its slots from a removed node.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use redis::aio::ConnectionLike;
use redis::{Cmd, Pipeline, RedisError, RedisFuture, Value};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::connection::{Connection, connect};
use crate::{BrokerError, ServerUrl};

/// Limits the rate of connection attempts, however many requests are failing.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Counts as a failure, because callers with a short timeout cancel before the client reports one.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A connection that is replaced in the background after a failure. Clones share it.
#[derive(Clone)]
pub(crate) struct Reconnecting {
    current: watch::Receiver<Connection>,
    has_failed: Arc<Notify>,
    /// The start of the first request since one last ended.
    silent_since: Arc<Mutex<Option<Instant>>>,
}

impl Reconnecting {
    /// Connects, and starts a task that ends with the last clone.
    pub(crate) async fn connect(url: ServerUrl) -> Result<Self, BrokerError> {
        let (sender, current) = watch::channel(connect(&url).await?.0);
        let has_failed = Arc::new(Notify::new());
        let failure = Arc::clone(&has_failed);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = sender.closed() => return,
                    () = failure.notified() => {}
                }
                if let Ok((connection, _)) = connect(&url).await {
                    sender.send_replace(connection);
                }
                tokio::time::sleep(CONNECT_INTERVAL).await;
            }
        });
        Ok(Self { current, has_failed, silent_since: Arc::default() })
    }

    fn silent_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.silent_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_request(&self) -> Connection {
        if self.silent_since().get_or_insert_with(Instant::now).elapsed() >= SILENCE_MAX {
            self.has_failed.notify_one();
        }
        self.current.borrow().clone()
    }

    fn review(&self, replies: Result<&[Value], &RedisError>) {
        *self.silent_since() = None;
        let is_misrouted = |code: &str| matches!(code, "CLUSTERDOWN" | "MOVED");
        let has_failed = match replies {
            Ok(replies) => replies.iter().any(
                |reply| matches!(reply, Value::ServerError(error) if is_misrouted(error.code())),
            ),
            Err(error) => error.code().is_none_or(is_misrouted),
        };
        if has_failed {
            self.has_failed.notify_one();
        }
    }
}

impl ConnectionLike for Reconnecting {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let mut connection = self.begin_request();
        let reply = async move { connection.req_packed_command(command).await };
        reply.inspect(|reply| self.review(reply.as_ref().map(std::slice::from_ref))).boxed()
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let mut connection = self.begin_request();
        let replies = async move { connection.req_packed_commands(pipeline, offset, count).await };
        replies.inspect(|replies| self.review(replies.as_deref())).boxed()
    }

    fn get_db(&self) -> i64 {
        self.current.borrow().get_db()
    }
}
