//! Sinks continue from the backlogs, the shared state and the roster of each release.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;
use std::{fs, thread};

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until};

use super::replicas::dump;
use super::sinks::events;
use super::{copy_of, fixture, recorded, restore};
use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, loopback_agent};

const RELEASE: &str = "03dc0ac";
/// The addresses in the fixtures, which another test may be using.
const RELEASED_TARGETS: [&str; 2] = ["127.0.0.1:25058", "127.0.0.1:25059"];

/// Returns an agent with the sinks `cdn` and `feed` of `sinks.toml`, at other addresses.
fn candidate(copy: &TempDir, targets: [SocketAddr; 2]) -> AgentSpec {
    let (path, text) = (copy.path().join("sinks.toml"), fixture(RELEASE, "sinks.toml"));
    let tables = text.split_inclusive("\n\n").zip(RELEASED_TARGETS).zip(targets);
    let tables = tables.map(|((table, old), new)| table.replace(old, &new.to_string()));
    fs::write(&path, String::from_iter(tables)).expect("write the file");
    loopback_agent("a").with("--config", path.display())
}

/// Starts an HTTP server that accepts every request, and reports its path.
fn http_target() -> (SocketAddr, mpsc::Receiver<String>) {
    /// Far more than the fixtures contain.
    const REQUESTS_MAX: usize = 1_000;
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, (sender, paths)) =
        (listener.local_addr().expect("an address"), mpsc::sync_channel(REQUESTS_MAX));
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let Some(path) = head.split(' ').nth(1) else { continue };
            // These fail once the test has ended, or if the sink has timed out and will retry.
            let _ = sender.send(path.to_owned());
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
        }
    });
    (address, paths)
}

fn restore_shared_state(copy: &TempDir) -> Agent {
    let spec = loopback_agent("b").with("--replicated", "weft.sinks");
    restore(RELEASE, spec, &copy.path().join("sink-state"))
}

#[test]
#[ignore = "needs redis-server"]
fn released_backlogs_are_delivered() {
    let (copy, recorded) = (copy_of(RELEASE), recorded(RELEASE));
    let ((cdn, paths), redis) = (http_target(), Server::redis(&[]));
    let feed = redis.addr();
    let agent = restore(RELEASE, candidate(&copy, [cdn, feed]), &copy.path().join("sinks"));
    wait_until("both backlogs are delivered", TIMEOUT, || {
        let is_done = |sink: &Value| sink["delivered"] != 0 && sink["pending"] == 0;
        agent.status().unwrap()["sinks"].as_array().unwrap().iter().all(is_done)
    });

    // Delivery is at least once, and the downtime adds a gap.
    let purges: BTreeSet<String> = serde_json::from_value(recorded["purges"].clone()).unwrap();
    assert_eq!(BTreeSet::from_iter(paths.try_iter()), purges);
    let (mut events, mut seen) = (events(feed), BTreeSet::new());
    events.retain(|event| event["kind"] != "gap" && seen.insert(event.to_string()));
    assert_eq!(json!(events), recorded["events"]);
}

#[test]
fn released_shared_state_keeps_its_entries() {
    let copy = copy_of(RELEASE);
    let mut state = dump(&restore_shared_state(&copy), "weft.sinks");
    // These entries had at most a minute to live.
    let expires = |key: &str| key.starts_with("candidate ") || key.starts_with("server ");
    state.as_object_mut().unwrap().retain(|key, _| !expires(key));
    assert_eq!(state, serde_json::from_str::<Value>(&fixture(RELEASE, "sink-state.json")).unwrap());
}

#[test]
#[ignore = "needs redis-server"]
fn released_shared_state_is_read_by_a_candidate() {
    let copy = copy_of(RELEASE);
    let (replica, redis) = (restore_shared_state(&copy), Server::redis(&[]));
    let feed = redis.addr();
    // The target of `cdn` stays down, so its key remains set aside.
    let spec = candidate(&copy, [ports::reserve(), feed]).with("--seed", replica.mesh());
    let agent = restore(RELEASE, spec, &copy.path().join("sinks"));
    wait_until("the key is set aside", TIMEOUT, || {
        let list = agent.request("POST", "/v1/sinks/list", r#"{"sink": "cdn"}"#).unwrap();
        list.contains(r#""key":"forbidden""#)
    });

    // An unreadable cursor, target or history would replace, remove or add a gap.
    let causes = ["after the cursor was saved", RELEASED_TARGETS[1]];
    for cause in causes {
        wait_until(cause, TIMEOUT, || json!(events(feed)).to_string().contains(cause));
    }
    assert_eq!(agent.status().unwrap()["sinks"][1]["gaps"], causes.len());
}

fn restore_shared_state_of_714bcfd(copy: &TempDir) -> Agent {
    let spec = loopback_agent("b").with("--replicated", "weft.sinks");
    restore("714bcfd", spec, &copy.path().join("sinks/state"))
}

#[test]
fn released_shared_state_keeps_its_route() {
    let copy = copy_of("714bcfd");
    let current = dump(&restore_shared_state_of_714bcfd(&copy), "weft.sinks");
    let [current, released] =
        [current, recorded("714bcfd")["sink_state"].take()].map(|mut state| {
            // The marks of a skipped key and of a retired sink had a week to live.
            state.as_object_mut().unwrap().retain(|_, value| value != "1 null");
            state
        });
    assert_eq!(current, released);
}

#[test]
fn released_backlog_with_ids_is_delivered() {
    let (copy, (target, paths)) = (copy_of("714bcfd"), http_target());
    let config = copy.path().join("sinks/sinks.toml");
    let text = fixture("714bcfd", "sinks/sinks.toml");
    fs::write(&config, text.replace("127.0.0.1:17098", &target.to_string())).unwrap();
    let spec = loopback_agent("a").with("--config", config.display());
    let _agent = restore("714bcfd", spec, &copy.path().join("sinks/candidate"));
    assert_eq!(paths.recv_timeout(TIMEOUT).unwrap(), "/purge/forbidden");
}

#[test]
fn released_roster_reports_its_sink() {
    let copy = copy_of("714bcfd");
    let spec = loopback_agent("b").with("--replicated", "weft.sinks");
    let replica = restore("714bcfd", spec, &copy.path().join("empty"));
    let spec = loopback_agent("a").with("--seed", replica.mesh());
    let agent = restore("714bcfd", spec, &copy.path().join("sinks/roster"));
    wait_until("the sink is missed", TIMEOUT, || {
        let health = agent.health();
        health["findings"].as_array().unwrap().iter().any(|finding| {
            finding["code"] == "sink_no_candidate"
                && finding["message"].as_str().unwrap().starts_with("sink cdn:")
        })
    });
    let earlier = &recorded("714bcfd")["sink_state"]["history cdn pages"];
    wait_until("the agent shares the sink's history", TIMEOUT, || {
        dump(&replica, "weft.sinks")["earlier cdn pages"] == *earlier
    });
}
