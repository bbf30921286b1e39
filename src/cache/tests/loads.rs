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
struct Held {
    begun: oneshot::Receiver<()>,
    end: oneshot::Sender<Result<u64, &'static str>>,
    caller: JoinHandle<Loaded>,
}

fn hold(cache: &Cache<u64>) -> Held {
    let (begins, begun) = oneshot::channel();
    let (end, ended) = oneshot::channel();
    let cache = cache.clone();
    let caller = tokio::spawn(async move {
        let load = async move || {
            begins.send(()).unwrap();
            ended.await.expect("intentional loader panic")
        };
        cache.get_or_load("ann", load).await
    });
    Held { begun, end, caller }
}

async fn begun(held: &mut Held) {
    timeout(PATIENCE, &mut held.begun).await.expect("the load should start").unwrap();
}

async fn came(caller: JoinHandle<Loaded>) -> Loaded {
    timeout(PATIENCE, caller).await.expect("the caller should finish").unwrap()
}

/// Yields until all tasks are blocked.
async fn settle() {
    for _ in 0..20 {
        yield_now().await;
    }
}

/// Starts a load, and then `callers` more callers that join it.
async fn waiting(cache: &Cache<u64>, callers: usize) -> (Held, Vec<JoinHandle<Loaded>>) {
    let mut first = hold(cache);
    begun(&mut first).await;
    let others = (0..callers).map(|_| hold(cache).caller).collect();
    settle().await;
    (first, others)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_hundred_misses_make_one_load() {
    let bench = Bench::standalone();
    for round in 0..50 {
        let cache = bench.cache::<u64>("users");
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
            assert_eq!(timeout(PATIENCE, caller).await.unwrap().unwrap(), Ok(round));
        }
        assert_eq!((loads.load(SeqCst), cache.flights()), (1, 0));
    }
}

#[tokio::test]
async fn a_slow_load_serves_who_comes_last_though_all_before_give_up() {
    let cache = Bench::standalone().cache("users");
    let mut slow = hold(&cache);
    begun(&mut slow).await;
    let (mut waits, mut others) = (slow.caller, Vec::new());
    for _ in 0..700 {
        let next = hold(&cache);
        settle().await;
        waits.abort();
        waits = next.caller;
        others.push(next.begun);
    }
    slow.end.send(Ok(1)).unwrap();
    assert_eq!(came(waits).await, Ok(1));
    assert!(others.iter_mut().all(|begun| begun.try_recv().is_err()), "only one load should start");
    assert_eq!((cache.get("ann"), cache.flights()), (Some(1), 0));
}

#[tokio::test]
async fn a_failed_load_tells_all_who_wait_at_once() {
    let cache = Bench::standalone().cache("users");
    let (first, others) = waiting(&cache, 50).await;
    first.end.send(Err("no")).unwrap();
    for caller in others.into_iter().chain([first.caller]) {
        assert_eq!(came(caller).await, Err(LoadError::Loader(Arc::new("no"))));
    }
    assert_eq!((cache.get("ann"), cache.flights()), (None, 0));
    let again = hold(&cache);
    again.end.send(Ok(2)).unwrap();
    assert_eq!(came(again.caller).await, Ok(2), "errors are not stored");
}

#[tokio::test]
async fn a_panic_is_an_error_for_all_who_wait_and_wedges_nothing() {
    let cache = Bench::standalone().cache("users");
    let (first, others) = waiting(&cache, 3).await;
    drop(first.end);
    for caller in others.into_iter().chain([first.caller]) {
        assert_eq!(came(caller).await, Err(LoadError::Panicked));
    }
    assert_eq!(cache.flights(), 0);
    let again = hold(&cache);
    again.end.send(Ok(2)).unwrap();
    assert_eq!(came(again.caller).await, Ok(2));
}

#[tokio::test]
async fn a_caller_that_does_not_poll_its_future_holds_nobody_up() {
    let cache = Bench::standalone().cache::<u64>("users");
    let load = async || {
        yield_now().await;
        Ok::<_, Infallible>(1)
    };
    let mut unpolled = pin!(cache.get_or_load("ann", load));
    let first = poll_fn(|context| Poll::Ready(unpolled.as_mut().poll(context))).await;
    assert!(first.is_pending());
    let other = timeout(PATIENCE, cache.get_or_load("ann", load)).await;
    assert_eq!(other.expect("the second caller should not wait for the first"), Ok(1));
    assert_eq!(unpolled.await, Ok(1));
}

