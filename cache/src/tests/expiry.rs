//! Tests of expiry, bounded staleness and leases, mostly with a manual clock.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Plain, apart};
use crate::clock::{Clock, STANDSTILL_MAX, Tick};
use crate::{
    BootTime, EntryMeta, Horizon, LEASES_MAX, LeaseRefused, NotStored, Settings, Store, Ticket,
    TimeSource,
};

/// Tolerance for the granularity of expiry, summed over its steps and periods.
const SLACK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

pub(super) struct Hand(Arc<AtomicU64>);

impl Hand {
    /// Returns a clock and a time source that reads it.
    fn new() -> (Self, TimeSource) {
        let nanos = Arc::new(AtomicU64::new(1_000_000_000_000));
        let read = Arc::clone(&nanos);
        (Self(nanos), TimeSource::new(move || read.load(Relaxed)))
    }

    fn now(&self) -> BootTime {
        BootTime::from_nanos(self.0.load(Relaxed))
    }

    /// Advances the clock, running any housekeeping that becomes due.
    pub(super) fn pass<V: Send + Sync + 'static>(&self, time: Duration, store: &Store<V>) {
        let end = self.0.load(Relaxed) + time.as_nanos() as u64;
        while self.0.load(Relaxed) < end {
            let rest = store.housekeep().as_nanos() as u64;
            self.0.store((self.0.load(Relaxed) + rest).min(end), Relaxed);
        }
        while store.housekeep().is_zero() {}
    }
}

pub(super) fn store<V: Send + Sync + 'static>(
    change: impl FnOnce(&mut Settings<V>),
) -> (Hand, Store<V>) {
    let (hand, source) = Hand::new();
    let mut settings = Settings::new(source);
    settings.capacity = 1_000;
    change(&mut settings);
    (hand, Store::new(settings).unwrap())
}

#[test]
fn an_entry_is_returned_until_its_time_is_up_and_never_after() {
    let (hand, store) = store(|settings| settings.ttl = Some(10 * SECOND));
    store.put(apart(1), b"k", 1);
    let meta = EntryMeta { ttl: Some(3 * SECOND), ..EntryMeta::default() };
    store.write(store.begin_fill(), apart(2), b"k", 2, meta).unwrap();
    hand.pass(3 * SECOND - SLACK, &store);
    assert_eq!(store.get(apart(2), b"k"), Some(2));
    hand.pass(SLACK, &store);
    assert_eq!((store.get(apart(2), b"k"), store.get(apart(1), b"k")), (None, Some(1)));
    hand.pass(7 * SECOND, &store);
    assert_eq!(store.get(apart(1), b"k"), None);
}

#[test]
fn what_expired_is_gone_within_two_sweeps() {
    let (hand, store) = store(|settings| settings.ttl = Some(SECOND));
    let value = Arc::new(());
    (0..500).for_each(|number| store.put(apart(number), b"k", Arc::clone(&value)));
    hand.pass(SECOND, &store);
    assert!(store.get(apart(1), b"k").is_none() && !store.is_empty());
    hand.pass(11 * SECOND, &store);
    assert_eq!((store.len(), store.stats().expired), (0, 500));
    // Other tests in the process may briefly delay the collector.
    while Arc::strong_count(&value) > 1 {
        store.free();
    }
    store.check_invariants();
}

#[test]
fn to_look_whether_something_can_be_taken_back_is_no_use_of_what_is_there() {
    let (hand, store) = store(|settings| settings.idle = Some(2 * SECOND));
    store.put(apart(1), b"k", 1);
    hand.pass(SECOND, &store);
    let taken = store.restore(apart(1), b"k", 2, EntryMeta::default());
    assert!(matches!(taken, Err(NotStored::Overtaken)), "{taken:?}");
    hand.pass(SECOND + SLACK, &store);
    assert_eq!(store.get(apart(1), b"k"), None);
}

