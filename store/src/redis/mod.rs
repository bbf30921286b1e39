//! A store in Redis or a compatible server.
//!
//! Each read is one pipeline, and each write is one script or transaction.

mod clock;
mod connection;
mod errors;
mod manager;
mod read;
mod write;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use redis::aio::ConnectionLike;
use redis::{Client, ErrorKind, RedisError, RedisResult, pipe};

use self::clock::ServerClock;
pub use self::connection::RedisConnection;
use self::errors::{has_code, mentions, to_store_error};
use crate::requests;
use crate::store::{Change, Page, Store, StoreError, Stored};

/// A store in Redis or a compatible server.
///
/// Each value is a hash with exactly the fields `value` and `codec`, which other programs can read.
/// The store never changes or returns any other key under its prefix: writing to one is a permanent
/// error, and scans skip it. One write is limited to 512 MiB, and each value to the server's
/// `proto-max-bulk-len`.
///
/// Prefer [`connect`](Self::connect), which recovers from failovers and silent connections.
///
/// A connection counts as silent after two seconds. Reading a foreign key is an error, except
/// that another hash counts as missing. Deletes and reads keep working at `maxmemory`.
///
/// A read is one round trip, and a write is one Lua script. After a write with an unknown
/// outcome, the store keeps a key named `{prefix}~weft-fence:…` for an hour, which rejects that
/// write if it arrives late. A cache's write also carries its deadline on the server's clock,
/// unless the server denies `TIME`. Reading that clock adds a round trip to the first write,
/// and to one after a long idle period. So does testing the connection after a failed call.
///
/// If the server denies `EVAL`, the store logs a warning and uses transactions. These take two
/// round trips, run one at a time and have no deadline. `WATCH` rejects a delayed one if any
/// client has written its keys since. Without `TIME` or `WATCH`, writes succeed with one warning.
///
/// # Redis Cluster
///
/// Pass a `redis::cluster_async::ClusterConnection` that reads from primaries to
/// [`new`](Self::new), and put a hash tag in the prefix, as in `{users}:`. Writes are atomic, so
/// all keys must be in one slot. Without a hash tag, every call fails with a permanent error.
///
/// # Redis Sentinel
///
/// Use [`connect_with`](Self::connect_with). The address of a Sentinel itself is refused.
#[derive(Clone)]
pub struct RedisStore<C> {
    connection: C,
    prefix: Vec<u8>,
    shared: Arc<Shared>,
}

/// State that the clones of a store share. The flags only save requests, hence `Relaxed`.
#[derive(Default)]
struct Shared {
    /// Identifies the server and prefix within this process.
    scope: String,
    is_server_checked: AtomicBool,
    /// A call has failed transiently or been dropped, so the next write tests the connection first.
    is_suspect: AtomicBool,
    is_scripting_denied: AtomicBool,
    is_time_denied: AtomicBool,
    is_watch_denied: AtomicBool,
    is_transaction_denied: AtomicBool,
    /// Held from `WATCH` to `EXEC`, because all writes share the connection and so its watches.
    transaction: tokio::sync::Mutex<()>,
    clock: ServerClock,
    manager: Mutex<manager::History>,
}

/// Sets its flag when dropped.
struct Suspicion<'a>(Option<&'a AtomicBool>);

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|flag| flag.store(true, Relaxed));
    }
}

impl RedisStore<RedisConnection> {
    /// Connects to a Redis primary and creates a store that prepends `prefix` to its keys.
    ///
    /// The connection is replaced when it breaks, goes silent, or leads to a server that has become
    /// a replica. `rediss://` URLs require the `tls` feature.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is unreachable, is a Sentinel, or is a Redis Cluster node
    /// that does not hold all keys with this prefix.
    pub async fn connect(client: Client, prefix: impl AsRef<[u8]>) -> RedisResult<Self> {
        let info = client.get_connection_info();
        let server = format!("{}/{}", info.addr(), info.redis_settings().db());
        let connection = RedisConnection::new(move || std::future::ready(Ok(client.clone())));
        let store = Self::with_server(connection, prefix.as_ref(), &server);
        store.check_server().await?;
        Ok(store)
    }