#[tokio::test]
async fn an_overtaken_load_is_returned_and_not_stored_nor_joined() {
    let bench = Bench::standalone();
    let cache = bench.cache("users");
    let ways: [&dyn Fn(); 7] = [
        &|| bench.arrives("users", "ann"),
        &|| cache.invalidate("ann").try_now().unwrap(),
        &|| cache.invalidate("ann").local().unwrap(),
        &|| cache.invalidate_prefix("an").local().unwrap(),
        &|| cache.invalidate_all().try_now().unwrap(),
        &|| bench.registry.flush(&Touched::everything(), true),
        &|| (0..100_u8).for_each(|byte| cache.invalidate_prefix([byte]).local().unwrap()),
    ];
    for way in ways {
        let (early, waiters) = waiting(&cache, 1).await;
        way();
        let (late, joined) = waiting(&cache, 1).await;
        early.end.send(Ok(1)).unwrap();
        for caller in waiters.into_iter().chain([early.caller]) {
            assert_eq!(came(caller).await, Ok(1));
        }
        assert_eq!((cache.get("ann"), cache.flights()), (None, 1));
        late.end.send(Ok(2)).unwrap();
        for caller in joined.into_iter().chain([late.caller]) {
            assert_eq!(came(caller).await, Ok(2));
        }
        assert_eq!((cache.get("ann"), cache.flights()), (Some(2), 0));
        cache.invalidate("ann").local().unwrap();
    }
}

#[tokio::test]
async fn nobody_joins_a_load_that_is_too_old_for_the_caches_bound() {
    for (horizon, shares) in [(Horizon::unproven(), false), (Horizon::alone(), true)] {
        let mut bench = Bench::standalone();
        bench.registry = Arc::new(Registry::new(horizon));
        let cache = bench.builder("users").max_staleness(Duration::ZERO).build().unwrap();
        let (first, mut second) = (waiting(&cache, 0).await.0, hold(&cache));
        settle().await;
        assert_eq!(
            second.begun.try_recv().is_err(),
            shares,
            "a load may be joined only within the bound"
        );
        first.end.send(Ok(1)).unwrap();
        let _ = second.end.send(Ok(2));
        assert_eq!(came(first.caller).await, Ok(1));
        assert_eq!(came(second.caller).await, Ok(if shares { 1 } else { 2 }));
    }
}

#[tokio::test]
async fn a_value_that_was_stored_meanwhile_ends_the_wait_of_who_comes() {
    let cache = Bench::standalone().cache("users");
    let (first, _) = waiting(&cache, 0).await;
    assert!(cache.reserve("ann").fill(7));
    assert_eq!(came(hold(&cache).caller).await, Ok(7));
    first.end.send(Ok(1)).unwrap();
    assert_eq!(came(first.caller).await, Ok(1));
}

#[tokio::test]
async fn callers_with_another_type_of_error_load_on_their_own() {
    let cache = Bench::standalone().cache("users");
    let (first, _) = waiting(&cache, 0).await;
    let other = cache.get_or_load("ann", async || Err::<u64, u8>(5)).await;
    assert_eq!(other, Err(LoadError::Loader(Arc::new(5))));
    first.end.send(Err("no")).unwrap();
    assert_eq!(came(first.caller).await, Err(LoadError::Loader(Arc::new("no"))));
}

#[tokio::test]
async fn the_loaders_error_can_be_found_in_the_callers() {
    let cache = Bench::standalone().cache::<u64>("users");
    let load = async || Err(std::io::Error::from(std::io::ErrorKind::NotFound));
    let error = cache.get_or_load("ann", load).await.unwrap_err();
    let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref());
    assert_eq!(source.map(std::io::Error::kind), Some(std::io::ErrorKind::NotFound));
}

#[test]
fn a_reservation_knows_what_has_overtaken_it() {
    let cache = Bench::standalone().cache::<u64>("users");
    let reservation = cache.reserve("ann");
    cache.invalidate_prefix("bo").local().unwrap();
    assert!(!reservation.is_overtaken());
    cache.invalidate_prefix("an").local().unwrap();
    assert!(reservation.is_overtaken());
}

/// Loads `key` from within another loader.
async fn through(cache: Cache<u64>, key: &'static str) -> Result<u64, LoadError<Infallible>> {
    cache.get_or_load(key, async || Ok(1)).await
}

