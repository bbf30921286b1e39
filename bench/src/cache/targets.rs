//! Weft's performance targets, mostly expressed as ratios within one run.
//!
//! Each target reports the required and the measured value. Targets whose scenarios did not run are
//! omitted. Speeds are ratios of CPU time, paired by round, and only some have a threshold.

use super::contender::{COPY, PLAIN, QUICK, WEFT, WITH_DROP_INLINE, WITH_MAX_STALENESS, WITH_TTL};
use super::hit_ratio::{self, ReplayResult};
use super::paired::Estimate;
use super::results::Results;
use super::row::Row;
use super::scenario::Scenario;
use crate::target::Target;

/// Maximum amount by which Weft's hit ratio may be below moka's.
const BELOW_MOKA_MAX: f64 = 0.003;
/// Maximum amount by which Weft's hit ratio on any trace may be below the best policy's.
const BELOW_BEST_MAX: f64 = 0.03;
/// Policies that Weft's hit ratios are compared with.
const POLICIES: [&str; 5] = ["moka", QUICK, "foyer-s3fifo", hit_ratio::S3FIFO, hit_ratio::SIEVE];
/// Maximum share of a core for an idle cache, in percent.
const IDLE_PERCENT_MAX: f64 = 0.5;
/// Maximum bytes per entry, excluding the key and the value.
const BYTES_MAX: f64 = 96.0;
/// Maximum resident bytes per small entry at the default capacity, including the key and the value.
const RESIDENT_BYTES_MAX: f64 = 200.0;
/// Maximum time to create a cache.
const CACHE_US_MAX: f64 = 100.0;
/// Maximum time to invalidate a tag, with the maximum number of tags awaiting a sweep.
const TAG_US_MAX: f64 = 1.0;
/// Maximum time for which a write, or an invalidation of a million entries, occupies its caller.
const CALL_US_MAX: f64 = 1_000.0;

/// The compared speeds: a scenario, a contender, its baseline, the number of threads, and the least
/// ratio if there is one.
const SPEEDS: [(Scenario, &str, &str, usize, Option<f64>); 25] = [
    (Scenario::DefaultHit1k, WEFT, QUICK, 1, None),
    (Scenario::DefaultHit10k, WEFT, QUICK, 1, Some(0.9)),
    (Scenario::DefaultHit10k, WEFT, "moka", 1, None),
    (Scenario::DefaultReadThrough, WEFT, QUICK, 1, None),
    (Scenario::DefaultReload, WEFT, QUICK, 1, None),
    (Scenario::DefaultMixed, WEFT, QUICK, 1, None),
    (Scenario::TtlHit1k, WEFT, QUICK, 1, Some(0.8)),
    (Scenario::TtlHit10k, WEFT, QUICK, 1, Some(0.8)),
    (Scenario::TtlHit10kDefault, WEFT, QUICK, 1, Some(0.9)),
    (Scenario::TtlHit10k, WEFT, "moka", 1, None),
    (Scenario::LoadMiss, WEFT, QUICK, 1, None),
    (Scenario::LoadMiss, WEFT, "moka", 1, None),
    (Scenario::Mixed80Struct, WITH_DROP_INLINE, QUICK, 1, Some(0.9)),
    (Scenario::Mixed80Struct, WEFT, QUICK, 1, None),
    (Scenario::Mixed80, WEFT, QUICK, 1, None),
    (Scenario::Mixed80, WEFT, QUICK, 2, None),
    (Scenario::Mixed95, WEFT, QUICK, 1, None),
    (Scenario::Mixed95, WEFT, QUICK, 2, None),
    (Scenario::Storm, WEFT, "scc::HashCache", 1, None),
    (Scenario::ZipfResident, WEFT, QUICK, 1, None),
    (Scenario::HotBorrow, WEFT, PLAIN, 2, None),
    (Scenario::HotBorrow, WEFT, QUICK, 2, None),
    (Scenario::HotClone, WEFT, QUICK, 2, None),
    (Scenario::TtlCost, WITH_TTL, WEFT, 1, None),
    (Scenario::TtlCost, WITH_MAX_STALENESS, WEFT, 1, None),
];

