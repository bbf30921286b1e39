//! Tests of loading caches: background loads, timeouts and stale fallbacks.

mod cluster;
mod costs;
mod shared;

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use weft_cache::{Horizon, TimeSource};
use weft_proto::id::ClusterName;

use super::*;
use crate::cache::CacheBuilder;
use crate::publish::{EntryOptions, Publisher};
use crate::registry::Registry;
use crate::types::CacheError;

const SECOND: Duration = Duration::from_secs(1);
/// Far longer than any test takes, so reaching it indicates a hang.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A mock source whose responses the test releases one at a time, with the cache's clock.
#[derive(Clone)]
struct Source {
    /// One permit for each response that may be returned.
    permits: Arc<Semaphore>,
    requests: Arc<AtomicU64>,
    is_down: Arc<AtomicU64>,
    nanos: Arc<AtomicU64>,
}

impl Source {
    fn new() -> Self {
        let nanos = Arc::new(AtomicU64::new(1_000_000_000_000));
        Self {
            permits: Arc::new(Semaphore::new(0)),
            requests: Arc::default(),
            is_down: Arc::default(),
            nanos,
        }
    }

    /// Creates a source that always responds immediately.
    fn immediate() -> Self {
        let source = Self::new();
        source.permits.add_permits(1_000_000);
        source
    }

    fn builder<V: Clone + Send + Sync + 'static>(&self) -> CacheBuilder<V> {
        let nanos = Arc::clone(&self.nanos);
        let time = TimeSource::new(move || nanos.load(SeqCst));
        let registry = Arc::new(Registry::simulated(Horizon::alone(), time));
        let publisher = Publisher::new(None, ClusterName::new("test").unwrap().key_hasher());
        CacheBuilder::new("users", registry, publisher)
    }

    /// Waits for a permit, and returns the sequence number of this request.
    async fn respond(self) -> io::Result<u64> {
        let number = self.requests.fetch_add(1, SeqCst) + 1;
        self.permits.acquire().await.unwrap().forget();
        if self.is_down.load(SeqCst) > 0 { Err(io::Error::other("down")) } else { Ok(number) }
    }

    fn loader(&self) -> impl Loader<u64> {
        let source = self.clone();
        move |_: Load<u64>| source.clone().respond()
    }

    fn requests(&self) -> u64 {
        self.requests.load(SeqCst)
    }

    fn advance(&self, time: Duration) {
        self.nanos.fetch_add(u64::try_from(time.as_nanos()).unwrap(), SeqCst);
    }
}

/// Yields to other tasks until `condition` holds.
async fn wait_until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, poll).await.expect("the condition should become true");
}

