//! Helpers for tests that call a store adapter directly, without a cache.

use std::time::Duration;

use sqlx::pool::PoolOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode};
use sqlx::{AssertSqlSafe, MySqlPool, PgPool, SqlitePool, raw_sql};
use tempfile::TempDir;
use weft_store::{Change, SqlStore, Store, StoreError, Stored, TableError};
use weft_test_support::{ports, wait_until_async};

/// How long a test waits for something that must happen.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) fn put(key: impl AsRef<[u8]>, bytes: impl Into<Vec<u8>>) -> Change {
    let value = Stored { bytes: bytes.into(), codec: "raw".to_owned(), ttl: None };
    Change { key: key.as_ref().to_vec(), value: Some(value) }
}

pub(crate) fn delete(key: impl AsRef<[u8]>) -> Change {
    Change { key: key.as_ref().to_vec(), value: None }
}

pub(crate) async fn get(store: &impl Store, key: &str) -> Option<String> {
    let row = store.get_many(&[key.as_bytes()]).await.expect("the read succeeds").remove(0);
    row.map(|row| String::from_utf8(row.bytes).expect("a text value"))
}

/// Waits until `condition` holds.
pub(crate) async fn eventually(description: &str, condition: impl AsyncFnMut() -> bool) {
    wait_until_async(description, DEADLINE, condition).await;
}

/// Asserts that `result` is a permanent error whose message contains `text`.
#[track_caller]
pub(crate) fn assert_permanent<T>(result: Result<T, StoreError>, text: &str) {
    let Err(error) = result else { panic!("expected an error about {text}") };
    assert!(!error.is_transient() && error.to_string().contains(text), "{error}");
}

/// Asserts that `result` is a transient error whose message contains `text`.
#[track_caller]
pub(crate) fn assert_transient<T>(result: Result<T, StoreError>, text: &str) {
    let Err(error) = result else { panic!("expected an error about {text}") };
    assert!(error.is_transient() && error.to_string().contains(text), "{error}");
}

/// Scans the whole store, and returns the sorted keys and the value bytes of the largest page.
pub(crate) async fn scan_all(store: &impl Store) -> (Vec<Vec<u8>>, usize) {
    let (mut keys, mut largest, mut from) = (Vec::new(), 0, None::<Vec<u8>>);
    loop {
        let page = store.scan(b"", from.as_deref(), 1_000).await.expect("the scan succeeds");
        largest = largest.max(page.entries.iter().map(|(_, value)| value.bytes.len()).sum());
        keys.extend(page.entries.into_iter().map(|(key, _)| key));
        from = page.next;
        if from.is_none() {
            keys.sort_unstable();
            keys.dedup();
            return (keys, largest);
        }
    }
}

/// A pool of any of the SQL databases.
pub(crate) trait Sql {
    type Store: Store + Clone;

    async fn open(&self, table: &str) -> Result<Self::Store, TableError>;
    async fn run(&self, sql: &str);
    /// Runs a query that returns one integer.
    async fn number(&self, sql: &str) -> i64;
}

macro_rules! impl_sql {
    ($pool:ty, $constructor:ident) => {
        impl Sql for $pool {
            type Store = SqlStore<Self>;

            async fn open(&self, table: &str) -> Result<Self::Store, TableError> {
                SqlStore::$constructor(self.clone(), table).await
            }

            async fn run(&self, sql: &str) {
                let result = raw_sql(AssertSqlSafe(sql)).execute(self).await;
                result.unwrap_or_else(|error| panic!("{sql}: {error}"));
            }

            async fn number(&self, sql: &str) -> i64 {
                let result = sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(self).await;
                result.unwrap_or_else(|error| panic!("{sql}: {error}"))
            }
        }
    };
}

impl_sql!(PgPool, postgres);
impl_sql!(MySqlPool, mysql);
impl_sql!(SqlitePool, sqlite);

pub(crate) async fn pool<D: sqlx::Database>(url: &str, connections: u32) -> sqlx::Pool<D> {
    PoolOptions::new().max_connections(connections).connect(url).await.expect("the server runs")
}

/// Returns the options for a new SQLite database in `directory`.
pub(crate) fn sqlite_options(directory: &TempDir) -> SqliteConnectOptions {
    let options = SqliteConnectOptions::new().filename(directory.path().join("values"));
    options.create_if_missing(true).journal_mode(SqliteJournalMode::Wal)
}

pub(crate) async fn sqlite_pool(options: SqliteConnectOptions) -> SqlitePool {
    PoolOptions::new().max_connections(1).connect_with(options).await.expect("a database file")
}

/// Runs a Redis command whose arguments are separated by spaces, on a new connection.
pub(crate) async fn redis_command<T: redis::FromRedisValue>(url: &str, line: &str) -> T {
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(DEADLINE))
        .set_response_timeout(Some(DEADLINE));
    let client = redis::Client::open(url).expect("a valid URL");
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    let mut command = redis::Cmd::new();
    command.arg(line.split(' ').collect::<Vec<_>>());
    let reply = command.query_async(&mut connection.expect("the server runs")).await;
    reply.unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Returns a mesh name that no other test run on this host uses.
pub(crate) fn unique_cluster() -> String {
    format!("adapters_{}", ports::reserve().port())
}
