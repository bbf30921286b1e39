//! Snapshot restores that race with invalidations.

use shuttle::thread;

use crate::canary::Canary;
use crate::explore::{ANN, META, Source, TAG, explore, get, store};
use weft_cache_interleaved::{Pattern, Store};

fn restore(store: &Store<Canary>, version: u64) {
    let _ = store.restore(ANN.hash, ANN.name, Canary::new(version), META);
}

#[test]
fn restore_rejects_entries_invalidated_since_creation() {
    let invalidations: [fn(&Store<Canary>); 5] = [
        |store| store.remove(ANN.hash),
        |store| store.apply(&[ANN.hash.0]),
        |store| store.remove_tag(TAG),
        |store| store.remove_prefix(b"user/"),
        |store| store.remove_pattern(&Pattern::new(b"us*r/*").expect("a valid pattern")),
    ];
    for invalidate in invalidations {
        explore(move || {
            let (store, source) = (store(|settings| settings.restores = true), Source::new());
            let old = source.read();
            thread::scope(|scope| {
                scope.spawn(|| source.change(|_| invalidate(&store)));
                scope.spawn(|| source.get_or_load(&store, ANN));
                scope.spawn(|| restore(&store, old));
            });
            restore(&store, old);
            let found = get(&store, ANN);
            assert!(
                found.is_none_or(|found| found == source.read()),
                "stale value {found:?} was restored"
            );
            store.check_invariants();
        });
    }
}

#[test]
fn restore_accepts_an_unchanged_key_in_a_stamped_bucket() {
    explore(|| {
        let store = store(|settings| settings.restores = true);
        // A different key in the same fence bucket.
        let neighbour = weft_proto::id::KeyHash(ANN.hash.0 ^ (4 << 48));
        thread::scope(|scope| {
            scope.spawn(|| store.remove(neighbour));
            scope.spawn(|| restore(&store, 1));
        });
        assert_eq!(get(&store, ANN), Some(1));
    });
}
