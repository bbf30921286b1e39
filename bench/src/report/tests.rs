//! Pins the report's format and checks its arithmetic.

use super::*;
use serde_json::Value;

fn measurements(seconds: f64) -> Measurements {
    let mut measurements = Measurements {
        peers: 5,
        publishers: 1,
        records: 1_000,
        seconds,
        cpu_seconds: 0.5,
        publish_ns: Some(Quantiles { p50: 100.0, p99: 900.0 }),
        ..Measurements::default()
    };
    let wire = Traffic { bytes_in: 36_000, packets_in: 300, bytes_out: 4_000, packets_out: 100 };
    measurements.derive_rates(Some(wire), 4);
    measurements
}

fn report(weft: Option<Measurements>) -> Report {
    let skipped = Compared::Skipped { skipped: "redis-server is not installed".into() };
    Report {
        rate: 0,
        keys_per_call: None,
        send_interval_us: None,
        rounds: 3,
        weft,
        peers_compared: BTreeMap::from([
            ("nats", Compared::Measured(Box::new(measurements(2.0)))),
            ("redis", skipped),
        ]),
        runs: BTreeMap::new(),
        sealed_share: None,
        acked_share: None,
        floor: Baseline::default(),
        network: None,
        ratios: Vec::new(),
        machine: Machine { cpu: "cpu".into(), cores: 2, kernel: "6".into() },
        commit: None,
        command: "weft-bench cluster".into(),
    }
}

/// Collects the dotted path of every leaf in a JSON object.
fn paths(value: &Value, prefix: &str, into: &mut Vec<String>) {
    let Value::Object(fields) = value else {
        into.push(prefix.to_owned());
        return;
    };
    for (name, value) in fields {
        let dot = if prefix.is_empty() { "" } else { "." };
        paths(value, &format!("{prefix}{dot}{name}"), into);
    }
}

const MEASUREMENT_FIELDS: [&str; 22] = [
    "cpu_seconds",
    "cpu_us_per_record",
    "duplicates",
    "extra",
    "latency_us.max",
    "latency_us.p50",
    "latency_us.p99",
    "latency_us.p999",
    "left_in_caches",
    "lost",
    "packets_per_record",
    "peers",
    "publish_ns.p50",
    "publish_ns.p99",
    "publishers",
    "records",
    "records_per_second",
    "seconds",
    "unpublished",
    "untold",
    "wire_bytes_per_record",
    "wire_bytes_received_per_record",
];

#[test]
fn json_field_names_are_stable() {
    let value =
        serde_json::to_value(report(Some(measurements(1.0)))).expect("report should serialise");
    let mut found = Vec::new();
    paths(&value, "", &mut found);
    let fields = MEASUREMENT_FIELDS.iter();
    let mut expected: Vec<String> = fields
        .clone()
        .map(|name| (*name).to_owned())
        .chain(fields.map(|name| format!("peers_compared.nats.{name}")))
        .chain(
            [
                "command",
                "commit",
                "floor.fanout_us.p50",
                "floor.fanout_us.p99",
                "floor.gso_packets_per_second",
                "floor.max_payload",
                "floor.sendmmsg_packets_per_second",
                "machine.cores",
                "machine.cpu",
                "machine.kernel",
                "peers_compared.redis.skipped",
                "rate",
                "rounds",
            ]
            .map(str::to_owned),
        )
        .collect();
    expected.sort_unstable();
    found.sort_unstable();
    assert_eq!(found, expected);
}

#[test]
fn json_omits_weft_fields_when_weft_is_not_measured() {
    let value = serde_json::to_value(report(None)).expect("report should serialise");
    assert_eq!(value.get("latency_us"), None);
    assert!(value["peers_compared"]["nats"]["latency_us"].is_object());
}

