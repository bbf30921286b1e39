//! The voter directories and the backup of `fc357ba` open with their full contents.

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::redis_server::assert_released_keys;
use super::{copy_of, in_released_mesh, recorded, run_in};
use crate::agents::{Agent, AgentSpec};
use crate::loopback::causal::get;
use crate::loopback::resp::{connect, run, wait_for_leader};
use crate::loopback::strong::{group_status, voter, wait_until_healthy};
use crate::support::{TIMEOUT, WEFT};

fn start(spec: AgentSpec) -> Agent {
    let spec = spec.with("--resp", "127.0.0.1:0").with("--resp-strong-databases", 1);
    Agent::start(in_released_mesh(spec))
}

fn assert_released_values(agents: &[Agent]) {
    let read = |key| get(&agents[0], &format!("/v1/strong/values?namespace=config&{key}"));
    for (key, value) in [("key=mode", "active"), ("key=empty", ""), ("key=once", "1")] {
        assert_eq!(read(key)["value"], value, "{key}");
    }
    assert_eq!(read("key=mode")["revision"], recorded()["mode_revision"]);
    assert_eq!(read("key_hex=ff00")["value_hex"], "00ff0a");
    // A time to live counts only while the voters run.
    assert_eq!(read("key=expiring")["found"], true);
    assert_eq!(read("key=gone")["found"], false);

    wait_for_leader(agents);
    let redis = &mut connect(&agents[0]);
    run::<()>(redis, "SELECT 1");
    assert_released_keys(redis);
}

#[test]
fn released_voter_directories_keep_values_locks_and_sessions() {
    let (copy, recorded) = (copy_of("fc357ba"), recorded());
    run_in(&copy, "tar", &["-xzf", "voters.tar.gz"]);
    let spec = |name| voter(name, "a,b,c", &copy.path().join("voters"));
    let mut agents = vec![start(spec("a"))];
    agents.extend(["b", "c"].map(|name| start(spec(name).with("--seed", agents[0].mesh()))));
    agents.iter().for_each(wait_until_healthy);
    assert_eq!(group_status(&agents[0])["group"], recorded["group"]);

    let lock = get(&agents[0], "/v1/strong/locks?name=leader");
    assert_eq!(lock["token"], recorded["fencing_token"]);
    assert!(lock["value"] == "web-1" && lock["waiters"] == 1, "{lock}");

    let then = [json!({"op": "put", "key": "once", "value": "1"})];
    let retry =
        json!({"namespace": "config", "then": then, "session": recorded["session"], "seq": 1});
    let result = agents[0].request("POST", "/v1/strong/txn", &retry.to_string()).unwrap();
    let result: Value = serde_json::from_str(&result).unwrap();
    assert_eq!(result["revision"], recorded["session_revision"], "the retry ran again");
    assert_released_values(&agents);
}

#[test]
fn released_backup_is_recovered() {
    let copy = copy_of("fc357ba");
    let recover = "strong recover --strong-dir d --from strong.backup --name d --yes";
    run_in(&copy, WEFT, &Vec::from_iter(recover.split(' ')));
    let agent = start(voter("d", "d", copy.path()));
    wait_until("the successor serves", TIMEOUT, || group_status(&agent)["available"] == true);
    assert_released_values(&[agent]);
}
