//! The parameters of the causal workload, drawn from a seed.

use std::time::Duration;

use crate::sim::rng::Draw;

/// The operations and events that a run includes.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    pub(super) keys: usize,
    /// The mean time between calls, in each mesh.
    pub(super) call_interval: Duration,
    /// The mean time between two reopenings of a replica, in each mesh.
    pub(super) reopen_interval: Duration,
    /// Whether every write sees the previous write of its key, so that nothing is concurrent.
    pub(super) is_sequential: bool,
    /// Whether the namespace has a resolver, rather than last-writer-wins.
    pub(super) has_resolver: bool,
    pub(super) has_clears: bool,
    /// Whether some values expire. Otherwise replicas save and restore snapshots. The two exclude
    /// each other because a snapshot ages in real time.
    pub(super) has_expiry: bool,
}

impl Plan {
    pub(super) fn draw(rng: &mut Draw) -> Self {
        // Each opening is a new actor, so frequent ones with few keys fill the clocks.
        let has_churn = rng.chance(0.2);
        let is_sequential = !has_churn && rng.chance(0.15);
        Self {
            keys: if has_churn { 1 } else { *rng.pick(&[4, 12, 40]) },
            call_interval: Duration::from_millis(*rng.pick(&[40, 100])),
            reopen_interval: Duration::from_millis(if has_churn { 100 } else { 2_000 }),
            is_sequential,
            has_resolver: rng.chance(0.5),
            has_clears: !is_sequential && !has_churn && rng.chance(0.2),
            has_expiry: rng.chance(0.5),
        }
    }

    /// Half of the keys are only ever set, which allows the strictest checks.
    pub(super) const fn is_deletable(&self, key: usize) -> bool {
        !self.is_sequential && key % 2 == 1
    }

    pub(super) const fn expires(&self, key: usize) -> bool {
        self.has_expiry && !self.is_sequential && key % 4 == 3
    }
}
