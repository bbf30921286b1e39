//! A value that a demoted server has returned leaves the cache once the address leads to a primary.

use futures_util::FutureExt as _;
use redis::Client;
use redis::aio::ConnectionManager;
use sqlx::{MySqlPool, PgPool};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use weft::{Json, Mesh, Raw};
use weft_store::{RedisStore, Store, StoredCache};
use weft_test_support::ports;
use weft_test_support::proxy::Proxy;

use crate::adapters::{Sql, eventually, pool, put, redis_command};
use crate::followers::peers;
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
    // A cancelled read must not use up the check of the server's role.
    drop(store.get_many(&[b"before"]).now_or_never());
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

#[tokio::test(flavor = "multi_thread")]
async fn values_from_a_demoted_server_are_neither_shared_nor_saved() {
    let ((old, new, proxy), peers) = tokio::join!(start(Kind::Redis), peers(2));
    let keys = Vec::from_iter((0..40).map(|number| number.to_string()));
    let open = async |mesh: &Mesh, url: String, value| {
        let store = RedisStore::connect(Client::open(url).unwrap(), "app:").await.unwrap();
        store.write(&Vec::from_iter(keys.iter().map(|key| put(key, value)))).await.unwrap();
        let builder = StoredCache::<String>::builder(mesh.cache_builder("rows"), store, Raw);
        builder.loads(|loads| loads.once_per_cluster(Json)).build().unwrap()
    };
    let late = open(&peers[0].mesh, old.url_at(proxy.port()), "old").await;
    let moved = open(&peers[1].mesh, new.url(), "new").await;
    late.warm_up().prefix("none").run().await.unwrap();
    let demote = format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port());
    redis_command::<()>(&old.url(), &demote).await;
    for key in &keys {
        assert_eq!(moved.fetch(key).await.unwrap().as_deref(), Some("new"));
    }
    let directory = tempfile::tempdir().unwrap();
    let save = || late.save_to(directory.path().join("rows"), &Json).unwrap();
    assert_eq!(save(), 0);
    proxy.redirect(new.port());
    eventually("saving resumes", async || late.fetch("0").await.is_ok() && save() > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manager_works_through_a_proxy_that_hangs_up_on_hello() {
    let server = Server::start(Kind::Redis).await;
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), server.port());
    let client = Client::open(server.url_at(listener.local_addr().unwrap().port())).unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            let ((mut requests, mut to_client), (mut replies, mut to_server)) =
                (client.split(), server.split());
            let forward = async {
                let mut buffer = vec![0; 4_096];
                while let Ok(len @ 1..) = requests.read(&mut buffer).await
                    && !String::from_utf8_lossy(&buffer[..len]).contains("HELLO")
                {
                    to_server.write_all(&buffer[..len]).await.unwrap();
                }
            };
            tokio::select! {
                () = forward => {}
                _ = copy(&mut replies, &mut to_client) => {}
            }
        }
    });
    let store = RedisStore::new(ConnectionManager::new(client).await.unwrap(), "app:");
    for _ in 0..20 {
        store.get_many(&[b"a"]).await.expect("a read");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_invalidated_in_a_handle_that_outlives_the_stored_cache() {
    let (old, new, proxy) = start(Kind::Redis).await;
    redis_command::<()>(&old.url(), "HSET app:a value old codec raw").await;
    let demote = format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port());
    redis_command::<()>(&old.url(), &demote).await;
    let client = Client::open(old.url_at(proxy.port())).unwrap();
    let store = RedisStore::connect(client, "app:").await.unwrap();
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let builder = StoredCache::<String>::builder(mesh.cache_builder("users"), store, Raw);
    let cache = (*builder.build().unwrap()).clone();
    assert_eq!(cache.fetch("a").await.unwrap().as_deref(), Some("old"));
    proxy.redirect(new.port());
    eventually("the value is invalidated", async || cache.get("a").is_none()).await;
}
