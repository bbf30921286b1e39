//! The result of one contender in one throughput scenario.
//!
//! The JSON field names are a stable interface that scripts depend on.

use std::collections::BTreeMap;

use serde::Serialize;

use super::contender::Kind;
use super::paired::Estimate;

/// A contender's category in the JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowKind {
    /// Weft.
    Weft,
    /// A third-party cache with eviction.
    Peer,
    /// An upper bound: a contender that is read-only or does not evict.
    Bound,
}

impl From<Kind> for RowKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Weft => Self::Weft,
            Kind::Competitor => Self::Peer,
            Kind::Prototype | Kind::Map | Kind::ReadOnly => Self::Bound,
        }
    }
}

/// One contender's results in a throughput scenario, as medians over rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) kind: RowKind,
    /// Millions of operations per second, by thread count.
    pub(crate) mops: BTreeMap<String, f64>,
    /// CPU nanoseconds per operation, by thread count, including background threads. Hardly
    /// affected by other load, or by time that the contender spends blocked on its own locks.
    pub(crate) cpu_ns: BTreeMap<String, f64>,
    /// The samples behind `cpu_ns`, one per round.
    #[serde(skip)]
    pub(crate) round_cpu_ns: BTreeMap<usize, Vec<f64>>,
    /// Latency of single operations at the highest thread count, including timer overhead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p50_ns: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p99_ns: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p999_ns: Option<u64>,
    /// Hits per read, over all slices that do not time single operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hit_ratio: Option<f64>,
    /// Final entry count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resident: Option<usize>,
    /// Configured capacity in entries.
    pub(crate) capacity: usize,
    /// Millions of removals per second, concurrent with the reader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) removes_mops: Option<f64>,
    /// The reader's throughput without concurrent removals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) calm_mops: Option<f64>,
}

impl Row {
    /// Returns this contender's operations per CPU time, relative to those of `baseline`.
    #[must_use]
    pub(crate) fn relative_to(&self, baseline: &Self, threads: usize) -> Option<Estimate> {
        Estimate::of_speed(self.round_cpu_ns.get(&threads)?, baseline.round_cpu_ns.get(&threads)?)
    }

    /// Returns whether the contender stayed within its capacity, allowing 0.5 % for a temporary
    /// overshoot by concurrent inserts.
    #[must_use]
    pub(crate) fn is_within_capacity(&self) -> bool {
        self.resident.is_none_or(|resident| resident <= self.capacity + self.capacity / 200)
    }
}
