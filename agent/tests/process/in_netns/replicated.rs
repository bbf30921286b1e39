//! Replicated values on separate hosts, under packet loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use pollster::block_on;
use weft::sim::Sim;
use weft::{Mesh, Raw, Replicated};

use super::{PORT, start_on};
use crate::agents::POLL_INTERVAL;
use crate::netns::Net;
use crate::support::TIMEOUT;

const WRITERS: usize = 3;
const KEYS: usize = 300;
const LOSS_PERCENT: u8 = 40;
/// At this loss, members are declared down and have to rejoin.
const CONVERGENCE_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);
/// The number of wrong keys that a failure message lists.
const REPORTED_KEYS_MAX: usize = 10;

struct Peer {
    mesh: Mesh,
    carts: Replicated<String>,
    sums: Replicated<u64>,
}

impl Peer {
    async fn open(mesh: Mesh) -> Self {
        let carts = mesh.replicated("carts", Raw).open().await.expect("open the replica");
        let sums = mesh.replicated("sums", Raw).fold("sum", |old: u64, new| old + new);
        let sums = sums.open().await.expect("open the replica");
        Self { mesh, carts, sums }
    }

    /// Sets `key` and adds 1 to the sum. For each key, one of the writers also deletes `key / 2`.
    async fn write(&self, writer: usize, key: usize) {
        self.carts.set(key.to_string(), &value(writer, key)).await.expect("set");
        self.sums.set("all", &1).await.expect("set");
        if key % WRITERS == writer {
            self.carts.delete((key / 2).to_string()).await.expect("delete");
        }
    }

    fn entries(&self) -> BTreeMap<usize, String> {
        let number = |key| String::from_utf8(key).ok()?.parse().ok();
        let entries = self.carts.scan("");
        entries
            .map(|(key, value)| (number(key).expect("a number"), value.expect("UTF-8")))
            .collect()
    }
}

fn value(writer: usize, key: usize) -> String {
    format!("{writer} wrote {key}")
}

/// Returns whether some interleaving of the writers leaves `key` with the value `found`.
///
/// Two writers delete each key of the lower half after they have set it. The third writer's value
/// survives only if that writer lags behind both, so all of these keys may be absent.
fn is_possible(key: usize, found: Option<&String>) -> bool {
    let deletes = |writer| (2 * key..KEYS).take(2).any(|step| step % WRITERS == writer);
    match found {
        Some(found) => (0..WRITERS).any(|writer| !deletes(writer) && *found == value(writer, key)),
        None => (0..WRITERS).any(deletes),
    }
}

/// Checks that all replicas have the same, possible result. The error describes how they differ.
fn check_converged(peers: &[Peer]) -> Result<(), String> {
    let entries: Vec<_> = peers.iter().map(Peer::entries).collect();
    let sums: Vec<_> = peers.iter().map(|peer| peer.sums.get("all").expect("a number")).collect();
    let keys: BTreeSet<_> = entries.iter().flat_map(BTreeMap::keys).copied().collect();
    let wrong: Vec<(usize, Vec<_>)> = keys
        .union(&(0..KEYS).collect())
        .map(|&key| (key, entries.iter().map(|entries| entries.get(&key)).collect::<Vec<_>>()))
        .filter(|(key, found)| found.iter().any(|it| *it != found[0] || !is_possible(*key, *it)))
        .collect();
    let total = (KEYS * WRITERS) as u64;
    if wrong.is_empty() && sums.iter().all(|&sum| sum == Some(total)) {
        return Ok(());
    }
    let mut lines = vec![
        format!("sums, which should be {total}: {sums:?}"),
        format!("{} keys differ, are lost or have a deleted value", wrong.len()),
    ];
    let listed = wrong.iter().take(REPORTED_KEYS_MAX);
    lines.extend(listed.map(|(key, found)| format!("key {key}: {found:?}")));
    lines.extend(peers.iter().enumerate().map(|(index, Peer { mesh, carts, sums })| {
        let (alive, carts, sums) = (mesh.status().members_alive, carts.state(), sums.state());
        format!("peer {index}: {alive} live members, carts {carts:?}, sums {sums:?}")
    }));
    Err(lines.join("\n"))
}

#[test]
#[ignore = "needs root"]
fn replicas_converge_at_40_percent_loss_including_a_late_joiner() {
    let net = Net::new(WRITERS + 1);
    let seed = net.hosts()[0].addr(PORT).to_string();
    let start = |index: usize| {
        let host = &net.hosts()[index];
        let builder = Mesh::builder("held").name(host.ip.to_string()).bind(host.addr(PORT));
        // The first peer has no seeds, so it knows immediately that it is the first replica.
        let seeds = (index > 0).then(|| seed.clone());
        block_on(Peer::open(start_on(host, builder.insecure(true).seeds(seeds))))
    };
    let mut peers: Vec<Peer> = (0..WRITERS).map(start).collect();
    net.drop_random(LOSS_PERCENT);
    std::thread::scope(|scope| {
        for (writer, peer) in peers.iter().enumerate() {
            scope.spawn(move || (0..KEYS).for_each(|key| block_on(peer.write(writer, key))));
        }
    });
    peers.push(start(WRITERS));
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    while let Err(differences) = check_converged(&peers) {
        assert!(Instant::now() < deadline, "the replicas did not converge:\n{differences}");
        std::thread::sleep(POLL_INTERVAL);
    }
    net.drop_random(0);
}

/// Runs the same scenario in the simulator, with an interleaving that threads produce only by
/// chance: no writer lags, so every deletion wins.
#[test]
fn replicas_converge_at_40_percent_loss_with_writers_in_lockstep() {
    let mut sim = Sim::new(1);
    let start = |sim: &mut Sim, index: usize| {
        let builder = Mesh::builder("held").name(format!("host-{index}")).insecure(true);
        let peer = sim.start_mesh(builder.seeds((index > 0).then(|| format!("host-0:{PORT}"))));
        let mesh = sim.mesh(peer);
        sim.block_on(Peer::open(mesh))
    };
    let mut peers: Vec<Peer> = (0..WRITERS).map(|index| start(&mut sim, index)).collect();
    sim.links_mut().loss = f64::from(LOSS_PERCENT) / 100.0;
    for key in 0..KEYS {
        for (writer, peer) in peers.iter().enumerate() {
            sim.block_on(peer.write(writer, key));
            // Last-writer-wins orders concurrent writes by the millisecond.
            sim.run_for(Duration::from_millis(1));
        }
    }
    peers.push(start(&mut sim, WRITERS));
    let deadline = sim.now() + CONVERGENCE_TIMEOUT;
    while let Err(differences) = check_converged(&peers) {
        assert!(sim.now() < deadline, "the replicas did not converge:\n{differences}");
        sim.run_for(Duration::from_millis(100));
    }
    assert_eq!(peers[0].carts.len(), KEYS / 2, "every deleted key should be absent");
}