#[test]
fn encryption_cost_is_compared_within_each_round() {
    let rounds = |seconds: &[f64]| seconds.iter().map(|&s| measurements(s)).collect::<Vec<_>>();
    // In the second round the machine runs at half speed, which affects both systems.
    let (plaintext, encrypted) = (rounds(&[1.0, 2.0, 1.0]), rounds(&[1.25, 2.5, 1.0]));
    assert_eq!(throughput_ratio(&encrypted, &plaintext), Some(0.8));
    assert_eq!(throughput_ratio(&encrypted, &[]), None);
    let report = Report { sealed_share: Some(0.8), ..report(Some(measurements(1.0))) };
    assert!(report.table().contains("80.0 % of weft's records/s"), "{}", report.table());
}

#[test]
fn targets_compare_encrypted_weft_with_the_brokers() {
    let measured = |seconds, p50, lost| {
        let latency_us = Latency { p50, ..Latency::default() };
        Compared::Measured(Box::new(Measurements { latency_us, lost, ..measurements(seconds) }))
    };
    let verdicts = |rate, delay, lost| -> Vec<(f64, f64, bool)> {
        let peers_compared = BTreeMap::from([
            ("weft-sealed", measured(1.0, 400.0, lost)),
            ("nats", measured(2.0, 1_000.0, 0)),
            ("redis", measured(1.0, 800.0, 0)),
        ]);
        let targets =
            Report { rate, peers_compared, ..report(Some(measurements(0.1))) }.targets(delay);
        let verdict = |it: &Target| Some((it.needed?, it.measured, it.holds?));
        targets.iter().filter_map(verdict).collect()
    };
    let delay = Some(Duration::from_micros(250));
    let bytes = measurements(1.0).wire_bytes_per_record.expect("traffic was measured");
    assert_eq!(verdicts(0, None, 0), [(2.2, 2.0, false), (10.0, bytes, bytes <= 10.0)]);
    assert_eq!(verdicts(1_000, delay, 0), [(0.6, 0.5, true)]);
    assert_eq!(verdicts(1_000, delay, 1), [], "a run that lost records meets no target");
    assert_eq!(verdicts(1_000, None, 0), []);
    assert_eq!(verdicts(0, delay, 0), []);

    let peers_compared =
        [("weft-sealed", measured(1.0, 120.0, 0)), ("redis", measured(1.0, 100.0, 0))].into();
    let table = Report { rate: 1_000, peers_compared, ..report(None) }.table();
    assert!(table.contains("on loopback is 1.20 times redis's (no target)"), "{table}");
}

#[test]
fn rates_are_derived_from_counts() {
    let measurements = measurements(2.0);
    assert!((measurements.records_per_second - 500.0).abs() < f64::EPSILON);
    assert!((measurements.cpu_us_per_record - 500.0).abs() < f64::EPSILON);
    assert_eq!(measurements.wire_bytes_per_record, Some(10.0));
    assert_eq!(measurements.wire_bytes_received_per_record, Some(9.0));
    assert_eq!(measurements.packets_per_record, Some(0.1));
}

#[test]
fn median_combines_measurements_and_sums_errors() {
    let mut rounds = [measurements(1.0), measurements(4.0), measurements(2.0)];
    rounds[1].lost = 3;
    rounds[2].duplicates = 2;
    let median = Measurements::median(&rounds).expect("rounds should not be empty");
    assert!((median.seconds - 2.0).abs() < f64::EPSILON);
    assert_eq!((median.lost, median.duplicates), (3, 2));
    assert!(!median.is_complete());
    assert_eq!(Measurements::median(&[]), None);
    assert_eq!(super::median([1.0, 9.0, 3.0, 4.0]), Some(3.5));
}

#[test]
fn table_lists_every_system_and_the_baseline() {
    let table = report(Some(measurements(1.0))).table();
    let first_words: Vec<&str> =
        table.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(first_words, ["full", "system", "weft", "nats", "redis", "floor"]);
    assert_eq!(thousands(1_234_567.8), "1,234,568");
}
