//! Tests of disaster recovery.

use tempfile::tempdir;

use super::sample::{self, REVISION, value_row};
use super::{assert_fails, content, fill, model};
use crate::{
    Backup, Directory, DiskWrite, Group, HardState, Identity, Membership, Meta, Row, RowKey,
    Stored, recover,
};

fn group(stored: &Stored) -> Group {
    stored.identity.clone().and_then(|identity| identity.group).expect("the voter has a group")
}

fn values(stored: &Stored) -> Vec<Row> {
    stored.rows.values().filter(|row| row.key() != RowKey::Meta).cloned().collect()
}

fn backed_up_values() -> [Row; 3] {
    [
        value_row("plain", "kept", 1_002, None),
        value_row("stale", "expires", 1_003, Some((1_000, 1))),
        value_row("timed", "old", 1_003, Some((60_000, 1))),
    ]
}

#[test]
fn directory_becomes_a_successor_with_its_uncommitted_writes() {
    let directory = tempdir().unwrap();
    fill(directory.path(), &sample::writes());
    let recovered = recover(directory.path(), None, None, 1, 0).unwrap();
    let revision = REVISION + 4;
    assert_eq!((&*recovered.name, recovered.revision, recovered.keys), ("a", revision, 3));

    let stored = content(directory.path(), "a").unwrap();
    let member = stored.identity.clone().unwrap().member;
    assert!(member.id > 4 && recovered.group != 70);
    let voters = vec![member];
    let (id, founders) = (recovered.group, voters.clone());
    assert_eq!(
        group(&stored),
        Group { id, ancestors: vec![60, 70], founders, first_revision: revision }
    );
    let membership = Membership { voters, ..Membership::default() };
    let meta =
        Meta { index: 1, term: 1, revision, membership, has_leases: true, blocks_grants: true };
    assert_eq!(stored.rows[&RowKey::Meta], Row::Meta(meta));
    assert_eq!(stored.hard_state, HardState { term: 1, vote: 0, commit: 1 });
    assert_eq!(stored.entries, []);
    let expected = [
        value_row("late", "uncommitted", REVISION + 2, None),
        value_row("plain", "kept", 1_002, None),
        value_row("timed", "new", REVISION + 2, Some((60_000, 1))),
    ];
    assert_eq!(values(&stored), expected);
}

#[test]
fn backup_fills_a_new_directory_and_revisions_follow_the_wall_clock() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("new");
    let recovered = recover(&path, Some("z"), Some(sample::backup()), 1, 5_000).unwrap();
    assert_eq!((&*recovered.name, recovered.revision, recovered.keys), ("z", 5_000, 3));
    let stored = content(&path, "z").unwrap();
    assert_eq!(group(&stored).ancestors, [60, 70]);
    assert_eq!(values(&stored), backed_up_values());
}

#[test]
fn backup_over_a_directory_supersedes_both_groups_and_their_revisions() {
    let directory = tempdir().unwrap();
    fill(directory.path(), &sample::writes());
    let Backup { group: old, rows } = sample::backup();
    let backup = Backup { group: Group { id: 80, ..old }, rows };
    let recovered = recover(directory.path(), None, Some(backup), 1, 0).unwrap();
    assert_eq!(recovered.revision, REVISION + 4);
    let stored = content(directory.path(), "a").unwrap();
    assert_eq!(group(&stored).ancestors, [60, 70, 80]);
    assert_eq!(values(&stored), backed_up_values());
}

#[test]
fn repeated_recovery_extends_the_ancestry_and_can_rename_the_voter() {
    let directory = tempdir().unwrap();
    fill(directory.path(), &sample::writes());
    let first = recover(directory.path(), None, None, 1, 0).unwrap();
    let second = recover(directory.path(), Some("z"), None, 1, 0).unwrap();
    assert!(second.group != first.group && second.revision > first.revision);
    assert_eq!(group(&content(directory.path(), "z").unwrap()).ancestors, [60, 70, first.group]);
}

#[test]
fn running_voter_is_refused() {
    let directory = tempdir().unwrap();
    fill(directory.path(), &sample::writes());
    let running = Directory::open(directory.path(), "a").unwrap();
    for backup in [None, Some(sample::backup())] {
        assert_fails(recover(directory.path(), None, backup, 1, 0), &["stop that voter"]);
    }
    drop(running);
    assert_eq!(content(directory.path(), "a").unwrap(), model(&sample::writes()));
}

#[test]
fn missing_state_or_name_is_refused_without_creating_a_directory() {
    let parent = tempdir().unwrap();
    let (path, backup) = (parent.path().join("typo"), || Some(sample::backup()));
    assert_fails(recover(&path, Some("a"), None, 1, 0), &["typo", "holds no group's state"]);
    assert_fails(recover(&path, None, backup(), 1, 0), &["give the name"]);
    assert_fails(recover(&path, Some(""), backup(), 1, 0), &["empty or overlong name"]);
    assert!(!path.exists());

    fill(&path, &[DiskWrite { identity: Some(sample::identity()), ..DiskWrite::default() }]);
    assert_fails(recover(&path, None, None, 1, 0), &["holds no group's state"]);
}

#[test]
fn superseded_directory_is_recovered_with_its_writes() {
    let directory = tempdir().unwrap();
    let [first, second] = sample::writes();
    let identity = Some(Identity { is_superseded: true, ..sample::identity() });
    fill(directory.path(), &[first, DiskWrite { identity, ..second }]);
    assert_eq!(recover(directory.path(), None, None, 1, 0).unwrap().revision, REVISION + 4);
    assert!(!content(directory.path(), "a").unwrap().identity.unwrap().is_superseded);
}

#[test]
fn state_that_a_backup_replaces_can_be_restored_even_after_a_repetition() {
    let directory = tempdir().unwrap();
    fill(directory.path(), &sample::writes());
    for seed in [1, 2] {
        recover(directory.path(), None, Some(sample::backup()), seed, 0).unwrap();
    }
    let replaced = Backup::read(&directory.path().join("replaced-0000000000000046.backup"));
    recover(directory.path(), None, Some(replaced.unwrap()), 3, 0).unwrap();
    let late = value_row("late", "uncommitted", REVISION + 2, None);
    assert!(values(&content(directory.path(), "a").unwrap()).contains(&late));
}

#[test]
fn entry_of_a_later_release_is_refused() {
    let directory = tempdir().unwrap();
    let mut writes = sample::writes();
    writes[1].entries[1].payload = vec![100].into();
    fill(directory.path(), &writes);
    assert_fails(recover(directory.path(), None, None, 1, 0), &["cannot read log entry 22"]);
    assert_eq!(content(directory.path(), "a").unwrap(), model(&writes));
}
