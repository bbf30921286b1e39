//! Agents of the release and of this checkout, in one mesh and across a region link.
//!
//! `scripts/compat.sh` builds the release and runs these tests.

mod diagnostics;
mod fleet;
mod sidecars;
#[cfg(feature = "strong")]
mod voters;

use std::collections::BTreeSet;
use std::io::BufRead as _;
use std::thread::JoinHandle;
use std::time::Instant;

use serde_json::{Value, json};
use weft::Mesh;
use weft_test_support::{ports, wait_until};

use crate::agents::{Agent, AgentSpec};
use crate::loopback::causal::{get, succeed};
use crate::support::{NAMESPACE, TIMEOUT, WEFT, flushes, publish, wait_for_agreement};

/// Invalidations that each agent publishes.
const KEYS: usize = 5_000;

fn released() -> String {
    std::env::var("WEFT_RELEASED_BINARY").expect("run this test with scripts/compat.sh")
}

/// Returns an agent with encryption and a replicated namespace.
fn spec(binary: &str, name: &str, extra: &[&str]) -> AgentSpec {
    let args =
        [&["--name", name, "--bind", "127.0.0.1:0", "--replicated", "carts"], extra].concat();
    AgentSpec::new(binary, args).env([("WEFT_KEY".to_owned(), "01".repeat(32))])
}

/// Starts a current and a released agent in one mesh.
fn pair(extra: &[&str]) -> [Agent; 2] {
    let new = Agent::start(spec(WEFT, "new", extra));
    let old = Agent::start(spec(&released(), "old", extra).with("--seed", new.mesh()));
    let agents = [new, old];
    wait_for_agreement(&agents);
    agents
}

fn post(agent: &Agent, path: &str, body: &Value) -> Value {
    let response = agent.request("POST", path, &body.to_string()).expect("the request succeeds");
    serde_json::from_str(&response).expect("JSON")
}

/// Returns the hash of each key that `agent` invalidates from now on.
fn invalidated_keys(agent: &Agent) -> impl Iterator<Item = String> + use<> {
    let mut lines = agent.stream(&format!("/v1/watch?namespace={NAMESPACE}"), "").expect("a watch");
    lines.get_ref().set_read_timeout(Some(TIMEOUT)).expect("a socket");
    lines.read_line(&mut String::new()).expect("the hello line");
    // Keepalive lines would otherwise keep the caller waiting forever.
    let deadline = Instant::now() + 4 * TIMEOUT;
    lines.lines().take_while(move |_| Instant::now() < deadline).filter_map(|line| {
        let record: Value = serde_json::from_str(&line.expect("a record in time")).expect("JSON");
        (record["kind"] == "key").then(|| record["hash"].to_string())
    })
}

/// Collects the hashes of invalidated keys at `agent` until there are `count` different ones.
fn watch(agent: &Agent, count: usize) -> JoinHandle<BTreeSet<String>> {
    let mut invalidated = invalidated_keys(agent);
    std::thread::spawn(move || {
        let mut hashes = BTreeSet::new();
        while hashes.len() < count {
            hashes.insert(invalidated.next().expect("the watch stays open"));
        }
        hashes
    })
}

/// Has every agent publish invalidations and set a value, and asserts that all of it arrives.
fn assert_nothing_is_lost(agents: &[&Agent]) {
    let watchers: Vec<_> = agents.iter().map(|agent| watch(agent, KEYS * agents.len())).collect();
    for (number, agent) in agents.iter().enumerate() {
        publish(agent, &format!("from-{number}"), KEYS);
        let set = json!({"namespace": "carts", "key": format!("{number}"), "value": "apples"});
        agent.request("POST", "/v1/values/set", &set.to_string()).expect("the write succeeds");
    }
    wait_until("every invalidation arrives", TIMEOUT, || {
        watchers.iter().all(JoinHandle::is_finished)
    });
    let seen: Vec<_> =
        watchers.into_iter().map(|watcher| watcher.join().expect("no panic")).collect();
    assert!(seen.iter().all(|hashes| *hashes == seen[0]), "the agents saw different keys");
    agents.iter().for_each(|agent| wait_for_values(agent, agents.len()));
}

