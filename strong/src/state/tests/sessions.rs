//! Tests of sessions: deduplication, the floor, cancellation and expiry.

use super::{
    Machine, SECOND, assert_full, assert_invalid, command, done, key, put, spec, value_row,
};
use crate::limits::{
    SESSION_IDLE_MAX, SESSION_RESULT_BYTES_MAX, SESSION_WINDOW, SESSIONS_MAX, TXN_BYTES_MAX,
};
use crate::state::{Change, Outcome};
use crate::{Command, Compare, Error, LockState, Op, Position, Reply, Txn};

fn write(value: &'static str) -> Command {
    command([put("a", value)])
}

fn cancel(machine: &mut Machine, seq: u64, cancelled: u64) -> Result<Reply, Error> {
    let position = Position { session: machine.session, seq, floor: 1 };
    let command = Command::Release(7);
    done(machine.apply(&Change::Command { position, cancels: Some(cancelled), command }))
}

#[test]
fn duplicate_repeats_the_result_without_executing() {
    let mut machine = Machine::new();
    let first = machine.at(2, 1, write("first"));
    machine.at(1, 1, write("reordered"));
    assert_eq!(machine.at(2, 1, write("first")), first);
    assert_eq!(machine.get("a").unwrap().bytes, "reordered");
}

#[test]
fn duplicate_of_a_failed_comparison_fails_although_it_would_now_hold() {
    let mut machine = Machine::new();
    let when = vec![Compare::Value(key("a"), "1".into())];
    let swap = Command::Txn(Txn { when, then: vec![put("a", "2")], otherwise: vec![] });
    let first = machine.at(1, 1, swap.clone());
    machine.at(2, 1, write("1"));
    assert_eq!(machine.at(1, 1, swap), first);
    assert_eq!(machine.get("a").unwrap().bytes, "1");
}

#[test]
fn sessions_have_separate_sequence_numbers() {
    let mut machine = Machine::new();
    machine.at(1, 1, write("first"));
    machine.session = machine.open().unwrap();
    machine.at(1, 1, write("second"));
    assert_eq!(machine.get("a").unwrap().bytes, "second");
}

#[test]
fn floor_frees_results_and_refuses_older_commands_for_good() {
    let mut machine = Machine::new();
    machine.at(1, 1, write("1"));
    let bytes = machine.state.usage().bytes;
    machine.at(3, 3, write("3"));
    assert_eq!(machine.state.usage().bytes, bytes);
    for seq in [1, 2] {
        assert_eq!(done(machine.at(seq, 1, write("late"))), Err(Error::SessionExpired));
    }
    assert_eq!(machine.get("a").unwrap().bytes, "3");
}

#[test]
fn sequence_number_must_be_within_the_window() {
    let mut machine = Machine::new();
    for (seq, floor) in [(4, 5), (5 + SESSION_WINDOW, 5), (u64::MAX, 0)] {
        assert_invalid(done(machine.at(seq, floor, write("1"))), "at least the floor");
    }
    assert_eq!(machine.get("a"), None);
    done(machine.at(4 + SESSION_WINDOW, 5, write("1"))).unwrap();
}

#[test]
fn large_results_defer_all_but_the_oldest_command() {
    let mut machine = Machine::with_rows([value_row("big", vec![0; TXN_BYTES_MAX].into())]);
    let next = 2 + (SESSION_RESULT_BYTES_MAX / TXN_BYTES_MAX) as u64;
    for seq in (2..next).chain([2]) {
        done(machine.at(seq, 1, command([Op::Get(key("big"))]))).unwrap();
    }
    assert_eq!(machine.at(next, 1, write("deferred")), Some(Outcome::Deferred));
    assert_eq!(machine.get("a"), None);
    done(machine.at(1, 1, write("oldest"))).unwrap();
    done(machine.at(next, 3, write("deferred"))).unwrap();
    assert_eq!(machine.get("a").unwrap().bytes, "deferred");
}

#[test]
fn cancelled_command_is_not_executed_when_it_arrives_late() {
    let mut machine = Machine::new();
    assert_eq!(cancel(&mut machine, 2, 1), Ok(Reply::LockState(LockState::Absent)));
    assert_eq!(done(machine.at(1, 1, Command::Acquire(7, spec()))), Err(Error::SessionExpired));
    assert_eq!(machine.state_of(7), LockState::Absent);
}

#[test]
fn cancellation_keeps_an_existing_result_and_ignores_later_commands() {
    let mut machine = Machine::new();
    let first = machine.at(1, 1, write("1"));
    cancel(&mut machine, 2, 1).unwrap();
    assert_eq!(machine.at(1, 1, write("1")), first);
    cancel(&mut machine, 3, 4).unwrap();
    done(machine.at(4, 1, write("4"))).unwrap();
}

#[test]
fn idle_session_expires_and_then_executes_nothing() {
    let mut machine = Machine::new();
    machine.wait(SESSION_IDLE_MAX - SECOND);
    machine.run(command([])).unwrap();
    machine.wait(SESSION_IDLE_MAX - SECOND);
    assert_eq!(machine.state.usage().sessions, 1);
    machine.wait(SECOND);
    assert_eq!(machine.run(write("1")), Err(Error::SessionExpired));
    let usage = machine.state.usage();
    assert_eq!((usage.sessions, usage.keys, usage.bytes), (0, 0, 0));
    assert!(machine.open().unwrap() > machine.session);
}

#[test]
fn use_of_a_session_voids_its_proposed_expiry() {
    let mut machine = Machine::new();
    let due = machine.due_after(SESSION_IDLE_MAX);
    machine.run(write("1")).unwrap();
    machine.apply(&due[0]);
    machine.run(write("2")).unwrap();
}

#[test]
fn sessions_are_limited_until_some_expire() {
    let mut machine = Machine::new();
    machine.wait(SECOND);
    (1..SESSIONS_MAX).for_each(|_| assert!(machine.open().is_ok()));
    assert_full(machine.open(), "open sessions");
    machine.wait(SESSION_IDLE_MAX - SECOND);
    machine.open().unwrap();
}
