//! Tests of a group that has reached a capacity limit.

use bytes::Bytes;

use super::{Machine, TTL, assert_full, key, put, spec, value_row};
use crate::limits::{ITEM_OVERHEAD_BYTES, LOCK_REQUESTS_MAX, LOCK_RESERVE_BYTES, STATE_BYTES_MAX};
use crate::{Command, LockRequest, LockState, Op, Row};

#[test]
fn full_group_still_deletes_renews_and_releases() {
    // The rows share one buffer, and leave one MiB.
    let bytes = Bytes::from(vec![0; (1 << 20) - ITEM_OVERHEAD_BYTES - key("000").size()]);
    let rows = (1..STATE_BYTES_MAX >> 20).map(|n| value_row(&format!("{n:03}"), bytes.clone()));
    let mut machine = Machine::with_rows(rows);
    let held = machine.acquire(1);
    machine.acquire(2);
    machine.ops([put("a", vec![0; 400 << 10])]).unwrap();
    machine.ops([put("b", vec![0; 400 << 10])]).unwrap();
    // Each command frees the previous result before it runs, and the size includes that result.
    let room = STATE_BYTES_MAX - machine.state.usage().bytes as usize - key("c").size();
    assert_full(machine.ops([put("c", vec![0; room + 1])]), "delete values");
    machine.ops([put("c", vec![0; room])]).unwrap();

    assert_full(machine.ops([put("c", vec![1; room]), put("d", "")]), "delete values");
    assert_eq!((machine.get("c").unwrap().bytes[0], machine.get("d")), (0, None));
    assert_full(machine.run(Command::Acquire(3, spec())), "delete values");
    machine.ops([put("c", vec![1; room])]).unwrap();
    assert_eq!(machine.lock(Command::Renew(1)), held);
    assert_eq!(machine.lock(Command::Release(1)), held);
    assert!(matches!(machine.state_of(2), LockState::Held(_)));
    machine.ops([Op::Get(key("a")), Op::Delete(key("a"))]).unwrap();
    machine.ops([put("d", "fits")]).unwrap();
}

#[test]
fn lock_requests_are_limited_until_one_ends() {
    let rows = (1..LOCK_REQUESTS_MAX as u64).map(|n| {
        let (name, value) = (Bytes::from_static(b"other"), Bytes::new());
        let request =
            LockRequest { name, value, ttl: TTL, queued_at: n, renewed_at: n, token: None };
        Row::Lock(u128::from(n) + 10, request)
    });
    let mut machine = Machine::with_rows(rows);
    let held = machine.acquire(1);
    assert_full(machine.run(Command::Acquire(2, spec())), "holders and waiters");
    assert_eq!((machine.acquire(1), machine.lock(Command::Release(1))), (held, held));
    assert!(matches!(machine.acquire(2), LockState::Held(_)));
}

#[test]
fn version_2_entry_takes_a_lock_from_the_reserve_until_that_is_used() {
    const ENTRY: &[u8] = b"\x05\x65\x01\x01\x07\x03job\x0a\x00\x07address\x01";
    for (excess, is_granted) in [(0, true), (LOCK_RESERVE_BYTES, false)] {
        let mut machine = Machine::new();
        machine.state.tracker.bytes = STATE_BYTES_MAX + excess;
        machine.apply(&postcard::from_bytes(ENTRY).unwrap());
        assert_eq!(machine.state_of(7) != LockState::Absent, is_granted);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn small_values_with_timers_and_a_snapshot_cost_about_what_they_are_charged() {
    let resident_kib = || -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split("RssAnon:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap()
    };
    let before = resident_kib();
    let machine = Machine::with_rows((0..100_000).map(|number| {
        let value = crate::Value { bytes: vec![0; 8].into(), revision: 1 };
        Row::Value(key(&format!("{number:016}")), crate::StoredValue { value, ttl: Some((9, 1)) })
    }));
    let _snapshot = machine.state.snapshot();
    let (used, charged) =
        (resident_kib().saturating_sub(before) << 10, machine.state.usage().bytes);
    assert!(used < charged * 3 / 2, "{used} bytes for a charge of {charged}");
}
