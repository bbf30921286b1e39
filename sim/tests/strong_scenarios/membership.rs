//! The creation of a group, and changes of its voters.

use weft::strong::raw::{Reply, Request, VoterChange};
use weft::strong::{Error, Role};

use crate::cluster::{BUG, Cluster, NAMES, ms, secs, voters_of};

fn remove(host: usize) -> Request {
    Request::Change(VoterChange::Remove(NAMES[host].into()))
}

#[test]
pub(crate) fn empty_voters_do_not_outvote_the_survivor() {
    // With `a` among them, the empty voters include the one that may create a group.
    for (survivor, wiped) in [(2, [0, 1]), (0, [1, 2])] {
        // Only the restarted voters get an injected bug, so that the first group forms properly.
        let bug = BUG.take();
        let mut cluster = Cluster::new(3, 0);
        BUG.set(bug);
        cluster.put(0, 1).unwrap();
        cluster.run(ms(200));
        cluster.isolate(survivor, true);
        wiped.into_iter().for_each(|host| cluster.restart_empty(host));
        cluster.run(secs(6));
        for host in wiped {
            assert_eq!(cluster.voter(host).role, Role::Forming, "a second group has formed");
        }
        cluster.isolate(survivor, false);
        cluster.wait("they meet", |it| wiped.iter().all(|&h| it.voter(h).role == Role::Standby));
        assert!(matches!(cluster.get(wiped[0]), Err(Error::Unavailable(_))));
        assert!(cluster.leaders().is_empty());
        assert_eq!(cluster.voter(survivor).usage.keys, 1);
    }
}

#[test]
fn only_the_first_voter_creates_the_group() {
    let mut cluster = Cluster::unformed(1, 3, 0);
    // `b` and `c` reach everyone, but `a` never hears `c` accept.
    cluster.sim.cut(2, 0, true);
    cluster.run(secs(10));
    assert!((0..3).all(|host| cluster.status(host).group.is_none()));
    cluster.sim.mend();
    cluster.wait_until_healthy();
}

#[test]
fn first_election_waits_until_all_voters_have_joined() {
    let mut cluster = Cluster::unformed(1, 3, 0);
    cluster.wait("c has an ID", |it| it.voter(2).disk_writes == 1);
    cluster.sim.disk_mut(2).is_stalled = true;
    cluster.run(secs(6));
    assert!(cluster.status(1).group.is_some());
    assert!(matches!(cluster.put(0, 1), Err(Error::Unavailable(_))));
    cluster.sim.disk_mut(2).is_stalled = false;
    cluster.put(0, 1).unwrap();
}

#[test]
fn client_forgets_group_whose_creator_failed_to_store_it() {
    let mut cluster = Cluster::unformed(1, 3, 1);
    cluster.wait("a has an ID", |it| it.voter(0).disk_writes == 1);
    let disk = cluster.sim.disk_mut(0);
    (disk.is_failing, disk.survival) = (true, 0.0);
    cluster.wait("the client hears of the group", |it| it.status(3).group.is_some());
    cluster.crash(0);
    cluster.sim.disk_mut(0).is_failing = false;
    cluster.start(0);
    cluster.wait_until_healthy();
    cluster.put(3, 1).unwrap();
}

#[test]
fn isolated_leader_cannot_shrink_the_group() {
    let mut cluster = Cluster::new(3, 1);
    let [leader, first, second] = cluster.roles();
    cluster.put(leader, 1).unwrap();
    cluster.isolate(leader, true);
    for call in [first, second].map(|host| cluster.submit(leader, remove(host))) {
        cluster.sim.block_on(call).unwrap_err();
    }
    cluster.put(first, 2).unwrap();
    cluster.put(leader, 3).unwrap_err();
    cluster.isolate(leader, false);
    assert_eq!(voters_of(&cluster.wait_until_healthy()), ["a", "b", "c"]);
    assert_eq!(cluster.get(3), Ok(Some(2)));
}

#[test]
pub(crate) fn removed_leader_steps_down() {
    let mut cluster = Cluster::new(3, 1);
    let leader = cluster.leader();
    let removal = cluster.submit(3, remove(leader));
    cluster.run(ms(100));
    assert_eq!(cluster.voter(leader).role, Role::Standby, "the removed voter still leads");
    assert_eq!(cluster.sim.block_on(removal), Ok(Reply::Done));
    cluster.crash(leader);
    cluster.put(3, 1).unwrap();
}

#[test]
fn snapshot_installed_during_reconfiguration_replaces_the_membership() {
    let mut cluster = Cluster::new(3, 2);
    let [leader, old, lagging] = cluster.roles();
    cluster.crash(lagging);
    cluster.crash(3);
    cluster.lists[3] = NAMES[..4].to_vec();
    cluster.start(3);
    cluster.wait("d has joined", |it| it.voter(3).role == Role::Standby);
    cluster.run(ms(100));
    // The new voter stays a learner while the lagging one installs its snapshot.
    cluster.sim.disk_mut(3).is_stalled = true;
    let change = VoterChange::Replace(NAMES[old].into(), "d".into());
    let replacement = cluster.client(4).call(Request::Change(change), secs(30));
    (0..20).for_each(|value| _ = cluster.put(4, value).unwrap());
    cluster.start(lagging);
    cluster.wait("a snapshot is installed", |it| it.voter(lagging).snapshots_installed == 1);
    assert!(voters_of(&cluster.status(4)).contains(&NAMES[old]));
    cluster.sim.disk_mut(3).is_stalled = false;
    assert_eq!(cluster.sim.block_on(replacement), Ok(Reply::Done));
    cluster.run(ms(300));
    // These two are a majority only of the new voters, which must also survive a restart.
    [leader, old, lagging].into_iter().for_each(|host| cluster.crash(host));
    cluster.start(lagging);
    cluster.wait_for_successor(leader);
    assert_eq!(cluster.get(4), Ok(Some(19)));
}

#[test]
fn every_voter_can_be_wiped_in_turn() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(3, 1).unwrap();
    for host in 0..3 {
        cluster.restart_empty(host);
        assert_eq!(voters_of(&cluster.wait_until_healthy()), ["a", "b", "c"]);
    }
    assert_eq!(cluster.get(3), Ok(Some(1)));
}
