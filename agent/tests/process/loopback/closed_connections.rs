//! Clients that send a whole HTTP request, and close the connection without reading the response.

use std::io::Write as _;

use serde_json::json;
use weft_test_support::{admin_socket, wait_until};

use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_agent};

fn start() -> Agent {
    let agent = Agent::start(loopback_agent("a").with("--replicated", "carts"));
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    agent
}

fn set_and_close(agent: &Agent, key: &str) {
    let body = json!({"namespace": "carts", "key": key, "value": "v"}).to_string();
    let request = format!(
        "POST /v1/values/set HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    admin_socket::connect(agent.http())
        .expect("the agent is running")
        .write_all(request.as_bytes())
        .expect("the agent is running");
}

fn count(agent: &Agent, prefix: &str) -> usize {
    agent
        .get(&format!("/v1/values/dump?namespace=carts&prefix={prefix}"))
        .expect("the agent is running")
        .lines()
        .count()
}

#[test]
fn write_that_need_not_wait_is_kept() {
    let (agent, mut rounds) = (start(), 0);
    // On a busy machine, the writes of some rounds do have to wait.
    wait_until("a whole round of writes is kept", TIMEOUT, || {
        (0..20).for_each(|key| set_and_close(&agent, &format!("{rounds}-{key}")));
        rounds += 1;
        rounds > 1 && count(&agent, &format!("{}-", rounds - 2)) == 20
    });
}

#[test]
fn write_that_has_waited_for_a_suspended_agent_is_withdrawn() {
    let agent = start();
    let set = |timeout| {
        let args = ["set", "-n", "carts", "other", "v", "--timeout", timeout];
        agent.client().args(args).output().unwrap().status.code()
    };
    agent.pause();
    set_and_close(&agent, "stale");
    assert_eq!(set("1s"), Some(3));
    agent.resume();
    // The agent accepts connections in order, and applies writes in order.
    assert_eq!(set("30s"), Some(0));
    assert_eq!(count(&agent, "stale"), 0);
}
