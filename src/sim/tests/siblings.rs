//! Scripted scenarios for causal namespaces.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use futures_util::future::try_join_all;

use super::replicated::{finish, get, set, write};
use crate::replicated::{Replicated, ReplicatedBuilder, ReplicatedError, Sibling};
use crate::sim::{PeerAt, Sim};
use crate::types::Raw;
use crate::{Mesh, VectorClock};

const SECOND: Duration = Duration::from_secs(1);
pub(super) const SETTLE: Duration = Duration::from_secs(40);

type Replica = Replicated<Vec<u8>>;
pub(super) type Builder = ReplicatedBuilder<Vec<u8>>;

/// Resolves to the sorted union of the siblings' bytes.
fn union(builder: Builder) -> Builder {
    builder.resolve("union", |siblings| {
        let items: BTreeSet<u8> = siblings.into_iter().flat_map(|sibling| sibling.value).collect();
        items.into_iter().collect()
    })
}

pub(super) fn open(
    sim: &mut Sim,
    peer: PeerAt,
    configure: impl FnOnce(Builder) -> Builder,
) -> Replica {
    sim.open_replicated_with(peer, "carts", Raw, |builder| configure(builder).open_unsynced())
        .unwrap()
}

pub(super) fn causal_mesh<const N: usize>(
    configure: impl Fn(Builder) -> Builder,
) -> (Sim, [PeerAt; N], [Replica; N]) {
    let mut sim = Sim::new(1);
    let peers = std::array::from_fn(|number| sim.start(&format!("peer-{number}")));
    let replicas = peers.map(|peer| open(&mut sim, peer, &configure));
    sim.run_until("all replicas synchronise", SETTLE, |sim| {
        sim.agree() && replicas.iter().all(|replica| replica.state().is_whole)
    });
    (sim, peers, replicas)
}

/// Returns three replicas on which `ann` has the siblings `ab` and `ac`, both written after `a`.
fn conflict(configure: impl Fn(Builder) -> Builder) -> (Sim, [PeerAt; 3], [Replica; 3]) {
    let (mut sim, peers, replicas) = causal_mesh(configure);
    write(&mut sim, peers[2], replicas[2].set("ann", &b"a".to_vec()).acked(2)).unwrap();
    sim.split(&[0], &[1, 2], true);
    set(&mut sim, peers[0], &replicas[0], "ann", "ab");
    sim.run_for(SECOND);
    set(&mut sim, peers[1], &replicas[1], "ann", "ac");
    sim.mend();
    sim.run_for(SETTLE);
    (sim, peers, replicas)
}

pub(super) fn values(replica: &Replica) -> Vec<String> {
    let text = |sibling: Sibling<_>| String::from_utf8(sibling.value).unwrap();
    replica.siblings("ann").unwrap().into_iter().map(text).collect()
}

pub(super) fn clock(replica: &Replica) -> VectorClock {
    replica.get_with_clock("ann").unwrap().unwrap().1
}

#[test]
fn concurrent_writes_are_siblings_until_next_write() {
    let (mut sim, peers, replicas) = conflict(union);
    let siblings = replicas[0].siblings("ann").unwrap();
    assert!(siblings[0].clock.is_concurrent(&siblings[1].clock));
    for replica in &replicas {
        assert_eq!(values(replica), ["ab", "ac"]);
        assert_eq!(replica.siblings("ann").unwrap(), siblings);
        assert_eq!((get(replica, "ann").unwrap(), replica.state().conflicts), ("abc".into(), 1));
        let meta = replica.meta("ann").unwrap().unwrap();
        assert_eq!((meta.clock.len(), meta.bytes, meta.clock), (3, 4, clock(replica)));
        assert_eq!(replica.scan("").next().unwrap().1.unwrap(), b"abc");
    }
    let add = |cart: Option<Vec<u8>>| Some([cart.unwrap(), b"d".to_vec()].concat());
    finish(&mut sim, peers[2], replicas[2].update("ann", add)).unwrap();
    sim.run_for(SECOND);
    for replica in &replicas {
        assert_eq!((values(replica), replica.len()), (vec!["abcd".to_owned()], 1));
        assert!(siblings.iter().all(|sibling| sibling.clock.happens_before(&clock(replica))));
        assert_eq!(replica.state().conflicts, 1);
    }
}

