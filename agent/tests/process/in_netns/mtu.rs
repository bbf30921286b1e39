//! Paths that carry less than an Ethernet frame: from the start, from one moment on, or too little.

use weft_test_support::wait_until;

use super::seeded;
use crate::agents::Agent;
use crate::netns::{Host, Net};
use crate::support::{SOON, flushes, publish, publish_on_all, wait_for_convergence};

/// More than may be outstanding to a receiver, at 8 bytes and more each.
const FLOOD: usize = 100_000;

/// Whether an agent warns of paths to or from a host, in these words.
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
        wait_until("it is said", SOON, || {
            warns(&agents[0], "packets of 1200 bytes do not reach", &net.hosts()[1])
        });
        assert!(agents[0].get("/readyz").is_ok(), "it costs more, and works");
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
    wait_until("full frames were probed", SOON, || {
        agents.iter().all(|agent| packet_bytes(agent) == Some(1_472))
    });
    let flushed = flushes(&agents);
    // Somewhat less, then the least that IPv4 asks of every path.
    for (bytes, records) in [(1_400, 15_000), (576, 30_000)] {
        net.set_port_mtu(1, bytes);
        publish_on_all(&agents, &format!("burst-{bytes}"), 5_000);
        wait_for_convergence(&agents, records, SOON);
    }
    assert_eq!(flushes(&agents), flushed, "nothing was given up");
}

#[test]
fn two_hosts_that_can_not_send_each_other_records_are_told_and_hold_up_no_writer() {
    let net = Net::new(2);
    net.hosts().iter().for_each(Host::forbid_splitting);
    let agents = seeded(&net);
    net.hosts().iter().for_each(|host| host.drop_longer_than(400));
    // Each answers all the time: it is not declared down, and confirms nothing.
    publish(&agents[0], "flood", FLOOD);
    wait_until("both say so", SOON, || {
        warns(&agents[0], "do not reach", &net.hosts()[1])
            && warns(&agents[1], "do not arrive", &net.hosts()[0])
    });
    wait_until("who lacks them is not ready", SOON, || {
        agents[1]
            .get("/readyz")
            .is_err_and(|error| error.to_string().contains("cannot reach this peer"))
    });
    net.hosts().iter().for_each(Host::drop_none);
    wait_for_convergence(&agents, FLOOD as u64, SOON);
    wait_until("all is well", SOON, || agents[1].get("/readyz").is_ok());
}
