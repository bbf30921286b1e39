//! Performance targets: a measured value, its threshold and the verdict.
//!
//! Every benchmark lists its targets in the JSON field `ratios`. A missed target does not change
//! the exit code, because results depend on the machine and its load.

use serde::Serialize;

/// A performance target and its measured value.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Target {
    /// Description of the measured quantity.
    pub(crate) what: String,
    /// The threshold.
    pub(crate) needed: f64,
    /// Whether the threshold is a minimum instead of a maximum.
    pub(crate) at_least: bool,
    pub(crate) measured: f64,
    /// Whether the target is met.
    pub(crate) holds: bool,
}

impl Target {
    pub(crate) fn at_least(description: impl Into<String>, threshold: f64, measured: f64) -> Self {
        Self {
            what: description.into(),
            needed: threshold,
            at_least: true,
            measured,
            holds: measured >= threshold,
        }
    }

    pub(crate) fn at_most(description: impl Into<String>, threshold: f64, measured: f64) -> Self {
        Self {
            what: description.into(),
            needed: threshold,
            at_least: false,
            measured,
            holds: measured <= threshold,
        }
    }

    /// Formats the target as a table row.
    fn line(&self) -> String {
        let Self { what: description, needed: threshold, measured, .. } = self;
        let (verdict, bound) =
            (if self.holds { "pass" } else { "FAIL" }, if self.at_least { ">=" } else { "<=" });
        format!("  {verdict}  {measured:>9.3} {bound} {threshold:<8} {description}\n")
    }
}

/// Renders `targets` as a table with a heading, or as an empty string if there are none.
#[must_use]
pub(crate) fn table(targets: &[Target]) -> String {
    if targets.is_empty() {
        return String::new();
    }
    let lines: String = targets.iter().map(Target::line).collect();
    format!("\nPerformance targets\n{lines}")
}
