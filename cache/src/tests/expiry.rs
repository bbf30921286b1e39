//! Tests of expiry, bounded staleness and leases, mostly with a manual clock.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{StoreExt, hash_of};
use crate::clock::{COARSE_STALL_MAX, Clock, Tick};
use crate::{
    BootTime, EntryMeta, Horizon, LEASES_MAX, LeaseRefused, NotStored, Settings, Store, Ticket,
    TimeSource,
};

/// Tolerance for the granularity of expiry, summed over its steps and periods.
const SLACK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

pub(super) struct ManualClock(Arc<AtomicU64>);

impl ManualClock {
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
    pub(super) fn advance<V: Send + Sync + 'static>(&self, duration: Duration, store: &Store<V>) {
        let end = self.0.load(Relaxed) + duration.as_nanos() as u64;
        while self.0.load(Relaxed) < end {
            let delay = store.housekeep().as_nanos() as u64;
            self.0.store((self.0.load(Relaxed) + delay).min(end), Relaxed);
        }
        while store.housekeep().is_zero() {}
    }
}

pub(super) fn store<V: Send + Sync + 'static>(
    configure: impl FnOnce(&mut Settings<V>),
) -> (ManualClock, Store<V>) {
    let (time, source) = ManualClock::new();
    let mut settings = Settings::new(source);
    settings.capacity = 1_000;
    configure(&mut settings);
    (time, Store::new(settings).unwrap())
}

#[test]
fn entry_is_returned_until_its_ttl_elapses() {
    let (time, store) = store(|settings| settings.ttl = Some(10 * SECOND));
    store.put(hash_of(1), b"k", 1);
    let meta = EntryMeta { ttl: Some(3 * SECOND), ..EntryMeta::default() };
    store.write(store.begin_fill(), hash_of(2), b"k", 2, meta).unwrap();
    time.advance(3 * SECOND - SLACK, &store);
    assert_eq!(store.get(hash_of(2), b"k"), Some(2));
    time.advance(SLACK, &store);
    assert_eq!((store.get(hash_of(2), b"k"), store.get(hash_of(1), b"k")), (None, Some(1)));
    time.advance(7 * SECOND, &store);
    assert_eq!(store.get(hash_of(1), b"k"), None);
}

#[test]
fn expired_entries_are_removed_within_two_sweeps() {
    let (time, store) = store(|settings| settings.ttl = Some(SECOND));
    let value = Arc::new(());
    (0..500).for_each(|number| store.put(hash_of(number), b"k", Arc::clone(&value)));
    time.advance(SECOND, &store);
    assert!(store.get(hash_of(1), b"k").is_none() && !store.is_empty());
    time.advance(11 * SECOND, &store);
    assert_eq!((store.len(), store.stats().expired), (0, 500));
    // Other tests in the process may briefly delay the collector.
    while Arc::strong_count(&value) > 1 {
        store.free();
    }
    store.check_invariants();
}

#[test]
fn restore_attempt_does_not_reset_time_to_idle() {
    let (time, store) = store(|settings| settings.idle = Some(2 * SECOND));
    store.put(hash_of(1), b"k", 1);
    time.advance(SECOND, &store);
    let restored = store.restore(hash_of(1), b"k", 2, EntryMeta::default());
    assert!(matches!(restored, Err(NotStored::Overtaken)), "{restored:?}");
    time.advance(SECOND + SLACK, &store);
    assert_eq!(store.get(hash_of(1), b"k"), None);
}

#[test]
fn hits_reset_time_to_idle_up_to_the_ttl() {
    let (time, store) = store(|settings| {
        (settings.ttl, settings.idle) = (Some(20 * SECOND), Some(2 * SECOND));
    });
    store.put(hash_of(1), b"used", 1);
    store.put(hash_of(2), b"left", 2);
    for _ in 0..13 {
        time.advance(3 * SECOND / 2, &store);
        assert_eq!(store.get(hash_of(1), b"used"), Some(1));
    }
    assert_eq!(store.get(hash_of(2), b"left"), None);
    time.advance(SECOND / 2, &store);
    assert_eq!(store.get(hash_of(1), b"used"), None, "the TTL has elapsed");
}

#[test]
fn jitter_spreads_expiry_and_only_shortens_the_ttl() {
    let (time, store) = store(|settings| {
        (settings.ttl, settings.jitter) = (Some(10 * SECOND), 0.5);
    });
    (0..1_000).for_each(|number| store.put(hash_of(number), b"k", ()));
    let cached = || (0..1_000).filter(|&n| store.peek_cloned(hash_of(n), b"k").is_some()).count();
    let first = cached();
    time.advance(5 * SECOND - SLACK, &store);
    assert_eq!(cached(), first);
    time.advance(SLACK + 5 * SECOND / 2, &store);
    let half = cached();
    assert!((first / 3..first * 2 / 3).contains(&half), "{half} of {first} after three quarters");
    time.advance(5 * SECOND / 2, &store);
    assert_eq!(cached(), 0);
}

