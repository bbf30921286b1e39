//! A value that a demoted server has returned leaves the cache once the address leads to a primary.

use redis::Client;
use redis::aio::ConnectionManager;
use sqlx::{MySqlPool, PgPool};
use weft::{Mesh, Raw};
use weft_store::{RedisStore, Store, StoredCache};
use weft_test_support::ports;
use weft_test_support::proxy::Proxy;

use crate::adapters::{Sql, eventually, pool, put, redis_command};
use crate::servers::{Kind, Server};

const KEYS: [&str; 3] = ["before", "fetched", "scanned"];

async fn start(kind: Kind) -> (Server, Server, Proxy) {
    let (old, new) = tokio::join!(Server::start(kind), Server::start(kind));
    let proxy = Proxy::start(old.port()).await;
    (old, new, proxy)
}

async fn check(
    [store, successor]: [impl Store; 2],
    demote: impl Future<Output = ()>,
    redirect: impl FnOnce(),
) {
    store.write(&KEYS.map(|key| put(key, "old"))).await.expect("a write");
    successor.write(&KEYS.map(|key| put(key, "new"))).await.expect("a write");
    let mesh = Mesh::standalone("shop").start().await.expect("a valid name");
    let cache = StoredCache::<String>::builder(mesh.cache_builder("users"), store, Raw).build();
    let cache = cache.expect("a new namespace");
    let has =
        async |key, value| cache.fetch(key).await.is_ok_and(|it| it.as_deref() == Some(value));
    eventually("the primary answers", async || has("before", "old").await).await;

    demote.await;
    eventually("the demoted server answers", async || has("fetched", "old").await).await;
    eventually("it is scanned", async || cache.warm_up().prefix("s").run().await.is_ok()).await;
    redirect();
    // These are hits, so the application makes no further call to the store.
    for key in ["fetched", "scanned"] {
        eventually("the value is replaced", async || has(key, "new").await).await;
    }
    assert!(has("before", "old").await, "a value from the primary stays cached");
}

#[tokio::test(flavor = "multi_thread")]
async fn values_from_demoted_postgres_are_invalidated() {
    let (old, new, proxy) = start(Kind::Postgres).await;
    let pools: [PgPool; 2] = [pool(&old.url_at(proxy.port()), 1).await, pool(&new.url(), 1).await];
    let stores = [pools[0].open("moved").await.unwrap(), pools[1].open("moved").await.unwrap()];
    let demote = async {
        pools[0].run("ALTER ROLE CURRENT_USER SET default_transaction_read_only = on").await;
        pools[0].run("SET default_transaction_read_only = on").await;
    };
    check(stores, demote, || proxy.redirect(new.port())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_from_demoted_mariadb_are_invalidated() {
    let (old, new, proxy) = start(Kind::MariaDb).await;
    let pools: [MySqlPool; 2] =
        [pool(&old.url_at(proxy.port()), 4).await, pool(&new.url(), 1).await];
    let stores = [pools[0].open("moved").await.unwrap(), pools[1].open("moved").await.unwrap()];
    check(stores, pools[0].run("SET GLOBAL read_only = ON"), || proxy.redirect(new.port())).await;
}

async fn check_redis<S: Store>(open: impl AsyncFn(Client) -> S) {
    let (old, new, proxy) = start(Kind::Redis).await;
    let open = async |url: String| open(Client::open(url).expect("a valid URL")).await;
    let stores = [open(old.url_at(proxy.port())).await, open(new.url()).await];
    let demote = format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port());
    check(stores, redis_command(&old.url(), &demote), || proxy.redirect(new.port())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_from_demoted_redis_are_invalidated() {
    check_redis(async |client| RedisStore::connect(client, "app:").await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_from_demoted_redis_behind_a_manager_are_invalidated() {
    check_redis(async |it| RedisStore::new(ConnectionManager::new(it).await.unwrap(), "app:"))
        .await;
}
