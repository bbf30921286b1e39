//! Conformance tests for [`Store`] implementations, including your own.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! use weft_store::{MemoryStore, suite};
//! let failures = suite::run(async |_case| MemoryStore::default()).await;
//! assert!(failures.is_empty(), "{failures:#?}");
//! # }
//! ```

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};

use crate::memory::MemoryStore;
use crate::store::{Change, Store, StoreError, Stored};

/// How long a case retries an operation or waits for a value to expire.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A failed test case.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The name of the case, which describes the expected behaviour.
    pub case: &'static str,
    /// The failure message.
    #[doc(alias = "message")]
    pub said: String,
}

/// Runs all test cases and returns the failures.
///
/// `new_store` receives the name of each case and must return an empty store for it. Requires a
/// tokio runtime with timers enabled.
pub async fn run<S: Store>(new_store: impl AsyncFn(&'static str) -> S) -> Vec<Failure> {
    let mut failures = Vec::new();
    for (case, check) in cases::<S>() {
        let store = Arc::new(new_store(case).await);
        if let Err(error) = tokio::spawn(check(store)).await {
            let message = match error.try_into_panic() {
                Ok(panic) => match panic.downcast::<String>() {
                    Ok(message) => *message,
                    Err(panic) => {
                        panic.downcast_ref::<&str>().copied().unwrap_or("a panic").to_owned()
                    }
                },
                Err(error) => error.to_string(),
            };
            failures.push(Failure { case, said: message });
        }
    }
    failures
}

/// Returns the number of test cases.
#[must_use]
pub fn count() -> usize {
    cases::<MemoryStore>().len()
}

type Check<S> = fn(Arc<S>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// Defines `cases`, which returns the name and test function of each case. The names are public,
/// through [`Failure::case`].
macro_rules! cases {
    ($($name:ident($store:ident) $body:block)+) => {
        fn cases<S: Store>() -> Vec<(&'static str, Check<S>)> {
            vec![$((stringify!($name), |$store| Box::pin(async move { $body }))),+]
        }
    };
}

fn value(bytes: impl AsRef<[u8]>) -> Stored {
    Stored { bytes: bytes.as_ref().to_vec(), codec: "raw".to_owned(), ttl: None }
}

fn put(key: impl AsRef<[u8]>, bytes: impl AsRef<[u8]>) -> Change {
    Change { key: key.as_ref().to_vec(), value: Some(value(bytes)) }
}

fn put_for(key: impl AsRef<[u8]>, bytes: impl AsRef<[u8]>, ms: u64) -> Change {
    let ttl = Some(Duration::from_millis(ms));
    Change { key: key.as_ref().to_vec(), value: Some(Stored { ttl, ..value(bytes) }) }
}

fn delete(key: impl AsRef<[u8]>) -> Change {
    Change { key: key.as_ref().to_vec(), value: None }
}

/// Returns `true` after a transient error before the timeout, and panics after any other error. A
/// store may abort one of two deadlocked transactions, so transient errors are expected.
fn is_busy(result: Result<(), StoreError>, start: Instant) -> bool {
    let is_busy = start.elapsed() < TIMEOUT && result.as_ref().is_err_and(StoreError::is_transient);
    if !is_busy {
        result.expect("store operation failed");
    }
    is_busy
}

async fn write<S: Store>(store: &S, changes: impl AsRef<[Change]>) {
    let start = Instant::now();
    while is_busy(store.write(changes.as_ref()).await, start) {
        sleep(Duration::from_millis(5)).await;
    }
}

async fn sweep<S: Store>(store: &S) {
    let start = Instant::now();
    while is_busy(store.sweep().await, start) {
        sleep(Duration::from_millis(5)).await;
    }
}

async fn row<S: Store>(store: &S, key: impl AsRef<[u8]>) -> Option<Stored> {
    let rows = store.get_many(&[key.as_ref()]).await.expect("get_many failed");
    assert_eq!(rows.len(), 1, "get_many must return one result per key");
    rows.into_iter().next().flatten()
}

async fn get<S: Store>(store: &S, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    row(store, key).await.map(|row| row.bytes)
}

async fn is_gone<S: Store>(store: &S, key: &str) {
    let start = Instant::now();
    while get(store, key).await.is_some() {
        assert!(start.elapsed() < TIMEOUT, "{key} did not expire");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Returns all keys that start with `prefix`, sorted, and the number of pages requested.
async fn scan<S: Store>(
    store: &S,
    prefix: impl AsRef<[u8]>,
    limit: usize,
) -> (Vec<Vec<u8>>, usize) {
    let (mut keys, mut from, mut pages) = (Vec::new(), None::<Vec<u8>>, 0);
    loop {
        let page = store.scan(prefix.as_ref(), from.as_deref(), limit).await;
        let page = page.expect("scan failed");
        keys.extend(page.entries.into_iter().map(|(key, _)| key));
        (from, pages) = (page.next, pages + 1);
        assert!(pages < 10_000, "the scan did not terminate");
        if from.is_none() {
            keys.sort_unstable();
            // A scan may return a key twice.
            keys.dedup();
            return (keys, pages);
        }
    }
}

fn numbered(count: usize) -> Vec<Change> {
    (0..count).map(|i| put(format!("key {i:04}"), format!("value {i}"))).collect()
}

cases! {
    a_key_that_was_never_written_has_nothing(store) {
        assert_eq!(row(&*store, "a").await, None);
    }
    what_is_written_is_read(store) {
        write(&*store, [put("a", "1")]).await;
        assert_eq!(row(&*store, "a").await, Some(value("1")));
    }
    answers_come_in_the_order_of_the_keys(store) {
        write(&*store, [put("a", "1"), put("b", "2"), put("c", "3")]).await;
        let rows = store.get_many(&[b"c", b"x", b"a", b"b"]).await.expect("get_many failed");
        assert_eq!(rows, [Some(value("3")), None, Some(value("1")), Some(value("2"))]);
    }
    a_key_that_is_asked_for_twice_is_answered_twice(store) {
        write(&*store, [put("a", "1")]).await;
        let rows = store.get_many(&[b"a", b"a"]).await.expect("get_many failed");
        assert_eq!(rows, [Some(value("1")), Some(value("1"))]);
    }
    no_keys_have_no_answers(store) {
        assert!(store.get_many(&[]).await.expect("get_many failed").is_empty());
    }
    a_thousand_keys_are_read_in_one_call(store) {
        let changes = numbered(1_000);
        write(&*store, &changes).await;
        let keys: Vec<&[u8]> = changes.iter().map(|change| &change.key[..]).collect();
        let rows = store.get_many(&keys).await.expect("get_many failed");
        let written: Vec<Option<Stored>> = changes.iter().map(|change| change.value.clone()).collect();
        assert!(rows == written);
    }
    an_empty_value_is_a_value(store) {
        write(&*store, [put("a", "")]).await;
        assert_eq!(get(&*store, "a").await, Some(Vec::new()));
    }
    values_are_any_bytes(store) {
        let bytes: Vec<u8> = (0..=u8::MAX).collect();
        write(&*store, [put("a", &bytes)]).await;
        assert_eq!(get(&*store, "a").await, Some(bytes));
    }
    a_value_has_a_million_bytes(store) {
        let bytes = vec![7; 1_000_000];
        write(&*store, [put("a", &bytes)]).await;
        assert!(get(&*store, "a").await == Some(bytes));
    }
    quotes_and_comments_are_only_text(store) {
        let text = "'; DROP TABLE x; -- \" \\ $1 ? {} %s \r\n";
        write(&*store, [put(text, text)]).await;
        assert_eq!(get(&*store, text).await.as_deref(), Some(text.as_bytes()));
    }
    a_value_keeps_the_name_of_its_codec(store) {
        let stored = Stored { codec: "user-2".to_owned(), ..value("1") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored.clone()) }]).await;
        assert_eq!(row(&*store, "a").await, Some(stored));
    }
    a_codec_has_a_name_of_32_bytes(store) {
        let stored = Stored { codec: "c".repeat(32), ..value("1") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored.clone()) }]).await;
        assert_eq!(row(&*store, "a").await, Some(stored));
    }
    a_codec_has_a_name_in_any_script(store) {
        let stored = Stored { codec: "größe-値".to_owned(), ..value("1") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored.clone()) }]).await;
        assert_eq!(row(&*store, "a").await, Some(stored));
    }
    another_codec_replaces_value_and_name(store) {
        write(&*store, [put("a", "1")]).await;
        let stored = Stored { codec: "json".to_owned(), ..value("2") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored.clone()) }]).await;
        assert_eq!(row(&*store, "a").await, Some(stored));
    }
    each_byte_is_a_key_of_its_own(store) {
        let changes: Vec<Change> = (0..=u8::MAX).map(|byte| put([byte], [byte, 1])).collect();
        write(&*store, &changes).await;
        for byte in 0..=u8::MAX {
            assert_eq!(get(&*store, [byte]).await, Some(vec![byte, 1]), "key {byte}");
        }
    }
    keys_are_no_text(store) {
        let keys: [&[u8]; 3] = [&[0xFF, 0xFE], &[0xC3], &[0xC3, 0x28]];
        write(&*store, keys.map(|key| put(key, key))).await;
        for key in keys {
            assert_eq!(get(&*store, key).await.as_deref(), Some(key));
        }
    }
    a_key_has_a_thousand_bytes(store) {
        let (one, other) = ([b"k".repeat(999), vec![1]].concat(), [b"k".repeat(999), vec![2]].concat());
        write(&*store, [put(&one, "1"), put(&other, "2")]).await;
        assert_eq!(get(&*store, one).await, Some(b"1".to_vec()));
        assert_eq!(get(&*store, other).await, Some(b"2".to_vec()));
    }
    capitals_make_another_key(store) {
        write(&*store, [put("Ann", "1"), put("ann", "2")]).await;
        assert_eq!(get(&*store, "Ann").await, Some(b"1".to_vec()));
    }
    an_accent_makes_another_key(store) {
        write(&*store, [put("resume", "1"), put("résumé", "2")]).await;
        assert_eq!(get(&*store, "resume").await, Some(b"1".to_vec()));
    }
    a_space_at_the_end_makes_another_key(store) {
        write(&*store, [put("a", "1"), put("a ", "2")]).await;
        assert_eq!(get(&*store, "a").await, Some(b"1".to_vec()));
    }
    a_zero_at_the_end_makes_another_key(store) {
        write(&*store, [put("a", "1"), put("a\0", "2")]).await;
        assert_eq!(get(&*store, "a").await, Some(b"1".to_vec()));
    }
    a_key_is_no_pattern(store) {
        write(&*store, [put("abc", "1")]).await;
        for key in ["a*", "a%", "a?c", "a_c", "[a]bc"] {
            assert_eq!(get(&*store, key).await, None, "{key}");
        }
    }
    the_last_write_stays(store) {
        for i in 0..20 {
            write(&*store, [put("a", format!("{i}"))]).await;
        }
        assert_eq!(get(&*store, "a").await, Some(b"19".to_vec()));
    }
    a_shorter_value_leaves_nothing_of_the_longer(store) {
        write(&*store, [put("a", "long and longer")]).await;
        write(&*store, [put("a", "short")]).await;
        assert_eq!(get(&*store, "a").await, Some(b"short".to_vec()));
    }
    what_is_deleted_is_gone(store) {
        write(&*store, [put("a", "1"), put("b", "2")]).await;
        write(&*store, [delete("a")]).await;
        assert_eq!((get(&*store, "a").await, get(&*store, "b").await), (None, Some(b"2".to_vec())));
    }
    to_delete_nothing_is_no_error(store) {
        write(&*store, [delete("a")]).await;
        assert_eq!(get(&*store, "a").await, None);
    }
    what_was_deleted_can_be_written_again(store) {
        write(&*store, [put("a", "1")]).await;
        write(&*store, [delete("a")]).await;
        write(&*store, [put("a", "2")]).await;
        assert_eq!(get(&*store, "a").await, Some(b"2".to_vec()));
    }
    one_write_replaces_creates_and_deletes(store) {
        write(&*store, [put("a", "1"), put("b", "1")]).await;
        write(&*store, [put("a", "2"), delete("b"), put("c", "2")]).await;
        let all = [get(&*store, "a").await, get(&*store, "b").await, get(&*store, "c").await];
        assert_eq!(all, [Some(b"2".to_vec()), None, Some(b"2".to_vec())]);
    }
    a_write_of_nothing_changes_nothing(store) {
        write(&*store, [put("a", "1")]).await;
        write(&*store, []).await;
        assert_eq!(get(&*store, "a").await, Some(b"1".to_vec()));
    }
    many_are_deleted_in_one_call(store) {
        let changes = numbered(500);
        write(&*store, &changes).await;
        let gone: Vec<Change> = changes[..400].iter().map(|change| delete(&change.key)).collect();
        write(&*store, &gone).await;
        assert_eq!(scan(&*store, "", 1_000).await.0.len(), 100);
    }
    changes_come_in_any_order(store) {
        write(&*store, [put("c", "3"), put("a", "1"), delete("d"), put("b", "2")]).await;
        assert_eq!(get(&*store, "a").await, Some(b"1".to_vec()));
        assert_eq!(get(&*store, "c").await, Some(b"3".to_vec()));
    }
    a_write_is_done_whole_or_not_at_all(store) {
        write(&*store, [put("a", "1")]).await;
        // Most stores reject a key of this length.
        let changes = [put("a", "2"), put("k".repeat(70_000), "2"), put("b", "2")];
        let written = match store.write(&changes).await {
            Ok(()) => Some(b"2".to_vec()),
            Err(StoreError::Permanent(_)) => None,
            Err(error) => panic!("expected success or a permanent error: {error}"),
        };
        let was = Some(b"1".to_vec());
        assert_eq!(get(&*store, "a").await, written.clone().or(was));
        assert_eq!(get(&*store, "b").await, written);
    }
    who_asks_for_no_end_is_told_none(store) {
        write(&*store, [put("a", "1")]).await;
        assert_eq!(row(&*store, "a").await.and_then(|row| row.ttl), None);
    }
    it_is_told_how_long_a_value_is_there_yet(store) {
        write(&*store, [put_for("a", "1", 60_000)]).await;
        let left = row(&*store, "a").await.and_then(|row| row.ttl).expect("the value must have a TTL");
        assert!(left <= Duration::from_secs(60) && left > Duration::from_secs(30), "{left:?}");
    }
    a_value_goes_when_its_time_is_over(store) {
        write(&*store, [put_for("a", "1", 50), put("b", "1")]).await;
        is_gone(&*store, "a").await;
        assert_eq!(get(&*store, "b").await, Some(b"1".to_vec()));
    }
    a_value_is_there_until_its_time_is_over(store) {
        let start = Instant::now();
        write(&*store, [put_for("a", "1", 300)]).await;
        is_gone(&*store, "a").await;
        // Some stores round to milliseconds.
        assert!(start.elapsed() >= Duration::from_millis(295), "{:?}", start.elapsed());
    }
    the_shortest_time_is_over_soon(store) {
        let stored = Stored { ttl: Some(Duration::from_micros(10)), ..value("1") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored) }]).await;
        is_gone(&*store, "a").await;
    }
    a_time_can_be_a_hundred_years(store) {
        let century = Duration::from_secs(100 * 365 * 86_400);
        let stored = Stored { ttl: Some(century), ..value("1") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored) }]).await;
        let left = row(&*store, "a").await.and_then(|row| row.ttl).expect("the value must have a TTL");
        assert!(left > century / 2 && left <= century, "{left:?}");
    }
    the_longest_time_there_is_does_no_harm(store) {
        let stored = Stored { ttl: Some(Duration::MAX), ..value("1") };
        write(&*store, [Change { key: b"a".to_vec(), value: Some(stored) }]).await;
        assert_eq!(get(&*store, "a").await, Some(b"1".to_vec()));
    }
    a_new_value_has_no_end_of_the_old_one(store) {
        write(&*store, [put_for("a", "1", 60_000)]).await;
        write(&*store, [put("a", "2")]).await;
        assert_eq!(row(&*store, "a").await, Some(value("2")));
    }
    a_new_value_has_its_own_end(store) {
        write(&*store, [put("a", "1")]).await;
        write(&*store, [put_for("a", "2", 50)]).await;
        is_gone(&*store, "a").await;
    }
    what_has_expired_can_be_written_again(store) {
        write(&*store, [put_for("a", "1", 20)]).await;
        is_gone(&*store, "a").await;
        write(&*store, [put("a", "2")]).await;
        assert_eq!(row(&*store, "a").await, Some(value("2")));
    }
    what_has_expired_can_be_deleted(store) {
        write(&*store, [put_for("a", "1", 20)]).await;
        is_gone(&*store, "a").await;
        write(&*store, [delete("a")]).await;
        assert_eq!(get(&*store, "a").await, None);
    }
    one_write_has_values_with_and_without_an_end(store) {
        write(&*store, [put_for("a", "1", 60_000), put("b", "1"), put_for("c", "1", 20)]).await;
        is_gone(&*store, "c").await;
        assert!(row(&*store, "a").await.is_some_and(|row| row.ttl.is_some()));
        assert_eq!(row(&*store, "b").await, Some(value("1")));
    }
    an_empty_store_shows_nothing(store) {
        assert_eq!(scan(&*store, "", 10).await.0, Vec::<Vec<u8>>::new());
    }
    a_scan_shows_all_keys(store) {
        let changes = numbered(95);
        write(&*store, &changes).await;
        let keys: Vec<Vec<u8>> = changes.into_iter().map(|change| change.key).collect();
        assert_eq!(scan(&*store, "", 10).await.0, keys);
    }
    a_scan_comes_in_pages(store) {
        write(&*store, numbered(1_000)).await;
        let page = store.scan(b"", None, 10).await.expect("scan failed");
        // Some stores treat the limit as a hint.
        assert!(page.entries.len() < 100 && page.next.is_some(), "{}", page.entries.len());
    }
    a_scan_goes_on_by_single_keys(store) {
        write(&*store, numbered(5)).await;
        assert_eq!(scan(&*store, "", 1).await.0.len(), 5);
    }
    a_page_can_hold_more_than_there_is(store) {
        write(&*store, numbered(5)).await;
        assert_eq!(scan(&*store, "", 100_000).await.0.len(), 5);
    }
    a_scan_shows_values_codecs_and_ends(store) {
        write(&*store, [put_for("a", "1", 60_000)]).await;
        let (mut entries, mut from) = (Vec::new(), None::<Vec<u8>>);
        while entries.is_empty() {
            let page = store.scan(b"", from.as_deref(), 10).await;
            let page = page.expect("scan failed");
            (entries, from) = (page.entries, page.next);
            assert!(!entries.is_empty() || from.is_some(), "the scan missed the key");
        }
        let [(key, stored)] = &entries[..] else { panic!("{entries:?}") };
        assert_eq!((&key[..], &stored.bytes[..], &stored.codec[..]), (&b"a"[..], &b"1"[..], "raw"));
        assert!(stored.ttl.is_some_and(|ttl| ttl <= Duration::from_secs(60)));
    }
    a_scan_keeps_to_its_prefix(store) {
        write(&*store, ["a", "b", "b1", "b2", "bb", "c"].map(|key| put(key, "1"))).await;
        let found = scan(&*store, "b", 2).await.0;
        assert_eq!(found, ["b", "b1", "b2", "bb"].map(|key| key.as_bytes().to_vec()));
    }
    a_prefix_that_no_key_has_finds_nothing(store) {
        write(&*store, [put("a", "1"), put("c", "1")]).await;
        assert!(scan(&*store, "b", 10).await.0.is_empty());
    }
    a_prefix_is_no_pattern(store) {
        let keys = ["a*", "a*1", "ab", "a%", "a_", "a[b]", "a\\"];
        write(&*store, keys.map(|key| put(key, "1"))).await;
        assert_eq!(scan(&*store, "a*", 10).await.0, [b"a*".to_vec(), b"a*1".to_vec()]);
        for key in &keys[3..] {
            assert_eq!(scan(&*store, key, 10).await.0, [key.as_bytes().to_vec()], "{key}");
        }
    }
    a_prefix_can_be_the_last_bytes_there_are(store) {
        let keys: [&[u8]; 4] = [&[0xFE], &[0xFF], &[0xFF, 0xFF], &[0xFF, 0xFF, 1]];
        write(&*store, keys.map(|key| put(key, "1"))).await;
        assert_eq!(scan(&*store, [0xFF, 0xFF], 1).await.0, keys[2..]);
        assert_eq!(scan(&*store, [0xFE], 1).await.0, keys[..1]);
    }
    a_scan_leaves_out_what_has_expired(store) {
        write(&*store, [put_for("a", "1", 20), put("b", "1"), put_for("c", "1", 20)]).await;
        is_gone(&*store, "a").await;
        is_gone(&*store, "c").await;
        assert_eq!(scan(&*store, "", 1).await.0, [b"b".to_vec()]);
    }
    a_scan_misses_nothing_while_others_write(store) {
        write(&*store, numbered(300)).await;
        let (mut found, mut from) = (BTreeSet::new(), None::<Vec<u8>>);
        for step in 0..200 {
            let page = store.scan(b"key", from.as_deref(), 20).await;
            let page = page.expect("scan failed");
            found.extend(page.entries.into_iter().map(|(key, _)| key));
            from = page.next;
            if from.is_none() {
                break;
            }
            write(&*store, [put(format!("key {step:04} new"), "1"), delete(format!("key {step:04}"))]).await;
        }
        while let Some(last) = from {
            let page = store.scan(b"key", Some(&last), 20).await;
            let page = page.expect("scan failed");
            found.extend(page.entries.into_iter().map(|(key, _)| key));
            from = page.next;
        }
        let is_missing = |i: &usize| !found.contains(format!("key {i:04}").as_bytes());
        assert_eq!((200..300).find(is_missing), None, "the scan missed an unchanged key");
    }
    a_sweep_leaves_what_is_there(store) {
        write(&*store, [put("a", "1"), put_for("b", "1", 60_000), put_for("c", "1", 10)]).await;
        is_gone(&*store, "c").await;
        sweep(&*store).await;
        assert_eq!(scan(&*store, "", 10).await.0, [b"a".to_vec(), b"b".to_vec()]);
    }
    a_sweep_of_nothing_is_no_error(store) {
        sweep(&*store).await;
    }
    a_sweep_takes_no_value_that_was_written_again(store) {
        write(&*store, [put_for("a", "1", 10)]).await;
        is_gone(&*store, "a").await;
        let sweeping = { let store = Arc::clone(&store); tokio::spawn(async move { sweep(&*store).await }) };
        write(&*store, [put("a", "2")]).await;
        sweeping.await.expect("sweep failed");
        assert_eq!(get(&*store, "a").await, Some(b"2".to_vec()));
    }
    writers_of_other_keys_don_t_meet(store) {
        let mut writers = JoinSet::new();
        for writer in 0..8 {
            let store = Arc::clone(&store);
            writers.spawn(async move {
                for i in 0..10 {
                    write(&*store, [put(format!("{writer} {i}"), "1")]).await;
                }
            });
        }
        writers.join_all().await;
        assert_eq!(scan(&*store, "", 100).await.0.len(), 80);
    }
    of_writers_of_one_key_one_stays_whole(store) {
        let mut writers = JoinSet::new();
        for writer in 0..8_u8 {
            let store = Arc::clone(&store);
            let stored = Stored { codec: format!("{writer}"), ..value([writer; 100]) };
            writers.spawn(async move {
                for _ in 0..5 {
                    write(&*store, [Change { key: b"a".to_vec(), value: Some(stored.clone()) }]).await;
                }
            });
        }
        writers.join_all().await;
        let row = row(&*store, "a").await.expect("the written key is missing");
        assert_eq!(row.bytes, vec![row.codec.parse::<u8>().expect("the codec name is corrupt"); 100]);
    }
    of_writes_of_the_same_keys_one_stays_whole(store) {
        let mut writers = JoinSet::new();
        for writer in 0..6 {
            let store = Arc::clone(&store);
            writers.spawn(async move {
                // Each writer uses a different key order.
                let mut changes: Vec<Change> =
                    (0..20).map(|i| put(format!("key {i}"), format!("{writer}"))).collect();
                changes.rotate_left(writer * 3);
                for _ in 0..5 {
                    write(&*store, &changes).await;
                }
            });
        }
        writers.join_all().await;
        let mut last = BTreeSet::new();
        for i in 0..20 {
            last.insert(get(&*store, format!("key {i}")).await);
        }
        assert_eq!(last.len(), 1, "{last:?}");
    }
    readers_see_whole_values_while_others_write(store) {
        write(&*store, [put("a", [0; 1_000])]).await;
        let writer = {
            let store = Arc::clone(&store);
            tokio::spawn(async move {
                for i in 0..50 {
                    write(&*store, [put("a", [i; 1_000])]).await;
                }
            })
        };
        while !writer.is_finished() {
            let bytes = get(&*store, "a").await.expect("the key vanished during a write");
            assert!(bytes.len() == 1_000 && bytes.iter().all(|byte| *byte == bytes[0]));
            yield_now().await;
        }
        writer.await.expect("write failed");
    }
}
