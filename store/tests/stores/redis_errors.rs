//! The Redis store classifies errors, leaves foreign keys alone and recovers from failovers.

use std::time::Duration;

use redis::Client;
use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use redis::cluster::ClusterClient;
use weft::Raw;
use weft_store::{Change, RedisStore, Store, presets};
use weft_test_support::ports;
use weft_test_support::proxy::Proxy;

use crate::adapters::{
    DEADLINE, assert_permanent, assert_transient, delete, eventually, get, put, redis_command,
    scan_all, unique_cluster,
};
use crate::cluster::Cluster;
use crate::servers::{Kind, Server};

async fn open(url: &str) -> RedisStore<ConnectionManager> {
    let config = ConnectionManagerConfig::new().set_response_timeout(Some(DEADLINE));
    let client = Client::open(url).expect("a valid URL");
    let connection = ConnectionManager::new_with_config(client, config).await;
    RedisStore::new(connection.expect("the server runs"), "app:")
}

/// Returns a store that writes with a script, and one whose user may not run scripts.
async fn open_both(server: &Server) -> [RedisStore<ConnectionManager>; 2] {
    let url = server.url();
    redis_command::<()>(&url, "ACL SETUSER plain on >secret ~app:* +@all -@scripting").await;
    [open(&url).await, open(&url.replace("//", "//plain:secret@")).await]
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_foreign_keys_are_neither_changed_nor_read_as_values() {
    let server = Server::start(Kind::Redis).await;
    let url = server.url();
    let foreign = ["string", "list", "hash", "wider"];
    redis_command::<()>(&url, "SET app:string 1").await;
    redis_command::<()>(&url, "RPUSH app:list 1").await;
    redis_command::<()>(&url, "HSET app:hash value 1 owner ann").await;
    redis_command::<()>(&url, "HSET app:wider value 1 codec raw owner ann").await;
    let dump = async |key| redis_command::<Vec<u8>>(&url, &format!("DUMP app:{key}")).await;
    for store in open_both(&server).await {
        store.write(&[put("a", "1")]).await.expect("a write");
        for key in foreign {
            let before = dump(key).await;
            for change in [put(key, "2"), delete(key)] {
                assert_permanent(store.write(&[put("a", "2"), change]).await, key);
            }
            assert_eq!(dump(key).await, before, "{key}");
        }
        assert_eq!(get(&store, "a").await.as_deref(), Some("1"));
        assert_permanent(store.get_many(&[b"string"]).await, "app:string");
        assert_eq!((get(&store, "hash").await, get(&store, "wider").await), (None, None));
        assert_eq!(scan_all(&store).await.0, [b"a"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_out_of_memory_allows_deletes_and_reads() {
    let server = Server::start(Kind::Redis).await;
    for store in open_both(&server).await {
        redis_command::<()>(&server.url(), "CONFIG SET maxmemory 0").await;
        store.write(&[put("a", "1"), put("b", "1"), put("c", "1")]).await.expect("a write");
        redis_command::<()>(&server.url(), "CONFIG SET maxmemory 1").await;
        assert_transient(store.write(&[delete("c"), put("d", "1")]).await, "OOM");
        store.write(&[delete("a"), delete("b")]).await.expect("a delete needs no memory");
        assert_eq!(scan_all(&store).await.0, [b"c"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_errors_inside_a_write_are_transient_if_a_retry_can_succeed() {
    let server = Server::start(Kind::Redis).await;
    let url = server.url();
    let stores = open_both(&server).await;
    redis_command::<()>(&url, "CONFIG SET min-replicas-to-write 1").await;
    for store in &stores {
        assert_transient(store.write(&[put("a", "1")]).await, "NOREPLICAS");
    }
    redis_command::<()>(&url, "CONFIG SET min-replicas-to-write 0").await;

    let mut expiring = put("b", "1");
    expiring.value.as_mut().expect("a value").ttl = Some(DEADLINE);
    for (store, user) in stores.iter().zip(["default", "plain"]) {
        redis_command::<()>(&url, &format!("ACL SETUSER {user} -pexpire")).await;
        assert_permanent(store.write(&[put("a", "1"), expiring.clone()]).await, "pexpire");
        assert_eq!(get(store, "a").await, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_write_succeeds_without_access_to_the_clock() {
    let server = Server::start(Kind::Redis).await;
    redis_command::<()>(&server.url(), "ACL SETUSER default -time").await;
    let mesh = weft::Mesh::standalone("shop").start().await.expect("a standalone mesh");
    let store = open(&server.url()).await;
    let users = weft_store::StoredCache::builder(mesh.cache_builder("users"), store.clone(), Raw);
    users.build().expect("a valid cache").put("a", "1".to_owned()).await.expect("a write");
    assert_eq!(get(&store, "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_value_above_the_bulk_limit_is_rejected_permanently() {
    let server = Server::start_with(Kind::Redis, &["--proto-max-bulk-len", "2mb"]).await;
    let store = open(&server.url()).await;
    assert_permanent(store.write(&[put("a", vec![0; 17 << 20])]).await, "proto-max-bulk-len");
    store.write(&[put("a", vec![0; 2 << 20])]).await.expect("the value is within the limit");
}

/// Starts two primaries and a proxy to the first.
async fn two_servers() -> (Server, Server, Proxy) {
    let (old, new) = tokio::join!(Server::start(Kind::Redis), Server::start(Kind::Redis));
    let proxy = Proxy::start(old.port()).await;
    (old, new, proxy)
}

/// Moves the proxy to `new`, and demotes `old` to a replica that receives no more writes.
async fn fail_over(old: &Server, new: &Server, proxy: &Proxy) {
    proxy.redirect(new.port());
    let unreachable = ports::reserve().port();
    redis_command::<()>(&old.url(), &format!("REPLICAOF 127.0.0.1 {unreachable}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_failover_reconnects_a_connection_manager() {
    let (old, new, proxy) = two_servers().await;
    let store = open(&old.url_at(proxy.port())).await;
    store.write(&[put("a", "1")]).await.expect("a write");
    fail_over(&old, &new, &proxy).await;
    assert_transient(store.write(&[put("a", "2")]).await, "read only");
    eventually("a write succeeds", async || store.write(&[put("a", "2")]).await.is_ok()).await;
    assert_eq!(redis_command::<String>(&new.url(), "HGET app:a value").await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_moves_a_reader_on_a_connection_manager() {
    let (old, new, proxy) = two_servers().await;
    let store = open(&old.url_at(proxy.port())).await;
    assert_eq!(get(&store, "a").await, None);
    fail_over(&old, &new, &proxy).await;
    redis_command::<()>(&new.url(), "HSET app:a value 2 codec raw").await;
    eventually("the reader sees the new primary", async || {
        store.get_many(&[b"a"]).await.is_ok_and(|values| values[0].is_some())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_preset_follows_a_failover_when_writing_or_only_reading() {
    let (old, new, proxy) = two_servers().await;
    let (cluster, url) = (unique_cluster(), old.url_at(proxy.port()));
    let (mesh, writer) =
        presets::redis::<String>(&cluster, &url, Raw).await.expect("the server is running");
    let (other, reader) =
        presets::redis::<String>(&cluster, &url, Raw).await.expect("the server is running");
    fail_over(&old, &new, &proxy).await;
    eventually("a put succeeds", async || writer.put("a", "2".to_owned()).await.is_ok()).await;
    eventually("the reader sees the new primary", async || {
        reader.warm_up().run().await.is_ok_and(|warmed| warmed.read == 1)
    })
    .await;
    tokio::join!(mesh.leave(), other.leave());
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_preset_waits_for_a_slow_server_and_replaces_a_silent_connection() {
    let server = Server::start(Kind::Redis).await;
    let proxy = Proxy::start(server.port()).await;
    let url = server.url_at(proxy.port());
    let (mesh, cache) =
        presets::redis(&unique_cluster(), &url, Raw).await.expect("the server is running");
    let put_succeeds = async || cache.put("a", "1".to_owned()).await.is_ok();
    proxy.delay(Duration::from_millis(800));
    eventually("a slow put succeeds", put_succeeds).await;
    proxy.delay(Duration::ZERO);
    proxy.silence_existing();
    eventually("a put succeeds after the silence", put_succeeds).await;
    mesh.leave().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_cluster_works_with_a_hash_tag_and_is_refused_without() {
    let cluster = Cluster::start().await;
    let client = ClusterClient::builder(cluster.urls()).response_timeout(DEADLINE).build();
    let connection =
        client.expect("valid URLs").get_async_connection().await.expect("the server is running");

    let spread = RedisStore::new(connection.clone(), "app:");
    assert_permanent(spread.write(&[put("a", "1")]).await, "hash tag");
    assert_permanent(spread.get_many(&[b"a"]).await, "hash tag");
    assert_permanent(spread.scan(b"", None, 10).await, "hash tag");

    // These tags hash to one primary each.
    for tag in ["{a}:", "{b}:", "{c}:"] {
        let store = RedisStore::new(connection.clone(), tag);
        let changes: Vec<Change> = (0..=u8::MAX).map(|key| put([key], "1")).collect();
        store.write(&changes).await.expect("all keys are in one slot");
        for _ in 0..5 {
            assert_eq!(scan_all(&store).await.0.len(), changes.len());
        }
    }

    for url in cluster.urls() {
        let opened = presets::redis::<String>(&unique_cluster(), &url, Raw).await;
        let error = opened.map(drop).expect_err("a cluster node is refused");
        assert!(error.to_string().contains("Redis Cluster"), "{error}");
    }
}
