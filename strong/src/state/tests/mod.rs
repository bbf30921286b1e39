//! Tests of the state machine's rules and limits.

mod capacity;
mod locks;
mod rows;
mod sessions;
mod values;

use std::time::Duration;

use bytes::Bytes;

use super::{Change, Outcome, State};
use crate::{
    Command, Error, Expiry, Key, LockSpec, LockState, LogEntry, Meta, Op, OpResult, Owner,
    Position, Query, Reply, Row, Txn, TxnResult, Value,
};

const TTL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

/// A state with a clock and one open session.
struct Machine {
    state: State,
    now: Duration,
    session: u64,
    seq: u64,
}

impl Machine {
    fn new() -> Self {
        Self::with_rows([])
    }

    fn with_rows(rows: impl IntoIterator<Item = Row>) -> Self {
        let meta = Row::Meta(Meta { index: 1, term: 1, revision: 100, ..Meta::default() });
        let state = State::from_rows([meta].into_iter().chain(rows), Duration::ZERO);
        let mut machine = Self { state, now: Duration::ZERO, session: 0, seq: 0 };
        machine.session = machine.open().expect("a session opens");
        machine
    }

    fn apply(&mut self, change: &Change) -> Option<Outcome> {
        let (index, payload) = (self.state.meta().index + 1, crate::encode(change).into());
        let is_membership = matches!(change, Change::Membership(_));
        let entry = LogEntry { index, term: 1, is_membership, payload };
        self.state.apply(&entry, self.now, None).expect("the entry decodes")
    }

    fn open(&mut self) -> Result<u64, Error> {
        done(self.apply(&Change::OpenSession)).map(|reply| match reply {
            Reply::Session(id) => id,
            other => panic!("unexpected {other:?}"),
        })
    }

    fn at(&mut self, seq: u64, floor: u64, command: Command) -> Option<Outcome> {
        let position = Position { session: self.session, seq, floor };
        self.apply(&Change::Command { position, cancels: None, command })
    }

    /// Runs a command, and acknowledges all earlier results.
    fn run(&mut self, command: Command) -> Result<Reply, Error> {
        self.seq += 1;
        done(self.at(self.seq, self.seq, command))
    }

    fn txn(&mut self, txn: Txn) -> Result<TxnResult, Error> {
        self.run(Command::Txn(txn)).map(txn_result)
    }

    fn ops(&mut self, ops: impl Into<Vec<Op>>) -> Result<Vec<OpResult>, Error> {
        self.run(command(ops)).map(|reply| txn_result(reply).results)
    }

    fn read(&self, ops: impl Into<Vec<Op>>) -> Result<Vec<OpResult>, Error> {
        let reply = self.state.query(&Query::Txn(Txn { then: ops.into(), ..Txn::default() }));
        reply.expect("a read never waits").map(|reply| txn_result(reply).results)
    }

    fn get(&self, name: &str) -> Option<Value> {
        match self.read([Op::Get(key(name))]).as_deref() {
            Ok([OpResult::Value(value)]) => value.clone(),
            other => panic!("unexpected {other:?}"),
        }
    }

    fn lock(&mut self, command: Command) -> LockState {
        match self.run(command) {
            Ok(Reply::LockState(state)) => state,
            other => panic!("unexpected {other:?}"),
        }
    }

    fn acquire(&mut self, owner: Owner) -> LockState {
        self.lock(Command::Acquire(owner, spec()))
    }

    fn state_of(&self, owner: Owner) -> LockState {
        self.state.locks.state(owner)
    }

    fn revision(&self) -> u64 {
        self.state.meta().revision
    }

    /// Advances the clock, and returns the expiries that a leader would propose.
    fn due_after(&mut self, time: Duration) -> Vec<Change> {
        self.now += time;
        std::iter::from_fn(|| self.state.poll_expiry(self.now, SECOND)).collect()
    }

    /// Advances the clock, and applies the expiries.
    fn wait(&mut self, time: Duration) {
        self.due_after(time).iter().for_each(|change| assert_eq!(self.apply(change), None));
    }
}

fn done(outcome: Option<Outcome>) -> Result<Reply, Error> {
    match outcome {
        Some(Outcome::Done(result)) => result,
        other => panic!("unexpected {other:?}"),
    }
}

fn txn_result(reply: Reply) -> TxnResult {
    match reply {
        Reply::Txn(result) => result,
        other => panic!("unexpected {other:?}"),
    }
}

fn key(name: &str) -> Key {
    Key::new("app", name.as_bytes()).expect("the key is valid")
}

fn put(name: &str, value: impl Into<Bytes>) -> Op {
    Op::Put(key(name), value.into(), Expiry::Never)
}

fn command(ops: impl Into<Vec<Op>>) -> Command {
    Command::Txn(Txn { then: ops.into(), ..Txn::default() })
}

fn spec() -> LockSpec {
    LockSpec { name: "job".into(), ttl: TTL, value: "address".into(), waits: true }
}

fn value_row(name: &str, bytes: Bytes) -> Row {
    Row::Value(key(name), crate::StoredValue { value: Value { bytes, revision: 1 }, ttl: None })
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Error>, phrase: &str) {
    assert!(matches!(&result, Err(Error::Invalid(text)) if text.contains(phrase)), "{result:?}");
}

#[track_caller]
fn assert_full<T: std::fmt::Debug>(result: Result<T, Error>, phrase: &str) {
    assert!(matches!(&result, Err(Error::Full(text)) if text.contains(phrase)), "{result:?}");
}
