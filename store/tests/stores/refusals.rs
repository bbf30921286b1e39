//! A failed write keeps the cached values exactly if its driver proves that it changed nothing.

use std::time::Duration;

use ::redis::aio::ConnectionManager;
use sqlx::{MySql, Postgres};
use tokio::task::JoinSet;
use tokio::time::interval;
use weft::{Mesh, Raw};
use weft_store::{RedisStore, Store, StoredCache};
use weft_test_support::ports;
use weft_test_support::proxy::Proxy;

use crate::adapters::{
    DEADLINE, Sql as _, eventually, get, pool, put, redis_command, sqlite_options, sqlite_pool,
};
use crate::outage::{outage, two_peers};
use crate::servers::{Kind, Server};

const HOT_KEYS: usize = 100;
const WRITES_PER_SECOND: u32 = 30;
const READS_PER_WRITE: usize = 10;

async fn postgres(url: String) -> impl Store {
    pool::<Postgres>(&url, 10).await.open("users").await.expect("a valid table")
}

async fn mysql(url: String) -> impl Store {
    pool::<MySql>(&url, 10).await.open("users").await.expect("a valid table")
}

async fn redis(url: String) -> impl Store {
    let client = ::redis::Client::open(url).expect("a valid URL");
    RedisStore::connect(client, "users:").await.expect("the server runs")
}

async fn redis_manager(url: String) -> impl Store {
    let client = ::redis::Client::open(url).expect("a valid URL");
    let config = ::redis::aio::ConnectionManagerConfig::new()
        .set_connection_timeout(Some(DEADLINE))
        .set_response_timeout(Some(DEADLINE));
    let manager = ConnectionManager::new_with_config(client, config).await;
    RedisStore::new(manager.expect("the server runs"), "users:")
}

/// Returns a cache that has written `old` to each of `keys`, which are separated by spaces.
pub(crate) async fn cache_with(store: impl Store, keys: &str) -> StoredCache<String> {
    let mesh = Mesh::standalone("shop").start().await.expect("a standalone mesh");
    let users = StoredCache::builder(mesh.cache_builder("users"), store, Raw).timeout(DEADLINE);
    let users = users.build().expect("a valid cache");
    let values = keys.split(' ').map(|key| (key, Some("old".to_owned())));
    users.put_many(values).await.expect("the store is available");
    users
}

/// Returns whether `key` is still cached after a write of it has failed with `text` in its error.
pub(crate) async fn survives(users: &StoredCache<String>, key: &str, text: &str) -> bool {
    assert!(users.get(key).is_some(), "{key} is not cached");
    let error = users.put(key, "new".into()).await.expect_err("the write fails");
    assert!(error.to_string().contains(text), "{key}: {error}");
    users.get(key).is_some()
}

/// Kills the server, and then writes and reads hot keys on two peers.
async fn check_outage<S: Store>(kind: Kind, open: impl AsyncFn(String) -> S) {
    let (mut server, meshes) = (Server::start(kind).await, two_peers().await);
    let keys: Vec<String> = (0..HOT_KEYS).map(|key| key.to_string()).collect();
    let rows: Vec<_> = keys.iter().map(|key| put(key, "old")).collect();
    open(server.url()).await.write(&rows).await.expect("the server runs");
    let mut caches = Vec::new();
    for mesh in &meshes {
        let users =
            StoredCache::builder(mesh.cache_builder("users"), open(server.url()).await, Raw);
        let users: StoredCache<String> = users.build().expect("a valid cache");
        eventually("all keys are cached", async || {
            users.fetch_many(&keys).await;
            users.len() == HOT_KEYS
        })
        .await;
        caches.push(users);
    }
    server.kill();

    let (mut writes, mut reads) = (JoinSet::new(), JoinSet::new());
    let mut ticks = interval(Duration::from_secs(1) / WRITES_PER_SECOND);
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..outage().as_secs() * u64::from(WRITES_PER_SECOND) {
        ticks.tick().await;
        let (users, key) = (caches[0].clone(), keys[random.usize(..HOT_KEYS)].clone());
        writes.spawn(async move { users.put(key, "new".into()).await.is_err() });
        for users in caches.iter().cycle().take(READS_PER_WRITE).cloned() {
            let key = keys[random.usize(..HOT_KEYS)].clone();
            reads.spawn(async move { users.fetch(key).await.is_err() });
        }
    }
    assert!(writes.join_all().await.iter().all(|has_failed| *has_failed));
    let reads = reads.join_all().await;
    let failed = reads.iter().filter(|has_failed| **has_failed).count();
    let lost = HOT_KEYS - caches[1].len();
    println!("{failed} of {} reads failed, and the reader lost {lost} keys", reads.len());
    assert!(failed * 20 < reads.len() && lost * 20 < HOT_KEYS);
}

/// Breaks the connection at each request of a write in turn, and refuses the retries. The server
/// still receives that request.
async fn check_lost_reply<S: Store>(kind: Kind, open: impl AsyncFn(String) -> S) {
    let server = Server::start(kind).await;
    let (direct, closed) = (open(server.url()).await, ports::reserve());
    // A pool's pings in the background can shift the requests, so one round may miss the commit.
    for request in (0..10).cycle().take(50) {
        let proxy = Proxy::start(server.port()).await;
        let users = cache_with(open(server.url_at(proxy.port())).await, "k").await;
        proxy.redirect(closed.port());
        proxy.silence_after_requests(request);
        let writer = users.clone();
        let write = tokio::spawn(async move { writer.put("k", "new".into()).await });
        let is_held = async || proxy.held_bytes() > 0 || write.is_finished();
        eventually("a request is held", is_held).await;
        proxy.cut_clients();
        proxy.release();
        if write.await.expect("no panic").is_ok() {
            continue;
        }
        eventually("the server has hung up", async || proxy.open() == 0).await;
        if get(&direct, "k").await.as_deref() == Some("new") {
            return assert_eq!(users.get("k"), None, "request {request} has committed");
        }
    }
    panic!("no request has committed the write");
}

