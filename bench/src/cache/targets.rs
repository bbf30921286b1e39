//! Weft's performance targets, mostly expressed as ratios within one run.
//!
//! Each target reports the required and the measured value. Targets whose scenarios did not run are
//! omitted. They apply to two threads unless stated otherwise.

use super::contender::{PLAIN, WEFT, WITH_MAX_STALENESS, WITH_TTL};
use super::hit_ratio::{self, ReplayResult};
use super::results::Results;
use super::row::{Row, RowKind};
use super::scenario::Scenario;
use crate::target::{RatioRange, Target};

/// Maximum amount by which Weft's hit ratio may be below moka's.
const BELOW_MOKA_MAX: f64 = 0.003;
/// Maximum amount by which Weft's hit ratio on any trace may be below the best policy's.
const BELOW_BEST_MAX: f64 = 0.03;
/// Policies that Weft's hit ratios are compared with.
const POLICIES: [&str; 5] =
    ["moka", "quick_cache", "foyer-s3fifo", hit_ratio::S3FIFO, hit_ratio::SIEVE];
/// Maximum p99.9 read latency in the storm scenario.
const STORM_P999_NS_MAX: f64 = 2_000.0;
/// Maximum cost of the expiry check on a hit, which reads the coarse clock.
const TTL_NS_MAX: f64 = 8.0;
/// Maximum cost of the bounded staleness check on a hit.
const MAX_STALENESS_NS_MAX: f64 = 30.0;
/// Maximum bytes per entry, excluding the key and the value.
const BYTES_MAX: f64 = 96.0;
/// Maximum time to create a cache.
const CACHE_US_MAX: f64 = 100.0;
/// Maximum time to invalidate a tag, with the maximum number of tags awaiting a sweep.
const TAG_US_MAX: f64 = 1.0;
/// Maximum time for which a write, or an invalidation of a million entries, occupies its caller.
const CALL_US_MAX: f64 = 1_000.0;
/// Minimum read throughput of two threads relative to one.
const SCALING_MIN: f64 = 1.9;

/// Evaluates every target whose scenario ran.
#[must_use]
pub(crate) fn check(results: &Results) -> Vec<Target> {
    let mut targets = Vec::new();
    let rows_of = |scenario| results.rows(scenario).and_then(Rows::new);
    targets.extend(rows_of(Scenario::HotBorrow).map(|rows| hot_borrow(&rows)).unwrap_or_default());
    targets.extend(rows_of(Scenario::HotClone).and_then(|rows| hot_clone(&rows)));
    targets.extend(rows_of(Scenario::ZipfResident).map(|rows| zipf(&rows)).unwrap_or_default());
    for scenario in [Scenario::Mixed95, Scenario::Mixed80] {
        targets.extend(rows_of(scenario).map(|rows| mixed(scenario, &rows)).unwrap_or_default());
    }
    targets
        .extend(rows_of(Scenario::TtlCost).map(|rows| hit_check_costs(&rows)).unwrap_or_default());
    targets.extend(rows_of(Scenario::Storm).map(|rows| storm(&rows)).unwrap_or_default());
    targets.extend(
        results.memory.iter().filter(|row| row.name == WEFT).map(|row| {
            Target::at_most("bytes per entry beyond key and value", BYTES_MAX, row.bytes)
        }),
    );
    targets.extend(results.costs.iter().flat_map(|weft| {
        [
            Target::at_most("own_costs: us to create a cache", CACHE_US_MAX, weft.cache_us),
            Target::at_most("own_costs: us to invalidate a tag", TAG_US_MAX, weft.tag_us),
            Target::at_most(
                "own_costs: us to invalidate a million entries by tag",
                CALL_US_MAX,
                weft.million_us[0],
            ),
            Target::at_most(
                "own_costs: us to write in a mesh, p99",
                CALL_US_MAX,
                weft.write_p99_us,
            ),
        ]
    }));
    targets.extend(hit_ratios(&results.hits));
    targets
}

/// The rows of one scenario, with Weft's row singled out.
struct Rows<'a> {
    weft: &'a Row,
    all: &'a [(&'static str, Row)],
}

