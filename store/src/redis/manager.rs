//! Makes an application's `ConnectionManager` leave a demoted primary.

use std::any::Any;
use std::sync::PoisonError;
use std::time::Duration;

use futures_util::future::join;
use redis::aio::{ConnectionLike, ConnectionManager};
use redis::{RedisError, RedisResult, cmd};
use tokio::time::Instant;

use super::RedisStore;
use super::connection::{ROLE_CHECK_INTERVAL, role};
use crate::replica;

/// Each reconnection fails the manager's requests in flight, so reads back off to this delay while
/// the address keeps leading to a replica.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A manager that has only led to replicas may be meant for them, or have started during a failover.
/// Only reconnecting reveals which. With these delays, it reconnects five times in its first day.
const REPLICA_BACKOFF_MIN: Duration = Duration::from_secs(15);
const REPLICA_BACKOFF_FACTOR: u32 = 8;

/// Some proxies close the connection at an unknown command. The store stops asking for the role if
/// that has happened this often just after a successful read, and `HELLO` has never had a reply.
const HANG_UPS_MAX: u8 = 2;

#[derive(Default)]
pub(super) struct History {
    reconnected: Option<Instant>,
    last_turn: Option<Instant>,
    /// Whether the server's last reply to `HELLO` had a role, if it has ever replied.
    has_role: Option<bool>,
    hang_ups: u8,
    is_replica: bool,
    was_primary: bool,
    /// The extra delay between the turns at which a read may reconnect.
    backoff: Duration,
}

impl History {
    /// Delays the next turn, and returns whether to reconnect at this one.
    fn back_off(&mut self) -> bool {
        let reconnects = self.was_primary || !self.backoff.is_zero();
        self.backoff = if self.was_primary {
            (2 * self.backoff + ROLE_CHECK_INTERVAL).min(BACKOFF_MAX)
        } else {
            (REPLICA_BACKOFF_FACTOR * self.backoff).max(REPLICA_BACKOFF_MIN)
        };
        reconnects
    }
}

/// Returns `true`, and restarts the interval, if it has passed since `last`.
fn take_turn(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> RedisStore<C> {
    /// Runs a read, which a replica would answer without an error.
    pub(super) async fn with_role_check<T>(
        &self,
        read: impl Future<Output = RedisResult<T>>,
    ) -> RedisResult<T> {
        self.leave_replica_if_due().await;
        let (result, may_be_replica) = if self.decide(|it| it.has_role == Some(true)) {
            join(read, self.is_replica()).await
        } else if self.decide(|it| it.has_role.is_none() && it.hang_ups < HANG_UPS_MAX) {
            (Ok(read.await?), self.is_replica().await.inspect_err(|error| self.note_failure(error)))
        } else {
            // A `RedisConnection` asks for the role itself.
            let (result, is_replica) = replica::observe(read).await;
            (result, Ok(is_replica))
        };
        if result.is_ok() && may_be_replica.unwrap_or(true) {
            replica::note_answer();
        }
        result
    }

    fn note_failure(&self, error: &RedisError) {
        let count = |history: &mut History| {
            history.hang_ups = history.hang_ups.saturating_add(1);
            history.hang_ups == HANG_UPS_MAX
        };
        if error.is_connection_dropped() && self.decide(count) {
            tracing::warn!(
                "the Redis server hangs up at HELLO, so the store cannot tell a replica from the \
                 primary; make sure that any proxy leads only to the primary"
            );
        }
    }

    async fn is_replica(&self) -> RedisResult<bool> {
        let role = role(self.connection.clone()).await?;
        Ok(self.decide(|history| {
            history.has_role = Some(role.is_some());
            if role.as_deref() == Some("master") {
                (history.was_primary, history.backoff) = (true, Duration::ZERO);
            }
            history.is_replica = role.as_deref() == Some("replica");
            history.is_replica
        }))
    }

    /// Uses the last known role, because a read that was cancelled while asking would waste a turn.
    async fn leave_replica_if_due(&self) {
        let is_due = self.decide(|history| {
            let interval = ROLE_CHECK_INTERVAL + history.backoff;
            history.is_replica && take_turn(&mut history.last_turn, interval) && history.back_off()
        });
        if is_due {
            tracing::warn!(
                "reconnecting a ConnectionManager that leads to a replica, which fails its requests \
                 in flight; `RedisStore::connect` gives the store a connection of its own"
            );
            self.leave_replica().await;
        }
    }

    /// A manager reconnects only after losing its connection, so the server is asked to close it.
    pub(super) async fn leave_replica(&self) {
        if self.decide(|history| take_turn(&mut history.reconnected, ROLE_CHECK_INTERVAL)) {
            let mut connection = self.connection.clone();
            let reconnect = async move {
                // The `PING` fails, which starts the reconnection.
                for command in ["QUIT", "PING"] {
                    let _ = cmd(command).exec_async(&mut connection).await;
                }
            };
            // The task continues if the caller is cancelled.
            let _ = tokio::spawn(reconnect).await;
        }
    }

    /// Returns `false` for any other kind of connection.
    fn decide(&self, rule: impl FnOnce(&mut History) -> bool) -> bool {
        (&self.connection as &dyn Any).is::<ConnectionManager>()
            && rule(&mut self.shared.manager.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manager_on_a_replica_reconnects_five_times_in_a_day() {
        let (mut history, mut now, mut times) = (History::default(), 0, Vec::new());
        while now < 86_400 {
            times.extend(history.back_off().then_some(now));
            now += history.backoff.as_secs();
        }
        assert_eq!(times, [15, 135, 1_095, 8_775, 70_215]);
    }
}
