//! Results, their targets, and the table that shows them.

use serde::Serialize;

/// A goal for Weft's figure, compared with the baseline.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    None,
    RatioAtLeast(f64),
    RatioAtMost(f64),
    ValueAtMost(f64),
    RatioAndValueAtMost(f64, f64),
    /// Limits the difference from the baseline.
    ExcessAtMost(f64),
}

impl Target {
    /// Returns the target as text, and whether it is met.
    fn judge(self, weft: f64, baseline: f64) -> Option<(String, bool)> {
        let ratio = weft / baseline;
        Some(match self {
            Self::None => return None,
            Self::RatioAtLeast(min) => (format!("ratio >= {min}"), ratio >= min),
            Self::RatioAtMost(max) => (format!("ratio <= {max}"), ratio <= max),
            Self::ValueAtMost(max) => (format!("Weft <= {max}"), weft <= max),
            Self::RatioAndValueAtMost(ratio_max, max) => {
                (format!("ratio <= {ratio_max}, Weft <= {max}"), ratio <= ratio_max && weft <= max)
            }
            Self::ExcessAtMost(max) => (format!("difference <= {max}"), weft - baseline <= max),
        })
    }
}

/// The label, figure and target of one measurement of one system in one round.
pub(crate) struct Sample(pub(crate) &'static str, pub(crate) f64, pub(crate) Target);

/// One measurement in all rounds. The baseline is etcd, unless the label names another.
#[derive(Serialize)]
pub(crate) struct Row {
    label: &'static str,
    weft: f64,
    baseline: f64,
    ratio: f64,
    target: Option<String>,
    is_met: Option<bool>,
    weft_rounds: Vec<f64>,
    baseline_rounds: Vec<f64>,
}

impl Row {
    pub(crate) fn new(
        label: &'static str,
        target: Target,
        weft_rounds: Vec<f64>,
        baseline_rounds: Vec<f64>,
    ) -> Self {
        let (weft, baseline) = (median(&weft_rounds), median(&baseline_rounds));
        let (target, is_met) = target.judge(weft, baseline).unzip();
        let ratio = weft / baseline;
        Self { label, weft, baseline, ratio, target, is_met, weft_rounds, baseline_rounds }
    }
}

/// Combines the samples of each round into rows. There must be at least one round.
pub(crate) fn rows(weft: &[Vec<Sample>], etcd: &[Vec<Sample>]) -> Vec<Row> {
    let row = |(index, &Sample(label, _, target)): (usize, &Sample)| {
        let figures = |rounds: &[Vec<Sample>]| rounds.iter().map(|round| round[index].1).collect();
        Row::new(label, target, figures(weft), figures(etcd))
    };
    weft[0].iter().enumerate().map(row).collect()
}

pub(crate) fn print_table(rows: &[Row]) {
    println!("{:<44}{:>10}{:>10}{:>7}  Target", "", "Weft", "etcd", "Ratio");
    for Row { label, weft, baseline, ratio, target, is_met, .. } in rows {
        let digits = if weft.max(*baseline) < 1_000.0 { 2 } else { 0 };
        let verdict = is_met.map_or("", |is_met| if is_met { "met" } else { "NOT MET" });
        let target = target.as_deref().unwrap_or_default();
        let figures = format!("{weft:>10.digits$}{baseline:>10.digits$}{ratio:>7.2}");
        println!("{}", format!("{label:<44}{figures}  {target:<24}{verdict}").trim_end());
    }
}

/// Returns the median of at least one figure.
pub(crate) fn median(figures: &[f64]) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}
