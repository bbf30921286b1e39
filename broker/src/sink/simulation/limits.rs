//! Tests of the state machine's pace and limits.

use std::time::Duration;

use crate::BrokerError;
use crate::sink::change::{Change, Gap};
use crate::sink::item::Item;
use crate::sink::machine::{BACKLOG_BYTES_MAX, Lane, Machine, Outcome};
use crate::sink::rules::Rules;
use crate::sink::set_aside::ITEMS_MAX;
use crate::sink::{Accepts, Batch, OnGap, Receipt, SinkInfo};

const ZERO: Duration = Duration::ZERO;
const LONG_KEY_BYTES: usize = 60_000;

fn machine(second_delete: Option<Duration>) -> Machine {
    let (sink, namespace) = (SinkInfo::new("model", Accepts::KeysAndPrefixes), String::new());
    Machine::new(
        Rules { namespace, sink, on_gap: OnGap::Alert, second_delete, directory: None, bug: None },
        0,
    )
}

fn add(machine: &mut Machine, number: usize, padding: usize) {
    let key = [number.to_be_bytes().to_vec(), vec![0; padding]].concat();
    machine.handle_change(ZERO, Change::Item(Item::Key(key.into())));
}

/// Makes the next attempt when it is due. `target` gets the keys' numbers, and returns success.
fn attempt(
    machine: &mut Machine,
    now: &mut Duration,
    target: impl FnOnce(Vec<usize>, &mut Receipt) -> bool,
) -> Outcome {
    *now = machine.deadline(Lane::Main).unwrap().max(*now);
    let (batch, mut receipt) = (machine.poll_batch(*now, Lane::Main).unwrap(), Receipt::default());
    let Batch::Keys(keys) = &batch else { panic!("{batch:?}") };
    let numbers = keys.iter().map(|key| usize::from_be_bytes(*key.first_chunk().unwrap()));
    let error = (!target(numbers.collect(), &mut receipt)).then(|| BrokerError::unavailable("no"));
    machine.handle_attempt(*now, Lane::Main, &batch, receipt, error)
}

#[test]
fn backoff_doubles_and_retry_after_is_bounded() {
    let (mut machine, mut now, mut delays) = (machine(None), ZERO, Vec::new());
    add(&mut machine, 0, 0);
    for requested in [0, 0, 0, 0, 0, 0, 0, 1, 30, u64::MAX] {
        attempt(&mut machine, &mut now, |_, receipt| {
            receipt.retry_after(Duration::from_secs(requested));
            false
        });
        let deadline = machine.deadline(Lane::Main).unwrap();
        assert_eq!(machine.poll_batch(deadline - Duration::from_millis(1), Lane::Main), None);
        delays.push((deadline - now).as_millis());
    }
    assert_eq!(delays, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 30_000, 60_000]);
    assert_eq!((machine.lag(now), machine.set_aside.items().len()), (now, 0));
}

#[test]
fn batches_and_second_deletes_are_bounded_in_bytes() {
    let (mut machine, mut now, mut keys) = (machine(Some(Duration::from_secs(1))), ZERO, 0);
    while machine.has_capacity() {
        keys += 1;
        add(&mut machine, keys, LONG_KEY_BYTES);
    }
    machine.progress.push(weft::Cursor::default());
    while machine.queued() > 0 {
        attempt(&mut machine, &mut now, |keys, _| {
            assert!((keys.len() - 1) * LONG_KEY_BYTES < 1 << 20);
            true
        });
    }
    assert!(
        (keys * LONG_KEY_BYTES).abs_diff(BACKLOG_BYTES_MAX) < 1 << 20 && !machine.has_capacity()
    );
    assert_eq!((machine.pending(), machine.progress.take_safe()), (keys, None));
}

#[test]
fn bad_keys_are_found_although_the_sink_names_none() {
    let (mut machine, mut now, mut delivered) = (machine(None), ZERO, 0);
    (0..1_000).for_each(|number| add(&mut machine, number, 0));
    while machine.queued() > 0 {
        delivered +=
            attempt(&mut machine, &mut now, |keys, _| keys.iter().all(|key| key % 100 != 7))
                .delivered;
        assert!(now < Duration::from_secs(1));
    }
    assert_eq!((delivered, machine.set_aside.items().len()), (990, 10));
}

