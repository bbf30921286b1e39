//! Pins the output format, which scripts depend on.

use super::*;
use crate::cache::contender::{PLAIN, WEFT};
use crate::cache::targets;
use serde_json::{Value, json};

fn row(kind: RowKind, one: f64, two: f64) -> Row {
    Row {
        kind,
        mops: BTreeMap::from([("1".to_owned(), one), ("2".to_owned(), two)]),
        round_mops: BTreeMap::from([(1, vec![one]), (2, vec![two])]),
        cpu_ns: BTreeMap::from([("1".to_owned(), 14.0)]),
        p50_ns: Some(40),
        p99_ns: Some(60),
        p999_ns: Some(900),
        hit_ratio: Some(0.8),
        resident: Some(100),
        capacity: 100,
        removes_mops: None,
        calm_mops: None,
    }
}

fn results(weft: Row) -> Results {
    let bound = row(RowKind::Bound, 80.0, 160.0);
    let competitors = || {
        let oversized = Row { resident: Some(200), ..row(RowKind::Peer, 30.0, 50.0) };
        vec![
            ("moka", row(RowKind::Peer, 10.0, 6.0)),
            ("quick_cache", row(RowKind::Peer, 20.0, 18.0)),
            ("scc::HashCache", oversized),
        ]
    };
    let all = |weft: &Row| {
        let mut rows = vec![(WEFT, weft.clone())];
        rows.extend(competitors());
        rows.push((PLAIN, bound.clone()));
        rows
    };
    let replay = |ratio: f64| ReplayResult {
        trace: "OLTP".into(),
        percent: 1.0,
        capacity: 10,
        accesses: 100,
        ratios: [(WEFT, ratio), ("moka", 0.4), (hit_ratio::OPTIMUM, 0.6)]
            .map(|(name, ratio)| (name.to_owned(), ratio))
            .into(),
        resident: BTreeMap::from([("moka".to_owned(), 11)]),
    };
    let machine = Machine { cpu: "cpu".into(), cores: 2, kernel: "6".into() };
    let mut results = Results {
        setting: RunSettings {
            command: "weft-bench cache".into(),
            commit: None,
            machine,
            rounds: 5,
            slice_ms: 400,
            keys: 1_000,
            value_bytes: 256,
            key_bytes: 24,
            timer_ns: 30,
            others_cpu_share: Some(0.1),
            contenders: BTreeMap::new(),
        },
        speed: vec![(Scenario::HotBorrow, all(&weft)), (Scenario::Mixed95, all(&weft))],
        memory: vec![MemoryUsage { name: WEFT, bytes: 97.0, resident: 10 }],
        costs: Some(WeftOpCosts {
            cache_us: 50.0,
            tag_us: 3.0,
            prefix_us: 4.0,
            million_us: [5.0; 3],
            write_p99_us: 1_200.0,
        }),
        hits: vec![replay(0.38)],
        targets: Vec::new(),
    };
    results.targets = targets::check(&results);
    results
}

#[test]
fn json_field_names_are_stable() {
    let text = results(row(RowKind::Weft, 70.0, 130.0)).json().expect("results should serialise");
    assert!(!text.contains('\n'), "JSON should be a single line");
    let object: Value = serde_json::from_str(&text).expect("output should be valid JSON");
    assert_eq!(object["hot_borrow"]["weft"]["mops"], json!({"1": 70.0, "2": 130.0}));
    assert_eq!(object["hot_borrow"]["weft"]["cpu_ns"]["1"], 14.0);
    assert_eq!(object["mixed_95_5"]["moka"]["p999_ns"], 900);
    assert_eq!(object["mixed_95_5"]["moka"]["hit_ratio"], 0.8);
    assert_eq!(object["mixed_95_5"]["scc::HashCache"]["resident"], 200);
    assert_eq!(object["bytes_per_entry"], json!({"weft": 97.0}));
    let own_costs = json!({
        "cache_us": 50.0, "tag_us": 3.0, "prefix_us": 4.0, "million_us": [5.0, 5.0, 5.0],
        "write_p99_us": 1_200.0,
    });
    assert_eq!(object["own_costs"], own_costs);
    assert_eq!(object["hit_ratio"]["OLTP@1%"]["optimum"], 0.6);
    assert_eq!(object["hit_ratio_detail"]["OLTP@1%"]["resident"]["moka"], 11);
    assert_eq!(object["setting"]["timer_ns"], 30);
    assert_eq!(object["ratios"][0]["range"], json!({"min": 0.8125, "max": 0.8125}));
}

