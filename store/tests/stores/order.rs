//! One process's writes to a key stay in order through restarts, failover and network faults.

use std::time::Duration;

use sqlx::mysql::MySqlPoolOptions;
use sqlx::postgres::PgPoolOptions;
use sqlx::{MySqlPool, PgPool};
use tokio::time::timeout;
use weft::{Mesh, Raw};
use weft_store::{RedisStore, Saved, SqlStore, Store, StoredCache};
use weft_test_support::proxy::Proxy;
use weft_test_support::wait_until_async;

use crate::servers::{Kind, Server};

const DEADLINE: Duration = Duration::from_secs(90);

/// Each store has one connection, so a test can tell when an abandoned one has closed.
async fn postgres(url: String) -> SqlStore<PgPool> {
    let pool =
        PgPoolOptions::new().max_connections(1).connect(&url).await.expect("the server is running");
    SqlStore::postgres(pool, "ordered").await.expect("a valid table")
}

async fn mysql(url: String) -> SqlStore<MySqlPool> {
    let pool = MySqlPoolOptions::new()
        .max_connections(1)
        .connect(&url)
        .await
        .expect("the server is running");
    SqlStore::mysql(pool, "ordered").await.expect("a valid table")
}

async fn redis(url: String) -> impl Store {
    let client = ::redis::Client::open(url).expect("a valid address");
    RedisStore::connect(client, "ordered:").await.expect("the server is running")
}

async fn mesh() -> Mesh {
    Mesh::standalone("shop").start().await.expect("a standalone mesh")
}

fn cache(mesh: &Mesh, store: impl Store, queue: usize) -> StoredCache<String> {
    let cache = StoredCache::builder(mesh.cache_builder("users"), store, Raw);
    cache.timeout(Duration::from_millis(500)).owed_writes(queue).build().expect("a valid cache")
}

async fn value(store: &impl Store, key: &str) -> Option<String> {
    let rows = store.get_many(&[key.as_bytes()]).await.expect("the server is running");
    rows[0].as_ref().map(|row| String::from_utf8_lossy(&row.bytes).into_owned())
}

async fn write_until_stored(cache: &StoredCache<String>, key: &str, value: Option<&str>) {
    let write = async || cache.put_many([(key, value.map(str::to_owned))]).await.is_ok();
    wait_until_async("a write succeeds", DEADLINE, write).await;
}

/// Writes time out while the server is dead, and must not overwrite those after its restart.
async fn check_restart<S: Store>(server: &mut Server, open: impl AsyncFn(String) -> S) {
    let mesh = mesh().await;
    let users = cache(&mesh, open(server.url()).await, 0);
    let keys = ["a", "b", "c", "d"];
    server.kill();
    for key in keys {
        users.put(key, "old".into()).await.expect_err("the server is dead");
    }
    server.restart().await;
    for key in keys {
        write_until_stored(&users, key, Some("new")).await;
    }
    timeout(DEADLINE, users.wait_for_owed()).await.expect("no write is in doubt");
    let direct = open(server.url()).await;
    for key in keys {
        assert_eq!(value(&direct, key).await.as_deref(), Some("new"), "{key}");
    }
}

/// Holds each request of a write in turn, and delivers it after a later write has succeeded.
///
/// With `cut`, the client sees its connection break. Otherwise the connection is only silent.
async fn check_delayed_request<S: Store>(
    server: &Server,
    open: impl AsyncFn(String) -> S,
    cut: bool,
    later: Option<&str>,
) {
    let direct = open(server.url()).await;
    for request in 0.. {
        let (mesh, proxy) = (mesh().await, Proxy::start(server.port()).await);
        let users = cache(&mesh, open(server.url_at(proxy.port())).await, 0);
        let key = format!("{cut}-{request}");
        // Prepares the statements.
        write_until_stored(&users, &format!("warm-{cut}"), Some("1")).await;
        proxy.silence_after_requests(request);
        let first = users.put(&key, "old".into()).await;
        if proxy.held_bytes() == 0 {
            if first.is_ok() {
                return assert!(request > 0, "no request was held");
            }
            continue;
        }
        if cut {
            proxy.cut_clients();
        }
        write_until_stored(&users, &key, later).await;
        proxy.release();
        wait_until_async("the server has closed the old connection", DEADLINE, async || {
            proxy.open() <= 1
        })
        .await;
        assert_eq!(value(&direct, &key).await.as_deref(), later, "request {request} was delayed");
    }
}

