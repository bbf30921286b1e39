//! Elections and their observers.

use std::time::Duration;

use weft::Mesh;
use weft::strong::limits::LOCK_TTL_MAX;
use weft::strong::{Error, Holder, LockGuard};
use weft_test_support::wait_until_async;

use crate::cluster::{Cluster, DEADLINE, soon, standalone, wait_for_waiters};

fn holder(guard: &LockGuard, value: &'static str) -> Option<Holder> {
    Some(Holder { token: guard.token(), value: value.into() })
}

#[tokio::test]
async fn observer_on_another_peer_sees_each_leader_and_then_the_outage() {
    let cluster = Cluster::start().await;
    let client = cluster.client("client").await;
    let election = |mesh: &Mesh| mesh.election("boss").ttl(LOCK_TTL_MAX).timeout(DEADLINE);
    let mut observer = election(&client).observe();
    assert_eq!(observer.next().await, Ok(None));

    let first = election(&cluster.voters[0]).campaign("a").await.unwrap();
    assert_eq!(soon(observer.next()).await, Ok(holder(&first, "a")));
    let candidate = election(&cluster.voters[1]);
    let second = tokio::spawn(async move { candidate.campaign("b").await });
    wait_for_waiters(&client, "boss", 1).await;
    assert_eq!(election(&cluster.voters[2]).leader().await, Ok(holder(&first, "a")));

    let (seen, released) = soon(async { tokio::join!(observer.next(), first.release()) }).await;
    let second = soon(second).await.unwrap().unwrap();
    assert_eq!((seen, released), (Ok(holder(&second, "b")), Ok(())));
    drop(second);
    assert_eq!(soon(observer.next()).await, Ok(None));

    let mut observer = election(&client).timeout(Duration::from_millis(500)).observe();
    wait_until_async("a read succeeds", DEADLINE, async || observer.next().await.is_ok()).await;
    cluster.stop().await;
    assert!(matches!(soon(observer.next()).await, Err(Error::Unavailable(_))));
}

#[tokio::test]
async fn observer_keeps_waiting_beyond_the_timeout() {
    let mesh = standalone().await;
    let mut observer = mesh.election("boss").timeout(Duration::from_millis(20)).observe();
    wait_until_async("a read succeeds", DEADLINE, async || observer.next().await.is_ok()).await;
    let timeouts = || mesh.strong_metrics().unwrap().calls_failed;
    let before = timeouts();
    let campaign = async {
        wait_until_async("polls time out", DEADLINE, async || timeouts() >= before + 3).await;
        mesh.lock("boss").value("late").acquire().await.unwrap()
    };
    let (seen, guard) = soon(async { tokio::join!(observer.next(), campaign) }).await;
    assert_eq!(seen, Ok(holder(&guard, "late")));
}
