//! Mistakes with directories never make a mesh serve from two histories, or lose the newer one.

use std::time::Duration;

use weft_strong::{Backup, Error, Output, Request, Role, VoterChange};

use crate::cluster::{CLIENT, Cluster};

/// Longer than an election, and than any voter waits before it gives way.
const SETTLE: Duration = Duration::from_secs(8);

/// Returns three voters with the keys `old` and `new`, and a backup that has only `old`.
fn group_with_backup() -> (Cluster, Backup) {
    let mut cluster = Cluster::new("abc");
    cluster.put("old").expect("a write");
    let backup = cluster.backup();
    cluster.put("new").expect("a write");
    cluster.run_for(Duration::from_secs(2));
    cluster.has_mistakes = true;
    (cluster, backup)
}

fn start(cluster: &mut Cluster, names: &str, voters: &str) {
    names.chars().for_each(|name| cluster.start(name, voters));
    cluster.run_for(SETTLE);
}

fn kill(cluster: &mut Cluster, names: &str) {
    names.chars().for_each(|name| cluster.kill(name));
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, peer: char, phrase: &str) {
    let result = cluster.call_on(peer, Request::OpenSession);
    assert!(
        matches!(&result, Err(Error::Unavailable(it)) if it.reason.contains(phrase)),
        "{result:?}"
    );
}

#[test]
fn restored_backup_gives_way_to_a_working_group_for_good() {
    for apart in [vec![], vec!['d']] {
        let (mut cluster, backup) = group_with_backup();
        cluster.recover('d', Some(backup));
        cluster.apart = apart;
        start(&mut cluster, "d", "d");
        cluster.heal();
        cluster.run_for(SETTLE);
        assert!(cluster.has("new") && cluster.call_on('d', Request::OpenSession).is_ok());
        assert!(cluster.status().problems[0].contains("(on a, b, c) was working"));

        kill(&mut cluster, "abcd");
        start(&mut cluster, "d", "d");
        start(&mut cluster, "abc", "abc");
        assert!(cluster.has("new") && cluster.voter('d').role == Role::Stopped);
    }
}

#[test]
fn unused_recovery_gives_way_when_the_majority_returns() {
    let (mut cluster, backup) = group_with_backup();
    kill(&mut cluster, "abc");
    cluster.recover('a', Some(backup));
    ["a", "b", "c"].into_iter().for_each(|name| start(&mut cluster, name, "abc"));
    assert!(cluster.has("new"));
}

#[test]
fn superseded_directory_brings_its_writes_back() {
    let (mut cluster, backup) = group_with_backup();
    kill(&mut cluster, "abc");
    cluster.recover('a', Some(backup));
    start(&mut cluster, "a", "abc");
    cluster.put("later").unwrap();
    start(&mut cluster, "bc", "abc");
    assert!(!cluster.has("new") && cluster.voter('b').role == Role::Stopped);

    kill(&mut cluster, "abc");
    cluster.recover('b', None);
    start(&mut cluster, "b", "abc");
    assert!(cluster.has("new"));
}

#[test]
fn recovery_on_every_host_leaves_one_group() {
    let (mut cluster, _) = group_with_backup();
    kill(&mut cluster, "abc");
    "abc".chars().for_each(|name| cluster.recover(name, None));
    start(&mut cluster, "abc", "abc");
    assert_eq!("abc".chars().filter(|&it| cluster.voter(it).role != Role::Stopped).count(), 1);
    assert!("abc".chars().all(|name| cluster.call_on(name, Request::OpenSession).is_ok()));
    assert!(cluster.has("new"));
}

#[test]
fn running_peer_follows_a_repeated_recovery() {
    let (mut cluster, backup) = group_with_backup();
    for _ in 0..2 {
        kill(&mut cluster, "abc");
        cluster.disks.clear();
        cluster.recover('a', Some(backup.clone()));
        start(&mut cluster, "a", "a");
        assert!(cluster.has("old") && cluster.put("later").is_ok());
    }
}

#[test]
fn running_peer_asks_for_its_restart_after_a_new_bootstrap() {
    let (mut cluster, _) = group_with_backup();
    kill(&mut cluster, "abc");
    cluster.disks.clear();
    start(&mut cluster, "abc", "abc");
    assert_refused(&mut cluster, CLIENT, "restart this peer");
    assert!(!cluster.status().problems.concat().contains("empty"));
}

