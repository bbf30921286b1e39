//! SVG line charts of measurements by mesh size, stacked vertically.
//!
//! The x axis shows peers on a logarithmic scale. The y axis is linear and starts at zero.

use weft_plot::{Canvas, Layout};

/// A named series of (peers, value) points, sorted by peers.
pub(crate) struct Line {
    pub(crate) name: &'static str,
    pub(crate) points: Vec<(f64, f64)>,
}

/// Series that share a y axis.
pub(crate) struct Panel {
    pub(crate) title: &'static str,
    pub(crate) lines: Vec<Line>,
}

const LAYOUT: Layout = Layout {
    width: 640.0,
    height: 280.0,
    left: 60.0,
    right: 540.0,
    top: 40.0,
    bottom: 244.0,
    legend: 552.0,
};
/// Number of intervals on the y axis.
const Y_INTERVALS: u32 = 4;

/// Renders the panels as an SVG document.
pub(crate) fn svg(panels: &[Panel]) -> String {
    LAYOUT.render(panels, draw)
}

/// Rounds `value` up to 1, 2 or 5 times a power of ten.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(1e-9).log10().floor());
    let factors = [1.0, 2.0, 5.0, 10.0];
    factors.into_iter().map(|factor| factor * power).find(|&top| top >= value).unwrap_or(value)
}

fn draw(canvas: &mut Canvas<'_>, panel: &Panel) {
    let Layout { left, right, top, bottom, .. } = LAYOUT;
    let points = || panel.lines.iter().flat_map(|line| &line.points);
    let y_max = round_up(points().map(|&(_, value)| value).fold(0.0, f64::max));
    let logs = || points().map(|(peers, _)| peers.log10());
    let low = logs().fold(f64::INFINITY, f64::min);
    let span = (logs().fold(f64::NEG_INFINITY, f64::max) - low).max(1e-9);
    let x = |peers: f64| left + (right - left) * (peers.log10() - low) / span;
    let y = |value: f64| bottom - (bottom - top) * value / y_max;

    canvas.title(panel.title);
    for step in 0..=Y_INTERVALS {
        let value = y_max * f64::from(step) / f64::from(Y_INTERVALS);
        canvas.y_tick(y(value), &value.to_string());
    }
    for &(peers, _) in panel.lines.iter().take(1).flat_map(|line| &line.points) {
        canvas.x_label(x(peers), &peers.to_string());
    }
    for (index, line) in panel.lines.iter().enumerate() {
        let points = line.points.iter().map(|&(peers, value)| (x(peers), y(value)));
        canvas.series(index, line.name, points);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_scaled_to_the_panel() {
        let line = Line { name: "packets", points: vec![(5.0, 0.0), (50.0, 7.0), (500.0, 18.4)] };
        let chart = svg(&[Panel { title: "idle", lines: vec![line] }]);
        assert!(chart.contains("M60.0 244.0L300.0 172.6L540.0 56.3"), "{chart}");
        assert!(chart.contains(">20<") && chart.contains(">500<"));
        assert!(!chart.contains("NaN") && !chart.contains("inf"));
    }

    #[test]
    fn y_axis_ends_at_round_number() {
        assert_eq!([0.3, 1.0, 1.1, 18.4, 51.0].map(round_up), [0.5, 1.0, 2.0, 20.0, 100.0]);
    }
}
