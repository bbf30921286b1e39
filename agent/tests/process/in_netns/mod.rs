//! Tests with each agent in its own network namespace, and faults injected between them.

mod acks;
mod addresses;
mod bulk_invalidation;
mod cache_consistency;
mod doctor;
mod encryption;
mod flood;
mod freshness;
mod health;
mod joining;
mod loss;
mod measurement;
mod mtu;
#[cfg(all(feature = "strong", feature = "brokers"))]
mod pages;
mod partition_recovery;
mod regions;
mod replicated;
#[cfg(feature = "strong")]
mod strong_chaos;
mod trace;
mod tutorial;
mod unix_users;

use std::time::{Duration, Instant};

use pollster::block_on;
use weft::{Mesh, MeshBuilder};
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::netns::{Direction, Host, Net, in_namespace};
use crate::support::{
    TIMEOUT, VersionVector, WEFT, complete_vector, flushes, metric_sum, publish, publish_on_all,
    wait_for_agreement, wait_for_convergence, wait_for_vector,
};

/// The mesh port on every host.
const PORT: u16 = 7946;
const GROUP: &str = "239.255.87.77:7947";
/// How long a peer is paused. Far longer than it takes to declare it down.
const PAUSE_DURATION: Duration = Duration::from_secs(20);
const PARTITION_DURATION: Duration = Duration::from_secs(30);

fn agent_on(net: &Net, host: usize) -> AgentSpec {
    let host = &net.hosts()[host];
    let (name, bind) = (format!("host-{}", host.ip), host.addr(PORT).to_string());
    AgentSpec::new(WEFT, ["--name", &name, "--bind", &bind, "--insecure"]).on(host)
}

/// Starts an agent on each host, with the first as the seed.
fn seeded_mesh(net: &Net) -> Vec<Agent> {
    seeded_mesh_with(net, |host| agent_on(net, host))
}

/// Like [`seeded_mesh`], with each host's agent described by `spec`.
fn seeded_mesh_with(net: &Net, spec: impl Fn(usize) -> AgentSpec) -> Vec<Agent> {
    let seed = net.hosts()[0].addr(PORT);
    let hosts = 0..net.hosts().len();
    let agents: Vec<Agent> =
        hosts.map(|host| Agent::start(spec(host).with("--seed", seed))).collect();
    wait_for_agreement(&agents);
    agents
}

/// Starts an in-process mesh whose threads and sockets are in the namespace of `host`.
fn start_on(host: &Host, builder: MeshBuilder) -> Mesh {
    let started = in_namespace(host.namespace(), || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(builder.start()).map_err(std::io::Error::other)
    });
    started.expect("start the mesh")
}

/// Sleeps until `duration` has passed since `since`. Only for faults of a fixed duration, not for
/// waiting on a condition.
fn sleep_until_elapsed(since: Instant, duration: Duration) {
    std::thread::sleep(duration.saturating_sub(since.elapsed()));
}

#[test]
#[ignore = "needs root"]
fn multicast_discovers_five_hosts_and_delivers_a_burst() {
    const RECORDS: usize = 10_000;
    let net = Net::new(5);
    let start = |host| Agent::start(agent_on(&net, host).with("--multicast", GROUP));
    let agents: Vec<Agent> = (0..5).map(start).collect();
    wait_for_agreement(&agents);
    wait_until("all members confirm multicast reception", TIMEOUT, || {
        let confirmed = |agent: &Agent| {
            agent.status().is_ok_and(|s| multicast_reaches_all(&s["multicast_group"]))
        };
        agents.iter().all(confirmed)
    });

    // The packet count depends on scheduling here, so a weft-proto test checks it in virtual time.
    publish(&agents[0], "burst", RECORDS);
    wait_for_convergence(&agents, RECORDS as u64, TIMEOUT);
}

fn multicast_reaches_all(group: &serde_json::Value) -> bool {
    group["heard_by"] == 4 && group["of"] == 4
}

#[test]
#[ignore = "needs root"]
fn all_records_are_delivered_at_5_and_20_percent_loss() {
    const RECORDS_EACH: usize = 10_000;
    let net = Net::new(5);
    let agents = seeded_mesh(&net);
    let flushed = flushes(&agents);
    let mut records = 0;
    for percent in [5, 20] {
        net.drop_random(percent);
        publish_on_all(&agents, &format!("loss-{percent}"), RECORDS_EACH);
        records += 5 * RECORDS_EACH as u64;
        // The loss continues, so repair has to work despite it.
        wait_for_convergence(&agents, records, TIMEOUT);
    }
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
    assert!(metric_sum(&agents, "weft_pulls_sent_total") > 0.0, "lost records were repaired");
}

