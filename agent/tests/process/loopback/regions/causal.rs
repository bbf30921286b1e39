//! Causal namespaces on real agents in two regions: partitions, restarts and chosen regions.

use std::path::Path;

use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use weft::VectorClock;
use weft_test_support::ports;

use super::*;
use crate::agents::AgentSpec;
use crate::loopback::causal::{clock, get, siblings, succeed, values};
use crate::support::wait_for_agreement;

/// Two regions of two agents each. `eu` reaches `us` only through a relay.
struct Fleet {
    /// `eu-1`, `eu-2`, `us-1` and `us-2`. The first of each region is its gateway.
    specs: Vec<AgentSpec>,
    relay: SocketAddr,
    us_gateway: SocketAddr,
}

impl Fleet {
    /// `replicated` has that setting for `eu` and for `us`.
    fn new(dir: &Path, replicated: [&str; 2]) -> Self {
        let (relay, us_gateway) = (ports::reserve(), ports::reserve());
        let mut specs = Vec::new();
        for (region, replicated) in ["eu", "us"].into_iter().zip(replicated) {
            let seed = ports::reserve();
            let [gateway, other] = [1, 2].map(|number| {
                let name = format!("{region}-{number}");
                loopback_agent(&name)
                    .with("--region", region)
                    .with("--replicated", replicated)
                    .with("--replicated-dir", dir.join(name).display())
                    .env([("WEFT_SEPARATE_REGIONS".into(), "true".into())])
            });
            let gateway = gateway.with("--bind", seed).with("--carry", "carts,orders");
            let gateway = gateway.env([("WEFT_LINK_KEY".into(), "02".repeat(32))]);
            specs.push(match region {
                "eu" => gateway.with("--link", format!("us={relay}")),
                _ => gateway.with("--link", "eu").with("--gateway", us_gateway),
            });
            specs.push(other.with("--seed", seed));
        }
        Self { specs, relay, us_gateway }
    }

    fn start(&self) -> Vec<Agent> {
        let agents: Vec<_> = self.specs.iter().cloned().map(Agent::start).collect();
        agents.chunks(2).for_each(wait_for_agreement);
        agents
    }

    /// Connects the regions. Dropping the result closes the relay and its connections.
    fn link(&self) -> Runtime {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_io().build().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind(self.relay)).expect("a reserved port");
        let target = self.us_gateway;
        runtime.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut server = TcpStream::connect(target).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        runtime
    }
}

/// Waits until the siblings of `key` have these values on all agents. Asserts that their clocks,
/// times and regions are the same too, and returns them.
fn converged(agents: &[Agent], key: &str, expected: &[&str]) -> Value {
    wait_until(&format!("{key} has the siblings {expected:?}"), TIMEOUT, || {
        agents.iter().all(|agent| values(agent, key) == expected)
    });
    let first = siblings(&agents[0], key);
    for agent in agents {
        assert_eq!(siblings(agent, key), first);
    }
    first
}

fn read(agent: &Agent, key: &str) -> Value {
    get(agent, &format!("/v1/values?namespace=carts&key={key}"))
}

fn vector(document: &Value) -> VectorClock {
    clock(document).parse().expect("a valid clock")
}

fn read_then_write(agent: &Agent, key: &str, value: &str) {
    let after = read(agent, key)["clock"].take();
    let request = json!({"namespace": "carts", "key": key, "value": value, "after": after});
    agent.request("POST", "/v1/values/set", &request.to_string()).expect("the write succeeds");
}

fn assert_conflicts(agents: &[Agent], expected: f64) {
    for agent in agents {
        let conflicts = agent.metric("weft_held_conflicts_total{namespace=\"carts\"}");
        assert_eq!(conflicts.expect("the metric exists"), expected);
    }
}

#[test]
fn causal_siblings_survive_a_partition_and_a_restart_of_all_agents() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), ["carts causal"; 2]);
    let link = fleet.link();
    let agents = fleet.start();

    // Each write has read the previous one, which came from the other region.
    let mut previous = VectorClock::new();
    for (writer, value) in [(1, "tea"), (3, "tea+milk"), (0, "milk")] {
        read_then_write(&agents[writer], "ann", value);
        let current = vector(&converged(&agents, "ann", &[value]));
        assert!(previous.happens_before(&current), "{previous} and {current}");
        previous = current;
    }
    assert_conflicts(&agents, 0.0);

    drop(link);
    read_then_write(&agents[1], "ann", "milk+cake");
    converged(&agents[..2], "ann", &["milk+cake"]);
    succeed(&agents[3], "set -n carts ann milk+jam");
    converged(&agents[2..], "ann", &["milk+jam"]);

    let link = fleet.link();
    let conflict = converged(&agents, "ann", &["milk+cake", "milk+jam"]);
    let [in_eu, in_us] = [0, 1].map(|index| &conflict["siblings"][index]);
    assert_eq!([&in_eu["region"], &in_us["region"]], ["eu", "us"]);
    assert!(vector(in_eu).is_concurrent(&vector(in_us)));
    assert!([in_eu, in_us].iter().all(|sibling| previous.happens_before(&vector(sibling))));
    let resolved = json!({
        "schema": 1, "found": true, "value": "milk+jam", "clock": clock(&conflict), "siblings": 2,
    });
    for agent in &agents {
        assert_eq!(read(agent, "ann"), resolved);
    }
    assert_conflicts(&agents, 1.0);

    // With the link cut, each region can restore the other's sibling only from its own snapshots.
    drop(link);
    for agent in agents {
        assert!(agent.terminate(TIMEOUT).success());
    }
    let agents = fleet.start();
    assert_eq!(converged(&agents, "ann", &["milk+cake", "milk+jam"]), conflict);

    // A clock that was read before the restart still covers both siblings.
    let _link = fleet.link();
    succeed(&agents[0], &format!("set -n carts ann milk+cake+jam --after {}", clock(&conflict)));
    let merged = converged(&agents, "ann", &["milk+cake+jam"]);
    assert!(vector(&conflict).happens_before(&vector(&merged)));
}

#[test]
fn causal_values_reach_only_the_regions_in_the_agents_settings() {
    let dir = tempfile::tempdir().unwrap();
    // The gateways carry both namespaces, and `us` has replicas that would accept the orders.
    let in_eu = "carts causal region=eu region=us, orders causal region=eu";
    let fleet = Fleet::new(dir.path(), [in_eu, "carts causal region=us region=eu, orders causal"]);
    let _link = fleet.link();
    let agents = fleet.start();
    let cross = |cart: &str| {
        succeed(&agents[1], &format!("set -n carts ann {cart}"));
        converged(&agents, "ann", &[cart]);
    };
    cross("tea");
    succeed(&agents[1], "set -n orders ann paid");
    // This write follows the order in the same stream.
    cross("jam");
    let orders: Vec<_> = agents.iter().map(|agent| succeed(agent, "dump -n orders")).collect();
    assert_eq!(orders, ["ann\tpaid\n", "ann\tpaid\n", "", ""]);

    let outside = fleet.specs[3].clone().with("--replicated", in_eu).command().output().unwrap();
    assert_eq!(outside.status.code(), Some(78));
    assert!(
        String::from_utf8_lossy(&outside.stderr).contains("orders is limited to other regions")
    );
}
