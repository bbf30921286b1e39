//! The fleet view, over agents and over embedded peers that have no HTTP port.

use std::io::BufRead as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use serde_json::{Value, json};
use weft::inspect::InspectError;
use weft_test_support::wait_until;

use super::*;
use crate::agents::Agent;
use crate::support::{loopback_agent, loopback_mesh};

/// Reads the event stream of `agent` until a document satisfies `condition`, and returns it.
pub(super) fn wait_for_fleet(
    agent: &Agent,
    description: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let stream = agent.stream("/v1/fleet", "Accept: text/event-stream\r\n").expect("a stream");
    stream.get_ref().set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let mut documents = stream.lines().filter_map(|line| {
        serde_json::from_str::<Value>(line.expect("an event").strip_prefix("data: ")?).ok()
    });
    let mut fleet = Value::Null;
    wait_until(description, TIMEOUT, || {
        fleet = documents.next().expect("the stream stays open");
        condition(&fleet)
    });
    fleet
}

#[test]
fn killed_peer_keeps_its_row_and_degrades_the_fleet_until_it_is_forgotten() {
    let mut agents = loopback_mesh(&["a", "b", "c$x"]);
    let (killed, a) = (agents.remove(2), &agents[0]);
    wait_for_fleet(a, "all peers report", |fleet| fleet["verdict"] == "Healthy: 3 peers are live");
    killed.kill();
    let fleet = wait_for_fleet(a, "both peers report the third as down", |fleet| {
        let finding = &fleet["findings"][0];
        finding["code"] == "member_down"
            && finding["reported_by"] == json!(["a", "b"])
            && fleet["events"][0]["kind"] == "down"
    });
    assert_eq!((&fleet["health"], &fleet["now"]["peers_live"]), (&json!("degraded"), &json!(2)));
    assert_eq!(
        (&fleet["peers"][2]["state"], &fleet["peers"][2]["report"]),
        (&json!("down"), &json!("silent"))
    );
    let warnings = a.status().unwrap()["warnings"].to_string();
    assert!(
        warnings.contains("c$x is down") && warnings.contains("weft forget 'c$x'"),
        "{warnings}"
    );

    a.request("POST", "/v1/forget", r#"{"peer": "c$x"}"#).unwrap();
    wait_for_fleet(a, "the fleet is healthy again", |fleet| fleet["health"] == "healthy");
}

#[tokio::test]
async fn embedded_peer_is_shown_and_is_asked_only_while_viewed() {
    let agent = Agent::start(loopback_agent("a").with("--cluster", "fleet"));
    let mesh = start(peer("fleet", "service").seed(agent.mesh().to_string())).await;
    wait_for_status(&mesh, "it joins", |status| status.joined && status.members_alive == 2).await;
    let requests = Arc::<AtomicU64>::default();
    let counter = Arc::clone(&requests);
    let _annotation = mesh.inspector().annotate(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    let users = mesh.cache_builder::<u32>("users").capacity(500).build().unwrap();
    users.reserve("1").fill(1);
    assert_eq!(["1", "1", "1", "2"].map(|key| users.get(key)), [Some(1), Some(1), Some(1), None]);
    for path in ["/v1/status", "/v1/members", "/metrics"] {
        agent.get(path).unwrap();
    }
    assert_eq!(requests.load(Ordering::Relaxed), 0);

    // The cache alone keeps the peer in the mesh, and it must still answer.
    drop(mesh);
    let fleet = wait_for_fleet(&agent, "it reports", |fleet| fleet["peers"][1]["report"] == "ok");
    let cache = &fleet["caches"][0];
    assert_eq!((&cache["namespace"], &cache["entries"]), (&json!("users"), &json!(1)));
    assert_eq!((&cache["capacity"], &cache["hit_ratio"]), (&json!(500), &json!(0.75)));
    assert!(requests.load(Ordering::Relaxed) > 0);

    drop(users);
    wait_for_fleet(&agent, "it leaves", |fleet| fleet["peers"][1]["state"] == "left");
}

#[tokio::test]
async fn peer_declines_a_flood_of_requests_and_answers_afterwards() {
    let mesh = start(peer("flood", "a")).await;
    let inspector = mesh.inspector();
    let replies = join_all((0..1_000).map(|_| inspector.summary("a", false))).await;
    assert!(replies.iter().any(Result::is_ok) && replies.contains(&Err(InspectError::Busy)));
    let answers = async || inspector.summary("a", true).await.is_ok_and(|a| !a.history.is_empty());
    wait_until_async("the peer answers again", TIMEOUT, answers).await;
    assert_eq!(inspector.summary("absent", false).await, Err(InspectError::NoReply));
}
