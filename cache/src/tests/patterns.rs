//! Tests of pattern matching and invalidation by pattern.

use proptest::prelude::*;

use super::*;
use crate::{InvalidPattern, Pattern};

/// Reference implementation of glob matching, which takes exponential time.
fn matches(pattern: &[u8], key: &[u8]) -> bool {
    match pattern {
        [] => key.is_empty(),
        [b'*', rest @ ..] => (0..=key.len()).any(|taken| matches(rest, &key[taken..])),
        [b'?', rest @ ..] => !key.is_empty() && matches(rest, &key[1..]),
        [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
            key.first() == Some(byte) && matches(rest, &key[1..])
        }
    }
}

proptest! {
    #[test]
    fn a_pattern_matches_what_its_definition_says(
        pattern in "a[ab*?]{0,8}(\\\\[*?a])?[ab*?]{0,3}",
        key in "a[ab*?]{0,12}",
    ) {
        let found = Pattern::new(pattern.as_bytes()).unwrap().matches(key.as_bytes());
        prop_assert_eq!(found, matches(pattern.as_bytes(), key.as_bytes()));
    }
}

#[test]
fn a_pattern_that_takes_too_long_counts_as_a_match() {
    let pattern = Pattern::new(&[&b"k*"[..], &[b'a'; 200], b"b"].concat()).unwrap();
    let key = |len| [&b"k"[..], &vec![b'a'; len]].concat();
    assert!(pattern.matches(&key(60_000)), "reaching the limit must count as a match");
    assert!(!pattern.matches(&key(10)));
}

#[test]
fn what_is_no_pattern_says_why() {
    for (text, why) in [
        (&b""[..], InvalidPattern::NoPrefix),
        (b"*", InvalidPattern::NoPrefix),
        (b"?a", InvalidPattern::NoPrefix),
        (b"a\\", InvalidPattern::Escape),
        (&[b'a'; 257], InvalidPattern::TooLong { len: 257, max: 256 }),
    ] {
        assert_eq!(Pattern::new(text).map(|_| ()), Err(why));
    }
    assert!(Pattern::new(b"\\*").unwrap().matches(b"*"));
}

#[test]
fn an_invalidation_by_pattern_takes_what_it_matches_however_many_there_are() {
    let store = store::<u64>(10_000);
    let keys = |number| [format!("order/{number}/total"), format!("order/{number}/items")];
    let fill = |number: u64| {
        for (at, key) in (0..).zip(keys(number)) {
            store.put(apart(2 * number + at), key.as_bytes(), number);
        }
    };
    let held = |number: u64| {
        let mut at = 0..;
        keys(number)
            .map(|key| store.look(apart(2 * number + at.next().unwrap()), key.as_bytes()).is_some())
    };
    (0..1_000).for_each(fill);
    let begun = store.begin_fill();
    for number in 0..50 {
        let pattern = format!("order/{number}/t*");
        store.remove_pattern(&Pattern::new(pattern.as_bytes()).unwrap());
    }
    assert!((0..50).all(|number| held(number) == [false, true]));
    assert!((50..1_000).all(|number| held(number) == [true, true]));
    assert!(
        !store.store(begun, apart(0), b"order/1/total", 1),
        "a load older than the pattern must be rejected"
    );
    assert!(store.store(begun, apart(1), b"order/1/other", 1));
    assert_eq!(store.stats().patterns_widened, 0);
    // Patterns beyond the limit are widened to their prefixes and counted. Other keys survive.
    for number in 50..500 {
        let pattern = format!("order/{number}/t*");
        store.remove_pattern(&Pattern::new(pattern.as_bytes()).unwrap());
    }
    assert!((50..500).all(|number| !held(number)[0]));
    assert_eq!(store.stats().patterns_widened, 450 - (64 - 50));
    assert!((500..1_000).all(|number| held(number) == [true, true]));
    while store.housekeep().is_zero() {}
    fill(1);
    assert_eq!(held(1), [true, true], "entries stored afterwards must be found");
    store.check_invariants();
}
