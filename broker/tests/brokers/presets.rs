//! The presets against real servers.

use std::path::Path;

use futures_util::future::join_all;
use weft::strong::Strong;
use weft::{Key, Mesh, Raw};
use weft_broker::presets::{PresetError, nats_eventual, nats_strong, redis_eventual, redis_strong};
use weft_store::StoredCache;
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::wait_until_async;

use crate::deployment::{Deployment, PASSWORD, retry};
use crate::suite::{TIMEOUT, broker_status};

const VOTERS: [&str; 3] = ["a", "b", "c"];

type Started = Result<(Mesh, Strong<String>), PresetError>;

fn key() -> Key {
    weft::new_key().expect("a key")
}

async fn wait_until_joined(peers: &[&Mesh]) {
    let has_joined =
        |peer: &&Mesh| peer.status().members_alive == peers.len() && peer.horizon().age.is_some();
    wait_until_async("the peers join", TIMEOUT, async || peers.iter().all(has_joined)).await;
}

/// Writes through the first cache, and waits until the second has loaded and kept the value.
async fn share([writer, reader]: [&StoredCache<String>; 2], value: &str) {
    let is_written = async || writer.put("greeting", value.to_owned()).await.is_ok();
    wait_until_async("the store accepts the write", TIMEOUT, is_written).await;
    wait_until_async("the other peer caches the value", TIMEOUT, async || {
        let _ = reader.fetch("greeting").await;
        reader.get("greeting").flatten().is_some_and(|cached| cached == value)
    })
    .await;
}

/// The second value can only replace the first through an invalidation.
async fn redis_shares_values(url: &str, redis: &mut Server) {
    let key = key();
    // Spawning shows that the future is `Send`.
    let start = async || {
        let (url, key) = (url.to_owned(), key.clone());
        let started = tokio::spawn(async move { redis_eventual("shop", &url, key, Raw).await });
        started.await.expect("no panic")
    };
    let is_transient = |error: &PresetError| format!("{error:?}").contains("is_transient: true");
    let (a, first) = retry(&start, is_transient).await;
    let (b, second) = retry(&start, is_transient).await;
    wait_until_joined(&[&a, &b]).await;
    share([&first, &second], "hello").await;
    share([&first, &second], "goodbye").await;
    redis.restart();
    share([&first, &second], "welcome back").await;
}

#[tokio::test]
async fn redis_eventual_keeps_the_keys_of_the_single_host_preset() {
    let mut redis = Deployment::redis();
    redis_shares_values(&redis.url, &mut redis.server).await;
    assert_eq!(redis.query::<String>(&["HGET", "shop:shared:greeting", "value"]), "welcome back");
}

#[tokio::test]
async fn redis_eventual_applies_tls_and_the_password_file_to_the_store() {
    let certificates = Certificates::generate();
    let mut redis = Deployment::redis_with_tls(&certificates);
    redis_shares_values(&redis.url, &mut redis.server).await;
}

#[tokio::test]
async fn redis_eventual_runs_on_a_cluster() {
    let mut redis = Deployment::redis_cluster();
    redis_shares_values(&redis.url, &mut redis.server).await;
    assert_eq!(redis.query::<String>(&["HGET", "{shop}:shared:greeting", "value"]), "welcome back");
}

#[tokio::test]
async fn redis_eventual_finds_the_primary_through_a_sentinel() {
    let mut redis = Deployment::redis();
    let file = redis.server.directory().join("sentinel.conf");
    let port = redis.server.addr().port();
    let monitor = format!("sentinel monitor main 127.0.0.1 {port} 1");
    std::fs::write(&file, format!("{monitor}\nsentinel auth-pass main {PASSWORD}\n")).unwrap();
    let arguments =
        [file.to_str().unwrap(), "--sentinel", "--bind", "127.0.0.1", "--port", "{port}"];
    let sentinel = Server::start("redis-server", &arguments);
    let url = format!("redis+sentinel://:{PASSWORD}@{}/main", sentinel.addr());
    redis_shares_values(&url, &mut redis.server).await;
}