#[test]
fn entry_expires_without_housekeeping() {
    let (time, store) = store(|_| {});
    store.put(hash_of(1), b"for ever", 1);
    time.0.fetch_add(3_600_000_000_000, Relaxed);
    let meta = EntryMeta { ttl: Some(SECOND), ..EntryMeta::default() };
    store.write(store.begin_fill(), hash_of(2), b"k", 2, meta).unwrap();
    assert_eq!(store.get(hash_of(2), b"k"), Some(2));
    time.0.fetch_add(SECOND.as_nanos() as u64, Relaxed);
    assert_eq!((store.get(hash_of(2), b"k"), store.get(hash_of(1), b"for ever")), (None, Some(1)));
}

#[test]
fn system_clock_never_serves_an_expired_entry() {
    const TTL: Duration = Duration::from_millis(60);
    let store = super::store::<u32>(10);
    let meta = EntryMeta { ttl: Some(TTL), ..EntryMeta::default() };
    for round in 0..10 {
        store.write(store.begin_fill(), hash_of(1), b"k", round, meta).unwrap();
        let written = std::time::Instant::now();
        let mut reads = 0;
        loop {
            let elapsed = written.elapsed();
            if store.get(hash_of(1), b"k").is_none() {
                break;
            }
            assert!(elapsed < TTL, "returned {elapsed:?} after it was written");
            reads += 1;
        }
        assert!(reads > 0 || written.elapsed() > TTL / 2, "expired immediately");
    }
}

#[test]
fn entry_older_than_the_staleness_bound_needs_a_recent_horizon() {
    let horizon = Arc::new(Horizon::unproven());
    let (time, store) = store(|settings| {
        settings.max_staleness = Some((2_000_000_000, Arc::clone(&horizon)));
    });
    let ticket = store.begin_fill();
    time.advance(SECOND, &store); // the duration of the load counts towards the age
    assert!(store.try_fill(ticket, hash_of(1), b"k", 1));
    assert_eq!(store.get(hash_of(1), b"k"), Some(1));
    time.advance(SECOND + SLACK, &store);
    assert_eq!(store.get(hash_of(1), b"k"), None);
    horizon.advance(time.now());
    assert_eq!(store.get(hash_of(1), b"k"), Some(1));
    time.advance(2 * SECOND + SLACK, &store);
    assert_eq!(store.get(hash_of(1), b"k"), None);
    let ticket = store.begin_fill();
    time.advance(SECOND, &store); // so does the duration of a write
    store.write(ticket, hash_of(1), b"k", 2, EntryMeta::default()).unwrap();
    assert_eq!(store.get(hash_of(1), b"k"), Some(2));
    time.advance(SECOND + SLACK, &store);
    assert_eq!(store.get(hash_of(1), b"k"), None);
}

#[test]
fn maximum_ttl_does_not_overflow() {
    let (time, store) = store(|settings| settings.ttl = Some(Duration::MAX));
    store.put(hash_of(1), b"k", 1);
    time.advance(1_000 * SECOND, &store);
    assert_eq!(store.get(hash_of(1), b"k"), Some(1));
}

#[test]
fn sweeps_pause_as_long_as_they_run_under_continuous_invalidation() {
    const CALL: Duration = Duration::from_millis(1);
    let (time, store) = store(|settings| settings.capacity = 100_000);
    (0..100_000).for_each(|number| store.put(hash_of(number), b"k", ()));
    let (mut worked, mut paused) = (Duration::ZERO, Duration::ZERO);
    for tag in 0..60 {
        store.remove_tag(tag);
        time.0.fetch_add(CALL.as_nanos() as u64, Relaxed);
        worked += CALL;
        let delay = store.housekeep();
        time.0.fetch_add(delay.as_nanos() as u64, Relaxed);
        paused += delay;
    }
    assert!(paused * 4 > worked * 3, "swept for {worked:?}, paused for {paused:?}");
}

/// Runs housekeeping for `duration`. Returns the number of calls that had to be continued at once,
/// each of which has swept about 14,000 entries.
fn busy_calls(time: &ManualClock, store: &Store<()>, duration: Duration) -> usize {
    let (end, mut busy) = (time.0.load(Relaxed) + duration.as_nanos() as u64, 0);
    while time.0.load(Relaxed) < end {
        let delay = store.housekeep();
        busy += usize::from(delay.is_zero());
        time.0.fetch_add(delay.as_nanos() as u64, Relaxed);
    }
    busy
}

