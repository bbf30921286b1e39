//! Misbehaving destructors, racing with calls that insert, replace and remove values. No call may
//! run a destructor or wait for one.

use std::panic::resume_unwind;
use std::rc::Rc;
use std::sync::Arc;

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, BOB, CAT, DAN, META, TAG, explore, get, store, write};
use weft_cache_interleaved::sync::{Mutex, OnPurpose, drop_left};
use weft_cache_interleaved::{Pattern, Store};

/// The version of values that destructors store. Their own destructors do nothing.
const HOOK_VERSION: u64 = 10;
/// Scheduling points in a slow destructor.
const DROP_STEPS: usize = 6;

/// The state that destructors can access.
struct World {
    store: Store<Canary>,
    other: Store<Canary>,
    /// An application lock, held while calling the cache.
    pool: Mutex<()>,
}

/// The calls that the application makes while it holds the lock.
type Calls = fn(&World);

/// Replaces a value, removes it, and attempts a fill that is rejected.
fn writes(World { store, pool, .. }: &World) {
    let guard = pool.lock().expect("lock is not poisoned");
    write(store, ANN, 1);
    let overtaken = store.begin_fill();
    store.remove(ANN.hash);
    assert!(store.fill(overtaken, ANN.hash, ANN.name, Canary::new(2), META).is_err());
    write(store, ANN, 3);
    store.remove_tag(TAG);
    assert!(
        get(store, ANN).is_none_or(|found| found == HOOK_VERSION),
        "only a value written by a destructor may remain"
    );
    drop(guard);
}

/// Fills a key and removes it with each of the other kinds of invalidation.
fn fills(World { store, pool, .. }: &World) {
    let guard = pool.lock().expect("lock is not poisoned");
    let pattern = Pattern::new(b"user/a?n").expect("pattern is valid");
    let removals: [&dyn Fn(); 5] = [
        &|| store.apply(&[ANN.hash.0; 64]),
        &|| store.clear(),
        &|| store.remove_prefix(b"user/a"),
        &|| store.remove_pattern(&pattern),
        &|| store.cascade(DAN.hash, TAG),
    ];
    for remove in removals {
        // A destructor's write may overtake this fill.
        let _ = store.fill(store.begin_fill(), ANN.hash, ANN.name, Canary::new(1), META);
        remove();
        assert!(get(store, ANN).is_none_or(|found| found == HOOK_VERSION));
    }
    drop(guard);
}

/// Evicts by weight, and then drops a cache that still has entries.
fn short_lived_cache(World { pool, .. }: &World) {
    let guard = pool.lock().expect("lock is not poisoned");
    let mut cache = store(|settings| {
        settings.is_foreign = true;
        settings.weigher = Some((Arc::new(|_, value| value.weight()), 5));
    });
    write(&cache, ANN, 3);
    write(&cache, BOB, 4);
    assert!(cache.stats().weight <= 5);
    cache.retire();
    drop(cache);
    drop(guard);
}

fn check_drop_hook(hook: fn(&World)) {
    for calls in [writes, fills, short_lived_cache] {
        explore_with_hook(calls, hook);
    }
}

fn explore_with_hook(calls: Calls, hook: fn(&World)) {
    explore(move || {
        let new_store = || store(|settings| settings.is_foreign = true);
        let world = World { store: new_store(), other: new_store(), pool: Mutex::new(()) };
        let world = Arc::new(world);
        let hook_world = Arc::clone(&world);
        canary::require_drop_thread(true);
        canary::set_drop_hook(Some(Rc::new(move |version| {
            if version < HOOK_VERSION {
                hook(&hook_world);
            }
        })));
        write(&world.store, ANN, 0);
        thread::scope(|scope| {
            scope.spawn(|| calls(&world));
            scope.spawn(|| [BOB, CAT].iter().for_each(|&key| write(&world.store, key, 1)));
            scope.spawn(|| {
                for _ in 0..3 {
                    world.store.housekeep();
                    world.store.free();
                    drop_left();
                }
            });
        });
        while drop_left() {}
        world.store.check_invariants();
        // The remaining values are dropped with the store, on this thread.
        canary::require_drop_thread(false);
        canary::set_drop_hook(None);
    });
}

#[test]
fn destructor_may_be_slow() {
    check_drop_hook(|_| (0..DROP_STEPS).for_each(|_| canary::step()));
}

#[test]
fn destructor_may_panic() {
    check_drop_hook(|_| resume_unwind(Box::new(OnPurpose)));
}

#[test]
fn destructor_may_take_a_lock_that_the_caller_holds() {
    check_drop_hook(|world| drop(world.pool.lock().expect("lock is not poisoned")));
}

#[test]
fn destructor_may_write_to_its_own_and_another_cache() {
    check_drop_hook(|world| {
        for store in [&world.store, &world.other] {
            write(store, ANN, HOOK_VERSION);
            store.remove(BOB.hash);
        }
    });
}