#[tokio::test]
async fn nats_eventual_replicates_values() {
    let (nats, key) = (Deployment::nats(), key());
    let start =
        async || nats_eventual::<String>("shop", &nats.url, key.clone(), Raw).await.unwrap();
    let (_a, first) = start().await;
    first.set("greeting", &"hello".to_owned()).await.unwrap();
    let (_b, second) = start().await;
    let has = |replica: &weft::Replicated<String>, value: &str| {
        replica.get("greeting").is_ok_and(|found| found.as_deref() == Some(value))
    };
    wait_until_async("the new peer has the value", TIMEOUT, async || has(&second, "hello")).await;
    second.set("greeting", &"goodbye".to_owned()).await.unwrap();
    wait_until_async("the write arrives", TIMEOUT, async || has(&first, "goodbye")).await;
}

async fn put(values: &Strong<String>, key: &str) {
    let is_written = async || values.put(key, &key.to_uppercase()).await.is_ok();
    wait_until_async("the group accepts a write", TIMEOUT, is_written).await;
}

/// Runs three voters and a client. The broker keeps nothing across its restart.
async fn strong_survives_a_restart(
    Deployment { mut server, url }: Deployment,
    start: impl AsyncFn(&str, Key, &str, &Path) -> Started,
) {
    let (key, dir) = (key(), tempfile::tempdir().expect("a temporary directory"));
    let starts = ["a", "b", "c", "client"].map(|name| start(&url, key.clone(), name, dir.path()));
    let peers: Vec<_> = join_all(starts).await.into_iter().map(|p| p.expect("a peer")).collect();
    put(&peers[0].1, "before").await;
    assert!(VOTERS.iter().all(|name| dir.path().join(name).is_dir()));
    assert!(!dir.path().join("client").exists());

    server.kill();
    let is_cut_off = async || peers.iter().all(|(mesh, _)| !broker_status(mesh).connected);
    wait_until_async("the peers notice the outage", TIMEOUT, is_cut_off).await;
    assert!(peers[1].1.put("during", &"DURING".to_owned()).await.is_err());
    server.restart();
    put(&peers[3].1, "after").await;

    for (_, values) in &peers {
        for key in ["before", "after"] {
            // A read may fail during an election, but must never miss an acknowledged write.
            wait_until_async("the group answers a read", TIMEOUT, async || {
                let Ok(found) = values.get(key).await else { return false };
                assert_eq!(found.map(|found| found.value), Some(key.to_uppercase()));
                true
            })
            .await;
        }
    }
    let lock = |index: usize| peers[index].0.lock("backup").ttl(TIMEOUT).timeout(TIMEOUT);
    let guard = lock(3).acquire().await.expect("the group grants the lock");
    assert!(lock(1).try_acquire().await.expect("the group answers").is_none());
    guard.release().await.expect("the group answers");
}

#[tokio::test]
async fn redis_strong_survives_a_restart_of_the_broker() {
    strong_survives_a_restart(Deployment::redis(), async |url, key, name, dir| {
        redis_strong("shop", url, key, name, &VOTERS, dir, Raw).await
    })
    .await;
}

#[tokio::test]
async fn nats_strong_survives_a_restart_of_the_broker() {
    strong_survives_a_restart(Deployment::nats(), async |url, key, name, dir| {
        nats_strong("shop", url, key, name, &VOTERS, dir, Raw).await
    })
    .await;
}

#[tokio::test]
async fn errors_name_the_cause_and_hide_the_password() {
    let (redis, nats) = (Deployment::redis(), Deployment::nats());
    let [redis_url, nats_url] = [&redis, &nats].map(|d| d.url.replace(PASSWORD, "swordfish"));
    let on_redis = async |url| redis_eventual::<String>("shop", url, key(), Raw).await.err();
    let on_nats = async |url| nats_eventual::<String>("shop", url, key(), Raw).await.err();
    for (error, cause) in [
        (on_redis(&redis_url).await, "password"),
        (on_nats(&nats_url).await, "password"),
        (on_redis(&nats_url).await, "scheme"),
        (on_nats(&redis_url).await, "scheme"),
    ] {
        let error = error.unwrap();
        let text = format!("{error} {error:?}");
        assert!(text.contains(cause) && !text.contains("swordfish"), "{text}");
    }
}
