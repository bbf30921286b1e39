//! Audits under writes, packet loss, partitions and restarts, over the simulated network.
//!
//! The checker knows which values the test corrupted, and nothing about horizons or entries.
//! Injected bugs falsify one field of the replies, which disables the safeguard that reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use weft_test_support::seeds::long_sweep;

use super::replicated::{replicated_mesh, set};
use crate::inspect::audit_parts::{Failure, Key, Position, Reply, Request, respond};
use crate::inspect::{AuditOptions, AuditReport, InspectError};
use crate::replicated::AuditedReplica;
use crate::rpc::CONFIRMED;
use crate::sim::{Draw, PeerAt, Sim, StartOptions};
use crate::{Cache, Policy};

const SECOND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(20);
const RPC: &str = "weft.audit";
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The workload changes the keys below this. The others are only read.
const HOT_KEYS: u32 = 30;
const KEYS: u32 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    IgnoresHorizon,
    /// Trusts a horizon that excludes unreachable peers.
    TrustsPartialHorizon,
    /// Compares digests only, and so misses a value that changed and changed back.
    IgnoresReloads,
    IgnoresPartialInvalidations,
    /// Gives all values one digest.
    ConstantDigest,
}

/// Runs an audit from the first peer. `on_tick` runs the workload and injects faults.
fn audit(
    sim: &mut Sim,
    peers: &[PeerAt],
    sample: Option<u32>,
    bug: Option<Bug>,
    mut on_tick: impl FnMut(&mut Sim, Duration),
) -> AuditReport {
    let rechecks = vec![SECOND, 4 * SECOND, 12 * SECOND];
    let options = AuditOptions { sample, rechecks, ..AuditOptions::default() };
    if let Some(bug) = bug {
        peers.iter().for_each(|&peer| inject(sim, peer, bug));
    }
    let (inspector, start) = (sim.mesh(peers[0]).inspector(), sim.now());
    let mut audit = pin!(inspector.audit(options, |_| {}));
    loop {
        if let Some(report) = audit.as_mut().now_or_never() {
            return report.expect("valid options");
        }
        let now = sim.now() - start;
        assert!(now < 300 * SECOND, "the audit should end");
        on_tick(sim, now);
        sim.run_for(TICK);
    }
}

/// Replaces a peer's responder with one that has `bug`.
fn inject(sim: &mut Sim, peer: PeerAt, bug: Bug) {
    let (runtime, generation) = (sim.mesh(peer).runtime().clone(), sim.node(peer).origin().boot.0);
    let process = &sim.processes[peer.0];
    let shared = Arc::downgrade(&process.station.shared);
    process.registry.rpc().register(RPC, move |call| {
        let shared = shared.upgrade().expect("the peer is running");
        runtime.spawn(async move {
            let request = rmp_serde::from_slice(call.bytes()).expect("a valid request");
            let mut reply = respond(&shared.registry, &shared.services, generation, &request);
            let copies = reply.copies.iter_mut().flatten();
            match bug {
                Bug::IgnoresHorizon => reply.horizon = u64::MAX,
                Bug::TrustsPartialHorizon => {
                    reply.horizon = shared.registry.horizon().proven().as_nanos();
                }
                Bug::IgnoresReloads => copies.for_each(|copy| copy.entry = 0),
                Bug::IgnoresPartialInvalidations => reply.partial_invalidation_at = None,
                Bug::ConstantDigest => copies.for_each(|copy| copy.digest = 0),
            }
            let reply = rmp_serde::to_vec_named(&reply).expect("plain data");
            call.respond([CONFIRMED, &reply].concat());
        });
    });
}

/// Four peers that cache one source, in which every key starts at 0.
struct Fleet {
    sim: Sim,
    peers: [PeerAt; 4],
    caches: Vec<Cache<u64>>,
}

impl Fleet {
    fn new(seed: u64) -> Self {
        let mut sim = Sim::new(seed);
        let peers = NAMES.map(|name| sim.start(name));
        sim.run_until("membership converges", 10 * SECOND, Sim::agree);
        sim.run_for(3 * SECOND);
        let caches: Vec<_> = peers.iter().map(|&peer| open(&sim, peer)).collect();
        for cache in &caches {
            (0..KEYS).for_each(|key| assert!(cache.reserve(key.to_string()).fill(0)));
        }
        Self { sim, peers, caches }
    }

    fn audit(&mut self, bug: Option<Bug>, on_tick: impl FnMut(&mut Sim, Duration)) -> AuditReport {
        audit(&mut self.sim, &self.peers, None, bug, on_tick)
    }
}

