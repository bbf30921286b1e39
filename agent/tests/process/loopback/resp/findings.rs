//! A cause that affects every database is reported once.

use weft_test_support::wait_until;

use super::{resp_agent, start_one, wait_for_leader};
use crate::agents::Agent;
use crate::support::TIMEOUT;

#[test]
fn one_differing_limit_is_one_finding() {
    let low = start_one(resp_agent("a").with("--replicated-limit", "16MiB"));
    let high = Agent::start(resp_agent("b").with("--seed", low.mesh()));
    let agents = [low, high];
    wait_for_leader(&agents);
    for agent in &agents {
        wait_until("the difference is reported once", TIMEOUT, || {
            [agent.health(), agent.status().unwrap()].iter().all(|report| {
                let findings = report["findings"].to_string();
                findings.matches("settings_mismatch").count() == 1
                    && findings.contains("--replicated-limit")
            })
        });
    }
}
