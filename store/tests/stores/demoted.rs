//! A value that a demoted server has returned leaves the cache once the address leads to a primary.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use redis::Client;
use redis::aio::ConnectionManager;
use sqlx::{MySqlPool, PgPool};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use weft::{Json, Mesh, Raw};
use weft_store::{Change, Page, RedisStore, Store, StoreError, Stored, StoredCache};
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

on_mysql_and_mariadb!(values_from_a_read_only_server_are_invalidated);
async fn values_from_a_read_only_server_are_invalidated(kind: Kind) {
    let (old, new, proxy) = start(kind).await;
    let pools: [MySqlPool; 2] =
        [pool(&old.url_at(proxy.port()), 4).await, pool(&new.url(), 1).await];
    let stores = [pools[0].open("moved").await, pools[1].open("moved").await];
    let stores = stores.map(|store| store.expect("a new table"));
    let admin: MySqlPool = pool(&old.admin_url(), 1).await;
    check(stores, admin.run("SET GLOBAL read_only = ON"), || proxy.redirect(new.port())).await;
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

async fn check_start_on_demoted_redis<S: Store>(open: impl AsyncFn(Client) -> S) {
    let (old, new, proxy) = start(Kind::Redis).await;
    for key in ["a", "b"] {
        redis_command::<()>(&old.url(), &format!("HSET app:{key} value old codec raw")).await;
    }
    let demote = format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port());
    redis_command::<()>(&old.url(), &demote).await;
    let store = open(Client::open(old.url_at(proxy.port())).unwrap()).await;
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let builder = StoredCache::<String>::builder(mesh.cache_builder("users"), store, Raw);
    let cache = (*builder.build().unwrap()).clone();
    for key in ["a", "b"] {
        assert_eq!(cache.fetch(key).await.unwrap().as_deref(), Some("old"));
    }
    proxy.redirect(new.port());
    for key in ["a", "b"] {
        eventually("the value is invalidated", async || cache.get(key).is_none()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_invalidated_in_a_handle_that_outlives_the_stored_cache() {
    check_start_on_demoted_redis(async |it| RedisStore::connect(it, "app:").await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manager_that_started_on_a_demoted_server_leaves_it() {
    let open = async |it| RedisStore::new(ConnectionManager::new(it).await.unwrap(), "app:");
    check_start_on_demoted_redis(open).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manager_that_started_on_a_working_replica_follows_its_address() {
    let (old, new, proxy) = start(Kind::Redis).await;
    redis_command::<()>(&old.url(), &format!("REPLICAOF 127.0.0.1 {}", new.port())).await;
    let info = async || redis_command::<String>(&old.url(), "INFO").await;
    eventually("it replicates", async || info().await.contains("link_status:up")).await;
    redis_command::<()>(&old.url(), "ACL SETUSER default -@dangerous").await;
    let manager = ConnectionManager::new(Client::open(old.url_at(proxy.port())).unwrap()).await;
    let store = RedisStore::new(manager.unwrap(), "app:");
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let cache = StoredCache::<String>::builder(mesh.cache_builder("users"), store, Raw).build();
    let cache = cache.unwrap();
    redis_command::<()>(&new.url(), "HSET app:a value old codec raw").await;
    eventually("it is cached", async || cache.warm_up().run().await.is_ok_and(|it| it.read == 1))
        .await;
    assert!(cache.get("a").is_some());
    proxy.redirect(new.port());
    eventually("the value is invalidated", async || cache.get("a").is_none()).await;
}

#[tokio::test]
async fn cancelled_reads_do_not_keep_a_manager_on_a_replica() {
    let (old, new, proxy) = start(Kind::Redis).await;
    let demote = format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port());
    redis_command::<()>(&old.url(), &demote).await;
    let client = Client::open(old.url_at(proxy.port())).unwrap();
    let manager = ConnectionManager::new(client).await.unwrap();
    let store = RedisStore::new(manager.clone(), "app:");
    proxy.redirect(new.port());
    store.get_many(&[b"a"]).await.expect("a read");
    eventually("the manager reaches the primary", async || {
        drop(store.get_many(&[b"a"]).now_or_never());
        let info = redis::cmd("INFO").query_async::<String>(&mut manager.clone()).await;
        info.is_ok_and(|info| info.contains("role:master"))
    })
    .await;
}

struct Spawning<S>(Arc<S>);

impl<S: Store> Store for Spawning<S> {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let (store, keys) =
            (Arc::clone(&self.0), Vec::from_iter(keys.iter().map(|it| it.to_vec())));
        let read =
            async move { store.get_many(&Vec::from_iter(keys.iter().map(Vec::as_slice))).await };
        tokio::spawn(read).await.unwrap()
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.0.write(changes).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        self.0.scan(prefix, from, limit).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_a_wrapper_read_in_another_task_are_invalidated() {
    let open = async |it| Spawning(Arc::new(RedisStore::connect(it, "app:").await.unwrap()));
    check_start_on_demoted_redis(open).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_from_a_cache_that_started_on_a_replica_expire() {
    let (server, peers) = tokio::join!(Server::start(Kind::Redis), peers(2));
    let demote = format!("REPLICAOF 127.0.0.1 {}", ports::reserve().port());
    redis_command::<()>(&server.url(), "HSET app:saved value old codec raw").await;
    let store = RedisStore::connect(Client::open(server.url()).unwrap(), "app:").await.unwrap();
    let keys = Vec::from_iter((0..60).map(|number| number.to_string()));
    store.write(&Vec::from_iter(keys.iter().map(|key| put(key, "old")))).await.unwrap();
    redis_command::<()>(&server.url(), &demote).await;
    let rows = |mesh: &Mesh| mesh.cache_builder("rows").time_to_live(Duration::MAX);
    let reader = StoredCache::<String>::builder(rows(&peers[0].mesh), store, Raw);
    let reader = reader.loads(|loads| loads.once_per_cluster(Json)).build().unwrap();
    let empty = weft_store::MemoryStore::default();
    let other = StoredCache::<String>::builder(rows(&peers[1].mesh), empty, Raw);
    let other = other.loads(|loads| loads.once_per_cluster(Json)).build().unwrap();
    let expires = |cache: &weft::Cache<Option<String>>, key| {
        cache.describe(key).expires_in.is_some_and(|it| it <= Duration::from_secs(600))
    };

    reader.warm_up().run().await.unwrap();
    let mut shared = 0;
    for key in &keys {
        let is_copy = other.fetch(key).await.unwrap().is_some();
        assert_eq!(expires(&other, key.as_str()), is_copy);
        shared += usize::from(is_copy);
    }
    assert!(shared > 0, "a cache that may be meant for a replica shares its loads");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("rows");
    reader.save_to(&file, &Json).unwrap();
    let mesh = Mesh::builder("shop").bind("127.0.0.1:0".parse().unwrap()).resume(&file);
    let mesh = mesh.seed(peers[0].mesh.status().addr.to_string()).start().await.unwrap();
    let restored = rows(&mesh).build().unwrap();
    restored.restore_from(&file, Json).await.unwrap();
    assert!(expires(&restored, "saved"));
    assert_eq!(reader.describe("saved").expires_in, None);
}