#[test]
fn an_entry_in_use_outlives_its_idle_time_up_to_its_time_to_live() {
    let (hand, store) = store(|settings| {
        (settings.ttl, settings.idle) = (Some(20 * SECOND), Some(2 * SECOND));
    });
    store.put(apart(1), b"used", 1);
    store.put(apart(2), b"left", 2);
    for _ in 0..13 {
        hand.pass(3 * SECOND / 2, &store);
        assert_eq!(store.get(apart(1), b"used"), Some(1));
    }
    assert_eq!(store.get(apart(2), b"left"), None);
    hand.pass(SECOND / 2, &store);
    assert_eq!(store.get(apart(1), b"used"), None, "the TTL has elapsed");
}

#[test]
fn jitter_spreads_what_was_stored_together_and_only_shortens() {
    let (hand, store) = store(|settings| {
        (settings.ttl, settings.jitter) = (Some(10 * SECOND), 0.5);
    });
    (0..1_000).for_each(|number| store.put(apart(number), b"k", ()));
    let held = || (0..1_000).filter(|&n| store.look(apart(n), b"k").is_some()).count();
    let first = held();
    hand.pass(5 * SECOND - SLACK, &store);
    assert_eq!(held(), first);
    hand.pass(SLACK + 5 * SECOND / 2, &store);
    let half = held();
    assert!((first / 3..first * 2 / 3).contains(&half), "{half} of {first} after three quarters");
    hand.pass(5 * SECOND / 2, &store);
    assert_eq!(held(), 0);
}

#[test]
fn an_entry_expires_though_nobody_keeps_house() {
    let (hand, store) = store(|_| {});
    store.put(apart(1), b"for ever", 1);
    hand.0.fetch_add(3_600_000_000_000, Relaxed);
    let meta = EntryMeta { ttl: Some(SECOND), ..EntryMeta::default() };
    store.write(store.begin_fill(), apart(2), b"k", 2, meta).unwrap();
    assert_eq!(store.get(apart(2), b"k"), Some(2));
    hand.0.fetch_add(SECOND.as_nanos() as u64, Relaxed);
    assert_eq!((store.get(apart(2), b"k"), store.get(apart(1), b"for ever")), (None, Some(1)));
}

#[test]
fn by_the_systems_clock_no_value_is_returned_after_its_time() {
    const TTL: Duration = Duration::from_millis(60);
    let store = super::store::<u32>(10);
    let meta = EntryMeta { ttl: Some(TTL), ..EntryMeta::default() };
    for round in 0..10 {
        store.write(store.begin_fill(), apart(1), b"k", round, meta).unwrap();
        let written = std::time::Instant::now();
        let mut reads = 0;
        loop {
            let asked = written.elapsed();
            if store.get(apart(1), b"k").is_none() {
                break;
            }
            assert!(asked < TTL, "returned {asked:?} after it was written");
            reads += 1;
        }
        assert!(reads > 0 || written.elapsed() > TTL / 2, "expired immediately");
    }
}

#[test]
fn a_value_older_than_its_bound_is_a_miss_unless_the_horizon_vouches_for_it() {
    let horizon = Arc::new(Horizon::unproven());
    let (hand, store) = store(|settings| {
        settings.max_staleness = Some((2_000_000_000, Arc::clone(&horizon)));
    });
    let begun = store.begin_fill();
    hand.pass(SECOND, &store); // the duration of the load counts towards the age
    assert!(store.store(begun, apart(1), b"k", 1));
    assert_eq!(store.get(apart(1), b"k"), Some(1));
    hand.pass(SECOND + SLACK, &store);
    assert_eq!(store.get(apart(1), b"k"), None);
    horizon.advance(hand.now());
    assert_eq!(store.get(apart(1), b"k"), Some(1));
    hand.pass(2 * SECOND + SLACK, &store);
    assert_eq!(store.get(apart(1), b"k"), None);
    let begun = store.begin_fill();
    hand.pass(SECOND, &store); // so does the duration of a write
    store.write(begun, apart(1), b"k", 2, EntryMeta::default()).unwrap();
    assert_eq!(store.get(apart(1), b"k"), Some(2));
    hand.pass(SECOND + SLACK, &store);
    assert_eq!(store.get(apart(1), b"k"), None);
}

