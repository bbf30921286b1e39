//! Tests of soft invalidation.

use std::time::Duration;

use super::expiry::{Hand, store};
use super::{EntryMeta, Plain, apart};
use crate::{Pattern, Settings, Store};

const HOUR: Duration = Duration::from_secs(3_600);

fn keeping(change: impl FnOnce(&mut Settings<u64>)) -> (Hand, Store<u64>) {
    store(|settings| {
        settings.keeps_stale = true;
        change(settings);
    })
}

/// Reads with stale values allowed. Returns the value and whether it is stale.
fn shown(store: &Store<u64>, number: u64) -> Option<(u64, bool)> {
    store.with_stale(apart(number), b"user/ann", |entry, is_stale| (*entry.value(), is_stale))
}

const META: EntryMeta<'static> = EntryMeta { ttl: None, tags: &[7], refused: None };

fn fill(store: &Store<u64>, number: u64) {
    store.write(store.begin_fill(), apart(number), b"user/ann", number, META).unwrap();
}

type Invalidate = fn(&Store<u64>);

/// Returns the soft and hard variants of each kind of invalidation.
fn kinds() -> [(Invalidate, Invalidate); 6] {
    [
        (|store| store.soften(&[apart(1).0]), |store| store.remove(apart(1))),
        (|store| store.soften_tag(7), |store| store.remove_tag(7)),
        (|store| store.soften_prefix(b"user/"), |store| store.remove_prefix(b"user/")),
        (
            |store| store.soften_pattern(&Pattern::new(b"user/*").unwrap()),
            |store| store.remove_pattern(&Pattern::new(b"user/*").unwrap()),
        ),
        (|store| store.soften_cascade(apart(1), 9), |store| store.cascade(apart(1), 9)),
        (Store::soften_all, Store::clear),
    ]
}

#[test]
fn what_was_invalidated_softly_is_shown_only_to_who_asks_for_it() {
    for (number, (soften, remove)) in kinds().into_iter().enumerate() {
        let (hand, store) = keeping(|_| {});
        fill(&store, 1);
        assert_eq!(shown(&store, 1), Some((1, false)));
        let load = store.begin_fill();
        soften(&store);
        let late = store.fill(load, apart(1), b"user/ann", 9, META);
        assert!(late.is_err(), "case {number}: an earlier load must be rejected");
        for swept in [false, true] {
            assert_eq!(store.get(apart(1), b"user/ann"), None, "{number}, swept: {swept}");
            assert_eq!(shown(&store, 1), Some((1, true)), "{number}, swept: {swept}");
            hand.pass(HOUR, &store);
        }
        remove(&store);
        assert_eq!(shown(&store, 1), None, "{number}");
        soften(&store);
        assert_eq!(shown(&store, 1), None, "case {number}: a removed value must not reappear");
        fill(&store, 1);
        assert_eq!(shown(&store, 1), Some((1, false)));
        remove(&store);
        hand.pass(HOUR, &store);
        assert!(store.is_empty());
        store.check_invariants();
    }
}

#[test]
fn a_store_that_keeps_nothing_stale_takes_soft_for_hard() {
    for (soften, _) in kinds() {
        let (_, store) = store(|_| {});
        fill(&store, 1);
        soften(&store);
        assert_eq!((store.get(apart(1), b"user/ann"), shown(&store, 1)), (None, None));
    }
}

#[test]
fn a_stale_value_is_shown_no_longer_than_it_may_live() {
    for (soften, _) in kinds() {
        let (hand, store) = keeping(|settings| {
            settings.ttl = Some(HOUR);
            settings.idle = Some(HOUR / 4);
        });
        fill(&store, 1);
        fill(&store, 2);
        hand.pass(HOUR / 2, &store);
        soften(&store);
        assert_eq!(shown(&store, 1), None, "the time to idle elapsed before the invalidation");
        fill(&store, 1);
        soften(&store);
        assert_eq!(shown(&store, 1), Some((1, true)));
        hand.pass(HOUR / 2, &store);
        assert_eq!(shown(&store, 1), None, "the time to idle also applies to stale values");
        fill(&store, 3);
        soften(&store);
        hand.pass(HOUR, &store);
        assert!(store.is_empty());
    }
}
