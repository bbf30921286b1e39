//! `weft doctor`, the canary and `weft rtt`, with the faults that need no packet filter.

use std::io::BufRead as _;
use std::net::UdpSocket;
use std::sync::Barrier;
use std::sync::mpsc::{self, RecvTimeoutError};

use serde_json::{Value, json};
use weft_test_support::{faketime, wait_until};

use super::{peer, start};
use crate::agents::{Agent, AgentSpec, POLL_INTERVAL};
use crate::diagnosis::Diagnosis;
use crate::support::{
    NAMESPACE, TIMEOUT, WEFT, flushes, loopback_agent, loopback_mesh, publish, wait_for_agreement,
};

fn joining(name: &str, seed: &Agent) -> AgentSpec {
    loopback_agent(name).with("--seed", seed.mesh())
}

fn with_env(spec: AgentSpec, variables: &[(&str, &str)]) -> AgentSpec {
    spec.env(variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())))
}

/// Runs a command, and returns its exit code and everything that it printed.
fn run(agent: &Agent, args: &[&str]) -> (Option<i32>, String) {
    let output = agent.client().args(args).output().expect("run weft");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("valid UTF-8");
    (output.status.code(), text)
}

fn canary(agent: &Agent) -> Value {
    let body = agent.request("POST", "/v1/fleet/canary", "{}").expect("the canary runs");
    serde_json::from_str(&body).expect("JSON")
}

/// `WEFT_DOCTOR_RUNS` sets the number of runs.
#[test]
fn doctor_reports_nothing_on_a_healthy_mesh_under_load() {
    let runs = std::env::var("WEFT_DOCTOR_RUNS").map_or(10, |runs| runs.parse().unwrap());
    let agents = loopback_mesh(&["a", "b", "c", "d", "e"]);
    wait_for_agreement(&agents);
    std::thread::scope(|scope| {
        let mut running = Vec::new();
        for agent in &agents[..2] {
            // The load also stops if an assertion fails.
            let (sender, receiver) = mpsc::sync_channel::<()>(0);
            running.push(sender);
            scope.spawn(move || {
                // Paced, because a mesh that saturates the machine is not healthy.
                while receiver.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    publish(agent, "load", 200);
                }
            });
        }
        for agent in agents.iter().cycle().take(runs) {
            let diagnosis = Diagnosis::of(agent);
            assert!(diagnosis.checks().all(|check| check["status"] == "ok"), "{}", diagnosis.0);
            assert_eq!(diagnosis.0["peers_reporting"], 5);
        }
    });
    let (code, text) = run(&agents[0], &["doctor"]);
    assert!(code == Some(0) && text.starts_with("Checks: 15 ok. 5 of 5 peers"), "{text}");
    let (_, text) = run(&agents[0], &["doctor", "--verbose"]);
    assert!(text.contains("ok       Canary delivery: 20 acknowledgements"), "{text}");
}

#[test]
fn doctor_names_a_wrong_key_and_a_wrong_cluster_seen_by_another_peer() {
    let keyed = |spec, key: &str| with_env(spec, &[("WEFT_KEY", &key.repeat(32))]);
    let seed = Agent::start(keyed(loopback_agent("seed"), "01"));
    let other = Agent::start(keyed(joining("other", &seed), "01"));
    let agents = [seed, other];
    wait_for_agreement(&agents);
    let wrong_key = Agent::start(keyed(joining("x", &agents[0]), "02"));
    let foreign = Agent::start(keyed(joining("y", &agents[0]), "01").with("--cluster", "staging"));
    for (check, sender, remedy) in [("key", &wrong_key, "key file"), ("cluster", &foreign, "name")]
    {
        let words = ["on seed", &sender.mesh().to_string(), remedy];
        Diagnosis::wait_for(&agents[1], check).assert_finds(check, "failed", &words);
    }
    Diagnosis::of(&wrong_key).assert_finds("joined", "failed", &["seeds", "key or cluster name"]);
}

