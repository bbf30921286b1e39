//! Agents that are voters: their settings, failover, shutdown and disk faults.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Resource, Rlimit};
use serde_json::json;
use weft_test_support::wait_until;

use super::super::{group_status, three_voters, voter, wait_until_healthy};
use super::{Api, assert_error, put, with};
use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, WEFT, loopback_agent, publish, wait_for_convergence, weft};

/// Asserts that the agent exits with `code`, and that its last line contains `words`.
#[track_caller]
fn assert_fails(spec: &AgentSpec, code: i32, words: &str) {
    let output = spec.command().output().expect("run the binary");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.lines().last().is_some_and(|line| line.contains(words)), "{stderr}");
}

/// Returns the size and the path of the largest file in `dir`, which is the database.
fn database(dir: &Path) -> (u64, PathBuf) {
    let paths = fs::read_dir(dir).expect("list").map(|entry| entry.expect("an entry").path());
    paths.map(|path| (path.metadata().expect("stat").len(), path)).max().expect("a file")
}

fn remove_leader(agents: &mut Vec<Agent>) -> Agent {
    let leader = group_status(&agents[0])["leader"].take();
    let is_leader = |agent: &Agent| agent.status().expect("read the status")["name"] == leader;
    agents.remove(agents.iter().position(is_leader).expect("a leader"))
}

#[test]
fn wrong_voter_settings_name_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, file) = (dir.path(), dir.path().join("file"));
    fs::write(&file, "").unwrap();
    let unnamed = AgentSpec::new(WEFT, ["--bind", "127.0.0.1:0", "--voters", "a"]);
    for (spec, words) in [
        (loopback_agent("a").with("--voters", "a"), "add --strong-dir"),
        (loopback_agent("a").with("--strong-dir", dir.display()), "add --voters"),
        (unnamed.with("--strong-dir", dir.display()), "add --name"),
        (voter("d", "a,b,c", dir), "not among the voters"),
        (voter("a", "a,b,a", dir), "twice"),
        (voter("a", "a b c", dir), "separate names by commas"),
        (voter("a", "a,b,c,d,e,f,g,h,i", dir), "limit of 7"),
        (voter("a", "a", dir).with("--strong-dir", ""), "path is empty"),
        (voter("a", "a", &file), "cannot write to the voter directory"),
    ] {
        assert_fails(&spec, 78, words);
    }
}

#[test]
fn voter_settings_are_read_from_a_file_and_warn_of_an_even_number() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("weft.toml");
    for voters in ["\" a , b\"", "[\"a\", \" b \"]"] {
        fs::write(&file, format!("name = \"a\"\nvoters = {voters}\nstrong-dir = \"raft\""))
            .unwrap();
        let output = weft(&["config", "print", "--config", file.to_str().unwrap()]);
        let expected =
            format!("voters = [\"a\", \"b\"]\nstrong-dir = \"{}/raft\"", dir.path().display());
        assert!(String::from_utf8_lossy(&output.stdout).contains(&expected), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("odd number"), "{output:?}");
    }
}

#[test]
fn agent_without_voters_reports_not_configured() {
    let agent = Agent::start(loopback_agent("a"));
    assert!(agent.metric("weft_strong_has_leader").is_err(), "strong mode starts on first use");
    let response = Api(agent.http()).get("values?namespace=n&key=a&timeout_ms=1");
    assert_error(&response, (503, "not_configured"), "--voters");
}

#[test]
fn session_retry_on_another_agent_executes_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut agents = three_voters(dir.path());
    let leader = remove_leader(&mut agents);
    let (first, other) = (Api(leader.http()), Api(agents[0].http()));
    let session = first.ok("sessions", &json!({}))["session"].take();
    let write = with(put("a", "old"), json!({"session": session, "seq": 1, "timeout_ms": 20_000}));
    let result = first.ok("txn", &write);
    other.ok("txn", &put("a", "new"));
    assert!(leader.metric("weft_strong_disk_writes_total").unwrap() > 0.0);

    leader.kill();
    assert_eq!(other.ok("txn", &write), result);
    assert_eq!(other.read("a")["value"], "new");
}

