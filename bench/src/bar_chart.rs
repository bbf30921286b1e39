//! Horizontal SVG bar charts.

use std::fs;
use std::path::Path;

use anyhow::Context;
use weft_plot::{COLOURS, Svg};

const WIDTH: f64 = 720.0;
const LEFT: f64 = 150.0;
const RIGHT: f64 = 90.0;
const TOP: f64 = 44.0;
const ROW_HEIGHT: f64 = 22.0;
pub(crate) const WEFT_COLOUR: &str = COLOURS[0];
pub(crate) const COMPETITOR_COLOUR: &str = COLOURS[1];
pub(crate) const BOUND_COLOUR: &str = "#999999";

/// One labelled value.
pub(crate) struct Bar {
    pub(crate) name: String,
    pub(crate) value: f64,
    pub(crate) colour: &'static str,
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

/// Writes a bar chart to `path`.
pub(crate) fn save(path: &Path, title: &str, rows: Vec<Bar>) -> anyhow::Result<()> {
    fs::write(path, bars(title, rows)).with_context(|| format!("cannot write {}", path.display()))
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