#[test]
fn ordered_writes_do_not_conflict_despite_clock_skew() {
    let (mut sim, peers, replicas) = causal_mesh::<2>(Builder::causal);
    sim.set_calendar_wrong(peers[1], 30 * SECOND, true);
    let mut previous = VectorClock::new();
    for (turn, value) in ["a", "b", "c", "d"].into_iter().enumerate() {
        let set = replicas[turn % 2].set("ann", &value.into()).acked(1);
        write(&mut sim, peers[turn % 2], set).unwrap();
        assert!(previous.happens_before(&clock(&replicas[0])));
        previous = clock(&replicas[0]);
    }
    for replica in &replicas {
        assert_eq!((values(replica), replica.state().conflicts), (vec!["d".to_owned()], 0));
    }
}

#[test]
fn write_after_clock_supersedes_write_that_has_not_arrived_despite_clock_skew() {
    let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
    sim.set_calendar_wrong(b, 30 * SECOND, true);
    sim.split(&[0], &[1], true);
    set(&mut sim, a, &replicas[0], "ann", "read");
    let read = clock(&replicas[0]);
    write(&mut sim, b, replicas[1].set("ann", &b"next".to_vec()).after(&read)).unwrap();
    assert!(read.happens_before(&clock(&replicas[1])));
    sim.mend();
    sim.run_for(SETTLE);
    for replica in &replicas {
        assert_eq!((values(replica), replica.state().conflicts), (vec!["next".to_owned()], 0));
    }
}

#[test]
fn counter_days_ahead_does_not_advance_versions() {
    let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
    sim.set_calendar_wrong(a, 2 * 86_400 * SECOND, false);
    set(&mut sim, b, &replicas[1], "bob", "now");
    sim.split(&[0], &[1], true);
    set(&mut sim, a, &replicas[0], "ann", "first");
    write(&mut sim, b, replicas[1].set("ann", &b"next".to_vec()).after(&clock(&replicas[0])))
        .unwrap();
    let [now, next] = ["bob", "ann"].map(|key| replicas[1].meta(key).unwrap().unwrap().written_at);
    assert!(next < now + SECOND);
    sim.mend();
    sim.run_for(SETTLE);
    assert!(replicas.iter().all(|replica| values(replica) == ["next"]));
}

#[cfg(feature = "regions")]
#[test]
fn anti_entropy_between_regions_replaces_sibling_in_one_record() {
    use weft_proto::wire::value::{ValueChange, ValueRecord};

    use crate::replicated::{CrossRegionRound, respond};

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut eu, [a], [old]) = causal_mesh(Builder::causal);
    set(&mut eu, a, &old, "ann", "old");
    finish(&mut eu, a, old.snapshot()).unwrap().write_to(&path).unwrap();
    let mut us = Sim::new(2);
    let b = us.start("us");
    let new = open(&mut us, b, |builder| builder.causal().restore(&path));
    us.run_until("replica synchronises", SETTLE, |_| new.state().is_whole);
    set(&mut us, b, &new, "ann", "new");

    let [local, remote] = [&eu.processes[a.0], &us.processes[b.0]]
        .map(|process| (Arc::clone(process.mesh.replicas()), process.mesh.parts().1.clone()));
    let start = CrossRegionRound::start(&local.0, &local.1, "carts", u64::MAX);
    let (mut round, mut repairs) = (finish(&mut eu, a, start).unwrap(), Vec::new());
    while let Some(request) = round.next_request() {
        for response in finish(&mut us, b, respond(&remote.0, &remote.1, ("eu", &request))) {
            repairs.extend(round.handle_response(&response).0);
        }
    }
    // With a separate removal, a replica could find the key empty before the new value arrives.
    assert_eq!(repairs.len(), 1);
    let change = ValueRecord::read(&repairs[0]).unwrap().change;
    let ValueChange::Share { value, replaced, .. } = change else { panic!("{change:?}") };
    assert!(value.ends_with(b"new"));
    assert!(replaced.ranges().map(|(origin, ..)| origin).eq([eu.node(a).origin()]));
}

#[test]
fn write_concurrent_with_deletion_survives() {
    let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
    write(&mut sim, a, replicas[0].set("ann", &b"old".to_vec()).acked(1)).unwrap();
    sim.split(&[0], &[1], true);
    set(&mut sim, a, &replicas[0], "ann", "new");
    sim.run_for(SECOND);
    write(&mut sim, b, replicas[1].delete("ann")).unwrap();
    sim.mend();
    sim.run_for(SETTLE);
    assert!(replicas.iter().all(|replica| values(replica) == ["new"]));
}

