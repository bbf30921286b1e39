//! Tests of single-flight loads: sharing, restarting and cancellation.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;

use tokio::sync::{Barrier, oneshot};
use tokio::task::{JoinHandle, yield_now};
use weft_cache::flight::{LoadFailure, alone};

use super::*;

type Loaded = Result<u64, LoadError<&'static str>>;

/// A caller whose load signals when it starts, and completes when the test sends its result.
struct ManualLoad {
    started: oneshot::Receiver<()>,
    finish: oneshot::Sender<Result<u64, &'static str>>,
    caller: JoinHandle<Loaded>,
}

fn spawn_load(cache: &Cache<u64>) -> ManualLoad {
    let (started_tx, started) = oneshot::channel();
    let (finish, finished) = oneshot::channel();
    let cache = cache.clone();
    let caller = tokio::spawn(async move {
        let load = async move || {
            started_tx.send(()).unwrap();
            finished.await.expect("intentional loader panic")
        };
        cache.get_or_load("ann", load).await
    });
    ManualLoad { started, finish, caller }
}

async fn wait_until_started(load: &mut ManualLoad) {
    timeout(TIMEOUT, &mut load.started).await.expect("the load should start").unwrap();
}

async fn join_caller(caller: JoinHandle<Loaded>) -> Loaded {
    timeout(TIMEOUT, caller).await.expect("the caller should finish").unwrap()
}

/// Yields until all tasks are blocked.
async fn settle() {
    for _ in 0..20 {
        yield_now().await;
    }
}