#[test]
fn sweep_visits_only_the_entries_that_are_due() {
    let (time, store) = store(|settings| {
        (settings.capacity, settings.ttl) = (100_000, Some(3_600 * SECOND));
    });
    (0..80_000).for_each(|number| store.put(hash_of(number), b"k", ()));
    let kept = store.len();
    let soon = EntryMeta { ttl: Some(20 * SECOND), ..EntryMeta::default() };
    for number in 80_000..80_050 {
        store.write(store.begin_fill(), hash_of(number), b"k", (), soon).unwrap();
    }
    assert_eq!(busy_calls(&time, &store, 27 * SECOND), 0);
    assert_eq!(store.len(), kept, "short-lived entries are removed within one interval");
    assert_eq!(busy_calls(&time, &store, 3_570 * SECOND), 0);
    assert!(busy_calls(&time, &store, 10 * SECOND) > 0 && store.is_empty());
}

#[test]
fn sweep_leaves_stale_values_alone_until_they_expire() {
    let (time, store) = store(|settings| {
        (settings.capacity, settings.ttl) = (100_000, Some(100 * SECOND));
        settings.keeps_stale = true;
    });
    (0..80_000).for_each(|number| store.put(hash_of(number), b"k", ()));
    store.soften_all();
    assert!(busy_calls(&time, &store, SECOND) > 0);
    assert_eq!((busy_calls(&time, &store, 90 * SECOND), store.is_empty()), (0, false));
    time.advance(16 * SECOND, &store);
    assert!(store.is_empty());
}

#[test]
fn sweep_follows_an_expiry_that_hits_have_extended() {
    let (time, store) = store(|settings| settings.idle = Some(8 * SECOND));
    store.put(hash_of(1), b"k", ());
    for _ in 0..5 {
        time.advance(7 * SECOND, &store);
        assert_eq!(store.get(hash_of(1), b"k"), Some(()));
    }
    time.advance(15 * SECOND, &store);
    assert!(store.is_empty());
}

#[test]
fn sweep_removes_the_entries_of_an_ended_lease() {
    let (time, store) = store(|_| {});
    store.keep_lease(b"session", Some(3_600 * SECOND)).unwrap();
    let ticket = store.begin_fill();
    let tags = [store.lease_tag(b"session", ticket).unwrap()];
    let meta = EntryMeta { tags: &tags, ..EntryMeta::default() };
    store.fill(ticket, hash_of(1), b"k", (), meta).unwrap();
    time.advance(20 * SECOND, &store);
    assert_eq!(store.len(), 1);
    store.end_leases();
    time.advance(7 * SECOND, &store);
    assert!(store.is_empty());
}

#[test]
fn sweep_skips_empty_shards() {
    let (_time, store) = store(|settings| settings.capacity = 1_000_000);
    store.put(hash_of(1), b"k", ());
    store.clear();
    let calls =
        1 + std::iter::repeat_with(|| store.housekeep()).take_while(Duration::is_zero).count();
    assert_eq!(store.len(), 0);
    assert!(calls < 10, "sweeping took {calls} calls of 1/64 of the table each");
}

#[test]
fn deadline_is_detected_while_the_coarse_clock_stalls() {
    let (time, source) = ManualClock::new();
    let (clock, start) = (Clock::new(source), time.now().as_nanos());
    let deadlines = [1, 2, COARSE_STALL_MAX, COARSE_STALL_MAX + 1, 1_000].map(Tick);
    for elapsed in 0..=COARSE_STALL_MAX {
        time.0.store(start + Tick(elapsed).nanos(), Relaxed);
        for deadline in deadlines {
            let now = clock.now_with_coarse(Some(7), deadline);
            assert_eq!(
                now >= deadline,
                elapsed >= deadline.0,
                "{deadline:?} after {elapsed} ticks"
            );
        }
    }
}

/// Stores a value attached to `leases`. Returns `false` unless each has been active since `ticket`.
fn fill_leased(store: &Store<u8>, number: u64, leases: &[&str], ticket: Ticket) -> bool {
    let tags: Option<Vec<u32>> =
        leases.iter().map(|name| store.lease_tag(name.as_bytes(), ticket)).collect();
    let Some(tags) = tags else { return false };
    let meta = EntryMeta { tags: &tags, ..EntryMeta::default() };
    store.fill(ticket, hash_of(number), b"k", 1, meta).is_ok()
}

#[test]
fn leased_entry_lives_while_renewed_and_expires_without_housekeeping() {
    let (time, store) = store(|_| {});
    assert_eq!(store.keep_lease(b"a", Some(9 * SECOND)), Ok(9 * SECOND));
    assert!(fill_leased(&store, 1, &["a"], store.begin_fill()));
    for _ in 0..10 {
        time.advance(6 * SECOND, &store);
        assert_eq!(store.keep_lease(b"a", None), Ok(9 * SECOND));
        assert_eq!(store.get(hash_of(1), b"k"), Some(1));
    }
    // One ninth of the lifetime is the margin for a slow clock.
    time.0.fetch_add((8 * SECOND - SLACK).as_nanos() as u64, Relaxed);
    assert_eq!(store.get(hash_of(1), b"k"), Some(1));
    time.0.fetch_add(SLACK.as_nanos() as u64, Relaxed);
    assert_eq!(store.get(hash_of(1), b"k"), None);
    assert_eq!(store.keep_lease(b"a", None), Err(LeaseRefused::Unknown));
    time.advance(11 * SECOND, &store);
    assert_eq!((store.len(), store.stats().expired), (0, 1));
}