#[test]
fn lost_majority_fails_strong_calls_but_not_invalidations() {
    let dir = tempfile::tempdir().unwrap();
    let mut agents = three_voters(dir.path());
    agents.push(Agent::start(loopback_agent("d").with("--seed", agents[0].mesh())));
    let api = Api(agents[3].http());
    wait_until_healthy(&agents[3]);
    api.ok("txn", &put("a", "1"));
    assert_error(&api.post("voters", &json!({"remove": "d"})), (409, "refused"), "d");

    agents.drain(1..3).for_each(drop);
    wait_until("the error names both voters", TIMEOUT, || {
        let (status, body) = api.post("txn", &with(put("a", "2"), json!({"timeout_ms": 500})));
        assert!([503, 504].contains(&status), "{body}");
        (status, &body["code"], &body["unreachable"])
            == (503, &json!("unavailable"), &json!(["b", "c"]))
    });
    assert_eq!(group_status(&agents[1])["available"], false);

    // More calls than the interface has slots, each of which waits for a leader.
    let path = "values?namespace=n&key=a&timeout_ms=60000";
    let mut stalled = Vec::new();
    wait_until("strong calls are refused", TIMEOUT, || {
        stalled.extend((0..4).map(|_| api.send("GET", path, "")));
        api.get("values?namespace=n&key=a&timeout_ms=1").1["error"]
            .to_string()
            .contains("in flight")
    });
    stalled.extend((0..12).map(|_| api.send("GET", path, "")));
    assert_error(&api.get(path), (503, "unavailable"), "in flight");
    publish(&agents[1], "key", 1);
    wait_for_convergence(&agents, 1, TIMEOUT);
    agents[1].get("/livez").unwrap();

    // Shutdown ends the waiting calls, and does not wait for their timeouts.
    assert!(agents.remove(1).terminate(TIMEOUT).success());
    assert_error(&stalled.remove(0).json(), (503, "unavailable"), "has left");
}

#[test]
#[cfg(target_os = "linux")]
fn full_disk_stops_the_voter_and_keeps_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    let agent = Agent::start(voter("a", "a", dir.path()));
    wait_until_healthy(&agent);
    let limit = Some(database(&dir.path().join("a")).0 + (2 << 20));
    let pid = Pid::from_raw(agent.pid().try_into().unwrap());
    rustix::process::prlimit(pid, Resource::Fsize, Rlimit { current: limit, maximum: limit })
        .unwrap();

    let value = "x".repeat(100_000);
    let (mut keys, mut written) = (0.., Vec::new());
    wait_until("the status warns of the stopped voter", TIMEOUT, || {
        let key = keys.next().unwrap().to_string();
        let body = with(put(&key, &value), json!({"timeout_ms": 1_000}));
        match Api(agent.http()).post("txn", &body) {
            (200, _) => written.push(key),
            (status, body) => assert!([503, 504].contains(&status), "{body}"),
        }
        agent.status().unwrap()["warnings"].to_string().contains("File too large")
    });
    assert_eq!(group_status(&agent)["voters"][0]["role"], "stopped");
    publish(&agent, "key", 1);

    let agent = Agent::start(agent.kill());
    assert!(!written.is_empty());
    for key in written {
        assert!(Api(agent.http()).read(&key)["value"] == value, "{key} was lost");
    }
}

#[test]
fn unusable_directory_prevents_startup() {
    let dir = tempfile::tempdir().unwrap();
    let (spec, path) = (voter("a", "a", dir.path()), dir.path().join("a"));
    let agent = Agent::start(spec.clone());
    wait_until_healthy(&agent);
    assert_fails(&spec, 4, "a running voter is using it");
    assert!(agent.terminate(TIMEOUT).success());

    assert_fails(
        &voter("b", "b", dir.path()).with("--strong-dir", path.display()),
        4,
        "belongs to",
    );
    let (size, file) = database(&path);
    fs::write(file, vec![0xa5; size.try_into().unwrap()]).unwrap();
    assert_fails(&spec, 4, "it is corrupt");
}