#[test]
fn targets_are_checked_against_the_right_rows() {
    let verdicts = |weft| -> Vec<(String, bool)> {
        let targets = results(weft).targets;
        targets.into_iter().map(|target| (target.what, target.holds)).collect()
    };
    let good = verdicts(row(RowKind::Weft, 66.0, 130.0));
    let passes = |label: &str| good.iter().find(|(text, _)| text.contains(label)).expect(label).1;
    assert!(passes("hot_borrow: weft / HashMap") && passes("2 threads / 1 thread"));
    assert!(passes("hot_borrow: weft / moka") && passes("hit ratio, weft - moka"));
    assert!(passes("create a cache") && !passes("invalidate a tag"));
    assert!(passes("a million entries by tag") && !passes("write in a mesh"));
    assert!(!passes("bytes per entry") && !passes("mean of traces: weft - moka"));
    assert!(
        passes("best policy, on the worst trace (OLTP@1%)"),
        "a deficit of two points should pass"
    );
    let within = |(text, _): &&(String, bool)| text.contains("best policy within its capacity");
    assert_eq!(good.iter().find(within), None, "moka exceeded its capacity and should be excluded");

    // Being slower than a competitor at twice its capacity passes. Being slower than one within its
    // capacity fails.
    let slow = verdicts(row(RowKind::Weft, 20.0, 20.0));
    assert!(
        slow.contains(&("mixed_95_5: weft / fastest competitor within its capacity".into(), true))
    );
    let slower = verdicts(row(RowKind::Weft, 15.0, 15.0));
    assert!(
        slower
            .contains(&("mixed_95_5: weft / fastest competitor within its capacity".into(), false))
    );
}

/// Returns the threshold, measured value and verdict of one target of a scenario with these rows.
fn verdict(scenario: Scenario, rows: &[(&'static str, Row)], what: &str) -> (f64, f64, bool) {
    let speed = vec![(scenario, rows.to_vec())];
    let targets = targets::check(&Results { speed, ..results(row(RowKind::Weft, 1.0, 1.0)) });
    let target = targets.iter().find(|target| target.what == what).expect(what);
    (target.needed, target.measured, target.holds)
}

#[test]
fn fastest_competitor_includes_those_that_hit_at_least_as_often_as_weft() {
    let hitting = |kind, mops, ratio| Row { hit_ratio: Some(ratio), ..row(kind, mops, mops) };
    let against_quick_cache_hitting = |ratio| {
        let rows = [
            (WEFT, hitting(RowKind::Weft, 4.0, 0.80)),
            ("moka", hitting(RowKind::Peer, 1.0, 0.82)),
            ("quick_cache", hitting(RowKind::Peer, 5.0, ratio)),
        ];
        let what = "mixed_95_5: weft / fastest competitor within its capacity";
        verdict(Scenario::Mixed95, &rows, what)
    };
    assert_eq!(against_quick_cache_hitting(0.81), (0.9, 0.8, false), "below moka, above weft");
    assert_eq!(against_quick_cache_hitting(0.80), (0.9, 0.8, false), "equal to weft");
    assert_eq!(against_quick_cache_hitting(0.79), (0.9, 4.0, true), "below weft");
}

#[test]
fn overwrite_and_storm_targets_compare_with_the_named_competitor() {
    let rows = [
        (WEFT, row(RowKind::Weft, 4.0, 10.0)),
        ("quick_cache", row(RowKind::Peer, 5.0, 8.0)),
        ("scc::HashCache", Row { p999_ns: Some(450), ..row(RowKind::Peer, 2.0, 2.0) }),
    ];
    for scenario in [Scenario::Mixed95, Scenario::Mixed80] {
        let check = |what| verdict(scenario, &rows, &format!("{}{what}", scenario.name()));
        assert_eq!(check(", 1 thread: weft / quick_cache"), (1.0, 0.8, false));
        assert_eq!(check(": weft / quick_cache"), (1.0, 1.25, true));
    }
    let check = |what| verdict(Scenario::Storm, &rows, what);
    assert_eq!(check("storm: weft's reader / scc::HashCache's"), (0.95, 2.0, true));
    assert_eq!(check("storm: weft's p99.9 / best competitor's p99.9"), (1.0, 2.0, false));
}

#[test]
fn table_marks_contenders_over_capacity() {
    let table = results(row(RowKind::Weft, 70.0, 130.0)).table();
    assert!(table.contains("200!") && table.contains("HashMap*"), "{table}");
    assert!(table.contains("FAIL     97.000 <= 96"), "{table}");
    assert!(table.contains("40.00*"), "{table}");
}
