//! Tests of lock queues, fencing tokens and expiry.

use std::time::Duration;

use super::{Machine, SECOND, TTL, assert_invalid, put, spec};
use crate::LockState::{Absent, Held, Waiting};
use crate::limits::{KEY_BYTES_MAX, LOCK_TTL_MAX, LOCK_TTL_MIN, LOCK_VALUE_BYTES_MAX};
use crate::{Command, Compare, Holder, LockSpec, Meta, Query, Reply, Row, Txn};

fn try_acquire(owner: u128) -> Command {
    Command::Acquire(owner, LockSpec { waits: false, ..spec() })
}

#[test]
fn queue_grants_in_log_order_with_rising_tokens() {
    let mut machine = Machine::new();
    let token = machine.revision() + 1;
    assert_eq!(
        [9, 3, 7, 5].map(|owner| machine.acquire(owner)),
        [Held(token), Waiting, Waiting, Waiting]
    );
    // Neither renewing nor repeating a request changes its place.
    assert_eq!((machine.lock(Command::Renew(3)), machine.acquire(3)), (Waiting, Waiting));
    assert_eq!(machine.lock(Command::Release(7)), Waiting);
    assert_eq!(machine.lock(Command::Release(9)), Held(token));
    assert_eq!(
        [9, 3, 7, 5].map(|owner| machine.state_of(owner)),
        [Absent, Held(token + 1), Absent, Waiting]
    );
    machine.lock(Command::Release(3));
    assert_eq!(machine.lock(Command::Release(5)), Held(token + 2));
    assert_eq!(machine.acquire(1), Held(token + 3));
}

#[test]
fn request_that_does_not_wait_leaves_no_trace() {
    let mut machine = Machine::new();
    assert!(matches!(machine.lock(try_acquire(1)), Held(_)));
    assert_eq!(machine.lock(try_acquire(2)), Absent);
    assert_eq!(machine.state.usage().lock_requests, 1);
    let other = LockSpec { name: "other".into(), waits: false, ..spec() };
    assert!(matches!(machine.lock(Command::Acquire(2, other)), Held(_)));
}

#[test]
fn owner_has_one_request_and_affects_no_other() {
    let mut machine = Machine::new();
    let held = machine.acquire(1);
    assert_eq!((machine.acquire(1), machine.lock(try_acquire(1))), (held, held));
    for other in [LockSpec { name: "other".into(), ..spec() }, LockSpec { ttl: TTL * 2, ..spec() }]
    {
        assert_invalid(machine.run(Command::Acquire(1, other)), "new random owner");
    }
    assert_eq!(
        (machine.lock(Command::Renew(2)), machine.lock(Command::Release(2))),
        (Absent, Absent)
    );
    assert_eq!(machine.state_of(1), held);
}

#[test]
fn terms_are_accepted_up_to_each_limit() {
    let mut machine = Machine::new();
    let (name, value) = (vec![0; KEY_BYTES_MAX].into(), vec![0; LOCK_VALUE_BYTES_MAX].into());
    machine.lock(Command::Acquire(1, LockSpec { name, value, ttl: LOCK_TTL_MAX, waits: true }));
    machine.lock(Command::Acquire(2, LockSpec { ttl: LOCK_TTL_MIN, ..spec() }));
    let step = Duration::from_nanos(1);
    let cases = [
        (LockSpec { name: "".into(), ..spec() }, "name"),
        (LockSpec { name: vec![0; KEY_BYTES_MAX + 1].into(), ..spec() }, "name"),
        (LockSpec { value: vec![0; LOCK_VALUE_BYTES_MAX + 1].into(), ..spec() }, "value"),
        (LockSpec { ttl: LOCK_TTL_MIN - step, ..spec() }, "time to live"),
        (LockSpec { ttl: LOCK_TTL_MAX + step, ..spec() }, "time to live"),
    ];
    for (spec, phrase) in cases {
        assert_invalid(machine.run(Command::Acquire(3, spec)), phrase);
    }
}