#[test]
fn doctor_names_a_duplicate_name() {
    let agents = loopback_mesh(&["seed", "web"]);
    wait_for_agreement(&agents);
    let twin = Agent::start(joining("web", &agents[0]));
    wait_until("the seed knows both peers of that name", TIMEOUT, || agents[0].alive() == 3);
    let words = ["web", &twin.mesh().to_string(), "unique name"];
    Diagnosis::wait_for(&agents[0], "duplicate_name").assert_finds(
        "duplicate_name",
        "failed",
        &words,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_another_commit_but_not_a_library_peer() {
    let agent = Agent::start(loopback_agent("agent"));
    let member = |name| peer("weft", name).seed(agent.mesh().to_string());
    // Sources that were copied without their history have no commit.
    let own = Some(env!("WEFT_COMMIT")).filter(|commit| !commit.is_empty());
    let suffix = own.map(|commit| format!(" ({commit})")).unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(run(&agent, &["version"]).1, format!("weft {version}{suffix}\n"));

    let _library = start(member("library")).await;
    let _new = start(member("new").fact("weft.commit", own.unwrap_or("later"))).await;
    let _old = start(member("old").fact("weft.commit", "earlier")).await;
    wait_until("all peers have joined", TIMEOUT, || agent.alive() == 4);
    let diagnosis = Diagnosis::wait_for(&agent, "version_skew");
    let reference = own.map_or("new", |_| "agent");
    let message = format!("old runs {version} (earlier), but {reference} runs {version}{suffix}");
    diagnosis.assert_finds("version_skew", "warning", &[&message, "finish the upgrade"]);
    assert_eq!(diagnosis.check("version_skew")["detail"], "1 finding");
}

#[test]
fn doctor_only_warns_once_foreign_packets_have_stopped() {
    let agent = Agent::start(loopback_agent("a"));
    let stray =
        Agent::start(loopback_agent("b").with("--cluster", "other").with("--seed", agent.mesh()));
    Diagnosis::wait_for(&agent, "cluster");
    drop(stray);
    wait_until("the check warns", TIMEOUT, || {
        Diagnosis::of(&agent).check("cluster")["status"] == "warning"
    });
    assert_eq!(
        [run(&agent, &["doctor"]).0, run(&agent, &["doctor", "--strict"]).0],
        [0, 1].map(Some)
    );
}

#[test]
fn doctor_names_a_stopped_peer_until_it_is_forgotten() {
    let mut agents = loopback_mesh(&["a", "b", "it's"]);
    wait_for_agreement(&agents);
    let stopped = agents.pop().unwrap();
    stopped.pause();
    // The first run starts before the failure detector notices.
    let diagnosis = Diagnosis::of(&agents[0]);
    diagnosis.assert_finds("stopped_peer", "failed", &["it's at", &stopped.mesh().to_string()]);
    assert_eq!(diagnosis.faults(), ["stopped_peer"], "{}", diagnosis.0);
    let is_down = |agent: &Agent| agent.members().unwrap().iter().any(|m| m["state"] == "down");
    wait_until("the peer is declared down", TIMEOUT, || agents.iter().all(is_down));
    let (code, text) = run(&agents[0], &["doctor"]);
    assert!(code == Some(1) && text.contains(r"`weft forget 'it'\''s'`"), "{text}");

    let rows = &canary(&agents[0])["rows"];
    assert_eq!(rows[2], json!({"origin": "it's", "report": "silent", "round_trip_us": {}}));
    assert_eq!(rows[0]["round_trip_us"].get("it's"), Some(&Value::Null));
    assert_eq!(run(&agents[0], &["rtt", "it's", "a"]).0, Some(1));

    for agent in &agents {
        assert_eq!(run(agent, &["forget", "it's"]).0, Some(0));
    }
    wait_until("the fault clears", TIMEOUT, || Diagnosis::of(&agents[0]).faults().is_empty());
}

#[test]
#[ignore = "needs faketime"]
fn doctor_names_the_skewed_clock_of_an_idle_peer() {
    let mut agents = loopback_mesh(&["a", "b"]);
    agents.push(Agent::start(joining("slow", &agents[0]).env(faketime::skew("-20"))));
    wait_for_agreement(&agents);
    for agent in [&agents[0], &agents[2]] {
        let diagnosis = Diagnosis::of(agent);
        diagnosis.assert_finds("clock_skew", "failed", &["clock of slow is", "s behind", "NTP"]);
        assert_eq!(diagnosis.check("clock_skew")["detail"], "1 finding");
    }
}

#[test]
fn doctor_names_a_peer_whose_socket_buffer_overflowed() {
    let agent = Agent::start(loopback_agent("a"));
    assert_eq!(Diagnosis::of(&agent).check("socket_buffers")["status"], "ok");
    agent.pause();
    // More than the largest buffer that a peer asks for.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..8_000 {
        socket.send_to(&[0; 2_000], agent.mesh()).unwrap();
    }
    agent.resume();
    let diagnosis = Diagnosis::wait_for(&agent, "socket_buffers");
    diagnosis.assert_finds("socket_buffers", "warning", &["packets for a", "receive buffer"]);
}

#[test]
#[ignore = "needs faketime"]
fn doctor_names_a_failing_snapshot() {
    let (snapshots, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let clock = dir.path().join("offset");
    std::fs::write(&clock, "+0").unwrap();
    let variables = [
        faketime::PRELOAD,
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap()),
        ("FAKETIME_NO_CACHE", "1"),
    ];
    let seed = Agent::start(loopback_agent("seed"));
    let spec = joining("a", &seed).with("--replicated", "carts");
    let spec = spec.with("--replicated-dir", snapshots.path().display());
    let agents = [seed, Agent::start(with_env(spec, &variables))];
    wait_for_agreement(&agents);
    assert_eq!(Diagnosis::of(&agents[0]).check("snapshots")["status"], "ok");

    snapshots.close().unwrap();
    // Skip the minute until the next save.
    std::fs::write(dir.path().join("next"), "+70").unwrap();
    std::fs::rename(dir.path().join("next"), &clock).unwrap();
    wait_until("the save fails", TIMEOUT, || {
        agents[1].status().is_ok_and(|status| status["snapshots"][0]["error"].is_string())
    });
    let words = ["on a", "carts", "No such file or directory"];
    Diagnosis::wait_for(&agents[0], "snapshots").assert_finds("snapshots", "failed", &words);
}

#[test]
fn doctor_lists_the_other_findings_of_a_peer() {
    let unreachable = weft_test_support::ports::reserve();
    let args = ["--name", "gateway", "--bind", "127.0.0.1:0", "--separate-regions"];
    let spec = AgentSpec::new(WEFT, args).with("--region", "eu").with("--carry", NAMESPACE);
    let spec = spec.with("--link", format!("us={unreachable}"));
    let agent = Agent::start(with_env(spec, &[("WEFT_LINK_KEY", &"02".repeat(32))]));
    Diagnosis::wait_for(&agent, "other").assert_finds("other", "warning", &["on gateway", "us"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_canary_invalidates_nothing_and_is_watched_only_on_request() {
    let agent = Agent::start(loopback_agent("agent"));
    let mesh = start(peer("weft", "service").seed(agent.mesh().to_string())).await;
    wait_until("both peers have joined", TIMEOUT, || {
        agent.alive() == 2 && mesh.status().joined && agent.get("/readyz").is_ok()
    });
    let caches = [NAMESPACE, "weft.canary"].map(|name| mesh.cache::<u32>(name).unwrap());
    assert!(caches.iter().all(|cache| cache.reserve("").fill(1)));
    let watches = ["/v1/watch", "/v1/watch?namespace=weft.canary"].map(|path| {
        let mut lines = agent.stream(path, "").unwrap().lines();
        lines.next().expect("the hello line").unwrap();
        lines
    });
    let before = flushes(std::slice::from_ref(&agent));

    let rows = &canary(&agent)["rows"];
    assert!(rows[0]["round_trip_us"]["service"].is_u64(), "{rows}");
    assert!(rows[1]["round_trip_us"]["agent"].is_u64(), "{rows}");
    assert!(caches.iter().all(|cache| cache.get("").is_some()));
    assert_eq!(flushes(std::slice::from_ref(&agent)), before);

    agent.invalidate("marker", &["after"]).unwrap();
    let first = watches.map(|lines| lines.map(Result::unwrap).find(|l| l.contains("namespace")));
    assert!(first[0].as_ref().unwrap().contains("marker"), "{first:?}");
    assert!(first[1].as_ref().unwrap().contains("weft.canary"), "{first:?}");
}

#[test]
fn doctor_canary_is_shared_by_concurrent_callers() {
    const CALLERS: u32 = 16;
    let agents = loopback_mesh(&["a", "b"]);
    wait_for_agreement(&agents);
    let barrier = Barrier::new(CALLERS as usize);
    std::thread::scope(|scope| {
        for _ in 0..CALLERS {
            scope.spawn(|| {
                barrier.wait();
                assert_eq!(canary(&agents[0])["rows"][1]["report"], "ok");
            });
        }
    });
    let published = agents[1].metric("weft_records_issued_total").unwrap();
    assert!((1.0..f64::from(CALLERS / 2)).contains(&published), "{published} canaries");
}

#[test]
fn doctor_rtt_shows_times_from_any_peer() {
    let agents = loopback_mesh(&["a", "b", "c"]);
    wait_for_agreement(&agents);
    let pairs = |args: &[&str]| {
        wait_until("the time is measured", TIMEOUT, || run(&agents[0], args).0 == Some(0));
        let (_, text) = run(&agents[0], args);
        let pair = |line: &str| line.split_whitespace().take(2).collect::<String>();
        text.lines().skip(1).map(pair).collect::<Vec<_>>()
    };
    assert_eq!(pairs(&["rtt"]), ["ab", "ac"]);
    assert_eq!(pairs(&["rtt", "c"]), ["ac"]);
    assert_eq!(pairs(&["rtt", "b", "c"]), ["bc"]);
    let (_, text) = run(&agents[0], &["rtt", "b", "c", "--output", "json"]);
    let document: Value = serde_json::from_str(&text).unwrap();
    assert!(document["links"][0]["round_trip_us"].as_u64() > Some(0), "{document}");

    for (args, code, words) in [
        (&["rtt", "z"][..], 1, "a has no member named \"z\""),
        (&["rtt", "z", "a"], 4, "no member is named \"z\""),
        (&["rtt", "a"], 2, "both ends"),
    ] {
        let (actual, text) = run(&agents[0], args);
        assert!(actual == Some(code) && text.contains(words), "{args:?}: {actual:?} {text}");
    }
}

#[test]
fn mesh_of_one_is_healthy_and_reported_until_a_peer_joins() {
    const CAUSE: &str = "this peer is on loopback and has no seed, so it is a mesh of one";
    let agents = loopback_mesh(&["a"]);
    let reports = |command| {
        let output = agents[0].client().arg(command).output().expect("run weft");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).contains(CAUSE)
    };
    assert!(reports("status") && reports("doctor"));
    wait_until("the log has the cause", TIMEOUT, || agents[0].log().contains(CAUSE));
    assert_eq!(agents[0].health()["status"], "healthy");

    let _b = Agent::start(joining("b", &agents[0]));
    wait_until("the finding ends", TIMEOUT, || !reports("status"));
}
