//! The four headline figures of the fleet, and their history as bar heights.

use super::units::{count, millis, percent};
use crate::http::types::{FleetDocument, Totals};

/// The shortest time that one bar covers. Peers report at most once a second.
const BAR_MS_MIN: u64 = 1000;
/// Samples are about five seconds apart, so an interval of more than two is a gap in the history.
const SAMPLE_LIFETIME_MS: u64 = 11_000;

/// A headline figure.
pub(in crate::cli) struct Tile {
    pub(in crate::cli) title: &'static str,
    pub(in crate::cli) value: String,
    sample: fn(&Totals) -> Option<f64>,
    /// Combines the samples of one bar, keeping the one that an operator must not miss.
    extreme: fn(f64, f64) -> f64,
    /// The least value that fills a bar.
    ceiling_min: f64,
}

pub(in crate::cli) fn of(document: &FleetDocument) -> [Tile; 4] {
    let members = document.peers.iter().filter(|peer| peer.state != "left").count();
    let tile = |title, sample: fn(&Totals) -> Option<f64>, format: &dyn Fn(f64) -> String| Tile {
        title,
        value: sample(&document.now).map_or_else(|| "unknown".to_owned(), format),
        sample,
        extreme: f64::max,
        ceiling_min: 1.0,
    };
    let of_members = |live| format!("{live} of {members}");
    let live = tile("Live peers", |totals| Some(totals.peers_live as f64), &of_members);
    let staleness = tile("Worst staleness", |totals| Some(totals.staleness_ms? as f64), &millis);
    [
        Tile { extreme: f64::min, ceiling_min: members as f64, ..live },
        // A healthy mesh stays within a few seconds, which should not look like a spike.
        Tile { ceiling_min: 5000.0, ..staleness },
        tile("Invalidations/s", |totals| totals.invalidations_per_s, &count),
        Tile { extreme: f64::min, ..tile("Hit ratio", |totals| totals.hit_ratio, &percent) },
    ]
}

impl Tile {
    /// Divides the history into `bars` equal intervals, oldest first, and returns their heights
    /// from 1 to `height`. An interval without a known value has no bar.
    pub(in crate::cli) fn bars(
        &self,
        history: &[Totals],
        bars: u64,
        height: u64,
    ) -> Vec<Option<u64>> {
        let (Some(first), Some(last)) = (history.first(), history.last()) else {
            return Vec::new();
        };
        let span_ms = last.at_ms.saturating_sub(first.at_ms).saturating_add(1);
        let bar_ms = span_ms.div_ceil(bars.max(1)).max(BAR_MS_MIN);
        let value = |bars_ago: u64| {
            let end_ms = last.at_ms.checked_sub(bars_ago.saturating_mul(bar_ms))?;
            let earlier = &history[..history.partition_point(|totals| totals.at_ms <= end_ms)];
            let age_ms = |totals: &Totals| end_ms.saturating_sub(totals.at_ms);
            let within = earlier.iter().rev().take_while(|totals| age_ms(totals) < bar_ms);
            let latest = earlier.last().filter(|totals| age_ms(totals) < SAMPLE_LIFETIME_MS);
            within.chain(latest).filter_map(self.sample).reduce(self.extreme)
        };
        let values: Vec<Option<f64>> = (0..bars).rev().map(value).collect();
        let ceiling = values.iter().flatten().copied().fold(self.ceiling_min, f64::max);
        let scale = |value: f64| 1 + (value / ceiling * height.saturating_sub(1) as f64) as u64;
        values.into_iter().map(|value| value.map(scale)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_keep_spikes_and_leave_gaps_empty() {
        let sample = |(at_s, rate): (u64, f64)| Totals {
            at_ms: 1_000_000 + at_s * 1000,
            invalidations_per_s: Some(rate),
            ..Totals::default()
        };
        let history = [(0, 0.0), (11, 70.0), (12, 0.0), (34, 30.0), (39, 10.0)].map(sample);
        let [_, _, invalidations, hit_ratio] = of(&FleetDocument::default());
        assert_eq!(invalidations.bars(&history, 4, 8), [Some(1), Some(8), None, Some(4)]);
        assert_eq!(hit_ratio.bars(&history, 2, 8), [None, None]);
    }
}
