//! Invalidations that arrive during a sweep, which reclaims memory and lets the fence forget
//! earlier invalidations.

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, DAN, Source, TAG, explore, explore_long, get, store, write};
use weft_cache_interleaved::{Pattern, Store};

fn sweep(store: &Store<Canary>) {
    while store.housekeep().is_zero() {}
}

/// Races sweeps with two invalidating threads, one of which covers entries in both table shards.
fn race_sweeps_with(invalidate: fn(&Store<Canary>)) {
    explore(move || {
        let store = store(|_| {});
        write(&store, ANN, 1);
        write(&store, DAN, 1);
        thread::scope(|scope| {
            scope.spawn(|| {
                invalidate(&store);
                assert_eq!(get(&store, ANN), None, "found a dead entry");
                assert_eq!(get(&store, DAN), None, "found a dead entry");
            });
            scope.spawn(|| store.remove_prefix(b"nobody/"));
            scope.spawn(|| (0..2).for_each(|_| sweep(&store)));
        });
        assert_eq!((get(&store, ANN), get(&store, DAN)), (None, None));
        sweep(&store);
        assert_eq!(store.len(), 0, "a sweep must remove all dead entries");
        assert_eq!((get(&store, ANN), get(&store, DAN)), (None, None));
        write(&store, ANN, 2);
        assert_eq!(get(&store, ANN), Some(2), "an entry written afterwards must be found");
        store.check_invariants();
    });
}

#[test]
fn prefix_invalidated_during_a_sweep_stays_pending() {
    race_sweeps_with(|store| store.remove_prefix(b"user/"));
}

#[test]
fn two_prefixes_invalidated_during_a_sweep_stay_pending() {
    race_sweeps_with(|store| {
        store.remove_prefix(b"user/a");
        store.remove_prefix(b"user/d");
    });
}

/// This build allows only one pending pattern, so the second is widened to its prefix.
#[test]
fn two_patterns_invalidated_during_a_sweep_stay_pending() {
    race_sweeps_with(|store| {
        for pattern in ["user/a*", "user/d?*"] {
            store.remove_pattern(&Pattern::new(pattern.as_bytes()).unwrap());
        }
    });
}

#[test]
fn tag_invalidated_during_a_sweep_stays_pending() {
    race_sweeps_with(|store| store.remove_tag(TAG));
}

#[test]
fn overtaken_load_is_rejected_after_a_sweep() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| source.get_or_load(&store, ANN));
            scope.spawn(|| {
                source.change(|_| store.remove_prefix(b"user/"));
                sweep(&store);
            });
        });
        source.get(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn overtaken_load_is_rejected_after_its_prefix_is_discarded() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.get_or_load(&store, ANN)));
            scope.spawn(|| {
                source.change(|_| store.remove_prefix(b"user/"));
                sweep(&store);
                // Only two prefixes are kept.
                store.remove_prefix(b"nobody/");
                store.remove_prefix(b"nowhere/");
            });
        });
        source.get(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn overtaken_load_is_rejected_after_its_pattern_is_discarded() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.get_or_load(&store, ANN)));
            scope.spawn(|| {
                source.change(|_| store.remove_pattern(&Pattern::new(b"user/*").unwrap()));
                // Only two patterns are kept.
                for other in ["nobody/*", "nowhere/*"] {
                    sweep(&store);
                    store.remove_pattern(&Pattern::new(other.as_bytes()).unwrap());
                }
            });
        });
        source.get(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn prefix_takes_effect_before_a_sweep_observes_it() {
    // A failure needs two well-placed preemptions, one of them in a window of a single step.
    explore_long(|| {
        let store = store(|settings| settings.capacity = 1);
        store.remove_prefix(b"nobody/"); // so that a sweep is due
        write(&store, ANN, 1);
        thread::scope(|scope| {
            scope.spawn(|| {
                store.remove_prefix(b"user/");
                assert_eq!(get(&store, ANN), None, "found a dead entry");
            });
            scope.spawn(|| _ = store.housekeep());
        });
        assert_eq!(get(&store, ANN), None, "found a dead entry");
    });
}