#[test]
fn write_after_clock_keeps_writes_made_since_the_read() {
    let (mut sim, [a, _], replicas) = causal_mesh(Builder::causal);
    set(&mut sim, a, &replicas[0], "ann", "read");
    let read = clock(&replicas[0]);
    for value in ["first", "second"] {
        write(&mut sim, a, replicas[0].set("ann", &value.into()).after(&read).acked(1)).unwrap();
    }
    assert!(replicas.iter().all(|replica| values(replica) == ["first", "second"]));
    let first = &replicas[0].siblings("ann").unwrap()[0].clock;
    write(&mut sim, a, replicas[0].delete("ann").after(first).acked(1)).unwrap();
    assert!(replicas.iter().all(|replica| values(replica) == ["second"]));
}

#[test]
fn write_after_clock_of_another_peer_supersedes_value_that_arrives_later() {
    let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
    sim.split(&[0], &[1], true);
    set(&mut sim, a, &replicas[0], "ann", "read");
    sim.run_for(SECOND);
    let read = clock(&replicas[0]);
    write(&mut sim, b, replicas[1].set("ann", &b"edited".to_vec()).after(&read)).unwrap();
    sim.mend();
    sim.run_for(SETTLE);
    for replica in &replicas {
        assert_eq!((values(replica), replica.state().conflicts), (vec!["edited".to_owned()], 0));
    }
}

#[test]
fn siblings_of_one_process_are_limited() {
    let (mut sim, [a], [replica]) = causal_mesh(Builder::causal);
    let blind = |number: u8| replica.set("ann", &vec![number]).after(&VectorClock::new());
    finish(&mut sim, a, try_join_all((0..32).map(|number| blind(number).into_future()))).unwrap();
    let refused = write(&mut sim, a, blind(32));
    assert!(matches!(refused, Err(ReplicatedError::TooManySiblings { max: 32 })), "{refused:?}");
    assert_eq!(values(&replica).len(), 32);
    write(&mut sim, a, replica.set("ann", &b"all".to_vec()).after(&clock(&replica))).unwrap();
    assert_eq!(values(&replica), ["all"]);
}

#[test]
fn clock_stays_bounded_as_writers_come_and_go() {
    let (mut sim, [_, b], [kept, first]) = causal_mesh(Builder::causal);
    drop(first);
    for number in 0..40 {
        // Each opening of the namespace is a new actor.
        let replica = open(&mut sim, b, Builder::causal);
        sim.run_until("the replica synchronises", SETTLE, |_| replica.state().is_whole);
        write(&mut sim, b, replica.set("ann", &vec![number]).acked(1)).unwrap();
        assert_eq!(clock(&kept).len(), usize::from(number + 1).min(32));
    }
    assert_eq!((kept.len(), kept.state().conflicts), (1, 0));
}

#[test]
fn touch_makes_value_the_newest_sibling() {
    let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
    assert!(!finish(&mut sim, a, replicas[0].touch("ann")).unwrap());
    assert_eq!(sim.node(a).records_issued(), 0);
    sim.split(&[0], &[1], true);
    write(&mut sim, a, replicas[0].set("ann", &b"popular".to_vec()).tag("t")).unwrap();
    sim.run_for(SECOND);
    set(&mut sim, b, &replicas[1], "ann", "recent");
    sim.run_for(SECOND);
    assert!(finish(&mut sim, a, replicas[0].touch("ann")).unwrap());
    sim.mend();
    sim.run_for(SETTLE);
    assert!(replicas.iter().all(|replica| get(replica, "ann").unwrap() == "popular"));
    assert_eq!(replicas[1].meta("ann").unwrap().unwrap().tags, [b"t"]);
}

#[test]
fn siblings_and_clocks_survive_snapshot() {
    let (mut sim, peers, replicas) = conflict(union);
    let directory = tempfile::tempdir().unwrap();
    let (path, before) = (directory.path().join("carts"), replicas[0].siblings("ann").unwrap());
    finish(&mut sim, peers[0], replicas[0].snapshot()).unwrap().write_to(&path).unwrap();
    peers.into_iter().for_each(|peer| sim.crash(peer));
    let peer = sim.start("restored");
    let replica = open(&mut sim, peer, |builder| union(builder).restore(&path));
    sim.run_for(SETTLE);
    assert_eq!(replica.siblings("ann").unwrap(), before);
    set(&mut sim, peer, &replica, "ann", "abc");
    assert!(before.iter().all(|sibling| sibling.clock.happens_before(&clock(&replica))));
}

