//! Tests that rows and checkpoints capture the whole state.

use std::time::Duration;

use fastrand::Rng;
use weft_test_support::seeds::sweep;

use super::{Machine, SECOND, TTL, key, spec};
use crate::state::{Change, MembershipChange, State};
use crate::{
    Command, DiskWrite, Expiry, Learner, LockSpec, LogEntry, Member, Membership, Op, Position,
    Stored,
};

fn random_op(rng: &mut Rng) -> Op {
    let key = key(["a", "ab", "abc", "b"][rng.usize(..4)]);
    let expiry = [Expiry::Never, Expiry::Keep, Expiry::AfterMs(3_000)][rng.usize(..3)];
    match rng.u8(..8) {
        0 => Op::Get(key),
        1 => Op::Delete(key),
        2 => Op::DeletePrefix(key),
        3 => Op::Scan { prefix: key, after: None, limit: 2, with_values: true },
        _ => Op::Put(key, vec![rng.u8(..); rng.usize(..20)].into(), expiry),
    }
}

fn random_change(rng: &mut Rng, sessions: &[u64], step: u64) -> Change {
    let owner = rng.u128(..5);
    let name = ["x", "y"][rng.usize(..2)].into();
    let command = match rng.u8(..20) {
        0 => return Change::SetLeases(rng.bool()),
        1..5 => Command::Acquire(owner, LockSpec { name, waits: rng.bool(), ..spec() }),
        5..7 => Command::Renew(owner),
        7..9 => Command::Release(owner),
        _ => super::command((0..rng.u8(1..4)).map(|_| random_op(rng)).collect::<Vec<_>>()),
    };
    let floor = (step / 2).saturating_sub(rng.u64(..3));
    let session = sessions[sessions.len() - 1 - rng.usize(..sessions.len().min(2))];
    let position = Position { session, seq: floor + rng.u64(..4), floor };
    Change::Command { position, cancels: rng.bool().then_some(floor), command }
}

#[test]
fn state_restored_from_checkpoints_behaves_like_the_original() {
    for seed in sweep(0..8) {
        let (mut rng, mut original, mut restored) =
            (Rng::with_seed(seed), Machine::new(), Machine::new());
        let (mut disk, mut sessions) = (Stored::default(), vec![original.session]);
        for step in 0..400 {
            let mut changes = original.due_after(SECOND);
            changes.push(random_change(&mut rng, &sessions, step));
            for change in &changes {
                assert_eq!(restored.apply(change), original.apply(change), "seed {seed}");
            }
            if step % 80 == 0 {
                sessions.push(original.open().unwrap());
                restored.open().unwrap();
            }
            if rng.u8(..4) == 0 {
                let checkpoint = Some(original.state.take_checkpoint());
                disk.apply(DiskWrite { checkpoint, ..DiskWrite::default() });
                restored.state = State::from_rows(disk.rows.values().cloned(), Duration::ZERO);
            }
            assert_eq!(restored.state.rows(), original.state.rows(), "seed {seed}");
            assert_eq!(restored.state.digest(), original.state.digest(), "seed {seed}");
            assert_eq!(restored.state.usage(), original.state.usage(), "seed {seed}");
        }
        assert!(original.state.usage().sessions < sessions.len() as u64, "no session expired");
    }
}

#[test]
fn times_to_live_restart_when_rows_are_loaded() {
    let mut machine = Machine::new();
    machine.acquire(1);
    machine.ops([Op::Put(key("a"), "1".into(), Expiry::AfterMs(10_000))]).unwrap();
    machine.wait(TTL - SECOND);
    machine.state = State::from_rows(machine.state.rows(), machine.now);
    assert_eq!(machine.due_after(TTL - SECOND), []);
    machine.wait(SECOND);
    let usage = machine.state.usage();
    assert_eq!((usage.keys, usage.lock_requests, usage.sessions), (0, 0, 1));
}

#[test]
fn empty_entry_advances_the_position_and_unknown_entry_does_not() {
    let mut state = State::default();
    let entry = LogEntry { index: 1, term: 2, is_membership: false, payload: "".into() };
    assert_eq!(state.apply(&entry, Duration::ZERO, None), Ok(None));
    let unknown = LogEntry { index: 2, payload: vec![100].into(), ..entry };
    state.apply(&unknown, Duration::ZERO, None).unwrap_err();
    assert_eq!((state.meta().index, state.meta().term), (1, 2));
}

#[test]
fn membership_changes_pass_through_joint_consensus() {
    let member = |id| Member { id, name: format!("voter{id}") };
    let mut membership = Membership { voters: vec![member(1), member(2)], ..Membership::default() };
    let mut step = |change: MembershipChange| {
        change.apply(&mut membership);
        let ids = |members: &[Member]| members.iter().map(|member| member.id).collect::<Vec<_>>();
        (ids(&membership.voters), ids(&membership.outgoing), membership.learner.is_some())
    };
    let add = |id, replaces| MembershipChange::AddLearner(Learner { member: member(id), replaces });
    assert_eq!(step(add(9, None)), (vec![1, 2], vec![], true));
    assert_eq!(step(MembershipChange::DropLearner), (vec![1, 2], vec![], false));
    step(add(3, Some(1)));
    assert_eq!(step(MembershipChange::Promote), (vec![2, 3], vec![1, 2], false));
    assert_eq!(step(MembershipChange::LeaveJoint), (vec![2, 3], vec![], false));
    assert_eq!(step(MembershipChange::Remove(2)), (vec![3], vec![2, 3], false));
}
