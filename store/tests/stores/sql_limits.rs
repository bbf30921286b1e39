//! SQL stores bound their statements, respect the servers' limits and lock rows in one order.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use sqlx::{MySqlPool, PgPool};
use tokio::task::JoinSet;
use weft_store::{Change, Store, StoreError};

use crate::adapters::{
    Sql, assert_permanent, delete, get, pool, put, scan_all, sqlite_options, sqlite_pool,
};
use crate::servers::{Kind, Server};

const MIB: usize = 1 << 20;

/// Creates a store with 5,000 rows that expire in an hour.
async fn filled<D: Sql>(database: &D, table: &str) -> D::Store {
    let store = database.open(table).await.expect("a new table");
    let mut changes: Vec<Change> = (0..5_000).map(|i| put(format!("{i:04}"), "1")).collect();
    for value in changes.iter_mut().filter_map(|change| change.value.as_mut()) {
        value.ttl = Some(Duration::from_secs(3_600));
    }
    store.write(&changes).await.expect("a write");
    store
}

/// Checks that a sweep commits in batches, and continues until no expired row is left.
async fn check_sweep_batches(database: &impl Sql, key_type: &str) {
    let store = filled(database, "swept").await;
    let count = || database.number("SELECT count(*) FROM swept");
    database.run("UPDATE swept SET expires_at = 1").await;
    // A foreign key makes the deletion of the last row to expire fail.
    let reference = "FOREIGN KEY (id) REFERENCES swept (id)";
    database.run(&format!("CREATE TABLE pins (id {key_type}, {reference})")).await;
    store.write(&[put("z", "1")]).await.expect("a write");
    database.run("UPDATE swept SET expires_at = 2 WHERE expires_at IS NULL").await;
    database.run("INSERT INTO pins SELECT id FROM swept WHERE expires_at = 2").await;
    assert!(store.sweep().await.is_err());
    assert!(count().await <= 1_000, "the earlier batches were rolled back");
    database.run("DROP TABLE pins").await;
    store.sweep().await.expect("a sweep");
    assert_eq!(count().await, 0);
}

