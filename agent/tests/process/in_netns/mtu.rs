//! Paths with an MTU below Ethernet's: from the start, after a change, or too small for records.

use weft_test_support::wait_until;

use super::seeded_mesh;
use crate::agents::Agent;
use crate::netns::{Host, Net};
use crate::support::{TIMEOUT, flushes, publish, publish_on_all, wait_for_convergence};

/// At 8 bytes or more per record, this exceeds the send window.
const BURST: usize = 100_000;

/// Returns whether `agent` has a warning that contains `text` and names `host`.
fn warns(agent: &Agent, text: &str, host: &Host) -> bool {
    let name = format!("host-{}", host.ip);
    let is_match = |warning: &serde_json::Value| {
        warning.as_str().is_some_and(|message| message.contains(text) && message.contains(&name))
    };
    agent.status().is_ok_and(|status| {
        status["warnings"].as_array().is_some_and(|warnings| warnings.iter().any(is_match))
    })
}

#[test]
#[ignore = "needs root"]
fn all_records_are_delivered_with_an_mtu_of_576_1000_or_1100() {
    for bytes in [576, 1_000, 1_100] {
        let net = Net::new(3);
        net.hosts().iter().for_each(|host| host.set_mtu(bytes));
        let agents = seeded_mesh(&net);
        publish_on_all(&agents, "burst", 3_000);
        wait_for_convergence(&agents, 9_000, TIMEOUT);
        wait_until("the agent warns", TIMEOUT, || {
            warns(&agents[0], "packets of 1200 bytes do not reach", &net.hosts()[1])
        });
        assert!(agents[0].get("/readyz").is_ok(), "a small MTU does not affect readiness");
    }
}

#[test]
#[ignore = "needs root"]
fn silent_mtu_reduction_does_not_stall_delivery() {
    let net = Net::new(3);
    net.hosts().iter().for_each(Host::disable_gso);
    let agents = seeded_mesh(&net);
    let packet_bytes = |agent: &Agent| {
        agent.status().ok().and_then(|status| status["socket"]["packet_bytes"].as_u64())
    };
    wait_until("probing finds the full MTU", TIMEOUT, || {
        agents.iter().all(|agent| packet_bytes(agent) == Some(1_472))
    });
    let flushed = flushes(&agents);
    // First slightly below Ethernet's, then the minimum that IPv4 requires.
    for (bytes, records) in [(1_400, 15_000), (576, 30_000)] {
        net.set_port_mtu(1, bytes);
        publish_on_all(&agents, &format!("burst-{bytes}"), 5_000);
        wait_for_convergence(&agents, records, TIMEOUT);
    }
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}

#[test]
#[ignore = "needs root"]
fn silent_mtu_reduction_to_576_makes_sender_and_receiver_warn() {
    let net = Net::new(2);
    net.hosts().iter().for_each(Host::disable_gso);
    let agents = seeded_mesh(&net);
    net.set_port_mtu(1, 576);
    publish(&agents[0], "burst", 5_000);
    wait_for_convergence(&agents, 5_000, TIMEOUT);
    wait_until("both agents warn", TIMEOUT, || {
        warns(&agents[0], "packets of 1200 bytes do not reach", &net.hosts()[1])
            && warns(&agents[1], "packets of 1200 bytes from", &net.hosts()[0])
    });
    assert!(agents[1].get("/readyz").is_ok(), "a small MTU does not affect readiness");
}

#[test]
#[ignore = "needs root"]
fn path_too_narrow_for_records_is_reported_and_blocks_no_writer() {
    let net = Net::new(2);
    net.hosts().iter().for_each(Host::disable_gso);
    let agents = seeded_mesh(&net);
    net.hosts().iter().for_each(|host| host.drop_longer_than(400));
    // Probes still get through, so the receiver stays alive but confirms nothing.
    publish(&agents[0], "flood", BURST);
    wait_until("both agents warn", TIMEOUT, || {
        warns(&agents[0], "do not reach", &net.hosts()[1])
            && warns(&agents[1], "do not arrive", &net.hosts()[0])
    });
    wait_until("the receiver is not ready", TIMEOUT, || {
        agents[1]
            .get("/readyz")
            .is_err_and(|error| error.to_string().contains("cannot reach this peer"))
    });
    net.hosts().iter().for_each(Host::clear_length_limit);
    wait_for_convergence(&agents, BURST as u64, TIMEOUT);
    wait_until("the receiver is ready again", TIMEOUT, || agents[1].get("/readyz").is_ok());
}
