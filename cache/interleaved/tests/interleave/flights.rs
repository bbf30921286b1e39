//! The full miss path: table, fence and single-flight loading together.
//!
//! The scheduler interleaves every step around the shared future, and every step of the loads that
//! it polls.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::BoxFuture;
use shuttle::future::{block_on, yield_now};
use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, BOB, Key, Source, explore, look, store};
use weft_cache_interleaved::flight::{self, Flights, LoadFailure, Loads};
use weft_cache_interleaved::sync::atomic::AtomicU64;
use weft_cache_interleaved::sync::atomic::Ordering::SeqCst;
use weft_cache_interleaved::sync::drop_left;
use weft_cache_interleaved::{EntryMeta, Store, Ticket};
use weft_proto::id::KeyHash;

struct World {
    store: Store<Canary>,
    flights: Flights<Canary>,
    source: Source,
    /// Number of loads started.
    loaded: AtomicU64,
    /// Number of initial loads that fail.
    failing: u64,
}

/// A key that a load requests before it reads the source.
type Needs = Option<Key>;

#[derive(Debug, PartialEq)]
enum Refused {
    Failed,
    Recursive,
}

impl Loads for World {
    type Value = Canary;
    type Options = ();

    fn store(&self) -> &Store<Canary> {
        &self.store
    }

    fn flights(&self) -> &Flights<Canary> {
        &self.flights
    }

    fn fill(&self, began: Ticket, hash: KeyHash, key: &[u8], value: &Canary, (): ()) -> bool {
        let _ = self.store.fill(began, hash, key, value.clone(), EntryMeta::default());
        false
    }
}

impl World {
    fn new(failing: u64) -> Arc<Self> {
        Self::with(store(|_| {}), failing)
    }

    fn with(store: Store<Canary>, failing: u64) -> Arc<Self> {
        let (flights, source) = (Flights::default(), Source::new());
        Arc::new(Self { store, flights, source, loaded: AtomicU64::new(0), failing })
    }

    /// Mirrors `get_or_load` on a cache handle.
    async fn ask(self: &Arc<Self>, key: Key, needs: Needs) -> Result<u64, Refused> {
        if let Some(found) = look(&self.store, key) {
            return Ok(found);
        }
        let world = Arc::clone(self);
        let loader = move || world.read(needs);
        match flight::load(self, key.hash, key.name, loader).await {
            Ok(value) => Ok(value.returned()),
            Err(LoadFailure::Loader(error)) => {
                assert_eq!(*error, Refused::Failed);
                Err(Refused::Failed)
            }
            Err(LoadFailure::Recursive) => Err(Refused::Recursive),
            Err(LoadFailure::Panicked) => panic!("a load panicked"),
        }
    }

    /// Loads from the source. Boxed because a load may recursively request another key.
    fn read(self: Arc<Self>, needs: Needs) -> BoxFuture<'static, Result<Canary, Refused>> {
        Box::pin(async move {
            let number = self.loaded.fetch_add(1, SeqCst);
            yield_now().await;
            if let Some(key) = needs {
                let back = if key.name == ANN.name { BOB } else { ANN };
                // The nested result does not matter.
                let _ = self.ask(key, Some(back)).await;
            }
            let loaded = self.source.read();
            yield_now().await;
            if number < self.failing { Err(Refused::Failed) } else { Ok(Canary::new(loaded)) }
        })
    }

    /// Requests [`ANN`], and asserts that the result is not stale.
    fn ask_for_news(self: &Arc<Self>) {
        self.source.asked(|| block_on(self.ask(ANN, None)).ok());
    }

    fn end(&self) {
        assert_eq!(self.flights.count(), 0, "a load outlived its waiters");
        self.source.look(&self.store, ANN);
        self.store.check_invariants();
    }
}

#[test]
fn who_asks_after_an_invalidation_gets_nothing_older() {
    let ways: [fn(&Store<Canary>); 3] = [
        |store| store.remove(ANN.hash),
        |store| store.remove_prefix(b"user/"),
        |store| store.clear(),
    ];
    for invalidate in ways {
        explore(move || {
            let world = World::new(0);
            thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| (0..2).for_each(|_| world.ask_for_news()));
                }
                scope.spawn(|| {
                    world.source.change(|_| invalidate(&world.store));
                    world.ask_for_news();
                });
            });
            world.ask_for_news();
            assert_eq!(look(&world.store, ANN), Some(1), "the last load is stored");
            world.end();
        });
    }
}

#[test]
fn callers_of_one_key_share_one_load() {
    explore(|| {
        let world = World::new(0);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| world.ask_for_news());
            }
        });
        assert_eq!(world.loaded.load(SeqCst), 1, "nothing was invalidated");
        world.end();
    });
}

#[test]
fn a_load_that_fails_tells_who_waits_and_nobody_who_comes_later() {
    explore(|| {
        let world = World::new(1);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let asked = block_on(world.ask(ANN, None));
                    assert!(matches!(asked, Ok(0) | Err(Refused::Failed)), "{asked:?}");
                });
            }
        });
        world.ask_for_news();
        assert_eq!((look(&world.store, ANN), world.loaded.load(SeqCst)), (Some(0), 2));
        world.end();
    });
}

#[test]
fn who_gives_up_or_does_not_poll_holds_nobody_up() {
    explore(|| {
        let world = World::new(0);
        block_on(async {
            let mut held = pin!(world.ask(ANN, None));
            let first = poll_fn(|context| Poll::Ready(held.as_mut().poll(context))).await;
            thread::scope(|scope| {
                scope.spawn(|| {
                    block_on(async {
                        let mut asking = pin!(world.ask(ANN, None));
                        for _ in 0..2 {
                            let polled = poll_fn(|cx| Poll::Ready(asking.as_mut().poll(cx))).await;
                            if polled.is_ready() {
                                return;
                            }
                            yield_now().await;
                        }
                    });
                });
                scope.spawn(|| world.ask_for_news());
                scope.spawn(|| world.source.change(|_| world.store.remove(ANN.hash)));
            });
            if first.is_pending() {
                assert!(held.await.is_ok());
            }
        });
        world.end();
    });
}

#[test]
fn a_loaded_value_is_dropped_by_none_of_those_who_wait() {
    explore(|| {
        let world = World::with(store(|settings| settings.is_foreign = true), 0);
        canary::foreign(true);
        thread::scope(|scope| {
            scope.spawn(|| {
                block_on(async {
                    let mut gives_up = pin!(world.ask(ANN, None));
                    for _ in 0..3 {
                        let polled = poll_fn(|cx| Poll::Ready(gives_up.as_mut().poll(cx))).await;
                        if polled.is_ready() {
                            return;
                        }
                        yield_now().await;
                    }
                });
            });
            scope.spawn(|| (0..2).for_each(|_| world.ask_for_news()));
            scope.spawn(|| world.source.change(|_| world.store.remove(ANN.hash)));
            scope.spawn(|| {
                world.store.free();
                drop_left();
            });
        });
        world.end();
        // The remaining values are dropped with the store, on this thread.
        canary::foreign(false);
    });
}

#[test]
fn loads_that_would_wait_for_each_other_end() {
    explore(|| {
        let world = World::new(0);
        thread::scope(|scope| {
            for (key, needs) in [(ANN, BOB), (BOB, ANN)] {
                let world = &world;
                scope.spawn(move || assert_eq!(block_on(world.ask(key, Some(needs))), Ok(0)));
            }
        });
        world.end();
    });
}
