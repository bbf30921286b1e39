//! Tests of the fleet view, with made-up reports and no I/O.

use serde_json::{Value, json};
use weft::Health;
use weft::inspect::{InspectError, Summary};

use super::document::document;
use super::tracker::{ROUND_TICKS, Tracker};
use crate::http::types::{MemberRow, Report};

/// The time at which the poller starts.
const START_MS: u64 = 1_000_000;

/// Returns members in these states. The first one is the serving peer.
fn members(states: &[(&str, &str)]) -> Vec<MemberRow> {
    let member = |(index, (name, state)): (usize, &(&str, &str))| {
        let row = json!({"name": name, "addr": "127.0.0.1:1", "region": "", "zone": "", "boot": 1,
            "state": state, "self": index == 0, "round_trip_us": 0, "facts": {}});
        serde_json::from_value(row).expect("a member")
    };
    states.iter().enumerate().map(member).collect()
}

fn tracker(names: &[&str]) -> Tracker {
    let mut tracker = Tracker::new("shop", "eu", START_MS);
    tracker.tick(members(&Vec::from_iter(names.iter().map(|name| (*name, "alive")))));
    tracker
}

fn report(tracker: &mut Tracker, name: &str, after_ms: u64, summary: Value) {
    let summary: Summary = serde_json::from_value(summary).expect("a summary");
    tracker.record(name, Ok(summary), START_MS + after_ms);
}

#[test]
fn each_member_is_asked_once_a_second_and_sixty_in_total() {
    for (size, asks_each) in [(5, 10), (60, 10), (200, 3)] {
        let names = Vec::from_iter((0..size).map(|index| format!("peer-{index}")));
        let states = Vec::from_iter(names.iter().map(|name| (name.as_str(), "alive")));
        let (mut tracker, mut asked) = (Tracker::new("shop", "", START_MS), Vec::new());
        for _ in 0..10 * ROUND_TICKS {
            tracker.tick(members(&states));
            for (name, _) in tracker.take_due() {
                tracker.record(&name, Err(InspectError::Unsupported), START_MS);
                asked.push(name);
            }
        }
        assert_eq!(asked.len(), size * asks_each);
        for name in &names {
            // Members that were asked in the same tick can swap places.
            let count = asked.iter().filter(|other| *other == name).count();
            assert!(count.abs_diff(asks_each) <= 1 && count <= 10, "{name}: {count}");
        }
        assert!(tracker.is_settled());
    }
}

#[test]
fn rates_use_each_peers_own_clock_and_restart_with_it() {
    let mut tracker = tracker(&["a", "b"]);
    let summary = |boot, uptime_ms, issued, hits| {
        json!({"boot": boot, "uptime_ms": uptime_ms, "staleness_ms": issued,
            "counters": {"issued": issued, "hits": hits, "misses": 10},
            "caches": [{"namespace": "users", "entries": 4, "hits": hits, "misses": 10}]})
    };
    report(&mut tracker, "a", 0, summary(1, 1_000, 100, 10));
    report(&mut tracker, "b", 0, summary(1, 9_000, 0, 10));
    assert_eq!(document(&mut tracker, START_MS, false).now.invalidations_per_s, None);
    report(&mut tracker, "a", 1_000, summary(1, 3_000, 300, 50));
    report(&mut tracker, "b", 1_000, summary(1, 9_500, 20, 10));
    let fleet = document(&mut tracker, START_MS + 1_000, true);
    assert_eq!((fleet.now.invalidations_per_s, fleet.now.hit_ratio), (Some(140.0), Some(1.0)));
    assert_eq!((fleet.now.staleness_ms, &fleet.history[..]), (Some(300), &[fleet.now][..]));
    let users = &fleet.caches[0];
    assert_eq!((users.peers, users.entries), (2, 8));
    assert_eq!((users.lookups_per_s, users.hit_ratio), (Some(20.0), Some(0.75)));

    report(&mut tracker, "a", 2_000, json!({"boot": 2, "uptime_ms": 4_000}));
    let fleet = document(&mut tracker, START_MS + 2_000, false);
    assert_eq!(fleet.now.invalidations_per_s, Some(40.0));
    assert_eq!(fleet.now.staleness_ms, None, "one peer without a bound leaves the fleet without");
}

