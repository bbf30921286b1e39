//! Paths with an MTU below Ethernet's: from the start, after a change, or too small for records.

use weft_test_support::wait_until;

use super::seeded;
use crate::agents::Agent;
use crate::netns::{Host, Net};
use crate::support::{SOON, flushes, publish, publish_on_all, wait_for_convergence};

/// At 8 bytes or more per record, this exceeds the send window.
const FLOOD: usize = 100_000;

/// Returns whether `agent` has a warning that contains `text` and names `host`.
fn warns(agent: &Agent, words: &str, host: &Host) -> bool {
    let name = format!("host-{}", host.ip);
    let about = |warning: &serde_json::Value| {
        warning.as_str().is_some_and(|text| text.contains(words) && text.contains(&name))
    };
    agent.status().is_ok_and(|status| {
        status["warnings"].as_array().is_some_and(|warnings| warnings.iter().any(about))
    })
}

#[test]
fn everyone_gets_everything_where_interfaces_carry_576_1000_or_1100_bytes() {
    for bytes in [576, 1_000, 1_100] {
        let net = Net::new(3);
        net.hosts().iter().for_each(|host| host.set_mtu(bytes));
        let agents = seeded(&net);
        publish_on_all(&agents, "burst", 3_000);
        wait_for_convergence(&agents, 9_000, SOON);
        wait_until("the agent warns", SOON, || {
            warns(&agents[0], "packets of 1200 bytes do not reach", &net.hosts()[1])
        });
        assert!(agents[0].get("/readyz").is_ok(), "a small MTU does not affect readiness");
    }
}

#[test]
fn a_port_that_comes_to_carry_less_and_tells_nobody_holds_up_no_record() {
    let net = Net::new(3);
    net.hosts().iter().for_each(Host::forbid_splitting);
    let agents = seeded(&net);
    let packet_bytes = |agent: &Agent| {
        agent.status().ok().and_then(|status| status["socket"]["packet_bytes"].as_u64())
    };
    wait_until("probing finds the full MTU", SOON, || {
        agents.iter().all(|agent| packet_bytes(agent) == Some(1_472))
    });
    let flushed = flushes(&agents);
    // First slightly below Ethernet's, then the minimum that IPv4 requires.
    for (bytes, records) in [(1_400, 15_000), (576, 30_000)] {
        net.set_port_mtu(1, bytes);
        publish_on_all(&agents, &format!("burst-{bytes}"), 5_000);
        wait_for_convergence(&agents, records, SOON);
    }
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}

#[test]
fn two_hosts_that_can_not_send_each_other_records_are_told_and_hold_up_no_writer() {
    let net = Net::new(2);
    net.hosts().iter().for_each(Host::forbid_splitting);
    let agents = seeded(&net);
    net.hosts().iter().for_each(|host| host.drop_longer_than(400));
    // Probes still get through, so the receiver stays alive but confirms nothing.
    publish(&agents[0], "flood", FLOOD);
    wait_until("both agents warn", SOON, || {
        warns(&agents[0], "do not reach", &net.hosts()[1])
            && warns(&agents[1], "do not arrive", &net.hosts()[0])
    });
    wait_until("the receiver is not ready", SOON, || {
        agents[1]
            .get("/readyz")
            .is_err_and(|error| error.to_string().contains("cannot reach this peer"))
    });
    net.hosts().iter().for_each(Host::drop_none);
    wait_for_convergence(&agents, FLOOD as u64, SOON);
    wait_until("the receiver is ready again", SOON, || agents[1].get("/readyz").is_ok());
}
