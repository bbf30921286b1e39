//! Address discovery on hosts that change address, are multi-homed or mix IPv4 and IPv6.
//!
//! Peers must either find each other without configuration or warn about the problem.

use std::net::SocketAddr;

use weft_test_support::wait_until;

use super::{GROUP, Host, Net, PORT, SOON, WEFT, agent_on, publish_on_all};
use crate::agents::{Agent, AgentSpec};
use crate::support::{agree, flushes, wait_for_agreement, wait_for_convergence};

/// Returns the spec of an agent that binds a wildcard address, IPv4-only or dual-stack.
fn unbound(host: &Host, name: &str, bind: &str) -> AgentSpec {
    AgentSpec::new(WEFT, ["--name", name, "--bind", bind, "--insecure"]).on(host)
}

fn address_of(agent: &Agent, name: &str) -> Option<String> {
    let members = agent.members().ok()?;
    let member = members.into_iter().find(|member| member["name"] == name)?;
    member["addr"].as_str().map(ToOwned::to_owned)
}

fn warns(agent: &Agent, words: &[&str]) -> bool {
    let status = agent.status().unwrap_or_default();
    let has_all = |text: &str| words.iter().all(|word| text.contains(word));
    let warnings = status["warnings"].as_array();
    warnings.is_some_and(|all| all.iter().filter_map(|one| one.as_str()).any(has_all))
}

#[test]
fn a_host_that_gets_another_address_is_back_without_a_restart() {
    let net = Net::new(3);
    let hosts = net.hosts();
    let seed = hosts[0].addr(PORT);
    let agents = vec![
        Agent::start(agent_on(&net, 0)),
        Agent::start(agent_on(&net, 1).with("--seed", seed)),
        Agent::start(unbound(&hosts[2], "mover", "0.0.0.0:7946").with("--seed", seed)),
    ];
    wait_for_agreement(&agents);
    publish_on_all(&agents, "before", 100);
    wait_for_convergence(&agents, 300, SOON);
    let flushed = flushes(&agents);

    let moved = SocketAddr::from((hosts[2].readdress(99), PORT)).to_string();
    publish_on_all(&agents, "meanwhile", 100);
    wait_until("all agents see the new address", SOON, || {
        agree(&agents)
            && agents.iter().all(|agent| address_of(agent, "mover").as_ref() == Some(&moved))
    });
    publish_on_all(&agents, "after", 100);
    wait_for_convergence(&agents, 900, SOON);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}

#[test]
fn hosts_whose_default_route_leads_elsewhere_are_told_where_they_are_reached() {
    let net = Net::new(3);
    let hosts = net.hosts();
    // Cover both the seed and a peer that joins through it.
    hosts[0].add_detour();
    hosts[2].add_detour();
    let seed = hosts[0].addr(PORT);
    let agents = vec![
        Agent::start(unbound(&hosts[0], "a", "0.0.0.0:7946")),
        Agent::start(agent_on(&net, 1).with("--seed", seed)),
        Agent::start(unbound(&hosts[2], "c", "0.0.0.0:7946").with("--seed", seed)),
    ];
    wait_for_agreement(&agents);
    publish_on_all(&agents, "key", 100);
    wait_for_convergence(&agents, 300, SOON);
}

#[test]
fn peers_of_one_ip_version_and_of_both_are_one_mesh() {
    let net = Net::new(3);
    let hosts = net.hosts();
    let seed = SocketAddr::from((hosts[0].add_ipv6(), PORT));
    hosts[2].add_ipv6();
    let agents = vec![
        Agent::start(unbound(&hosts[0], "a", "[::]:7946")),
        Agent::start(agent_on(&net, 1).with("--seed", hosts[0].addr(PORT))),
        Agent::start(unbound(&hosts[2], "c", "[::]:7946").with("--seed", seed)),
    ];
    wait_for_agreement(&agents);
    publish_on_all(&agents, "key", 100);
    wait_for_convergence(&agents, 300, SOON);
}

#[test]
fn peers_that_start_before_their_network_is_up_are_found_by_multicast() {
    let net = Net::new(3);
    let (first, late) = (&net.hosts()[0], &net.hosts()[1..]);
    late.iter().for_each(|host| host.link(false));
    let specs = [
        unbound(first, "first", "0.0.0.0:7946"),
        agent_on(&net, 1),
        unbound(&late[1], "unbound", "0.0.0.0:7946"),
    ];
    let agents = specs.map(|spec| Agent::start(spec.with("--multicast", GROUP)));
    let is_told = |agent: &Agent| warns(agent, &["multicast reaches no other host"]);
    wait_until("disconnected agents warn", SOON, || agents[1..].iter().all(is_told));
    late.iter().for_each(|host| host.link(true));
    wait_for_agreement(&agents);
    wait_until("the warning clears", SOON, || !agents.iter().any(is_told));
}

#[test]
fn a_group_is_joined_again_on_an_interface_that_was_made_anew() {
    let net = Net::new(2);
    let start = |host| Agent::start(agent_on(&net, host).with("--multicast", GROUP));
    let moved = start(0);
    net.replace_link(0);
    let agents = [moved, start(1)];
    wait_for_agreement(&agents);
}

#[test]
fn a_wrong_address_to_tell_is_named_by_who_has_it_and_by_who_is_asked() {
    let net = Net::new(2);
    let hosts = net.hosts();
    let seed = Agent::start(agent_on(&net, 0));
    let spec = agent_on(&net, 1).with("--seed", hosts[0].addr(PORT));
    let wrong = Agent::start(spec.with("--advertise", "192.0.2.33:7946"));
    let (real, told) = (hosts[1].addr(PORT).to_string(), "192.0.2.33:7946");
    wait_until("the misconfigured agent warns", SOON, || {
        warns(&wrong, &[&real, told, "advertise"])
    });
    wait_until("the seed warns", SOON, || warns(&seed, &[&real, told, "advertise"]));
    assert_ne!(wrong.status().unwrap()["ready"], true, "an unreachable agent is not ready");
}
