//! SVG bar charts: one per scenario, with one bar per contender.
//!
//! Weft is drawn in blue and upper bounds in grey.

use std::fs;
use std::path::Path;

use anyhow::Context;

use super::contender::{COPY, WEFT, WEIGHTED};
use super::hit_ratio;
use super::results::Results;
use super::row::{Row, RowKind};
use super::scenario::Scenario;
use crate::bar_chart::{self, BOUND_COLOUR, Bar, COMPETITOR_COLOUR, WEFT_COLOUR};

/// Creates the output directory.
pub(crate) fn prepare(directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))
}

/// Writes a chart for each scenario that ran.
pub(crate) fn write(results: &Results, directory: &Path) -> anyhow::Result<()> {
    let save = |name: &str, title: &str, bars: Vec<Bar>| {
        bar_chart::save(&directory.join(format!("{name}.svg")), title, bars)
    };
    for (scenario, rows) in &results.speed {
        let threads = rows.iter().flat_map(|(_, row)| row.mops.keys()).max();
        let Some(threads) = threads else { continue };
        let bar = |(name, row): &(&'static str, Row)| {
            let colour = match row.kind {
                RowKind::Weft => WEFT_COLOUR,
                RowKind::Peer => COMPETITOR_COLOUR,
                RowKind::Bound => BOUND_COLOUR,
            };
            let value = row.mops.get(threads).copied().unwrap_or_default();
            Bar { name: (*name).to_owned(), value, colour }
        };
        let title = format!("{}: Mops/s, {threads} threads", scenario.title());
        save(scenario.name(), &title, rows.iter().filter(|row| row.0 != COPY).map(bar).collect())?;
    }
    if !results.memory.is_empty() {
        let bar = |row: &super::memory::MemoryUsage| Bar {
            name: row.name.to_owned(),
            value: row.bytes,
            colour: colour(row.name),
        };
        let bars = results.memory.iter().map(bar).collect();
        save(Scenario::BytesPerEntry.name(), Scenario::BytesPerEntry.title(), bars)?;
    }
    let mut percents: Vec<f64> = results.hits.iter().map(|row| row.percent).collect();
    percents.sort_by(f64::total_cmp);
    percents.dedup();
    for percent in percents {
        let title = format!("mean hit ratio over traces, capacity {percent} % of distinct keys");
        let mean = hit_ratio::mean(&results.hits, percent).into_iter();
        let mean = mean.filter(|(name, _)| !WEIGHTED.contains(&name.as_str()));
        let bar = |(name, ratio): (String, f64)| Bar {
            colour: colour(&name),
            value: ratio * 100.0,
            name,
        };
        save(&format!("{}_{percent}", Scenario::HitRatio.name()), &title, mean.map(bar).collect())?;
    }
    Ok(())
}

fn colour(name: &str) -> &'static str {
    match name {
        WEFT => WEFT_COLOUR,
        hit_ratio::OPTIMUM | "papaya" | "scc::HashIndex" | "HashMap" => BOUND_COLOUR,
        _ => COMPETITOR_COLOUR,
    }
}
