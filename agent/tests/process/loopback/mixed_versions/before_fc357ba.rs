//! A release without diagnostic requests, causal namespaces or region limits.

use serde_json::{Value, json};
use weft_test_support::{ports, wait_until};

use super::{assert_nothing_is_lost, released, spec, wait_for_values};
use crate::agents::Agent;
use crate::diagnosis::Diagnosis;
use crate::loopback::causal::{get, succeed};
use crate::loopback::{fleet, trace};
use crate::support::{NAMESPACE, TIMEOUT, WEFT, flushes, wait_for_agreement};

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

    fleet::wait_for_fleet(&agents[0], "released agents keep their rows", |fleet| {
        let reports = [0, 1].map(|index| &fleet["peers"][index]["report"]);
        reports == ["ok", "unsupported"]
    });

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
    trace::install(&agents[1], b"ann", 1);
    agents[0].invalidate(NAMESPACE, &["ann"]).expect("publish the record");
    trace::trace_until(&agents[1], &[b"ann"], |text| {
        text.contains("unsupported") && text.contains("old/1 key, from old by an unknown route")
    });
}
