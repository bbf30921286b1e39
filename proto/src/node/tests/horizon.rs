//! Mesh tests of the watermark, checked against the true issue times of all records.

use std::time::Duration;

use super::net::{Links, Net, addr, config};
use super::{SECOND, origin, publish};
use crate::clock::hlc::Hlc;
use crate::horizon::Policy;
use crate::id::{Boot, KeyHash, Namespace, Origin, Seq};
use crate::wire::batch::BatchBuilder;
use crate::wire::record::Record;
use crate::wire::section::Head;

/// Asserts that every peer has applied all records issued before its watermark.
pub(super) fn assert_sound(net: &Net) {
    for at in net.live() {
        let Some(horizon) = net.horizon(at) else { continue };
        assert!(horizon <= net.now, "{at}: watermark is in the future");
        let node = &net.peer(at).node;
        for (&issuer, times) in &net.issued {
            let issued = times.partition_point(|&time| time < horizon) as u64;
            if issuer.peer != net.peer(at).node.origin().peer {
                // A forgotten stream was fully applied.
                let applied = node.streams.marks(issuer).0;
                let applied = applied.max(node.streams.forgotten(issuer).unwrap_or_default()).0;
                assert!(applied >= issued, "{at}: {applied} of {issued} records of {issuer}");
            }
        }
    }
}

/// Runs for `time`, checking soundness every millisecond. Returns the sampled lags of all peers, in
/// ascending order.
pub(super) fn lags(net: &mut Net, time: Duration, on_step: impl FnMut(&mut Net)) -> Vec<Duration> {
    lags_every(net, Duration::from_millis(1), time, on_step)
}

fn lags_every(
    net: &mut Net,
    step: Duration,
    time: Duration,
    mut on_step: impl FnMut(&mut Net),
) -> Vec<Duration> {
    let end = net.now + time;
    let mut lags = Vec::new();
    while net.now < end {
        net.run_for(step);
        on_step(net);
        assert_sound(net);
        let lag = |at| net.horizon(at).map_or(Duration::MAX, |h| net.now.saturating_since(h));
        lags.extend(net.live().map(lag));
    }
    lags.sort_unstable();
    lags
}

fn p99(lags: &[Duration]) -> Duration {
    lags[lags.len() * 99 / 100]
}

fn lag(net: &Net, at: usize) -> Duration {
    net.horizon(at).map_or(Duration::MAX, |horizon| net.now.saturating_since(horizon))
}

fn status(net: &Net, at: usize) -> crate::horizon::HorizonView {
    net.peer(at).node.horizon_view()
}

