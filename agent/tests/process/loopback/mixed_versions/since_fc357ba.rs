//! A release with Redis sidecars, voters, causal namespaces and diagnostic requests.

use std::net::SocketAddr;

use serde_json::{Value, json};
use weft_test_support::{ports, wait_until};

use super::{released, spec};
use crate::agents::{Agent, AgentSpec};
use crate::diagnosis::Diagnosis;
use crate::loopback::causal::{get, succeed};
use crate::loopback::fleet::wait_for_fleet;
use crate::loopback::resp::writers::{Writer, assert_nothing_lost, wait_for_progress};
use crate::loopback::resp::{connect, query, run, wait_for_leader};
use crate::support::{TIMEOUT, WEFT, wait_for_agreement};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three sidecars that keep their addresses across restarts and have each other as seeds.
struct Fleet<F> {
    addresses: [SocketAddr; 3],
    /// Adds the settings of the agent with this name.
    configure: F,
    agents: Vec<Agent>,
}

impl<F: Fn(AgentSpec, &str) -> AgentSpec> Fleet<F> {
    fn start_released(configure: F) -> Self {
        let addresses = NAMES.map(|_| ports::reserve());
        let mut fleet = Self { addresses, configure, agents: Vec::new() };
        fleet.agents =
            (0..NAMES.len()).map(|at| Agent::start(fleet.spec(&released(), at))).collect();
        wait_for_agreement(&fleet.agents);
        fleet
    }

    fn spec(&self, binary: &str, index: usize) -> AgentSpec {
        // On a busy machine, the `lan` profile could declare a live leader down, which loses
        // writes in any version.
        let sidecar = spec(binary, NAMES[index], &["--resp=127.0.0.1:0", "--failure-detector=wan"])
            .with("--bind", self.addresses[index])
            .with("--seed", self.addresses.map(|address| address.to_string()).join(","));
        (self.configure)(sidecar, NAMES[index])
    }

    /// Upgrades each agent and then rolls one back, while clients write through all of them.
    /// `settle` waits until the next agent may stop, and returns the index of the leader.
    fn upgrade_and_roll_back(
        &mut self,
        list: fn(usize) -> &'static str,
        settle: impl Fn(&[Agent]) -> usize,
    ) {
        let leader = settle(&self.agents);
        let writers = Writer::start_all(&self.agents, list);
        wait_for_progress(&writers);
        let mut restart = |index: usize, binary: &str| {
            let spec = self.spec(binary, index);
            let new = writers[index].restart_agent(self.agents.remove(index), spec);
            self.agents.insert(index, new);
            wait_for_agreement(&self.agents);
            let leader = settle(&self.agents);
            wait_for_progress(&writers);
            leader
        };
        // In this order, each version leads the other, and the released leader hands over to a
        // current one.
        restart((leader + 1) % NAMES.len(), WEFT);
        restart((leader + 2) % NAMES.len(), WEFT);
        let successor = restart(leader, WEFT);
        restart(successor, &released());
        assert_nothing_lost(writers, &self.agents);
    }
}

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
fn streams_and_large_values_are_refused_in_the_name_of_the_released_agent() {
    let (old, new) = ((released(), "old"), (WEFT.to_owned(), "new"));
    for (order, current) in [([&old, &new], 1), ([&new, &old], 0)] {
        let address = ports::reserve();
        let [first, second] = order.map(|(binary, name)| {
            spec(binary, name, &["--resp=127.0.0.1:0", "--failure-detector=wan"])
        });
        let mut agents = vec![Agent::start(first.with("--bind", address))];
        wait_for_leader(&agents);
        agents.push(Agent::start(second.with("--seed", address)));
        wait_for_leader(&agents);
        let (mut client, long) = (connect(&agents[current]), "x".repeat(70_000));
        for command in [
            "XADD stream * field value",
            "EVAL redis.call('XADD','stream','*','field','value') 0",
            "SETRANGE string 2000000 x",
            &format!("ZADD zset 1 {long}"),
            &format!("PUBLISH channel {long}"),
        ] {
            let error = query::<()>(&mut client, command).unwrap_err().to_string();
            assert!(error.contains("the agent old runs an earlier release"), "{error}");
        }
        assert_eq!(run::<u32>(&mut client, "DBSIZE"), 0);
    }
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
