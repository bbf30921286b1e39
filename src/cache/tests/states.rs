//! Tests of coherence states and their allowed transitions.

use futures_util::FutureExt as _;
use proptest::prelude::*;
use tokio::sync::oneshot;

use super::*;
use CoherenceState::{Degraded, Exclusive, Invalid, Pending, Shared, Syncing};

/// Returns the state of `key` after each event: `f` fills, `i` invalidates, `s` invalidates softly,
/// `l` starts a load, `e` completes the oldest load, and `x` fails it.
fn states(key: &'static str, events: &str) -> Vec<CoherenceState> {
    let builder = Fixture::standalone().builder::<u8>("users").stale_while_revalidate(true);
    let cache = builder.policy("own", Policy::new().local()).build().unwrap();
    let mut loads = Vec::new();
    let after = |event| {
        match event {
            'f' => drop(cache.reserve(key).fill(1)),
            'i' => cache.invalidate(key).try_now().unwrap(),
            's' => cache.invalidate(key).soft().try_now().unwrap(),
            'l' => {
                let (source, value) = oneshot::channel();
                let mut load = Box::pin(cache.get_or_load(key, || value));
                if (&mut load).now_or_never().is_none() {
                    loads.push((source, load));
                }
            }
            _ if loads.is_empty() => {}
            _ => {
                let (source, load) = loads.remove(0);
                (event == 'e').then(move || source.send(2));
                load.now_or_never();
            }
        }
        let state = cache.state(key);
        assert_eq!(state.can_read(), cache.get(key).is_some());
        assert_eq!(state.is_shared(), state.can_read() && key != "own");
        assert_eq!(state.is_exclusive(), state.can_read() && key == "own");
        state
    };
    events.chars().map(after).collect()
}

#[test]
fn key_passes_through_every_state() {
    assert_eq!(states("ann", "leslxi"), [Pending, Shared, Degraded, Syncing, Degraded, Invalid]);
    assert_eq!(states("own", "fi"), [Exclusive, Invalid]);
}

#[test]
fn state_predicates_match_the_documented_table() {
    let states_where = |predicate: fn(CoherenceState) -> bool| {
        let all = [Invalid, Pending, Shared, Exclusive, Degraded, Syncing];
        Vec::from_iter(all.into_iter().filter(|state| predicate(*state)))
    };
    assert_eq!(states_where(CoherenceState::can_read), [Shared, Exclusive]);
    assert_eq!(states_where(CoherenceState::is_shared), [Shared]);
    assert_eq!(states_where(CoherenceState::is_exclusive), [Exclusive]);
    assert_eq!(states_where(CoherenceState::is_stale), [Degraded, Syncing]);
    assert_eq!(states_where(CoherenceState::awaits_load), [Pending, Syncing]);
}

#[test]
fn state_query_does_not_affect_hit_rate() {
    let cache = Fixture::standalone().cache::<u8>("users");
    assert!(cache.reserve("ann").fill(1));
    for key in ["ann", "ann", "ann", "bob"] {
        let _ = (cache.get(key), cache.state("cat"));
    }
    assert_eq!(cache.stats().hit_rate().to_string(), "0.75");
}

proptest! {
    #[test]
    fn all_transitions_are_allowed_by_may_become(is_own: bool, events in "i[fislex]{0,40}") {
        for pair in states(if is_own { "own" } else { "ann" }, &events).windows(2) {
            prop_assert!(pair[0].may_become(pair[1]), "{pair:?}");
        }
    }
}
