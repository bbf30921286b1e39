//! `weft trace` and its routes, on a mesh of agents and embedded caches.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use weft::cache::Written;
use weft::{EntryOptions, Mesh, Raw, Versioned};
use weft_test_support::wait_until;

use super::{peer, start};
use crate::agents::Agent;
use crate::support::{NAMESPACE, TIMEOUT, WEFT, loopback_agent, loopback_mesh, weft, weft_at};

fn post(agent: &Agent, body: &Value) -> Value {
    let response = agent.request("POST", "/v1/trace", &body.to_string()).expect("a trace");
    serde_json::from_str(&response).expect("valid JSON")
}

/// Waits until `peers` peers have a filter for `key`.
pub(crate) fn install(agent: &Agent, key: &[u8], peers: usize) {
    let key_hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    wait_until("the filters are installed", TIMEOUT, || {
        let document = post(agent, &json!({"namespace": NAMESPACE, "key_hex": key_hex}));
        let lanes = document["lanes"].as_array().expect("lanes").iter();
        lanes.filter(|lane| lane["report"] == "ok" && lane["searching"] == false).count() == peers
    });
}

/// Returns the peer, event and description in a line of `weft trace`.
pub(crate) fn columns(line: &str) -> (&str, &str, &str) {
    let is_word = |text: &str| !text.contains(' ');
    let is_age = |cell: &str| cell == "earlier" || cell.strip_suffix(" ago").is_some_and(is_word);
    let is_time = |cell: &str| cell == "-" || cell.starts_with('+') || is_age(cell);
    let mut cells =
        line.split("  ").map(str::trim).filter(|cell| !cell.is_empty() && !is_time(cell));
    let mut next = || cells.next().unwrap_or_default();
    (next(), next(), next())
}

/// Runs `weft trace` until its output is complete. Every run starts at a filter's oldest event.
pub(super) fn trace_until(
    agent: &Agent,
    args: &[&[u8]],
    is_complete: impl Fn(&str) -> bool,
) -> String {
    let mut text = String::new();
    wait_until("the trace is complete", TIMEOUT, || {
        let mut command = Command::new(WEFT);
        command.env_clear().args(["trace", "-n", NAMESPACE, "--for", "0s", "--agent"]);
        command.arg(agent.http().to_string()).args(args.iter().map(|arg| OsStr::from_bytes(arg)));
        let output = command.output().expect("run the binary");
        text = String::from_utf8(output.stdout).expect("valid UTF-8");
        eprintln!("{}{text}", String::from_utf8_lossy(&output.stderr));
        output.status.success() && is_complete(&text)
    });
    text
}

/// Starts the agent `a` with a debug log, and the embedded peer `web`.
async fn agent_and_service() -> (Agent, Mesh) {
    let agent = Agent::start(loopback_agent("a").with("--log", "debug"));
    let mesh = start(peer("weft", "web").seed(agent.mesh().to_string())).await;
    wait_until("membership converges", TIMEOUT, || {
        agent.alive() == 2 && mesh.status().members_alive == 2 && mesh.status().joined
    });
    (agent, mesh)
}

fn invalidate(agent: &Agent, mut body: Value) {
    body["namespace"] = NAMESPACE.into();
    agent.request("POST", "/v1/invalidate", &body.to_string()).expect("publish the record");
}

