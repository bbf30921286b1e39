//! Locks on a NATS key-value bucket.

use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::{self, Context, kv};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use serde_json::{Value, json};
use weft_broker::Locks;
use weft_test_support::wait_until_async;

use super::common::{self, LONG, SHORT, acquire, connect, lose, try_acquire};
use crate::clusters::nats::NatsCluster;
use crate::deployment::{Deployment, PASSWORD};
use crate::suite::TIMEOUT;

const BUCKET: &str = "weft-locks-shop";

common::common!(Deployment::jetstream);

async fn context(nats: &Deployment) -> Context {
    let options = ConnectOptions::with_user_and_password("ann".into(), PASSWORD.into());
    jetstream::new(options.connect(nats.server.addr().to_string()).await.expect("NATS runs"))
}

async fn bucket(nats: &Deployment) -> kv::Store {
    context(nats).await.get_key_value(BUCKET).await.expect("the bucket exists")
}

async fn revision(bucket: &kv::Store) -> u64 {
    bucket.entry("v1.backup").await.expect("NATS answers").map_or(0, |entry| entry.revision)
}

#[tokio::test]
async fn token_is_the_revision_of_the_key() {
    let nats = Deployment::jetstream();
    let guard = acquire(&connect(&nats.url, LONG).await, b"a-b_C.=\xff").await;
    let (bucket, key) = (bucket(&nats).await, "v1.a-b_C=2E=3D=FF");
    let entry = bucket.entry(key).await.unwrap().unwrap();
    assert_eq!((entry.revision, entry.value.len()), (guard.token(), 32));
    guard.release().await.unwrap();
    assert_eq!(bucket.entry(key).await.unwrap().unwrap().operation, kv::Operation::Delete);
}

#[tokio::test]
async fn release_by_another_owner_is_refused() {
    let nats = Deployment::jetstream();
    let locks = connect(&nats.url, LONG).await;
    let first = acquire(&locks, "backup").await;
    bucket(&nats).await.purge("v1.backup").await.unwrap();
    let _second = acquire(&locks, "backup").await;
    assert!(first.is_held(), "the first holder has not renewed yet");
    first.release().await.unwrap();
    assert!(try_acquire(&locks, "backup").await.is_none());
}

#[tokio::test]
async fn renewal_by_another_owner_is_refused() {
    let nats = Deployment::jetstream();
    let guard = acquire(&connect(&nats.url, SHORT).await, "backup").await;
    bucket(&nats).await.put("v1.backup", "another".into()).await.unwrap();
    lose(&guard).await;
}

#[tokio::test]
async fn holder_keeps_the_lock_through_a_restart() {
    let mut nats = Deployment::jetstream();
    let locks = connect(&nats.url, Duration::from_secs(20)).await;
    let guard = acquire(&locks, "backup").await;
    nats.server.restart();
    let bucket = bucket(&nats).await;
    let restored = revision(&bucket).await;
    wait_until_async("the holder renews", TIMEOUT, async || revision(&bucket).await > restored)
        .await;
    assert!(guard.is_held() && try_acquire(&locks, "backup").await.is_none());
}

#[tokio::test]
async fn tokens_increase_after_a_restart_that_outlasts_the_lock() {
    let mut nats = Deployment::jetstream();
    let locks = connect(&nats.url, SHORT).await;
    let first = acquire(&locks, "backup").await;
    nats.server.kill();
    // The bucket is empty when the server returns.
    tokio::join!(lose(&first), tokio::time::sleep(SHORT));
    nats.server.restart();
    assert!(acquire(&locks, "backup").await.token() > first.token());
}

#[tokio::test]
async fn bucket_with_another_time_to_live_is_refused() {
    let nats = Deployment::jetstream();
    connect(&nats.url, SHORT).await;
    let error = Locks::connect(&nats.url, "shop").await.unwrap_err();
    assert!(error.to_string().contains("weft-locks-shop is 4s, not 10s"), "{error}");

    let config = json!({"name": "KV_weft-locks-blog", "subjects": ["$KV.weft-locks-blog.>"]});
    let context = context(&nats).await;
    let _: Value = context.request("STREAM.CREATE.KV_weft-locks-blog", &config).await.unwrap();
    let error = Locks::connect(&nats.url, "blog").await.unwrap_err();
    assert!(error.to_string().contains("is unlimited") && !error.is_transient(), "{error}");
}

#[tokio::test]
async fn server_without_jetstream_is_refused() {
    let nats = Deployment::nats();
    let error = Locks::connect(&nats.url, "shop").await.unwrap_err();
    assert!(error.to_string().contains("--jetstream") && !error.is_transient(), "{error}");
}

/// A cluster drops the requests that arrive during an election. This server drops exactly one.
#[tokio::test]
async fn connect_repeats_an_unanswered_request() {
    let nats = Deployment::nats();
    let client = context(&nats).await.client();
    let mut requests = client.subscribe("$JS.API.>").await.unwrap();
    // The server handles a connection's commands in order.
    client.request("unused", "".into()).await.unwrap_err();
    let info = json!({"config": {"max_age": LONG.as_secs() * 1_000_000_000}});
    tokio::spawn(async move {
        requests.next().await;
        while let Some(request) = requests.next().await {
            client.publish(request.reply.unwrap(), info.to_string().into()).await.unwrap();
        }
    });
    Locks::connect_with_ttl(&nats.url, "shop", LONG).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicated_bucket_grants_a_released_lock_once() {
    let cluster = NatsCluster::with_bucket(LONG).await;
    let clients = join_all(cluster.nodes.live().map(|nats| connect(&nats.url, LONG))).await;
    for round in 0..100 {
        let guards = join_all(clients.iter().map(|locks| try_acquire(locks, "backup"))).await;
        let mut holders = Vec::from_iter(guards.into_iter().flatten());
        assert_eq!(holders.len(), 1, "in round {round}");
        holders.remove(0).release().await.unwrap();
    }
}