#[test]
fn replica_with_other_mode_or_resolver_is_refused() {
    let (mut sim, _, _replicas) = causal_mesh::<1>(union);
    let modes: [fn(Builder) -> Builder; 2] = [|plain| plain, Builder::causal];
    for (name, configure) in ["plain", "default"].into_iter().zip(modes) {
        let peer = sim.start(name);
        let opening = sim.open_replicated_with(peer, "carts", Raw, |b| configure(b).open());
        let error = finish(&mut sim, peer, opening).unwrap_err().to_string();
        assert!(error.contains(r#"peer-0 uses "raw causal union""#), "{error}");
    }
}

#[test]
fn plain_replica_reports_causal_value_instead_of_returning_its_header() {
    let mut sim = Sim::new(1);
    let [a, b] = ["a", "b"].map(|name| sim.start(name));
    sim.split(&[0], &[1], true);
    let (causal, plain) = (open(&mut sim, a, Builder::causal), open(&mut sim, b, |plain| plain));
    sim.run_for(SETTLE);
    sim.mend();
    sim.run_for(SETTLE);
    set(&mut sim, a, &causal, "ann", "causal");
    set(&mut sim, b, &plain, "ann", "plain");
    sim.run_for(SECOND);
    assert!(matches!(plain.get("ann"), Err(ReplicatedError::Decode(_))));
    assert_eq!(values(&causal), ["causal", "plain"]);
}

#[test]
fn resolver_that_panics_fails_only_the_read() {
    let (mut sim, peers, replicas) = conflict(|builder| builder.resolve("bad", |_| panic!("bug")));
    assert!(matches!(replicas[0].get("ann"), Err(ReplicatedError::Merge)));
    assert_eq!(values(&replicas[0]), ["ab", "ac"]);
    write(&mut sim, peers[0], replicas[0].set("ann", &b"fixed".to_vec()).acked(2)).unwrap();
    assert!(replicas.iter().all(|replica| get(replica, "ann").unwrap() == "fixed"));
}

#[test]
fn resolver_that_blocks_delays_only_its_caller_and_caches_nothing_stale() {
    let gate = Arc::new(Barrier::new(2));
    let (mut sim, peers, replicas) = conflict(|builder| {
        let gate = Arc::clone(&gate);
        builder.resolve("slow", move |_| {
            gate.wait();
            gate.wait();
            b"stale".to_vec()
        })
    });
    let replica = replicas[0].clone();
    let reader = std::thread::spawn(move || get(&replica, "ann"));
    gate.wait();
    write(&mut sim, peers[1], replicas[1].set("ann", &b"new".to_vec()).acked(2)).unwrap();
    assert_eq!(values(&replicas[0]), ["new"]);
    gate.wait();
    assert_eq!(reader.join().unwrap().unwrap(), "stale");
    assert_eq!(get(&replicas[0], "ann").unwrap(), "new");
}

#[tokio::test]
async fn causal_calls_are_refused_in_other_namespaces() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let plain: Replicated<u64> = mesh.replicated("plain", Raw).open().await.unwrap();
    let results = [
        plain.siblings("ann").map(drop),
        plain.get_with_clock("ann").map(drop),
        plain.touch("ann").await.map(drop),
        plain.set("ann", &1).after(&VectorClock::new()).await,
    ];
    assert!(results.iter().all(|result| matches!(result, Err(ReplicatedError::NotCausal))));
    assert!(plain.is_empty());
}

#[tokio::test]
async fn snapshot_fixture_keeps_siblings_clocks_and_regions() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/snapshots/causal.held");
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let carts = union(mesh.replicated("causal", Raw)).restore(path).open().await.unwrap();
    assert_eq!(values(&carts), ["ab", "ac"]);
    let siblings = carts.siblings("ann").unwrap();
    assert!(siblings[0].clock.is_concurrent(&siblings[1].clock));
    assert_eq!((siblings[0].region.as_deref(), clock(&carts).len()), (Some("us"), 3));
}