impl<'a> Rows<'a> {
    fn new(all: &'a [(&'static str, Row)]) -> Option<Self> {
        let weft = find_row(all, WEFT)?;
        Some(Self { weft, all })
    }

    fn row(&self, name: &str) -> Option<&'a Row> {
        find_row(self.all, name)
    }

    fn competitors(&self) -> impl Iterator<Item = &'a Row> {
        self.all.iter().map(|(_, row)| row).filter(|row| row.kind == RowKind::Peer)
    }

    /// Returns a target for Weft's throughput divided by that of the named contender.
    fn against(&self, name: &str, threads: usize, what: &str, min: f64) -> Option<Target> {
        let other = self.row(name)?;
        let ratio = self.weft.mops(threads)? / other.mops(threads)?;
        let range = RatioRange::of(self.weft.rounds(threads), other.rounds(threads), f64::clone);
        Some(Target::at_least(what, min, ratio).with_range(range))
    }

    /// Returns Weft's throughput divided by that of the fastest eligible competitor.
    fn ratio_to_best(&self, threads: usize, is_eligible: impl Fn(&Row) -> bool) -> Option<f64> {
        let competitors =
            self.competitors().filter(|row| is_eligible(row)).filter_map(|row| row.mops(threads));
        let best = competitors.fold(0.0, f64::max);
        (best > 0.0).then_some(self.weft.mops(threads)? / best)
    }
}

