//! Agents that serve Redis clients.

mod copying;
mod data;
mod failover;
mod findings;
mod limits;
mod operation;
mod restarts;
mod views;
pub(super) mod writers;

use std::process::Output;

use redis::{Client, Connection, FromRedisValue, RedisResult};
use serde_json::Value;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, loopback_agent, wait_for_agreement, weft};

/// Returns the spec of an agent that serves Redis clients on a free loopback port.
fn resp_agent(name: &str) -> AgentSpec {
    loopback_agent(name).with("--cluster", cluster()).with("--resp", "127.0.0.1:0")
}

/// Returns a cluster name that only the current test uses. Agents keep contacting the ports of
/// stopped members, which another test's agents may have been given since.
fn cluster() -> String {
    format!("resp-{}-{:?}", std::process::id(), std::thread::current().id())
}

/// Starts a mesh of agents with the first as the seed, and waits until it has a leader.
fn start_all(specs: impl IntoIterator<Item = AgentSpec>) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for spec in specs {
        agents.push(Agent::start(match agents.first() {
            Some(seed) => spec.with("--seed", seed.mesh()),
            None => spec,
        }));
    }
    wait_for_agreement(&agents);
    wait_for_leader(&agents);
    agents
}

fn start_one(spec: AgentSpec) -> Agent {
    start_all([spec]).remove(0)
}

/// Waits until all agents are ready and follow one of them. Returns the leader's index.
pub(super) fn wait_for_leader(agents: &[Agent]) -> usize {
    let leader = || {
        let all = agents.iter().map(|agent| agent.status().ok()).collect::<Option<Vec<_>>>()?;
        let index = all.iter().position(|status| status["resp"]["is_leader"] == true)?;
        let follows = |status: &Value| {
            let resp = &status["resp"];
            status["ready"] == true
                && resp["leader"] == all[index]["name"]
                && resp["agents"] == all.len()
        };
        all.iter().all(follows).then_some(index)
    };
    let mut found = None;
    wait_until("the agents agree on a leader", TIMEOUT, || {
        found = leader();
        found.is_some()
    });
    found.expect("the wait has succeeded")
}

/// Returns the agent's first Redis address.
fn addr(agent: &Agent) -> String {
    let status = agent.status().expect("fetch the status");
    status["resp"]["listen"][0].as_str().expect("the agent listens").to_owned()
}

fn connect_to(url: &str) -> RedisResult<Connection> {
    let connection = Client::open(url)?.get_connection_with_timeout(TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    Ok(connection)
}

pub(super) fn connect(agent: &Agent) -> Connection {
    connect_to(&format!("redis://{}", addr(agent))).expect("connect")
}

/// Runs a command whose arguments are separated by spaces.
pub(super) fn query<T: FromRedisValue>(
    connection: &mut Connection,
    command: &str,
) -> RedisResult<T> {
    redis::Cmd::new().arg(command.split(' ').collect::<Vec<_>>()).query(connection)
}

/// Like [`query`], but panics on an error reply.
pub(super) fn run<T: FromRedisValue>(connection: &mut Connection, command: &str) -> T {
    query(connection, command).unwrap_or_else(|error| panic!("{command}: {error}"))
}

/// Waits until `command` replies with the string `expected`.
fn wait_for_reply(connection: &mut Connection, command: &str, expected: &str) {
    wait_until(&format!("{command} gives {expected}"), TIMEOUT, || {
        run::<Option<String>>(connection, command).as_deref() == Some(expected)
    });
}

/// Runs a client command of the binary against `agent`.
fn cli(agent: &Agent, args: &[&str]) -> Output {
    weft(&[args, &["--agent", &agent.http().to_string()]].concat())
}
