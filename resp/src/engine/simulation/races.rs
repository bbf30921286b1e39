//! Forces one race for each safeguard that random runs rarely need, with and without it.

use std::pin::pin;
use std::task::{Context, Waker};

use weft::sim::{Draw, PeerAt};

use super::cluster::{Cluster, ConnectionId, DATABASE_BYTES_MAX, Settings};
use super::guarantees::{converged, partition, three_agents};
use super::value::Value::{Integer, Null};
use super::{millis, seconds};
use crate::bugs::Bug;

/// Asserts that `is_correct` holds, but not with the injected bug.
#[track_caller]
pub(super) fn assert_safeguard_works(bug: Bug, is_correct: fn(Settings) -> bool) {
    let mut settings = Settings::default();
    assert!(is_correct(settings.clone()), "the safeguard failed");
    settings.bug = Some(bug);
    assert!(!is_correct(settings), "the injected bug had no effect");
}

/// Writes so much incompressible data that replicating it takes several round trips.
fn send_backlog(cluster: &mut Cluster, id: ConnectionId) {
    let mut rng = Draw::new(1);
    let noise: String = (0..4_000).map(|_| format!("{:x}", rng.bits())).collect();
    let pairs: String = (0..14).map(|key| format!(" {key} {noise}")).collect();
    cluster.send(id, &format!("MSET{pairs}"));
}

#[test]
fn leader_fetches_the_writes_of_a_returning_agent_before_serving_it() {
    assert_safeguard_works(Bug::IgnoresReturns, |settings| {
        let (mut cluster, [_, follower, _]) = three_agents(settings);
        partition(&mut cluster, follower);
        cluster.run_for(seconds(3));
        let id = cluster.connect(follower);
        send_backlog(&mut cluster, id);
        cluster.reply(id);
        assert_eq!(cluster.call(follower, "SET lock first NX"), "OK".into());
        cluster.sim.mend();
        cluster.sim.links_mut().delay = millis(10);
        cluster.run_until("the agent follows", |cluster| cluster.is_following(follower));
        cluster.call(follower, "SET lock second NX") == Null
    });
}

/// Returns whether a successor counts the last increment of a leader that leaves with a backlog.
fn handover_keeps_the_count(settings: Settings) -> bool {
    let (mut cluster, [leader, follower, _]) = three_agents(settings);
    // A peer that acknowledges nothing closes the send window for a second.
    let slow = cluster.sim.start("slow");
    cluster.run_for(seconds(2));
    cluster.sim.pause(slow, true);
    let id = cluster.connect(leader);
    send_backlog(&mut cluster, id);
    cluster.run_until("the backlog is in flight", |cluster| cluster.is_writing(leader));
    cluster.send(id, "INCR counter");
    cluster.run_for(millis(10));
    assert!(cluster.is_writing(leader));
    cluster.leave(leader);
    cluster.run_for(millis(10));
    let sum = cluster.call(follower, "INCR counter");
    assert_eq!([cluster.reply(id), cluster.reply(id)], ["OK".into(), Integer(1)]);
    sum == Integer(2)
}

