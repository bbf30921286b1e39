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
    fn pattern_agrees_with_the_reference_implementation(
        pattern in "a[ab*?]{0,8}(\\\\[*?a])?[ab*?]{0,3}",
        key in "a[ab*?]{0,12}",
    ) {
        let found = Pattern::new(pattern.as_bytes()).unwrap().matches(key.as_bytes());
        prop_assert_eq!(found, matches(pattern.as_bytes(), key.as_bytes()));
    }
}

#[test]
fn pattern_matches_when_the_backtracking_limit_is_reached() {
    let pattern = Pattern::new(&[&b"k*"[..], &[b'a'; 200], b"b"].concat()).unwrap();
    let key = |len| [&b"k"[..], &vec![b'a'; len]].concat();
    assert!(pattern.matches(&key(60_000)), "reaching the limit must count as a match");
    assert!(!pattern.matches(&key(10)));
}

#[test]
fn invalid_patterns_report_the_reason() {
    for (text, expected) in [
        (&b""[..], InvalidPattern::NoPrefix),
        (b"*", InvalidPattern::NoPrefix),
        (b"?a", InvalidPattern::NoPrefix),
        (b"a\\", InvalidPattern::Escape),
        (&[b'a'; 257], InvalidPattern::TooLong { len: 257, max: 256 }),
    ] {
        assert_eq!(Pattern::new(text).map(|_| ()), Err(expected));
    }
    assert!(Pattern::new(b"\\*").unwrap().matches(b"*"));
}

#[test]
fn pattern_invalidation_removes_matches_and_widens_beyond_the_limit() {
    let store = store::<u64>(10_000);
    let keys = |number| [format!("order/{number}/total"), format!("order/{number}/items")];
    let fill = |number: u64| {
        for (offset, key) in (0..).zip(keys(number)) {
            store.put(hash_of(2 * number + offset), key.as_bytes(), number);
        }
    };
    let cached = |number: u64| {
        let mut offset = 0..;
        keys(number).map(|key| {
            store
                .peek_cloned(hash_of(2 * number + offset.next().unwrap()), key.as_bytes())
                .is_some()
        })
    };
    (0..1_000).for_each(fill);
    let ticket = store.begin_fill();
    for number in 0..50 {
        let pattern = format!("order/{number}/t*");
        store.remove_pattern(&Pattern::new(pattern.as_bytes()).unwrap());
    }
    assert!((0..50).all(|number| cached(number) == [false, true]));
    assert!((50..1_000).all(|number| cached(number) == [true, true]));
    assert!(
        !store.try_fill(ticket, hash_of(0), b"order/1/total", 1),
        "a load older than the pattern must be rejected"
    );
    assert!(store.try_fill(ticket, hash_of(1), b"order/1/other", 1));
    assert_eq!(store.stats().patterns_widened, 0);
    // Patterns beyond the limit are widened to their prefixes and counted. Other keys survive.
    for number in 50..500 {
        let pattern = format!("order/{number}/t*");
        store.remove_pattern(&Pattern::new(pattern.as_bytes()).unwrap());
    }
    assert!((50..500).all(|number| !cached(number)[0]));
    assert_eq!(store.stats().patterns_widened, 450 - (64 - 50));
    assert!((500..1_000).all(|number| cached(number) == [true, true]));
    while store.housekeep().is_zero() {}
    fill(1);
    assert_eq!(cached(1), [true, true], "entries stored afterwards must be found");
    store.check_invariants();
}
