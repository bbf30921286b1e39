//! A release with Redis sidecars, voters, causal namespaces and diagnostic requests.

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::fleet::Fleet;
use super::{released, spec};
use crate::agents::Agent;
use crate::diagnosis::Diagnosis;
use crate::loopback::causal::{get, succeed};
use crate::loopback::fleet::wait_for_fleet;
use crate::loopback::resp::wait_for_leader;
use crate::loopback::trace;
use crate::support::{NAMESPACE, TIMEOUT, WEFT, wait_for_agreement};

fn post(agent: &Agent, path: &str, body: &Value) -> Value {
    let response = agent.request("POST", path, &body.to_string()).expect("the request succeeds");
    serde_json::from_str(&response).expect("JSON")
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_of_sidecars_loses_no_acknowledged_write() {
    Fleet::start_released(|spec, _| spec).upgrade_and_roll_back(|_| "log", wait_for_leader);
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_of_sidecars_with_snapshots_loses_no_acknowledged_write() {
    let dir = tempfile::tempdir().unwrap();
    Fleet::start_released(|spec, name| {
        spec.with("--replicated-dir", dir.path().join(name).display())
    })
    .upgrade_and_roll_back(|_| "log", wait_for_leader);
}

#[test]
#[cfg(feature = "strong")]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_of_voters_keeps_acknowledged_writes_and_locks() {
    use super::fleet::NAMES;
    use crate::loopback::strong::group_status;

    // Returns the index of the leader and the IDs of the voters, once the group is healthy.
    let healthy = |agents: &[Agent]| {
        let mut status = Value::Null;
        for agent in agents {
            wait_until("the group is healthy", TIMEOUT, || {
                status = group_status(agent);
                status["healthy"] == true
            });
        }
        let leader = NAMES.iter().position(|&name| status["leader"] == name).unwrap();
        (leader, [0, 1, 2].map(|at| status["voters"][at]["id"].as_str().unwrap().to_owned()))
    };
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::start_released(|spec, name| {
        spec.with("--voters", NAMES.join(","))
            .with("--strong-dir", dir.path().join(name).display())
            .with("--resp-strong-databases", 0)
    });
    let (_, first_ids) = healthy(&fleet.agents);
    let owner = "07".repeat(16);
    let request = json!({"name": "job", "owner": owner, "ttl_ms": 300_000});
    let lock = post(&fleet.agents[0], "/v1/strong/locks/acquire", &request);

    // Each writer has its own list, because the fastest would starve the others on one strong key.
    fleet.upgrade_and_roll_back(
        |writer| NAMES[writer],
        |agents| {
            let (leader, ids) = healthy(agents);
            assert_eq!(
                ids, first_ids,
                "a voter was replaced, instead of continuing from its directory"
            );
            leader
        },
    );
    for agent in &fleet.agents {
        let renewed = post(agent, "/v1/strong/locks/renew", &json!({"owner": owner}));
        assert!(renewed["state"] == "held" && renewed["token"] == lock["token"], "{renewed}");
    }
}

/// Starts a current and a released agent in one mesh.
fn pair(extra: &[&str]) -> [Agent; 2] {
    let new = Agent::start(spec(WEFT, "new", extra));
    let old = Agent::start(spec(&released(), "old", extra).with("--seed", new.mesh()));
    let agents = [new, old];
    wait_for_agreement(&agents);
    agents
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn diagnostics_of_each_version_cover_the_other() {
    for (agent, other) in pair(&[]).iter().zip(["old", "new"]) {
        wait_for_fleet(agent, "both agents report", |fleet| {
            [0, 1].map(|index| &fleet["peers"][index]["report"]) == ["ok", "ok"]
        });
        let diagnosis = Diagnosis::wait_for(agent, "version_skew");
        diagnosis.assert_finds("version_skew", "warning", &[&format!("{other} runs")]);
        wait_until("each agent acknowledges the other's canary", TIMEOUT, || {
            let rows = &post(agent, "/v1/fleet/canary", &json!({}))["rows"];
            rows[0]["round_trip_us"]["old"].is_u64() && rows[1]["round_trip_us"]["new"].is_u64()
        });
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

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn trace_names_the_peer_that_is_too_old_to_report_its_copy() {
    let old = Agent::start(spec(&released(), "old", &[]));
    let new = Agent::start(spec(WEFT, "new", &["--seed", &old.mesh().to_string()]));
    let agents = [old, new];
    wait_for_agreement(&agents);
    trace::install(&agents[1], b"ann", 2);
    agents[0].invalidate(NAMESPACE, &["ann"]).expect("publish the record");
    for (agent, new_state) in agents.iter().zip(["unsupported", "no_cache"]) {
        let is_complete = |text: &str| text.contains("publish") && text.contains("apply");
        let text = trace::trace_until(agent, &[b"ann"], is_complete);
        let states = text.lines().take(2).filter_map(|line| line.split_whitespace().nth(1));
        assert_eq!(Vec::from_iter(states), [new_state, "unsupported"], "{text}");
    }
}
