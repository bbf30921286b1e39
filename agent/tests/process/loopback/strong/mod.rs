//! Strong mode in agent processes.

mod cli;
mod http;

use std::path::Path;

use serde_json::Value;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, loopback_agent};

/// Returns the spec of the voter `name`, whose directory is in `dir`.
pub(super) fn voter(name: &str, voters: &str, dir: &Path) -> AgentSpec {
    loopback_agent(name).with("--voters", voters).with("--strong-dir", dir.join(name).display())
}

/// Starts the voters `a`, `b` and `c`, with `a` as the seed, and waits until the group is healthy.
fn three_voters(dir: &Path) -> Vec<Agent> {
    let mut agents = vec![Agent::start(voter("a", "a,b,c", dir))];
    for name in ["b", "c"] {
        agents.push(Agent::start(voter(name, "a,b,c", dir).with("--seed", agents[0].mesh())));
    }
    for agent in &agents {
        wait_until_healthy(agent);
    }
    agents
}

/// Returns the response to `GET /v1/strong/status`, or `null` if the request fails.
pub(super) fn group_status(agent: &Agent) -> Value {
    let body = agent.get("/v1/strong/status").ok();
    body.and_then(|body| serde_json::from_str(&body).ok()).unwrap_or_default()
}

pub(super) fn wait_until_healthy(agent: &Agent) {
    wait_until("the group is healthy", TIMEOUT, || group_status(agent)["healthy"] == true);
}