#[tokio::test(flavor = "multi_thread")]
async fn reason_appears_in_the_debug_log_and_the_trace() {
    let (agent, mesh) = agent_and_service().await;
    mesh.invalidate(NAMESPACE, "ann").reason("before").acked(1).await.unwrap();
    install(&agent, b"ann", 2);
    invalidate(&agent, json!({"keys": ["ann"], "reason": "renamed"}));
    let text =
        trace_until(&agent, &[b"ann"], |text| text.contains("apply") && text.contains("a, web"));
    assert!(text.contains("s ago, logged on a, web: web/1 key: before\n"), "{text}");
    let lines: Vec<_> = text.lines().map(columns).collect();
    assert!(lines.contains(&("a", "publish", "a/1 key: renamed")), "{text}");
    assert!(lines.contains(&("a", "send", "a/1 key, direct to web: renamed")), "{text}");
    assert!(lines.contains(&("web", "apply", "a/1 key, direct from a: renamed")), "{text}");
    for (message, reason) in [("invalidated", "\"before\""), ("publishing", "\"renamed\"")] {
        wait_until("the reason is logged", TIMEOUT, || {
            let is_logged =
                |line: &str| ["DEBUG", message, reason].iter().all(|part| line.contains(part));
            agent.log().lines().any(is_logged)
        });
    }
}

