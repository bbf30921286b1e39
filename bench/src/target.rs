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
    /// The threshold, or `None` for a comparison that is only reported.
    pub(crate) needed: Option<f64>,
    /// Whether the threshold is a minimum instead of a maximum.
    pub(crate) at_least: bool,
    pub(crate) measured: f64,
    /// Whether the target is met.
    pub(crate) holds: Option<bool>,
    /// The spread of a ratio that was measured in rounds. It does not affect the verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) range: Option<RatioRange>,
    /// The 95 % confidence interval of a median. It does not affect the verdict either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) interval: Option<RatioRange>,
}

/// The two ends of a range or an interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct RatioRange {
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl RatioRange {
    /// Divides `value` of each round of `system` by that of the same round of `base`. Returns
    /// `None` if no round has a finite ratio.
    pub(crate) fn of<T>(system: &[T], base: &[T], value: impl Fn(&T) -> f64) -> Option<Self> {
        let ratios = system.iter().zip(base).map(|(system, base)| value(system) / value(base));
        ratios
            .filter(|ratio| ratio.is_finite())
            .map(|ratio| Self { min: ratio, max: ratio })
            .reduce(|a, b| Self { min: a.min.min(b.min), max: a.max.max(b.max) })
    }
}

impl Target {
    /// Returns a comparison without a threshold.
    pub(crate) fn reported(description: impl Into<String>, measured: f64) -> Self {
        let what = description.into();
        Self {
            what,
            needed: None,
            at_least: true,
            measured,
            holds: None,
            range: None,
            interval: None,
        }
    }

    pub(crate) fn at_least(description: impl Into<String>, threshold: f64, measured: f64) -> Self {
        let (needed, holds) = (Some(threshold), Some(measured >= threshold));
        Self { needed, holds, ..Self::reported(description, measured) }
    }

    pub(crate) fn at_most(description: impl Into<String>, threshold: f64, measured: f64) -> Self {
        let (needed, holds) = (Some(threshold), Some(measured <= threshold));
        Self { needed, holds, at_least: false, ..Self::reported(description, measured) }
    }

    #[must_use]
    pub(crate) fn with_range(self, range: Option<RatioRange>) -> Self {
        Self { range, ..self }
    }

    /// Formats the target as a table row.
    fn line(&self) -> String {
        let Self { what: description, measured, .. } = self;
        let verdict = self.holds.map_or("----", |holds| if holds { "pass" } else { "FAIL" });
        let sign = if self.at_least { ">=" } else { "<=" };
        let bound = self.needed.map(|threshold| format!("{sign} {threshold}")).unwrap_or_default();
        let spread = |name, ends: Option<RatioRange>| {
            ends.map(|RatioRange { min, max }| format!(" ({name}: {min:.3} to {max:.3})"))
        };
        let spread = spread("rounds", self.range).or_else(|| spread("interval", self.interval));
        let spread = spread.unwrap_or_default();
        format!("  {verdict}  {measured:>9.3} {bound:<11} {description}{spread}\n")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_pairs_rounds_and_skips_those_without_a_baseline() {
        let range = RatioRange::of(&[4.0, 9.0, 5.0], &[1.0, 3.0, 0.0], f64::clone);
        assert_eq!(range, Some(RatioRange { min: 3.0, max: 4.0 }));
        assert_eq!(RatioRange::of(&[4.0], &[], f64::clone), None);
        let line = Target::at_least("a / b", 3.0, 3.5).with_range(range).line();
        assert!(line.ends_with("a / b (rounds: 3.000 to 4.000)\n"), "{line}");
    }
}
