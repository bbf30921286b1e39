//! Tests with each agent in its own network namespace, and faults injected between them.

mod acks;
mod addresses;
mod bulk_invalidation;
mod cache_consistency;
mod encryption;
mod flood;
mod freshness;
mod loss;
mod measurement;
mod mtu;
mod partition_recovery;
mod regions;
mod replicated;
mod tutorial;
mod unix_users;

use std::time::{Duration, Instant};

use pollster::block_on;
use weft::{Mesh, MeshBuilder};
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::netns::{Cut, Host, Net, inside};
use crate::support::{
    SOON, Vector, WEFT, complete_vector, flushes, metric_of_all, publish, publish_on_all,
    wait_for_agreement, wait_for_convergence, wait_for_vector,
};

/// The mesh port on every host.
const PORT: u16 = 7946;
const GROUP: &str = "239.255.87.77:7947";
/// How long a peer is paused. Far longer than it takes to declare it down.
const STOPPED: Duration = Duration::from_secs(20);
const PARTED: Duration = Duration::from_secs(30);

fn agent_on(net: &Net, host: usize) -> AgentSpec {
    let host = &net.hosts()[host];
    let (name, bind) = (format!("host-{}", host.ip), host.addr(PORT).to_string());
    AgentSpec::new(WEFT, ["--name", &name, "--bind", &bind, "--insecure"]).on(host)
}

/// Starts an agent on each host, with the first as the seed.
fn seeded(net: &Net) -> Vec<Agent> {
    seeded_with(net, |host| agent_on(net, host))
}

/// Like [`seeded_mesh`], with each host's agent described by `spec`.
fn seeded_with(net: &Net, spec: impl Fn(usize) -> AgentSpec) -> Vec<Agent> {
    let seed = net.hosts()[0].addr(PORT);
    let hosts = 0..net.hosts().len();
    let agents: Vec<Agent> =
        hosts.map(|host| Agent::start(spec(host).with("--seed", seed))).collect();
    wait_for_agreement(&agents);
    agents
}

/// Starts an in-process mesh whose threads and sockets are in the namespace of `host`.
fn start_on(host: &Host, builder: MeshBuilder) -> Mesh {
    let started = inside(host.namespace(), || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(builder.start()).map_err(std::io::Error::other)
    });
    started.expect("start the mesh")
}

/// Sleeps until `duration` has passed since `since`. Only for faults of a fixed duration, not for
/// waiting on a condition.
fn let_pass(since: Instant, length: Duration) {
    std::thread::sleep(length.saturating_sub(since.elapsed()));
}

#[test]
fn multicast_discovers_five_hosts_and_delivers_a_burst() {
    const RECORDS: usize = 10_000;
    let net = Net::new(5);
    let start = |host| Agent::start(agent_on(&net, host).with("--multicast", GROUP));
    let agents: Vec<Agent> = (0..5).map(start).collect();
    wait_for_agreement(&agents);
    wait_until("all members confirm multicast reception", SOON, || {
        let heard =
            |agent: &Agent| agent.status().is_ok_and(|s| is_heard_by_all(&s["multicast_group"]));
        agents.iter().all(heard)
    });

    // The packet count depends on scheduling here, so a weft-proto test checks it in virtual time.
    publish(&agents[0], "burst", RECORDS);
    wait_for_convergence(&agents, RECORDS as u64, SOON);
}

fn is_heard_by_all(group: &serde_json::Value) -> bool {
    group["heard_by"] == 4 && group["of"] == 4
}

#[test]
fn everyone_gets_everything_at_5_and_at_20_percent_loss() {
    const RECORDS_EACH: usize = 10_000;
    let net = Net::new(5);
    let agents = seeded(&net);
    let flushed = flushes(&agents);
    let mut records = 0;
    for percent in [5, 20] {
        net.drop_random(percent);
        publish_on_all(&agents, &format!("loss-{percent}"), RECORDS_EACH);
        records += 5 * RECORDS_EACH as u64;
        // The loss continues, so repair has to work despite it.
        wait_for_convergence(&agents, records, SOON);
    }
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
    assert!(metric_of_all(&agents, "weft_pulls_sent_total") > 0.0, "lost records were repaired");
}

