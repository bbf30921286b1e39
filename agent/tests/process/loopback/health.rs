//! `GET /health`, `Mesh::health`, the thresholds of `weft check` and failure-detector settings.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use serde_json::{Value, json};
use weft::mesh::FailureDetector;
use weft::{Health, HealthRules, Stage};
use weft_test_support::wait_until;

use super::{peer, start};
use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_agent, names_in_state, wait_for_agreement, weft, weft_at};

const TOKEN: &str = "a-token-of-20-characters";

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn has_code(health: &Value, code: &str) -> bool {
    health["codes"].as_array().expect("a list of codes").contains(&json!(code))
}

/// Starts an agent that has a bearer token, and a second agent with another profile.
fn pair() -> [Agent; 2] {
    let token = [("WEFT_HTTP_TOKEN".to_owned(), TOKEN.to_owned())];
    let first = Agent::start(loopback_agent("first").with("--horizon", "strict").env(token));
    let second = loopback_agent("victim").with("--failure-detector", "wan");
    let second = Agent::start(second.with("--seed", first.mesh()));
    let agents = [first, second];
    wait_for_agreement(&agents);
    agents
}

#[test]
fn health_is_degraded_after_a_kill_until_the_peer_is_forgotten() {
    let [agent, victim] = pair();
    let check = |args: &[&str]| weft_at(agent.http(), &[&["check"], args].concat());
    let all = ["--healthy", "--min-members=2", "--max-staleness=3s", "--max-missing=0"];
    wait_until("all thresholds are met", TIMEOUT, || check(&all).0 == 0);
    assert_eq!(agent.health()["status"], "healthy");
    let unchanged = || (check(&[]), check(&["-o", "json"]));
    let before = unchanged();

    let _ = victim.kill();
    wait_until("the peer is down", TIMEOUT, || has_code(&agent.health(), "member_down"));
    let health = agent.health();
    assert_eq!(health["status"], "degraded");
    assert_eq!(health["findings"][0]["peer"], "victim");
    let public = parse(&agent.get_unauthenticated("/health").unwrap());
    assert_eq!(public, json!({"schema": 1, "status": "degraded", "codes": health["codes"]}));

    assert_eq!(unchanged(), before, "a check without thresholds ignores the failure");
    assert_eq!(parse(&before.1.1), parse(&agent.get("/readyz").unwrap()));
    for (threshold, reason) in [
        ("--healthy", "degraded: victim is down"),
        ("--min-members=2", "1 of 2 required peers are alive"),
        ("--max-staleness=500ms", "more than 500ms; held back by victim"),
    ] {
        let (code, text, _) = check(&[threshold]);
        assert_eq!(code, 1, "{text}");
        assert!(text.starts_with("ready, but a threshold") && text.contains(reason), "{text}");
    }
    let (code, text, _) = check(&["--min-members=2", "--max-missing=0", "-o", "json"]);
    let document = parse(&text);
    let gates = document["gates"].as_array().unwrap();
    assert_eq!((code, &document["ok"]), (1, &json!(false)));
    assert_eq!(gates.last(), Some(&json!({"name": "max-missing", "open": true})));
    assert_eq!(check(&["--min-members=1"]).0, 0);

    assert_eq!(weft_at(agent.http(), &["forget", "victim"]).0, 0);
    wait_until("the agent is healthy again", TIMEOUT, || check(&["--healthy"]).0 == 0);
}

#[test]
fn health_ignores_a_peer_that_has_left() {
    let [agent, leaver] = pair();
    leaver.terminate(TIMEOUT);
    wait_until("the peer has left", TIMEOUT, || {
        names_in_state(&agent, "left").is_some_and(|names| names.contains("victim"))
    });
    assert_eq!(agent.health()["status"], "healthy");
}

