//! The health verdict during a network partition.

use weft_test_support::wait_until;

use super::seeded_mesh;
use crate::agents::Agent;
use crate::netns::{Direction, Net};
use crate::support::TIMEOUT;

fn down_members(agent: &Agent) -> usize {
    let health = agent.health();
    let findings = health["findings"].as_array().expect("findings");
    findings.iter().filter(|finding| finding["code"] == "member_down").count()
}

#[test]
#[ignore = "needs root"]
fn health_is_degraded_on_both_sides_of_a_partition_until_it_heals() {
    let net = Net::new(3);
    let agents = seeded_mesh(&net);
    let is_healthy = || agents.iter().all(|agent| agent.health()["status"] == "healthy");
    wait_until("all are healthy", TIMEOUT, is_healthy);

    net.partition(&[0, 1], &[2], Direction::Both);
    wait_until("each side reports the other", 2 * TIMEOUT, || {
        agents.iter().map(down_members).eq([1, 1, 2])
    });
    for agent in &agents {
        assert_eq!(agent.health()["status"], "degraded");
        agent.get("/readyz").expect("readiness is latched");
    }

    net.heal();
    wait_until("all are healthy again", 2 * TIMEOUT, is_healthy);
}