/// Checks that a read may have more keys than a statement has parameters, and keys of any length.
async fn check_large_read(database: &impl Sql) {
    let store = filled(database, "wide").await;
    let mut keys: Vec<Vec<u8>> = (0..70_000).map(|i| format!("{i:04}").into_bytes()).collect();
    keys.push(vec![b'k'; 17 * MIB]);
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let rows = store.get_many(&keys).await.expect("a read");
    assert_eq!((rows.len(), rows.iter().flatten().count()), (keys.len(), 5_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_on_postgres_uses_the_index_and_batches() {
    let server = Server::start(Kind::Postgres).await;
    let database: PgPool = pool(&server.url(), 1).await;
    let store = filled(&database, "live").await;
    database.run("ANALYZE live").await;
    let rows_read = async || {
        database.run("SELECT pg_stat_force_next_flush()").await;
        let read = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables";
        database.number(&format!("{read} WHERE relname = 'live'")).await
    };
    let before = rows_read().await;
    store.sweep().await.expect("a sweep");
    assert!(rows_read().await - before < 100);
    check_sweep_batches(&database, "bytea").await;
    check_large_read(&database).await;
}

on_mysql_and_mariadb!(sweep_uses_the_index_and_batches);
async fn sweep_uses_the_index_and_batches(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.url(), 1).await;
    let store = filled(&database, "live").await;
    assert!(rows_scanned(&database, store.sweep()).await < 100);
    check_sweep_batches(&database, "VARBINARY(2000)").await;
    check_large_read(&database).await;
}

/// Returns how many rows the only connection of `database` has read in sequence during `call`.
async fn rows_scanned<T>(
    database: &MySqlPool,
    call: impl Future<Output = Result<T, StoreError>>,
) -> u64 {
    let total = async || {
        let status = sqlx::query_as("SHOW SESSION STATUS LIKE 'Handler_read%next'");
        let counts: Vec<(String, String)> = status.fetch_all(database).await.expect("a status");
        counts.iter().map(|(_, count)| count.parse::<u64>().expect("a number")).sum::<u64>()
    };
    let before = total().await;
    call.await.expect("the call succeeds");
    total().await - before
}

on_mysql_and_mariadb!(long_key_lists_do_not_scan_the_table);
async fn long_key_lists_do_not_scan_the_table(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.url(), 1).await;
    let store = filled(&database, "wide").await;
    for digit in 0..4 {
        let copy = format!("SELECT CONCAT(id, {digit}), value, codec, expires_at FROM wide");
        database.run(&format!("INSERT INTO wide {copy}")).await;
    }
    database.run("ANALYZE TABLE wide").await;
    let changes: Vec<Change> = (0..5_000).map(|i| delete(format!("{i:04}"))).collect();
    let keys: Vec<&[u8]> = changes.iter().map(|change| &change.key[..]).collect();
    let read = rows_scanned(&database, store.get_many(&keys)).await;
    let deleted = rows_scanned(&database, store.write(&changes)).await;
    assert!(read.max(deleted) < 20_000, "scanned {read} and {deleted} of 80,000 rows");
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_on_sqlite_uses_the_index_and_batches() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let database = sqlite_pool(sqlite_options(&directory)).await;
    let store = filled(&database, "live").await;
    let steps = Arc::new(AtomicUsize::new(0));
    let mut connection = database.acquire().await.expect("a connection");
    let counter = Arc::clone(&steps);
    connection.lock_handle().await.expect("a handle").set_progress_handler(100, move || {
        counter.fetch_add(100, Relaxed);
        true
    });
    drop(connection);
    store.sweep().await.expect("a sweep");
    assert!(steps.load(Relaxed) < 1_000, "{steps:?} instructions");
    check_sweep_batches(&database, "BLOB").await;
    check_large_read(&database).await;
}

/// Four writers set and delete the same keys in different patterns. No write may fail.
async fn check_lock_order(store: impl Store + Clone) {
    let mut writers = JoinSet::new();
    for writer in 0..4_u32 {
        let store = store.clone();
        writers.spawn(async move {
            for round in 0..60 {
                let pattern = (writer * 60 + round).wrapping_mul(0x9E37_79B9) >> 12;
                let change = |key: u32| match pattern >> key & 1 == 0 || round % 10 == writer {
                    true => delete(format!("{key}")),
                    false => put(format!("{key}"), "1"),
                };
                store.write(&(0..20).map(change).collect::<Vec<_>>()).await.expect("no deadlock");
            }
        });
    }
    writers.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_writes_on_postgres_do_not_deadlock() {
    let server = Server::start(Kind::Postgres).await;
    let database: PgPool = pool(&server.url(), 10).await;
    check_lock_order(database.open("mixed").await.expect("a new table")).await;
}

on_mysql_and_mariadb!(mixed_writes_do_not_deadlock);
async fn mixed_writes_do_not_deadlock(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.url(), 10).await;
    check_lock_order(database.open("mixed").await.expect("a new table")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_writes_on_sqlite_do_not_deadlock() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let options = sqlite_options(&directory).busy_timeout(crate::adapters::DEADLINE);
    let database = sqlx::SqlitePool::connect_with(options).await.expect("a database file");
    check_lock_order(database.open("mixed").await.expect("a new table")).await;
}

on_mysql_and_mariadb!(packet_limit_splits_batches_and_rejects_large_values);
async fn packet_limit_splits_batches_and_rejects_large_values(kind: Kind) {
    let server = Server::start_with(kind, &["--max-allowed-packet=1M"]).await;
    let database: MySqlPool = pool(&server.url(), 1).await;
    let store = database.open("large").await.expect("a new table");
    let session = || database.number("SELECT CAST(CONNECTION_ID() AS SIGNED)");
    let first_session = session().await;

    let too_large = [put("a", "1"), put("b", vec![0; 17 * MIB])];
    assert_permanent(store.write(&too_large).await, "max_allowed_packet");
    assert_eq!(get(&store, "a").await, None);

    let key = |i: usize| format!("{i:02000}");
    let batch: Vec<Change> = (0..1_000).map(|i| put(key(i), vec![0; 1_000])).collect();
    store.write(&batch).await.expect("each value fits");
    assert_eq!(scan_all(&store).await.0.len(), 1_000);
    let batch: Vec<Change> = (0..1_000).map(|i| delete(key(i))).collect();
    store.write(&batch).await.expect("each key fits");
    assert_eq!(database.number("SELECT count(*) FROM large").await, 0);

    assert_eq!(session().await, first_session, "a connection was aborted");
    let restored = "SELECT CAST(@@wait_timeout = @@global.wait_timeout \
                    AND @@innodb_lock_wait_timeout = @@global.innodb_lock_wait_timeout AS SIGNED)";
    assert_eq!(database.number(restored).await, 1, "the session's settings were changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn message_limit_on_postgres_rejects_a_write_before_sending() {
    let server = Server::start(Kind::Postgres).await;
    let database: PgPool = pool(&server.url(), 1).await;
    let store = database.open("large").await.expect("a new table");
    // The zeroed pages are never touched, so they take no memory.
    assert_permanent(store.write(&[put("a", vec![0; 1 << 30])]).await, "too large");
}
