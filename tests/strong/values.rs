//! Values, compare-and-swap, transactions and their limits.

use std::sync::{Arc, Barrier};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use weft::Raw;
use weft::strong::limits::{CALLS_MAX, KEY_BYTES_MAX, LOCK_TTL_MAX, TXN_BYTES_MAX, TXN_OPS_MAX};
use weft::strong::raw::{Bytes, Query, Reply, Request};
use weft::strong::{Compare, Error, Op, OpResult, Strong, Versioned};
use weft_test_support::wait_until_async;

use crate::cluster::{Cluster, DEADLINE, numbers, read, standalone};

#[tokio::test]
async fn values_are_written_read_and_deleted_per_namespace() {
    let mesh = standalone().await;
    let (numbers, other) = (numbers(&mesh), mesh.strong::<u64>("other", Raw).build().unwrap());
    assert_eq!(numbers.get("a").await, Ok(None));
    let first = numbers.put("a", &1).await.unwrap();
    let revision = numbers.put("a", &2).await.unwrap();
    assert!(revision > first);
    assert_eq!(numbers.get("a").await, Ok(Some(Versioned { value: 2, revision })));
    assert_eq!(other.get("a").await, Ok(None));
    assert_eq!(numbers.delete("a").await, Ok(true));
    assert_eq!(numbers.delete("a").await, Ok(false));
    assert_eq!(numbers.get("a").await, Ok(None));
}

#[tokio::test]
async fn compare_and_swap_conflict_reports_the_current_revision() {
    let numbers = numbers(&standalone().await);
    assert_eq!(numbers.compare_and_swap("a", 7, &1).await, Err(Error::Conflict(0)));
    let first = numbers.compare_and_swap("a", 0, &1).await.unwrap();
    assert_eq!(numbers.compare_and_swap("a", 0, &2).await, Err(Error::Conflict(first)));
    let revision = numbers.compare_and_swap("a", first, &3).await.unwrap();
    assert_eq!(numbers.get("a").await, Ok(Some(Versioned { value: 3, revision })));
}

#[tokio::test]
async fn transaction_runs_the_branch_that_its_conditions_select() {
    let numbers = numbers(&standalone().await);
    let revision = numbers.put("a", &1).await.unwrap();
    let transfer = || {
        let txn = numbers.txn().when([Compare::revision("a", revision), Compare::value("a", &1)]);
        let txn = txn.when([Compare::absent("b")]).or_else([Op::get("a"), Op::get("b")]);
        txn.and_then([Op::delete("a"), Op::put("b", &1), Op::get("b")]).commit()
    };
    let first = transfer().await.unwrap();
    let moved = OpResult::Value(Some(Versioned { value: 1, revision: first.revision }));
    assert!(first.succeeded);
    assert_eq!(first.results, [OpResult::Deleted(1), OpResult::Written, moved.clone()]);
    let second = transfer().await.unwrap();
    assert!(!second.succeeded);
    assert_eq!(second.results, [OpResult::Value(None), moved]);
}

#[tokio::test]
async fn transaction_scans_and_deletes_by_prefix() {
    let numbers = numbers(&standalone().await);
    let puts = [Op::put("x/1", &1), Op::put("x/2", &2), Op::put("y", &3)];
    let revision = numbers.txn().and_then(puts).commit().await.unwrap().revision;
    let page = |key: &str, value, has_more| {
        OpResult::Page(vec![(key.into(), Versioned { value, revision })], has_more)
    };
    let ops = [Op::scan("x/", None, 1), Op::scan("x/", Some(b"x/1"), 9), Op::delete_prefix("x/")];
    let results = numbers.txn().and_then(ops).commit().await.unwrap().results;
    assert_eq!(results, [page("x/1", 1, true), page("x/2", 2, false), OpResult::Deleted(2)]);
    assert_eq!(read(&numbers, "y").await, Some(3));
}

#[tokio::test]
async fn value_expires_after_its_time_to_live() {
    let numbers = numbers(&standalone().await);
    let ttls =
        [("long", 10 * DEADLINE), ("forever", Duration::MAX), ("short", Duration::from_nanos(1))];
    let puts = ttls.map(|(key, ttl)| Op::put_with_ttl(key, &1, ttl));
    numbers.txn().and_then(puts).commit().await.unwrap();
    wait_until_async("it expires", DEADLINE, async || read(&numbers, "short").await.is_none())
        .await;
    assert_eq!((read(&numbers, "long").await, read(&numbers, "forever").await), (Some(1), Some(1)));
}

#[tokio::test]
async fn undecodable_value_does_not_hide_a_committed_transaction() {
    let mesh = standalone().await;
    let (numbers, texts) = (numbers(&mesh), mesh.strong::<String>("numbers", Raw).build().unwrap());
    texts.put("a", &"seven".to_owned()).await.unwrap();
    assert!(matches!(numbers.get("a").await, Err(Error::Codec(_))));
    let txn = numbers.txn().and_then([Op::get("a"), Op::put("a", &7)]).commit().await.unwrap();
    assert!(matches!(txn.results[..], [OpResult::Undecodable(Error::Codec(_)), OpResult::Written]));
    assert_eq!(read(&numbers, "a").await, Some(7));
}