fn open(sim: &Sim, peer: PeerAt) -> Cache<u64> {
    let builder = sim.unprotected_cache::<u64>(peer, "users").stale_while_revalidate(true);
    let builder = builder.policy("local*", Policy::new().local());
    builder.audit("v1", |value, digest| digest.update(value.to_le_bytes())).build().expect("valid")
}

/// The keys that were corrupted, with the peer of each.
type Corruptions = BTreeMap<String, usize>;

/// Checks that only corruptions are reported, and with `is_complete` that all of them are.
fn check(report: &AuditReport, corrupted: &Corruptions, is_complete: bool) -> Result<(), String> {
    let mut missed: BTreeSet<&str> = corrupted.keys().map(String::as_str).collect();
    for mismatch in &report.mismatches {
        let key = String::from_utf8_lossy(&mismatch.key);
        let is_alone = |&peer: &usize| mismatch.groups.iter().any(|group| *group == [NAMES[peer]]);
        if !corrupted.get(&*key).is_some_and(is_alone) {
            return Err(format!("false report: {mismatch:?}"));
        }
        missed.remove(&*key);
    }
    if is_complete && !missed.is_empty() {
        return Err(format!("missed {missed:?}: {:?}", report.namespaces));
    }
    Ok(())
}

/// Audits a fleet under load. Values alternate between 0 and 1, and writes take up to 5 s from the
/// change of the source to their invalidation. Odd seeds add a partition.
fn random_run(seed: u64, corruptions: u32, bug: Option<Bug>) -> Result<AuditReport, String> {
    let (mut fleet, mut rng) = (Fleet::new(seed), Draw::new(seed));
    let caches = fleet.caches.clone();
    let corrupted: Corruptions =
        (0..corruptions).map(|key| ((HOT_KEYS + key).to_string(), rng.below(4))).collect();
    corrupted.iter().for_each(|(key, &peer)| assert!(caches[peer].reserve(key).fill(7)));
    let is_partitioned = seed % 2 == 1;
    let begin = fleet.sim.now() + rng.time(Duration::ZERO..12 * SECOND);
    let partition = begin..begin + rng.time(SECOND..40 * SECOND);
    fleet.sim.links_mut().loss = 0.05;

    let (mut source, mut writes) = ([0; HOT_KEYS as usize], Vec::new());
    let mut load = |sim: &mut Sim, _| {
        let now = sim.now();
        sim.split(&[0, 1, 2], &[3], is_partitioned && partition.contains(&now));
        if rng.chance(0.1) {
            let key = rng.below(source.len());
            source[key] ^= 1;
            writes.push((now + rng.time(Duration::ZERO..5 * SECOND), rng.below(4), key));
        }
        for (_, peer, key) in writes.extract_if(.., |write| write.0 <= now) {
            caches[peer].invalidate(key.to_string()).try_now().expect("the queue has room");
        }
        for _ in 0..4 {
            let (cache, key) = (rng.pick(&caches), rng.below(source.len()));
            // Some reads find the key evicted, and load it while a write is in flight.
            if cache.get(key.to_string()).is_none() || rng.chance(0.1) {
                cache.reserve(key.to_string()).fill(source[key]);
            }
        }
    };
    for _ in 0..250 {
        load(&mut fleet.sim, Duration::ZERO);
        fleet.sim.run_for(TICK);
    }
    let report = fleet.audit(bug, load);
    check(&report, &corrupted, !is_partitioned).map(|()| report)
}

#[test]
fn audit_reports_every_corruption_and_nothing_else_under_load_loss_and_partitions() {
    const SEEDS: std::ops::Range<u64> = 0..12;
    let (mut resolved, mut mismatches) = (0, 0);
    let seeds = long_sweep(0..2, SEEDS);
    for seed in seeds.clone() {
        let corruptions = if seed % 3 == 0 { 0 } else { 100 };
        let report = random_run(seed, corruptions, None).unwrap_or_else(|e| panic!("{seed}: {e}"));
        resolved += report.namespaces[0].resolved;
        mismatches += report.namespaces[0].mismatches;
    }
    if seeds == SEEDS {
        assert!(
            resolved >= 12 && mismatches >= 400,
            "{resolved} resolved, {mismatches} mismatches"
        );
    }
}

#[test]
fn audit_checker_catches_missed_corruptions() {
    let error = random_run(2, 10, Some(Bug::ConstantDigest)).unwrap_err();
    assert!(error.starts_with("missed"), "{error}");
}