#[test]
fn leaving_leader_finishes_its_writes_before_it_promises() {
    assert_safeguard_works(Bug::PromisesEarly, handover_keeps_the_count);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn successor_waits_for_the_barrier() {
    assert_safeguard_works(Bug::SkipsBarrier, handover_keeps_the_count);
}

#[test]
fn writes_in_flight_at_a_long_pause_are_neither_applied_nor_acknowledged() {
    assert_safeguard_works(Bug::VersionsLateWrites, |settings| {
        let (mut cluster, [leader, follower, _]) = three_agents(settings);
        let id = cluster.connect(leader);
        cluster.send(id, "MSET replaced old deleted old untouched old");
        cluster.run_until("the write is in flight", |cluster| cluster.is_writing(leader));
        cluster.sim.pause(leader, true);
        cluster.run_until("another agent leads", |cluster| cluster.leaders().len() == 2);
        cluster.pipeline(follower, &["MSET replaced new deleted new", "DEL deleted"]);
        cluster.run_for(millis(100));
        cluster.sim.pause(leader, false);
        cluster.converge().expect("the agents converge");
        let values = cluster.call(leader, "MGET replaced deleted untouched");
        values.items() == ["new".into(), Null, Null]
            && cluster.is_closed(id)
            && cluster.receive(id).is_none()
    });
}

#[test]
fn one_bad_link_does_not_stop_a_new_leader() {
    assert_safeguard_works(Bug::WaitsForSilent, |settings| {
        let (mut cluster, [leader, a, b]) = three_agents(settings);
        // It relays the probes and records of the other two, but not their messages.
        let relay = cluster.start(3);
        [leader, relay].into_iter().for_each(|peer| cluster.sim.stop_relaying(peer));
        cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
        cluster.cut(a, b, true);
        cluster.cut(b, a, true);
        cluster.leave(leader);
        cluster.run_until("the leader exits", |cluster| !cluster.sim.is_alive(leader));
        cluster.call(relay, "INCR counter") == Integer(1)
    });
}

#[test]
fn change_of_leader_aborts_watches() {
    assert_safeguard_works(Bug::IgnoresWatches, |settings| {
        let (mut cluster, [leader, follower, _]) = three_agents(settings);
        let id = cluster.connect(follower);
        cluster.send(id, "WATCH key");
        cluster.reply(id);
        cluster.leave(leader);
        cluster.run_until("the leader exits", |cluster| !cluster.sim.is_alive(leader));
        let replies = ["MULTI", "SET key 1", "EXEC"].map(|command| {
            cluster.send(id, command);
            cluster.reply(id)
        });
        replies[2] == Null
    });
}

#[test]
fn failed_lock_attempt_waits_for_the_write_of_a_rust_peer() {
    assert_safeguard_works(Bug::OmitsForeignWrites, |settings| {
        let (mut cluster, [leader, follower, _]) = three_agents(settings);
        cluster.call(follower, "SET warm 1");
        let peer = cluster.sim.start("embedded");
        let values = cluster.sim.replicated(peer, "redis0", DATABASE_BYTES_MAX);
        cluster.run_for(seconds(3));
        cluster.cut(peer, follower, true);
        let owner = b"first".to_vec();
        let mut write = pin!(values.set("lock", &owner).into_future());
        let mut context = Context::from_waker(Waker::noop());
        cluster.run_until("the write completes", |_| write.as_mut().poll(&mut context).is_ready());
        cluster.run_until("the leader has the lock", |c| c.call(leader, "GET lock") != Null);
        assert_eq!(cluster.call(follower, "SET lock second NX"), Null);
        cluster.call(follower, "GET lock") == "first".into()
    });
}

/// Makes a forwarded write time out during `fault`. Returns whether it never ran.
fn timed_out_write_lapses(settings: Settings, fault: fn(&mut Cluster, [PeerAt; 3])) -> bool {
    let (mut cluster, agents) = three_agents(Settings { clock_skew: seconds(3), ..settings });
    assert_eq!(cluster.call(agents[1], "SET flag kept"), "OK".into());
    fault(&mut cluster, agents);
    assert!(cluster.call(agents[1], "SET flag late").is_error("ERR contact with the leader"));
    cluster.sim.mend();
    cluster.run_for(seconds(3));
    // The channel is ordered, so the leader has now received the earlier request.
    assert_eq!(cluster.call(agents[1], "INCR counter"), Integer(1));
    converged(&mut cluster, "flag") == "kept".into()
}

#[test]
fn request_lapses_behind_a_broken_link() {
    assert_safeguard_works(Bug::IgnoresDeadlines, |settings| {
        timed_out_write_lapses(settings, |c, [leader, follower, other]| {
            c.sim.stop_relaying(other);
            c.cut(follower, leader, true)
        })
    });
}

#[test]
fn request_lapses_at_a_stalled_leader() {
    assert_safeguard_works(Bug::IgnoresDeadlines, |settings| {
        timed_out_write_lapses(settings, |c, [leader, ..]| c.stall(leader, seconds(6)))
    });
}
