//! Tests of values pushed by other peers.

use std::time::Duration;

use super::expiry;
use super::{StoreExt, hash_of};
use crate::{EntryMeta, Settings, Store};

/// A source version, and a marker that distinguishes values.
type Value = (u64, char);

fn versioned(configure: impl FnOnce(&mut Settings<Value>)) -> (expiry::ManualClock, Store<Value>) {
    expiry::store(|settings| {
        settings.version_of = Some(|value: &Value| value.0);
        configure(settings);
    })
}

#[test]
fn push_replaces_only_an_older_value() {
    let (_, store) = versioned(|_| {});
    let (hash, key) = (hash_of(1), b"k");
    let push = |value: Value| {
        let replacement = store.outdate(hash, key, value.0);
        replacement.map(|replacement| store.push(replacement, hash, key, value).is_ok())
    };
    assert_eq!((push((1, 'a')), store.get(hash, key)), (None, None), "an absent key is not stored");
    store.put(hash, key, (2, 'a'));
    assert_eq!((push((3, 'b')), store.get(hash, key)), (Some(true), Some((3, 'b'))));
    assert_eq!(
        (push((2, 'c')), store.get(hash, key)),
        (None, Some((3, 'b'))),
        "a late push is ignored"
    );
    assert_eq!(
        (push((3, 'c')), store.get(hash, key)),
        (None, None),
        "equal versions cannot be ordered, so the key is removed"
    );
    store.remove(hash);
    assert_eq!(
        (push((4, 'd')), store.get(hash, key)),
        (None, None),
        "the key may have been deleted"
    );
    let stats = store.stats();
    assert_eq!((stats.pushed, stats.replaced), (5, 1));
    store.check_invariants();
}

#[test]
fn change_between_outdate_and_push_takes_precedence() {
    let (_, store) = versioned(|_| {});
    let (hash, key) = (hash_of(1), b"key");
    let push_after = |between: &dyn Fn()| {
        store.put(hash, key, (1, 'a'));
        let load = store.begin_fill();
        let replacement = store.outdate(hash, key, 2).expect("cached value is older");
        assert_eq!(store.get(hash, key), None, "the old value must be removed");
        assert!(
            !store.try_fill(load, hash, key, (1, 'a')),
            "an earlier load may have read the old value"
        );
        between();
        let _ = store.push(replacement, hash, key, (2, 'b'));
        let found = store.get(hash, key);
        store.remove(hash);
        found
    };
    assert_eq!(push_after(&|| {}), Some((2, 'b')));
    assert_eq!(push_after(&|| store.remove(hash)), None);
    assert_eq!(push_after(&|| store.remove_prefix(b"ke")), None);
    assert_eq!(push_after(&|| store.clear()), None);
    let loads = || assert!(store.try_fill(store.begin_fill(), hash, key, (3, 'c')));
    assert_eq!(push_after(&loads), Some((3, 'c')));
    // The prefix is invalidated after the pushed value was written, but before the push arrives.
    store.put(hash, key, (1, 'a'));
    store.remove_prefix(b"ke");
    assert!(store.outdate(hash, key, 2).is_none());
}

#[test]
fn tagged_value_is_not_replaced() {
    let (_, store) = versioned(|_| {});
    let meta = EntryMeta { tags: &[7], ..EntryMeta::default() };
    store.write(store.begin_fill(), hash_of(1), b"k", (1, 'a'), meta).unwrap();
    assert!(store.outdate(hash_of(1), b"k", 2).is_none());
    assert_eq!(store.get(hash_of(1), b"k"), None);
}

#[test]
fn pushed_value_inherits_the_replaced_expiry() {
    const SECOND: Duration = Duration::from_secs(1);
    let (time, store) = versioned(|settings| settings.ttl = Some(10 * SECOND));
    let (hash, key) = (hash_of(1), b"k");
    store.put(hash, key, (1, 'a'));
    time.advance(8 * SECOND, &store);
    let replacement = store.outdate(hash, key, 2).unwrap();
    store.push(replacement, hash, key, (2, 'b')).unwrap();
    assert_eq!(store.get(hash, key), Some((2, 'b')));
    time.advance(2 * SECOND, &store);
    assert_eq!(store.get(hash, key), None);
}