#[test]
#[ignore = "needs root"]
fn all_records_are_delivered_from_a_peer_with_a_full_send_buffer() {
    const BURST: usize = 20_000;
    let net = Net::new(3);
    let writer = &net.hosts()[2];
    // The writer gets the kernel's minimum send buffer, on a link slower than its publish rate.
    writer.limit_rate(2_000);
    let agents: Vec<Agent> = (0..2)
        .map(|host| Agent::start(agent_on(&net, host).with("--seed", net.hosts()[0].addr(PORT))))
        .collect();
    let builder = Mesh::builder("weft").name("writer").bind(writer.addr(PORT)).insecure(true);
    let seed = net.hosts()[0].addr(PORT).to_string();
    let mesh = start_on(writer, builder.seed(seed).socket_buffer(4_096));
    wait_until("membership converges", TIMEOUT, || agents.iter().all(|agent| agent.alive() == 3));

    let cache = mesh.cache::<()>("default").expect("a cache");
    let mut records = 0_u64;
    // On a busy machine, one burst of keys that compress well can be slower than the link.
    wait_until("unsent packets are counted", TIMEOUT, || {
        for _ in 0..BURST {
            let key = format!("{:016x}", records.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            cache.invalidate(key).blocking().expect("a full queue blocks");
            records += 1;
        }
        mesh.metrics().packets_unsent > 0
    });
    wait_for_convergence(&agents, records, 2 * TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn peer_paused_for_20_seconds_blocks_no_publisher_and_catches_up() {
    /// At 8 bytes or more per record, this exceeds the send window, so the publisher has to stop
    /// waiting for the paused peer.
    const BURST: usize = 100_000;
    let net = Net::new(4);
    let mut agents = seeded_mesh(&net);
    publish_on_all(&agents, "before", 100);
    wait_for_convergence(&agents, 400, TIMEOUT);
    let paused = agents.remove(1);
    agents.push(paused);
    let flushed = flushes(&agents);

    let paused = agents.remove(3);
    paused.pause();
    let since = Instant::now();
    publish(&agents[0], "flood", BURST);
    publish_on_all(&agents, "meanwhile", 500);
    wait_for_convergence(&agents, 400 + BURST as u64 + 3 * 500, PAUSE_DURATION);
    sleep_until_elapsed(since, PAUSE_DURATION);
    paused.resume();

    publish_on_all(&agents, "after", 100);
    agents.push(paused);
    wait_for_convergence(&agents, 700 + BURST as u64 + 3 * 500, TIMEOUT);
    wait_for_agreement(&agents);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}

#[test]
#[ignore = "needs root"]
fn writer_waits_only_once_for_its_sole_paused_peer() {
    const KEYS: u64 = 100_000;
    /// A round is inconclusive if the other peer is declared down before everything is published,
    /// since that also ends the wait. It takes about three seconds, which a busy machine may need.
    const ROUNDS: u64 = 5;
    let net = Net::new(2);
    let other = Agent::start(agent_on(&net, 0));
    let host = &net.hosts()[1];
    let builder = Mesh::builder("weft").name("writer").bind(host.addr(PORT)).insecure(true);
    let mesh = start_on(host, builder.seed(other.mesh().to_string()));
    let cache = mesh.cache::<()>("default").expect("a cache");
    let invalidate = |keys: std::ops::Range<u64>| {
        let keys = keys.map(u64::to_le_bytes);
        cache.invalidate_keys(keys).blocking().expect("a full queue blocks");
    };
    let has_all = |records: u64| {
        complete_vector(&other).is_some_and(|all| all.values().sum::<u64>() == records)
    };
    let conclusive = (0..ROUNDS).any(|round| {
        let before = round * (KEYS + 1) + 1;
        invalidate(0..1);
        wait_until("both peers are alive and in sync", TIMEOUT, || {
            mesh.status().members_alive == 2 && has_all(before)
        });
        other.pause();
        invalidate(0..KEYS);
        let published = block_on(mesh.wait_for(|status| status.head == before + KEYS));
        other.resume();
        published.expect("mesh is running").members_alive == 2
    });
    assert!(conclusive, "the writer was blocked until the other peer was declared down");
    let head = mesh.status().head;
    wait_until("the other peer catches up", TIMEOUT, || has_all(head));
}

#[test]
#[ignore = "needs root"]
fn both_sides_converge_after_a_30_second_partition() {
    const RECORDS_EACH: usize = 10_000;
    let net = Net::new(5);
    let agents = seeded_mesh(&net);
    let flushed = flushes(&agents);
    let generations =
        || agents.iter().map(|a| a.status().unwrap()["boot"].take()).collect::<Vec<_>>();
    let initial_generations = generations();

    net.partition(&[0, 1], &[2, 3, 4], Direction::Both);
    let since = Instant::now();
    publish_on_all(&agents, "at once", RECORDS_EACH);
    wait_until("each side declares the other down", PARTITION_DURATION, || {
        agents.iter().map(Agent::alive).eq([2, 2, 3, 3, 3])
    });
    publish_on_all(&agents, "apart", RECORDS_EACH);
    sleep_until_elapsed(since, PARTITION_DURATION);
    net.heal();

    wait_for_convergence(&agents, 10 * RECORDS_EACH as u64, TIMEOUT);
    wait_for_agreement(&agents);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
    assert_eq!(generations(), initial_generations, "no agent restarted");
}

#[test]
#[ignore = "needs root"]
fn killed_agent_catches_up_after_restart() {
    let net = Net::new(3);
    let mut agents = seeded_mesh(&net);
    publish_on_all(&agents, "before", 500);
    wait_for_convergence(&agents, 1_500, TIMEOUT);

    let killed = agents[1].status().unwrap()["boot"].as_u64().unwrap();
    let spec = agents.remove(1).kill();
    publish_on_all(&agents, "meanwhile", 500);
    agents.push(Agent::start(spec));
    wait_for_agreement(&agents);
    publish_on_all(&agents, "after", 500);
    // The killed generation's stream may already be forgotten, once all peers have applied it.
    let live_records = |vector: &VersionVector| {
        vector
            .iter()
            .filter(|((_, generation), _)| *generation != killed)
            .map(|(_, head)| head)
            .sum::<u64>()
    };
    wait_for_vector(&agents, TIMEOUT, |vector| live_records(vector) == 3_500);
}
