//! Namespaces that outlive their handles or their processes: closing, and rolling restarts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::try_join_all;
use weft_proto::event::Purpose;

use super::replicated::{finish, get, replicated_mesh, set};
use crate::replicated::Replicated;
use crate::sim::{PeerAt, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: usize = 64 << 20;
/// One tick's writes make 10,000 a second.
const TICK: Duration = Duration::from_millis(10);
const WRITES_PER_TICK: u32 = 100;

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn peer_sends_nothing_for_a_namespace_after_its_last_handle_is_dropped() {
    let (mut sim, [a, b, _], [closed, open, _other]) = replicated_mesh(["a", "b", "c"]);
    let users = sim.cache::<u8>(a, "users");
    // Returns the records and the anti-entropy packets that `a` sends while `b` keeps writing.
    let traffic = |sim: &mut Sim| {
        let sent = |sim: &Sim| {
            let node = sim.node(a);
            (node.records_issued(), node.stats().control_packets[Purpose::Service as usize])
        };
        let before = sent(sim);
        for round in 0..20 {
            set(sim, b, &open, "ann", &round.to_string());
            sim.cache::<u8>(b, "users").invalidate("ann").try_now().unwrap();
            sim.run_for(30 * SECOND);
        }
        (sent(sim).0 - before.0, sent(sim).1 - before.1)
    };
    users.begin_write("ann").try_now().unwrap().insert(1);
    set(&mut sim, a, &closed, "bob", "pear");
    assert!(traffic(&mut sim).1 > 0, "an open replica takes part in anti-entropy");

    drop((users, closed));
    sim.run_for(60 * SECOND);
    assert_eq!(traffic(&mut sim), (0, 0));
    assert!(sim.processes[a.0].registry.cache_named("users").is_none());
    assert_eq!(get(&open, "bob").as_deref(), Some("pear"), "other replicas keep its writes");
}

/// Sets new keys and deletes the oldest ones, and remembers what must remain.
#[derive(Default)]
struct Workload {
    writes: u32,
    live: VecDeque<u32>,
}

impl Workload {
    /// Runs one tick of writes, which must all complete within it.
    fn tick(&mut self, sim: &mut Sim, peer: PeerAt, replica: &Replicated<Vec<u8>>) {
        let end = sim.now() + TICK;
        let mut writes = Vec::new();
        for number in self.writes..self.writes + WRITES_PER_TICK {
            // Delete only old keys, which a restarting replica had before it stopped.
            let is_delete = number % 3 == 0 && self.live.len() > 500;
            let write = match is_delete.then(|| self.live.pop_front()).flatten() {
                Some(oldest) => replica.delete(oldest.to_be_bytes()),
                None => {
                    self.live.push_back(number);
                    replica.set(number.to_be_bytes(), &number.to_le_bytes().into())
                }
            };
            writes.push(write.into_future());
        }
        finish(sim, peer, try_join_all(writes)).expect("write during a restart");
        assert!(sim.now() <= end, "writes fell behind after {}", self.writes);
        self.writes += WRITES_PER_TICK;
        sim.run_to(end);
    }
}

#[test]
fn rolling_restart_under_10_000_writes_a_second_loses_no_write_and_no_delete() {
    const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
    let (mut sim, mut peers, mut replicas) = replicated_mesh(NAMES);
    sim.run_for(3 * SECOND);
    let (mut workload, started_at) = (Workload::default(), sim.now());
    for (host, name) in NAMES.into_iter().enumerate() {
        let next = (host + 1) % NAMES.len();
        let (peer, writer) = (peers[next], replicas[next].clone());
        let mut write_until = |sim: &mut Sim, is_done: &dyn Fn(&Sim) -> bool| {
            let deadline = sim.now() + 10 * SECOND;
            // Every phase has writes, however short it is.
            (0..5).for_each(|_| workload.tick(sim, peer, &writer));
            while !is_done(sim) {
                assert!(sim.now() < deadline, "the restart of {name} did not finish");
                workload.tick(sim, peer, &writer);
            }
        };
        write_until(&mut sim, &|_| true);
        sim.leave(peers[host]);
        write_until(&mut sim, &|sim| !sim.is_alive(peers[host]));
        peers[host] = sim.start_with(StartOptions { host: Some(host), ..StartOptions::new(name) });
        replicas[host] = sim.replicated(peers[host], "carts", LIMIT);
        write_until(&mut sim, &|_| replicas[host].state().is_whole);
    }
    let Workload { writes, live } = workload;
    assert!(u128::from(writes) >= 10 * (sim.now() - started_at).as_millis());
    assert!(live.len() < writes as usize / 2, "a third of the writes are deletes");

    let entry = |number: &u32| (number.to_be_bytes().to_vec(), number.to_le_bytes().to_vec());
    let expected: BTreeMap<_, _> = live.iter().map(entry).collect();
    // Check again after anti-entropy, which could bring deleted keys back.
    for wait in [SECOND, 120 * SECOND] {
        sim.run_for(wait);
        for (name, replica) in NAMES.iter().zip(&replicas) {
            let entries = replica.scan("").map(|(key, value)| (key, value.unwrap()));
            assert!(BTreeMap::from_iter(entries) == expected, "{name} differs after {wait:?}");
        }
    }
}
