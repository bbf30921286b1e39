//! Locks on Redis, and the parts of the client that no server affects.

use std::time::Duration;

use futures_util::future::select_all;
use weft::strong::{Compare, Error};
use weft_broker::Locks;
use weft_test_support::certificates::Certificates;

use super::common::{self, LONG, SHORT, acquire, connect, lose, try_acquire};
use crate::deployment::{Deployment, PASSWORD};
use crate::suite::TIMEOUT;

const OWNER_KEY: &str = "weft:lock:v1:{shop:backup}:owner";
const TOKEN_KEY: &str = "weft:lock:v1:{shop:backup}:token";

common::common!(Deployment::redis);

#[tokio::test]
async fn keys_of_any_name_share_a_cluster_slot() {
    common::any_name_is_its_own_lock(Deployment::redis_cluster()).await;
}

#[tokio::test]
async fn tls_options_apply() {
    let certificates = Certificates::generate();
    let redis = Deployment::redis_with_tls(&certificates);
    assert!(acquire(&connect(&redis.url, LONG).await, "backup").await.is_held());
}

#[tokio::test]
async fn release_by_another_owner_is_refused() {
    let redis = Deployment::redis();
    let locks = connect(&redis.url, LONG).await;
    let first = acquire(&locks, "backup").await;
    assert_eq!(redis.query::<u8>(&["DEL", OWNER_KEY]), 1);
    let _second = acquire(&locks, "backup").await;
    let owner: String = redis.query(&["GET", OWNER_KEY]);
    assert!(first.is_held(), "the first holder has not renewed yet");
    first.release().await.unwrap();
    assert_eq!(redis.query::<Option<String>>(&["GET", OWNER_KEY]), Some(owner));
}

#[tokio::test]
async fn renewal_by_another_owner_is_refused() {
    let redis = Deployment::redis();
    let guard = acquire(&connect(&redis.url, SHORT).await, "backup").await;
    redis.query::<()>(&["SET", OWNER_KEY, "another"]);
    lose(&guard).await;
    assert_eq!(redis.query::<i64>(&["PTTL", OWNER_KEY]), -1);
}

#[tokio::test]
async fn tokens_increase_when_the_clock_is_behind_the_counter() {
    let redis = Deployment::redis();
    redis.query::<()>(&["SET", TOKEN_KEY, "8000000000000001"]);
    let guard = acquire(&connect(&redis.url, LONG).await, "backup").await;
    assert_eq!(guard.token(), 8_000_000_000_000_002);
    assert_eq!(redis.query::<String>(&["GET", TOKEN_KEY]), "8000000000000002");
    assert_eq!(redis.query::<String>(&["GET", OWNER_KEY]).len(), 32);
    assert!(redis.query::<i64>(&["TTL", TOKEN_KEY]) > 0);
}

#[tokio::test]
async fn restart_without_persistence_loses_the_lock_but_repeats_no_token() {
    let mut redis = Deployment::redis();
    let locks = connect(&redis.url, SHORT).await;
    let first = acquire(&locks, "backup").await;
    redis.server.kill();
    let error =
        locks.lock("other").timeout(Duration::from_millis(300)).acquire().await.unwrap_err();
    assert!(error.to_string().contains(&redis.server.addr().to_string()), "{error}");
    redis.server.restart();
    assert!(acquire(&locks, "backup").await.token() > first.token());
    lose(&first).await;
}

#[tokio::test]
async fn user_without_scripts_cannot_connect() {
    let redis = Deployment::redis();
    redis.query::<()>(&["ACL", "SETUSER", "bob", "on", ">secret", "~weft:lock:*", "+get", "+set"]);
    let url = format!("redis://bob:secret@{}", redis.server.addr());
    let error = Locks::connect(&url, "shop").await.unwrap_err();
    assert!(error.to_string().contains("ACL"), "{error}");
    redis.query::<()>(&["ACL", "SETUSER", "bob", "+eval", "+time", "+pexpire", "+del"]);
    acquire(&connect(&url, LONG).await, "backup").await.release().await.unwrap();
}

#[tokio::test]
async fn invalid_arguments_are_named() {
    let redis = Deployment::redis();
    let (url, second) = (redis.url.as_str(), Duration::from_secs(1));
    for (url, namespace, ttl, cause) in [
        (url, "", SHORT, "namespace"),
        (url, "a.b", SHORT, "namespace"),
        (url, url, SHORT, "namespace"),
        (url, "shop", second, "2s to 300s"),
        (url, "shop", Duration::MAX, "2s to 300s"),
        (&format!("{url}?ttl=5"), "shop", SHORT, "unknown option"),
        (&url.replace("redis", "kafka"), "shop", SHORT, "redis:// or nats://"),
    ] {
        let error = Locks::connect_with_ttl(url, namespace, ttl).await.unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains(PASSWORD), "{error}");
    }
}

#[tokio::test]
async fn requests_are_limited() {
    let redis = Deployment::redis();
    let (locks, other) = (connect(&redis.url, LONG).await, connect(&redis.url, LONG).await);
    let _guard = acquire(&other, "backup").await;
    let waiters = (0..1025).map(|_| Box::pin(locks.lock("backup").timeout(TIMEOUT).acquire()));
    let (result, index, _) = select_all(waiters).await;
    assert!(matches!(result, Err(Error::Full(_))), "{result:?}");
    assert_eq!(index, 1024);
    assert!(try_acquire(&other, "backup").await.is_none());
}

#[tokio::test]
async fn transaction_refuses_the_guard() {
    fn is_shareable<T: Send + Sync>(value: T) -> T {
        value
    }
    let redis = Deployment::redis();
    let guard = is_shareable(connect(&redis.url, LONG).await).lock("backup").acquire();
    let guard = is_shareable(tokio::spawn(guard).await.unwrap().unwrap());
    let mesh = weft::Mesh::standalone("shop").start().await.unwrap();
    let values = mesh.strong::<String>("config", weft::Raw).build().unwrap();
    let result = values.txn().when([Compare::holds(&guard)]).commit().await;
    assert!(matches!(result, Err(Error::Invalid(_))), "{result:?}");
    is_shareable(guard.release()).await.unwrap();
}
