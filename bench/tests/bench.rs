//! End-to-end tests of `weft-bench`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Runs `weft-bench` with the space-separated `flags` and returns its standard output.
fn run(flags: &str, plot: Option<&Path>) -> String {
    let mut bench = Command::new(env!("CARGO_BIN_EXE_weft-bench"));
    bench.args(flags.split(' '));
    if let Some(plot) = plot {
        bench.arg("--plot").arg(plot);
    }
    let output = bench.output().expect("run weft-bench");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", output.status);
    String::from_utf8(output.stdout).expect("stdout should be UTF-8")
}

/// Runs `weft-bench` and returns its JSON report, after checking that its plot shows `labels`.
fn report(flags: &str, labels: &[&str]) -> Value {
    let plot = tempfile::NamedTempFile::new().expect("create a file for the plot");
    let stdout = run(&format!("{flags} --output json"), Some(plot.path()));
    let svg = fs::read_to_string(plot.path()).expect("read the plot");
    weft_plot::assert_well_formed(&svg);
    for label in labels {
        assert!(svg.contains(&format!(">{label}<")), "{label} in {svg}");
    }
    serde_json::from_str(&stdout).expect("stdout should be one JSON report")
}

fn number(report: &Value, path: &str) -> f64 {
    let number = report.pointer(path).and_then(Value::as_f64);
    number.unwrap_or_else(|| panic!("{path} should be a number in {report}"))
}

/// Asserts that target `index` has the threshold `needed` and is the ratio of two reported values.
fn assert_ratio(report: &Value, index: usize, needed: Option<f64>, [weft, peer]: [&str; 2]) {
    let ratio = number(report, weft) / number(report, peer);
    let measured = number(report, &format!("/ratios/{index}/measured"));
    assert!((measured / ratio - 1.0).abs() < 1e-9, "{measured} should be {ratio}");
    assert_eq!(report["ratios"][index]["needed"].as_f64(), needed);
    let [min, max] =
        ["min", "max"].map(|end| number(report, &format!("/ratios/{index}/range/{end}")));
    assert!((min..=max).contains(&measured), "{measured} should be between {min} and {max}");
}

#[test]
fn replicated_reports_every_field_and_compares_writes_with_redis() {
    // The last batch of 2,500 writes is a partial one.
    let flags = "replicated --entries 1000 --writes 2500 --rounds 1 --seconds 1";
    let report = report(flags, &["weft, batched", "weft, single", "redis, pipelined"]);
    assert_eq!((&report["entries"], &report["value_bytes"]), (&1000.into(), &100.into()));
    for path in ["/invalidations_per_second", "/copied_per_second", "/read_ns", "/cache_read_ns"] {
        assert!(number(&report, path) > 0.0, "{path} in {report}");
    }
    for field in ["write_p99_us", "copying_write_p99_us", "entry_bytes"] {
        assert!(report[field].is_number(), "{field} in {report}");
    }
    assert_ratio(&report, 0, None, ["/batched_writes_per_second", "/redis_writes_per_second"]);
    assert_ratio(&report, 1, None, ["/writes_per_second", "/redis_writes_per_second"]);
    assert_ratio(&report, 2, Some(0.5), ["/causal_writes_per_second", "/writes_per_second"]);
}

#[test]
fn replicated_writes_only_splits_large_values_into_smaller_batches() {
    let table = run("replicated --writes-only --writes 300 --bytes 4000 --rounds 1", None);
    assert!(table.contains("writes in batches: weft / redis"), "{table}");
    assert!(!table.contains("per entry"), "{table}");
}

#[test]
fn reads_reports_throughput_and_p99_of_weft_and_redis() {
    let flags = "reads --keys 1000 --rounds 2 --slice-ms 10";
    let report = report(flags, &["weft", "redis", "redis, pipelined"]);
    for system in ["weft", "redis", "redis_pipelined"] {
        for field in ["ops_per_second", "p99_ns"] {
            assert!(number(&report, &format!("/{system}/{field}")) > 0.0, "{system}: {report}");
        }
    }
}

