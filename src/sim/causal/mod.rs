//! Randomised tests of causal namespaces, which check vector clocks against true causality.
//!
//! This module has the workload. [`random_run::play_causal`](super::random_run::play_causal) runs
//! it under the faults of one mesh, and `regions::play_causal` under those of several regions.

mod calls;
mod plan;
mod replica;
mod snapshot_dir;
#[cfg(test)]
mod tests;
mod workload;

pub(super) use self::snapshot_dir::SnapshotDir;
pub(super) use self::workload::Workload;
pub use crate::bugs::CausalBug;

/// The bugs that can be injected, by their `weft-sim causal --plant` names.
pub const BUGS: &[(&str, CausalBug)] = &[
    ("claims-unseen", CausalBug::ClaimsUnseen),
    ("omits-seen", CausalBug::OmitsSeen),
    ("keeps-dominated", CausalBug::KeepsDominated),
    ("drops-siblings", CausalBug::DropsSiblings),
    ("counts-overwrites", CausalBug::CountsOverwrites),
    ("ignores-receipts", CausalBug::IgnoresReceipts),
    ("shares-deadline", CausalBug::SharesDeadline),
];

/// The results of one run, or the totals of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The number of writes, deletions and clears that completed.
    pub completed: u64,
    /// The number of reads that were checked.
    pub reads: u64,
    /// The number of those reads that returned two or more siblings.
    pub reads_with_siblings: u64,
    /// The number of writes whose clock had reached the size limit.
    pub full_clocks: u64,
    /// The number of replicas that were opened from a snapshot.
    pub restores: u64,
    /// A description of each invariant violation. Empty if the run passed.
    pub findings: Vec<String>,
}

impl Outcome {
    /// Adds the counters of `other`, but not its findings.
    pub const fn add(&mut self, other: &Self) {
        self.completed += other.completed;
        self.reads += other.reads;
        self.reads_with_siblings += other.reads_with_siblings;
        self.full_clocks += other.full_clocks;
        self.restores += other.restores;
    }

    pub(super) fn failed(finding: String) -> Self {
        Self { findings: vec![finding], ..Self::default() }
    }
}
