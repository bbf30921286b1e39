//! The life of a group on a perfect network. The simulator in `weft::sim` adds the faults.

mod cluster;
mod downtime;
mod expiry;
mod histories;
mod holders;
mod service;

use std::time::Duration;

use weft_strong::limits::CALL_TIMEOUT;
use weft_strong::{
    Command, Error, Expiry, LeaseEvent, LockEvent, LockSpec, Op, Output, Query, Reply, Request,
    Role, Row, Status, Txn, VoterChange,
};

use self::cluster::{CLIENT, Cluster, key};

fn voters(status: &Status) -> String {
    status.voters.iter().filter(|voter| voter.is_voter).map(|voter| &*voter.name).collect()
}

fn fill(cluster: &mut Cluster) {
    (0..40).for_each(|number| drop(cluster.put(&number.to_string()).expect("a write")));
}

fn refusal(cluster: &mut Cluster, change: VoterChange) -> String {
    match cluster.call(Request::Change(change)) {
        Err(Error::Refused(reason)) => reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

fn acquire(cluster: &mut Cluster, peer: char, waits: bool) -> u64 {
    let (id, ttl) = (cluster.next_id(), Duration::from_secs(5));
    let spec = LockSpec { name: "job".into(), ttl, value: "".into(), waits };
    cluster.node(peer).acquire(id, spec, CALL_TIMEOUT);
    id
}

fn next_event(cluster: &mut Cluster, id: u64) -> LockEvent {
    cluster.expect(|output| match output {
        Output::Lock(other, event) if *other == id => Some(event.clone()),
        _ => None,
    })
}

#[test]
fn values_survive_a_restart_of_all_voters() {
    for names in ["a", "abc"] {
        let mut cluster = Cluster::new(names);
        fill(&mut cluster);
        names.chars().for_each(|name| cluster.kill(name));
        names.chars().for_each(|name| cluster.start(name, names));
        assert!(cluster.has("0") && cluster.has("39") && !cluster.has("40"));
    }
}

#[test]
fn call_without_voters_is_not_configured() {
    let mut cluster = Cluster::default();
    cluster.start(CLIENT, "");
    assert_eq!(cluster.put("a"), Err(Error::NotConfigured));
}

#[test]
fn call_without_a_majority_names_the_unreachable_voters() {
    let mut cluster = Cluster::new("abc");
    cluster.kill('a');
    cluster.kill('c');
    cluster.run_for(Duration::from_secs(3));
    let Err(Error::Unavailable(outage)) = cluster.put("a") else { panic!("should be unavailable") };
    assert_eq!(outage.unreachable, ["a", "c"]);
    assert!(!cluster.status().is_available);
}

#[test]
fn different_voter_lists_form_no_group_and_are_reported() {
    let mut cluster = Cluster::default();
    cluster.start(CLIENT, "");
    cluster.start('a', "ab");
    cluster.start('b', "abc");
    cluster.run_for(Duration::from_secs(3));
    let status = cluster.status();
    assert_eq!(status.group, None);
    assert!(status.problems[0].contains("use the same list"), "{status:?}");
}

#[test]
fn each_voter_is_replaced_after_losing_its_directory() {
    let mut cluster = Cluster::new("abc");
    fill(&mut cluster);
    for name in "abc".chars() {
        cluster.kill(name);
        cluster.disks.remove(&name);
        cluster.start(name, "abc");
        assert_eq!(voters(&cluster.wait_for(|status| status.is_healthy)), "abc");
        let metrics = cluster.node(name).metrics().voter.unwrap();
        assert_eq!(metrics.snapshots_installed, 1);
    }
    assert!(cluster.has("0") && cluster.has("39"));
}

#[test]
fn one_snapshot_suffices_although_writes_continue() {
    let mut cluster = Cluster::new("abc");
    (0..3).for_each(|round| (0..40).for_each(|key| drop(cluster.put(&format!("{round}/{key}")))));
    let follower = if cluster.leader() == 'a' { 'b' } else { 'a' };
    cluster.kill(follower);
    fill(&mut cluster);
    cluster.start(follower, "abc");
    (0..3).for_each(|_| fill(&mut cluster));
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(cluster.node(follower).metrics().voter.unwrap().snapshots_installed, 1);
}

#[test]
fn read_does_not_wait_for_the_disks_of_followers() {
    let mut cluster = Cluster::new("abc");
    cluster.put("a").unwrap();
    let leader = cluster.leader();
    cluster.slow_disks = "abc".chars().filter(|&name| name != leader).collect();
    cluster.node(CLIENT).call(0, Request::OpenSession, CALL_TIMEOUT);
    cluster.run_for(Duration::from_millis(50));
    assert!(cluster.has("a"));
}

#[test]
fn group_grows_is_replaced_and_shrinks() {
    let mut cluster = Cluster::new("a");
    fill(&mut cluster);
    "bcd".chars().for_each(|name| cluster.start(name, "abcd"));
    cluster
        .wait_for(|status| status.voters.iter().filter(|it| it.role == Role::Standby).count() == 3);
    for (change, expected) in [
        (VoterChange::Add("b".into()), "ab"),
        (VoterChange::Add("c".into()), "abc"),
        (VoterChange::Replace("a".into(), "d".into()), "bcd"),
        (VoterChange::Remove("b".into()), "cd"),
        (VoterChange::Remove("c".into()), "d"),
        (VoterChange::Replace("d".into(), "a".into()), "a"),
    ] {
        assert_eq!(cluster.call(Request::Change(change)), Ok(Reply::Done), "towards {expected}");
        assert_eq!(voters(&cluster.wait_for(|status| status.is_settled)), expected);
        assert!(expected.contains(cluster.leader()) && cluster.has("39"));
    }
}

#[test]
fn removal_of_a_learner_takes_effect_across_a_change_of_the_leader() {
    let mut cluster = Cluster::new("abc");
    let has = |role| move |status: &Status| status.voters.iter().any(|it| it.role == role);
    cluster.start('d', "abcd");
    cluster.wait_for(has(Role::Standby));
    cluster.slow_disks = vec!['d'];
    cluster.call(Request::Change(VoterChange::Add("d".into()))).unwrap_err();
    let leader = cluster.leader();
    cluster.node(CLIENT).call(0, Request::Change(VoterChange::Remove("d".into())), CALL_TIMEOUT);
    cluster.run_for(Duration::from_millis(5));
    cluster.kill(leader);
    cluster.expect(|output| matches!(output, Output::Reply(0, Ok(Reply::Done))).then_some(()));
    assert!(!has(Role::Learner)(&cluster.status()));
}

#[test]
fn impossible_voter_changes_are_refused() {
    let mut cluster = Cluster::new("abc");
    assert!(refusal(&mut cluster, VoterChange::Add("d".into())).contains("--strong-dir"));
    assert!(refusal(&mut cluster, VoterChange::Remove("d".into())).contains("a, b, c"));
    cluster.kill('c');
    cluster.run_for(Duration::from_secs(5));
    assert!(refusal(&mut cluster, VoterChange::Remove("a".into())).contains("majority"));
    assert!(refusal(&mut Cluster::new("a"), VoterChange::Remove("a".into())).contains("last"));
}

#[test]
fn leaving_leader_hands_over_without_an_election_timeout() {
    let mut cluster = Cluster::new("abc");
    let old = cluster.leader();
    cluster.node(old).leave();
    cluster.run_for(Duration::from_millis(200));
    assert!(cluster.node(old).has_left());
    assert_ne!(cluster.leader(), old);
}

#[test]
fn leaving_reader_returns_its_lease_so_that_writes_do_not_wait() {
    let mut cluster = Cluster::new("abc");
    cluster.start('r', "");
    cluster.node('r').lease(vec!["test".into()]);
    cluster.run_for(Duration::from_secs(2));
    cluster.expect(|it| matches!(it, Output::Lease(LeaseEvent::ValidUntil(_))).then_some(()));
    cluster.node('r').leave();
    assert!(!cluster.node('r').has_left());
    cluster.run_for(Duration::from_millis(20));
    assert!(cluster.node('r').has_left());
    assert!(matches!(cluster.outputs.last(), Some(Output::Lease(LeaseEvent::Clear))));
    cluster.kill('r');

    let (id, put) = (cluster.next_id(), Op::Put(key("a"), "".into(), Expiry::Never));
    let command = Command::Txn(Txn { then: vec![put], ..Txn::default() });
    cluster.node(CLIENT).call(id, Request::Command(command), Duration::from_millis(300));
    assert!(cluster.expect(|output| match output {
        Output::Reply(_, result) => Some(result.is_ok()),
        _ => None,
    }));
}

#[test]
fn lock_passes_to_the_waiter_with_a_higher_token() {
    let mut cluster = Cluster::new("abc");
    let holder = acquire(&mut cluster, CLIENT, true);
    let LockEvent::Held(first, _) = next_event(&mut cluster, holder) else { panic!("not held") };
    let attempt = acquire(&mut cluster, 'a', false);
    assert_eq!(next_event(&mut cluster, attempt), LockEvent::Busy);
    let waiter = acquire(&mut cluster, 'b', true);
    cluster.run_for(Duration::from_secs(20));
    let is_renewal = |it: &_| matches!(it, Output::Lock(id, LockEvent::Held(..)) if *id == holder);
    assert!(cluster.outputs.drain(..).all(|output| is_renewal(&output)));

    cluster.node(CLIENT).release(holder);
    assert!(matches!(next_event(&mut cluster, waiter), LockEvent::Held(token, _) if token > first));
}

#[test]
fn write_invalidates_a_leased_reader_before_its_reply() {
    let mut cluster = Cluster::new("abc");
    cluster.node('c').lease(vec!["test".into()]);
    cluster.expect(|it| matches!(it, Output::Lease(LeaseEvent::ValidUntil(_))).then_some(()));
    cluster.put("a").unwrap();
    let expected = LeaseEvent::Invalidate(vec![key("a")]);
    assert!(
        cluster.outputs.iter().any(|it| matches!(it, Output::Lease(event) if *event == expected))
    );
}

#[test]
fn backup_has_all_values() {
    let mut cluster = Cluster::new("abc");
    fill(&mut cluster);
    let backup = cluster.backup();
    assert_eq!(backup.rows.iter().filter(|row| matches!(row, Row::Value(..))).count(), 40);
}

#[test]
fn finished_removal_survives_a_restart() {
    let mut cluster = Cluster::new("ab");
    let kept = cluster.leader();
    let removed = if kept == 'a' { 'b' } else { 'a' };
    cluster.call(Request::Change(VoterChange::Remove(removed.into()))).unwrap();
    cluster.kill('a');
    cluster.kill('b');
    cluster.start(kept, "ab");
    assert_eq!(voters(&cluster.wait_for(|status| status.is_settled)), kept.to_string());
}

#[test]
fn voter_that_lists_only_itself_in_a_larger_group_is_reported() {
    let mut cluster = Cluster::new("a");
    cluster.start('b', "ab");
    cluster.run_for(Duration::from_secs(1));
    cluster.call(Request::Change(VoterChange::Add("b".into()))).unwrap();
    let status = cluster.wait_for(|status| status.is_settled);
    assert!(!status.is_healthy && cluster.voter('a').problem.is_some());
    assert!(status.problems[0].starts_with("voter a lists only itself"), "{status:?}");
}

#[test]
fn reads_in_flight_are_limited_by_the_size_that_their_results_can_have() {
    let mut cluster = Cluster::new("a");
    let read = Txn { then: vec![Op::Get(key("a"))], ..Txn::default() };
    for id in 1_000..2_000 {
        cluster.node(CLIENT).call(id, Request::Query(Query::Txn(read.clone())), CALL_TIMEOUT);
    }
    cluster.expect(|output| matches!(output, Output::Reply(1_000, Ok(_))).then_some(()));
    assert_eq!(cluster.outputs.len(), 127);
    cluster.expect(|output| matches!(output, Output::Reply(1_999, Ok(_))).then_some(()));
}

#[test]
fn client_follows_a_recovered_group_that_blocks_locks_and_grows() {
    let mut cluster = Cluster::new("abc");
    fill(&mut cluster);
    let before = cluster.status();
    "abc".chars().for_each(|name| cluster.kill(name));
    cluster.recover('b', None);
    cluster.disks.retain(|&name, _| name == 'b');
    "abc".chars().for_each(|name| cluster.start(name, "abc"));
    let status = cluster.wait_for(|status| status.is_available);
    assert!(status.group != before.group && voters(&status) == "b");
    assert!(!status.is_healthy && status.problems.concat().contains("another 300 s"), "{status:?}");
    assert!(status.usage.revision > before.usage.revision);
    assert!(cluster.has("39") && cluster.put("new").is_ok());
    let attempt = acquire(&mut cluster, CLIENT, false);
    let event = next_event(&mut cluster, attempt);
    assert!(matches!(event, LockEvent::Failed(Error::Unavailable(_))), "{event:?}");
    assert_eq!(cluster.call(Request::Change(VoterChange::Add("a".into()))), Ok(Reply::Done));
}

#[test]
fn group_is_not_healthy_until_every_voter_has_applied_a_change() {
    let mut cluster = Cluster::new("abcde");
    let leader = cluster.leader();
    let followers: Vec<_> = "abcde".chars().filter(|&name| name != leader).collect();
    cluster.slow_disks = vec![followers[0]];
    cluster.call(Request::Change(VoterChange::Remove(followers[1].into()))).unwrap();
    let status = cluster.status();
    assert!(status.is_available && !status.is_healthy, "{status:?}");
    assert_eq!(status.problems.last().unwrap(), "a change of the voters is in progress");

    cluster.slow_disks.clear();
    cluster.wait_for(|status| status.is_healthy);
}
