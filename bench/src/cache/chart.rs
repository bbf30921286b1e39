//! SVG bar charts: one per scenario, with one bar per contender.
//!
//! Weft is drawn in blue and upper bounds in grey.

use std::fs;
use std::path::Path;

use anyhow::Context;
use weft_plot::{COLOURS, Svg};

use super::contender::WEFT;
use super::hit_ratio;
use super::results::{Results, RowKind};
use super::scenario::Part;

const WIDTH: f64 = 720.0;
const LEFT: f64 = 150.0;
const RIGHT: f64 = 90.0;
const TOP: f64 = 44.0;
const ROW: f64 = 22.0;
const OURS: &str = COLOURS[0];
const THEIRS: &str = COLOURS[1];
const BOUND: &str = "#999999";

struct Bar {
    name: String,
    value: f64,
    colour: &'static str,
}

/// Creates the output directory.
pub(crate) fn prepare(folder: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))
}

/// Writes a chart for each scenario that ran.
pub(crate) fn write(results: &Results, folder: &Path) -> anyhow::Result<()> {
    let put = |name: &str, text: String| {
        let path = folder.join(format!("{name}.svg"));
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    for (part, rows) in &results.speed {
        let threads = rows.iter().flat_map(|(_, row)| row.mops.keys()).max();
        let Some(threads) = threads else { continue };
        let bar = |(name, row): &(&'static str, super::results::Row)| {
            let colour = match row.kind {
                RowKind::Weft => OURS,
                RowKind::Peer => THEIRS,
                RowKind::Bound => BOUND,
            };
            let value = row.mops.get(threads).copied().unwrap_or_default();
            Bar { name: (*name).to_owned(), value, colour }
        };
        let title = format!("{}: Mops/s, {threads} threads", part.title());
        put(part.name(), bars(&title, rows.iter().map(bar).collect()))?;
    }
    if !results.bytes.is_empty() {
        let bar = |row: &super::memory::Weighed| Bar {
            name: row.name.to_owned(),
            value: row.bytes,
            colour: colour(row.name),
        };
        let text = bars(Part::BytesPerEntry.title(), results.bytes.iter().map(bar).collect());
        put(Part::BytesPerEntry.name(), text)?;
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
        put(
            &format!("{}_{percent}", Part::HitRatio.name()),
            bars(&title, mean.map(bar).collect()),
        )?;
    }
    Ok(())
}

fn colour(name: &str) -> &'static str {
    match name {
        WEFT => OURS,
        hit_ratio::OPTIMUM | "papaya" | "scc::HashIndex" | "HashMap" => BOUND,
        _ => THEIRS,
    }
}

/// Renders a bar chart with the longest bar at the top.
fn bars(title: &str, mut rows: Vec<Bar>) -> String {
    rows.sort_by(|a, b| b.value.total_cmp(&a.value));
    let longest = rows.first().map_or(0.0, |bar| bar.value).max(f64::MIN_POSITIVE);
    let height = TOP + ROW * rows.len() as f64 + 12.0;
    let mut svg = Svg::new(WIDTH, height);
    svg.title(12.0, title);
    for (index, bar) in rows.iter().enumerate() {
        let top = TOP + ROW * index as f64;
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
    fn bars_are_well_formed_whatever_is_in_them() {
        let bar = |name: &str, value| Bar { name: name.into(), value, colour: OURS };
        let picture = bars("a < b", vec![bar("<x>", 1.0), bar("y", 40.0), bar("zero", 0.0)]);
        assert_well_formed(&picture);
        assert!(picture.find(">y<") < picture.find("&lt;x&gt;"), "longest bar should come first");
        assert_well_formed(&bars("none", Vec::new()));
    }
}
