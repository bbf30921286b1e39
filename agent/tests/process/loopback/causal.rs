//! Causal namespaces through the settings, HTTP API and commands of one agent.

use serde_json::{Value, json};
use weft::{Json, Sibling};
use weft_test_support::wait_until;

use super::{eventually, peer, start};
use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_agent, weft};

/// Runs a command against `agent`, and returns its exit code, stdout and stderr.
pub(super) fn run(agent: &Agent, line: &str) -> (i32, String, String) {
    let line = format!("{line} --agent {}", agent.http());
    let output = weft(&Vec::from_iter(line.split(' ')));
    let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
    (output.status.code().expect("an exit code"), text(output.stdout), text(output.stderr))
}

/// Runs a command that must succeed, and returns its output.
pub(super) fn succeed(agent: &Agent, line: &str) -> String {
    let (code, stdout, stderr) = run(agent, line);
    assert_eq!(code, 0, "{line}: {stderr}");
    stdout
}

/// Returns the response to a successful `GET`.
pub(super) fn get(agent: &Agent, path: &str) -> Value {
    serde_json::from_str(&agent.get(path).expect("the read succeeds")).expect("JSON")
}

pub(super) fn siblings(agent: &Agent, key: &str) -> Value {
    get(agent, &format!("/v1/values/siblings?namespace=carts&key={key}"))
}

/// Returns the values of the siblings of `key`, oldest first.
pub(super) fn values(agent: &Agent, key: &str) -> Vec<String> {
    let response = siblings(agent, key);
    let rows = response["siblings"].as_array().expect("a list").iter();
    rows.map(|row| row["value"].as_str().expect("text").to_owned()).collect()
}

/// Returns the clock of a response or of a sibling.
pub(super) fn clock(document: &Value) -> &str {
    document["clock"].as_str().expect("a clock")
}

fn replica(items: &str) -> Agent {
    let agent =
        Agent::start(loopback_agent("agent").env([("WEFT_REPLICATED".into(), items.into())]));
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    agent
}

#[test]
fn causal_write_replaces_only_the_siblings_that_were_read() {
    let agent = replica("carts causal");
    let read = || get(&agent, "/v1/values?namespace=carts&key=ann");
    assert_eq!(read(), json!({"schema": 1, "found": false, "clock": "0", "siblings": 0}));
    assert_eq!(run(&agent, "get -n carts ann --siblings"), (1, "clock: 0\n".into(), String::new()));

    // Two clients have read the missing key, and the first of them reads its own write.
    succeed(&agent, "set -n carts ann tea --after 0");
    let first = read();
    succeed(&agent, "set -n carts ann jam --after 0");
    assert_eq!(values(&agent, "ann"), ["tea", "jam"]);
    succeed(&agent, &format!("set -n carts ann tea+cake --after {}", clock(&first)));
    assert_eq!(values(&agent, "ann"), ["jam", "tea+cake"]);

    let (code, stdout, stderr) = run(&agent, "get -n carts ann");
    assert_eq!((code, &*stdout), (0, "tea+cake\n"));
    assert!(stderr.contains("newest of 2 concurrent values"), "{stderr}");
    assert_eq!(succeed(&agent, "dump -n carts"), "ann\ttea+cake\n");
    let (both, listed) = (read(), siblings(&agent, "ann"));
    assert_eq!((&both["siblings"], clock(&both)), (&json!(2), clock(&listed)));
    assert_eq!(succeed(&agent, "get -n carts ann -o json"), format!("{both}\n"));
    assert_eq!(succeed(&agent, "get -n carts ann --siblings -o json"), format!("{listed}\n"));

    succeed(&agent, "set -n carts ann milk --after 0");
    succeed(&agent, &format!("delete -n carts ann --after {}", clock(&both)));
    assert_eq!(values(&agent, "ann"), ["milk"]);
    succeed(&agent, "set -n carts ann tea --after 0");
    succeed(&agent, "set -n carts ann bread");
    assert_eq!(values(&agent, "ann"), ["bread"], "a write without a clock replaces all siblings");
}

