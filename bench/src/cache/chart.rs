//! SVG bar charts: one per scenario, with one bar per contender.
//!
//! Weft is drawn in blue and upper bounds in grey.

use std::fs;
use std::path::Path;

use anyhow::Context;
use weft_plot::{COLOURS, Svg};

use super::contender::WEFT;
use super::hit_ratio;
use super::results::Results;
use super::row::{Row, RowKind};
use super::scenario::Scenario;

const WIDTH: f64 = 720.0;
const LEFT: f64 = 150.0;
const RIGHT: f64 = 90.0;
const TOP: f64 = 44.0;
const ROW_HEIGHT: f64 = 22.0;
const WEFT_COLOUR: &str = COLOURS[0];
const COMPETITOR_COLOUR: &str = COLOURS[1];
const BOUND_COLOUR: &str = "#999999";

struct Bar {
    name: String,
    value: f64,
    colour: &'static str,
}

/// Creates the output directory.
pub(crate) fn prepare(directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))
}

/// Writes a chart for each scenario that ran.
pub(crate) fn write(results: &Results, directory: &Path) -> anyhow::Result<()> {
    let save = |name: &str, text: String| {
        let path = directory.join(format!("{name}.svg"));
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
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
        save(scenario.name(), bars(&title, rows.iter().map(bar).collect()))?;
    }
    if !results.memory.is_empty() {
        let bar = |row: &super::memory::MemoryUsage| Bar {
            name: row.name.to_owned(),
            value: row.bytes,
            colour: colour(row.name),
        };
        let text = bars(Scenario::BytesPerEntry.title(), results.memory.iter().map(bar).collect());
        save(Scenario::BytesPerEntry.name(), text)?;
    }
    let mut percents: Vec<f64> = results.hits.iter().map(|row| row.percent).collect();
    percents.sort_by(f64::total_cmp);
    percents.dedup();
    for percent in percents {
        let title = format!("mean hit ratio over traces, capacity {percent} % of distinct keys");
        let mean = hit_ratio::mean(&results.hits, percent).into_iter();
        let bar = |(name, ratio): (String, f64)| Bar {
            colour: colour(&name),
            value: ratio * 100.0,
            name,
        };
        save(
            &format!("{}_{percent}", Scenario::HitRatio.name()),
            bars(&title, mean.map(bar).collect()),
        )?;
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

/// Renders a bar chart with the longest bar at the top.
fn bars(title: &str, mut rows: Vec<Bar>) -> String {
    rows.sort_by(|a, b| b.value.total_cmp(&a.value));
    let longest = rows.first().map_or(0.0, |bar| bar.value).max(f64::MIN_POSITIVE);
    let height = TOP + ROW_HEIGHT * rows.len() as f64 + 12.0;
    let mut svg = Svg::new(WIDTH, height);
    svg.title(12.0, title);
    for (index, bar) in rows.iter().enumerate() {
        let top = TOP + ROW_HEIGHT * index as f64;
        let length = ((WIDTH - LEFT - RIGHT) * bar.value / longest).max(0.0);
        svg.bar((LEFT, top), length, bar.colour, &bar.name, bar.value);
    }
    svg.finish()
}

#[cfg(test)]
mod tests {
    use weft_plot::assert_well_formed;

    use super::*;

    #[test]
    fn bar_chart_is_well_formed_and_sorted() {
        let bar = |name: &str, value| Bar { name: name.into(), value, colour: WEFT_COLOUR };
        let svg = bars("a < b", vec![bar("<x>", 1.0), bar("y", 40.0), bar("zero", 0.0)]);
        assert_well_formed(&svg);
        assert!(svg.find(">y<") < svg.find("&lt;x&gt;"), "longest bar should come first");
        assert_well_formed(&bars("none", Vec::new()));
    }
}