#[test]
fn cache_reports_resident_memory_at_the_default_capacity() {
    let stdout = run("cache --only default_memory --rounds 1 --output json", None);
    let report: Value = serde_json::from_str(&stdout).expect("stdout should be one JSON report");
    for cache in ["weft", "moka", "quick_cache"] {
        let bytes = |field: &str| number(&report, &format!("/default_memory/{cache}/{field}"));
        // Both cases have 10,000 entries, whose keys and values take 32 bytes.
        assert!(bytes("bytes_per_entry") > 32.0, "{cache} in {report}");
        assert!(bytes("small_caches_bytes") > 320_000.0, "{cache} in {report}");
        assert!(bytes("empty_bytes") < bytes("bytes_per_entry") * 10_000.0, "{cache} in {report}");
    }
    assert_eq!(
        report["ratios"][0]["measured"],
        report["default_memory"]["weft"]["bytes_per_entry"]
    );
}

#[test]
fn cluster_measures_encrypted_weft_by_default() {
    let report = report("cluster --rate 0 --records 1000 --rounds 1", &["weft", "weft-sealed"]);
    assert_eq!((&report["records"], &report["lost"]), (&1000.into(), &0.into()));
    assert!(number(&report, "/peers_compared/weft-sealed/records_per_second") > 0.0, "{report}");
}

#[test]
fn cluster_gives_every_system_the_same_keys_per_call() {
    // The last call has only 50 keys.
    let flags = "cluster --rate 0 --records 1050 --rounds 1 --keys-per-call 100";
    let report = report(&format!("{flags} --systems weft-sealed,nats,redis"), &["nats"]);
    assert_eq!(report["keys_per_call"], 100);
    let path = |system: &str, field: &str| format!("/peers_compared/{system}/{field}");
    for (index, broker) in ["nats", "redis"].into_iter().enumerate() {
        assert_eq!(number(&report, &path(broker, "records")), 1050.0);
        // A key has 15 bytes, and a message of its own would take more than 30.
        assert!(number(&report, &path(broker, "wire_bytes_per_record")) < 20.0, "{report}");
        let [weft, broker] = ["weft-sealed", broker].map(|it| path(it, "records_per_second"));
        assert_ratio(&report, index, None, [&weft, &broker]);
    }
}

#[test]
fn cluster_with_a_send_interval_compares_cpu_time_with_redis() {
    let flags = "cluster --rate 1000 --records 500 --rounds 1 --send-interval 20ms";
    let report = report(&format!("{flags} --systems weft-sealed,redis"), &["redis"]);
    assert_eq!(report["send_interval_us"], 20_000);
    assert!(number(&report, "/peers_compared/weft-sealed/packets_per_record") < 0.5, "{report}");
    let [weft, redis] = ["weft-sealed", "redis"]
        .map(|system| format!("/peers_compared/{system}/cpu_us_per_record"));
    assert_ratio(&report, 0, Some(1.0), [&weft, &redis]);
}

/// Runs one broker benchmark with a light load and returns its report for each broker.
fn broker_reports(flags: &str) -> Vec<Value> {
    let load = "--rate 100 --region-rate 100 --records 5000 --rounds 1";
    let times = "--outage 1 --region-outage 1 --tail 1";
    let stdout = run(&format!("brokers {flags} {load} {times} --output json"), None);
    stdout.lines().map(|line| serde_json::from_str(line).expect("line should be JSON")).collect()
}

#[test]
fn brokers_outage_loses_no_record() {
    let report = &broker_reports("--only outage --brokers redis")[0];
    assert_eq!(report["benchmark"], "outage");
    assert!(number(report, "/repair/reconnects") > 0.0, "{report}");
    assert!(number(report, "/records") >= 300.0, "{report}");
    for path in ["/lost", "/stale_entries", "/extra"] {
        assert_eq!(number(report, path), 0.0, "{path} in {report}");
    }
    assert_eq!(report["ratios"][2]["measured"], number(report, "/catch_up_seconds"));
}

