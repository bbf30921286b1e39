//! Tests of one voter, with messages in orders that a group rarely produces.

use std::time::Duration;

use bytes::Bytes;

use super::Voter;
use crate::context::Context;
use crate::message::{Chunk, Link, RaftMessage, ToVoter};
use crate::state::State;
use crate::{Group, Identity, Member, Meta, Now, Row, Session, Stored, VoterConfig};

const GROUP: u64 = 70;

fn deliver(voter: &mut Voter, message: ToVoter, cx: &mut Context) {
    voter.handle_message(Link(1), GROUP, message, cx);
    voter.advance(cx);
}

fn heartbeat() -> ToVoter {
    ToVoter::Raft(RaftMessage {
        kind: 2,
        from: 2,
        to: 1,
        term: 2,
        log_term: 0,
        index: 0,
        entries: Vec::new(),
        commit: 0,
        commit_term: 0,
        reject: false,
        reject_hint: 0,
        context: Bytes::new(),
    })
}

fn chunk(number: u64, row: Row) -> ToVoter {
    let chunk = Chunk { number, rows: vec![row], is_last: number == 1 };
    ToVoter::Snapshot { from: 2, to: 1, term: 2, chunk }
}

#[test]
fn snapshot_is_never_assembled_from_two_transfers() {
    let founders = vec![Member { id: 1, name: "a".into() }, Member { id: 2, name: "b".into() }];
    let member = founders[0].clone();
    let group = Group { id: GROUP, ancestors: Vec::new(), founders, first_revision: 1 };
    let first = |index| chunk(0, Row::Meta(Meta { index, ..State::first(&group) }));
    let last = || chunk(1, Row::Session(1, Session::default()));
    let identity = Some(Identity { member, group: Some(group.clone()), is_superseded: false });
    let stored = Stored { identity, ..Stored::default() };
    let cx = &mut Context::new(1, None, Now::default());
    let voter = &mut Voter::new(VoterConfig { stored, ..VoterConfig::default() }, cx);

    deliver(voter, first(5), cx);
    // The write of the new term stalls, so the voter drops the start of the second transfer.
    deliver(voter, heartbeat(), cx);
    cx.now += Duration::from_secs(5);
    deliver(voter, first(9), cx);
    voter.handle_written(Ok(()), cx);
    deliver(voter, last(), cx);
    assert_eq!(voter.metrics().applied, 0);

    deliver(voter, first(9), cx);
    deliver(voter, last(), cx);
    assert_eq!(voter.metrics().applied, 9);
}
