//! Minimal SVG writer for the charts of `weft-bench` and `weft-sim`.
//!
//! Callers choose the scales and pass coordinates in pixels. This crate writes the markup, escapes
//! text and keeps the style consistent.

use std::fmt::Write as _;

/// Series colours from Okabe and Ito's palette, which colour-blind readers can distinguish.
pub const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"];

/// An SVG document under construction.
#[derive(Debug)]
pub struct Svg(String);

impl Svg {
    /// Starts a document with a white background.
    #[must_use]
    pub fn new(width: f64, height: f64) -> Self {
        Self(format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" font-size=\"12\">\n\
             <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
        ))
    }

    /// Draws a bold title that starts at `x`.
    pub fn title(&mut self, x: f64, title: &str) {
        let (style, title) = ("font-size=\"14\" font-weight=\"bold\"", escape(title));
        writeln!(self.0, "<text x=\"{x}\" y=\"24\" {style}>{title}</text>").ok();
    }

    /// Draws a horizontal bar with its name on the left and its value on the right.
    pub fn bar(&mut self, (x, y): (f64, f64), length: f64, colour: &str, name: &str, value: f64) {
        let (name_x, value_x, baseline) = (x - 8.0, x + length + 6.0, y + 12.0);
        let name = escape(name);
        writeln!(
            self.0,
            "<text x=\"{name_x}\" y=\"{baseline}\" text-anchor=\"end\">{name}</text>\
             <rect x=\"{x}\" y=\"{y}\" width=\"{length:.1}\" height=\"14\" fill=\"{colour}\"/>\
             <text x=\"{value_x:.1}\" y=\"{baseline}\">{value:.1}</text>"
        )
        .ok();
    }

    /// Closes the document and returns its markup.
    #[must_use]
    pub fn finish(self) -> String {
        self.0 + "</svg>\n"
    }
}

/// The geometry of one panel of a line chart, in pixels from the panel's top left corner.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// Width of the panel.
    pub width: f64,
    /// Height of the panel.
    pub height: f64,
    /// Left edge of the plot area.
    pub left: f64,
    /// Right edge of the plot area.
    pub right: f64,
    /// Top edge of the plot area.
    pub top: f64,
    /// Bottom edge of the plot area.
    pub bottom: f64,
    /// Left edge of the legend.
    pub legend: f64,
}

impl Layout {
    /// Calls `draw` for each panel and returns a document with the panels stacked vertically.
    pub fn render<P>(self, panels: &[P], draw: impl Fn(&mut Canvas<'_>, &P)) -> String {
        let mut svg = Svg::new(self.width, self.height * panels.len().max(1) as f64);
        for (index, panel) in panels.iter().enumerate() {
            writeln!(svg.0, "<g transform=\"translate(0 {})\">", self.height * index as f64).ok();
            draw(&mut Canvas { svg: &mut svg, layout: self }, panel);
            svg.0.push_str("</g>\n");
        }
        svg.finish()
    }
}

/// The drawing surface of one panel.
#[derive(Debug)]
pub struct Canvas<'a> {
    svg: &'a mut Svg,
    layout: Layout,
}

impl Canvas<'_> {
    /// Draws the title above the plot area.
    pub fn title(&mut self, title: &str) {
        self.svg.title(self.layout.left, title);
    }

    /// Draws a vertical grid line.
    pub fn x_grid(&mut self, x: f64) {
        let Layout { top, bottom, .. } = self.layout;
        writeln!(self.svg.0, "<path d=\"M{x:.1} {top}V{bottom}\" stroke=\"#ddd\"/>").ok();
    }

    /// Draws a label below the plot area.
    pub fn x_label(&mut self, x: f64, label: &str) {
        let (y, label) = (self.layout.bottom + 18.0, escape(label));
        writeln!(self.svg.0, "<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{label}</text>")
            .ok();
    }

    /// Draws a horizontal grid line with a label on its left.
    pub fn y_tick(&mut self, y: f64, label: &str) {
        let Layout { left, right, .. } = self.layout;
        writeln!(self.svg.0, "<path d=\"M{left} {y:.1}H{right}\" stroke=\"#ddd\"/>").ok();
        let (x, y, label) = (left - 8.0, y + 4.0, escape(label));
        writeln!(self.svg.0, "<text x=\"{x}\" y=\"{y:.1}\" text-anchor=\"end\">{label}</text>")
            .ok();
    }

    /// Draws a line through `points`, and its legend entry. `index` selects the colour and the row
    /// of the legend.
    pub fn series(&mut self, index: usize, name: &str, points: impl Iterator<Item = (f64, f64)>) {
        let colour = COLOURS[index % COLOURS.len()];
        let mut path = String::new();
        for (x, y) in points {
            let command = if path.is_empty() { 'M' } else { 'L' };
            write!(path, "{command}{x:.1} {y:.1}").ok();
        }
        let style = format!("fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"");
        writeln!(self.svg.0, "<path d=\"{path}\" {style}/>").ok();
        let (x, y) = (self.layout.legend, self.layout.top + 14.0 + 20.0 * index as f64);
        let name = escape(name);
        writeln!(self.svg.0, "<text x=\"{x}\" y=\"{y}\" fill=\"{colour}\">{name}</text>").ok();
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Checks the markup of a chart in tests.
///
/// # Panics
/// If elements are not closed in order, text contains a bare angle bracket, or a coordinate is not
/// finite.
pub fn assert_well_formed(svg: &str) {
    let mut open = Vec::new();
    for element in svg.split('<').skip(1) {
        let (tag, text) = element.split_once('>').expect("tag should be terminated");
        assert!(!text.contains('>'), "bare bracket in {text:?}");
        assert_eq!(tag.matches('"').count() % 2, 0, "unbalanced quote in {tag:?}");
        if let Some(name) = tag.strip_prefix('/') {
            assert_eq!(open.pop(), Some(name));
        } else if !tag.ends_with('/') {
            open.push(tag.split(' ').next().expect("tag should have a name"));
        }
    }
    assert!(open.is_empty(), "unclosed elements: {open:?}");
    assert!(!svg.contains("NaN") && !svg.contains("inf"));
}