#[tokio::test]
async fn requests_beyond_the_limits_are_refused_without_effect() {
    let mesh = standalone().await;
    let open = |name: &str| mesh.strong::<Vec<u8>>(name, Raw).timeout(Duration::MAX).build();
    let (blobs, empty) = (open("blobs").unwrap(), Vec::new());
    let too_many = (0..=TXN_OPS_MAX).map(|index| Op::put(index.to_string(), &empty));
    let long_key = vec![b'k'; KEY_BYTES_MAX + 1];
    let one_bad_key = [Op::put("a", &empty), Op::get(&long_key)];
    let errors = [
        (open("").err(), "1 to 255 bytes"),
        (open(&"n".repeat(256)).err(), "1 to 255 bytes"),
        (blobs.put(&long_key, &empty).await.err(), "use a shorter key"),
        (blobs.put("a", &vec![0; TXN_BYTES_MAX]).await.err(), "store large data elsewhere"),
        (blobs.txn().and_then(too_many).commit().await.err(), "split it"),
        (blobs.txn().and_then(one_bad_key).commit().await.err(), "use a shorter key"),
    ];
    for (error, remedy) in errors {
        assert!(matches!(&error, Some(Error::Invalid(text)) if text.contains(remedy)), "{error:?}");
    }
    assert_eq!(mesh.strong_client().status().await.unwrap().usage.keys, 0);
    blobs.put(&long_key[1..], &empty).await.unwrap();
}

#[test]
fn calls_need_no_runtime_and_survive_a_panicking_waker() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("deliberate waker panic");
        }
    }
    pollster::block_on(async {
        let mesh = standalone().await;
        let (waker, election) = (Waker::from(Arc::new(Panics)), mesh.election("job"));
        let mut observer = election.observe();
        assert_eq!(observer.next().await, Ok(None));
        let mut change = observer.next().boxed();
        assert!(change.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        let guard = election.campaign("").await.unwrap();
        numbers(&mesh).put("a", &1).await.unwrap();
        assert_eq!(change.await.unwrap().map(|leader| leader.token), Some(guard.token()));
    });
}

async fn increment(numbers: Strong<u64>, times: usize) {
    for _ in 0..times {
        loop {
            let found = numbers.get("count").await.expect("read the counter");
            let (count, revision) = found.map_or((0, 0), |found| (found.value, found.revision));
            match numbers.compare_and_swap("count", revision, &(count + 1)).await {
                Ok(_) => break,
                Err(error) => assert!(matches!(error, Error::Conflict(_)), "{error}"),
            }
        }
    }
}

#[tokio::test]
async fn voters_and_clients_share_exact_counters_and_large_values() {
    let cluster = Cluster::start().await;
    let client = cluster.client("client").await;
    let peers = || cluster.voters.iter().chain([&client]);
    join_all(peers().map(|mesh| increment(numbers(mesh), 10))).await;
    let blobs = |mesh: &weft::Mesh| mesh.strong("blobs", Raw).timeout(DEADLINE).build().unwrap();
    let blob: Vec<u8> = (0..=250).cycle().take(TXN_BYTES_MAX - 1_024).collect();
    blobs(&client).put("blob", &blob).await.unwrap();
    for mesh in peers() {
        assert_eq!(read(&numbers(mesh), "count").await, Some(40));
        assert!(blobs(mesh).get("blob").await.unwrap().unwrap().value == blob);
    }
    cluster.stop().await;
}

#[test]
fn queue_of_a_stalled_service_is_limited() {
    /// Blocks the thread that wakes it.
    struct Blocks(Barrier);
    impl Wake for Blocks {
        fn wake(self: Arc<Self>) {
            self.0.wait();
            self.0.wait();
        }
    }
    pollster::block_on(async {
        let (client, blocks) =
            (standalone().await.strong_client(), Arc::new(Blocks(Barrier::new(2))));
        let guard = client.lock("job").ttl(LOCK_TTL_MAX).acquire().await.unwrap();
        let (waker, name) = (Waker::from(Arc::clone(&blocks)), Bytes::from("job"));
        let query = |after| {
            client.call(Request::Query(Query::Lock { name: name.clone(), after }), DEADLINE)
        };
        let mut change = query(Some(guard.token()));
        assert!(change.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        drop(guard);
        blocks.0.wait();
        let mut queued: Vec<_> = (0..CALLS_MAX).map(|_| query(None)).collect();
        let excess = query(None).now_or_never();
        // A full queue still accepts cancellations.
        queued.truncate(10);
        blocks.0.wait();
        assert!(matches!(excess, Some(Err(Error::Full(_)))), "{excess:?}");
        for call in queued {
            assert_eq!(call.await, Ok(Reply::Lock(None, 0)));
        }
    });
}