fn mesh_with(seed: u64, n: usize, policy: Policy) -> Net {
    let mut net = Net::new(seed);
    for index in 0..n {
        net.clock_offsets.insert(index, Duration::from_secs(1_000 * index as u64));
        let mut config = config(index, 1);
        config.horizon.policy = policy;
        net.start(index, config, &[addr(0)]);
    }
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    net.wait_until("all are fresh", 5 * SECOND, |net| net.live().all(|at| lag(net, at) < SECOND));
    net
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn watermark_is_sound_and_fresh_under_load_and_loss() {
    for (seed, loss_percent) in [(60, 0), (61, 5), (62, 20)] {
        let mut net = mesh_with(seed, 5, Policy::Available);
        let jitter = Duration::from_millis(2);
        net.links = Links { loss_percent, duplicate_percent: 5, jitter, ..Links::default() };
        let mut round = 0;
        let lags = lags(&mut net, 20 * SECOND, |net| {
            round += 1;
            publish(net, round % 5, 3);
        });
        let p99 = p99(&lags);
        let lag_max = if loss_percent == 0 { SECOND } else { 6 * SECOND };
        assert!(p99 < lag_max, "{p99:?} at {loss_percent} %");
    }
}

#[test]
fn idle_mesh_stays_fresh_within_bandwidth_budget() {
    let mut net = mesh_with(63, 5, Policy::Available);
    net.run_for(10 * SECOND);
    let before = net.bytes_by.clone();
    let lags = lags(&mut net, 20 * SECOND, |_| {});
    assert!(p99(&lags) < SECOND, "{:?}", p99(&lags));
    for (index, before) in before.into_iter().enumerate() {
        let rate = (net.bytes_by[index] - before) / 20;
        assert!(rate < 4_000, "peer {index} sends {rate} bytes a second");
    }
}

#[test]
fn watermark_waits_for_queued_records() {
    let mut net = mesh_with(64, 3, Policy::Available);
    // While peer 0's driver leaves a record queued, it must not prove freshness.
    net.peers[0].as_mut().unwrap().drains = false;
    net.enqueue(0, 1);
    let issued = net.now;
    lags(&mut net, 3 * SECOND, |_| {});
    assert!((1..3).all(|at| net.horizon(at).unwrap() <= issued));
    net.peers[0].as_mut().unwrap().drains = true;
    net.drive(0);
    lags(&mut net, SECOND, |_| {});
    assert!((1..3).all(|at| net.horizon(at).unwrap() > issued));
}

#[test]
fn crash_stalls_strict_policy_and_is_excluded_by_available_policy() {
    for policy in [Policy::Strict, Policy::Available] {
        let mut net = mesh_with(65, 5, policy);
        publish(&mut net, 4, 10);
        net.run_for(SECOND);
        net.kill(4);
        let killed = net.now;
        lags(&mut net, 40 * SECOND, |_| {});
        for at in 0..4 {
            let view = status(&net, at);
            if policy == Policy::Strict {
                assert!(net.horizon(at).unwrap() <= killed, "the watermark stalls");
                assert_eq!(
                    (view.excluded, view.held_by.map(|o| o.peer)),
                    (0, Some(config(4, 1).name.id()))
                );
            } else {
                assert!(lag(&net, at) < SECOND);
                assert_eq!(view.excluded, 1, "the crashed peer is excluded");
            }
        }
        // An operator forgets the peer at one member, and the others learn of it.
        let now = net.now_at(1);
        assert_eq!(net.node(1).forget_peer(now, &config(4, 1).name), 1);
        net.drive(1);
        net.wait_until("fresh with no exclusions", 5 * SECOND, |net| {
            (0..4).all(|at| lag(net, at) < SECOND && status(net, at).excluded == 0)
        });
    }
}

#[test]
fn watermark_resumes_after_restart_once_old_stream_is_repaired() {
    let mut net = mesh_with(66, 5, Policy::Strict);
    net.set_partition(&[2], &[0, 1, 3], true);
    publish(&mut net, 2, 100);
    net.run_for(Duration::from_millis(1));
    let old = origin(&net, 2);
    net.kill(2);
    net.set_partition(&[2], &[0, 1, 3], false);
    net.run_for(Duration::from_millis(300));
    let mut restarted = config(2, 2);
    restarted.horizon.policy = Policy::Strict;
    net.start(2, restarted, &[addr(0)]);
    lags(&mut net, 20 * SECOND, |_| {});
    for at in 0..5 {
        assert!(lag(&net, at) < SECOND, "{at}: {:?}", status(&net, at));
        assert!(at == 2 || net.peer(at).has_all(old, 100));
    }
}

#[test]
fn generation_advances_past_stream_unknown_to_membership() {
    let mut net = mesh_with(69, 3, Policy::Strict);
    let before = origin(&net, 2);
    let unknown_origin = Origin { boot: Boot(before.boot.0 + 1_000), ..before };
    // One peer receives a record from a generation that it never saw as a member.
    let mut batch = BatchBuilder::default();
    batch.push(&Record::key(&Namespace::new("users").unwrap(), KeyHash(1)), 1_000);
    let now = net.now_at(0).at;
    net.node(0).streams.receive(unknown_origin, batch.finish(Seq(1), Hlc(0)), now).unwrap();
    net.drive(0);
    net.wait_until("all peers have the record", 10 * SECOND, |net| {
        (1..3).all(|at| net.peer(at).has_all(unknown_origin, 1))
    });
    net.wait_until("watermarks advance", 10 * SECOND, |net| {
        let closed = |at| status(net, at).held_by != Some(unknown_origin) && lag(net, at) < SECOND;
        origin(net, 2).boot > unknown_origin.boot && (0..3).all(closed)
    });
    lags(&mut net, 10 * SECOND, |_| {});
    assert!((0..3).all(|at| lag(&net, at) < SECOND));
}

#[test]
fn generation_change_closes_previous_stream() {
    let mut net = mesh_with(72, 5, Policy::Strict);
    publish(&mut net, 2, 10);
    net.run_for(SECOND);
    let (now, before) = (net.now_at(2), origin(&net, 2));
    net.node(2).advance_generation(Boot(before.boot.0 + 1), now);
    net.drive(2);
    assert_ne!(origin(&net, 2), before);
    let lags = lags(&mut net, 6 * SECOND, |_| {});
    assert!(lags.last().is_some_and(|&lag_max| lag_max < 2 * SECOND), "{:?}", lags.last());
}

#[test]
fn duplicate_names_do_not_raise_generations_indefinitely() {
    let mut net = mesh_with(70, 3, Policy::Available);
    let mut duplicate = config(3, 50);
    duplicate.name = config(2, 1).name;
    net.start(3, duplicate, &[addr(0)]);
    net.run_for(Duration::from_millis(300));
    let origins = |net: &Net| [2, 3].map(|at| origin(net, at));
    let mut seen = std::collections::BTreeSet::from(origins(&net));
    for _ in 0..300 {
        for at in [2, 3] {
            publish(&mut net, at, 1);
        }
        net.run_for(SECOND / 10);
        seen.extend(origins(&net));
    }
    assert!(seen.len() <= 3, "{seen:?}");
}

#[test]
fn leave_closes_stream_for_peers_that_missed_farewell() {
    let mut net = mesh_with(67, 5, Policy::Strict);
    publish(&mut net, 3, 10);
    net.set_partition(&[3], &[0], true);
    let now = net.now_at(3);
    net.node(3).leave(now);
    net.drive(3);
    lags(&mut net, 3 * SECOND, |_| {});
    net.kill(3);
    lags(&mut net, 3 * SECOND, |_| {});
    assert!([0, 1, 2, 4].iter().all(|&at| lag(&net, at) < SECOND));
    // The same holds for peers that join later, even after every original peer is replaced.
    for index in [0, 1, 2, 4] {
        net.kill(index);
        let mut restarted = config(index, 2);
        restarted.horizon.policy = Policy::Strict;
        net.start(index, restarted, &[addr((index + 1) % 3), addr(4)]);
        lags(&mut net, 10 * SECOND, |_| {});
    }
    for at in [0, 1, 2, 4] {
        assert!(lag(&net, at) < SECOND, "{at}: {:?} {:?}", lag(&net, at), status(&net, at));
    }
}

#[test]
fn partition_stalls_strict_policy_until_healed() {
    let mut net = mesh_with(68, 5, Policy::Strict);
    net.set_partition(&[0, 1], &[2, 3, 4], true);
    let partitioned_at = net.now;
    let mut round = 0;
    lags(&mut net, 30 * SECOND, |net| {
        round += 1;
        if round % 100 == 0 {
            publish(net, round / 100 % 5, 2);
        }
    });
    assert!((0..5).all(|at| net.horizon(at).unwrap() <= partitioned_at));
    net.set_partition(&[0, 1], &[2, 3, 4], false);
    lags(&mut net, 40 * SECOND, |_| {});
    assert!((0..5).all(|at| lag(&net, at) < SECOND));
}

#[test]
fn partition_excludes_unreachable_peers_under_available_policy() {
    let mut net = mesh_with(69, 5, Policy::Available);
    net.set_partition(&[0, 1], &[2, 3, 4], true);
    net.run_for(30 * SECOND);
    for at in 0..5 {
        assert!(lag(&net, at) < SECOND);
        assert_eq!(status(&net, at).excluded, if at < 2 { 3 } else { 2 });
    }
    net.set_partition(&[0, 1], &[2, 3, 4], false);
    net.wait_until("healed", 40 * SECOND, |net| {
        net.all_agree_on_members() && (0..5).all(|at| status(net, at).excluded == 0)
    });
    lags(&mut net, 5 * SECOND, |_| {});
}

#[test]
fn adopted_positions_count_as_applied_only_after_join_flush() {
    let mut net = mesh_with(73, 2, Policy::Available);
    publish(&mut net, 0, 5_000);
    net.run_for(SECOND);
    let writer = origin(&net, 0);
    net.start(2, config(2, 1), &[addr(9)]);
    let head = Head { origin: writer, head: Seq(5_000), floor: Seq(1) };
    let (now, joiner) = (net.now_at(2), net.node(2));
    joiner.streams.hear(head, writer.peer, now.at).unwrap();
    assert_eq!(joiner.streams.marks(writer).0, Seq(5_000), "adopted at its head");
    assert_eq!(joiner.applied_of(writer), Seq(0));
    assert!(joiner.streams.finish_joining(), "joining requires a flush");
    assert_eq!(joiner.applied_of(writer), Seq(5_000));
}

#[test]
fn watermark_covers_joining_peers() {
    let mut net = mesh_with(70, 3, Policy::Available);
    net.links.loss_percent = 10;
    for index in 3..10 {
        net.clock_offsets.insert(index, Duration::from_secs(77 * index as u64));
        net.start(index, config(index, 1), &[addr(index - 1)]);
        let mut ticks = 0;
        lags(&mut net, 5 * SECOND, |net| {
            // Publish only after joining, like an application that waits for readiness.
            ticks += 1;
            if net.peer(index).node.joined() && ticks % 10 == 0 {
                net.publish(index, ticks, None);
            }
        });
    }
    net.run_for(5 * SECOND);
    assert!((0..10).all(|at| lag(&net, at) < 3 * SECOND));
}

#[test]
fn watermark_of_paused_peer_does_not_advance() {
    let mut net = mesh_with(71, 4, Policy::Available);
    net.pause(2, true);
    let stopped = net.now;
    net.run_for(3 * SECOND);
    publish(&mut net, 0, 10);
    net.run_for(3 * SECOND);
    assert!(net.horizon(2).unwrap() <= stopped);
    net.pause(2, false);
    lags(&mut net, 20 * SECOND, |_| {});
    assert!((0..4).all(|at| lag(&net, at) < SECOND));
}

#[test]
fn lone_peer_is_fresh_only_without_seeds() {
    let mut net = Net::new(72);
    net.start(0, config(0, 1), &[]);
    net.start(1, config(1, 1), &[addr(9)]);
    net.run_for(5 * SECOND);
    assert!(lag(&net, 0) < SECOND);
    assert_eq!(net.horizon(1), None);
}

fn assert_fresh_at_scale(n: usize, lag_max: Duration, bytes_per_peer_max: u64) {
    let mut net = super::big_mesh(n, 0);
    let step = Duration::from_millis(100);
    // Allow every peer to join and be queried.
    lags_every(&mut net, step, 6 * SECOND, |_| {});
    let before = net.bytes_by.clone();
    let mut round = 0;
    let idle = lags_every(&mut net, step, 3 * SECOND, |_| {});
    let rates = net.bytes_by.iter().zip(before).map(|(now, before)| (now - before) / 3);
    let total: u64 = rates.sum();
    let busy = lags_every(&mut net, step, 3 * SECOND, |net| {
        for _ in 0..5 {
            round += 7;
            net.publish(round % n, round as u64, None);
        }
    });
    assert!(
        p99(&idle) < lag_max && p99(&busy) < lag_max,
        "{:?} idle, {:?} busy",
        p99(&idle),
        p99(&busy)
    );
    assert!(
        total / (n as u64) < bytes_per_peer_max,
        "{} bytes per second per peer",
        total / n as u64
    );
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn lag_is_under_2500_ms_with_60_peers() {
    assert_fresh_at_scale(60, 5 * SECOND / 2, 20_000);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn lag_is_under_5_s_with_300_peers() {
    assert_fresh_at_scale(300, 5 * SECOND, 10_000);
}

#[test]
#[ignore = "takes minutes; run after changing query target selection (300 peers cover the same code)"]
fn lag_is_under_5_s_with_1000_peers() {
    assert_fresh_at_scale(1_000, 5 * SECOND, 10_000);
}
