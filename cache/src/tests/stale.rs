//! Tests of soft invalidation.

use std::time::Duration;

use super::expiry::{ManualClock, store};
use super::{EntryMeta, StoreExt, hash_of};
use crate::{Pattern, Settings, Store};

const HOUR: Duration = Duration::from_secs(3_600);

fn stale_store(configure: impl FnOnce(&mut Settings<u64>)) -> (ManualClock, Store<u64>) {
    store(|settings| {
        settings.keeps_stale = true;
        configure(settings);
    })
}

/// Reads with stale values allowed. Returns the value and whether it is stale.
fn get_stale(store: &Store<u64>, number: u64) -> Option<(u64, bool)> {
    store.with_stale(hash_of(number), b"user/ann", |entry, is_stale| (*entry.value(), is_stale))
}

const META: EntryMeta<'static> = EntryMeta { ttl: None, tags: &[7], refused: None };

fn fill(store: &Store<u64>, number: u64) {
    store.write(store.begin_fill(), hash_of(number), b"user/ann", number, META).unwrap();
}

type Invalidate = fn(&Store<u64>);

/// Returns the soft and hard variants of each kind of invalidation.
fn kinds() -> [(Invalidate, Invalidate); 6] {
    [
        (|store| store.soften(&[hash_of(1).0]), |store| store.remove(hash_of(1))),
        (|store| store.soften_tag(7), |store| store.remove_tag(7)),
        (|store| store.soften_prefix(b"user/"), |store| store.remove_prefix(b"user/")),
        (
            |store| store.soften_pattern(&Pattern::new(b"user/*").unwrap()),
            |store| store.remove_pattern(&Pattern::new(b"user/*").unwrap()),
        ),
        (|store| store.soften_cascade(hash_of(1), 9), |store| store.cascade(hash_of(1), 9)),
        (Store::soften_all, Store::clear),
    ]
}

#[test]
fn soft_invalidation_is_visible_only_to_stale_reads() {
    for (number, (soften, remove)) in kinds().into_iter().enumerate() {
        let (time, store) = stale_store(|_| {});
        fill(&store, 1);
        assert_eq!(get_stale(&store, 1), Some((1, false)));
        let load = store.begin_fill();
        soften(&store);
        let late = store.fill(load, hash_of(1), b"user/ann", 9, META);
        assert!(late.is_err(), "case {number}: an earlier load must be rejected");
        for swept in [false, true] {
            assert_eq!(store.get(hash_of(1), b"user/ann"), None, "{number}, swept: {swept}");
            assert_eq!(get_stale(&store, 1), Some((1, true)), "{number}, swept: {swept}");
            time.advance(HOUR, &store);
        }
        remove(&store);
        assert_eq!(get_stale(&store, 1), None, "{number}");
        soften(&store);
        assert_eq!(get_stale(&store, 1), None, "case {number}: a removed value must not reappear");
        fill(&store, 1);
        assert_eq!(get_stale(&store, 1), Some((1, false)));
        remove(&store);
        time.advance(HOUR, &store);
        assert!(store.is_empty());
        store.check_invariants();
    }
}

#[test]
fn soft_invalidation_is_hard_without_keeps_stale() {
    for (soften, _) in kinds() {
        let (_, store) = store(|_| {});
        fill(&store, 1);
        soften(&store);
        assert_eq!((store.get(hash_of(1), b"user/ann"), get_stale(&store, 1)), (None, None));
    }
}

#[test]
fn stale_value_is_not_served_after_its_expiry() {
    for (soften, _) in kinds() {
        let (time, store) = stale_store(|settings| {
            settings.ttl = Some(HOUR);
            settings.idle = Some(HOUR / 4);
        });
        fill(&store, 1);
        fill(&store, 2);
        time.advance(HOUR / 2, &store);
        soften(&store);
        assert_eq!(get_stale(&store, 1), None, "the time to idle elapsed before the invalidation");
        fill(&store, 1);
        soften(&store);
        assert_eq!(get_stale(&store, 1), Some((1, true)));
        time.advance(HOUR / 2, &store);
        assert_eq!(get_stale(&store, 1), None, "the time to idle also applies to stale values");
        fill(&store, 3);
        soften(&store);
        time.advance(HOUR, &store);
        assert!(store.is_empty());
    }
}
