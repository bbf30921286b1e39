//! An agent that restarts without the data, or cannot join, does not harm the others.

use tempfile::TempDir;
use weft_test_support::{ports, wait_until};

use super::writers::{Writer, assert_nothing_lost, wait_for_progress};
use super::{cli, connect, query, resp_agent, run, start_all, start_one, wait_for_leader};
use crate::agents::Agent;
use crate::support::{TIMEOUT, new_key_file};

fn key_files(dir: &TempDir) -> [String; 2] {
    ["right", "wrong"].map(|name| new_key_file(dir, name).0.display().to_string())
}

#[test]
fn resp_restarts_of_a_first_agent_without_seeds_lose_no_acknowledged_write() {
    let addr = ports::reserve();
    let mut agents = start_all([resp_agent("a").with("--bind", addr), resp_agent("b")]);
    let writers = Writer::start_all(&agents, |_| "log");
    for index in [0, 1, 0] {
        wait_for_progress(&writers);
        let old = agents.remove(index);
        let spec = old.spec().clone();
        agents.insert(index, writers[index].restart_agent(old, spec));
    }
    wait_for_progress(&writers);
    assert_nothing_lost(writers, &agents);
}

#[test]
fn resp_agent_with_another_key_refuses_and_says_why() {
    let dir = tempfile::tempdir().unwrap();
    let [right, wrong] = key_files(&dir);
    let a = start_one(resp_agent("a").with("--key-file", &right).with("--replicated", "carts"));
    run::<()>(&mut connect(&a), "SET orders 1000");
    let joiner = |key| {
        let spec = resp_agent("b").with("--seed", a.mesh()).with("--min-members", 2);
        Agent::start(spec.with("--key-file", key).with("--replicated", "carts"))
    };

    let b = joiner(&wrong);
    wait_until("the agent gives up on its seed", TIMEOUT, || {
        b.status().is_ok_and(|status| status["warnings"].to_string().contains("has another key"))
    });
    let reason = "1 of 2 required members are live";
    for command in ["INCR orders", "GET orders"] {
        let refusal = query::<()>(&mut connect(&b), command).unwrap_err();
        assert_eq!(refusal.code(), Some("LOADING"));
        assert!(refusal.to_string().contains(reason), "{refusal}");
    }
    let refusal = cli(&b, &["get", "-n", "carts", "ann"]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains(reason), "{refusal:?}");
    b.kill();

    let b = joiner(&right);
    let agents = [a, b];
    wait_for_leader(&agents);
    assert_eq!(run::<u64>(&mut connect(&agents[1]), "INCR orders"), 1_001);
}

#[test]
fn resp_agent_that_restarts_with_an_outdated_key_is_unhealthy() {
    let dir = tempfile::tempdir().unwrap();
    let [right, wrong] = key_files(&dir);
    let [first, second] = [(); 2].map(|()| ports::reserve());
    let spec = |name, (own, seed), key: &str| {
        resp_agent(name).with("--bind", own).with("--seed", seed).with("--key-file", key)
    };
    let _a = Agent::start(spec("a", (first, second), &right));
    let b = Agent::start(spec("b", (second, first), &wrong));
    wait_until("the agent reports that it is shut out", TIMEOUT, || {
        let health = b.health();
        health["status"] == "unhealthy" && health.to_string().contains("cannot join its mesh")
    });
    let refusal = query::<()>(&mut connect(&b), "SET orders 1").unwrap_err();
    assert!(refusal.to_string().contains("uses another key"), "{refusal}");
}

#[test]
fn resp_settings_that_differ_are_findings_on_both_agents() {
    let odd = resp_agent("b").with("--resp-database", "1=users").with("--resp-maxmemory", "1MiB");
    let agents = start_all([resp_agent("a"), odd]);
    for (agent, other) in agents.iter().zip(["on b", "on a"]) {
        wait_until("the agent reports the differences", TIMEOUT, || {
            let findings = agent.status().unwrap()["findings"].to_string();
            ["--resp-database", "--resp-maxmemory", other].iter().all(|it| findings.contains(it))
        });
    }
}

#[test]
fn resp_agent_restarts_after_another_has_raised_its_limit() {
    let mut agents = start_all([resp_agent("a")]);
    run::<()>(&mut connect(&agents[0]), "SET orders 1000");
    for spec in [resp_agent("b").with("--replicated-limit", "1GiB"), resp_agent("c")] {
        agents.push(Agent::start(spec.with("--seed", agents[0].mesh())));
        wait_for_leader(&agents);
    }
    assert_eq!(run::<u64>(&mut connect(&agents[2]), "INCR orders"), 1_001);
    let findings = agents[2].status().unwrap()["findings"].to_string();
    assert!(findings.contains("on b, whose writes can overfill this replica"), "{findings}");
}
