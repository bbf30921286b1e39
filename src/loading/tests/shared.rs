//! `fetch` and `get_or_load` share their loads.

use super::*;

async fn get(users: &Cache<u64>, source: &Source) -> Option<u64> {
    let source = source.clone();
    users.get_or_load("ann", move || source.respond()).await.ok()
}

#[tokio::test(start_paused = true)]
async fn second_caller_uses_the_first_load_unless_it_fails_or_is_overtaken() {
    for fetches_first in [false, true] {
        for (event, expected) in
            [("none", [Some(1); 2]), ("failure", [None, Some(2)]), ("write", [Some(1), Some(2)])]
        {
            let source = Source::new();
            let users = source.builder().loader(source.loader()).build().unwrap();
            let [first, second] = [fetches_first, !fetches_first].map(|fetches| {
                let (users, source) = (users.clone(), source.clone());
                tokio::spawn(async move {
                    if fetches { users.fetch("ann").await.ok() } else { get(&users, &source).await }
                })
            });
            sleep(SECOND).await;
            assert_eq!(source.requests(), 1);
            source.is_down.store(u64::from(event == "failure"), SeqCst);
            if event == "write" {
                users.invalidate("ann").await.unwrap();
            }
            source.permits.add_permits(1);
            let first = first.await.unwrap();
            source.is_down.store(0, SeqCst);
            source.permits.add_permits(1);
            assert_eq!([first, second.await.unwrap()], expected, "{event}, {fetches_first}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fetch_outlasts_a_load_that_hangs_or_is_cancelled() {
    for (cancelled_after, waited) in [(1, 1), (50, 5)] {
        let (source, hung, start) = (Source::immediate(), Source::new(), Instant::now());
        let users = source.builder().loader(source.loader()).hard_timeout(5 * SECOND);
        let users = users.build().unwrap();
        let fetch = async { (users.fetch_many(["ann"]).await.remove(0).ok(), start.elapsed()) };
        let (_, fetched) =
            tokio::join!(timeout(cancelled_after * SECOND, get(&users, &hung)), fetch);
        assert_eq!((fetched.0, (fetched.1 + SECOND / 2).as_secs()), (Some(1), waited));
    }
}

#[tokio::test(start_paused = true)]
async fn loader_of_get_or_load_can_fetch_its_own_key() {
    let (source, start) = (Source::immediate(), Instant::now());
    let users = source.builder().loader(source.loader()).build().unwrap();
    let inner = users.clone();
    let value = users.get_or_load("ann", async move || inner.fetch("ann").await).await;
    assert_eq!((value.unwrap(), start.elapsed()), (1, Duration::ZERO));
}