/// Asserts that `scenario` leaves one undecided difference, and a false report with each bug.
fn assert_undecided(scenario: fn(Option<Bug>) -> AuditReport, reason: &str, bugs: &[Bug]) {
    let report = scenario(None);
    assert_eq!(check(&report, &Corruptions::new(), true), Ok(()));
    let [undecided] = &report.undecided[..] else { panic!("{report:?}") };
    assert!(undecided.reason.as_ref().is_some_and(|it| it.contains(reason)), "{undecided:?}");
    assert!(!report.is_consistent());
    for &bug in bugs {
        let error = check(&scenario(Some(bug)), &Corruptions::new(), true).expect_err("a bug");
        assert!(error.starts_with("false report"), "{bug:?}: {error}");
    }
}

#[test]
fn audit_is_undecided_while_the_writer_is_partitioned() {
    let scenario = |bug| {
        let mut fleet = Fleet::new(1);
        fleet.sim.split(&[0, 1, 2], &[3], true);
        fleet.caches[3].invalidate("0").try_now().unwrap();
        assert!(fleet.caches[1].reserve("0").fill(1));
        fleet.sim.run_for(20 * SECOND);
        let report = fleet.audit(bug, |_, _| {});
        assert_eq!(report.peers[3], ("d".to_owned(), Some(Err(InspectError::NoReply))));
        report
    };
    let bugs = [Bug::IgnoresHorizon, Bug::TrustsPartialHorizon];
    assert_undecided(scenario, "may be missing invalidations", &bugs);
}

#[test]
fn audit_is_undecided_about_a_value_that_changes_and_changes_back() {
    let scenario = |bug| {
        let mut fleet = Fleet::new(1);
        let caches = fleet.caches.clone();
        assert!(caches[1].reserve("0").fill(1));
        // Between two rechecks, the source changes twice and the peers reload at different times.
        fleet.audit(bug, |_, now| {
            if now == 6 * SECOND {
                caches[2].invalidate("0").try_now().unwrap();
            } else if now == 7 * SECOND {
                assert!(caches[0].reserve("0").fill(0) && caches[1].reserve("0").fill(1));
            }
        })
    };
    assert_undecided(scenario, "changed back", &[Bug::IgnoresReloads]);
}

#[test]
fn audit_is_undecided_after_a_targeted_invalidation() {
    let scenario = |bug| {
        let mut fleet = Fleet::new(1);
        fleet.caches[1].invalidate("0").only_peers(["c"]).try_now().unwrap();
        fleet.sim.run_for(SECOND);
        assert!(fleet.caches[2].reserve("0").fill(1));
        fleet.audit(bug, |_, _| {})
    };
    assert_undecided(scenario, "local or targeted", &[Bug::IgnoresPartialInvalidations]);
}

#[test]
fn audit_is_undecided_about_a_peer_that_restarts_with_the_same_value() {
    let scenario = |bug| {
        let mut fleet = Fleet::new(1);
        assert!(fleet.caches[3].reserve("0").fill(1));
        let (old, mut cache) = (fleet.peers[3], None);
        fleet.audit(bug, |sim, now| {
            if now == 7 * SECOND {
                sim.crash(old);
                let new = sim.start_with(StartOptions { host: Some(3), ..StartOptions::new("d") });
                cache = Some(open(sim, new));
            } else if let Some(cache) = cache.as_ref().filter(|cache| cache.peek("0").is_none()) {
                cache.reserve("0").fill(1);
            }
        })
    };
    assert_undecided(scenario, "restarted", &[]);
}

#[test]
fn audit_skips_absent_local_and_soft_invalidated_entries_and_changes_no_statistic() {
    let mut fleet = Fleet::new(1);
    for (value, cache) in (0..).zip(&fleet.caches) {
        assert!(cache.reserve("local").fill(value) && cache.reserve("soft").fill(value));
    }
    assert!(fleet.caches[1].reserve("only").fill(1));
    fleet.caches[0].invalidate("soft").soft().try_now().unwrap();
    fleet.sim.run_for(SECOND);
    assert_eq!(fleet.caches[2].get("7"), Some(0));
    let state = |fleet: &Fleet| (fleet.caches[2].stats(), fleet.caches[2].hottest(5));
    let before = state(&fleet);
    let report = fleet.audit(None, |_, _| {});
    assert!(report.is_consistent(), "{report:?}");
    assert_eq!((report.namespaces[0].compared, report.namespaces[0].resolved), (KEYS.into(), 0));
    assert_eq!(state(&fleet), before);
}

