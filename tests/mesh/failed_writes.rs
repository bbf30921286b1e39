//! What failed and rolled-back writes cost, and what they still guarantee.

use std::future::ready;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use weft::cache::WriteError;
use weft::{Cache, Mesh};

use crate::settings::{Loading, Writing, pair};
use crate::virtual_time::{simulated, sleep};

simulated![
    failing_hot_key_is_reloaded_at_most_three_times_as_often,
    failing_hot_key_costs_no_other_entry,
    overflow_of_failed_writes_spares_other_namespaces,
    later_failure_of_an_inner_key_keeps_the_order_of_nested_caches,
    write_that_changed_nothing_keeps_every_copy,
    write_cancelled_during_its_announcement_is_not_in_doubt,
];

const SECOND: Duration = Duration::from_secs(1);

/// Reads `ann` ten times a second for `seconds`, and returns the number of misses.
async fn reloads(reader: &Cache<u8>, seconds: u32) -> usize {
    let mut reloads = 0;
    for _ in 0..10 * seconds {
        sleep(SECOND / 10).await;
        reloads += usize::from(reader.get("ann").is_none() && reader.reserve("ann").fill(1));
    }
    reloads
}

async fn failing_hot_key_is_reloaded_at_most_three_times_as_often() {
    for way in Writing::ALL {
        let (meshes, [writer, reader]) = pair(|it| it.repeat_after(Duration::ZERO)).await;
        let mut count = 0;
        for _ in 0..45 {
            assert!(way.write(&writer, "ann", ready(Err(()))).await.is_err());
            count += reloads(&reader, 1).await;
            // Misses the next round narrowly, which is the worst case.
            sleep(SECOND / 50).await;
        }
        assert_eq!(meshes[0].metrics().writes_in_doubt, 1);
        count += reloads(&reader, 40).await;
        assert!((45..=3 * 45).contains(&count), "{way:?}: {count} reloads");
        assert_eq!(meshes[0].metrics().writes_in_doubt, 0);
    }
}

async fn failing_hot_key_costs_no_other_entry() {
    let (_meshes, [writer, reader]) = pair(|it| it).await;
    assert!(reader.reserve("bob").fill(1));
    for attempt in 0..15_000 {
        drop(writer.begin_write("ann").reason(format!("attempt {attempt}")).await);
        sleep(SECOND / 1_000).await;
    }
    sleep(60 * SECOND).await;
    assert_eq!(reader.get("bob"), Some(1));
}

async fn overflow_of_failed_writes_spares_other_namespaces() {
    let (meshes, [writer, reader]) = pair(|it| it.full_keys(true)).await;
    let pages = meshes.each_ref().map(|it| it.cache::<u8>("pages").unwrap());
    assert!(reader.reserve("bob").fill(1) && pages[1].reserve("bob").fill(1));
    (0..100).for_each(|index| drop(writer.begin_write([index; 60_000]).try_now()));
    for index in 0..12_000 {
        drop(pages[0].begin_write(weft::key(index)).await);
    }
    sleep(60 * SECOND).await;
    assert_eq!((reader.get("bob"), pages[1].get("bob")), (None, Some(1)));
}

async fn later_failure_of_an_inner_key_keeps_the_order_of_nested_caches() {
    for again in [1, 15, 17, 29] {
        let (meshes, [writer, users]) = pair(|it| it).await;
        let [page_writer, pages] = meshes.each_ref().map(|it| it.cache::<u8>("pages").unwrap());
        drop((page_writer.begin_write("home").await, writer.begin_write("ann").await));
        for tenth in 0..700 {
            if tenth == 10 * again {
                drop(writer.begin_write("ann").await);
            }
            // The first write commits after 30 s, on a clock that runs a tenth too fast.
            let user = Loading::ReadThrough.load(&users, "ann", ready(u8::from(tenth >= 330)));
            Loading::ReadThrough.load(&pages, "home", ready(user.await.unwrap())).await.unwrap();
            sleep(SECOND / 10).await;
        }
        assert_eq!(pages.get("home"), Some(1), "dropped again after {again} s");
    }
}

