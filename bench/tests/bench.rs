//! End-to-end tests of `weft-bench`.

use std::process::Command;

use serde_json::Value;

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
