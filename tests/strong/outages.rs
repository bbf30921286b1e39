//! Calls without voters or without a majority, and the failure of a leader.

use std::time::Duration;

use weft::Raw;
use weft::strong::Error;
use weft_test_support::wait_until_async;

use crate::cluster::{Cluster, DEADLINE, NAMES, numbers, peer, read, status_when, temp_dir};

const SHORT: Duration = Duration::from_millis(300);

#[tokio::test]
async fn mesh_without_voters_is_not_configured() {
    let mesh = peer("alone").start().await.unwrap();
    assert_eq!(mesh.strong_metrics(), None);
    let numbers = mesh.strong::<u64>("numbers", Raw).timeout(SHORT).build().unwrap();
    assert_eq!(numbers.put("a", &1).await, Err(Error::NotConfigured));
    assert_eq!(mesh.lock("job").timeout(SHORT).acquire().await.err(), Some(Error::NotConfigured));
    let metrics = mesh.strong_metrics().unwrap();
    assert_eq!((metrics.calls_failed, metrics.voter), (1, None));
}

#[tokio::test]
async fn forming_group_names_the_voters_that_have_not_started() {
    let dir = temp_dir();
    let mesh = peer("a").voters(NAMES).strong_dir(dir.path()).start().await.unwrap();
    let numbers = mesh.strong::<u64>("numbers", Raw).timeout(SHORT).build().unwrap();
    let names_others = async || {
        let result = numbers.put("a", &1).await;
        assert!(result.is_err());
        matches!(result, Err(Error::Unavailable(outage)) if outage.unreachable == ["b", "c"])
    };
    wait_until_async("the error names b and c", DEADLINE, names_others).await;
    mesh.leave().await;
}

#[tokio::test]
async fn without_a_majority_calls_name_the_voters_and_caches_keep_working() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client("client").await;
    numbers(&client).put("a", &1).await.unwrap();
    tokio::join!(cluster.voters[1].leave(), cluster.voters[2].leave());

    let impatient = client.strong::<u64>("numbers", Raw).timeout(SHORT).build().unwrap();
    let names_others = async || match impatient.get("a").await {
        Err(Error::Unavailable(outage)) => outage.unreachable == ["b", "c"],
        result => panic!("a read without a majority returned {result:?}"),
    };
    wait_until_async("the error names b and c", DEADLINE, names_others).await;
    let error = impatient.put("b", &2).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_) | Error::Indeterminate(_)), "{error}");
    status_when(&client, |status| !status.is_available && !status.problems.is_empty()).await;

    let cache = cluster.voters[0].cache::<u8>("users").unwrap();
    assert!(cache.reserve("ann").fill(1));
    client.invalidate("users", "ann").await.unwrap();
    wait_until_async("it is invalidated", DEADLINE, async || cache.get("ann").is_none()).await;

    cluster.restart(1).await;
    assert_eq!(read(&numbers(&client), "a").await, Some(1));
    cluster.stop().await;
}

#[tokio::test]
async fn writes_resume_after_the_leader_fails() {
    let cluster = Cluster::start().await;
    let leader = cluster.healthy().await;
    let survivor = numbers(&cluster.voters[(leader + 1) % 3]);
    let revision = survivor.put("a", &1).await.unwrap();
    cluster.voters[leader].fail().await;
    survivor.compare_and_swap("a", revision, &2).await.unwrap();
    assert_eq!(numbers(&cluster.voters[leader]).get("a").await, Err(Error::Stopped));
    cluster.stop().await;
}
