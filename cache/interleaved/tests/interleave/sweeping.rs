//! Invalidations that arrive during a sweep, which reclaims memory and lets the fence forget
//! earlier invalidations.

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, DAN, Source, TAG, explore, explore_for_long, look, store, write};
use weft_cache_interleaved::{Pattern, Store};

fn sweep(store: &Store<Canary>) {
    while store.housekeep().is_zero() {}
}

/// Races sweeps with two invalidating threads, one of which covers entries in both table shards.
fn sweeps_against(invalidate: fn(&Store<Canary>)) {
    explore(move || {
        let store = store(|_| {});
        write(&store, ANN, 1);
        write(&store, DAN, 1);
        thread::scope(|scope| {
            scope.spawn(|| {
                invalidate(&store);
                assert_eq!(look(&store, ANN), None, "found a dead entry");
                assert_eq!(look(&store, DAN), None, "found a dead entry");
            });
            scope.spawn(|| store.remove_prefix(b"nobody/"));
            scope.spawn(|| (0..2).for_each(|_| sweep(&store)));
        });
        assert_eq!((look(&store, ANN), look(&store, DAN)), (None, None));
        sweep(&store);
        assert_eq!(store.len(), 0, "a sweep must remove all dead entries");
        assert_eq!((look(&store, ANN), look(&store, DAN)), (None, None));
        write(&store, ANN, 2);
        assert_eq!(look(&store, ANN), Some(2), "an entry written afterwards must be found");
        store.check_invariants();
    });
}

#[test]
fn a_prefix_that_comes_while_a_sweep_is_under_way_stays_until_the_next() {
    sweeps_against(|store| store.remove_prefix(b"user/"));
}

#[test]
fn two_prefixes_that_come_while_a_sweep_is_under_way_stay_until_the_next() {
    sweeps_against(|store| {
        store.remove_prefix(b"user/a");
        store.remove_prefix(b"user/d");
    });
}

/// This build allows only one pending pattern, so the second is widened to its prefix.
#[test]
fn two_patterns_that_come_while_a_sweep_is_under_way_stay_until_the_next() {
    sweeps_against(|store| {
        for pattern in ["user/a*", "user/d?*"] {
            store.remove_pattern(&Pattern::new(pattern.as_bytes()).unwrap());
        }
    });
}

#[test]
fn a_tag_that_comes_while_a_sweep_is_under_way_is_not_forgotten() {
    sweeps_against(|store| store.remove_tag(TAG));
}

#[test]
fn a_load_is_refused_though_a_sweep_came_between() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| source.look_or_load(&store, ANN));
            scope.spawn(|| {
                source.change(|_| store.remove_prefix(b"user/"));
                sweep(&store);
            });
        });
        source.look(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn a_load_is_refused_though_its_prefix_is_no_longer_remembered() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.look_or_load(&store, ANN)));
            scope.spawn(|| {
                source.change(|_| store.remove_prefix(b"user/"));
                sweep(&store);
                // Only two prefixes are kept.
                store.remove_prefix(b"nobody/");
                store.remove_prefix(b"nowhere/");
            });
        });
        source.look(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn a_load_is_refused_though_its_pattern_is_no_longer_remembered() {
    explore(|| {
        let (store, source) = (store(|_| {}), Source::new());
        thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| source.look_or_load(&store, ANN)));
            scope.spawn(|| {
                source.change(|_| store.remove_pattern(&Pattern::new(b"user/*").unwrap()));
                // Only two patterns are kept.
                for other in ["nobody/*", "nowhere/*"] {
                    sweep(&store);
                    store.remove_pattern(&Pattern::new(other.as_bytes()).unwrap());
                }
            });
        });
        source.look(&store, ANN);
        store.check_invariants();
    });
}

#[test]
fn a_prefix_covers_its_entries_before_a_sweep_knows_of_it() {
    // A failure needs two well-placed preemptions, one of them in a window of a single step.
    explore_for_long(|| {
        let store = store(|settings| settings.capacity = 1);
        store.remove_prefix(b"nobody/"); // so that a sweep is due
        write(&store, ANN, 1);
        thread::scope(|scope| {
            scope.spawn(|| {
                store.remove_prefix(b"user/");
                assert_eq!(look(&store, ANN), None, "found a dead entry");
            });
            scope.spawn(|| _ = store.housekeep());
        });
        assert_eq!(look(&store, ANN), None, "found a dead entry");
    });
}