/// Serves `status` and a ready `/readyz` for this many requests.
fn mock_agent(status: Value, requests: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().take(requests) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (code, body) = match head[0].split(' ').nth(1) {
                Some("/readyz") => (200, json!({"schema": 1, "ok": true, "gates": []})),
                Some("/v1/status") => (200, status.clone()),
                _ => (404, json!({"error": "no such path"})),
            };
            write!(stream, "HTTP/1.1 {code} -\r\nConnection: close\r\n\r\n{body}")
                .expect("write the response");
        }
    });
    addr
}

#[test]
fn health_thresholds_add_up_missing_records_and_need_a_horizon() {
    let mut status = Agent::start(loopback_agent("a")).status().unwrap();
    let stream = |peer, missing| {
        json!({"peer": peer, "boot": 1, "applied": 0, "head": missing, "missing": missing,
               "floor": 0, "log_bytes": 0, "alive": true, "state": "open", "sealed": false})
    };
    status["streams"] = json!([stream("b", 3), stream("c", 4)]);
    status["horizon"]["age_ms"] = Value::Null;
    let cases = [
        ("--max-missing=7", 0, "max-missing ok"),
        ("--max-missing=6", 1, "7 records are missing, more than 6"),
        ("--max-staleness=1h", 1, "its staleness is unknown"),
    ];
    let addr = mock_agent(status, 2 * cases.len());
    for (threshold, expected, text) in cases {
        let (code, stdout, stderr) = weft_at(addr, &["check", threshold]);
        assert!(
            code == expected && [&stdout, &stderr].iter().any(|out| out.contains(text)),
            "{threshold}: {code} {stdout}{stderr}"
        );
    }
}

#[test]
fn health_is_unhealthy_while_operations_violate_the_configured_rules() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("weft.toml");
    std::fs::write(&file, "health-min-success-rate = 0\n").unwrap();
    let spec = loopback_agent("a").with("--region", "eu").with("--config", file.display());
    let agent = Agent::start(spec.env([("WEFT_SEPARATE_REGIONS".to_owned(), "1".to_owned())]));
    let operations = |query: &str| parse(&agent.get(&format!("/v1/operations{query}")).unwrap());
    let mut expected = json!({
        "schema": 1, "pending": 0, "met": 0, "timed_out": 0, "failed": 0, "abandoned": 0,
        "success_rate": 1.0, "mean_latency_ms": 0.0, "problems": [],
    });
    assert_eq!(operations(""), expected);

    let wait = json!({"wait": {"stage": "applied", "regions": ["mars"], "timeout_ms": 50}});
    let response = agent.request("POST", "/v1/operations", &wait.to_string()).unwrap();
    assert_eq!(parse(&response)["enough"], false);
    (expected["timed_out"], expected["success_rate"]) = (json!(1), json!(0.0));
    assert_eq!(operations(""), expected);
    assert_eq!(operations("?success_rate=0.5")["problems"], json!(["success rate is 0.0%"]));
    assert!(agent.get("/v1/operations?success_rate=2").unwrap_err().to_string().contains("400"));
    assert_eq!(agent.health()["status"], "healthy");

    std::fs::write(&file, "").unwrap();
    assert_eq!(weft_at(agent.http(), &["reload"]).1, "applied: health-min-success-rate\n");
    for _ in 0..12 {
        agent.request("POST", "/v1/operations", &wait.to_string()).unwrap();
    }
    assert_eq!(agent.health()["status"], "healthy", "short timeouts are no failure of the mesh");
    let wait = json!({"wait": {"stage": "applied", "regions": ["mars"], "timeout_ms": 1_000}});
    assert_eq!(operations("")["problems"], json!(["success rate is 0.0%"]));
    wait_until("repeated timeouts make the agent unhealthy", TIMEOUT, || {
        agent.request("POST", "/v1/operations", &wait.to_string()).unwrap();
        let (code, text, _) = weft_at(agent.http(), &["check", "--healthy"]);
        code == 1
            && text.contains("unhealthy: waits for other regions")
            && has_code(&agent.health(), "operations_failing")
    });
    agent.get("/readyz").expect("readiness ignores the health rules");
}