    /// Like [`connect`](Self::connect), but calls `find_primary` before each new connection.
    ///
    /// For Redis Sentinel, use `redis::sentinel::SentinelClient::async_get_client` in it.
    ///
    /// # Errors
    ///
    /// Returns the errors of `find_primary` and of [`connect`](Self::connect).
    #[doc(alias = "sentinel")]
    pub async fn connect_with<F>(
        find_primary: impl Fn() -> F + Send + Sync + 'static,
        prefix: impl AsRef<[u8]>,
    ) -> RedisResult<Self>
    where
        F: Future<Output = RedisResult<Client>> + Send + 'static,
    {
        let store = Self::new(RedisConnection::new(find_primary), prefix);
        store.check_server().await?;
        Ok(store)
    }
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> RedisStore<C> {
    /// Creates a store on your connection that prepends `prefix`, such as `users:`, to its keys.
    ///
    /// The connection must be cheap to clone, and its own timeouts apply: those of
    /// `redis::aio::ConnectionManager` default to 500 ms. The store makes a `ConnectionManager`
    /// reconnect when it leads to a replica, which fails its other requests in flight. It cannot
    /// replace one that has gone silent. The server is checked on first use.
    ///
    /// A write to a replica reconnects the manager at once. For reads, the pauses between
    /// reconnections grow from two seconds to a minute. If the manager has never led to a primary,
    /// the first pause is 15 seconds, and each further one is eight times as long.
    pub fn new(connection: C, prefix: impl AsRef<[u8]>) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self::with_server(connection, prefix.as_ref(), &NEXT_ID.fetch_add(1, Relaxed).to_string())
    }

    fn with_server(connection: C, prefix: &[u8], server: &str) -> Self {
        let scope = format!("redis {server} {}", prefix.escape_ascii());
        let shared = Arc::new(Shared { scope, ..Shared::default() });
        Self { connection, prefix: prefix.to_vec(), shared }
    }

    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }

    /// Runs a call, and makes the connection suspect unless the server has dealt with it.
    async fn watched<T>(
        &self,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut suspicion = Suspicion(Some(&self.shared.is_suspect));
        let result = call.await;
        suspicion.0.take_if(|_| !result.as_ref().is_err_and(StoreError::is_transient));
        result
    }

    /// Checks once that the server holds data and accepts several of the store's keys at a time.
    async fn check_server(&self) -> RedisResult<()> {
        if self.shared.is_server_checked.load(Relaxed) {
            return Ok(());
        }
        // A cluster client would split a single command by slot, but does not split a pipeline.
        let mut probe = pipe();
        probe.cmd("EXISTS").arg(self.key(b"a")).arg(self.key(b"b"));
        let refuse = |message| Err(RedisError::from((ErrorKind::InvalidClientConfig, message)));
        match probe.exec_async(&mut self.connection.clone()).await {
            Err(error) if has_code(&error, "CROSSSLOT") || has_code(&error, "MOVED") => refuse(
                "the server is a Redis Cluster node; pass RedisStore::new a cluster connection and \
                 a prefix with a hash tag, such as \"{users}:\"",
            ),
            Err(error) if mentions(&error, "unknown command") => refuse(
                "the server holds no data and is probably a Redis Sentinel; use the primary's \
                 address, or look it up in RedisStore::connect_with",
            ),
            Err(error) if !has_code(&error, "NOPERM") => Err(error),
            _ => {
                self.shared.is_server_checked.store(true, Relaxed);
                Ok(())
            }
        }
    }
}

/// Returns a glob pattern that matches only `bytes`.
pub(crate) fn escape_glob(bytes: &[u8]) -> Vec<u8> {
    let escape = |&byte: &u8| {
        let is_special = b"*?[]\\^-".contains(&byte);
        is_special.then_some(b'\\').into_iter().chain([byte])
    };
    bytes.iter().flat_map(escape).collect()
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> Store for RedisStore<C> {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        self.check_server().await.map_err(to_store_error)?;
        let read = async { self.read_values(keys).await.map_err(to_store_error) };
        self.watched(read).await?.into_iter().collect()
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        if changes.is_empty() {
            return Ok(());
        }
        requests::counted_by::<Self>();
        self.check_server().await.map_err(to_store_error)?;
        self.check_sizes(changes).await?;
        self.watched(self.apply(changes)).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        self.check_server().await.map_err(to_store_error)?;
        self.read_page(prefix, from, limit).await.map_err(to_store_error)
    }

    fn fences_writes(&self) -> bool {
        !self.shared.is_scripting_denied.load(Relaxed)
    }

    async fn settle_writes(&self) -> Result<(), StoreError> {
        // An empty write raises the fence.
        if self.fences_writes() { self.apply(&[]).await } else { Ok(()) }
    }

    fn write_scope(&self) -> Option<String> {
        Some(self.shared.scope.clone())
    }

    fn reads_in_task(&self) -> bool {
        true
    }
}

impl<C> std::fmt::Debug for RedisStore<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisStore").finish_non_exhaustive()
    }
}
