//! Pins the output format, which scripts depend on.

use super::*;
use crate::cache::contender::{COPY, PLAIN, QUICK, WEFT, WITH_DROP_INLINE};
use crate::cache::targets;
use serde_json::{Value, json};

fn row(kind: RowKind, one: f64, two: f64) -> Row {
    Row {
        kind,
        mops: BTreeMap::from([("1".to_owned(), one), ("2".to_owned(), two)]),
        round_cpu_ns: BTreeMap::from([(1, vec![1_000.0 / one]), (2, vec![2_000.0 / two])]),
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
        footprints: vec![Footprint {
            name: WEFT,
            bytes_per_entry: 201.0,
            empty_bytes: 2.0,
            small_caches_bytes: 3.0,
        }],
        memory: vec![MemoryUsage { name: WEFT, bytes: 97.0, resident: 10 }],
        costs: Some(WeftOpCosts {
            cache_us: 50.0,
            tag_us: 3.0,
            prefix_us: 4.0,
            million_us: [5.0; 3],
            write_p99_us: 1_200.0,
            growth_pause_us: 9_000.0,
        }),
        idle_percent: Estimate::of([0.25, 0.75, 1.0]),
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
    let footprint =
        json!({"bytes_per_entry": 201.0, "empty_bytes": 2.0, "small_caches_bytes": 3.0});
    assert_eq!(object["default_memory"]["weft"], footprint);
    let own_costs = json!({
        "cache_us": 50.0, "tag_us": 3.0, "prefix_us": 4.0, "million_us": [5.0, 5.0, 5.0],
        "write_p99_us": 1_200.0, "growth_pause_us": 9_000.0,
    });
    assert_eq!(object["own_costs"], own_costs);
    assert_eq!(object["hit_ratio"]["OLTP@1%"]["optimum"], 0.6);
    assert_eq!(object["hit_ratio_detail"]["OLTP@1%"]["resident"]["moka"], 11);
    assert_eq!(object["setting"]["timer_ns"], 30);
    let idle = json!({
        "what": "idle_ttl: percent of a core", "needed": 0.5, "at_least": false, "measured": 0.75,
        "holds": false, "interval": {"min": 0.25, "max": 1.0},
    });
    assert_eq!(object["ratios"][0], idle);
}

#[test]
fn targets_are_checked_against_the_right_rows() {
    let verdicts = |weft| -> Vec<(String, bool)> {
        let targets = results(weft).targets;
        targets.into_iter().filter_map(|target| Some((target.what, target.holds?))).collect()
    };
    let good = verdicts(row(RowKind::Weft, 66.0, 130.0));
    let passes = |label: &str| good.iter().find(|(text, _)| text.contains(label)).expect(label).1;
    assert!(passes("hit ratio, weft - moka") && passes("resident entries / capacity"));
    assert!(passes("create a cache") && !passes("invalidate a tag"));
    assert!(passes("a million entries by tag") && !passes("without an intent"));
    assert!(!passes("default_memory"));
    assert!(!passes("bytes per entry beyond") && !passes("mean of traces: weft - moka"));
    assert!(
        passes("best policy, on the worst trace (OLTP@1%)"),
        "a deficit of two points should pass"
    );
    let within = |(text, _): &&(String, bool)| text.contains("best policy within its capacity");
    assert_eq!(good.iter().find(within), None, "moka exceeded its capacity and should be excluded");
}

fn with_rows(scenario: Scenario, rows: &[(&'static str, Row)]) -> Results {
    Results { speed: vec![(scenario, rows.to_vec())], ..results(row(RowKind::Weft, 1.0, 1.0)) }
}

#[test]
fn speeds_compare_the_named_contenders_at_the_named_thread_count() {
    let rows = [
        (WEFT, row(RowKind::Weft, 4.0, 10.0)),
        (WITH_DROP_INLINE, row(RowKind::Weft, 5.0, 1.0)),
        (QUICK, row(RowKind::Peer, 5.0, 8.0)),
    ];
    let check = |scenario, what: &str| {
        let targets = targets::check(&with_rows(scenario, &rows));
        let target = targets.iter().find(|target| target.what.ends_with(what)).expect(what);
        (target.needed, target.measured, target.holds)
    };
    assert_eq!(check(Scenario::Mixed80, "1 thread: weft / quick_cache"), (None, 0.8, None));
    assert_eq!(check(Scenario::Mixed80, "2 threads: weft / quick_cache"), (None, 1.25, None));
    let inline = check(Scenario::Mixed80Struct, "weft+drop_inline / quick_cache");
    assert_eq!(inline, (Some(0.9), 1.0, Some(true)));
}

#[test]
fn run_is_rejected_if_the_copies_differ_at_any_thread_count() {
    let check = |two_threads| {
        let copy = row(RowKind::Weft, 10.2, two_threads);
        let rows = [(WEFT, row(RowKind::Weft, 10.0, 20.0)), (COPY, copy)];
        targets::check_copies(&with_rows(Scenario::HotBorrow, &rows))
    };
    assert!(check(19.5).is_ok());
    let error = check(18.0).expect_err("the copies differ by a tenth").to_string();
    assert!(error.contains("hot_borrow, 2 threads"), "{error}");
}

#[test]
fn table_marks_contenders_over_capacity() {
    let table = results(row(RowKind::Weft, 70.0, 130.0)).table();
    assert!(table.contains("200!") && table.contains("HashMap*"), "{table}");
    assert!(table.contains("FAIL     97.000 <= 96"), "{table}");
    assert!(table.contains("40.00*"), "{table}");
}
