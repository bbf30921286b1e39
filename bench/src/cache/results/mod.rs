//! Cache benchmark results, rendered as one JSON object or as tables.
//!
//! The JSON field names are a stable interface that scripts depend on.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::Serialize;

use super::contender;
use super::hit_ratio::{self, ReplayResult};
use super::memory::{Footprint, MemoryUsage};
use super::paired::Estimate;
use super::row::{Row, RowKind};
use super::scenario::Scenario;
use super::weft_ops::WeftOpCosts;
use crate::machine::Machine;
use crate::target::{self, Target};

/// The parameters and environment of a run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RunSettings {
    pub(crate) command: String,
    pub(crate) commit: Option<String>,
    pub(crate) machine: Machine,
    pub(crate) rounds: usize,
    pub(crate) slice_ms: u64,
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    pub(crate) key_bytes: usize,
    /// Timer overhead, which is included in every latency.
    pub(crate) timer_ns: u64,
    /// Fraction of the machine's CPU time that other processes used during the run. Results are
    /// unreliable when it is high.
    pub(crate) others_cpu_share: Option<f64>,
    /// A description of each contender.
    pub(crate) contenders: BTreeMap<&'static str, &'static str>,
}

/// All results of a run.
#[derive(Clone, Debug)]
pub(crate) struct Results {
    pub(crate) setting: RunSettings,
    pub(crate) speed: Vec<(Scenario, Vec<(&'static str, Row)>)>,
    pub(crate) footprints: Vec<Footprint>,
    pub(crate) memory: Vec<MemoryUsage>,
    pub(crate) costs: Option<WeftOpCosts>,
    /// The share of a core that an idle cache uses. It is reported among the targets.
    pub(crate) idle_percent: Option<Estimate>,
    pub(crate) hits: Vec<ReplayResult>,
    pub(crate) targets: Vec<Target>,
}

impl Results {
    /// Returns the rows of a scenario, or `None` if it did not run.
    #[must_use]
    pub(crate) fn rows(&self, scenario: Scenario) -> Option<&[(&'static str, Row)]> {
        self.speed.iter().find(|(candidate, _)| *candidate == scenario).map(|(_, rows)| &rows[..])
    }

    /// Renders the results as one JSON object.
    pub(crate) fn json(&self) -> serde_json::Result<String> {
        #[derive(Serialize)]
        struct Document<'a> {
            setting: &'a RunSettings,
            #[serde(flatten)]
            speed: BTreeMap<&'static str, BTreeMap<&'static str, &'a Row>>,
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            default_memory: BTreeMap<&'static str, &'a Footprint>,
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            bytes_per_entry: BTreeMap<&'static str, f64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            own_costs: Option<WeftOpCosts>,
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            hit_ratio: BTreeMap<String, &'a BTreeMap<String, f64>>,
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            hit_ratio_mean: BTreeMap<String, BTreeMap<String, f64>>,
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            hit_ratio_detail: BTreeMap<String, &'a ReplayResult>,
            ratios: &'a [Target],
        }
        let speed = self
            .speed
            .iter()
            .map(|(scenario, rows)| {
                (scenario.name(), rows.iter().map(|(name, row)| (*name, row)).collect())
            })
            .collect();
        serde_json::to_string(&Document {
            setting: &self.setting,
            speed,
            default_memory: self.footprints.iter().map(|row| (row.name, row)).collect(),
            bytes_per_entry: self.memory.iter().map(|row| (row.name, row.bytes)).collect(),
            own_costs: self.costs,
            hit_ratio: self.hits.iter().map(|row| (row.label(), &row.ratios)).collect(),
            hit_ratio_mean: self
                .percents()
                .into_iter()
                .map(|percent| (format!("{percent}%"), hit_ratio::mean(&self.hits, percent)))
                .collect(),
            hit_ratio_detail: self.hits.iter().map(|row| (row.label(), row)).collect(),
            ratios: &self.targets,
        })
    }

    /// Returns the capacities at which hit ratios were measured, in ascending order.
    fn percents(&self) -> Vec<f64> {
        let mut percents: Vec<f64> = self.hits.iter().map(|row| row.percent).collect();
        percents.sort_by(f64::total_cmp);
        percents.dedup();
        percents
    }

    /// Renders the results as human-readable tables.
    #[must_use]
    pub(crate) fn table(&self) -> String {
        let mut text = self.header();
        for (scenario, rows) in &self.speed {
            speed_table(&mut text, *scenario, rows);
        }
        if !self.footprints.is_empty() {
            writeln!(text, "\n{}", Scenario::DefaultMemory.title()).ok();
            writeln!(
                text,
                "  {:>34}{:>14}{:>20}",
                "per entry of 10,000", "empty cache", "100 caches of 100"
            )
            .ok();
            for row in &self.footprints {
                let Footprint { name, bytes_per_entry: entry, empty_bytes: empty, .. } = row;
                let small = row.small_caches_bytes;
                writeln!(text, "  {name:<16}{entry:>18.1}{empty:>14.0}{small:>20.0}").ok();
            }
        }
        if !self.memory.is_empty() {
            writeln!(text, "\n{}", Scenario::BytesPerEntry.title()).ok();
            for row in &self.memory {
                let MemoryUsage { name, bytes, resident } = row;
                writeln!(text, "  {name:<16}{bytes:>8.1}   {resident} entries").ok();
            }
        }
        if let Some(costs) = self.costs {
            let WeftOpCosts { cache_us, tag_us, prefix_us, million_us, write_p99_us, .. } = costs;
            writeln!(text, "\n{}", Scenario::OwnCosts.title()).ok();
            writeln!(text, "  {cache_us:>8.2}   create a cache").ok();
            writeln!(text, "  {tag_us:>8.2}   invalidate a tag that matches no entry").ok();
            writeln!(text, "  {prefix_us:>8.2}   invalidate a prefix that matches no entry").ok();
            for (selector, us) in ["tag", "prefix", "pattern"].iter().zip(million_us) {
                writeln!(text, "  {us:>8.2}   invalidate a million entries by one {selector}").ok();
            }
            writeln!(text, "  {write_p99_us:>8.2}   write without an intent, p99").ok();
            writeln!(
                text,
                "  {:>8.0}   longest insertion into a growing table",
                costs.growth_pause_us
            )
            .ok();
        }
        for percent in self.percents() {
            self.hit_table(&mut text, percent);
        }
        text + &target::table(&self.targets)
    }

    fn header(&self) -> String {
        let RunSettings { machine, commit, rounds, slice_ms, keys, timer_ns, .. } = &self.setting;
        let commit = commit.as_deref().unwrap_or("unknown");
        let background_load = self
            .setting
            .others_cpu_share
            .map_or_else(|| "unknown".to_owned(), |share| format!("{:.0} %", share * 100.0));
        format!(
            "{} ({} cores, Linux {}), commit {commit}\n\
             {keys} keys, medians of {rounds} rounds of {slice_ms} ms; latencies include {timer_ns} ns \
             of timer overhead; CPU used by other processes: {background_load}\n",
            machine.cpu, machine.cores, machine.kernel
        )
    }

    fn hit_table(&self, text: &mut String, percent: f64) {
        let names: Vec<&str> = [hit_ratio::OPTIMUM]
            .into_iter()
            .chain(contender::legend().into_iter().map(|(name, _)| name))
            .chain([hit_ratio::SIEVE, hit_ratio::S3FIFO])
            .filter(|name| self.hits.iter().any(|row| row.ratios.contains_key(*name)))
            .collect();
        let title = Scenario::HitRatio.title();
        writeln!(
            text,
            "\n{title}, capacity {percent} % of distinct keys (* exceeded capacity by over 1 %)"
        )
        .ok();
        write!(text, "  {:<16}{:>8}", "", "entries").ok();
        for name in &names {
            write!(text, "{:>11}", abbreviate(name)).ok();
        }
        text.push('\n');
        for row in self.hits.iter().filter(|row| row.percent == percent) {
            write!(text, "  {:<16}{:>8}", row.trace, row.capacity).ok();
            for name in &names {
                let over = row.exceeds_capacity(name);
                let ratio = row.ratios.get(*name).copied().unwrap_or_default() * 100.0;
                write!(text, "{ratio:>10.2}{}", if over { '*' } else { ' ' }).ok();
            }
            text.push('\n');
        }
        write!(text, "  {:<24}", "mean").ok();
        let mean = hit_ratio::mean(&self.hits, percent);
        for name in &names {
            write!(text, "{:>10.2} ", mean.get(*name).copied().unwrap_or_default() * 100.0).ok();
        }
        text.push('\n');
    }
}

/// Abbreviates a contender's name to fit a column.
fn abbreviate(name: &str) -> String {
    name.replace("-simulated", "~")
        .replace("scc::", "")
        .replace("wtinylfu", "wtlfu")
        .chars()
        .take(10)
        .collect()
}

fn speed_table(text: &mut String, scenario: Scenario, rows: &[(&'static str, Row)]) {
    let storm = scenario == Scenario::Storm;
    let mut threads: Vec<&String> = rows.iter().flat_map(|(_, row)| row.mops.keys()).collect();
    threads.sort_by_key(|count| (count.len(), *count));
    threads.dedup();
    writeln!(text, "\n{}", scenario.title()).ok();
    write!(text, "  {:<17}", "Mops/s").ok();
    for count in &threads {
        write!(text, "{:>9}", format!("{count} thr")).ok();
    }
    for count in &threads {
        write!(text, "{:>9}", format!("cpu ns/{count}")).ok();
    }
    write!(
        text,
        "{:>9}{:>9}{:>9}{:>8}{:>10}{:>10}",
        "p50 ns", "p99", "p99.9", "hit %", "resident", "capacity"
    )
    .ok();
    text.push_str(if storm { "   removes baseline\n" } else { "\n" });
    for (name, row) in rows {
        let mark = if row.kind == RowKind::Bound { "*" } else { "" };
        write!(text, "  {:<17}", format!("{name}{mark}")).ok();
        for count in &threads {
            write!(text, "{:>9}", format_optional(row.mops.get(*count).copied(), 2)).ok();
        }
        for count in &threads {
            write!(text, "{:>9}", format_optional(row.cpu_ns.get(*count).copied(), 1)).ok();
        }
        for nanos in [row.p50_ns, row.p99_ns, row.p999_ns] {
            write!(text, "{:>9}", format_optional(nanos.map(|nanos| nanos as f64), 0)).ok();
        }
        write!(text, "{:>8}", format_optional(row.hit_ratio.map(|ratio| ratio * 100.0), 2)).ok();
        let over = if row.is_within_capacity() || row.kind == RowKind::Bound { "" } else { "!" };
        let resident =
            row.resident.map_or_else(String::new, |resident| format!("{resident}{over}"));
        write!(text, "{resident:>10}{:>10}", row.capacity).ok();
        if storm {
            let (removes, baseline) =
                (format_optional(row.removes_mops, 3), format_optional(row.calm_mops, 2));
            write!(text, "{removes:>10}{baseline:>9}").ok();
        }
        text.push('\n');
    }
}

fn format_optional(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

#[cfg(test)]
mod tests;