#[test]
fn holders_and_waiters_expire_unless_renewed() {
    let mut machine = Machine::new();
    let [held, ..] = [1, 2, 3].map(|owner| machine.acquire(owner));
    machine.wait(TTL - SECOND);
    machine.lock(Command::Renew(1));
    machine.wait(SECOND / 2);
    machine.lock(Command::Renew(3));
    machine.wait(SECOND / 2);
    assert_eq!([1, 2, 3].map(|owner| machine.state_of(owner)), [held, Absent, Waiting]);
    machine.wait(TTL - SECOND);
    assert_eq!(machine.lock(Command::Renew(1)), Absent);
    assert_eq!(machine.state_of(3), Held(machine.revision()));
    // A grant is not a renewal.
    machine.wait(SECOND / 2);
    assert_eq!(machine.state_of(3), Absent);
}

#[test]
fn renewal_voids_a_proposed_expiry() {
    let mut machine = Machine::new();
    let held = machine.acquire(1);
    let due = machine.due_after(TTL);
    machine.lock(Command::Renew(1));
    machine.apply(&due[0]);
    assert_eq!(machine.state_of(1), held);
}

#[test]
fn fenced_write_needs_the_current_token() {
    let mut machine = Machine::new();
    let Held(token) = machine.acquire(1) else { panic!("the lock is free") };
    let write = |machine: &mut Machine, token| {
        let when = vec![Compare::Holds("job".into(), token)];
        machine.txn(Txn { when, then: vec![put("a", "1")], otherwise: vec![] }).unwrap().succeeded
    };
    machine.acquire(2);
    assert!(write(&mut machine, token) && !write(&mut machine, token + 1));
    machine.lock(Command::Release(1));
    let next = machine.revision();
    assert!(!write(&mut machine, token) && write(&mut machine, next));
    machine.lock(Command::Release(2));
    assert!(!write(&mut machine, next) && !write(&mut machine, 0));
}

#[test]
fn queries_wait_for_a_change_that_the_effects_announce() {
    let mut machine = Machine::new();
    let observe =
        |machine: &Machine, after| machine.state.query(&Query::Lock { name: "job".into(), after });
    assert_eq!(observe(&machine, None), Some(Ok(Reply::Lock(None, 0))));
    assert_eq!(observe(&machine, Some(0)), None);
    let [Held(token), Waiting] = [1, 2].map(|owner| machine.acquire(owner)) else {
        panic!("the first request holds")
    };
    let holder = Some(Holder { token, value: "address".into() });
    assert_eq!(observe(&machine, Some(0)), Some(Ok(Reply::Lock(holder, 1))));
    assert_eq!(
        (observe(&machine, Some(token)), machine.state.query(&Query::Grant(2))),
        (None, None)
    );
    assert_eq!(machine.state.take_effects().locks, [("job".into(), 1)]);

    machine.lock(Command::Release(1));
    assert_eq!(machine.state.take_effects().locks, [("job".into(), 2), ("job".into(), 1)]);
    assert!(observe(&machine, Some(token)).is_some());
    for (owner, state) in [(1, Absent), (2, Held(token + 1))] {
        assert_eq!(machine.state.query(&Query::Grant(owner)), Some(Ok(Reply::LockState(state))));
    }
}

#[test]
fn recovered_group_grants_nothing_for_the_longest_time_to_live() {
    let mut machine =
        Machine::with_rows([Row::Meta(Meta { blocks_grants: true, ..Meta::default() })]);
    machine.wait(LOCK_TTL_MAX - SECOND);
    machine.session = machine.open().unwrap();
    assert!(machine.run(try_acquire(1)).is_err_and(|it| it.to_string().contains("another 10 s")));
    assert_eq!([2, 3, 4].map(|owner| machine.acquire(owner)), [Waiting; 3]);
    machine.lock(Command::Release(2));
    let query = Query::Lock { name: "job".into(), after: None };
    assert_eq!(machine.state.query(&query), Some(Ok(Reply::Lock(None, 2))));
    machine.wait(SECOND);
    assert_eq!([3, 4].map(|owner| machine.state_of(owner)), [Held(machine.revision()), Waiting]);
}