#[test]
fn the_longest_time_to_live_there_is_does_no_harm() {
    let (hand, store) = store(|settings| settings.ttl = Some(Duration::MAX));
    store.put(apart(1), b"k", 1);
    hand.pass(1_000 * SECOND, &store);
    assert_eq!(store.get(apart(1), b"k"), Some(1));
}

#[test]
fn a_sweep_is_followed_by_a_rest_as_long_though_something_is_invalidated_all_the_time() {
    const CALL: Duration = Duration::from_millis(1);
    let (hand, store) = store(|settings| settings.capacity = 100_000);
    (0..100_000).for_each(|number| store.put(apart(number), b"k", ()));
    let (mut worked, mut rested) = (Duration::ZERO, Duration::ZERO);
    for tag in 0..60 {
        store.remove_tag(tag);
        hand.0.fetch_add(CALL.as_nanos() as u64, Relaxed);
        worked += CALL;
        let rest = store.housekeep();
        hand.0.fetch_add(rest.as_nanos() as u64, Relaxed);
        rested += rest;
    }
    assert!(rested * 4 > worked * 3, "swept for {worked:?}, paused for {rested:?}");
}

#[test]
fn a_sweep_passes_over_what_is_empty() {
    let (_hand, store) = store(|settings| settings.capacity = 1_000_000);
    store.put(apart(1), b"k", ());
    store.clear();
    let calls =
        1 + std::iter::repeat_with(|| store.housekeep()).take_while(Duration::is_zero).count();
    assert_eq!(store.len(), 0);
    assert!(calls < 10, "sweeping took {calls} calls of 1/64 of the table each");
}

#[test]
fn a_moment_has_come_though_the_coarse_clock_stands_still() {
    let (hand, source) = Hand::new();
    let (clock, start) = (Clock::new(source), hand.now().as_nanos());
    let moments = [1, 2, STANDSTILL_MAX, STANDSTILL_MAX + 1, 1_000].map(Tick);
    for passed in 0..=STANDSTILL_MAX {
        hand.0.store(start + Tick(passed).nanos(), Relaxed);
        for moment in moments {
            let now = clock.now_by(Some(7), moment);
            assert_eq!(now >= moment, passed >= moment.0, "{moment:?} after {passed} ticks");
        }
    }
}

/// Stores a value attached to `leases`. Returns `false` unless each has been active since `ticket`.
fn hang(store: &Store<u8>, number: u64, leases: &[&str], since: Ticket) -> bool {
    let tags: Option<Vec<u32>> =
        leases.iter().map(|name| store.lease_tag(name.as_bytes(), since)).collect();
    let Some(tags) = tags else { return false };
    let meta = EntryMeta { tags: &tags, ..EntryMeta::default() };
    store.fill(since, apart(number), b"k", 1, meta).is_ok()
}

#[test]
fn what_hangs_on_a_lease_stays_while_that_is_kept_alive_and_goes_though_nobody_keeps_house() {
    let (hand, store) = store(|_| {});
    assert_eq!(store.keep_lease(b"a", Some(9 * SECOND)), Ok(9 * SECOND));
    assert!(hang(&store, 1, &["a"], store.begin_fill()));
    for _ in 0..10 {
        hand.pass(6 * SECOND, &store);
        assert_eq!(store.keep_lease(b"a", None), Ok(9 * SECOND));
        assert_eq!(store.get(apart(1), b"k"), Some(1));
    }
    // One ninth of the lifetime is the margin for a slow clock.
    hand.0.fetch_add((8 * SECOND - SLACK).as_nanos() as u64, Relaxed);
    assert_eq!(store.get(apart(1), b"k"), Some(1));
    hand.0.fetch_add(SLACK.as_nanos() as u64, Relaxed);
    assert_eq!(store.get(apart(1), b"k"), None);
    assert_eq!(store.keep_lease(b"a", None), Err(LeaseRefused::Unknown));
    hand.pass(11 * SECOND, &store);
    assert_eq!((store.len(), store.stats().expired), (0, 1));
}