#[test]
fn causal_mistakes_are_refused_and_change_nothing() {
    let agent = replica("carts causal, plain");
    for namespace in ["carts", "plain"] {
        succeed(&agent, &format!("set -n {namespace} ann tea"));
    }
    for (line, code, words) in [
        ("set -n carts ann jam --after yesterday", 2, "exactly as it was read"),
        ("set -n carts ann jam --after=", 2, "exactly as it was read"),
        ("delete -n carts ann bob --after 0", 2, "exactly one"),
        ("delete -n carts --all --after 0", 2, "cannot be used with"),
        ("set -n plain ann jam --after 0", 4, "--replicated 'plain causal'"),
        ("delete -n plain ann --after 0", 4, "is not causal"),
        ("get -n plain ann --siblings", 4, "is not causal"),
        ("get -n other ann --siblings", 4, "does not replicate"),
    ] {
        let result = run(&agent, line);
        assert!(result.0 == code && result.2.contains(words), "{line}: {result:?}");
    }
    for (route, mut body, words) in [
        ("set", json!({"key": "ann", "value": "jam", "after": "1:"}), "invalid after"),
        ("delete", json!({"keys": ["ann"], "after": ""}), "invalid after"),
        ("delete", json!({"keys": ["ann", "bob"], "after": "0"}), "exactly one"),
        ("delete", json!({"all": true, "after": "0"}), "exactly one"),
    ] {
        body["namespace"] = "carts".into();
        let result = agent.request("POST", &format!("/v1/values/{route}"), &body.to_string());
        let error = result.unwrap_err().to_string();
        assert!(error.contains(": 400: ") && error.contains(words), "{body}: {error}");
    }
    assert_eq!(values(&agent, "ann"), ["tea"]);
    let blind = json!({"namespace": "carts", "key": "bob", "value": "", "after": "0"}).to_string();
    let refused = (0..=32).find_map(|_| agent.request("POST", "/v1/values/set", &blind).err());
    assert!(refused.unwrap().to_string().contains(": 409: "));
    assert_eq!(values(&agent, "bob").len(), 32);
    let plain = get(&agent, "/v1/values?namespace=plain&key=ann");
    assert_eq!(plain, json!({"schema": 1, "found": true, "value": "tea"}));
}

#[tokio::test]
async fn causal_agent_keeps_siblings_for_a_resolver_that_it_cannot_run() {
    let dir = tempfile::tempdir().unwrap();
    let spec = loopback_agent("agent")
        .with("--replicated", "carts resolver=sum codec=json")
        .with("--replicated-dir", dir.path().display());
    let sum = |siblings: Vec<Sibling<u32>>| siblings.iter().map(|sibling| sibling.value).sum();
    let open = async |agent: &Agent| {
        eventually("the agent is ready", || agent.get("/readyz").is_ok()).await;
        let mesh = start(peer("weft", "app").seed(agent.mesh().to_string())).await;
        let carts = mesh.replicated("carts", Json).resolve("sum", sum).open().await.unwrap();
        (mesh, carts)
    };
    let agent = Agent::start(spec.clone());
    let (mesh, carts) = open(&agent).await;
    carts.set("ann", &3).acked(1).await.unwrap();
    carts.set("bob", &1).acked(1).await.unwrap();
    assert_eq!(succeed(&agent, "get -n carts ann"), "3\n", "one sibling needs no resolver");
    succeed(&agent, "set -n carts ann 4 --after 0");
    eventually("the application resolves both", || carts.get("ann").unwrap() == Some(7)).await;

    let error = agent.get("/v1/values?namespace=carts&key=ann").unwrap_err().to_string();
    assert!(error.contains(": 409: ") && error.contains("/v1/values/siblings"), "{error}");
    let (code, stdout, stderr) = run(&agent, "get -n carts ann");
    assert_eq!((code, &*stdout), (4, ""));
    assert!(stderr.contains("2 concurrent values") && stderr.contains("\"sum\""), "{stderr}");
    let (code, stdout, stderr) = run(&agent, "dump -n carts");
    assert_eq!((code, &*stdout), (4, "bob\t1\n"));
    assert!(stderr.contains("omitted ann"), "{stderr}");
    let line = get(&agent, "/v1/values/dump?namespace=carts&prefix=ann");
    assert!(line["key"] == "ann" && line["value"].is_null() && line["error"].is_string(), "{line}");

    // The agent's snapshot is the only copy that outlives the application.
    mesh.leave().await;
    assert!(agent.terminate(TIMEOUT).success());
    let agent = Agent::start(spec);
    let (_mesh, carts) = open(&agent).await;
    assert_eq!(carts.get("ann").unwrap(), Some(7));
    succeed(&agent, &format!("set -n carts ann 8 --after {}", clock(&siblings(&agent, "ann"))));
    assert_eq!(succeed(&agent, "get -n carts ann"), "8\n");
    eventually("the application has one value", || carts.get("ann").unwrap() == Some(8)).await;
}

#[test]
fn causal_namespace_is_refused_as_a_redis_database() {
    let sidecar = loopback_agent("sidecar").with("--resp", "127.0.0.1:0");
    let output = sidecar.clone().with("--replicated", "redis3 causal").command().output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{stderr}");
    assert!(stderr.contains("redis3 cannot be causal, because it stores Redis database 3"));

    // Here only another agent has declared it.
    let agent = replica("carts causal");
    succeed(&agent, "set -n carts ann tea");
    let sidecar =
        Agent::start(sidecar.with("--resp-database", "1=carts").with("--seed", agent.mesh()));
    wait_until("the sidecar gives up", TIMEOUT, || {
        let names_both =
            |line: &str| line.contains("cannot serve Redis database 1") && line.contains("causal");
        sidecar.log().lines().any(names_both)
    });
    assert_eq!(sidecar.terminate(TIMEOUT).code(), Some(4));
    assert_eq!(values(&agent, "ann"), ["tea"]);
}