/// The address moves to another server while writes are queued for a silent one.
async fn check_failover<S: Store>(mut old: Server, new: Server, open: impl AsyncFn(String) -> S) {
    let (mesh, proxy) = (mesh().await, Proxy::start(old.port()).await);
    let direct = open(new.url()).await;
    let users = cache(&mesh, open(old.url_at(proxy.port())).await, 100);
    proxy.silence();
    old.kill();
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1")] {
        assert_eq!(users.put(key, value.into()).await.expect("the write is queued"), Saved::Owed);
    }
    proxy.redirect(new.port());
    proxy.admit_new();
    users.put("b", "2".into()).await.expect("the write is stored or queued");
    users.delete("c").await.expect("the write is stored or queued");
    timeout(DEADLINE, users.wait_for_owed()).await.expect("the queue drains");
    for (key, expected) in [("a", Some("2")), ("b", Some("2")), ("c", None)] {
        assert_eq!(value(&direct, key).await.as_deref(), expected, "{key}");
    }
}

/// The request arrives before any other of its process, so the fence does not stop it.
#[tokio::test(flavor = "multi_thread")]
async fn redis_write_does_not_start_after_it_has_timed_out() {
    let server = Server::start(Kind::Redis).await;
    let (mesh, proxy) = (mesh().await, Proxy::start(server.port()).await);
    let users = cache(&mesh, redis(server.url_at(proxy.port())).await, 0);
    write_until_stored(&users, "flag", Some("first")).await;
    proxy.silence();
    users.put("flag", "old".into()).await.expect_err("the write times out");
    assert!(proxy.held_bytes() > 0, "the request was not sent");
    // Another program writes directly.
    let client = ::redis::Client::open(server.url()).expect("a valid address");
    let mut direct = client.get_multiplexed_async_connection().await.expect("a running server");
    let set = ::redis::cmd("HSET").arg(&["ordered:flag", "value", "new"]).clone();
    set.exec_async(&mut direct).await.expect("the server is running");
    proxy.release();
    timeout(DEADLINE, users.wait_for_owed()).await.expect("no write is in doubt");
    assert_eq!(value(&redis(server.url()).await, "flag").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_order_survives_delayed_requests_without_scripts() {
    let server = Server::start(Kind::Redis).await;
    let client = ::redis::Client::open(server.url()).expect("a valid address");
    let mut direct = client.get_multiplexed_async_connection().await.expect("a running server");
    let deny = ::redis::cmd("ACL").arg(&["SETUSER", "default", "-eval"]).clone();
    deny.exec_async(&mut direct).await.expect("the server is running");
    tokio::join!(
        check_delayed_request(&server, redis, true, Some("new")),
        check_delayed_request(&server, redis, false, None),
    );
    deny.clone().arg(&["-watch", "-unwatch"]).exec_async(&mut direct).await.expect("a valid rule");
    let users = cache(&mesh().await, redis(server.url()).await, 0);
    write_until_stored(&users, "plain", Some("new")).await;
    assert_eq!(value(&redis(server.url()).await, "plain").await.as_deref(), Some("new"));
}

macro_rules! tests {
    ($name:ident, $open:ident, $kind:expr) => {
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            async fn order_survives_restart() {
                check_restart(&mut Server::start($kind).await, super::$open).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn order_survives_delayed_requests() {
                let server = Server::start($kind).await;
                tokio::join!(
                    check_delayed_request(&server, super::$open, true, Some("new")),
                    check_delayed_request(&server, super::$open, false, None),
                );
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn order_survives_failover() {
                let (old, new) = (Server::start($kind).await, Server::start($kind).await);
                check_failover(old, new, super::$open).await;
            }
        }
    };
}

tests!(postgres, postgres, Kind::Postgres);
tests!(mariadb, mysql, Kind::MariaDb);
tests!(mysql, mysql, Kind::MySql);
tests!(redis, redis, Kind::Redis);
