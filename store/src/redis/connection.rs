//! A Redis connection that is replaced when it breaks, goes silent or leads to a replica.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, join};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{
    AsyncConnectionConfig, Client, Cmd, ErrorKind, Pipeline, RedisError, RedisFuture, RedisResult,
    ServerErrorKind, Value, cmd,
};
use tokio::time::{Instant, timeout};

use super::errors::is_demotion;
use crate::replica;

/// How often a connection in use asks for the server's role. Also limits reconnections while an
/// address keeps leading to a replica.
pub(super) const ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// New requests use a new connection after this long without any reply. Equals the default timeout
/// of a cache, so that its first retry does.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Allows for finding the primary and for a few slow round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Ends requests whose caller has no timeout of its own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

type FindPrimary = dyn Fn() -> BoxFuture<'static, RedisResult<Client>> + Send + Sync;

/// The connection of a store from [`RedisStore::connect`](super::RedisStore::connect).
///
/// It never resends a request.
#[derive(Clone)]
pub struct RedisConnection {
    find_primary: Arc<FindPrimary>,
    current: Arc<Mutex<Option<Arc<Link>>>>,
}

/// One TCP connection. It closes when it has been replaced and its last request has ended.
struct Link {
    connection: Shared<BoxFuture<'static, RedisResult<MultiplexedConnection>>>,
    created: Instant,
    health: Mutex<Health>,
}

#[derive(Default)]
struct Health {
    is_retired: bool,
    was_primary: bool,
    /// Whether the server tells its role. Every read of values then asks for it.
    has_role: bool,
    role_checked: Option<Instant>,
    /// When the first request since the last reply was sent.
    waiting_since: Option<Instant>,
}

impl RedisConnection {
    pub(super) fn new<F>(find_primary: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = RedisResult<Client>> + Send + 'static,
    {
        Self { find_primary: Arc::new(move || find_primary().boxed()), current: Arc::default() }
    }

    fn link(&self) -> Arc<Link> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = current.as_ref().filter(|link| link.is_usable()) {
            return Arc::clone(link);
        }
        let connection = connect(Arc::clone(&self.find_primary)).boxed().shared();
        // Connecting continues if the request that started it is cancelled.
        tokio::spawn(connection.clone());
        let link = Link { connection, created: Instant::now(), health: Mutex::default() };
        Arc::clone(current.insert(Arc::new(link)))
    }

    async fn send<F>(
        &self,
        request: impl FnOnce(MultiplexedConnection) -> F,
    ) -> RedisResult<Vec<Value>>
    where
        F: Future<Output = RedisResult<Vec<Value>>>,
    {
        let link = self.link();
        let connection = link.connection.clone().await;
        let connection = connection.inspect_err(|_| link.health().is_retired = true)?;
        let is_check_due = {
            let mut health = link.health();
            health.waiting_since.get_or_insert_with(Instant::now);
            health.role_checked.is_none_or(|checked| checked.elapsed() >= ROLE_CHECK_INTERVAL)
                || (health.has_role && replica::is_observed())
        };
        // A replica answers reads without an error, so only its role reveals a failover.
        let role = async { if is_check_due { role(connection.clone()).await.ok()? } else { None } };
        let (replies, role) = join(request(connection.clone()), role).await;

        let mut health = link.health();
        let replies = replies.inspect_err(|_| health.is_retired = true)?;
        health.waiting_since = None;
        if is_check_due {
            health.role_checked = Some(Instant::now());
        }
        health.has_role |= role.is_some();
        health.was_primary |= role.as_deref() == Some("master");
        let is_replica = role.as_deref() == Some("replica");
        let is_refused = replies.iter().any(|reply| match reply {
            Value::ServerError(error) => is_demotion(&error.clone().into()),
            _ => false,
        });
        if is_replica || is_refused {
            health.is_retired |=
                health.was_primary || link.created.elapsed() >= ROLE_CHECK_INTERVAL;
        }
        if is_replica && health.was_primary {
            let kind = ErrorKind::Server(ServerErrorKind::ReadOnly);
            return Err((kind, "the server has become a read only replica").into());
        }
        if is_replica && replica::is_observed() {
            replica::note_answer();
        }
        Ok(replies)
    }
}

impl Link {
    fn is_usable(&self) -> bool {
        let health = self.health();
        let is_silent = health.waiting_since.is_some_and(|since| since.elapsed() >= SILENCE_MAX);
        !health.is_retired && !is_silent && !matches!(self.connection.peek(), Some(Err(_)))
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn connect(find_primary: Arc<FindPrimary>) -> RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(Some(RESPONSE_TIMEOUT));
    let connecting = async {
        let client = find_primary().await?;
        #[cfg(feature = "tls")]
        if matches!(client.get_connection_info().addr(), redis::ConnectionAddr::TcpTls { .. }) {
            // `redis` panics if rustls has two providers and no default. An earlier choice stays.
            #[expect(deprecated, reason = "only for lacking post-quantum key exchange")]
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        client.get_multiplexed_async_connection_with_config(&config).await
    };
    let timed_out = |_| RedisError::from(std::io::Error::from(std::io::ErrorKind::TimedOut));
    timeout(CONNECT_TIMEOUT, connecting).await.map_err(timed_out)?
}

/// Returns the server's role, from Redis 6.2 on. Unlike `ROLE`, `HELLO` needs no permission.
///
/// Fails only if the server has not replied.
pub(super) async fn role(mut connection: impl ConnectionLike) -> RedisResult<Option<String>> {
    let reply = connection.req_packed_command(&cmd("HELLO")).await?;
    let hello = redis::from_redis_value::<HashMap<String, Value>>(reply).ok();
    Ok(hello.and_then(|mut hello| redis::from_redis_value(hello.remove("role")?).ok()))
}

impl ConnectionLike for RedisConnection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let replies = self.send(move |mut connection| async move {
            Ok(vec![connection.send_packed_command(command).await?])
        });
        replies.map(|replies| Ok(replies?.pop().unwrap_or(Value::Nil))).boxed()
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let replies = self.send(move |mut connection| async move {
            connection.send_packed_commands(pipeline, offset, count).await
        });
        replies.boxed()
    }

    fn get_db(&self) -> i64 {
        let current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let connection = current.as_ref().and_then(|link| link.connection.peek()?.as_ref().ok());
        connection.map_or(0, ConnectionLike::get_db)
    }
}

impl std::fmt::Debug for RedisConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisConnection").finish_non_exhaustive()
    }
}
