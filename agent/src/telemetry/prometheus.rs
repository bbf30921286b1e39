//! Encoder for the Prometheus text exposition format, version 0.0.4.
//!
//! Families are written in the order given, each with one `HELP` and one `TYPE` line. Help texts
//! and label values are escaped. Metric and label names are constants, so they are only asserted
//! to be valid.

use std::fmt::{self, Write as _};

use weft::status::{Family, MetricKind};

/// The content type that scrapers expect.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders the body of a scrape response.
pub(crate) fn render(families: &[Family]) -> String {
    let mut out = String::new();
    for family in families {
        write_family(&mut out, family).expect("invariant: writing to a String cannot fail");
    }
    out
}

fn write_family(out: &mut String, family: &Family) -> fmt::Result {
    let Family { name, help, kind, samples, times } = family;
    debug_assert!(is_metric_name(name), "not a metric name: {name}");
    let kind = match kind {
        MetricKind::Counter => "counter",
        MetricKind::Gauge => "gauge",
        MetricKind::Histogram => "histogram",
    };
    write!(out, "# HELP {name} ")?;
    write_escaped(out, help, false)?;
    write!(out, "\n# TYPE {name} {kind}\n")?;
    for (labels, value) in samples {
        write_sample(out, (name, ""), labels, *value)?;
    }
    for (labels, times) in times {
        let (count, sum) = times.total();
        // Counts convert to `f64` exactly up to 2^53.
        let bounds = times.cumulative().map(|(bound, count)| (Number(bound).to_string(), count));
        for (bound, count) in bounds.chain([("+Inf".to_owned(), count)]) {
            let mut labels = labels.clone();
            labels.push(("le", bound));
            write_sample(out, (name, "_bucket"), &labels, count as f64)?;
        }
        write_sample(out, (name, "_sum"), labels, sum.as_secs_f64())?;
        write_sample(out, (name, "_count"), labels, count as f64)?;
    }
    Ok(())
}

fn write_sample(
    out: &mut String,
    (name, suffix): (&str, &str),
    labels: &[(&'static str, String)],
    value: f64,
) -> fmt::Result {
    write!(out, "{name}{suffix}")?;
    let mut separator = '{';
    for (label, text) in labels {
        debug_assert!(is_metric_name(label) && !label.contains(':'), "not a label: {label}");
        write!(out, "{separator}{label}=\"")?;
        write_escaped(out, text, true)?;
        out.push('"');
        separator = ',';
    }
    if separator == ',' {
        out.push('}');
    }
    writeln!(out, " {}", Number(value))
}

/// Escapes backslashes and line feeds, and also double quotes if `quote` is set, as label values
/// require.
fn write_escaped(out: &mut String, text: &str, quote: bool) -> fmt::Result {
    for c in text.chars() {
        match c {
            '\\' => out.write_str("\\\\")?,
            '\n' => out.write_str("\\n")?,
            '"' if quote => out.write_str("\\\"")?,
            c => out.write_char(c)?,
        }
    }
    Ok(())
}

fn is_metric_name(name: &str) -> bool {
    let first = |b: u8| b.is_ascii_alphabetic() || b == b'_' || b == b':';
    name.bytes().next().is_some_and(first) && name.bytes().all(|b| first(b) || b.is_ascii_digit())
}

/// Formats a float, using the Prometheus spellings of NaN and infinity.
struct Number(f64);

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_nan() {
            f.write_str("NaN")
        } else if self.0.is_infinite() {
            f.write_str(if self.0 > 0.0 { "+Inf" } else { "-Inf" })
        } else {
            write!(f, "{}", self.0)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft::status::Times;

    use super::*;

    #[test]
    fn families_render_with_escaped_help_and_labels() {
        let families = [
            Family {
                name: "a_total",
                help: "Counts \\ and\nlines.",
                kind: MetricKind::Counter,
                samples: vec![(Vec::new(), 9_007_199_254_740_992.0)],
                times: Vec::new(),
            },
            Family {
                name: "b",
                help: "Gauge \"quoted\".",
                kind: MetricKind::Gauge,
                samples: vec![
                    (vec![("x", "q\"b\\n\n".into()), ("y", "ü".into())], 0.5),
                    (vec![("x", String::new())], 0.0),
                ],
                times: Vec::new(),
            },
        ];
        assert_eq!(
            render(&families),
            "# HELP a_total Counts \\\\ and\\nlines.\n\
             # TYPE a_total counter\n\
             a_total 9007199254740992\n\
             # HELP b Gauge \"quoted\".\n\
             # TYPE b gauge\n\
             b{x=\"q\\\"b\\\\n\\n\",y=\"ü\"} 0.5\n\
             b{x=\"\"} 0\n"
        );
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let mut times = Times::default();
        times.note(Duration::from_millis(2));
        times.note(Duration::from_secs(100));
        let times = vec![(vec![("x", "y".to_owned())], times)];
        let (name, help, samples) = ("a_seconds", "Times.", Vec::new());
        let text = render(&[Family { name, help, kind: MetricKind::Histogram, samples, times }]);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert_eq!(
            lines[..2],
            ["# TYPE a_seconds histogram", "a_seconds_bucket{x=\"y\",le=\"0.0001\"} 0"]
        );
        assert!(lines.contains(&"a_seconds_bucket{x=\"y\",le=\"0.003\"} 1"), "{text}");
        let last = [
            "a_seconds_bucket{x=\"y\",le=\"+Inf\"} 2",
            "a_seconds_sum{x=\"y\"} 100.002",
            "a_seconds_count{x=\"y\"} 2",
        ];
        assert_eq!(lines[lines.len() - 3..], last);
    }

    #[test]
    fn non_finite_floats_use_prometheus_spelling() {
        let display = |value| Number(value).to_string();
        assert_eq!(display(f64::NAN), "NaN");
        assert_eq!(display(f64::INFINITY), "+Inf");
        assert_eq!(display(f64::NEG_INFINITY), "-Inf");
        assert_eq!(display(3.0), "3");
    }

    #[test]
    fn empty_input_renders_empty_string() {
        assert_eq!(render(&[]), "");
    }
}
