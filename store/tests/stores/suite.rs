//! Runs the conformance suite against every built-in store.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode};
use sqlx::{MySqlPool, PgPool, SqlitePool};
use weft_store::{FileStore, MemoryStore, RedisStore, SqlStore, Store, suite};

use crate::adapters::{DEADLINE, put, redis_command, scan_all};
use crate::servers::{Kind, Server};

async fn check<S: Store>(new_store: impl AsyncFn(String) -> S) {
    let next = AtomicUsize::new(0);
    let new_store = async |_: &str| new_store(format!("t{}", next.fetch_add(1, Relaxed))).await;
    let failures = suite::run(new_store).await;
    assert!(failures.is_empty(), "{} of {}: {failures:#?}", failures.len(), suite::count());
    assert!(next.load(Relaxed) >= 60);
    check_page_bytes(new_store("large values").await).await;
}

/// Checks that a scan of large values returns all of them, in pages of a few MiB.
async fn check_page_bytes(store: impl Store) {
    for key in 0..12 {
        store.write(&[put([key], vec![key; 1 << 20])]).await.expect("a write");
    }
    store.write(&[put("larger than a page", vec![0; 5 << 20])]).await.expect("a write");
    let (keys, largest_page) = scan_all(&store).await;
    assert_eq!(keys.len(), 13);
    assert!(largest_page <= 9 << 20, "a page has {largest_page} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn memory() {
    check(async |_| MemoryStore::default()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files() {
    let folder = tempfile::tempdir().expect("a folder");
    check(async |name| FileStore::open(folder.path().join(name)).expect("a writable directory"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis() {
    let server = Server::start(Kind::Redis).await;
    check_redis(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_without_scripting() {
    let server = Server::start(Kind::Redis).await;
    redis_command::<()>(&server.url(), "ACL SETUSER default -@scripting -@admin -@dangerous").await;
    check_redis(&server.url()).await;
}

async fn check_redis(url: &str) {
    let client = redis::Client::open(url).expect("a valid address");
    let config = ConnectionManagerConfig::new().set_response_timeout(Some(DEADLINE));
    let connection =
        ConnectionManager::new_with_config(client, config).await.expect("the server is running");
    check(async |name| RedisStore::new(connection.clone(), format!("{name}[*]:"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres() {
    let server = Server::start(Kind::Postgres).await;
    let pool = PgPool::connect(&server.url()).await.expect("the server is running");
    check(async |name| SqlStore::postgres(pool.clone(), &name).await.expect("a new table")).await;
}

on_mysql_and_mariadb!(conformance);
async fn conformance(kind: Kind) {
    let server = Server::start(kind).await;
    let pool = MySqlPool::connect(&server.url()).await.expect("the server is running");
    check(async |name| SqlStore::mysql(pool.clone(), &name).await.expect("a new table")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = SqliteConnectOptions::new().filename(folder.path().join("values"));
    let options = options.create_if_missing(true).journal_mode(SqliteJournalMode::Wal);
    let pool = SqlitePool::connect_with(options).await.expect("a writable file");
    check(async |name| SqlStore::sqlite(pool.clone(), &name).await.expect("a new table")).await;
}
