//! Address discovery on hosts that change address, are multi-homed or mix IPv4 and IPv6.
//!
//! Peers must either find each other without configuration or warn about the problem.

use std::net::SocketAddr;

use weft_test_support::wait_until;

use super::{GROUP, Host, Net, PORT, TIMEOUT, WEFT, agent_on, publish_on_all};
use crate::agents::{Agent, AgentSpec};
use crate::support::{flushes, membership_agrees, wait_for_agreement, wait_for_convergence};

/// Returns the spec of an agent that binds a wildcard address, IPv4-only or dual-stack.
fn wildcard_agent(host: &Host, name: &str, bind: &str) -> AgentSpec {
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
    warnings
        .is_some_and(|warnings| warnings.iter().filter_map(|warning| warning.as_str()).any(has_all))
}

#[test]
#[ignore = "needs root"]
fn host_rejoins_after_address_change_without_restart() {
    let net = Net::new(3);
    let hosts = net.hosts();
    let seed = hosts[0].addr(PORT);
    let agents = vec![
        Agent::start(agent_on(&net, 0)),
        Agent::start(agent_on(&net, 1).with("--seed", seed)),
        Agent::start(wildcard_agent(&hosts[2], "mover", "0.0.0.0:7946").with("--seed", seed)),
    ];
    wait_for_agreement(&agents);
    publish_on_all(&agents, "before", 100);
    wait_for_convergence(&agents, 300, TIMEOUT);
    let flushed = flushes(&agents);

    let moved = SocketAddr::from((hosts[2].change_address(99), PORT)).to_string();
    publish_on_all(&agents, "meanwhile", 100);
    wait_until("all agents see the new address", TIMEOUT, || {
        membership_agrees(&agents)
            && agents.iter().all(|agent| address_of(agent, "mover").as_ref() == Some(&moved))
    });
    publish_on_all(&agents, "after", 100);
    wait_for_convergence(&agents, 900, TIMEOUT);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}

#[test]
#[ignore = "needs root"]
fn multi_homed_hosts_learn_their_reachable_address() {
    let net = Net::new(3);
    let hosts = net.hosts();
    // Cover both the seed and a peer that joins through it.
    hosts[0].add_dead_default_route();
    hosts[2].add_dead_default_route();
    let seed = hosts[0].addr(PORT);
    let agents = vec![
        Agent::start(wildcard_agent(&hosts[0], "a", "0.0.0.0:7946")),
        Agent::start(agent_on(&net, 1).with("--seed", seed)),
        Agent::start(wildcard_agent(&hosts[2], "c", "0.0.0.0:7946").with("--seed", seed)),
    ];
    wait_for_agreement(&agents);
    publish_on_all(&agents, "key", 100);
    wait_for_convergence(&agents, 300, TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn ipv4_and_dual_stack_peers_form_one_mesh() {
    let net = Net::new(3);
    let hosts = net.hosts();
    let seed = SocketAddr::from((hosts[0].add_ipv6(), PORT));
    hosts[2].add_ipv6();
    let agents = vec![
        Agent::start(wildcard_agent(&hosts[0], "a", "[::]:7946")),
        Agent::start(agent_on(&net, 1).with("--seed", hosts[0].addr(PORT))),
        Agent::start(wildcard_agent(&hosts[2], "c", "[::]:7946").with("--seed", seed)),
    ];
    wait_for_agreement(&agents);
    publish_on_all(&agents, "key", 100);
    wait_for_convergence(&agents, 300, TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn multicast_finds_peers_that_started_before_their_link_was_up() {
    let net = Net::new(3);
    let (first, late) = (&net.hosts()[0], &net.hosts()[1..]);
    late.iter().for_each(|host| host.set_link_up(false));
    let specs = [
        wildcard_agent(first, "first", "0.0.0.0:7946"),
        agent_on(&net, 1),
        wildcard_agent(&late[1], "unbound", "0.0.0.0:7946"),
    ];
    let agents = specs.map(|spec| Agent::start(spec.with("--multicast", GROUP)));
    let has_warning = |agent: &Agent| warns(agent, &["multicast reaches no other host"]);
    wait_until("disconnected agents warn", TIMEOUT, || agents[1..].iter().all(has_warning));
    late.iter().for_each(|host| host.set_link_up(true));
    wait_for_agreement(&agents);
    wait_until("the warning clears", TIMEOUT, || !agents.iter().any(has_warning));
}

#[test]
#[ignore = "needs root"]
fn multicast_group_is_rejoined_on_a_recreated_interface() {
    let net = Net::new(2);
    let start = |host| Agent::start(agent_on(&net, host).with("--multicast", GROUP));
    let moved = start(0);
    net.replace_link(0);
    let agents = [moved, start(1)];
    wait_for_agreement(&agents);
}

#[test]
#[ignore = "needs root"]
fn wrong_advertised_address_is_reported_by_the_peer_and_its_seed() {
    let net = Net::new(2);
    let hosts = net.hosts();
    let seed = Agent::start(agent_on(&net, 0));
    let spec = agent_on(&net, 1).with("--seed", hosts[0].addr(PORT));
    let wrong = Agent::start(spec.with("--advertise", "192.0.2.33:7946"));
    let (real, advertised) = (hosts[1].addr(PORT).to_string(), "192.0.2.33:7946");
    wait_until("the misconfigured agent warns", TIMEOUT, || {
        warns(&wrong, &[&real, advertised, "advertise"])
    });
    wait_until("the seed warns", TIMEOUT, || warns(&seed, &[&real, advertised, "advertise"]));
    assert_ne!(wrong.status().unwrap()["ready"], true, "an unreachable agent is not ready");
}
