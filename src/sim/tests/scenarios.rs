//! Scripted scenarios for failure modes that were found in Weft or are known from other systems.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt as _;
use weft_proto::id::Origin;
use weft_proto::stream::JOIN_PULL_RECORDS_MAX;

use crate::cache::Written;
use crate::ops::AckError;
use crate::publish::EntryOptions;
use crate::sim::{Note, PeerAt, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a converged mesh of peers with the given names.
fn mesh<const N: usize>(seed: u64, names: [&str; N]) -> (Sim, [PeerAt; N]) {
    mesh_with(seed, names, |_| {})
}

fn mesh_with<const N: usize>(
    seed: u64,
    names: [&str; N],
    configure: impl Fn(&mut StartOptions),
) -> (Sim, [PeerAt; N]) {
    let mut sim = Sim::new(seed);
    let peers = names.map(|name| {
        let mut options = StartOptions::new(name);
        configure(&mut options);
        sim.start_with(options)
    });
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    (sim, peers)
}

fn applied(sim: &Sim, peer: PeerAt, origin: Origin) -> u64 {
    sim.node(peer).applied_of(origin).0
}

#[cfg(feature = "regions")]
#[test]
fn response_to_previous_generation_is_ignored_after_restart() {
    use futures_util::FutureExt as _;

    let (mut sim, [a, b]) = mesh(1, ["a", "b"]);
    let users = sim.cache::<u32>(a, "users");
    let mut requests = users.listen_for_loads();
    let mut ask = |sim: &mut Sim, peer: PeerAt| {
        let (to, registry) =
            (sim.node(a).origin().peer, std::sync::Arc::clone(&sim.processes[peer.0].registry));
        let mut response = Box::pin(async move {
            crate::rpc::call(registry.mailbox(), to, "users", b"who?".into()).await
        });
        assert_eq!((&mut response).now_or_never(), None);
        sim.wake(peer);
        sim.run_for(SECOND / 10);
        (requests.try_recv().unwrap(), response)
    };
    let (earlier, _) = ask(&mut sim, b);
    sim.crash(b);
    let b = sim.start_with(StartOptions { host: Some(1), ..StartOptions::new("b") });
    sim.run_until("membership converges again", 10 * SECOND, Sim::agree);
    let (next, response) = ask(&mut sim, b);
    for (request, reply) in [(earlier, "Ann"), (next, "Bob")] {
        request.respond(reply.into());
        sim.wake(a);
        sim.run_for(SECOND / 10);
    }
    assert_eq!(response.now_or_never().flatten().unwrap(), b"Bob");
}

#[test]
fn peer_with_wall_clock_behind_repairs_records_of_crashed_peer() {
    let (mut sim, [a, b, c]) = mesh_with(1, ["a", "b", "c"], |options| {
        options.key = Some([7; 32]);
        if options.name == "c" {
            options.calendar_wrong = (Duration::from_secs(3_600), true);
        }
    });
    let users = [a, b, c].map(|peer| sim.cache::<u32>(peer, "users"));
    assert!(users[2].reserve("ann").fill(1));
    for n in 0..100 {
        users[0].invalidate(format!("a-{n}")).try_now().unwrap();
        users[1].invalidate(format!("b-{n}")).try_now().unwrap();
        sim.run_for(Duration::from_millis(5));
    }
    assert!(sim.node(c).stats().stamps_ahead >= 100, "timestamps should be far ahead for c");
    sim.cut(0, 2, true);
    users[0].invalidate("ann").try_now().unwrap();
    sim.run_for(Duration::from_millis(1));
    assert_eq!(users[2].get("ann"), Some(1), "only b should have the record");
    sim.crash(a);
    sim.run_until("c repairs from b", 3 * SECOND, |_| users[2].get("ann").is_none());
}

#[test]
fn restarts_with_wall_clock_set_back_get_distinct_generations() {
    let (mut sim, [a, b, x]) = mesh(2, ["a", "b", "x"]);
    let first = sim.node(x).origin();
    sim.crash(x);
    sim.run_until("crash of x is detected", 10 * SECOND, Sim::agree);
    let mut generations = BTreeSet::from([first]);
    // Each restart contacts a different peer, which knows the first generation but no later one.
    for (reachable, unreachable) in [(0, 1), (1, 0)] {
        sim.split(&[reachable], &[unreachable], true);
        sim.run_for(10 * SECOND);
        let mut options = StartOptions::new("x");
        options.seeds = Some(vec![reachable]);
        options.calendar_wrong = (Duration::from_secs(60), true);
        let x = sim.start_with(options);
        sim.cut(unreachable, sim.host(x), true);
        sim.cut(sim.host(x), unreachable, true);
        sim.run_until("x has a higher generation than its first", 10 * SECOND, |sim| {
            sim.node(x).origin().boot > first.boot && sim.node(x).live_members() == 1
        });
        assert!(
            generations.insert(sim.node(x).origin()),
            "{:?} was used before",
            sim.node(x).origin()
        );
        sim.cache::<u32>(x, "users").invalidate("ann").try_now().unwrap();
        sim.run_for(SECOND);
        sim.crash(x);
    }
    sim.mend();
    sim.run_until("partition heals", 40 * SECOND, Sim::agree);
    sim.run_for(3 * SECOND);
    for &generation in generations.range(Origin { boot: first.boot, ..first }..).skip(1) {
        assert_eq!(
            (applied(&sim, a, generation), applied(&sim, b, generation)),
            (1, 1),
            "{generation}"
        );
    }
}

#[test]
fn load_overtaken_by_remote_invalidation_is_not_stored() {
    let (mut sim, [a, b]) = mesh(3, ["a", "b"]);
    let users = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
    let load = users[1].reserve("ann");
    users[0].invalidate("ann").try_now().unwrap();
    sim.run_for(Duration::from_millis(5));
    assert!(!load.fill(1), "load predates the invalidation");
    assert_eq!(users[1].get("ann"), None);
    assert!(users[1].reserve("ann").fill(2), "later load should be stored");
}

#[test]
fn joiner_ignores_leases_from_before_it_joined_until_renewed() {
    let (mut sim, [a, b]) = mesh(5, ["a", "b"]);
    let [one, other] = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
    one.lease("over").grant(SECOND).try_now().unwrap();
    other.lease("revoked").grant(60 * SECOND).try_now().unwrap();
    sim.run_for(SECOND);
    one.lease("revoked").revoke().try_now().unwrap();
    one.lease("alive").grant(60 * SECOND).try_now().unwrap();
    sim.run_for(SECOND);
    let c = sim.start_with(StartOptions::new("c"));
    let joiner = sim.cache::<u32>(c, "users");
    sim.run_until("c joins", 10 * SECOND, |sim| sim.agree() && sim.node(c).joined());
    sim.run_for(3 * SECOND);
    assert_eq!(applied(&sim, c, sim.node(b).origin()), 1, "joiner should pull the old records");
    let attaches =
        |lease| joiner.reserve("ann").fill_with_options(1, &EntryOptions::new().lease(lease));
    assert_eq!(
        ["over", "revoked", "alive"].map(attaches),
        [false; 3],
        "old leases should be unknown"
    );
    one.lease("alive").keep_alive().try_now().unwrap();
    sim.run_for(SECOND);
    assert!(attaches("alive"));
}

#[test]
fn lost_last_record_before_idle_is_repaired() {
    let (mut sim, [a, b, _]) = mesh(4, ["a", "b", "c"]);
    let users = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
    assert!(users[1].reserve("ann").fill(1));
    sim.cut(0, 1, true);
    users[0].invalidate("ann").try_now().unwrap();
    sim.run_for(Duration::from_micros(50));
    sim.cut(0, 1, false);
    sim.run_for(Duration::from_millis(26));
    assert_eq!(users[1].get("ann"), None);
}

#[test]
fn invalidations_from_both_sides_apply_after_partition_heals() {
    let (mut sim, peers) = mesh(5, ["a", "b", "c", "d", "e"]);
    let users = peers.map(|peer| sim.cache::<u32>(peer, "users"));
    for users in &users {
        assert!(users.reserve("ann").fill(1) && users.reserve("bob").fill(1));
    }
    sim.split(&[0, 1], &[2, 3, 4], true);
    sim.run_for(30 * SECOND);
    users[0].invalidate("ann").try_now().unwrap();
    users[4].invalidate("bob").try_now().unwrap();
    sim.run_for(SECOND);
    assert_eq!((users[1].get("ann"), users[1].get("bob")), (None, Some(1)));
    assert_eq!((users[3].get("ann"), users[3].get("bob")), (Some(1), None));
    sim.mend();
    sim.run_until("all peers apply both invalidations", 3 * SECOND, |_| {
        users.iter().all(|users| users.get("ann").is_none() && users.get("bob").is_none())
    });
    sim.run_until("membership converges", 3 * SECOND, Sim::agree);
}

#[test]
fn strict_reader_misses_during_partition() {
    let (mut sim, [_, _, c]) = mesh_with(6, ["a", "b", "c"], |options| options.strict = true);
    let bound = 2 * SECOND;
    let users = sim.cache_builder::<u32>(c, "users").max_staleness(bound).build().unwrap();
    assert!(users.reserve("ann").fill(1));
    sim.run_for(10 * SECOND);
    assert_eq!(users.get("ann"), Some(1), "entry should be fresh while the horizon advances");
    sim.split(&[0, 1], &[2], true);
    sim.run_for(bound + SECOND);
    assert_eq!(users.get("ann"), None);
    sim.run_for(60 * SECOND);
    assert_eq!(users.get("ann"), None, "should still miss after the others are declared down");
    sim.mend();
    sim.run_until("entry is fresh again", 10 * SECOND, |_| users.get("ann") == Some(1));
}

#[test]
fn staleness_bound_holds_in_true_time_with_slewed_clock() {
    let (mut sim, [a, _, c]) = mesh_with(8, ["a", "b", "c"], |options| options.strict = true);
    let bound = 10 * SECOND;
    let users = sim.cache_builder::<u32>(c, "users").max_staleness(bound).build().unwrap();
    sim.drift(c, -100_000);
    assert!(users.reserve("ann").fill(1));
    sim.run_for(10 * SECOND);
    sim.split(&[0, 1], &[2], true);
    sim.cache::<u32>(a, "users").invalidate("ann").try_now().unwrap();
    sim.run_for(bound / 2);
    assert_eq!(users.get("ann"), Some(1), "entry is within the bound");
    sim.run_for(bound / 2);
    assert_eq!(users.get("ann"), None, "bound has passed, though c has counted only nine seconds");
}

#[test]
fn records_of_new_generation_are_not_treated_as_duplicates() {
    let (mut sim, [a, b, _]) = mesh(7, ["a", "b", "c"]);
    let users = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
    for n in 0..50 {
        users[0].invalidate(format!("{n}")).try_now().unwrap();
    }
    sim.run_for(SECOND);
    assert_eq!(applied(&sim, b, sim.node(a).origin()), 50);
    let host = sim.host(a);
    sim.crash(a);
    let mut options = StartOptions::new("a");
    options.host = Some(host);
    let restarted = sim.start_with(options);
    sim.run_until("a rejoins", 10 * SECOND, |sim| sim.agree());
    assert!(users[1].reserve("ann").fill(1));
    sim.cache::<u32>(restarted, "users").invalidate("ann").try_now().unwrap();
    sim.run_for(Duration::from_millis(5));
    assert_eq!(users[1].get("ann"), None, "first record of the new generation should apply");
}

#[test]
fn misses_and_fills_send_nothing() {
    let sent = |fills: u32| {
        let (mut sim, [a, _, _]) = mesh(8, ["a", "b", "c"]);
        let users = sim.cache::<u32>(a, "users");
        for n in 0..fills {
            assert_eq!(users.get(n.to_string()), None);
            assert!(users.reserve(n.to_string()).fill(n));
            sim.run_for(Duration::from_millis(1));
        }
        sim.run_for(Duration::from_millis(u64::from(1_000 - fills)));
        sim.totals().trace
    };
    assert_eq!(sent(1_000), sent(0), "traffic should be identical");
}

#[test]
fn peer_with_blocked_inbound_traffic_repairs_without_flush() {
    let (mut sim, [a, _, c]) = mesh(9, ["a", "b", "c"]);
    let users = [a, c].map(|peer| sim.cache::<u32>(peer, "users"));
    for n in 0..100 {
        assert!(users[1].reserve(format!("{n}")).fill(n));
    }
    for other in [0, 1] {
        sim.cut(other, 2, true);
    }
    for n in 0..100 {
        users[0].invalidate(format!("{n}")).try_now().unwrap();
        sim.run_for(Duration::from_millis(100));
    }
    assert_eq!(users[1].len(), 100, "c should have received no invalidation");
    sim.mend();
    let gone = |_: &Sim| (0..100).all(|n| users[1].get(format!("{n}")).is_none());
    sim.run_until("all entries are invalidated", 3 * SECOND, gone);
    assert_eq!(sim.node(c).stats().flushes.iter().sum::<u64>(), 0, "repair should need no flush");
}

#[test]
fn repair_does_not_wait_for_records_that_a_joiner_skipped() {
    let (mut sim, [a, b]) = mesh(9, ["a", "b"]);
    let users = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
    assert!(users[1].reserve("0").fill(0));
    sim.split(&[1], &[0, 2], true);
    for n in 0..=JOIN_PULL_RECORDS_MAX {
        users[0].invalidate(n.to_string()).try_now().unwrap();
    }
    sim.run_for(10 * SECOND);
    let (joiner, origin) = (sim.start("c"), sim.node(a).origin());
    let is_past = |sim: &Sim| sim.node(joiner).held_of(origin).0 > JOIN_PULL_RECORDS_MAX;
    sim.run_until("c joins", 10 * SECOND, is_past);
    sim.crash(a);
    assert_eq!(users[1].get("0"), Some(0));
    sim.mend();
    sim.run_until("old value is invalidated", 25 * SECOND, |_| users[1].get("0").is_none());
}

#[test]
fn paused_peer_blocks_writer_for_at_most_a_second() {
    let (mut sim, [a, b, c]) = mesh(10, ["a", "b", "c"]);
    let users = [a, b].map(|peer| sim.cache::<u32>(peer, "users"));
    sim.pause(c, true);
    for n in 0..20_000_u32 {
        users[0].invalidate(n.to_le_bytes()).try_now().expect("queue has capacity");
        if n % 100 == 0 {
            sim.run_for(Duration::from_millis(10));
        }
    }
    sim.run_for(SECOND);
    assert_eq!(applied(&sim, b, sim.node(a).origin()), 20_000);
    sim.pause(c, false);
    sim.run_until("c catches up", 5 * SECOND, |sim| {
        applied(sim, c, sim.node(a).origin()) == 20_000
    });
}

#[test]
fn concurrent_writes_leave_older_value_in_no_cache() {
    let (mut sim, [a, b, c]) = mesh(11, ["a", "b", "c"]);
    let users = [a, b, c].map(|peer| sim.cache::<u32>(peer, "users"));
    for is_delivered_first in [true, false] {
        let [one, two] =
            [0, 1].map(|peer: usize| users[peer].begin_write("ann").try_now().unwrap());
        // The source commits 1 from a, then 2 from b, but b completes its write first.
        assert_eq!(two.insert(2), Written::Stored);
        if is_delivered_first {
            sim.run_for(SECOND);
        }
        let expected = if is_delivered_first { Written::Overtaken } else { Written::Stored };
        assert_eq!(one.insert(1), expected);
        sim.run_for(SECOND);
        let cached = users.each_ref().map(|users| users.get("ann"));
        assert!(cached.iter().all(|&cached| cached.is_none_or(|value| value == 2)), "{cached:?}");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn only_receiver_blocks_writer_once_per_pause() {
    let (mut sim, [a, b]) = mesh_with(11, ["a", "b"], |options| options.queue_records = 512);
    let users = sim.cache::<u32>(a, "users");
    for _ in 0..2 {
        sim.run_for(SECOND);
        sim.pause(b, true);
        let mut waited = 0;
        for n in 0..5_000_u32 {
            let accepted =
                (0..400).all(|k| users.invalidate((n * 400 + k).to_le_bytes()).try_now().is_ok());
            waited += u32::from(!accepted);
            sim.run_for(Duration::from_millis(1));
        }
        assert!((500..1_100).contains(&waited), "{waited} ms");
        sim.pause(b, false);
        sim.run_until("b rejoins and catches up", 30 * SECOND, |sim| {
            sim.agree()
                && applied(sim, b, sim.node(a).origin()) == sim.node(a).stats().records_issued
        });
    }
}

#[test]
fn leave_is_unconfirmed_if_no_peer_has_the_last_record() {
    let (mut sim, [a, _]) = mesh(12, ["a", "b"]);
    sim.watch();
    sim.cut(0, 1, true);
    sim.cache::<u32>(a, "users").invalidate("ann").try_now().unwrap();
    sim.start("c");
    sim.run_until("c joins", 5 * SECOND, |sim| sim.node(a).live_members() == 2);
    sim.cut(0, 2, true);
    sim.leave(a);
    sim.run_until("a leaves", 3 * SECOND, |sim| !sim.is_alive(a));
    let mut notes = Vec::new();
    sim.take_notes(&mut notes);
    let confirmed = notes.iter().find_map(|note| match note {
        Note::Left(_, confirmed) => Some(*confirmed),
        _ => None,
    });
    assert_eq!(confirmed, Some(false));
}

/// These are the calls of the Python package's `invalidate`.
#[test]
fn wait_after_an_urgent_record_sends_no_requests() {
    const CALLS: u32 = 300;
    let (mut sim, [a, ..]) = mesh(13, ["a", "b", "c", "d", "e", "f", "g", "h"]);
    let users = sim.cache::<u32>(a, "users");
    sim.run_for(10 * SECOND);
    let before = sim.totals().packets;
    for _ in 0..CALLS {
        let next = sim.now() + SECOND / 100;
        assert!(users.invalidate("ann").acked(0).into_future().now_or_never().is_none());
        assert!(!sim.block_on(sim.acked(a, 1)).unwrap().by.is_empty());
        sim.run_to(next);
    }
    let packets = (sim.totals().packets - before) as f64 / f64::from(CALLS);
    assert!((14.0..=17.5).contains(&packets), "{packets} packets per call");
}

#[test]
fn acks_do_not_wait_for_periodic_confirmation() {
    let (mut sim, [a, b, _]) = mesh(13, ["a", "b", "c"]);
    let acks = sim.acked(a, 2);
    assert_eq!(sim.block_on(acks).unwrap().by.len(), 2);
    let users = sim.cache::<u32>(a, "users");
    for _ in 0..10 {
        let start = sim.now();
        let acks = sim.block_on(users.invalidate("ann").acked(2)).unwrap();
        assert_eq!(acks.by.len(), 2);
        // They must not wait for the publisher's first beacon either.
        assert!(sim.now() - start < Duration::from_millis(5), "{:?}", sim.now() - start);
    }
    sim.start("d");
    sim.run_until("d joins", 5 * SECOND, Sim::agree);
    // A peer that was declared down and rejoins confirms its position again.
    sim.pause(b, true);
    sim.run_until("b is declared down", 10 * SECOND, |sim| sim.node(a).live_members() == 2);
    sim.pause(b, false);
    sim.run_until("b rejoins", 10 * SECOND, Sim::agree);
    let acks = sim.acked(a, 3);
    let acks = sim.block_on(acks).unwrap();
    assert_eq!((acks.seq, acks.by.len()), (10, 3));
    sim.pause(b, true);
    users.invalidate("bob").try_now().unwrap();
    sim.wake(a);
    let acks = sim.acked(a, 3).timeout(SECOND);
    let Err(AckError::Unconfirmed { acks, missing }) = sim.block_on(acks) else {
        panic!("paused peer should not acknowledge");
    };
    assert_eq!((acks.by.len(), &*missing[0].peer), (2, "b"));
}

#[test]
fn acks_after_group_write_cover_its_last_record() {
    let (mut sim, [a, _]) = mesh(14, ["a", "b"]);
    let users = sim.cache::<u32>(a, "users");
    users.begin_write_all(["ann", "bob", "cat"]).try_now().unwrap().insert([]);
    sim.wake(a);
    let acks = sim.acked(a, 1);
    assert_eq!(sim.block_on(acks).unwrap().seq, 3);
}

#[test]
fn partitioned_peer_whose_name_is_taken_is_presumed_dead_but_loses_no_writes() {
    let (mut sim, [reader, _, old]) = mesh_with(15, ["a", "b", "c"], |peer| peer.strict = true);
    let is_fresh = |sim: &Sim, peer| sim.horizon_lag(peer).is_some_and(|lag| lag < SECOND);
    let [read, written] = [reader, old].map(|peer| sim.cache::<u32>(peer, "users"));
    sim.run_until("a has a horizon", 5 * SECOND, |sim| is_fresh(sim, reader));
    read.reserve("ann").fill(1);
    sim.split(&[0, 1], &[2], true);
    written.invalidate("ann").try_now().unwrap();
    sim.run_for(10 * SECOND);
    assert!(!is_fresh(&sim, reader), "horizon should wait while c owns its name");

    sim.start("c");
    sim.split(&[3], &[2], true);
    sim.run_until("a assumes that c restarted", 10 * SECOND, |sim| is_fresh(sim, reader));
    assert_eq!(read.get("ann"), Some(1));
    assert!(!is_fresh(&sim, old), "horizon of the old process should be stale");

    sim.mend();
    sim.run_until("write of the old process arrives", 40 * SECOND, |_| read.get("ann").is_none());
    sim.run_until("all horizons are fresh again", 40 * SECOND, |sim| {
        sim.agree() && sim.live().all(|peer| is_fresh(sim, peer))
    });
}
