//! The linearizability checker accepts valid histories and rejects each kind of anomaly.

use weft::sim::history::{History, HistoryError, Observed, Step, Transaction};

use crate::cluster::{ms, secs};

fn put(key: &str, value: u64) -> Step {
    Step::Put(key.into(), value)
}

fn write(history: &mut History, (from, to): (u64, u64), then: Vec<Step>) {
    let results = vec![Observed::Written; then.len()];
    let call = history.begin(ms(from), Transaction { then, ..Transaction::default() });
    history.complete(call, ms(to), true, results);
}

fn read(history: &mut History, at: u64, key: &str, value: Option<u64>) {
    let call = history.begin(ms(at), Transaction::of(Step::Get(key.into())));
    history.complete(call, ms(at + 1), true, vec![Observed::Value(value)]);
}

/// Returns the keys whose history is not linearizable.
fn violation(history: &History) -> Vec<String> {
    match history.check(secs(600)) {
        Ok(()) => Vec::new(),
        Err(HistoryError::NotLinearizable { keys, .. }) => keys,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn concurrent_write_may_appear_but_not_disappear() {
    let mut history = History::default();
    write(&mut history, (0, 100), vec![put("a", 1)]);
    write(&mut history, (0, 100), vec![put("b", 1)]);
    read(&mut history, 10, "a", None);
    read(&mut history, 20, "a", Some(1));
    assert!(violation(&history).is_empty());
    read(&mut history, 30, "a", None);
    assert_eq!(violation(&history), ["a"]);
    assert!(history.check(secs(600)).unwrap_err().to_string().contains("began: 30ms"));
}

#[test]
fn indeterminate_write_may_take_effect_late_but_unavailable_one_may_not() {
    let mut history = History::default();
    let call = history.begin(ms(0), Transaction::of(put("a", 1)));
    read(&mut history, 10, "a", None);
    assert!(violation(&history).is_empty());
    read(&mut history, 9_000, "a", Some(1));
    assert!(violation(&history).is_empty());
    history.discard(call);
    assert_eq!(violation(&history), ["a"]);
}

#[test]
fn half_visible_transaction_is_rejected() {
    let mut history = History::default();
    write(&mut history, (0, 1), vec![put("c", 1), put("b", 1)]);
    write(&mut history, (5, 100), vec![put("a", 2), put("b", 2)]);
    read(&mut history, 10, "a", Some(2));
    read(&mut history, 20, "b", Some(1));
    assert_eq!(violation(&history), ["a", "b", "c"]);
}

#[test]
fn only_one_compare_and_swap_of_a_value_succeeds() {
    for both_succeed in [false, true] {
        let mut history = History::default();
        for (value, held) in [(1, true), (2, both_succeed)] {
            let swap =
                Transaction { when: vec![("a".into(), None)], ..Transaction::of(put("a", value)) };
            let call = history.begin(ms(0), swap);
            history.complete(call, ms(9), held, vec![Observed::Written; held.into()]);
        }
        assert_eq!(violation(&history).is_empty(), !both_succeed);
    }
}

#[test]
fn timeout_is_a_failure() {
    let mut history = History::default();
    (0..64).for_each(|value| write(&mut history, (0, 10), vec![put("a", value)]));
    read(&mut history, 20, "a", None);
    assert_eq!(history.check(ms(10)), Err(HistoryError::TimedOut(vec!["a".into()])));
}