/// Starts a load, and then `callers` more callers that join it.
async fn load_with_waiters(
    cache: &Cache<u64>,
    callers: usize,
) -> (ManualLoad, Vec<JoinHandle<Loaded>>) {
    let mut first = spawn_load(cache);
    wait_until_started(&mut first).await;
    let others = (0..callers).map(|_| spawn_load(cache).caller).collect();
    settle().await;
    (first, others)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_misses_share_one_load() {
    let fixture = Fixture::standalone();
    for round in 0..50 {
        let cache = fixture.cache::<u64>("users");
        let loads = Arc::new(AtomicUsize::new(0));
        let callers: Vec<_> = (0..100)
            .map(|_| {
                let (cache, loads) = (cache.clone(), Arc::clone(&loads));
                tokio::spawn(async move {
                    let load = async move || {
                        loads.fetch_add(1, SeqCst);
                        yield_now().await;
                        Ok::<_, Infallible>(round)
                    };
                    cache.get_or_load("ann", load).await
                })
            })
            .collect();
        for caller in callers {
            assert_eq!(timeout(TIMEOUT, caller).await.unwrap().unwrap(), Ok(round));
        }
        assert_eq!((loads.load(SeqCst), cache.flights()), (1, 0));
    }
}

#[tokio::test]
async fn slow_load_survives_cancellation_of_all_earlier_callers() {
    let cache = Fixture::standalone().cache("users");
    let mut slow = spawn_load(&cache);
    wait_until_started(&mut slow).await;
    let (mut last_caller, mut others) = (slow.caller, Vec::new());
    for _ in 0..700 {
        let next = spawn_load(&cache);
        settle().await;
        last_caller.abort();
        last_caller = next.caller;
        others.push(next.started);
    }
    slow.finish.send(Ok(1)).unwrap();
    assert_eq!(join_caller(last_caller).await, Ok(1));
    assert!(
        others.iter_mut().all(|started| started.try_recv().is_err()),
        "only one load should start"
    );
    assert_eq!((cache.get("ann"), cache.flights()), (Some(1), 0));
}

#[tokio::test]
async fn load_error_reaches_all_waiters() {
    let cache = Fixture::standalone().cache("users");
    let (first, others) = load_with_waiters(&cache, 50).await;
    first.finish.send(Err("no")).unwrap();
    for caller in others.into_iter().chain([first.caller]) {
        assert_eq!(join_caller(caller).await, Err(LoadError::Loader(Arc::new("no"))));
    }
    assert_eq!((cache.get("ann"), cache.flights()), (None, 0));
    let retry = spawn_load(&cache);
    retry.finish.send(Ok(2)).unwrap();
    assert_eq!(join_caller(retry.caller).await, Ok(2), "errors are not stored");
}

#[tokio::test]
async fn loader_panic_fails_all_waiters_and_allows_a_retry() {
    let cache = Fixture::standalone().cache("users");
    let (first, others) = load_with_waiters(&cache, 3).await;
    drop(first.finish);
    for caller in others.into_iter().chain([first.caller]) {
        assert_eq!(join_caller(caller).await, Err(LoadError::Panicked));
    }
    assert_eq!(cache.flights(), 0);
    let retry = spawn_load(&cache);
    retry.finish.send(Ok(2)).unwrap();
    assert_eq!(join_caller(retry.caller).await, Ok(2));
}

#[tokio::test]
async fn unpolled_caller_does_not_block_others() {
    let cache = Fixture::standalone().cache::<u64>("users");
    let load = async || {
        yield_now().await;
        Ok::<_, Infallible>(1)
    };
    let mut unpolled = pin!(cache.get_or_load("ann", load));
    let first = poll_fn(|context| Poll::Ready(unpolled.as_mut().poll(context))).await;
    assert!(first.is_pending());
    let other = timeout(TIMEOUT, cache.get_or_load("ann", load)).await;
    assert_eq!(other.expect("the second caller should not wait for the first"), Ok(1));
    assert_eq!(unpolled.await, Ok(1));
}

#[tokio::test]
async fn overtaken_load_is_returned_but_not_stored_or_joined() {
    let fixture = Fixture::standalone();
    let cache = fixture.cache("users");
    let invalidations: [&dyn Fn(); 7] = [
        &|| fixture.apply_remote("users", "ann"),
        &|| cache.invalidate("ann").try_now().unwrap(),
        &|| cache.invalidate("ann").local().unwrap(),
        &|| cache.invalidate_prefix("an").local().unwrap(),
        &|| cache.invalidate_all().try_now().unwrap(),
        &|| fixture.registry.flush(&Touched::everything(), true),
        &|| (0..100_u8).for_each(|byte| cache.invalidate_prefix([byte]).local().unwrap()),
    ];
    for invalidate in invalidations {
        let (early, waiters) = load_with_waiters(&cache, 1).await;
        invalidate();
        let (late, joined) = load_with_waiters(&cache, 1).await;
        early.finish.send(Ok(1)).unwrap();
        for caller in waiters.into_iter().chain([early.caller]) {
            assert_eq!(join_caller(caller).await, Ok(1));
        }
        assert_eq!((cache.get("ann"), cache.flights()), (None, 1));
        late.finish.send(Ok(2)).unwrap();
        for caller in joined.into_iter().chain([late.caller]) {
            assert_eq!(join_caller(caller).await, Ok(2));
        }
        assert_eq!((cache.get("ann"), cache.flights()), (Some(2), 0));
        cache.invalidate("ann").local().unwrap();
    }
}

#[tokio::test]
async fn load_older_than_staleness_bound_is_not_joined() {
    for (horizon, shares) in [(Horizon::unproven(), false), (Horizon::alone(), true)] {
        let mut fixture = Fixture::standalone();
        fixture.registry = Arc::new(Registry::new(horizon));
        let cache = fixture.builder("users").max_staleness(Duration::ZERO).build().unwrap();
        let (first, mut second) = (load_with_waiters(&cache, 0).await.0, spawn_load(&cache));
        settle().await;
        assert_eq!(
            second.started.try_recv().is_err(),
            shares,
            "a load may be joined only within the bound"
        );
        first.finish.send(Ok(1)).unwrap();
        let _ = second.finish.send(Ok(2));
        assert_eq!(join_caller(first.caller).await, Ok(1));
        assert_eq!(join_caller(second.caller).await, Ok(if shares { 1 } else { 2 }));
    }
}

#[tokio::test]
async fn value_stored_during_a_load_is_returned_to_new_callers() {
    let cache = Fixture::standalone().cache("users");
    let (first, _) = load_with_waiters(&cache, 0).await;
    assert!(cache.reserve("ann").fill(7));
    assert_eq!(join_caller(spawn_load(&cache).caller).await, Ok(7));
    first.finish.send(Ok(1)).unwrap();
    assert_eq!(join_caller(first.caller).await, Ok(1));
}

#[tokio::test]
async fn callers_with_different_error_types_load_separately() {
    let cache = Fixture::standalone().cache("users");
    let (first, _) = load_with_waiters(&cache, 0).await;
    let other = cache.get_or_load("ann", async || Err::<u64, u8>(5)).await;
    assert_eq!(other, Err(LoadError::Loader(Arc::new(5))));
    first.finish.send(Err("no")).unwrap();
    assert_eq!(join_caller(first.caller).await, Err(LoadError::Loader(Arc::new("no"))));
}

#[tokio::test]
async fn loader_error_is_the_source_of_load_error() {
    let cache = Fixture::standalone().cache::<u64>("users");
    let load = async || Err(std::io::Error::from(std::io::ErrorKind::NotFound));
    let error = cache.get_or_load("ann", load).await.unwrap_err();
    let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref());
    assert_eq!(source.map(std::io::Error::kind), Some(std::io::ErrorKind::NotFound));
}

