//! SVG plot of latency distributions, with one panel per rate and one line per system.
//!
//! The x axis shows percentiles, stretched towards the tail (50 %, 90 %, 99 %, ...). The y axis
//! shows latency on a logarithmic scale.

use hdrhistogram::Histogram;
use weft_plot::{Canvas, Layout};

/// The latency distribution of one system.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) latency_ns: Histogram<u64>,
}

/// The results of all systems at one rate.
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) lines: Vec<Line>,
}

const LAYOUT: Layout = Layout {
    width: 720.0,
    height: 320.0,
    left: 80.0,
    right: 610.0,
    top: 40.0,
    bottom: 280.0,
    legend: 624.0,
};
/// Ticks of the x axis. The plot ends at the last one, because single records dominate beyond it.
const QUANTILES: [(f64, &str); 6] = [
    (0.0, "0 %"),
    (0.5, "50 %"),
    (0.9, "90 %"),
    (0.99, "99 %"),
    (0.999, "99.9 %"),
    (0.9999, "99.99 %"),
];
/// Points per line: one for every two or three pixels.
const POINTS: u32 = 200;

/// Returns a quantile's x position as its number of nines: 1 for 0.9, 2 for 0.99.
fn nines(quantile: f64) -> f64 {
    -(1.0 - quantile).log10()
}

/// Renders the panels as an SVG document.
#[must_use]
pub(crate) fn svg(panels: &[Panel]) -> String {
    LAYOUT.render(panels, draw)
}

/// Returns the powers of ten, in microseconds, that enclose all lines.
fn decades(panel: &Panel) -> (i32, i32) {
    let measured = || panel.lines.iter().filter(|line| !line.latency_ns.is_empty());
    let decade = |nanos: u64| (nanos.max(1) as f64 / 1_000.0).log10();
    let low = measured().map(|line| decade(line.latency_ns.min())).fold(f64::INFINITY, f64::min);
    let last = QUANTILES[QUANTILES.len() - 1].0;
    let high = measured()
        .map(|line| decade(line.latency_ns.value_at_quantile(last)))
        .fold(f64::NEG_INFINITY, f64::max);
    if low > high {
        return (0, 1);
    }
    // Nanoseconds to hours span about 13 decades, so the casts cannot overflow.
    let (low, high) = (low.floor() as i32, high.ceil() as i32);
    (low, high.max(low + 1))
}

fn draw(canvas: &mut Canvas<'_>, panel: &Panel) {
    let Layout { left, right, top, bottom, .. } = LAYOUT;
    let (low, high) = decades(panel);
    let span = f64::from(high - low);
    let end = nines(QUANTILES[QUANTILES.len() - 1].0);
    let x = |quantile: f64| left + (right - left) * nines(quantile) / end;
    let y = |decade: f64| bottom - (bottom - top) * (decade - f64::from(low)) / span;

    canvas.title(&panel.title);
    for (quantile, label) in QUANTILES {
        canvas.x_grid(x(quantile));
        canvas.x_label(x(quantile), label);
    }
    for decade in low..=high {
        canvas.y_tick(y(f64::from(decade)), &decade_label(decade));
    }
    for (index, line) in panel.lines.iter().enumerate() {
        let points = (0..=POINTS).map(|point| {
            let quantile = 1.0 - 10_f64.powf(-end * f64::from(point) / f64::from(POINTS));
            let nanos = line.latency_ns.value_at_quantile(quantile).max(1) as f64;
            let decade = (nanos / 1_000.0).log10().clamp(f64::from(low), f64::from(high));
            (x(quantile), y(decade))
        });
        canvas.series(index, &line.name, points);
    }
}

/// Formats `10^decade` microseconds in a suitable unit.
fn decade_label(decade: i32) -> String {
    let (power, unit) = match decade {
        ..0 => (decade + 3, "ns"),
        0..3 => (decade, "us"),
        3..6 => (decade - 3, "ms"),
        _ => (decade - 6, "s"),
    };
    format!("{} {unit}", 10_f64.powi(power))
}

#[cfg(test)]
mod tests {
    use weft_plot::assert_well_formed;

    use super::*;
    use crate::stats::histogram;

    #[test]
    fn chart_is_well_formed_with_empty_and_escaped_input() {
        let mut full = histogram();
        (1..10_000).for_each(|value| full.record(value * 1_000).expect("value should be in range"));
        let line = |name: &str, latency_ns: &Histogram<u64>| Line {
            name: name.into(),
            latency_ns: latency_ns.clone(),
        };
        let panel = |lines| Panel { title: "a < b & c".into(), lines };
        let panels = [
            panel(vec![line("weft", &full), line("<peer>", &histogram())]),
            panel(vec![line("nothing", &histogram())]),
            panel(Vec::new()),
        ];
        let chart = svg(&panels);
        assert_well_formed(&chart);
        assert!(chart.contains("a &lt; b &amp; c") && chart.contains("1 us"));
        assert_well_formed(&svg(&[]));
    }

    #[test]
    fn decade_labels_use_suitable_units() {
        assert_eq!(
            [-1, 0, 2, 3, 7].map(decade_label),
            ["100 ns", "1 us", "100 us", "1 ms", "10 s"]
        );
    }
}