#[test]
fn silent_and_older_peers_keep_their_rows_but_leave_the_totals() {
    let mut tracker = tracker(&["a", "old", "silent"]);
    report(&mut tracker, "a", 0, json!({"staleness_ms": 5}));
    report(&mut tracker, "silent", 0, json!({"staleness_ms": 900}));
    tracker.record("old", Err(InspectError::Unsupported), START_MS);
    tracker.record("silent", Err(InspectError::NoReply), START_MS + 1_000);
    let fleet = document(&mut tracker, START_MS + 1_000, false);
    let rows = fleet.peers.iter().map(|peer| (peer.report, peer.figures.as_ref().map(|f| f.at_ms)));
    let at = Some(START_MS);
    assert_eq!(
        Vec::from_iter(rows),
        [(Report::Ok, at), (Report::Unsupported, None), (Report::Silent, at)]
    );
    assert_eq!(fleet.now.staleness_ms, Some(5));
    assert_eq!(fleet.verdict, "Healthy: 3 peers are live, with no report from 2");

    (0..2).for_each(|_| tracker.record("silent", Err(InspectError::NoReply), START_MS + 3_000));
    let fleet = document(&mut tracker, START_MS + 3_000, false);
    assert_eq!(fleet.verdict, "Degraded: silent is alive but does not answer a");
}

#[test]
fn findings_of_several_peers_merge_into_one_verdict() {
    let mut tracker = tracker(&["a", "b", "c", "d"]);
    let alive = [("a", "alive"), ("b", "alive"), ("c", "alive")];
    assert!(tracker.tick(members(&[&alive[..], &[("d", "down")]].concat())));
    let down = json!({"code": "member_down", "peer": "d", "message": "d is down"});
    let suspect = json!({"code": "member_suspect", "peer": "d", "message": "d is suspect"});
    let info = json!({"code": "socket_buffer", "severity": "info"});
    let events = json!([{"id": 1, "age_ms": 12_000, "kind": "down", "peer": "d"}]);
    for _ in 0..2 {
        report(&mut tracker, "a", 0, json!({"findings": [down, info], "events": events}));
        report(&mut tracker, "b", 0, json!({"findings": [down], "events": events}));
    }
    report(&mut tracker, "c", 0, json!({"findings": [suspect]}));
    let fleet = document(&mut tracker, START_MS, false);
    assert_eq!(
        (fleet.health, &*fleet.verdict),
        (Health::Degraded, "Degraded: d has been down for 12 s")
    );
    let rows = fleet.findings.iter();
    let rows =
        rows.map(|row| (&*row.finding.code, row.finding.peer.as_deref(), row.reported_by.len()));
    assert_eq!(
        Vec::from_iter(rows),
        [("member_down", Some("d"), 2), ("socket_buffer", Some("a"), 1)]
    );
    assert_eq!((fleet.events.len(), fleet.now.peers_live), (1, 3));

    let failed = json!({"code": "loop_failed", "severity": "critical", "message": "it failed"});
    report(&mut tracker, "c", 0, json!({"findings": [failed]}));
    let verdict = document(&mut tracker, START_MS, false).verdict;
    assert_eq!(verdict, "Unhealthy: on c, it failed, and 1 more problem");
}

#[test]
fn history_before_the_first_viewer_comes_from_the_peers_samples() {
    let mut tracker = tracker(&["a", "b"]);
    let sample = |age_ms, issued| json!({"age_ms": age_ms, "members_live": 2, "staleness_ms": 7, "counters": {"issued": issued}});
    let summary = |history: Value, issued| json!({"staleness_ms": 7, "counters": {"issued": issued}, "history": history});
    assert!(tracker.take_due().iter().all(|(_, with_history)| *with_history));
    report(&mut tracker, "a", 0, summary(json!([sample(11_000, 0), sample(6_000, 50)]), 650));
    let history =
        json!([sample(17_000, 0), sample(12_000, 0), sample(7_000, 5), sample(2_000, 15)]);
    (0..2).for_each(|_| report(&mut tracker, "b", 0, summary(history.clone(), 15)));
    let points = document(&mut tracker, START_MS, false).history;
    let points = points.iter().map(|point| (START_MS - point.at_ms, point.invalidations_per_s));
    assert_eq!(Vec::from_iter(points), [(10_000, Some(11.0)), (5_000, Some(102.0))]);
}
