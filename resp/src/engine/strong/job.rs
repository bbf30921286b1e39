//! A client's request to a strong database, the calls that serve it, and its error replies.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use weft::strong::limits::{KEY_BYTES_MAX, TXN_OPS_MAX};
use weft::strong::raw::{self, Key, Reply, Txn, TxnResult};
use weft::strong::{self, Call, Client, Outage};

use crate::command::{Error, Refusal, STRONG_KEYS_MAX};
use crate::engine::Command;
use crate::engine::client::ClientId;
use crate::leader::Request;

const _: () = assert!(STRONG_KEYS_MAX + 2 <= TXN_OPS_MAX);

/// No call starts with less time than this, because a commit that times out has an unknown outcome.
const CALL_TIME_MIN: Duration = Duration::from_secs(1);

pub(super) const NOT_EXECUTED: Error = Error::fixed(Refusal::NoGroup.text());

/// A request of a client. The client holds the commands, and may have disconnected.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: ClientId,
    pub(super) db: usize,
    pub(super) keys: BTreeSet<Key>,
    pub(super) deadline: Duration,
    /// Whether it must not share a batch.
    pub(super) is_alone: bool,
}

impl Job {
    pub(super) fn new(id: ClientId, request: &Request, deadline: Duration) -> Result<Self, Error> {
        let mut job = Self { id, db: request.db, keys: BTreeSet::new(), deadline, is_alone: false };
        for args in request.commands.iter() {
            let Some(command) = Command::find(args[0]) else { continue };
            command.describe().keys_in(&args).try_for_each(|key| job.add_key(key))?;
        }
        Ok(job)
    }

    pub(super) fn add_key(&mut self, key: &[u8]) -> Result<(), Error> {
        self.keys.insert(stored_key(self.db, key)?);
        check_key_count(self.keys.len())
    }

    /// Returns whether too little time is left for another call.
    pub(super) fn is_late(&self, now: Duration) -> bool {
        self.deadline.saturating_sub(now) < CALL_TIME_MIN
    }
}

/// The Raft group, as the engine calls it.
pub(super) struct Group {
    client: Client,
    waker: Waker,
}

impl Group {
    pub(super) const fn new(client: Client, waker: Waker) -> Self {
        Self { client, waker }
    }

    pub(super) fn call(&self, txn: Txn, timeout: Duration) -> Call {
        self.client.call(raw::Request::Command(raw::Command::Txn(txn)), timeout)
    }

    /// Returns the result of a call, or arranges a pass for the time when it arrives.
    pub(super) fn poll(&self, call: &mut Call) -> Option<Result<TxnResult, strong::Error>> {
        let Poll::Ready(reply) = Pin::new(call).poll(&mut Context::from_waker(&self.waker)) else {
            return None;
        };
        Some(reply.and_then(|reply| match reply {
            Reply::Txn(result) => Ok(result),
            _ => Err(unexpected_reply()),
        }))
    }
}

/// Returns the group's key for a Redis key.
pub(super) fn stored_key(db: usize, key: &[u8]) -> Result<Key, Error> {
    Key::new(&format!("redis{db}"), key).map_err(|_| {
        Error::new(format!(
            "ERR a key in a strong database can have at most {KEY_BYTES_MAX} bytes; use a shorter key"
        ))
    })
}

pub(super) fn check_key_count(count: usize) -> Result<(), Error> {
    if count > STRONG_KEYS_MAX {
        return Err(Error::new(format!(
            "ERR a request to a strong database can use at most {STRONG_KEYS_MAX} keys; split it"
        )));
    }
    Ok(())
}

/// Returns the error for a call whose result this agent will not learn.
pub(super) fn abandoned(reason: &str) -> strong::Error {
    strong::Error::Indeterminate(Outage::new(reason))
}

pub(super) fn unexpected_reply() -> strong::Error {
    abandoned("the reply does not match the request")
}

/// Returns the reply to a request whose call failed. `writes` is whether that call held its changes.
pub(super) fn error_reply(error: &strong::Error, writes: bool) -> Error {
    use strong::Error::{Full, Indeterminate, Invalid, Stopped, Unavailable};
    Error::new(match error {
        Indeterminate(outage) if writes => format!(
            "ERR contact with the leader was lost; the command may or may not have been executed: \
             {outage}"
        ),
        Unavailable(outage) | Indeterminate(outage) => format!("{}: {outage}", NOT_EXECUTED.text()),
        Stopped => return NOT_EXECUTED,
        Full(problem) => format!("OOM the strong database refused the command: {problem}"),
        Invalid(problem) => format!("ERR the strong database refused the command: {problem}"),
        other => format!("ERR {other}"),
    })
}