macro_rules! tests {
    ($name:ident, $open:ident, $kind:expr) => {
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            async fn refused_connections_keep_hot_keys_cached() {
                check_outage($kind, super::$open).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn refused_retry_does_not_hide_a_commit() {
                check_lost_reply($kind, super::$open).await;
            }
        }
    };
}

tests!(postgres, postgres, Kind::Postgres);
tests!(mariadb, mysql, Kind::MariaDb);
tests!(mysql, mysql, Kind::MySql);
tests!(redis, redis, Kind::Redis);
tests!(redis_manager, redis_manager, Kind::Redis);

#[tokio::test(flavor = "multi_thread")]
async fn rejection_by_postgres_keeps_the_key_unless_the_commit_may_have_happened() {
    let server = Server::start(Kind::Postgres).await;
    let database = pool::<Postgres>(&server.url(), 2).await;
    let function = "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN RAISE USING ERRCODE = convert_from(NEW.id, 'UTF8'); END $$";
    database.run(function).await;
    for (when, code, is_kept) in [
        ("IMMEDIATE", "23505", true),
        ("IMMEDIATE", "53100", true),
        ("DEFERRED", "23503", true),
        ("DEFERRED", "40001", true),
        ("DEFERRED", "40003", false),
        ("DEFERRED", "XX000", false),
    ] {
        let table = format!("users_{code}");
        let users = cache_with(database.open(&table).await.expect("a new table"), code).await;
        let trigger = format!(
            "CREATE CONSTRAINT TRIGGER fail AFTER UPDATE ON {table} INITIALLY {when} \
             FOR EACH ROW EXECUTE FUNCTION fail()"
        );
        database.run(&trigger).await;
        assert_eq!(survives(&users, code, code).await, is_kept, "{code}");
    }
}

on_mysql_and_mariadb!(rejection_keeps_the_key_unless_the_table_cannot_roll_back);
async fn rejection_keeps_the_key_unless_the_table_cannot_roll_back(kind: Kind) {
    let server = Server::start(kind).await;
    let database = pool::<MySql>(&server.url(), 2).await;
    let admin = pool::<MySql>(&server.admin_url(), 1).await;
    // None of MySQL's other engines accepts the store's columns and key.
    let other = (kind == Kind::MariaDb).then_some(("Aria", false));
    for (engine, is_kept) in [("InnoDB", true)].into_iter().chain(other) {
        let table = format!("shop.{engine}");
        database.open(&table).await.expect("a new table");
        database.run(&format!("ALTER TABLE {table} ENGINE = {engine}")).await;
        let store = database.open(&table).await.expect("a valid table");
        let users = cache_with(store.clone(), "1062 1205").await;
        let trigger = format!(
            "CREATE TRIGGER {table} AFTER UPDATE ON {table} FOR EACH ROW BEGIN \
             DECLARE number INT DEFAULT CAST(NEW.id AS SIGNED); \
             SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = number; END"
        );
        admin.run(&trigger).await;
        for number in ["1062", "1205"] {
            assert_eq!(survives(&users, number, number).await, is_kept, "{engine}");
            assert_eq!(get(&store, number).await.as_deref() == Some("old"), is_kept, "{engine}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejection_by_sqlite_keeps_the_key() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let options = sqlite_options(&directory).busy_timeout(Duration::ZERO);
    let options = options.journal_mode(sqlx::sqlite::SqliteJournalMode::Delete);
    let (database, other) = (sqlite_pool(options.clone()).await, sqlite_pool(options).await);
    let store = database.open("users").await.expect("a new table");
    // A writer blocks `BEGIN`, and a reader blocks `COMMIT`.
    for lock in ["BEGIN IMMEDIATE", "BEGIN; SELECT * FROM users"] {
        let users = cache_with(store.clone(), "k").await;
        other.run(lock).await;
        assert!(survives(&users, "k", "locked").await, "{lock}");
        other.run("ROLLBACK").await;
        assert_eq!(get(&store, "k").await.as_deref(), Some("old"));
    }
    let users = cache_with(store, "k").await;
    other.run("DROP TABLE users").await;
    assert!(survives(&users, "k", "no such table").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejection_by_redis_keeps_the_key() {
    let server = Server::start(Kind::Redis).await;
    let url = server.url();
    redis_command::<()>(&url, "ACL SETUSER plain on >secret ~* +@all -@scripting").await;
    for user in ["//", "//plain:secret@"] {
        let open = async || cache_with(redis(url.replace("//", user)).await, "k").await;
        for (setting, text) in [("maxmemory", "OOM"), ("min-replicas-to-write", "NOREPLICAS")] {
            let users = open().await;
            redis_command::<()>(&url, &format!("CONFIG SET {setting} 1")).await;
            assert!(survives(&users, "k", text).await, "{user} {text}");
            redis_command::<()>(&url, &format!("CONFIG SET {setting} 0")).await;
        }
        let users = open().await;
        redis_command::<()>(&url, "HSET users:k owner ann").await;
        assert!(survives(&users, "k", "not a Weft value").await, "{user}");
        redis_command::<()>(&url, "DEL users:k").await;
    }
}
