//! A directory and a backup with every kind of row and log entry. The version 1 fixtures have
//! exactly this content, so it must not change.

use std::time::Duration;

use bytes::Bytes;

use crate::state::{Change, MembershipChange};
use crate::{
    Backup, Command, Compare, DiskWrite, Error, Expiry, Group, HardState, Identity, Key, Learner,
    LockRequest, LockSpec, LockState, LogEntry, Member, Membership, Meta, Op, OpResult, Position,
    Reply, Row, RowKey, Session, StoredValue, Txn, TxnResult, Value,
};

/// The index and the revision of the rows.
pub(super) const INDEX: u64 = 20;
pub(super) const REVISION: u64 = 1_010;
const SESSION: u64 = 1_001;
const TTL: Duration = Duration::from_secs(10);

pub(super) fn key(key: &str) -> Key {
    Key::new("app", key.as_bytes()).expect("the key is valid")
}

pub(super) fn value_row(name: &str, text: &str, revision: u64, ttl: Option<(u64, u64)>) -> Row {
    let value = Value { bytes: text.to_owned().into(), revision };
    Row::Value(key(name), StoredValue { value, ttl })
}

fn member(id: u64, name: &str) -> Member {
    Member { id, name: name.into() }
}

fn group() -> Group {
    let founders = vec![member(1, "a"), member(2, "b"), member(3, "c")];
    Group { id: 70, ancestors: vec![60], founders, first_revision: 1_000 }
}

pub(super) fn identity() -> Identity {
    Identity { member: member(1, "a"), group: Some(group()), is_superseded: false }
}

fn rows() -> Vec<Row> {
    let membership = Membership { voters: group().founders, ..Membership::default() };
    let meta = Meta {
        index: INDEX,
        term: 2,
        revision: REVISION,
        membership,
        has_leases: true,
        blocks_grants: false,
    };
    let value = Value { bytes: "kept".into(), revision: 1_002 };
    let results = vec![
        OpResult::Value(Some(value.clone())),
        OpResult::Written,
        OpResult::Deleted(2),
        OpResult::Page(vec![(key("plain"), value)], true),
    ];
    let results = [
        Ok(Reply::Txn(TxnResult { succeeded: true, revision: 1_003, results })),
        Ok(Reply::LockState(LockState::Held(1_004))),
        Ok(Reply::LockState(LockState::Waiting)),
        Ok(Reply::LockState(LockState::Absent)),
        Err(Error::Invalid("invalid".into())),
        Err(Error::Full("full".into())),
        Err(Error::SessionExpired),
    ];
    let request = |queued_at, token| LockRequest {
        name: "job".into(),
        value: "address".into(),
        ttl: TTL,
        queued_at,
        renewed_at: 15,
        token,
    };
    vec![
        Row::Meta(meta),
        value_row("plain", "kept", 1_002, None),
        value_row("stale", "expires", 1_003, Some((1_000, 8))),
        value_row("timed", "old", 1_003, Some((60_000, 8))),
        Row::Session(
            SESSION,
            Session { floor: 1, used_at: 15, results: (1..).zip(results).collect() },
        ),
        Row::Lock(5, request(10, Some(1_004))),
        Row::Lock(u128::MAX, request(11, None)),
    ]
}

/// The changes after the rows. They use three revisions.
pub(super) fn changes() -> Vec<Change> {
    let txn = Txn {
        when: vec![
            Compare::Revision(key("plain"), 1_002),
            Compare::Value(key("plain"), "kept".into()),
            Compare::Holds("job".into(), 1_004),
        ],
        then: vec![
            Op::Put(key("late"), "uncommitted".into(), Expiry::Never),
            Op::Put(key("timed"), "new".into(), Expiry::Keep),
        ],
        otherwise: vec![
            Op::Get(key("plain")),
            Op::Put(key("plain"), Bytes::new(), Expiry::AfterMs(5)),
            Op::Delete(key("plain")),
            Op::Scan { prefix: key(""), after: Some(key("a")), limit: 3, with_values: true },
            Op::DeletePrefix(key("")),
        ],
    };
    let spec = LockSpec { name: "job".into(), ttl: TTL, value: "other".into(), waits: true };
    let command = |seq, cancels, command| Change::Command {
        position: Position { session: SESSION, seq, floor: 8 },
        cancels,
        command,
    };
    let learner = Learner { member: member(4, "c"), replaces: Some(3) };
    vec![
        Change::OpenSession,
        command(8, None, Command::Txn(txn)),
        command(9, None, Command::Acquire(6, spec)),
        command(10, None, Command::Renew(5)),
        command(12, Some(11), Command::Release(6)),
        Change::Expire(RowKey::Value(key("stale")), 8),
        Change::Expire(RowKey::Meta, 0),
        Change::Expire(RowKey::Session(SESSION), 15),
        Change::Expire(RowKey::Lock(5), 15),
        Change::SetLeases(true),
        Change::Membership(MembershipChange::AddLearner(learner)),
        Change::Membership(MembershipChange::Promote),
        Change::Membership(MembershipChange::LeaveJoint),
        Change::Membership(MembershipChange::DropLearner),
        Change::Membership(MembershipChange::Remove(2)),
    ]
}

/// Returns the writes of the voter `a`. Only the first entry, which is empty, is committed.
pub(super) fn writes() -> [DiskWrite; 2] {
    let changes = changes().into_iter().map(Some);
    let entries =
        (INDEX + 1..).zip([None].into_iter().chain(changes)).map(|(index, change)| LogEntry {
            index,
            term: 3,
            is_membership: matches!(change, Some(Change::Membership(_))),
            payload: change.map_or_else(Bytes::new, |change| crate::encode(&change).into()),
        });
    let hard_state = Some(HardState { term: 3, vote: 2, commit: INDEX + 1 });
    [
        DiskWrite { identity: Some(identity()), snapshot: Some(rows()), ..DiskWrite::default() },
        DiskWrite { hard_state, entries: entries.collect(), ..DiskWrite::default() },
    ]
}

pub(super) fn backup() -> Backup {
    Backup { group: group(), rows: rows() }
}