#[test]
fn everyone_gets_everything_from_a_peer_whose_send_buffer_is_full() {
    const RECORDS: usize = 20_000;
    let net = Net::new(3);
    let writer = &net.hosts()[2];
    // The writer gets the kernel's minimum send buffer, on a link slower than its publish rate.
    writer.slow_down(2_000);
    let agents: Vec<Agent> = (0..2)
        .map(|host| Agent::start(agent_on(&net, host).with("--seed", net.hosts()[0].addr(PORT))))
        .collect();
    let builder = Mesh::builder("weft").name("writer").bind(writer.addr(PORT)).insecure(true);
    let seed = net.hosts()[0].addr(PORT).to_string();
    let mesh = start_on(writer, builder.seed(seed).socket_buffer(4_096));
    wait_until("membership converges", SOON, || agents.iter().all(|agent| agent.alive() == 3));

    let cache = mesh.cache::<()>("default").expect("a cache");
    for n in 0..RECORDS {
        cache.invalidate(format!("burst-{n}")).blocking().expect("a full queue blocks");
    }
    wait_for_convergence(&agents, RECORDS as u64, SOON);
    wait_until("unsent packets are counted", SOON, || mesh.metrics().packets_unsent > 0);
}

#[test]
fn a_peer_stopped_for_20_seconds_holds_up_nobody_and_catches_up() {
    /// At 8 bytes or more per record, this exceeds the send window, so the publisher has to stop
    /// waiting for the paused peer.
    const FLOOD: usize = 100_000;
    let net = Net::new(4);
    let mut agents = seeded(&net);
    publish_on_all(&agents, "before", 100);
    wait_for_convergence(&agents, 400, SOON);
    let stopped = agents.remove(1);
    agents.push(stopped);
    let flushed = flushes(&agents);

    let stopped = agents.remove(3);
    stopped.pause();
    let since = Instant::now();
    publish(&agents[0], "flood", FLOOD);
    publish_on_all(&agents, "meanwhile", 500);
    wait_for_convergence(&agents, 400 + FLOOD as u64 + 3 * 500, STOPPED);
    let_pass(since, STOPPED);
    stopped.resume();

    publish_on_all(&agents, "after", 100);
    agents.push(stopped);
    wait_for_convergence(&agents, 700 + FLOOD as u64 + 3 * 500, SOON);
    wait_for_agreement(&agents);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}

#[test]
fn a_writer_waits_once_for_the_only_other_peer_while_that_is_stopped() {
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
    let is_shown = (0..ROUNDS).any(|round| {
        let before = round * (KEYS + 1) + 1;
        invalidate(0..1);
        wait_until("both peers are alive and in sync", SOON, || {
            mesh.status().members_alive == 2 && has_all(before)
        });
        other.pause();
        invalidate(0..KEYS);
        let published = block_on(mesh.wait_for(|status| status.head == before + KEYS));
        other.resume();
        published.expect("mesh is running").members_alive == 2
    });
    assert!(is_shown, "the writer was blocked until the other peer was declared down");
    let head = mesh.status().head;
    wait_until("the other peer catches up", SOON, || has_all(head));
}

#[test]
fn both_sides_of_a_partition_of_30_seconds_have_everything_soon_after_it_is_healed() {
    const RECORDS_EACH: usize = 10_000;
    let net = Net::new(5);
    let agents = seeded(&net);
    let flushed = flushes(&agents);
    let boots = || agents.iter().map(|a| a.status().unwrap()["boot"].take()).collect::<Vec<_>>();
    let booted = boots();

    net.partition(&[0, 1], &[2, 3, 4], Cut::Both);
    let since = Instant::now();
    publish_on_all(&agents, "at once", RECORDS_EACH);
    wait_until("each side declares the other down", PARTED, || {
        agents.iter().map(Agent::alive).eq([2, 2, 3, 3, 3])
    });
    publish_on_all(&agents, "apart", RECORDS_EACH);
    let_pass(since, PARTED);
    net.heal();

    wait_for_convergence(&agents, 10 * RECORDS_EACH as u64, SOON);
    wait_for_agreement(&agents);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
    assert_eq!(boots(), booted, "no agent restarted");
}

#[test]
fn a_host_whose_agent_is_killed_and_restarted_has_everything_again() {
    let net = Net::new(3);
    let mut agents = seeded(&net);
    publish_on_all(&agents, "before", 500);
    wait_for_convergence(&agents, 1_500, SOON);

    let killed = agents[1].status().unwrap()["boot"].as_u64().unwrap();
    let spec = agents.remove(1).kill();
    publish_on_all(&agents, "meanwhile", 500);
    agents.push(Agent::start(spec));
    wait_for_agreement(&agents);
    publish_on_all(&agents, "after", 500);
    // The killed generation's stream may already be forgotten, once all peers have applied it.
    let of_the_living = |vector: &Vector| {
        vector.iter().filter(|((_, boot), _)| *boot != killed).map(|(_, head)| head).sum::<u64>()
    };
    wait_for_vector(&agents, SOON, |vector| of_the_living(vector) == 3_500);
}