fn find_row<'a>(rows: &'a [(&'static str, Row)], name: &str) -> Option<&'a Row> {
    rows.iter().find(|(row, _)| *row == name).map(|(_, row)| row)
}

fn hot_borrow(rows: &Rows<'_>) -> Vec<Target> {
    let ratio_to = |threshold, name: &str| {
        rows.against(name, 2, &format!("hot_borrow: weft / {name}"), threshold)
    };
    let scaling = scaling(Scenario::HotBorrow, rows);
    [ratio_to(0.8, PLAIN), ratio_to(3.0, "quick_cache"), ratio_to(10.0, "moka"), scaling]
        .into_iter()
        .flatten()
        .collect()
}

fn scaling(scenario: Scenario, rows: &Rows<'_>) -> Option<Target> {
    let description = format!("{}: weft, 2 threads / 1 thread", scenario.name());
    let ratio = rows.weft.mops(2)? / rows.weft.mops(1)?;
    let range = RatioRange::of(rows.weft.rounds(2), rows.weft.rounds(1), f64::clone);
    Some(Target::at_least(description, SCALING_MIN, ratio).with_range(range))
}

fn hot_clone(rows: &Rows<'_>) -> Option<Target> {
    let measured = rows.ratio_to_best(2, |_| true)?;
    Some(Target::at_least("hot_clone: weft / fastest competitor", 1.2, measured))
}

fn zipf(rows: &Rows<'_>) -> Vec<Target> {
    let plain = rows.against(PLAIN, 1, &format!("zipf_resident, 1 thread: weft / {PLAIN}"), 0.7);
    let best = rows.ratio_to_best(1, |_| true).map(|measured| {
        Target::at_least("zipf_resident, 1 thread: weft / fastest competitor", 1.0, measured)
    });
    plain.into_iter().chain(best).chain(scaling(Scenario::ZipfResident, rows)).collect()
}

fn mixed(scenario: Scenario, rows: &Rows<'_>) -> Vec<Target> {
    let name = scenario.name();
    let moka = rows.row("moka").and_then(|row| row.hit_ratio);
    // Exceeding the capacity or missing more often can buy speed, so such competitors are excluded.
    let is_eligible = |row: &Row| {
        let hit_ratios = row.hit_ratio.zip(rows.weft.hit_ratio);
        row.is_within_capacity() && hit_ratios.is_none_or(|(competitor, weft)| competitor >= weft)
    };
    let quick_one_thread =
        rows.against("quick_cache", 1, &format!("{name}, 1 thread: weft / quick_cache"), 1.0);
    let quick = rows.against("quick_cache", 2, &format!("{name}: weft / quick_cache"), 1.0);
    let best = rows.ratio_to_best(2, is_eligible).map(|ratio| {
        Target::at_least(
            format!("{name}: weft / fastest competitor within its capacity"),
            0.9,
            ratio,
        )
    });
    let hits = rows.weft.hit_ratio.zip(moka).map(|(weft, moka)| {
        Target::at_least(format!("{name}: hit ratio, weft - moka"), -BELOW_MOKA_MAX, weft - moka)
    });
    let resident = rows.weft.resident.map(|resident| {
        let share = resident as f64 / rows.weft.capacity as f64;
        Target::at_most(format!("{name}: weft's resident entries / capacity"), 1.005, share)
    });
    [quick_one_thread, quick, best, hits, resident].into_iter().flatten().collect()
}

fn storm(rows: &Rows<'_>) -> Vec<Target> {
    let scc = rows.against("scc::HashCache", 1, "storm: weft's reader / scc::HashCache's", 0.95);
    let speed = rows
        .ratio_to_best(1, |_| true)
        .map(|ratio| Target::at_least("storm: weft's reader / fastest competitor's", 0.85, ratio));
    let weft = rows.weft.p999_ns.map(|nanos| nanos as f64);
    let tail =
        weft.map(|nanos| Target::at_most("storm: weft's p99.9, ns", STORM_P999_NS_MAX, nanos));
    let best_competitor =
        rows.competitors().filter_map(|row| row.p999_ns).min().map(|nanos| nanos as f64);
    let best = weft.zip(best_competitor).map(|(weft, best)| {
        Target::at_most("storm: weft's p99.9 / best competitor's p99.9", 1.0, weft / best)
    });
    let removal_rate = rows.weft.removes_mops.map(|mops| {
        Target::at_least("storm: removals concurrent with weft's reader, Mops/s", 0.99, mops)
    });
    [scc, speed, tail, best, removal_rate].into_iter().flatten().collect()
}

/// Returns the targets for the single-threaded cost that expiry and staleness checks add to a hit.
fn hit_check_costs(rows: &Rows<'_>) -> Vec<Target> {
    // Compare CPU time, because other load would hide a few nanoseconds of elapsed time.
    let nanos = |row: &Row| row.cpu_ns.get("1").copied();
    let added = |name: &str, max| {
        let added = nanos(rows.row(name)?)? - nanos(rows.weft)?;
        Some(Target::at_most(
            format!("ttl_cost: ns of CPU time that {name} adds to a hit"),
            max,
            added,
        ))
    };
    let targets = [added(WITH_TTL, TTL_NS_MAX), added(WITH_MAX_STALENESS, MAX_STALENESS_NS_MAX)];
    targets.into_iter().flatten().collect()
}

fn hit_ratios(replays: &[ReplayResult]) -> Vec<Target> {
    let mut percents: Vec<f64> = replays.iter().map(|row| row.percent).collect();
    percents.sort_by(f64::total_cmp);
    percents.dedup();
    let mut targets = Vec::new();
    for percent in percents {
        let mean = hit_ratio::mean(replays, percent);
        let Some(weft) = mean.get(WEFT) else { continue };
        for (policy, competitor) in
            POLICIES.iter().filter_map(|name| Some((name, mean.get(*name)?)))
        {
            let description = format!("hit_ratio at {percent} %, mean of traces: weft - {policy}");
            targets.push(Target::at_least(description, 0.0, weft - competitor));
        }
    }
    targets.extend(worst_trace(replays, "best policy", |_, _| true));
    let within = |row: &ReplayResult, name: &str| !row.exceeds_capacity(name);
    targets.extend(worst_trace(replays, "best policy within its capacity", within));
    targets
}

/// Returns the target for Weft's largest deficit, over all traces, against the best eligible
/// policy.
fn worst_trace(
    replays: &[ReplayResult],
    reference: &str,
    is_eligible: impl Fn(&ReplayResult, &str) -> bool,
) -> Option<Target> {
    let difference = |row: &ReplayResult| {
        let policies = POLICIES.iter().filter(|name| is_eligible(row, name));
        let best = policies.filter_map(|name| row.ratios.get(*name)).copied().reduce(f64::max)?;
        Some((row.ratios.get(WEFT)? - best, row.label()))
    };
    let (difference, label) =
        replays.iter().filter_map(difference).min_by(|(a, _), (b, _)| a.total_cmp(b))?;
    let description = format!("hit_ratio: weft - {reference}, on the worst trace ({label})");
    Some(Target::at_least(description, -BELOW_BEST_MAX, difference))
}
