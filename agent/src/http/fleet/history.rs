//! The fleet's totals over the last five minutes.
//!
//! The time before the poller started is reconstructed from the samples that each peer keeps.

use std::collections::{BTreeMap, VecDeque};

use weft::inspect::Summary;

use super::rates::Flow;
use crate::http::types::Totals;

const SPAN_MS: u64 = 300_000;
/// The interval between reconstructed points, which is that of the peers' samples.
const STEP_MS: usize = 5_000;

/// The figures of several peers at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sum {
    pub(super) peers_live: u64,
    flow: Option<Flow>,
    staleness_ms: Option<u64>,
    /// Whether some peer has no staleness bound, so that the fleet has none either.
    is_unbounded: bool,
}

impl Sum {
    pub(super) fn add(&mut self, flow: Option<Flow>, staleness_ms: Option<u64>) {
        self.flow = self.flow.into_iter().chain(flow).reduce(Flow::plus);
        self.staleness_ms = self.staleness_ms.max(staleness_ms);
        self.is_unbounded |= staleness_ms.is_none();
    }

    pub(super) fn totals(&self, at_ms: u64) -> Totals {
        Totals {
            at_ms,
            peers_live: self.peers_live,
            staleness_ms: self.staleness_ms.filter(|_| !self.is_unbounded),
            invalidations_per_s: self.flow.map(|flow| flow.issued.round()),
            applied_per_s: self.flow.map(|flow| flow.applied.round()),
            hit_ratio: self.flow.and_then(Flow::hit_ratio),
        }
    }
}

pub(super) struct History {
    started_ms: u64,
    earlier: BTreeMap<u64, Sum>,
    recent: VecDeque<Totals>,
}

impl History {
    pub(super) const fn new(started_ms: u64) -> Self {
        Self { started_ms, earlier: BTreeMap::new(), recent: VecDeque::new() }
    }

    /// Adds the samples in `summary`, which arrived at `now_ms`. Call this once per peer.
    pub(super) fn backfill(&mut self, summary: &Summary, now_ms: u64, is_self: bool) {
        let first_ms = self.started_ms.saturating_sub(SPAN_MS);
        for at_ms in (first_ms..self.started_ms).step_by(STEP_MS) {
            let age_ms = now_ms.saturating_sub(at_ms);
            let Some(index) = summary.history.iter().rposition(|sample| sample.age_ms >= age_ms)
            else {
                continue;
            };
            let before = &summary.history[index];
            let (after_ms, counters, staleness_ms) = summary
                .history
                .get(index + 1)
                .map_or((0, summary.counters, summary.staleness_ms), |after| {
                    (after.age_ms, after.counters, after.staleness_ms)
                });
            let flow = Flow::between(&before.counters, &counters, before.age_ms - after_ms);
            let sum = self.earlier.entry(at_ms).or_default();
            sum.add(Some(flow), staleness_ms);
            if is_self {
                sum.peers_live = before.members_live;
            }
        }
    }

    /// Appends the current totals, and drops those that are too old.
    pub(super) fn push(&mut self, totals: Totals) {
        let first_ms = totals.at_ms.saturating_sub(SPAN_MS);
        self.earlier.retain(|&at_ms, _| at_ms >= first_ms);
        self.recent.retain(|totals| totals.at_ms >= first_ms);
        self.recent.push_back(totals);
    }

    /// Returns the points, oldest first. They begin no earlier than this peer's own samples.
    pub(super) fn points(&self) -> Vec<Totals> {
        let earlier = self.earlier.iter().filter(|(_, sum)| sum.peers_live > 0);
        earlier.map(|(&at_ms, sum)| sum.totals(at_ms)).chain(self.recent.iter().copied()).collect()
    }
}