fn wait_for_values(agent: &Agent, count: usize) {
    wait_until("every replicated value arrives", TIMEOUT, || {
        let dump = agent.get("/v1/values/dump?namespace=carts");
        dump.is_ok_and(|dump| dump.matches("apples").count() == count)
    });
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn mixed_versions_share_a_mesh() {
    let old = released();
    let mut agents = vec![Agent::start(spec(&old, "old-1", &[]))];
    let seed = agents[0].mesh();
    let join = |binary, name| Agent::start(spec(binary, name, &[]).with("--seed", seed));
    agents.extend([join(WEFT, "new-1"), join(&old, "old-2"), join(WEFT, "new-2")]);
    wait_for_agreement(&agents);
    let before = flushes(&agents);
    assert_nothing_is_lost(&Vec::from_iter(&agents));
    assert_eq!(flushes(&agents), before, "no agent flushed");

    // A rolling upgrade and a rollback: each joiner copies from a replica of the other version.
    let values = agents.len();
    agents.truncate(1);
    let new = join(WEFT, "new-3");
    wait_for_values(&new, values);
    agents.clear();
    wait_for_values(&Agent::start(spec(&old, "old-3", &[]).with("--seed", new.mesh())), values);
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn mixed_versions_share_a_region_link() {
    let old = released();
    for (listener, dialer) in [(old.as_str(), WEFT), (WEFT, old.as_str())] {
        let peer =
            |binary, name, region| spec(binary, name, &["--separate-regions", "--region", region]);
        let gateway = |binary, name, region| {
            let variables =
                [("WEFT_LINK_KEY", "02".repeat(32)), ("WEFT_CARRY", "users,carts".into())];
            peer(binary, name, region).env(variables.map(|(name, value)| (name.to_owned(), value)))
        };
        let address = ports::reserve();
        let us = gateway(listener, "us-1", "us").with("--link", "eu").with("--gateway", address);
        let eu = gateway(dialer, "eu-1", "eu").with("--link", format!("us={address}"));
        // Each gateway has a peer of the other version behind it.
        let regions = [(us, peer(dialer, "us-2", "us")), (eu, peer(listener, "eu-2", "eu"))];
        let regions = regions.map(|(gateway, peer)| {
            let gateway = Agent::start(gateway);
            let peer = Agent::start(peer.with("--seed", gateway.mesh()));
            [gateway, peer]
        });
        for region in &regions {
            wait_for_agreement(region);
            wait_until("the link is up", TIMEOUT, || {
                region[0].status().is_ok_and(|status| status["links"][0]["age_ms"].is_u64())
            });
        }
        assert_nothing_is_lost(&Vec::from_iter(regions.iter().flatten()));
    }
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn causal_namespace_keeps_a_sibling_of_each_version() {
    let agents = pair(&["--replicated", "lists causal"]);
    succeed(&agents[0], "set -n lists ann tea --after 0");
    succeed(&agents[1], "set -n lists ann jam --after 0");
    for agent in &agents {
        wait_until("both siblings arrive", TIMEOUT, || {
            let kept = get(agent, "/v1/values/siblings?namespace=lists&key=ann");
            [0, 1].map(|index| &kept["siblings"][index]["value"]) == ["tea", "jam"]
        });
    }
}

#[tokio::test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
async fn mixed_versions_receive_the_repeats_of_a_dropped_write() {
    let old = Agent::start(AgentSpec::new(released(), ["--name", "old", "--bind", "127.0.0.1:0"]));
    let builder = Mesh::builder("weft").bind(ports::reserve()).seed(old.mesh().to_string());
    let mesh = builder.min_members(2).start().await.unwrap();
    assert!(mesh.ready().await);
    wait_until("the agent knows the writer", TIMEOUT, || old.alive() == 2);
    let invalidated = invalidated_keys(&old);

    let cache = mesh.cache::<u32>(NAMESPACE).unwrap();
    drop(cache.begin_write("ann").await.unwrap());
    // At once, and after 1 and 2 s. The later repeats are the same kind of record.
    let hashes: Vec<String> = invalidated.take(3).collect();
    assert_eq!(hashes, [hashes[0].as_str(); 3]);
}
