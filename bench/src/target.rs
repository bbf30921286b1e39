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
    /// The spread of a ratio that was measured in rounds. It does not affect the verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) range: Option<RatioRange>,
}

/// The lowest and highest ratio between two systems within one round.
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
    pub(crate) fn at_least(description: impl Into<String>, threshold: f64, measured: f64) -> Self {
        Self {
            what: description.into(),
            needed: threshold,
            at_least: true,
            measured,
            holds: measured >= threshold,
            range: None,
        }
    }

    pub(crate) fn at_most(description: impl Into<String>, threshold: f64, measured: f64) -> Self {
        Self {
            what: description.into(),
            needed: threshold,
            at_least: false,
            measured,
            holds: measured <= threshold,
            range: None,
        }
    }

    #[must_use]
    pub(crate) fn with_range(self, range: Option<RatioRange>) -> Self {
        Self { range, ..self }
    }

    /// Formats the target as a table row.
    fn line(&self) -> String {
        let Self { what: description, needed: threshold, measured, .. } = self;
        let (verdict, bound) =
            (if self.holds { "pass" } else { "FAIL" }, if self.at_least { ">=" } else { "<=" });
        let range = self.range.map_or_else(String::new, |RatioRange { min, max }| {
            format!(" (rounds: {min:.3} to {max:.3})")
        });
        format!("  {verdict}  {measured:>9.3} {bound} {threshold:<8} {description}{range}\n")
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