#[test]
fn brokers_throughput_compares_weft_with_plain_pub_sub() {
    let reports = broker_reports("--only throughput");
    assert_eq!(
        reports.iter().map(|report| &report["broker"]).collect::<Vec<_>>(),
        ["redis", "nats"]
    );
    for report in &reports {
        let ratio = number(report, "/weft/records_per_second")
            / number(report, "/plain/records_per_second");
        assert!((number(report, "/ratios/0/measured") - ratio).abs() < 1e-3, "{report}");
        // Each record carries a hash of eight bytes. A reconnection leaves the traffic unknown.
        let bytes = report["weft"]["wire_bytes_per_record"].as_f64();
        assert!(bytes.is_none_or(|bytes| bytes > 8.0), "{report}");
    }
}

#[test]
fn brokers_regions_lose_no_record_silently() {
    let report = &broker_reports("--only regions --brokers nats")[0];
    assert!(number(report, "/records") >= 500.0, "{report}");
    for path in ["/lost_silently", "/stale_entries", "/extra"] {
        assert_eq!(number(report, path), 0.0, "{path} in {report}");
    }
}

#[test]
fn scaling_reports_positive_costs_for_every_case() {
    let flags = ["scaling", "--scale-down", "100", "--output", "json"];
    let mut bench = Command::new(env!("CARGO_BIN_EXE_weft-bench"));
    let output = bench.args(flags).output().expect("run weft-bench");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", output.status);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let rows: Vec<Value> = stdout
        .lines()
        .map(|line| serde_json::from_str(line).expect("line should be valid JSON"))
        .collect();
    let cases: Vec<&str> =
        rows.iter().map(|row| row["case"].as_str().expect("case should be a string")).collect();
    let expected = [
        "standalone_write",
        "replicated_write",
        "field_update",
        "expiry",
        "expiry_traffic",
        "unrelated_invalidation",
    ];
    assert_eq!(cases, expected);
    for row in &rows {
        for field in ["size", "cost_at_n", "cost_at_10n", "ratio"] {
            assert!(row[field].as_f64().is_some_and(|number| number > 0.0), "{field} in {row}");
        }
    }
}

/// Tests that require root.
mod netns {
    use super::*;

    #[test]
    fn simulated_network_compares_encrypted_latency_with_the_best_broker() {
        let flags = "cluster --network 1ms --peers 2 --systems weft-sealed,redis --records 50";
        let report = report(&format!("{flags} --rounds 1"), &["weft-sealed", "redis"]);
        let p50 =
            ["/peers_compared/weft-sealed/latency_us/p50", "/peers_compared/redis/latency_us/p50"];
        assert_ratio(&report, 0, Some(0.6), p50);
    }

    #[test]
    fn latency_is_at_least_the_simulated_network_delay() {
        let flags = ["cluster", "--network", "5ms", "--peers", "3", "--systems", "weft"];
        let run = ["--rate", "100", "--seconds", "1", "--rounds", "1", "--output", "json"];
        let mut bench = Command::new(env!("CARGO_BIN_EXE_weft-bench"));
        let output = bench.args(flags).args(run).output().expect("run weft-bench");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {stderr}", output.status);
        let report: Value =
            serde_json::from_slice(&output.stdout).expect("stdout should be one JSON report");
        assert_eq!((&report["records"], &report["lost"]), (&100.into(), &0.into()));
        for path in ["/latency_us/p50", "/floor/fanout_us/p50"] {
            let micros =
                report.pointer(path).and_then(Value::as_f64).expect("latency should be a number");
            assert!(micros >= 5_000.0, "{path}: {micros} us");
        }
    }
}

#[test]
fn dashboard_is_polled_only_while_it_is_open() {
    let stdout = run("dashboard --rate 1000 --rounds 1 --seconds 2 --output json", None);
    let report: Value = serde_json::from_str(&stdout).expect("stdout should be one JSON report");
    assert_eq!(number(&report, "/idle/closed/requests_per_second"), 0.0);
    for field in ["requests_per_second", "records_per_second", "diagnostics_percent", "hit_ns"] {
        assert!(number(&report, &format!("/loaded/open/{field}")) > 0.0, "{field} in {report}");
    }
    assert_eq!(report["ratios"][0]["needed"], 1.0);
}