#[test]
fn keys_beyond_the_set_aside_limit_are_refused_only_while_others_work() {
    let (mut machine, mut now, count) = (machine(None), ZERO, ITEMS_MAX + 5);
    let target = |keys: Vec<usize>, receipt: &mut Receipt| {
        let bad = keys.into_iter().enumerate().filter(|(_, key)| *key < count);
        bad.for_each(|(index, _)| receipt.fail(index, BrokerError::misconfigured("403")));
        true
    };
    (0..count).for_each(|number| add(&mut machine, number, 0));
    assert!((0..20).all(|_| attempt(&mut machine, &mut now, target).refused.is_empty()));
    assert_eq!((machine.set_aside.items().len(), machine.pending()), (ITEMS_MAX, 5));
    let refused = (count..count + 6).map(|number| {
        add(&mut machine, number, 0);
        attempt(&mut machine, &mut now, target).refused.len()
    });
    assert_eq!((refused.sum::<usize>(), machine.pending()), (5, 0));
}

#[test]
fn dead_server_of_a_pool_never_fills_the_backlog() {
    let (mut machine, mut now, mut refused) = (machine(None), ZERO, 0);
    for number in 0..3_000 {
        add(&mut machine, number, LONG_KEY_BYTES);
        let outcome = attempt(&mut machine, &mut now, |keys, receipt| {
            assert_eq!(keys, [number]);
            receipt.is_partial = true;
            false
        });
        refused += outcome.refused.len();
    }
    assert!(machine.has_capacity() && now == ZERO && refused + machine.pending() == 3_000);
}

#[test]
fn change_of_server_is_a_gap_if_too_much_was_delivered_to_repeat() {
    let (mut machine, mut now) = (machine(None), ZERO);
    for number in 0..1_200 {
        add(&mut machine, number, LONG_KEY_BYTES);
        attempt(&mut machine, &mut now, |_, receipt| {
            receipt.server("old");
            true
        });
    }
    assert_eq!((machine.handle_server(now, "old"), machine.pending()), (None, 0));
    assert_eq!(machine.handle_server(now, "new"), Some(Gap::ServerChanged));
    assert!((1_000..1_200).contains(&machine.pending()));
}

#[test]
fn handover_compares_only_the_shared_part_of_a_server() {
    let mut predecessor = machine(None);
    predecessor.recent.push(ZERO, "old\0own".into(), Vec::new());
    assert_eq!(predecessor.recent.server(), Some("old"));
    let mut successor = machine(None);
    successor.recent.push_unlisted(ZERO, "old".into());
    assert_eq!(successor.handle_server(ZERO, "old\0other"), None);
    assert_eq!(successor.handle_server(ZERO, "new\0other"), Some(Gap::ServerChanged));
}

#[test]
fn retry_that_is_requested_during_an_attempt_follows_it() {
    let (mut machine, mut now) = (machine(None), ZERO);
    machine.set_aside.set_active(true);
    add(&mut machine, 0, 0);
    attempt(&mut machine, &mut now, |_, receipt| {
        receipt.fail(0, BrokerError::misconfigured("403"));
        false
    });
    now += Duration::from_secs(1);
    for is_requested in [true, false] {
        let batch = machine.poll_batch(now, Lane::Retries).unwrap();
        if is_requested {
            machine.set_aside.retry();
        }
        let error = Some(BrokerError::unavailable("timeout"));
        machine.handle_attempt(now, Lane::Retries, &batch, Receipt::default(), error);
    }
    assert_eq!(machine.poll_batch(now, Lane::Retries), None);
}

#[test]
fn sink_fails_only_after_several_denied_keys_in_a_row() {
    let (mut machine, mut now) = (machine(None), ZERO);
    let failing = [0, 1, 2, 3, 4].map(|number| {
        add(&mut machine, number, 0);
        attempt(&mut machine, &mut now, |_, receipt| {
            if number != 3 {
                receipt.fail(0, BrokerError::misconfigured("403"));
            }
            true
        });
        machine.failure().is_some()
    });
    assert_eq!(failing, [false, false, true, false, false]);
}

#[test]
fn key_that_fails_among_others_is_no_failure_of_the_sink() {
    let (mut machine, mut now) = (machine(None), ZERO);
    (0..2).for_each(|number| add(&mut machine, number, 0));
    while machine.queued() > 0 {
        attempt(&mut machine, &mut now, |keys, _| !keys.contains(&0));
    }
    assert_eq!((machine.set_aside.items().len(), machine.failure()), (1, None));
}

#[test]
fn skip_covers_a_key_in_flight() {
    let mut machine = machine(None);
    add(&mut machine, 0, 0);
    machine.progress.push(weft::Cursor::default());
    let batch = machine.poll_batch(ZERO, Lane::Main).unwrap();
    assert_eq!(machine.skip(&0_usize.to_be_bytes()), 1);
    let error = Some(BrokerError::unavailable("timeout"));
    machine.handle_attempt(ZERO, Lane::Main, &batch, Receipt::default(), error);
    assert!(machine.items().next().is_none() && machine.progress.take_safe().is_some());
}