#[test]
fn wait_that_times_out_has_a_failing_status_on_request() {
    let spec =
        |name| loopback_agent(name).with("--replicated", "carts").with("--failure-detector", "wan");
    let first = Agent::start(spec("a"));
    let agents = [Agent::start(spec("b").with("--seed", first.mesh())), first];
    wait_for_agreement(&agents);
    let statuses = |header: &str, timeout_ms: u32| {
        [("invalidate", json!({"namespace": "n", "keys": ["k"]})), ("values/set", json!({"namespace": "carts", "key": "k", "value": "v"}))].map(|(route, mut body)| {
            (body["acked"], body["timeout_ms"]) = (json!(1), json!(timeout_ms));
            let mut stream = weft_test_support::admin_socket::connect(agents[0].http()).unwrap();
            let head = format!("POST /v1/{route} HTTP/1.0\r\nHost: localhost\r\n{header}Content-Type: application/json");
            write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.to_string().len()).unwrap();
            BufReader::new(stream).lines().next().unwrap().unwrap()[9..12].to_owned()
        })
    };
    let strict = "Prefer: handling=strict\r\n";
    wait_until("both writes are confirmed", TIMEOUT, || statuses(strict, 2_000) == ["200"; 2]);
    agents[1].pause();
    assert_eq!([statuses("", 10), statuses(strict, 10)], [["200"; 2], ["504"; 2]]);
}

#[tokio::test]
async fn health_of_an_embedded_peer_follows_its_pending_waits_and_its_departure() {
    let mut rules = HealthRules::default();
    rules.pending = 1;
    let mesh = start(peer("health", "a").region("eu").separate_regions().health_rules(rules)).await;
    let verdict = |code: &str| {
        let health = mesh.health();
        (health.status, health.findings.iter().any(|finding| finding.code == code))
    };
    let regions = mesh.regions().await.unwrap();
    let pending = || {
        let mut wait = regions.wait(Stage::Applied).in_regions(["mars"]).into_future();
        assert!(futures_util::FutureExt::now_or_never(&mut wait).is_none());
        wait
    };
    let first = pending();
    assert_eq!(verdict("operations_failing"), (Health::Healthy, false));
    let second = pending();
    assert_eq!(verdict("operations_failing"), (Health::Unhealthy, true));
    drop((first, second));

    let users = mesh.cache::<u8>("users").unwrap();
    users.report_violation();
    assert_eq!(verdict("violations"), (Health::Healthy, true));
    mesh.leave().await;
    assert_eq!(verdict("left"), (Health::Unhealthy, true));
}

#[tokio::test]
async fn health_and_detector_settings_out_of_range_are_rejected() {
    let mut rules = HealthRules::default();
    rules.success_rate = 95.0;
    let error = peer("health", "a").health_rules(rules).start().await.unwrap_err();
    assert!(error.to_string().contains("is 95, but must be between 0 and 1"), "{error}");
    let builder = peer("health", "a").failure_detector(FailureDetector::Local);
    let error = builder.probe_interval(Duration::from_millis(99)).start().await.unwrap_err();
    assert!(error.to_string().contains("is 99, but must be between 100 and 10000"), "{error}");

    for (flag, remedy) in [
        ("--failure-detector=fast", "use local, lan or wan"),
        ("--probe-interval=500", "use 100ms to 10s"),
        ("--send-interval=4", "use 0 to 100ms"),
        ("--health-min-success-rate=95", "such as 0.95, or 95%"),
        ("--health-min-success-rate=NaN", "such as 0.95, or 95%"),
        ("--health-max-pending=-1", "whole number"),
        ("--health-max-latency=0", "greater than zero"),
    ] {
        let output = weft(&["config", "print", flag]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(78) && error.contains(remedy), "{flag}: {error}");
    }
}