async fn write_that_changed_nothing_keeps_every_copy() {
    let (meshes, caches) = pair(|it| it).await;
    assert!(caches.iter().all(|it| it.reserve("ann").fill(1)));
    let write = caches[0].write_through_or_cancel("ann", || ready(Err("refused")), |_| true);
    assert_eq!(write.await, Err(WriteError::Unchanged("refused")));
    sleep(SECOND).await;
    assert_eq!(caches.each_ref().map(|it| it.get("ann")), [Some(1); 2]);
    caches[0].begin_write_all(["ann"]).await.unwrap().invalidate();
    // The invalidation and its repeat.
    assert_eq!((reloads(&caches[1], 40).await, meshes[0].metrics().writes_in_doubt), (2, 0));
}

async fn write_cancelled_during_its_announcement_is_not_in_doubt() {
    let (meshes, [writer, _]) = pair(|it| it).await;
    assert!(writer.invalidate_tag("staff").begin().now_or_never().is_none());
    assert!(writer.begin_write("ann").into_future().now_or_never().is_none());
    assert!(writer.begin_write_all(["ann"]).into_future().now_or_never().is_none());
    assert_eq!(meshes[0].metrics().writes_in_doubt, 0);
}

const COMMITTED: u8 = 1;
const UNCOMMITTED: u8 = 2;

/// Reads `ann` in another request, which sees only committed rows.
fn request(users: &Cache<u8>, way: Loading) -> tokio::task::JoinHandle<u8> {
    let users = users.clone();
    tokio::spawn(async move { way.load(&users, "ann", ready(COMMITTED)).await.unwrap() })
}

/// Loads the uncommitted row, while another request waits for that load.
async fn read_in_transaction(users: Cache<u8>, way: Loading) {
    let (reply, query) = oneshot::channel();
    let mut load = Box::pin(way.load(&users, "ann", query.map(Result::unwrap)));
    assert_eq!(load.as_mut().now_or_never(), None);
    let other = request(&users, way);
    tokio::task::yield_now().await;
    reply.send(UNCOMMITTED).unwrap();
    assert_eq!((load.await, other.await.unwrap()), (Ok(UNCOMMITTED), COMMITTED), "{way:?}");
    assert_eq!(request(&users, way).await.unwrap(), COMMITTED, "{way:?}");
}

#[tokio::test]
async fn uncommitted_value_reaches_no_other_caller() {
    for way in Loading::ALL {
        let mesh = Mesh::standalone("shop").start().await.unwrap();
        let users = mesh.cache::<u8>("users").unwrap();
        let write = users.begin_write("ann").await.unwrap();
        for _ in 0..3 {
            read_in_transaction(users.clone(), way).await;
            users.invalidate("ann").await.unwrap();
        }
        write.cancel();
        // This transaction has moved to another task.
        let group = users.begin_write_all(["bob", "ann"]).await.unwrap();
        tokio::spawn(read_in_transaction(users.clone(), way)).await.unwrap();
        group.cancel();
    }
}

#[tokio::test]
async fn uncommitted_value_stays_private_among_any_number_of_open_writes() {
    let users = Mesh::standalone("shop").start().await.unwrap().cache::<u8>("users").unwrap();
    for open in [1_000, 5_000] {
        let others = Vec::from_iter((0..open).map(|it| users.begin_write(weft::key(it)).try_now()));
        let write = users.begin_write("ann").await.unwrap();
        assert!(!users.reserve("ann").fill(UNCOMMITTED) && !users.reserve("ann").fill(UNCOMMITTED));
        write.cancel();
        others.into_iter().for_each(|it| it.unwrap().cancel());
        assert!(users.reserve("ann").fill(COMMITTED));
    }
}

#[tokio::test]
async fn open_write_costs_other_requests_eight_loads() {
    let users = Mesh::standalone("shop").start().await.unwrap().cache::<u8>("users").unwrap();
    let write = users.begin_write("ann").await.unwrap();
    for _ in 0..100 {
        request(&users, Loading::ReadThrough).await.unwrap();
    }
    assert_eq!(users.stats().loads, 9);
    write.cancel();
    assert_eq!(users.get("ann"), None, "the transaction may have loaded it in another task");
}

#[tokio::test]
async fn uncommitted_value_is_not_stored_after_its_write_was_cancelled() {
    let users = Mesh::standalone("shop").start().await.unwrap().cache::<u8>("users").unwrap();
    let (write, cache) = (users.begin_write("ann").await.unwrap(), users.clone());
    let loads = tokio::spawn(async move { [(); 10].map(|()| cache.reserve("ann")) });
    let loads = loads.await.unwrap();
    write.cancel();
    assert_eq!(loads.map(|it| it.fill(UNCOMMITTED)), [false; 10]);
}
