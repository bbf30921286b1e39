//! Misbehaving destructors, racing with calls that insert, replace and remove values. No call may
//! run a destructor or wait for one.

use std::panic::resume_unwind;
use std::rc::Rc;
use std::sync::Arc;

use shuttle::thread;

use crate::canary::{self, Canary};
use crate::explore::{ANN, BOB, CAT, DAN, META, TAG, explore, look, store, write};
use weft_cache_interleaved::sync::{Mutex, OnPurpose, drop_left};
use weft_cache_interleaved::{Pattern, Store};

/// The version of values that destructors store. Their own destructors do nothing.
const AFTERWARDS: u64 = 10;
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
    let held = pool.lock().expect("lock is not poisoned");
    write(store, ANN, 1);
    let overtaken = store.begin_fill();
    store.remove(ANN.hash);
    assert!(store.fill(overtaken, ANN.hash, ANN.name, Canary::new(2), META).is_err());
    write(store, ANN, 3);
    store.remove_tag(TAG);
    assert!(
        look(store, ANN).is_none_or(|found| found == AFTERWARDS),
        "only a value written by a destructor may remain"
    );
    drop(held);
}

/// Fills a key and removes it with each of the other kinds of invalidation.
fn fills(World { store, pool, .. }: &World) {
    let held = pool.lock().expect("lock is not poisoned");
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
        assert!(look(store, ANN).is_none_or(|found| found == AFTERWARDS));
    }
    drop(held);
}

/// Evicts by weight, and then drops a cache that still has entries.
fn a_brief_cache(World { pool, .. }: &World) {
    let held = pool.lock().expect("lock is not poisoned");
    let mut brief = store(|settings| {
        settings.is_foreign = true;
        settings.weigher = Some((Arc::new(|_, value| value.weight()), 5));
    });
    write(&brief, ANN, 3);
    write(&brief, BOB, 4);
    assert!(brief.stats().weight <= 5);
    brief.retire();
    drop(brief);
    drop(held);
}

fn whatever_values_do(habit: fn(&World)) {
    for calls in [writes, fills, a_brief_cache] {
        in_the_middle_of(calls, habit);
    }
}

fn in_the_middle_of(calls: Calls, habit: fn(&World)) {
    explore(move || {
        let foreign = || store(|settings| settings.is_foreign = true);
        let world = World { store: foreign(), other: foreign(), pool: Mutex::new(()) };
        let world = Arc::new(world);
        let reached = Arc::clone(&world);
        canary::foreign(true);
        canary::habit(Some(Rc::new(move |version| {
            if version < AFTERWARDS {
                habit(&reached);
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
        canary::foreign(false);
        canary::habit(None);
    });
}

#[test]
fn a_value_may_take_its_time_as_it_is_dropped() {
    whatever_values_do(|_| (0..DROP_STEPS).for_each(|_| canary::step()));
}

#[test]
fn a_value_may_panic_as_it_is_dropped() {
    whatever_values_do(|_| resume_unwind(Box::new(OnPurpose)));
}

#[test]
fn a_value_may_take_a_lock_that_a_caller_holds() {
    whatever_values_do(|world| drop(world.pool.lock().expect("lock is not poisoned")));
}

#[test]
fn a_value_may_write_to_its_own_cache_and_to_another() {
    whatever_values_do(|world| {
        for store in [&world.store, &world.other] {
            write(store, ANN, AFTERWARDS);
            store.remove(BOB.hash);
        }
    });
}