#[tokio::test]
async fn loaders_may_load_but_not_what_waits_for_them() {
    let bench = Bench::standalone();
    let (users, pages) = (bench.cache::<u64>("users"), bench.cache::<u64>("pages"));
    let (inner, own) = (pages.clone(), users.clone());
    let asked = users.get_or_load("ann", async move || {
        assert_eq!(through(inner.clone(), "ann").await, Ok(1), "another cache's key");
        assert_eq!(through(own.clone(), "bob").await, Ok(1), "another key");
        own.get_or_load("ann", pending::<Result<u64, LoadError<Infallible>>>).await.map_err(|e| {
            assert_eq!(e, LoadError::Recursive);
            LoadError::<Infallible>::Recursive
        })
    });
    let asked = timeout(PATIENCE, asked).await.expect("the recursive load should not deadlock");
    assert_eq!(asked, Err(LoadError::Loader(Arc::new(LoadError::Recursive))));
    assert_eq!((users.flights(), pages.flights()), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loads_that_would_wait_for_each_other_are_told() {
    let cache = Bench::standalone().cache::<u64>("users");
    for _ in 0..200 {
        let both = Arc::new(Barrier::new(2));
        let ask = |key: &'static str, other: &'static str| {
            let (cache, both) = (cache.clone(), Arc::clone(&both));
            tokio::spawn(async move {
                let inner = cache.clone();
                let load = async move || {
                    both.wait().await;
                    let never = pending::<Result<u64, Arc<LoadError<Infallible>>>>;
                    match inner.get_or_load(other, never).await {
                        Err(LoadError::Recursive) => Ok::<u64, Arc<LoadError<Infallible>>>(1),
                        other => Ok(other.expect("the other load should succeed") + 1),
                    }
                };
                cache.get_or_load(key, load).await.expect("the load should succeed")
            })
        };
        let (ann, bob) = (ask("ann", "bob"), ask("bob", "ann"));
        let ann = timeout(PATIENCE, ann).await.expect("the loads should not deadlock").unwrap();
        let bob = timeout(PATIENCE, bob).await.expect("the loads should not deadlock").unwrap();
        assert_eq!(ann + bob, 3, "one load should be rejected and the other should get its value");
        cache.invalidate_all().try_now().unwrap();
    }
    assert_eq!(cache.flights(), 0);
}

#[tokio::test]
async fn a_write_during_a_load_stays() {
    let cache = Bench::standalone().cache("users");
    let (load, _) = waiting(&cache, 0).await;
    cache.begin_write("ann").try_now().unwrap().insert(9);
    load.end.send(Ok(1)).unwrap();
    assert_eq!(came(load.caller).await, Ok(1));
    assert_eq!(cache.get("ann"), Some(9));
    assert_eq!((cache.stats().fills, cache.stats().fills_refused), (0, 1));
}

#[tokio::test]
async fn callers_that_give_up_leave_nothing_behind() {
    let cache = Bench::standalone().cache::<u64>("users");
    let held = Arc::new(());
    for number in 0..100_u32 {
        let held = Arc::clone(&held);
        let load = async move || {
            let _held = held;
            pending::<Result<u64, Infallible>>().await
        };
        let load = cache.get_or_load(number.to_be_bytes(), load);
        assert!(timeout(Duration::ZERO, load).await.is_err());
    }
    assert_eq!((cache.flights(), cache.len(), Arc::strong_count(&held)), (0, 0, 1));
}

/// Loads key 1 as a forked child would, with a loader that in turn loads `key`.
async fn asks_for(key: u64) -> Result<u8, LoadFailure<()>> {
    alone((1, KeyHash(1)), async move || {
        alone((1, KeyHash(key)), async || Ok(2)).await.map_err(|_: LoadFailure<()>| ())
    })
    .await
}

#[test]
fn a_load_in_a_fork_that_asks_for_its_own_key_is_found_out() {
    assert!(pollster::block_on(asks_for(1)).is_err());
    assert!(matches!(pollster::block_on(asks_for(2)), Ok(2)));
}

#[tokio::test]
async fn a_loader_can_say_more_than_a_value() {
    let cache = Bench::standalone().cache::<u64>("users");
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
async fn who_comes_after_a_tag_was_invalidated_has_nothing_of_a_load_from_before() {
    let cache = Bench::standalone().cache::<u64>("users");
    let (begins, begun) = oneshot::channel();
    let (end, ended) = oneshot::channel::<()>();
    let first = async move |_: Load<u64>| {
        begins.send(()).unwrap();
        ended.await.unwrap();
        Ok::<_, Infallible>(Answer::with_options(1, EntryOptions::new().tag("team")))
    };
    let owner = cache.clone();
    let first = tokio::spawn(async move { owner.get_or_load_with("ann", first).await });
    begun.await.unwrap();
    cache.invalidate_tag("team").local().unwrap();
    let owner = cache.clone();
    let second = async || Ok::<_, Infallible>(2);
    let second = tokio::spawn(async move { owner.get_or_load("ann", second).await });
    yield_now().await;
    end.send(()).unwrap();
    assert_eq!(first.await.unwrap(), Ok(1));
    assert_eq!(second.await.unwrap(), Ok(2));
}