#[test]
fn reservation_is_overtaken_only_by_a_matching_prefix() {
    let cache = Fixture::standalone().cache::<u64>("users");
    let reservation = cache.reserve("ann");
    cache.invalidate_prefix("bo").local().unwrap();
    assert!(!reservation.is_overtaken());
    cache.invalidate_prefix("an").local().unwrap();
    assert!(reservation.is_overtaken());
}

/// Loads `key` from within another loader.
async fn nested_load(cache: Cache<u64>, key: &'static str) -> Result<u64, LoadError<Infallible>> {
    cache.get_or_load(key, async || Ok(1)).await
}

#[tokio::test]
async fn nested_loads_succeed_unless_recursive() {
    let fixture = Fixture::standalone();
    let (users, pages) = (fixture.cache::<u64>("users"), fixture.cache::<u64>("pages"));
    let (inner, own) = (pages.clone(), users.clone());
    let result = users.get_or_load("ann", async move || {
        assert_eq!(nested_load(inner.clone(), "ann").await, Ok(1), "another cache's key");
        assert_eq!(nested_load(own.clone(), "bob").await, Ok(1), "another key");
        own.get_or_load("ann", pending::<Result<u64, LoadError<Infallible>>>).await.map_err(|e| {
            assert_eq!(e, LoadError::Recursive);
            LoadError::<Infallible>::Recursive
        })
    });
    let result = timeout(TIMEOUT, result).await.expect("the recursive load should not deadlock");
    assert_eq!(result, Err(LoadError::Loader(Arc::new(LoadError::Recursive))));
    assert_eq!((users.flights(), pages.flights()), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutually_recursive_loads_are_detected() {
    let cache = Fixture::standalone().cache::<u64>("users");
    for _ in 0..200 {
        let barrier = Arc::new(Barrier::new(2));
        let spawn_fetch = |key: &'static str, other: &'static str| {
            let (cache, barrier) = (cache.clone(), Arc::clone(&barrier));
            tokio::spawn(async move {
                let inner = cache.clone();
                let load = async move || {
                    barrier.wait().await;
                    let never = pending::<Result<u64, Arc<LoadError<Infallible>>>>;
                    match inner.get_or_load(other, never).await {
                        Err(LoadError::Recursive) => Ok::<u64, Arc<LoadError<Infallible>>>(1),
                        other => Ok(other.expect("the other load should succeed") + 1),
                    }
                };
                cache.get_or_load(key, load).await.expect("the load should succeed")
            })
        };
        let (ann, bob) = (spawn_fetch("ann", "bob"), spawn_fetch("bob", "ann"));
        let ann = timeout(TIMEOUT, ann).await.expect("the loads should not deadlock").unwrap();
        let bob = timeout(TIMEOUT, bob).await.expect("the loads should not deadlock").unwrap();
        assert_eq!(ann + bob, 3, "one load should be rejected and the other should get its value");
        cache.invalidate_all().try_now().unwrap();
    }
    assert_eq!(cache.flights(), 0);
}

#[tokio::test]
async fn write_during_a_load_is_not_overwritten() {
    let cache = Fixture::standalone().cache("users");
    let (load, _) = load_with_waiters(&cache, 0).await;
    cache.begin_write("ann").try_now().unwrap().insert(9);
    load.finish.send(Ok(1)).unwrap();
    assert_eq!(join_caller(load.caller).await, Ok(1));
    assert_eq!(cache.get("ann"), Some(9));
    assert_eq!((cache.stats().fills, cache.stats().fills_refused), (0, 1));
}

#[tokio::test]
async fn cancelled_callers_leak_nothing() {
    let cache = Fixture::standalone().cache::<u64>("users");
    let token = Arc::new(());
    for number in 0..100_u32 {
        let token = Arc::clone(&token);
        let load = async move || {
            let _token = token;
            pending::<Result<u64, Infallible>>().await
        };
        let load = cache.get_or_load(number.to_be_bytes(), load);
        assert!(timeout(Duration::ZERO, load).await.is_err());
    }
    assert_eq!((cache.flights(), cache.len(), Arc::strong_count(&token)), (0, 0, 1));
}

/// Loads key 1 as a forked child would, with a loader that in turn loads `key`.
async fn nested_load_in_fork(key: u64) -> Result<u8, LoadFailure<()>> {
    alone((1, KeyHash(1)), async move || {
        alone((1, KeyHash(key)), async || Ok(2)).await.map_err(|_: LoadFailure<()>| ())
    })
    .await
}

#[test]
fn recursive_load_is_detected_in_a_fork() {
    assert!(pollster::block_on(nested_load_in_fork(1)).is_err());
    assert!(matches!(pollster::block_on(nested_load_in_fork(2)), Ok(2)));
}

#[tokio::test]
async fn answer_controls_storage_and_tags() {
    let cache = Fixture::standalone().cache::<u64>("users");
    let once = async |_: Load<u64>| Ok::<_, Infallible>(Answer::not_stored(1));
    assert_eq!(cache.get_or_load_with("ann", once).await, Ok(1));
    assert_eq!(cache.get("ann"), None, "the value must not be stored");
    let tagged = async |load: Load<u64>| {
        assert_eq!((load.key(), load.stale()), (&b"ann"[..], None));
        Ok::<_, Infallible>(Answer::with_options(2, EntryOptions::new().tag("team")))
    };
    assert_eq!(cache.get_or_load_with("ann", tagged).await, Ok(2));
    assert_eq!(cache.get("ann"), Some(2));
    cache.invalidate_tag("team").local().unwrap();
    assert_eq!(cache.get("ann"), None);
}

#[tokio::test]
async fn caller_after_tag_invalidation_does_not_get_the_earlier_load() {
    let cache = Fixture::standalone().cache::<u64>("users");
    let (started_tx, started) = oneshot::channel();
    let (finish, finished) = oneshot::channel::<()>();
    let first = async move |_: Load<u64>| {
        started_tx.send(()).unwrap();
        finished.await.unwrap();
        Ok::<_, Infallible>(Answer::with_options(1, EntryOptions::new().tag("team")))
    };
    let owner = cache.clone();
    let first = tokio::spawn(async move { owner.get_or_load_with("ann", first).await });
    started.await.unwrap();
    cache.invalidate_tag("team").local().unwrap();
    let owner = cache.clone();
    let second = async || Ok::<_, Infallible>(2);
    let second = tokio::spawn(async move { owner.get_or_load("ann", second).await });
    yield_now().await;
    finish.send(()).unwrap();
    assert_eq!(first.await.unwrap(), Ok(1));
    assert_eq!(second.await.unwrap(), Ok(2));
}

#[test]
fn load_timeout_needs_no_runtime() {
    let limit = Duration::from_millis(5);
    let cache = Fixture::standalone().builder("users").load_timeout(limit).build().unwrap();
    let hung = pending::<Result<u64, Infallible>>;
    let error = pollster::block_on(cache.read_through("ann", hung)).unwrap_err();
    assert!(error.to_string().contains("`load_timeout`"));
    assert_eq!(pollster::block_on(cache.get_or_load("ann", hung)), Err(error));
    assert_eq!(cache.flights(), 0);
}

#[tokio::test]
async fn borrowing_loader_is_fenced_and_detects_recursion() {
    let (cache, mut calls) = (Fixture::standalone().cache::<u64>("users"), 0);
    let load = async || {
        calls += 1;
        assert_eq!(nested_load(cache.clone(), "ann").await, Err(LoadError::Recursive));
        cache.invalidate("ann").await.unwrap();
        Ok::<_, Infallible>(7)
    };
    assert_eq!(cache.read_through("ann", load).await, Ok(7));
    assert_eq!((cache.get("ann"), cache.flights(), calls), (None, 0, 1));
}

#[tokio::test]
async fn flattened_errors_keep_their_causes() {
    use std::num::ParseIntError;
    let cache = Fixture::standalone().cache::<u64>("users");
    let failing = async || anyhow::Ok("seven".parse()?);
    let error = cache.read_through("ann", failing).await.flatten_err().unwrap_err();
    assert!(error.root_cause().is::<ParseIntError>());
    assert!(
        cache.write_through("ann", failing).await.flatten_err().unwrap_err().is::<ParseIntError>()
    );
    let boxed = async || Ok::<_, Box<dyn std::error::Error + Send + Sync>>(1);
    let long_key = vec![0; 70_000];
    assert!(cache.read_through(&long_key, boxed).await.flatten_err().is_err());
    let error = cache.write_through(&long_key, boxed).await.flatten_err().unwrap_err();
    assert!(error.is::<PublishError>());
}
