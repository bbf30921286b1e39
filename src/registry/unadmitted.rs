//! The reasons for which a peer serves no replicated values, whatever the state of its replicas.

use std::fmt;

use crate::finding::Finding;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unadmitted {
    /// Other peers exist, but do not admit this one.
    ShutOut(Finding),
    /// It waits for `min-members`, which is part of starting and has its own readiness gate.
    TooFewMembers { live: usize, required: usize },
}

/// Writes the cause and the remedy.
impl fmt::Display for Unadmitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ShutOut(finding) => finding.fmt(f),
            Self::TooFewMembers { live, required } => write!(
                f,
                "{live} of {required} required members are live; check seeds, key and cluster name"
            ),
        }
    }
}