/// Fails if Weft and its copy differ so much in a scenario that its ratios cannot be trusted.
pub(crate) fn check_copies(results: &Results) -> anyhow::Result<()> {
    for (scenario, rows) in &results.speed {
        let Some((weft, copy)) = find_row(rows, WEFT).zip(find_row(rows, COPY)) else { continue };
        for &threads in weft.round_cpu_ns.keys() {
            let check = |ratio: Estimate| ratio.check_copies(&label(*scenario, threads));
            copy.relative_to(weft, threads).map_or(Ok(()), check)?;
        }
    }
    Ok(())
}

/// Evaluates every target whose scenario ran.
#[must_use]
pub(crate) fn check(results: &Results) -> Vec<Target> {
    let mut targets = Vec::new();
    targets.extend(results.idle_percent.map(|Estimate { median, interval }| Target {
        interval: Some(interval),
        ..Target::at_most("idle_ttl: percent of a core", IDLE_PERCENT_MAX, median)
    }));
    targets.extend(SPEEDS.into_iter().filter_map(|(scenario, name, baseline, threads, min)| {
        let rows = results.rows(scenario)?;
        let ratio = find_row(rows, name)?.relative_to(find_row(rows, baseline)?, threads)?;
        let what = format!("{}: {name} / {baseline}", label(scenario, threads));
        let target = match min {
            Some(min) => Target::at_least(what, min, ratio.median),
            None => Target::reported(what, ratio.median),
        };
        Some(Target { interval: Some(ratio.interval), ..target })
    }));
    for scenario in [Scenario::Mixed95, Scenario::Mixed80] {
        targets.extend(results.rows(scenario).into_iter().flat_map(|rows| mixed(scenario, rows)));
    }
    targets.extend(
        results.memory.iter().filter(|row| row.name == WEFT).map(|row| {
            Target::at_most("bytes per entry beyond key and value", BYTES_MAX, row.bytes)
        }),
    );
    targets.extend(results.footprints.iter().filter(|row| row.name == WEFT).map(|row| {
        let what = "default_memory: resident bytes per entry";
        Target::at_most(what, RESIDENT_BYTES_MAX, row.bytes_per_entry)
    }));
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
                "own_costs: us to write without an intent, p99",
                CALL_US_MAX,
                weft.write_p99_us,
            ),
        ]
    }));
    targets.extend(hit_ratios(&results.hits));
    targets
}

fn label(scenario: Scenario, threads: usize) -> String {
    format!("{}, {threads} thread{}", scenario.name(), if threads == 1 { "" } else { "s" })
}

fn find_row<'a>(rows: &'a [(&'static str, Row)], name: &str) -> Option<&'a Row> {
    rows.iter().find(|(row, _)| *row == name).map(|(_, row)| row)
}

/// Returns the checks that Weft's speed comes from neither more misses nor more entries.
fn mixed(scenario: Scenario, rows: &[(&'static str, Row)]) -> impl Iterator<Item = Target> {
    let (name, weft) = (scenario.name(), find_row(rows, WEFT));
    let hit_ratio = |name| find_row(rows, name)?.hit_ratio;
    let hits = hit_ratio(WEFT).zip(hit_ratio("moka")).map(|(weft, moka)| {
        Target::at_least(format!("{name}: hit ratio, weft - moka"), -BELOW_MOKA_MAX, weft - moka)
    });
    let share = weft.and_then(|weft| Some(weft.resident? as f64 / weft.capacity as f64));
    let resident = share.map(|share| {
        Target::at_most(format!("{name}: weft's resident entries / capacity"), 1.005, share)
    });
    hits.into_iter().chain(resident)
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