#[test]
fn voter_whose_seeds_are_silent_creates_no_group() {
    let mut cluster = Cluster::default();
    cluster.unseeded = vec!['a'];
    start(&mut cluster, "a", "a");
    assert!(cluster.voter('a').problem.is_some_and(|it| it.contains("until a seed answers")));
    cluster.unseeded.clear();
    cluster.call_on('a', Request::OpenSession).unwrap();
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn groups_that_both_have_writes_serve_nothing_until_one_is_stopped() {
    for is_recovered in [false, true] {
        let (mut cluster, backup) = group_with_backup();
        if is_recovered {
            cluster.recover('d', Some(backup));
        }
        cluster.apart = vec!['d'];
        start(&mut cluster, "d", "d");
        cluster.call_on('d', Request::OpenSession).unwrap();
        cluster.heal();
        cluster.run_for(SETTLE);
        for name in "abcd".chars() {
            assert_refused(&mut cluster, name, "two groups");
            assert!(cluster.voter(name).problem.is_some());
        }
        assert!(!cluster.status().is_available);
        cluster.kill('d');
        assert!(cluster.has("new"));
        cluster.wait_for(|status| status.is_healthy);
    }
}

#[test]
fn rolled_back_majority_is_refused_and_does_not_overwrite_the_last_copy() {
    // In the second run, the restored voters pass the lost revision before they meet the client.
    for writes in [0, 9] {
        let (mut cluster, _) = group_with_backup();
        let copy = cluster.disks[&'b'].clone();
        cluster.kill('c');
        cluster.put("newest").unwrap();
        cluster.run_for(Duration::from_secs(2));
        kill(&mut cluster, "ab");
        cluster.disks.insert('b', copy);
        cluster.apart = vec!['b', 'c'];
        start(&mut cluster, "bc", "abc");
        (0..writes).for_each(|_| drop(cluster.call_on('b', Request::OpenSession).unwrap()));
        cluster.heal();
        assert_refused(&mut cluster, CLIENT, "which the group has lost");
        assert_refused(&mut cluster, 'b', "which a running peer has seen");
        cluster.node('b').request_status(0);
        cluster.expect(|it| matches!(it, Output::Status(0, it) if !it.is_available).then_some(()));

        start(&mut cluster, "a", "abc");
        kill(&mut cluster, "abc");
        cluster.recover('a', None);
        start(&mut cluster, "a", "abc");
        assert!(cluster.has("newest"));
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn intact_voter_halts_a_rolled_back_majority_that_has_reused_its_term() {
    // The rolled-back log ends before, at and after the end of the intact one.
    for writes in 0..3 {
        let (mut cluster, _) = group_with_backup();
        kill(&mut cluster, "abc");
        let mut copies = cluster.disks.clone();
        copies.remove(&'c');
        start(&mut cluster, "abc", "abc");
        cluster.put("newest").unwrap();
        cluster.put("newest").unwrap();
        cluster.run_for(SETTLE);
        kill(&mut cluster, "abcz");
        cluster.disks.extend(copies);
        cluster.start(CLIENT, "");
        start(&mut cluster, "ab", "abc");
        (0..writes).for_each(|_| drop(cluster.put("other").unwrap()));
        start(&mut cluster, "c", "abc");
        assert_refused(&mut cluster, CLIENT, "voter c has another history");
        assert!(!cluster.status().is_available);

        cluster.kill('c');
        let intact = cluster.disks.remove(&'c').unwrap();
        start(&mut cluster, "c", "abc");
        assert!(cluster.status().is_healthy && !cluster.has("newest"));
        kill(&mut cluster, "abc");
        cluster.disks.insert('c', intact);
        cluster.recover('c', None);
        start(&mut cluster, "c", "abc");
        assert!(cluster.has("newest"));
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn rolled_back_majority_changes_nothing_on_the_intact_voter_however_much_it_has_written() {
    // The rolled-back group has a lower, equal or higher term, and sends entries or a snapshot.
    for (lost_terms, new_terms) in [(0, 1), (1, 1), (1, 3), (3, 1)] {
        for writes in [4, 60] {
            let (mut cluster, _) = group_with_backup();
            let mut copies = cluster.disks.clone();
            copies.remove(&'c');
            for _ in 0..lost_terms {
                kill(&mut cluster, "abc");
                start(&mut cluster, "abc", "abc");
            }
            cluster.put("newest").unwrap();
            cluster.run_for(SETTLE);
            kill(&mut cluster, "abcz");
            cluster.disks.extend(copies);
            cluster.start(CLIENT, "");
            for _ in 0..new_terms {
                kill(&mut cluster, "ab");
                start(&mut cluster, "ab", "abc");
                (0..writes).for_each(|_| drop(cluster.put("other").unwrap()));
                cluster.run_for(SETTLE);
            }
            start(&mut cluster, "c", "abc");
            let is_available = cluster.status().is_available;

            kill(&mut cluster, "abc");
            cluster.recover('c', None);
            start(&mut cluster, "c", "abc");
            let found = (is_available, cluster.has("newest"), cluster.has("other"));
            assert_eq!(found, (false, true, false), "{lost_terms}, {new_terms}, {writes}");
        }
    }
}

#[test]
fn copy_from_before_the_group_grew_does_not_lead_beside_it() {
    for apart in [vec![], vec!['a']] {
        let mut cluster = Cluster::new("a");
        let copy = cluster.disks[&'a'].clone();
        start(&mut cluster, "bc", "abc");
        for name in ["b", "c"] {
            cluster.call(Request::Change(VoterChange::Add(name.into()))).unwrap();
        }
        cluster.put("new").unwrap();
        cluster.kill('a');
        cluster.disks.insert('a', copy);
        (cluster.apart, cluster.has_mistakes) = (apart, true);
        start(&mut cluster, "a", "abc");
        cluster.heal();
        cluster.run_for(SETTLE);
        assert!(cluster.voter('a').role != Role::Leader || cluster.voter('a').usage.keys == 1);
        cluster.kill('a');
        assert!(cluster.has("new"));
    }
}
