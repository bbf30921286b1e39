//! Helpers that start a mesh of agents, publish to it and check that it converges.
//!
//! The predicates treat an unresponsive agent as "not yet", so they can be polled.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec, POLL_INTERVAL};

/// The binary under test.
pub(crate) const WEFT: &str = env!("CARGO_BIN_EXE_weft");
/// Time allowed for a mesh to converge, on a machine that is busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// The namespace that tests publish in.
pub(crate) const NAMESPACE: &str = "users";
/// Small enough that an admin request completes in time under heavy packet loss.
const KEYS_PER_REQUEST: usize = 500;

/// Runs the binary to completion, without this process's `WEFT_*` variables.
pub(crate) fn weft(args: &[&str]) -> Output {
    let mut command = Command::new(WEFT);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("WEFT_") {
            command.env_remove(name);
        }
    }
    command.args(args).output().expect("run the binary")
}

/// Runs a client command against the admin interface at `addr`. Returns its exit code, stdout and
/// stderr.
pub(crate) fn weft_at(addr: SocketAddr, args: &[&str]) -> (i32, String, String) {
    let output = weft(&[args, &["--agent", &addr.to_string()]].concat());
    let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
    (output.status.code().expect("an exit code"), text(output.stdout), text(output.stderr))
}

/// Generates a key file and returns its path and the key's ID.
pub(crate) fn new_key_file(dir: &TempDir, name: &str) -> (PathBuf, String) {
    let output = weft(&["keys", "new"]);
    assert!(output.status.success());
    let path = dir.path().join(name);
    std::fs::write(&path, &output.stdout).expect("write the key file");
    std::fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("set permissions");
    let stderr = String::from_utf8(output.stderr).expect("valid UTF-8");
    let id = stderr.trim().rsplit(' ').next().expect("a key ID").to_owned();
    (path, id)
}

/// Returns the spec of an agent on a free loopback port.
pub(crate) fn loopback_agent(name: &str) -> AgentSpec {
    AgentSpec::new(WEFT, ["--name", name, "--bind", "127.0.0.1:0"])
}

/// Starts a mesh of agents on loopback, with the first as the seed.
pub(crate) fn loopback_mesh(names: &[&str]) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for name in names {
        let spec = loopback_agent(name);
        let spec = match agents.first() {
            Some(seed) => spec.with("--seed", seed.mesh()),
            None => spec,
        };
        agents.push(Agent::start(spec));
    }
    wait_for_agreement(&agents);
    agents
}

/// Waits until each agent is ready and sees exactly `agents` as alive.
pub(crate) fn wait_for_agreement(agents: &[Agent]) {
    wait_until("membership converges", TIMEOUT, || membership_agrees(agents));
}

/// Returns whether each agent is ready and sees exactly `agents` as alive.
pub(crate) fn membership_agrees(agents: &[Agent]) -> bool {
    let Some(names) = agents.iter().map(name_if_ready).collect::<Option<Vec<_>>>() else {
        return false;
    };
    let expected: BTreeSet<String> = names.into_iter().collect();
    agents.iter().all(|agent| names_in_state(agent, "alive").is_some_and(|seen| seen == expected))
}

fn name_if_ready(agent: &Agent) -> Option<String> {
    let status = agent.status().ok()?;
    let name = status["name"].as_str()?.to_owned();
    (status["ready"] == true).then_some(name)
}

/// Returns the names of the members that `agent` sees in `state`.
pub(crate) fn names_in_state(agent: &Agent, state: &str) -> Option<BTreeSet<String>> {
    let members = agent.members().ok()?;
    let name_of = |member: &Value| member["name"].as_str().map(ToOwned::to_owned);
    members.iter().filter(|member| member["state"] == state).map(name_of).collect()
}

/// Maps each origin (peer, generation) to the last sequence number applied without a gap.
pub(crate) type VersionVector = BTreeMap<(String, u64), u64>;

/// Returns an agent's version vector, or `None` while any of its streams has a gap.
pub(crate) fn complete_vector(agent: &Agent) -> Option<VersionVector> {
    let status = agent.status().ok()?;
    let mut vector = VersionVector::new();
    for stream in status["streams"].as_array()? {
        if stream["missing"].as_u64()? != 0 || stream["applied"] != stream["head"] {
            return None;
        }
        let applied = stream["applied"].as_u64()?;
        // A peer that never published may have no stream or an empty one. Treat both alike.
        if applied > 0 {
            let origin = (stream["peer"].as_str()?.to_owned(), stream["boot"].as_u64()?);
            vector.insert(origin, applied);
        }
    }
    Some(vector)
}

/// Returns the version vector that all agents share, if they agree and have no gaps.
pub(crate) fn common_vector(agents: &[Agent]) -> Option<VersionVector> {
    let first = complete_vector(agents.first()?)?;
    let same = |agent: &Agent| complete_vector(agent).is_some_and(|vector| vector == first);
    agents[1..].iter().all(same).then_some(first)
}

/// Waits until all agents have applied the same `records` records, without gaps.
pub(crate) fn wait_for_convergence(agents: &[Agent], records: u64, timeout: Duration) {
    wait_for_vector(agents, timeout, |vector| vector.values().sum::<u64>() == records);
}

/// Waits until all agents share a gap-free version vector that satisfies `predicate`. Prints each
/// agent's streams on timeout.
pub(crate) fn wait_for_vector(
    agents: &[Agent],
    timeout: Duration,
    predicate: impl Fn(&VersionVector) -> bool,
) {
    let start = Instant::now();
    while !common_vector(agents).is_some_and(|vector| predicate(&vector)) {
        if start.elapsed() < timeout {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        }
        for agent in agents {
            let streams = agent.status().map(|mut status| status["streams"].take());
            eprintln!("{}: {streams:?}", agent.mesh());
        }
        panic!("version vectors did not converge within {timeout:?}");
    }
}

/// Sums a metric over `agents`.
pub(crate) fn metric_sum(agents: &[Agent], name: &str) -> f64 {
    agents.iter().map(|agent| agent.metric(name).expect("fetch metrics")).sum()
}

/// Returns each agent's flush counters, one line per reason.
pub(crate) fn flushes(agents: &[Agent]) -> Vec<Vec<String>> {
    let counters = |agent: &Agent| {
        let metrics = agent.get("/metrics").expect("fetch metrics");
        let lines = metrics.lines().filter(|line| line.starts_with("weft_flushes_total"));
        lines.map(ToOwned::to_owned).collect()
    };
    agents.iter().map(counters).collect()
}

/// Invalidates `count` keys that start with `prefix`, and asserts that all were published.
pub(crate) fn publish(agent: &Agent, prefix: &str, count: usize) {
    let keys: Vec<String> = (0..count).map(|n| format!("{prefix}-{n}")).collect();
    for chunk in keys.chunks(KEYS_PER_REQUEST) {
        let chunk: Vec<&str> = chunk.iter().map(String::as_str).collect();
        let response = agent.invalidate(NAMESPACE, &chunk).expect("invalidate the keys");
        assert_eq!(response["published"], chunk.len(), "{response}");
    }
}

/// Runs [`publish`] on all agents concurrently.
pub(crate) fn publish_on_all(agents: &[Agent], prefix: &str, count_each: usize) {
    std::thread::scope(|scope| {
        for agent in agents {
            scope.spawn(move || publish(agent, prefix, count_each));
        }
    });
}
