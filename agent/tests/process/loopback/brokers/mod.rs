//! Agents with real Redis and NATS servers, as brokers and as the targets of sinks.

mod mesh;
mod proxy;
mod regions;
mod settings;
mod sinks;

use std::process::Command;

use serde_json::Value;

use crate::agents::{Agent, AgentSpec};
use crate::support::{WEFT, weft_at};

/// A password that no output may contain.
const SECRET: &str = "hunter2-secret";

/// Returns the spec of an agent whose only network setting is the broker.
fn broker_agent(name: &str, url: &str) -> AgentSpec {
    AgentSpec::new(WEFT, ["--name", name]).env([("WEFT_BROKER".to_owned(), url.to_owned())])
}

/// Runs a client command, and returns its exit code and everything that it printed.
fn client(agent: &Agent, args: &[&str]) -> (i32, String) {
    let (code, stdout, stderr) = weft_at(agent.http(), args);
    let text = stdout + &stderr;
    assert!(!text.contains(SECRET), "{args:?}: {text}");
    (code, text)
}

/// Runs a command to its end, and returns its exit code and everything that it printed.
fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().expect("run the binary");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!text.contains(SECRET), "{text}");
    (output.status.code().expect("an exit code"), text)
}

/// Runs `weft ARGS…` with only the given environment variables.
fn weft_with(args: &[&str], variables: &[(&str, &str)]) -> (i32, String) {
    run(Command::new(WEFT).env_clear().envs(variables.iter().copied()).args(args))
}

fn status(agent: &Agent) -> Value {
    agent.status().expect("fetch the status")
}

fn has_finding(agent: &Agent, code: &str) -> bool {
    agent.health()["codes"].as_array().is_some_and(|codes| codes.contains(&code.into()))
}