/// Returns the lines of a trace, with single spaces and with `#` for each duration.
fn without_times(text: &str) -> Vec<String> {
    let word = |word: &str| match word.trim_start_matches(|c| "0123456789.hms".contains(c)) {
        rest if word.starts_with(|c: char| c.is_ascii_digit()) => format!("#{rest}"),
        _ => word.to_owned(),
    };
    text.lines().map(|line| Vec::from_iter(line.split_whitespace().map(word)).join(" ")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_begins_with_the_copy_on_each_peer() {
    let (agent, web) = agent_and_service().await;
    let job = start(peer("weft", "job").seed(agent.mesh().to_string())).await;
    wait_until("membership converges", TIMEOUT, || {
        [&web, &job].iter().all(|mesh| mesh.status().members_alive == 3 && mesh.status().joined)
    });
    let users = web.cache_builder::<&str>(NAMESPACE).time_to_live(Duration::from_secs(3_000));
    let (users, _unused) = (users.build().unwrap(), job.cache::<&str>(NAMESPACE).unwrap());
    users.invalidate("ann").reason("signed up").acked(2).await.unwrap();
    assert!(users.reserve("ann").fill("s3cret") && users.reserve("bob").fill("s3cret"));

    let text = trace_until(&agent, &[b"ann"], |text| !text.contains("silent"));
    let last = "last invalidated # ago by web/1 key: signed up";
    let expected = [
        format!("a no_cache {last}"),
        format!("job absent {last}"),
        format!("web cached for #, expires in #; {last}"),
        "# ago, logged on a, job, web: web/1 key: signed up".to_owned(),
    ];
    assert_eq!(without_times(&text), expected);
    assert!(!text.contains("s3cret"));

    let text = trace_until(&agent, &[b"bob"], |text| !text.contains("silent"));
    assert_eq!(without_times(&text)[2], "web cached for #, expires in #; no known invalidation");
    let lane = post(&agent, &json!({"namespace": NAMESPACE, "key": "bob"}))["lanes"][2].take();
    let [age, left] = ["age_ms", "expires_in_ms"].map(|it| lane["copy"][it].as_u64().unwrap());
    assert!((age + left).abs_diff(3_000_000) < 1_000, "{lane}");
    assert_eq!((users.stats().hits, users.stats().misses), (0, 0));
}

#[test]
fn trace_shows_a_replicated_value_that_was_never_read() {
    let agent = Agent::start(loopback_agent("a").with("--replicated", NAMESPACE));
    wait_until("the value is written", TIMEOUT, || {
        weft_at(agent.http(), &["set", "-n", NAMESPACE, "ann", "s3cret", "--ttl", "1h"]).0 == 0
    });
    let text = trace_until(&agent, &[b"ann"], |text| text.contains("a/"));
    let copy = &without_times(&text)[0];
    assert!(copy.starts_with("a replicated for #, expires in #; last invalidated"), "{text}");
    let text = trace_until(&agent, &[b"bob"], |_| true);
    assert_eq!(without_times(&text), ["a absent no known invalidation"]);
}

#[test]
fn trace_gives_no_age_for_a_redis_key_whose_write_has_no_time() {
    let address = weft_test_support::ports::reserve();
    let agent = Agent::start(loopback_agent("a").with("--resp", address.to_string()));
    let mut client = redis::Client::open(format!("redis://{address}")).unwrap();
    wait_until("the key is written", TIMEOUT, || {
        redis::cmd("SETEX").arg(("ann", 3_600, 1)).exec(&mut client).is_ok()
    });
    let (_, text, _) = weft_at(agent.http(), &["trace", "-n", "redis0", "--for", "0s", "ann"]);
    let expected = "a replicated expires in #; last invalidated # ago by a/1 value";
    assert_eq!(without_times(&text)[0], expected);
}

#[test]
fn trace_warns_if_no_peer_has_the_cache() {
    let agent = Agent::start(loopback_agent("a"));
    let (code, _, warning) = weft_at(agent.http(), &["trace", "-n", "typo", "--for", "0s", "ann"]);
    assert!(code == 0 && warning.contains("`weft caches` lists the names"), "{code}: {warning}");
}

#[test]
fn second_trace_dates_the_events_of_the_first() {
    let agent = Agent::start(loopback_agent("a"));
    install(&agent, b"ann", 1);
    invalidate(&agent, json!({"keys": ["ann"]}));
    let text = trace_until(&agent, &[b"ann"], |text| text.contains("publish"));
    let expected = ["a no_cache last invalidated # ago by a/1 key", "a # ago publish a/1 key"];
    assert_eq!(without_times(&text)[..2], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_escapes_hostile_text_and_shows_no_values() {
    const KEY: &[u8] = b"\x1b[2J<b>\xff";
    const REASON: &str = "<i>\u{1b}[31m\nweb  -  apply\u{9b}\u{202e}\u{200b}";
    let (agent, mesh) = agent_and_service().await;
    let users = mesh.cache_builder::<Versioned<String>>(NAMESPACE).push(Raw).build().unwrap();
    let value = || Versioned::new(1, "s3cret".to_owned());
    assert!(users.reserve(KEY).fill_with_options(value(), &EntryOptions::new().tag("\u{7}t")));
    install(&agent, KEY, 2);
    let write = users.begin_write(KEY).await.unwrap();
    invalidate(&agent, json!({"tags": ["other", "\u{7}t"]}));
    invalidate(&agent, json!({"prefixes": ["\u{1b}["], "reason": REASON}));
    wait_until("the write is overtaken", TIMEOUT, || write.is_overtaken());
    assert_eq!(write.insert(value()), Written::Overtaken);
    assert_eq!(users.begin_write(KEY).await.unwrap().insert(value()), Written::Stored);

    let is_complete =
        |text: &str| text.contains("push, direct from web") && text.contains("overtaken");
    let text = trace_until(&agent, &[KEY], is_complete);
    assert!(text.chars().all(|c| c == '\n' || matches!(c, ' '..='~')), "{text:?}");
    let escaped =
        r#"prefix "\u{1b}[", direct from a: <i>\u{1b}[31m\nweb  -  apply\u{9b}\u{202e}\u{200b}"#;
    assert!(text.contains(escaped), "{text}");
    let is_applied_tag =
        |line: &(_, _, &str)| (line.0, line.1) == ("web", "apply") && line.2.contains("tag");
    let tags: Vec<_> = text.lines().map(columns).filter(is_applied_tag).collect();
    assert_eq!(tags, [("web", "apply", r#"a/2 tag "\u{7}t", direct from a"#)]);

    let args: [&[u8]; 3] = [b"--hex", b"1b5b324a3c623eff", b"--output=json"];
    let json = trace_until(&agent, &args, is_complete);
    let documents = json.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut events =
        documents.flat_map(|document| document["lanes"][1]["events"].as_array().unwrap().clone());
    assert!(events.any(|event| event["record"]["reason"] == REASON), "{json}");
    assert!(!text.contains("s3cret") && !json.contains("s3cret") && !json.contains("733363726574"));
}

#[test]
fn trace_lists_a_silent_peer_and_reports_an_expired_filter() {
    let agents = loopback_mesh(&["a", "b"]);
    let mut request = json!({"namespace": NAMESPACE, "key": "bob", "ttl_ms": 1});
    wait_until("a filter expires between two requests", TIMEOUT, || {
        let mut document = post(&agents[0], &request);
        request["after"] = document["cursor"].take();
        document["lanes"][1]["interrupted"] == true
    });

    install(&agents[0], b"ann", 2);
    agents[1].pause();
    invalidate(&agents[0], json!({"keys": ["ann"]}));
    let text = trace_until(&agents[0], &[b"ann"], |text| text.contains("publish"));
    assert!(text.lines().map(columns).any(|line| (line.0, line.1) == ("b", "silent")), "{text}");
    agents[1].resume();
}

#[test]
fn trace_rejects_bad_requests() {
    let agent = Agent::start(loopback_agent("a"));
    for (body, message) in [
        (json!({"namespace": "a b", "key": "k"}), "namespace"),
        (json!({"namespace": "users"}), "exactly one of key and key_hex"),
        (json!({"namespace": "users", "key_hex": "f"}), "hexadecimal"),
        (json!({"namespace": "users", "key": "k".repeat(32_001)}), "too long"),
        (json!({"namespace": "users", "key": "k", "ttl_ms": 0}), "at least 1"),
    ] {
        let error = agent.request("POST", "/v1/trace", &body.to_string()).unwrap_err().to_string();
        assert!(error.contains(": 400: ") && error.contains(message), "{error}");
    }
    let error = agent.get_unauthenticated("/v1/fleet/invalidated").unwrap_err().to_string();
    assert!(error.contains(": 401: ") || error.contains(": 403: "), "{error}");
    let output = weft(&["trace", "--hex", "0g", "--agent", &agent.http().to_string()]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("hexadecimal digits"));
}

#[tokio::test(flavor = "multi_thread")]
async fn most_invalidated_keys_are_sampled_without_values() {
    let (agent, mesh) = agent_and_service().await;
    let users = mesh.cache_builder::<Versioned<String>>(NAMESPACE).push(Raw).build().unwrap();
    let load = tokio::spawn(async move {
        loop {
            users.begin_write("hot").await.unwrap().insert(Versioned::new(1, "s3cret".to_owned()));
            users.invalidate("hot").await.unwrap();
            users.invalidate("hot").await.unwrap();
            mesh.invalidate("orders", "hotter").await.unwrap();
            let _ = users.invalidate("warm").acked(1).await;
        }
    });
    let mut sample = Value::Null;
    wait_until("a sample covers several rounds", TIMEOUT, || {
        let response = agent.get("/v1/fleet/invalidated?namespace=users").unwrap();
        sample = serde_json::from_str(&response).unwrap();
        sample["records"].as_u64().unwrap() > 20
    });
    load.abort();
    let [hot, warm] = sample["keys"].as_array().unwrap().as_slice() else { panic!("{sample}") };
    assert_eq!((&hot["key"], &warm["key"]), (&json!("hot"), &Value::Null), "{sample}");
    assert_eq!(warm["hash"].as_str().map(str::len), Some(16));
    let counted = hot["count"].as_u64().unwrap() + warm["count"].as_u64().unwrap();
    assert_eq!((&sample["records"], &sample["error"]), (&json!(counted), &json!(0)));
}

#[test]
fn trace_fails_if_no_peer_has_a_free_filter() {
    let agent = Agent::start(loopback_agent("a"));
    for key in 0..16 {
        agent
            .request("POST", "/v1/trace", &format!(r#"{{"namespace":"n","key":"{key}"}}"#))
            .unwrap();
    }
    let (code, text, error) = weft_at(agent.http(), &["trace", "-n", "n", "other", "--for", "1s"]);
    assert_eq!(text.lines().map(|line| columns(line).1).collect::<Vec<_>>(), ["no_cache", "full"]);
    assert!(code == 4 && error.contains("stop other traces"), "{code}: {error}");
}