#[test]
fn entry_of_an_ended_lease_stays_dead_when_the_slot_is_reused() {
    let endings: [fn(&ManualClock, &Store<u8>); 2] = [
        |time, _| _ = time.0.fetch_add(SECOND.as_nanos() as u64, Relaxed),
        |_, store| store.end_lease(b"a"),
    ];
    for (end, next) in endings.into_iter().flat_map(|end| [(end, "a"), (end, "b")]) {
        let (time, store) = store(|_| {});
        store.keep_lease(b"a", Some(SECOND)).unwrap();
        let early = store.begin_fill();
        assert!(fill_leased(&store, 1, &["a"], store.begin_fill()));
        end(&time, &store);
        assert_eq!(store.get(hash_of(1), b"k"), None);
        assert!(!fill_leased(&store, 2, &["a"], store.begin_fill()));
        store.keep_lease(next.as_bytes(), Some(SECOND)).unwrap();
        assert_eq!(store.get(hash_of(1), b"k"), None, "granting {next} revived the entry");
        assert!(
            !fill_leased(&store, 2, &[next], early),
            "the value was read before {next} was granted"
        );
        assert!(fill_leased(&store, 2, &[next], store.begin_fill()));
        assert_eq!(store.get(hash_of(2), b"k"), Some(1));
    }
}

#[test]
fn entry_ends_with_its_first_lease_or_its_own_ttl() {
    let (time, store) = store(|settings| settings.ttl = Some(60 * SECOND));
    for (name, seconds) in [("a", 20), ("b", 10), ("c", 600)] {
        store.keep_lease(name.as_bytes(), Some(seconds * SECOND)).unwrap();
    }
    for (number, leases) in [(1, &["a", "b"][..]), (2, &["b", "a"]), (3, &["a"]), (4, &["c"])] {
        assert!(fill_leased(&store, number, leases, store.begin_fill()));
    }
    let cached = || [1, 2, 3, 4].map(|number| store.get(hash_of(number), b"k").is_some());
    assert_eq!(cached(), [true; 4]);
    time.advance(10 * SECOND, &store);
    assert_eq!(cached(), [false, false, true, true]);
    store.end_lease(b"a");
    assert_eq!(cached(), [false, false, false, true]);
    time.advance(50 * SECOND, &store);
    assert_eq!(cached(), [false; 4]);
}

#[test]
fn lease_beyond_the_limit_is_rejected_until_others_end() {
    let (time, store) = store::<u8>(|_| {});
    let keep = |number: usize, lifetime| store.keep_lease(&number.to_le_bytes(), Some(lifetime));
    assert!((0..LEASES_MAX).all(|number| keep(number, SECOND + SECOND / 2).is_ok()));
    assert_eq!(keep(LEASES_MAX, SECOND), Err(LeaseRefused::Full));
    assert!(keep(7, 60 * SECOND).is_ok(), "an active lease can still be renewed");
    assert_eq!(store.stats().leases_refused, 1);
    time.advance(2 * SECOND, &store);
    assert!((LEASES_MAX..2 * LEASES_MAX - 1).all(|number| keep(number, SECOND).is_ok()));
    assert_eq!(keep(0, SECOND), Err(LeaseRefused::Full));
    store.end_lease(&7_usize.to_le_bytes());
    assert!(keep(0, SECOND).is_ok());
}

#[test]
fn entry_of_an_ended_lease_is_not_served_as_stale() {
    let (time, store) = store(|settings| settings.keeps_stale = true);
    let get_stale = |number| store.with_stale(hash_of(number), b"k", |_, stale| stale);
    for lease in ["a", "b"] {
        store.keep_lease(lease.as_bytes(), Some(10 * SECOND)).unwrap();
    }
    assert!(fill_leased(&store, 1, &["a"], store.begin_fill()));
    assert!(fill_leased(&store, 2, &["b"], store.begin_fill()));
    store.soften(&[hash_of(1).0, hash_of(2).0]);
    assert_eq!((get_stale(1), get_stale(2)), (Some(true), Some(true)));
    store.end_lease(b"a");
    assert_eq!((get_stale(1), get_stale(2)), (None, Some(true)));
    time.advance(10 * SECOND, &store);
    assert_eq!(get_stale(2), None);
}
