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
use crate::explore::{ANN, BOB, Key, Source, explore, get, store};
use weft_cache_interleaved::flight::{self, Caller, Flights, LoadFailure, Loads};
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
    loads_started: AtomicU64,
    /// Number of initial loads that fail.
    failing: u64,
}

/// A key that a load requests before it reads the source.
type Dependency = Option<Key>;

#[derive(Debug, PartialEq)]
enum LoadError {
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

    fn fill(&self, ticket: Ticket, hash: KeyHash, key: &[u8], value: &Canary, (): ()) -> bool {
        let _ = self.store.fill(ticket, hash, key, value.clone(), EntryMeta::default());
        false
    }
}

impl World {
    fn new(failing: u64) -> Arc<Self> {
        Self::with(store(|_| {}), failing)
    }

    fn with(store: Store<Canary>, failing: u64) -> Arc<Self> {
        let (flights, source) = (Flights::default(), Source::new());
        Arc::new(Self { store, flights, source, loads_started: AtomicU64::new(0), failing })
    }

    /// Mirrors `get_or_load` on a cache handle.
    async fn get_or_load(
        self: &Arc<Self>,
        key: Key,
        dependency: Dependency,
    ) -> Result<u64, LoadError> {
        if let Some(found) = get(&self.store, key) {
            return Ok(found);
        }
        let world = Arc::clone(self);
        let loader = move || world.read(dependency);
        match flight::load(self, key.hash, key.name, loader).await {
            Ok(value) => Ok(value.into_version()),
            Err(LoadFailure::Loader(error)) => {
                assert_eq!(*error, LoadError::Failed);
                Err(LoadError::Failed)
            }
            Err(LoadFailure::Recursive) => Err(LoadError::Recursive),
            Err(LoadFailure::Panicked) => panic!("a load panicked"),
        }
    }

    /// Loads from the source. Boxed because a load may recursively request another key.
    fn read(
        self: Arc<Self>,
        dependency: Dependency,
    ) -> BoxFuture<'static, Result<Canary, LoadError>> {
        Box::pin(async move {
            let number = self.loads_started.fetch_add(1, SeqCst);
            yield_now().await;
            if let Some(key) = dependency {
                let back = if key.name == ANN.name { BOB } else { ANN };
                // The nested result does not matter.
                let _ = self.get_or_load(key, Some(back)).await;
            }
            let loaded = self.source.read();
            yield_now().await;
            if number < self.failing { Err(LoadError::Failed) } else { Ok(Canary::new(loaded)) }
        })
    }

    /// Requests [`ANN`], and asserts that the result is not stale.
    fn get_fresh(self: &Arc<Self>) {
        self.source.check_fresh(|| block_on(self.get_or_load(ANN, None)).ok());
    }

    fn check_final_state(&self) {
        assert_eq!(self.flights.count(), 0, "a load outlived its waiters");
        self.source.get(&self.store, ANN);
        self.store.check_invariants();
    }
}

#[test]
fn load_after_invalidation_is_not_stale() {
    let invalidations: [fn(&Store<Canary>); 3] = [
        |store| store.remove(ANN.hash),
        |store| store.remove_prefix(b"user/"),
        |store| store.clear(),
    ];
    for invalidate in invalidations {
        explore(move || {
            let world = World::new(0);
            thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| (0..2).for_each(|_| world.get_fresh()));
                }
                scope.spawn(|| {
                    world.source.change(|_| invalidate(&world.store));
                    world.get_fresh();
                });
            });
            world.get_fresh();
            assert_eq!(get(&world.store, ANN), Some(1), "the last load is stored");
            world.check_final_state();
        });
    }
}

#[test]
fn concurrent_misses_share_one_load() {
    explore(|| {
        let world = World::new(0);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| world.get_fresh());
            }
        });
        assert_eq!(world.loads_started.load(SeqCst), 1, "nothing was invalidated");
        world.check_final_state();
    });
}

#[test]
fn load_failure_reaches_only_current_waiters() {
    explore(|| {
        let world = World::new(1);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let result = block_on(world.get_or_load(ANN, None));
                    assert!(matches!(result, Ok(0) | Err(LoadError::Failed)), "{result:?}");
                });
            }
        });
        world.get_fresh();
        assert_eq!((get(&world.store, ANN), world.loads_started.load(SeqCst)), (Some(0), 2));
        world.check_final_state();
    });
}

#[test]
fn cancelled_or_idle_waiter_does_not_block_others() {
    explore(|| {
        let world = World::new(0);
        block_on(async {
            let mut idle_waiter = pin!(world.get_or_load(ANN, None));
            let first = poll_fn(|context| Poll::Ready(idle_waiter.as_mut().poll(context))).await;
            thread::scope(|scope| {
                scope.spawn(|| {
                    block_on(async {
                        let mut waiter = pin!(world.get_or_load(ANN, None));
                        for _ in 0..2 {
                            let polled = poll_fn(|cx| Poll::Ready(waiter.as_mut().poll(cx))).await;
                            if polled.is_ready() {
                                return;
                            }
                            yield_now().await;
                        }
                    });
                });
                scope.spawn(|| world.get_fresh());
                scope.spawn(|| world.source.change(|_| world.store.remove(ANN.hash)));
            });
            if first.is_pending() {
                assert!(idle_waiter.await.is_ok());
            }
        });
        world.check_final_state();
    });
}

#[test]
fn cancelled_borrowing_callers_hand_their_load_over() {
    explore(|| {
        let world = World::new(0);
        let read_through = async || {
            let caller = Caller::new(&world, ANN.hash, ANN.name, None);
            let loaded = caller.load_borrowed(|| Arc::clone(&world).read(None)).await;
            loaded.unwrap().unwrap().into_version()
        };
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    let mut cancelled = pin!(read_through());
                    let _ = block_on(poll_fn(|cx| Poll::Ready(cancelled.as_mut().poll(cx))));
                });
            }
            scope.spawn(|| world.source.check_fresh(|| Some(block_on(read_through()))));
            scope.spawn(|| {
                world.source.change(|_| world.store.remove(ANN.hash));
                world.get_fresh();
            });
        });
        world.check_final_state();
    });
}

#[test]
fn waiters_never_drop_the_loaded_value() {
    explore(|| {
        let world = World::with(store(|settings| settings.is_foreign = true), 0);
        canary::require_drop_thread(true);
        thread::scope(|scope| {
            scope.spawn(|| {
                block_on(async {
                    let mut cancelled = pin!(world.get_or_load(ANN, None));
                    for _ in 0..3 {
                        let polled = poll_fn(|cx| Poll::Ready(cancelled.as_mut().poll(cx))).await;
                        if polled.is_ready() {
                            return;
                        }
                        yield_now().await;
                    }
                });
            });
            scope.spawn(|| (0..2).for_each(|_| world.get_fresh()));
            scope.spawn(|| world.source.change(|_| world.store.remove(ANN.hash)));
            scope.spawn(|| {
                world.store.free();
                drop_left();
            });
        });
        world.check_final_state();
        // The remaining values are dropped with the store, on this thread.
        canary::require_drop_thread(false);
    });
}

#[test]
fn mutually_dependent_loads_do_not_deadlock() {
    explore(|| {
        let world = World::new(0);
        thread::scope(|scope| {
            for (key, dependency) in [(ANN, BOB), (BOB, ANN)] {
                let world = &world;
                scope.spawn(move || {
                    assert_eq!(block_on(world.get_or_load(key, Some(dependency))), Ok(0))
                });
            }
        });
        world.check_final_state();
    });
}
