//! Horizon policies during a network partition.

use std::time::Duration;

use weft_test_support::wait_until;

use super::{agent_on, seeded_mesh_with};
use crate::agents::Agent;
use crate::netns::{Direction, Net};
use crate::support::{TIMEOUT, publish_on_all, wait_for_agreement, wait_for_convergence};

/// Maximum age of a fresh horizon, with slack for a busy machine.
const FRESH_MS: u64 = 3_000;
/// Longer than it takes to declare any peer down.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

fn horizon(agent: &Agent) -> serde_json::Value {
    agent.status().map(|status| status["horizon"].clone()).unwrap_or_default()
}

fn is_fresh(agent: &Agent) -> bool {
    horizon(agent)["age_ms"].as_u64().is_some_and(|age| age < FRESH_MS)
}

#[test]
#[ignore = "needs root"]
fn partition_stalls_strict_horizon_and_narrows_available_horizon_until_healed() {
    let net = Net::new(4);
    let agents = seeded_mesh_with(&net, |host| {
        let policy = if host % 2 == 0 { "strict" } else { "available" };
        agent_on(&net, host).with("--horizon", policy)
    });
    publish_on_all(&agents, "before", 100);
    wait_for_convergence(&agents, 400, TIMEOUT);
    wait_until("all horizons are fresh", TIMEOUT, || agents.iter().all(is_fresh));

    net.partition(&[0, 1], &[2, 3], Direction::Both);
    wait_until("strict horizons stall", DETECTION_TIMEOUT, || {
        [0, 2].iter().all(|&host| {
            let horizon = horizon(&agents[host]);
            horizon["age_ms"].as_u64() > Some(15_000)
                && horizon["policy"] == "strict"
                && horizon["among_reachable"] == false
        })
    });
    wait_until("available horizons are fresh among reachable peers", DETECTION_TIMEOUT, || {
        [1, 3].iter().all(|&host| {
            is_fresh(&agents[host]) && horizon(&agents[host])["among_reachable"] == true
        })
    });
    publish_on_all(&agents, "apart", 100);
    net.heal();

    wait_for_convergence(&agents, 800, DETECTION_TIMEOUT);
    wait_for_agreement(&agents);
    wait_until("all horizons are fresh and exclude no peer", DETECTION_TIMEOUT, || {
        agents.iter().all(|agent| is_fresh(agent) && horizon(agent)["among_reachable"] == false)
    });
}
