//! The voter directories and the backups of each release open with their full contents.

use std::path::Path;

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::redis_contents::assert_contents;
use super::redis_server::assert_keys_of_fc357ba;
use super::{copy_of, in_mesh_of, recorded, run_in, unpack};
use crate::agents::{Agent, AgentSpec};
use crate::loopback::causal::get;
use crate::loopback::resp::{connect, run, wait_for_leader};
use crate::loopback::strong::{group_status, voter, wait_until_healthy};
use crate::support::{TIMEOUT, WEFT};

fn start(release: &str, spec: AgentSpec) -> Agent {
    let spec = spec.with("--resp", "127.0.0.1:0").with("--resp-strong-databases", 1);
    Agent::start(in_mesh_of(release, spec))
}

fn start_three(release: &str, directory: &Path) -> Vec<Agent> {
    let spec = |name| voter(name, "a,b,c", directory);
    let mut agents = vec![start(release, spec("a"))];
    agents
        .extend(["b", "c"].map(|name| start(release, spec(name).with("--seed", agents[0].mesh()))));
    agents
}

fn wait_until_available(agent: &Agent) {
    wait_until("the group serves", TIMEOUT, || group_status(agent)["available"] == true);
}

fn assert_released_values(release: &str, agents: &[Agent]) {
    let read = |key| get(&agents[0], &format!("/v1/strong/values?namespace=config&{key}"));
    for (key, value) in [("key=mode", "active"), ("key=once", "1")] {
        assert_eq!(read(key)["value"], value, "{key}");
    }
    assert_eq!(read("key=mode")["revision"], recorded(release)["mode_revision"]);
    // These releases stored no dates, so the age of their files does not count.
    assert_eq!(read("key=expiring")["value"], "v");
    assert_eq!(read("key=gone")["found"], false);

    wait_for_leader(agents);
    let redis = &mut connect(&agents[0]);
    run::<()>(redis, "SELECT 1");
    if release == "fc357ba" {
        assert_eq!(read("key=empty")["value"], "");
        assert_eq!(read("key_hex=ff00")["value_hex"], "00ff0a");
        assert_keys_of_fc357ba(redis);
    } else {
        assert_contents(redis, &recorded(release)["strong"]);
    }
}

#[test]
fn released_voter_directories_of_fc357ba_keep_values_locks_and_sessions() {
    assert_voters_continue("fc357ba", 1);
}

#[test]
fn released_voter_directories_of_03dc0ac_keep_values_locks_and_sessions() {
    assert_voters_continue("03dc0ac", 0);
}

fn assert_voters_continue(release: &str, lock_waiters: u64) {
    let (copy, recorded) = (copy_of(release), recorded(release));
    let agents = start_three(release, &unpack(&copy, "voters"));
    agents.iter().for_each(wait_until_healthy);
    assert_eq!(group_status(&agents[0])["group"], recorded["group"]);

    let lock = get(&agents[0], "/v1/strong/locks?name=leader");
    assert_eq!(lock["token"], recorded["fencing_token"]);
    assert!(lock["value"] == "web-1" && lock["waiters"] == lock_waiters, "{lock}");

    let then = [json!({"op": "put", "key": "once", "value": "1"})];
    let retry =
        json!({"namespace": "config", "then": then, "session": recorded["session"], "seq": 1});
    let result = agents[0].request("POST", "/v1/strong/txn", &retry.to_string());
    let result: Value = serde_json::from_str(&result.expect("the retry succeeds")).expect("JSON");
    assert_eq!(result["revision"], recorded["session_revision"], "the retry ran again");
    assert_released_values(release, &agents);
}

#[test]
fn released_backup_is_recovered() {
    for release in ["fc357ba", "03dc0ac"] {
        let copy = copy_of(release);
        let recover = "strong recover --strong-dir d --from strong.backup --name d --yes";
        run_in(&copy, WEFT, &Vec::from_iter(recover.split(' ')));
        let agent = start(release, voter("d", "d", copy.path()));
        wait_until_available(&agent);
        assert_released_values(release, &[agent]);
    }
}

#[test]
fn released_voter_directories_of_714bcfd_keep_dates_and_the_block_of_grants() {
    let copy = copy_of("714bcfd");
    let agents = start_three("714bcfd", &unpack(&copy, "voters"));
    // A group that grants no locks is not healthy.
    wait_until_available(&agents[0]);
    // The waiter expires ten seconds after the start, so a slow run may no longer find it.
    assert_eq!(get(&agents[0], "/v1/strong/locks?name=job")["held"], false);
    let request = json!({"name": "free", "owner": "07".repeat(16)}).to_string();
    let refusal = agents[0].request("POST", "/v1/strong/locks/acquire", &request).unwrap_err();
    assert!(refusal.to_string().contains("grants no locks"), "{refusal}");
    assert_outage_counts(&agents, &recorded("714bcfd")["voters"]);
}

#[test]
fn released_single_voter_directory_keeps_its_dates() {
    let copy = copy_of("714bcfd");
    let spec = voter("a", "a", copy.path()).with("--strong-dir", unpack(&copy, "single").display());
    let agent = start("714bcfd", spec);
    wait_until_available(&agent);
    assert_outage_counts(&[agent], &recorded("714bcfd")["single"]);
}

/// Asserts that a group of `714bcfd` has its values, except those that have expired since.
fn assert_outage_counts(agents: &[Agent], recorded: &Value) {
    assert_eq!(group_status(&agents[0])["group"], recorded["group"]);
    let read = |key| get(&agents[0], &format!("/v1/strong/values?namespace=config&key={key}"));
    // Without its date, this value would live for minutes after the start.
    wait_until("the brief value expires", TIMEOUT, || read("brief")["found"] == false);
    assert_eq!(read("mode")["value"], "active");
    assert_eq!(read("mode")["revision"], recorded["revision"]);
    assert_eq!(read("lasting")["value"], "v");

    wait_for_leader(agents);
    let redis = &mut connect(&agents[0]);
    run::<()>(redis, "SELECT 1");
    assert_contents(redis, &recorded["redis"]);
}
