//! A sink reads the cursor of `fc357ba`, and appends events with the same fields.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::net::SocketAddr;

use serde_json::Value;
use weft_test_support::servers::Server;
use weft_test_support::wait_until;

use super::{copy_of, fixture, in_mesh_of, restore};
use crate::agents::Agent;
use crate::loopback::causal::succeed;
use crate::loopback::resp::run;
use crate::support::{TIMEOUT, loopback_agent};

/// Returns the events in the stream `feed` of a Redis server.
pub(super) fn events(server: SocketAddr) -> Vec<Value> {
    let client = redis::Client::open(format!("redis://{server}"));
    let mut redis = client.and_then(|client| client.get_connection()).expect("connect");
    let entries: Vec<(String, BTreeMap<String, String>)> = run(&mut redis, "XRANGE feed - +");
    entries.iter().map(|(_, entry)| serde_json::from_str(&entry["event"]).expect("JSON")).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn released_sink_cursor_is_read_and_events_keep_their_fields() {
    let (copy, server) = (copy_of("fc357ba"), Server::redis(&[]));
    let file = copy.path().join("sink.toml");
    let url = format!("redis+streams://{}?stream=feed", server.addr());
    std::fs::write(&file, format!("[[sink]]\nname = 'feed'\nnamespace = 'pages'\nurl = '{url}'"))
        .unwrap();
    let replica = restore(
        "fc357ba",
        loopback_agent("b").with("--replicated", "weft.sinks"),
        &copy.path().join("replicated-dir"),
    );
    let spec = loopback_agent("a").with("--config", file.display()).with("--seed", replica.mesh());
    let agent = Agent::start(in_mesh_of("fc357ba", spec));
    // No peer has the records after the cursor any more.
    wait_until("the sink reports a gap", TIMEOUT, || !events(server.addr()).is_empty());
    let gap = events(server.addr()).remove(0);
    assert!(!gap["reason"].as_str().unwrap().contains("saved cursor"), "{gap}");

    for what in ["home --full-keys --reason edited", "--tag news", "--prefix blog/", "--all"] {
        succeed(&agent, &format!("invalidate -n pages {what}"));
    }
    let message = r#"{"namespace": "pages", "key": "home", "message": "hello"}"#;
    agent.request("POST", "/v1/publish", message).unwrap();
    for line in fixture("fc357ba", "sink-events.jsonl").lines() {
        let released: BTreeMap<String, Value> = serde_json::from_str(line).unwrap();
        let varies = |name: &str| {
            matches!(name, "id" | "time_ms") || (name == "reason" && released["kind"] == "gap")
        };
        let is_match = |event: &Value| {
            released.iter().all(|(name, value)| {
                event[name] == *value
                    || (varies(name) && discriminant(&event[name]) == discriminant(value))
            })
        };
        wait_until(line, TIMEOUT, || events(server.addr()).iter().any(is_match));
    }
}
