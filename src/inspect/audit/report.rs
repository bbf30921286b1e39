//! The progress and result of an audit. They contain keys, but neither values nor digests.

use crate::inspect::message::InspectError;

/// The most mismatches that a report lists, and the most undecided differences.
pub(super) const LISTED_MAX: usize = 1_000;

/// The progress or the result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditReport {
    /// Whether the audit has ended.
    pub is_finished: bool,
    /// The result of the latest request to each member, or `None` before the first.
    pub peers: Vec<(String, Option<Result<(), InspectError>>)>,
    /// Sorted by name.
    pub namespaces: Vec<NamespaceAudit>,
    /// Whether namespaces were left out because there are more than 1,000.
    pub is_truncated: bool,
    /// The first 1,000 confirmed differences.
    pub mismatches: Vec<Difference>,
    /// The first 1,000 differences that lasted, but may be legitimate.
    pub undecided: Vec<Difference>,
}

/// The counts of one namespace in an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceAudit {
    /// The namespace's name.
    pub name: String,
    /// Whether it is a replicated namespace.
    pub replicated: bool,
    /// The peers whose copies are compared. Empty if the namespace cannot be audited.
    pub peers: Vec<String>,
    /// The number of keys that at least two peers had.
    pub compared: u64,
    /// The number of differences that wait for a recheck.
    pub pending: u64,
    /// The number of differences that ended because a copy changed or was removed.
    pub resolved: u64,
    /// The number of confirmed differences.
    pub mismatches: u64,
    /// The number of differences that may be legitimate.
    pub undecided: u64,
    /// Sentences that say which peers or keys were left out, and why.
    pub gaps: Vec<String>,
    /// Whether the gaps are expected: the namespace was not requested by name, and it has either
    /// no digest function or only one peer.
    pub is_skipped: bool,
}

/// A key whose copies differ.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The key's namespace.
    pub namespace: String,
    /// The key.
    pub key: Vec<u8>,
    /// The peers, grouped by their value, with the largest group first. An audit does not read the
    /// source, so the majority may be wrong.
    pub groups: Vec<Vec<String>>,
    /// The reason why the difference is undecided, or `None` for a mismatch.
    pub reason: Option<String>,
}

impl AuditReport {
    /// Returns `true` if the audit has ended, every peer answered, at least one key was compared,
    /// and no difference or unexpected gap remains.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        let is_clean = |namespace: &NamespaceAudit| {
            namespace.mismatches + namespace.undecided == 0
                && (namespace.gaps.is_empty() || namespace.is_skipped)
        };
        self.is_finished
            && !self.is_truncated
            && self.peers.iter().all(|(_, result)| matches!(result, Some(Ok(()))))
            && self.namespaces.iter().any(|namespace| namespace.compared > 0)
            && self.namespaces.iter().all(is_clean)
    }
}
