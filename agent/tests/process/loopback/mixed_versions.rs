//! Agents of release `b31bfee` and of this checkout, in one mesh and across a region link.
//!
//! These need a build of that release, so `scripts/compat.sh` runs them instead of CI.

use std::collections::BTreeSet;
use std::io::BufRead as _;
use std::thread::JoinHandle;

use serde_json::{Value, json};
use weft_test_support::{ports, wait_until};

use super::causal::{get, succeed};
use crate::agents::{Agent, AgentSpec};
use crate::diagnosis::Diagnosis;
use crate::support::{NAMESPACE, TIMEOUT, WEFT, flushes, publish, wait_for_agreement};

/// Invalidations that each agent publishes.
const KEYS: usize = 5_000;

fn released() -> String {
    std::env::var("WEFT_RELEASED_BINARY").expect("run this test with scripts/compat.sh")
}

/// Returns an agent with encryption and a replicated namespace.
fn spec(binary: &str, name: &str, extra: &[&str]) -> AgentSpec {
    let args = [&["--name", name, "--bind", "127.0.0.1:0", "--held", "carts"], extra].concat();
    AgentSpec::new(binary, args).env([("WEFT_KEY".to_owned(), "01".repeat(32))])
}

/// Collects the hashes of invalidated keys at `agent` until there are `count` different ones.
fn watch(agent: &Agent, count: usize) -> JoinHandle<BTreeSet<String>> {
    let mut lines = agent.stream(&format!("/v1/watch?namespace={NAMESPACE}"), "").expect("a watch");
    lines.get_ref().set_read_timeout(Some(TIMEOUT)).expect("a socket");
    lines.read_line(&mut String::new()).expect("the hello line");
    std::thread::spawn(move || {
        let (mut hashes, mut lines) = (BTreeSet::new(), lines.lines());
        while hashes.len() < count {
            let line = lines.next().expect("the watch stays open").expect("a record in time");
            let record: Value = serde_json::from_str(&line).expect("JSON");
            if record["kind"] == "key" {
                hashes.insert(record["hash"].to_string());
            }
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
    super::fleet::wait_for_fleet(&agents[1], "released agents keep their rows", |fleet| {
        let reports = [0, 1, 2, 3].map(|index| &fleet["peers"][index]["report"]);
        reports == ["ok", "ok", "unsupported", "unsupported"]
    });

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
fn mixed_versions_are_named_by_doctor_and_acknowledge_canaries() {
    let new = Agent::start(spec(WEFT, "new", &[]));
    let old = Agent::start(spec(&released(), "old", &[]).with("--seed", new.mesh()));
    let agents = [new, old];
    wait_for_agreement(&agents);
    let before = flushes(&agents);
    let diagnosis = Diagnosis::of(&agents[0]);
    diagnosis.assert_finds("version_skew", "warning", &["old runs another release"]);
    assert_eq!(diagnosis.faults(), ["version_skew"]);
    assert_eq!(diagnosis.check("clock_skew")["status"], "unknown");

    let canary = agents[0].request("POST", "/v1/fleet/canary", "{}").unwrap();
    let canary: Value = serde_json::from_str(&canary).unwrap();
    assert!(canary["rows"][0]["round_trip_us"]["old"].is_u64(), "{canary}");
    assert_eq!(canary["rows"][1]["report"], "unsupported");
    assert_eq!(flushes(&agents), before, "no agent flushed");
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn mixed_versions_refuse_only_a_causal_namespace() {
    let new = Agent::start(spec(WEFT, "new", &["--replicated", "lists causal"]));
    wait_for_agreement(std::slice::from_ref(&new));
    let write = |value| succeed(&new, &format!("set -n lists ann {value} --after 0"));
    write("tea");
    let join =
        |name, extra| Agent::start(spec(&released(), name, extra).with("--seed", new.mesh()));
    let (refused, bystander) = (join("old-1", &["--held", "lists"]), join("old-2", &[]));
    let agents = [&new, &refused, &bystander];
    wait_until("the released replica is refused", TIMEOUT, || {
        let read = refused.get("/v1/values?namespace=lists&key=ann");
        read.is_err_and(|error| error.to_string().contains("causal"))
    });
    assert!(refused.get("/readyz").is_err());
    let set = json!({"namespace": "lists", "key": "ann", "value": "lost"}).to_string();
    assert!(refused.request("POST", "/v1/values/set", &set).is_err());
    wait_until("the other namespace is open everywhere", TIMEOUT, || {
        let is_open = |agent: &&Agent| agent.get("/v1/values?namespace=carts&key=0").is_ok();
        agents.iter().all(|agent| agent.alive() == agents.len() && is_open(agent))
    });

    // Causal records now pass through the released agents' streams, ahead of all others.
    let flushes = || agents.map(|agent| flushes(std::slice::from_ref(agent)));
    let before = flushes();
    write("jam");
    assert_nothing_is_lost(&agents);
    assert_eq!(flushes(), before, "no agent flushed");
    assert!(bystander.get("/readyz").is_ok() && new.get("/readyz").is_ok());
    let kept = get(&new, "/v1/values/siblings?namespace=lists&key=ann");
    assert_eq!([0, 1].map(|index| &kept["siblings"][index]["value"]), ["tea", "jam"]);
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
fn mixed_versions_keep_limited_values_from_released_gateways() {
    let old = released();
    let limited = ["--held", "vault region=eu region=us"];
    // A released gateway must neither export the values, nor import them to pass them on.
    for (exporter, options) in [(old.as_str(), &[][..]), (WEFT, &limited[..])] {
        let peer = |binary, name, region, extra: &[&str]| {
            let variables =
                [("WEFT_LINK_KEY", "02".repeat(32)), ("WEFT_CARRY", "vault,carts".into())];
            let variables = variables.map(|(name, value)| (name.to_owned(), value));
            let args = [&["--separate-regions", "--region", region], extra].concat();
            let spec = spec(binary, name, &args);
            if name == "writer" { spec } else { spec.env(variables) }
        };
        let address = ports::reserve();
        let us = peer(&old, "us-1", "us", &["--held", "vault", "--link", "eu"]);
        let us = Agent::start(us.with("--gateway", address));
        let eu = peer(exporter, "eu-1", "eu", options).with("--link", format!("us={address}"));
        let eu = Agent::start(eu);
        let writer = Agent::start(peer(WEFT, "writer", "eu", &limited).with("--seed", eu.mesh()));
        wait_until("all namespaces are open and the link is up", TIMEOUT, || {
            [&us, &eu, &writer].iter().all(|agent| agent.get("/readyz").is_ok())
                && us.status().is_ok_and(|status| status["links"][0]["age_ms"].is_u64())
        });
        succeed(&writer, "set -n vault ann secret");
        succeed(&writer, "set -n carts ann apples");
        wait_for_values(&us, 1);
        let dump = us.get("/v1/values/dump?namespace=vault").expect("the namespace is open");
        assert!(!dump.contains("secret"), "{dump}");
    }
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn mixed_versions_trace_lists_the_released_peer() {
    let old = Agent::start(spec(&released(), "old", &[]));
    let new = Agent::start(spec(WEFT, "new", &["--seed", &old.mesh().to_string()]));
    let agents = [old, new];
    wait_for_agreement(&agents);
    super::trace::install(&agents[1], b"ann", 1);
    agents[0].invalidate(NAMESPACE, &["ann"]).expect("publish the record");
    super::trace::trace_until(&agents[1], &[b"ann"], |text| {
        text.contains("unsupported") && text.contains("old/1 key, from old by an unknown route")
    });
}