#[test]
fn audit_samples_the_requested_number_of_keys_from_a_random_position() {
    let mut fleet = Fleet::new(1);
    (0..KEYS).for_each(|key| assert!(fleet.caches[1].reserve(key.to_string()).fill(1)));
    let mut sample = |keys| {
        let report = audit(&mut fleet.sim, &fleet.peers, Some(keys), None, |_, _| {});
        Vec::from_iter(report.mismatches.into_iter().map(|mismatch| mismatch.key))
    };
    let (first, second, all) = (sample(20), sample(20), sample(1_000));
    assert_eq!((first.len(), second.len(), all.len()), (20, 20, KEYS as usize));
    assert_ne!(first, second);
    let violations = Vec::from_iter(fleet.caches.iter().map(|cache| cache.stats().violations));
    assert_eq!(violations, [0, 340, 0, 0]);
}

#[test]
fn audit_finds_corrupted_bytes_in_a_replica_under_writes() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    (0..KEYS).for_each(|key| set(&mut sim, peers[0], &replicas[0], &key.to_string(), "0"));
    sim.run_for(SECOND);
    let corrupted: Corruptions = (100..120).map(|key| (key.to_string(), key % 3)).collect();
    for (key, &peer) in &corrupted {
        let process = &sim.processes[peers[peer].0];
        let hash = process.station.peer.node.config().cluster.key_hasher().hash(key.as_bytes());
        AuditedReplica::all(&process.station.shared.services.replicas)
            .for_each(|replica| replica.corrupt(hash, key.as_bytes()));
    }
    sim.links_mut().loss = 0.05;
    let mut rng = Draw::new(1);
    let report = audit(&mut sim, &peers, None, None, |sim, now| {
        let (peer, key) = (rng.below(3), rng.below(5).to_string());
        set(sim, peers[peer], &replicas[peer], &key, &format!("{now:?}"));
    });
    assert_eq!(check(&report, &corrupted, true), Ok(()));
    assert_eq!((report.namespaces[0].compared, report.undecided.len()), (KEYS.into(), 0));
    assert!(report.namespaces[0].replicated);
}

#[test]
fn audit_finds_a_value_that_one_replica_lacks_while_others_come_and_go() {
    let (mut sim, peers, replicas) = replicated_mesh(["a", "b", "c"]);
    set(&mut sim, peers[0], &replicas[0], "lost", "0");
    sim.run_for(SECOND);
    let hash = sim.node(peers[1]).config().cluster.key_hasher().hash(b"lost");
    AuditedReplica::all(&sim.processes[peers[1].0].station.shared.services.replicas)
        .for_each(|it| it.corrupt(hash, b"misfiled"));
    sim.links_mut().loss = 0.05;
    let mut rng = Draw::new(1);
    let report = audit(&mut sim, &peers, None, None, |sim, _| {
        let (peer, key) = (rng.below(3), rng.below(5).to_string());
        set(sim, peers[peer], &replicas[peer], &key, "1");
        let deletion = replicas[peer].delete(rng.below(5).to_string()).into_future();
        super::replicated::finish(sim, peers[peer], deletion).unwrap();
    });
    assert_eq!(check(&report, &[("lost".to_owned(), 1)].into(), true), Ok(()));
}

#[test]
fn audit_responder_rejects_requests_beyond_its_limits() {
    let fleet = Fleet::new(1);
    assert!(fleet.caches[0].reserve([b'k'; 1_025]).fill(0));
    let shared = &fleet.sim.processes[0].station.shared;
    let ask = |request| respond(&shared.registry, &shared.services, 1, &request);
    let namespace = || "users".to_owned();
    let list = |from| ask(Request::List { namespace: namespace(), from });
    let Reply { keys, next, failure, .. } = list(Position::Cursor(u64::MAX));
    assert_eq!((keys.len(), next, failure), (0, None, None));
    let first = list(Position::Fraction(0));
    let rest = first.next.map(|next| list(Position::Cursor(next))).unwrap_or_default();
    assert_eq!((first.keys.len() + rest.keys.len(), first.omitted + rest.omitted), (300, 1));

    let read = |keys| {
        ask(Request::Read { namespace: namespace(), salt: [0; 2], keys: vec![Key(vec![]); keys] })
    };
    assert_eq!((read(256).failure, read(257).failure), (None, Some(Failure::Invalid)));
    let count = ask(Request::Count { namespace: namespace(), violations: u32::MAX });
    assert_eq!(count.failure, Some(Failure::Invalid));
}
