//! Stores that own their Redis connection: lost writes, and Redis Sentinel.

use redis::{Client, cmd};
use weft::Raw;
use weft_store::{RedisStore, Store, presets};
use weft_test_support::proxy::Proxy;
use weft_test_support::servers;

use crate::adapters::{eventually, get, put, redis_command, scan_all, unique_cluster};
use crate::servers::{Kind, Server};

#[tokio::test(flavor = "multi_thread")]
async fn redis_write_from_a_lost_connection_is_fenced() {
    let server = Server::start(Kind::Redis).await;
    let proxy = Proxy::start(server.port()).await;
    let client = Client::open(server.url_at(proxy.port())).expect("a valid URL");
    let store = RedisStore::connect(client, "fenced:").await.expect("the server runs");
    proxy.silence_existing();
    let old = [put("a", "old")];
    tokio::select! {
        result = store.write(&old) => panic!("the connection is silent: {result:?}"),
        () = eventually("the write is held", async || proxy.held_bytes() > 500) => {}
    }
    proxy.cut_clients();
    eventually("a write succeeds", async || store.write(&[put("a", "new")]).await.is_ok()).await;
    proxy.release();
    eventually("the old write arrives", async || {
        let calls: String = redis_command(&server.url(), "INFO commandstats").await;
        calls.contains("cmdstat_eval:") && !calls.contains("cmdstat_eval:calls=1,")
    })
    .await;
    assert_eq!(get(&store, "a").await.as_deref(), Some("new"));
    assert_eq!(scan_all(&store).await.0, [b"a"], "the fence is not a value");
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_sentinel_is_refused_as_a_server_but_can_locate_the_primary() {
    let mut old = Server::start_with(Kind::Redis, &["--repl-diskless-sync-delay", "0"]).await;
    let old_port = old.port().to_string();
    let new = Server::start_with(Kind::Redis, &["--replicaof", "127.0.0.1", &old_port]).await;
    eventually("the replica is in sync", async || {
        redis_command::<String>(&old.url(), "INFO replication").await.contains("state=online")
    })
    .await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let config = directory.path().join("sentinel.conf");
    let monitor = format!("sentinel monitor shop 127.0.0.1 {old_port} 1");
    std::fs::write(&config, monitor).expect("a configuration file");
    let config = config.to_str().expect("a UTF-8 path");
    let arguments = [config, "--sentinel", "--bind", "127.0.0.1", "--port", "{port}"];
    let process = servers::Server::start("redis-server", &arguments);
    let url = format!("redis://{}", process.addr());
    let sentinel = Client::open(url.as_str()).expect("a valid URL");

    let opened = presets::redis::<String>(&unique_cluster(), &url, Raw).await;
    let error = opened.map(drop).expect_err("a Sentinel is refused");
    assert!(error.to_string().contains("Redis Sentinel"), "{error}");

    let directory_client = sentinel.clone();
    let find_primary = move || {
        let sentinel = directory_client.clone();
        async move {
            let mut connection = sentinel.get_multiplexed_async_connection().await?;
            let mut query = cmd("SENTINEL");
            query.arg("GET-MASTER-ADDR-BY-NAME").arg("shop");
            Client::open(query.query_async::<(String, u16)>(&mut connection).await?)
        }
    };
    let store = RedisStore::connect_with(find_primary, "app:").await.expect("the primary runs");
    store.write(&[put("a", "1")]).await.expect("a write");
    eventually("a failover starts", async || {
        let Ok(mut connection) = sentinel.get_multiplexed_async_connection().await else {
            return false;
        };
        cmd("SENTINEL").arg("FAILOVER").arg("shop").exec_async(&mut connection).await.is_ok()
    })
    .await;
    old.kill();
    eventually("a write succeeds", async || store.write(&[put("a", "2")]).await.is_ok()).await;
    assert_eq!(redis_command::<String>(&new.url(), "HGET app:a value").await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_preset_accepts_the_valkey_scheme() {
    let server = Server::start(Kind::Redis).await;
    let url = server.url().replace("redis", "valkey");
    let (mesh, cache) = presets::redis(&unique_cluster(), &url, Raw).await.expect("a valid URL");
    cache.put("a", "1".to_owned()).await.expect("a write");
    mesh.leave().await;
}
