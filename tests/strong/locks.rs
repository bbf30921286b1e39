//! Locks: order, fencing tokens, release and loss.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weft::Mesh;
use weft::strong::limits::{LOCK_TTL_MAX, LOCK_TTL_MIN};
use weft::strong::{Compare, Error, Lock, Op};
use weft_test_support::wait_until_async;

use crate::cluster::{Cluster, DEADLINE, numbers, read, soon, standalone, wait_for_waiters};

/// Returns a request that does not expire during a test.
fn job(mesh: &Mesh) -> Lock {
    mesh.lock("job").ttl(LOCK_TTL_MAX).timeout(DEADLINE)
}

#[tokio::test]
async fn try_acquire_fails_only_while_the_lock_is_held() {
    let mesh = standalone().await;
    let first = job(&mesh).try_acquire().await.unwrap().unwrap();
    assert!(first.is_held());
    assert!(job(&mesh).try_acquire().await.unwrap().is_none());
    assert!(mesh.lock("other").try_acquire().await.unwrap().is_some());
    let token = first.token();
    first.release().await.unwrap();
    assert!(job(&mesh).try_acquire().await.unwrap().unwrap().token() > token);
}

#[tokio::test]
async fn dropping_a_guard_or_a_wait_releases() {
    let mesh = standalone().await;
    let holder = job(&mesh).acquire().await.unwrap();
    let abandoned = tokio::spawn(job(&mesh).acquire());
    wait_for_waiters(&mesh, "job", 1).await;
    let next = tokio::spawn(job(&mesh).acquire());
    wait_for_waiters(&mesh, "job", 2).await;
    abandoned.abort();
    wait_for_waiters(&mesh, "job", 1).await;
    drop(holder);
    assert!(soon(next).await.unwrap().unwrap().is_held());
}

#[tokio::test]
async fn lock_settings_beyond_the_limits_are_refused() {
    let mesh = standalone().await;
    let ttls = [LOCK_TTL_MIN / 2, Duration::MAX].map(|ttl| job(&mesh).ttl(ttl));
    for lock in ttls.into_iter().chain([mesh.lock(""), job(&mesh).value([0; 1_025])]) {
        assert!(matches!(lock.acquire().await, Err(Error::Invalid(_))));
    }
}

#[tokio::test]
async fn paused_holder_loses_the_lock_and_cannot_write() {
    let seconds = Arc::new(AtomicU64::new(1));
    let now = Arc::clone(&seconds);
    let builder = Mesh::standalone("strong").clock(move || Duration::from_secs(now.load(SeqCst)));
    let mesh = builder.start().await.unwrap();
    let numbers = numbers(&mesh);
    let guard = mesh.lock("job").ttl(Duration::from_secs(10)).acquire().await.unwrap();
    let write = async |value| {
        let txn = numbers.txn().when([Compare::holds(&guard)]).and_then([Op::put("a", &value)]);
        soon(txn.commit()).await.unwrap().succeeded
    };
    assert!(write(1).await);

    // The holder gives up after 80% of the time to live, before the group frees the lock.
    seconds.store(9, SeqCst);
    assert!(!guard.is_held());
    soon(guard.lost()).await;
    assert!(soon(job(&mesh).try_acquire()).await.unwrap().is_none());
    seconds.store(12, SeqCst);
    let successor = soon(job(&mesh).acquire()).await.unwrap();
    assert!(successor.token() > guard.token());
    assert!(!write(2).await);
    assert_eq!(read(&numbers, "a").await, Some(1));
    guard.release().await.unwrap();
    assert!(soon(job(&mesh).try_acquire()).await.unwrap().is_none());
}

#[tokio::test]
async fn waiters_on_several_peers_acquire_in_order_with_rising_tokens() {
    let cluster = Cluster::start().await;
    let client = cluster.client("client").await;
    let first = job(&client).acquire().await.unwrap();
    let grants = Arc::new(Mutex::new(vec![(0, first.token())]));
    let mut waiters = Vec::new();
    for (place, mesh) in (1..).zip(cluster.voters.iter().rev()) {
        let (lock, grants) = (job(mesh), Arc::clone(&grants));
        waiters.push(tokio::spawn(async move {
            let guard = lock.acquire().await.unwrap();
            grants.lock().unwrap().push((place, guard.token()));
        }));
        wait_for_waiters(&client, "job", place).await;
    }
    assert_eq!(grants.lock().unwrap().len(), 1);

    // The guard is the last handle of its peer, which must stay until the release is complete.
    drop(client);
    drop(first);
    soon(futures_util::future::try_join_all(waiters)).await.unwrap();
    let (places, tokens): (Vec<_>, Vec<_>) = grants.lock().unwrap().iter().copied().unzip();
    assert_eq!(places, [0, 1, 2, 3]);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");

    // Leaving finishes the release of a dropped guard.
    let client = cluster.client("second").await;
    drop(soon(job(&client).acquire()).await.unwrap());
    client.leave().await;
    drop(soon(job(&cluster.voters[0]).acquire()).await.unwrap());
    cluster.stop().await;
}

#[tokio::test]
async fn lock_is_lost_when_its_peer_fails_or_the_majority_is_gone() {
    let cluster = Cluster::start().await;
    let (failing, waiting) = (cluster.client("failing").await, cluster.client("waiting").await);
    let short = |mesh| job(mesh).ttl(2 * LOCK_TTL_MIN);
    let first = short(&failing).acquire().await.unwrap();
    failing.fail().await;
    soon(first.lost()).await;
    let second = soon(short(&waiting).acquire()).await.unwrap();
    assert!(!first.is_held() && second.token() > first.token());

    cluster.stop().await;
    soon(second.lost()).await;
    assert!(!second.is_held());
    let is_counted = async || waiting.strong_metrics().unwrap().locks_lost > 0;
    wait_until_async("the loss is counted", DEADLINE, is_counted).await;
}
