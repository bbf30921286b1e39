//! The fleet views describe the databases as `INFO` does.

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::{cli, connect, resp_agent, run, start_all, start_one};
use crate::agents::Agent;
use crate::support::TIMEOUT;

fn fleet(agent: &Agent) -> Value {
    serde_json::from_slice(&cli(agent, &["top", "--output", "json"]).stdout).unwrap_or_default()
}

#[test]
fn views_show_used_databases_with_their_hits_and_the_shared_limit() {
    let dir = tempfile::tempdir().unwrap();
    let agent = start_one(
        resp_agent("a")
            .with("--resp-maxmemory", "1MB")
            .with("--replicated-dir", dir.path().display()),
    );
    let mut client = connect(&agent);
    let script =
        "SELECT 10;HSET h a 1 b 2;SELECT 2;SETRANGE k 500000 x;EXISTS k;TTL k;TYPE k;GET x";
    script.split(';').for_each(|command| run(&mut client, command));
    let used: u64 = run::<redis::InfoDict>(&mut client, "INFO").get("used_memory").unwrap();
    let document = fleet(&agent);
    let rows = document["caches"].as_array().unwrap();
    let shown = rows.iter().map(|row| json!([row["namespace"], row["entries"], row["hit_ratio"]]));
    assert_eq!(Value::from_iter(shown), json!([["redis2", 1, 0.75], ["redis10", 1, null]]));
    let number = |row: usize, field| rows[row][field].as_u64().unwrap();
    assert_eq!(number(0, "bytes") + number(1, "bytes"), used);
    assert_eq!(number(0, "bytes_limit") + number(1, "bytes"), 1_000_000);
    let role = &document["peers"][0]["figures"]["roles"][0]["figures"];
    let figures = ["hits", "misses", "used_bytes", "max_bytes"].map(|name| role[name].clone());
    assert_eq!(figures, [3, 1, used, 1_000_000]);
    let status = String::from_utf8(cli(&agent, &["status"]).stdout).unwrap();
    assert!(status.contains("redis10") && !status.contains("redis11"), "{status}");
    wait_until("the rates include Redis' lookups", TIMEOUT, || {
        run::<()>(&mut client, "STRLEN k");
        let document = fleet(&agent);
        document["now"]["hit_ratio"] == 1.0
            && document["caches"][0]["lookups_per_s"].as_f64() > Some(0.0)
    });
}

#[test]
fn limits_and_failure_detectors_are_compared() {
    let settings = [
        ("resp-max-request", "1MB"),
        ("resp-max-output", "2MB"),
        ("resp-script-timeout", "2s"),
        ("resp-script-memory", "3MB"),
        ("failure-detector", "wan"),
    ];
    let other = settings
        .iter()
        .fold(resp_agent("b"), |it, (name, value)| it.with(&format!("--{name}"), value));
    let agents = start_all([resp_agent("a"), other]);
    wait_until("every difference is named", 2 * TIMEOUT, || {
        let findings = agents[0].health()["findings"].to_string();
        settings.iter().all(|(name, _)| findings.contains(&format!("the same --{name}")))
    });
}
