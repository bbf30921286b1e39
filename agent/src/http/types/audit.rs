//! JSON types of `GET /v1/audit` and `POST /v1/audit`.
//!
//! They contain keys, but neither values nor digests.

use serde::{Deserialize, Serialize};

use super::fleet::Report;

/// The body of `POST /v1/audit`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AuditRequest {
    /// Empty for every namespace that can be audited.
    pub(crate) namespaces: Vec<String>,
    /// Whether to compare every key instead of a sample.
    pub(crate) full: bool,
    /// The number of keys to sample in each namespace.
    pub(crate) sample: Option<u32>,
    /// The maximum number of keys to read from a peer per second.
    pub(crate) rate: Option<u32>,
    /// The times after the scan at which differences are checked again.
    pub(crate) recheck_ms: Option<Vec<u64>>,
}

/// The response to `GET /v1/audit` and `POST /v1/audit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AuditDocument {
    pub(crate) schema: u32,
    /// The latest audit, or `null` if this agent has run none.
    pub(crate) audit: Option<AuditRun>,
}

/// The progress or the result of one audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AuditRun {
    /// Counts this agent's audits, from 1.
    pub(crate) id: u64,
    /// Unix milliseconds on the serving peer's clock.
    pub(crate) started_at_ms: u64,
    /// The duration so far.
    pub(crate) took_ms: u64,
    /// Whether it compares every key.
    pub(crate) full: bool,
    pub(crate) outcome: AuditOutcome,
    /// One sentence, such as `2 of 1000 compared keys differ between peers`.
    pub(crate) verdict: String,
    /// Sorted by name.
    pub(crate) peers: Vec<AuditPeer>,
    /// Sorted by name.
    pub(crate) namespaces: Vec<AuditNamespace>,
    /// At most 1,000. `namespaces` has the totals.
    pub(crate) mismatches: Vec<AuditDifference>,
    /// At most 1,000. `namespaces` has the totals.
    pub(crate) undecided: Vec<AuditDifference>,
}

/// The overall result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditOutcome {
    Running,
    /// Every peer answered, and all compared copies agree.
    Consistent,
    Mismatch,
    /// No mismatch was confirmed, but something could not be compared or decided.
    Inconclusive,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AuditPeer {
    pub(crate) name: String,
    pub(crate) report: Report,
}

/// The counts of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AuditNamespace {
    pub(crate) namespace: String,
    pub(crate) replicated: bool,
    /// The peers whose copies are compared.
    pub(crate) peers: Vec<String>,
    /// The number of keys that at least two peers had.
    pub(crate) compared: u64,
    /// The number of differences that wait for a recheck.
    pub(crate) pending: u64,
    /// The number of differences that disappeared before the last recheck.
    pub(crate) resolved: u64,
    pub(crate) mismatches: u64,
    pub(crate) undecided: u64,
    /// Sentences that say what could not be audited, and why.
    pub(crate) gaps: Vec<String>,
}

/// A key whose copies differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AuditDifference {
    pub(crate) namespace: String,
    /// `null` unless the key is UTF-8.
    pub(crate) key: Option<String>,
    /// Set instead of `key` otherwise.
    pub(crate) key_hex: Option<String>,
    /// The peers, grouped by the value that they have. The largest group is first.
    pub(crate) groups: Vec<Vec<String>>,
    /// For a mismatch, the command that repairs it.
    pub(crate) remedy: Option<String>,
    /// For an undecided difference, the reason.
    pub(crate) reason: Option<String>,
}