#[test]
fn what_went_with_its_lease_stays_dead_whoever_has_the_place_of_that() {
    let ends: [fn(&Hand, &Store<u8>); 2] = [
        |hand, _| _ = hand.0.fetch_add(SECOND.as_nanos() as u64, Relaxed),
        |_, store| store.end_lease(b"a"),
    ];
    for (end, next) in ends.into_iter().flat_map(|end| [(end, "a"), (end, "b")]) {
        let (hand, store) = store(|_| {});
        store.keep_lease(b"a", Some(SECOND)).unwrap();
        let early = store.begin_fill();
        assert!(hang(&store, 1, &["a"], store.begin_fill()));
        end(&hand, &store);
        assert_eq!(store.get(apart(1), b"k"), None);
        assert!(!hang(&store, 2, &["a"], store.begin_fill()));
        store.keep_lease(next.as_bytes(), Some(SECOND)).unwrap();
        assert_eq!(store.get(apart(1), b"k"), None, "granting {next} revived the entry");
        assert!(!hang(&store, 2, &[next], early), "the value was read before {next} was granted");
        assert!(hang(&store, 2, &[next], store.begin_fill()));
        assert_eq!(store.get(apart(2), b"k"), Some(1));
    }
}

#[test]
fn a_value_on_several_leases_goes_with_the_first_that_ends_and_never_outlives_its_own_time() {
    let (hand, store) = store(|settings| settings.ttl = Some(60 * SECOND));
    for (name, seconds) in [("a", 20), ("b", 10), ("c", 600)] {
        store.keep_lease(name.as_bytes(), Some(seconds * SECOND)).unwrap();
    }
    for (number, leases) in [(1, &["a", "b"][..]), (2, &["b", "a"]), (3, &["a"]), (4, &["c"])] {
        assert!(hang(&store, number, leases, store.begin_fill()));
    }
    let held = || [1, 2, 3, 4].map(|number| store.get(apart(number), b"k").is_some());
    assert_eq!(held(), [true; 4]);
    hand.pass(10 * SECOND, &store);
    assert_eq!(held(), [false, false, true, true]);
    store.end_lease(b"a");
    assert_eq!(held(), [false, false, false, true]);
    hand.pass(50 * SECOND, &store);
    assert_eq!(held(), [false; 4]);
}

#[test]
fn a_lease_too_many_is_refused_and_counted_until_others_are_over() {
    let (hand, store) = store::<u8>(|_| {});
    let keep = |number: usize, lifetime| store.keep_lease(&number.to_le_bytes(), Some(lifetime));
    assert!((0..LEASES_MAX).all(|number| keep(number, SECOND + SECOND / 2).is_ok()));
    assert_eq!(keep(LEASES_MAX, SECOND), Err(LeaseRefused::Full));
    assert!(keep(7, 60 * SECOND).is_ok(), "an active lease can still be renewed");
    assert_eq!(store.stats().leases_refused, 1);
    hand.pass(2 * SECOND, &store);
    assert!((LEASES_MAX..2 * LEASES_MAX - 1).all(|number| keep(number, SECOND).is_ok()));
    assert_eq!(keep(0, SECOND), Err(LeaseRefused::Full));
    store.end_lease(&7_usize.to_le_bytes());
    assert!(keep(0, SECOND).is_ok());
}

#[test]
fn what_went_with_its_lease_is_not_shown_as_stale_either() {
    let (hand, store) = store(|settings| settings.keeps_stale = true);
    let shown = |number| store.with_stale(apart(number), b"k", |_, stale| stale);
    for lease in ["a", "b"] {
        store.keep_lease(lease.as_bytes(), Some(10 * SECOND)).unwrap();
    }
    assert!(hang(&store, 1, &["a"], store.begin_fill()));
    assert!(hang(&store, 2, &["b"], store.begin_fill()));
    store.soften(&[apart(1).0, apart(2).0]);
    assert_eq!((shown(1), shown(2)), (Some(true), Some(true)));
    store.end_lease(b"a");
    assert_eq!((shown(1), shown(2)), (None, Some(true)));
    hand.pass(10 * SECOND, &store);
    assert_eq!(shown(2), None);
}
