//! The state that services publish for the status of the mesh, and for each other.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};

use crate::finding::Finding;
use crate::region_traffic::RegionTraffic;

/// It stays empty in a mesh that has only caches.
#[derive(Default)]
pub(crate) struct ServiceReports {
    /// The findings of strong mode, each with the time from which it is reported.
    pub(crate) strong_findings: ArcSwap<Vec<(std::time::Instant, Finding)>>,
    /// Why this peer does not serve replicated values, if it does not.
    pub(crate) refusal: ArcSwapOption<Unadmitted>,
    /// The current warnings of this peer's gateway, if it runs one.
    pub(crate) gateway_warnings: ArcSwap<Vec<String>>,
    /// The counters of this peer's gateway, with one entry per configured link.
    region_traffic: Mutex<BTreeMap<String, RegionTraffic>>,
    unmet_members: Mutex<BTreeMap<String, u64>>,
}

impl ServiceReports {
    pub(crate) fn region_traffic(&self) -> MutexGuard<'_, BTreeMap<String, RegionTraffic>> {
        self.region_traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the names and generations of the members that this peer's gateway knew before its restart,
    /// and still waits for.
    pub(crate) fn unmet_members(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.unmet_members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A reason for which a peer serves no replicated values, whatever the state of its replicas.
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