#[tokio::test]
async fn load_completes_after_all_callers_are_cancelled() {
    let source = Source::new();
    let users = source.builder().loader(source.loader()).build().unwrap();
    for _ in 0..20 {
        assert!(users.fetch("ann").now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!((source.requests(), users.get("ann")), (1, None));
    source.permits.add_permits(1);
    wait_until(|| users.get("ann").is_some()).await;
    assert_eq!((users.fetch("ann").await.unwrap(), source.requests()), (1, 1));
}

#[tokio::test]
async fn failing_source_is_retried_at_intervals_while_stale_value_is_served() {
    let source = Source::immediate();
    let users = source.builder().time_to_live(10 * SECOND).grace(60 * SECOND);
    let users = users.loader(source.loader()).retry_after(5 * SECOND).build().unwrap();
    assert_eq!(users.fetch("ann").await.unwrap(), 1);
    source.is_down.store(1, SeqCst);
    source.advance(11 * SECOND);
    assert_eq!(users.get("ann"), None, "the entry should have expired");
    let stale = Loaded { value: 1, stale: Some(Stale::SourceFailed) };
    // Ten seconds of reads query the source once at the start, then every five seconds.
    for _ in 0..100 {
        assert_eq!(users.fetch_marked("ann").await.unwrap(), stale);
        source.advance(SECOND / 10);
    }
    assert_eq!(source.requests(), 3);
    let stats = users.stats();
    assert_eq!((stats.loads, stats.loads_failed, stats.stale), (3, 2, 100));
    source.advance(50 * SECOND);
    assert!(
        matches!(users.fetch("ann").await, Err(FetchError::Source(_))),
        "the grace period should be over"
    );
    source.is_down.store(0, SeqCst);
    let fresh = users.fetch_marked("ann").await.unwrap();
    assert_eq!(fresh.stale, None);
    // An invalidated value is never served, even if the source is down.
    source.advance(11 * SECOND);
    source.is_down.store(1, SeqCst);
    assert!(users.fetch("ann").await.is_ok());
    users.invalidate("ann").await.unwrap();
    assert!(users.fetch("ann").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn soft_timeout_returns_stale_value_and_load_continues() {
    let source = Source::new();
    let users = source.builder().time_to_live(10 * SECOND).grace(60 * SECOND);
    let users = users.loader(source.loader()).soft_timeout(SECOND).build().unwrap();
    assert!(users.reserve("ann").fill(0));
    source.advance(11 * SECOND);
    let slow = Loaded { value: 0, stale: Some(Stale::SourceSlow) };
    assert_eq!(users.fetch_marked("ann").await.unwrap(), slow);
    source.permits.add_permits(1);
    wait_until(|| users.get("ann") == Some(1)).await;
    // After an invalidation during the load, the stale value is not served and the result is not
    // stored.
    source.advance(11 * SECOND);
    let caller = users.clone();
    let caller = tokio::spawn(async move { caller.fetch_marked("ann").await.unwrap() });
    wait_until(|| source.requests() == 2).await;
    users.invalidate("ann").await.unwrap();
    tokio::time::advance(2 * SECOND).await;
    assert!(!caller.is_finished());
    source.permits.add_permits(1);
    assert_eq!(caller.await.unwrap(), Loaded { value: 2, stale: None });
    assert_eq!(users.get("ann"), None);
}

#[tokio::test]
async fn refresh_ahead_reloads_once_per_period() {
    let source = Source::immediate();
    let users = source.builder().time_to_live(10 * SECOND);
    let users = users.loader(source.loader()).refresh_ahead(0.8).build().unwrap();
    for period in 1..5 {
        assert_eq!(users.fetch("ann").await.unwrap(), period);
        source.advance(7 * SECOND);
        assert_eq!(users.fetch("ann").await.unwrap(), period);
        tokio::task::yield_now().await;
        assert_eq!(source.requests(), period);
        source.advance(2 * SECOND);
        for _ in 0..1_000 {
            assert_eq!(
                users.fetch("ann").now_or_never().unwrap().unwrap(),
                period,
                "a refresh must not block reads"
            );
        }
        wait_until(|| users.get("ann") == Some(period + 1)).await;
        assert_eq!(source.requests(), period + 1);
    }
}

#[tokio::test]
async fn max_loads_limits_concurrency() {
    let source = Source::new();
    let users = source.builder().loader(source.loader()).max_loads(2).build().unwrap();
    let all = join_all((0..10_u8).map(|key| users.fetch([key])));
    let checks = async {
        for round in 1..=5 {
            wait_until(|| source.requests() == 2 * round).await;
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            assert_eq!(source.requests(), 2 * round);
            source.permits.add_permits(2);
        }
    };
    let (all, ()) = tokio::join!(all, checks);
    assert!(all.iter().all(Result::is_ok));
}

/// A batch loader that counts its batches and fails for the key `bad`.
struct BatchLoader(Arc<AtomicU64>);

impl Loader<String> for BatchLoader {
    type Error = Box<dyn Error + Send + Sync>;
    const BATCH: usize = 3;

    async fn load(&self, load: Load<String>) -> Result<Answer<String>, Self::Error> {
        Ok(load.text().to_uppercase().into())
    }

    async fn load_many(
        &self,
        loads: Vec<Load<String>>,
    ) -> Vec<Result<Answer<String>, Self::Error>> {
        self.0.fetch_add(1, SeqCst);
        let answer = |load: Load<String>| match &*load.text() {
            "bad" => Err("bad".into()),
            text => Ok(text.to_uppercase().into()),
        };
        loads.into_iter().map(answer).collect()
    }
}

#[tokio::test]
async fn fetch_many_loads_misses_in_batches() {
    let calls = Arc::new(AtomicU64::new(0));
    let source = Source::new();
    let users = source.builder().loader(BatchLoader(Arc::clone(&calls))).build().unwrap();
    assert!(users.reserve("ann").fill("Ann".to_owned()));
    let found = users.fetch_many(["bob", "ann", "bad", "cid", "bob"]).await;
    let found: Vec<_> = found.into_iter().map(Result::ok).collect();
    let expected = [Some("BOB"), Some("Ann"), None, Some("CID"), Some("BOB")];
    assert_eq!(found, expected.map(|name| name.map(str::to_owned)));
    assert_eq!((calls.load(SeqCst), users.get("cid").as_deref()), (1, Some("CID")));
    assert!(users.fetch_many(["ann", "bob"]).await.iter().all(Result::is_ok));
    assert_eq!(calls.load(SeqCst), 1);
    assert!(users.fetch_many(["1", "2", "3", "4"]).await.iter().all(Result::is_ok));
    assert_eq!(calls.load(SeqCst), 3, "four keys should take two batches");
}

#[tokio::test(start_paused = true)]
async fn each_load_failure_is_reported_and_cache_recovers() {
    let source = Source::new();
    let cell: Arc<std::sync::OnceLock<LoadingCache<u64>>> = Arc::default();
    let users = Arc::clone(&cell);
    let loader = move |load: Load<u64>| {
        let users = Arc::clone(&users);
        async move {
            match &*load.text() {
                "panics" => panic!("intentional loader panic"),
                "hangs" => std::future::pending().await,
                "asks itself" => Ok(users.get().unwrap().fetch("asks itself").await?),
                _ => Ok::<u64, Box<dyn Error + Send + Sync>>(7),
            }
        }
    };
    let built = source.builder().loader(loader).max_loads(1).hard_timeout(SECOND).build();
    let users = cell.get_or_init(|| built.unwrap());
    for _ in 0..2 {
        assert!(matches!(users.fetch("panics").await, Err(FetchError::Panicked)));
        assert!(matches!(users.fetch("hangs").await, Err(FetchError::TimedOut(SECOND))));
        let error = users.fetch("asks itself").await.unwrap_err();
        let FetchError::Source(error) = error else { panic!("{error}") };
        assert!(matches!(error.downcast_ref(), Some(FetchError::Recursive)), "{error}");
        let key = vec![0; weft_proto::limits::KEY_BYTES_MAX + 1];
        assert!(matches!(users.fetch(key).await, Err(FetchError::Key(_))));
    }
    let (hangs, queued) = tokio::join!(users.fetch("hangs"), users.fetch("waits"));
    assert!(matches!(hangs, Err(FetchError::TimedOut(_))));
    // The slot becomes free at the same instant as the second load's deadline.
    assert!(
        matches!(queued, Ok(7) | Err(FetchError::Busy(_) | FetchError::TimedOut(_))),
        "{queued:?}"
    );
    assert_eq!(users.fetch("works").await.unwrap(), 7);
    assert_eq!(users.flights(), 0);
}

#[test]
fn cached_values_remain_available_after_runtime_shutdown() {
    let source = Source::immediate();
    let builder = || source.builder::<u64>().loader(source.loader());
    assert!(matches!(builder().build(), Err(CacheError::NoRuntime)));
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let first = runtime();
    let users = first.block_on(async {
        assert!(matches!(builder().max_loads(0).build(), Err(CacheError::MaxLoads { .. })));
        let refused = builder().refresh_ahead(1.5).build();
        assert!(matches!(refused, Err(CacheError::RefreshAhead { .. })));
        let users = builder().build().unwrap();
        assert_eq!(users.fetch("ann").await.unwrap(), 1);
        users
    });
    drop(first);
    runtime().block_on(async {
        assert_eq!(users.fetch("ann").await.unwrap(), 1);
        assert!(matches!(users.fetch("bob").await, Err(FetchError::NoAnswer)));
    });
}

#[tokio::test]
async fn negative_result_is_cached_until_expiry_or_write() {
    let source = Source::immediate();
    let requests = Arc::clone(&source.requests);
    let loader = move |_: Load<Option<u64>>| {
        requests.fetch_add(1, SeqCst);
        async { Ok::<_, Infallible>(None) }
    };
    let users = source.builder().time_to_live(60 * SECOND).loader(loader);
    let users = users.negative_ttl(5 * SECOND).build().unwrap();
    for (time, requests) in [(0, 1), (4, 1), (2, 2)] {
        source.advance(time * SECOND);
        assert_eq!(users.fetch("ann").await.unwrap(), None);
        assert_eq!(source.requests(), requests);
    }
    users.begin_write("ann").await.unwrap().insert(Some(7));
    assert_eq!(users.fetch("ann").await.unwrap(), Some(7));
}

#[tokio::test]
async fn unchanged_answer_renews_value_and_keeps_tags() {
    let source = Source::immediate();
    let loader = |load: Load<u64>| async move {
        Ok::<_, Infallible>(match load.stale() {
            Some(7) => load.unchanged().unwrap(),
            Some(_) => Answer::not_stored(9),
            None => Answer::with_options(7, EntryOptions::new().tag("staff")),
        })
    };
    let users = source.builder().time_to_live(10 * SECOND).grace(10 * SECOND);
    let users = users.loader(loader).build().unwrap();
    assert_eq!(users.fetch("ann").await.unwrap(), 7);
    users.invalidate_tag("staff").await.unwrap();
    assert_eq!((users.get("ann"), users.fetch("ann").await.unwrap()), (None, 7));
    source.advance(11 * SECOND);
    assert_eq!((users.get("ann"), users.refresh("ann").await.unwrap()), (None, 7));
    assert_eq!(users.get("ann"), Some(7));
    users.invalidate_tag("staff").await.unwrap();
    assert_eq!(users.get("ann"), None, "the renewed value must keep its tag");
    assert!(users.reserve("ann").fill_with_options(8, &EntryOptions::new()));
    assert_eq!((users.refresh("ann").await.unwrap(), users.get("ann")), (9, Some(8)));
}

#[tokio::test]
async fn fetch_after_tag_invalidation_does_not_get_the_earlier_load() {
    let source = Source::new();
    let loader_source = source.clone();
    let loader = move |_: Load<u64>| {
        let loader_source = loader_source.clone();
        async move {
            let options = EntryOptions::new().tag("staff");
            loader_source.respond().await.map(|value| Answer::with_options(value, options))
        }
    };
    let users = source.builder().loader(loader).build().unwrap();
    let fetch = || {
        let users = users.clone();
        tokio::spawn(async move { users.fetch("ann").await.unwrap() })
    };
    let before = fetch();
    wait_until(|| source.requests() == 1).await;
    users.invalidate_tag("staff").await.unwrap();
    let after = fetch();
    tokio::task::yield_now().await;
    source.permits.add_permits(2);
    assert_eq!((before.await.unwrap(), after.await.unwrap(), users.get("ann")), (1, 2, Some(2)));
}

#[tokio::test(start_paused = true)]
async fn fetch_many_shares_one_soft_timeout() {
    let source = Source::new();
    let users = source.builder().time_to_live(10 * SECOND).grace(60 * SECOND);
    let users = users.loader(source.loader()).soft_timeout(SECOND).build().unwrap();
    let keys = ["ann", "bob", "cid"];
    keys.iter().for_each(|key| assert!(users.reserve(key).fill(0)));
    source.advance(11 * SECOND);
    let start = Instant::now();
    let found = users.fetch_many(keys).await;
    assert!(found.into_iter().all(|found| found.unwrap() == 0));
    assert_eq!(start.elapsed().as_secs(), 1);
}

#[test]
fn fetch_works_outside_a_runtime() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_time().build().unwrap();
    let source = Source::new();
    let users = source.builder().time_to_live(10 * SECOND).grace(60 * SECOND);
    let users = users.loader(source.loader()).soft_timeout(SECOND / 100);
    let users = runtime.block_on(async { users.build().unwrap() });
    assert!(users.reserve("ann").fill(0));
    source.advance(11 * SECOND);
    assert_eq!(pollster::block_on(users.fetch("ann")).unwrap(), 0);
    source.permits.add_permits(2);
    assert!(pollster::block_on(users.fetch("bob")).is_ok());
}

/// Raises `BATCH` but does not implement `load_many`.
struct Unbatched(Source);

impl Loader<u64> for Unbatched {
    type Error = io::Error;
    const BATCH: usize = 3;

    async fn load(&self, _: Load<u64>) -> io::Result<Answer<u64>> {
        self.0.clone().respond().await.map(Answer::from)
    }
}

#[tokio::test(start_paused = true)]
async fn batch_without_load_many_loads_each_key_within_max_loads() {
    let source = Source::new();
    let users = source.builder().loader(Unbatched(source.clone())).max_loads(2).build().unwrap();
    let release = async {
        sleep(SECOND).await;
        assert_eq!(source.requests(), 2);
        source.permits.add_permits(4);
    };
    let (fetched, ()) = tokio::join!(users.fetch_many(["1", "2", "3", "4"]), release);
    assert!(fetched.iter().all(Result::is_ok), "{fetched:?}");
}
