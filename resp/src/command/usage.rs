//! The counters of `INFO commandstats`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The usage of each command, by name.
pub(crate) type Usages = BTreeMap<&'static str, Usage>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) calls: u64,
    pub(crate) time: Duration,
    /// The calls that ended with an error.
    pub(crate) failed: u64,
    /// The attempts that were refused before they ran, and so are not calls.
    pub(crate) rejected: u64,
}

impl Usage {
    pub(crate) const fn call(time: Duration, has_failed: bool) -> Self {
        Self { calls: 1, time, failed: has_failed as u64, rejected: 0 }
    }

    pub(crate) const fn add(&mut self, other: Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.time = self.time.saturating_add(other.time);
        self.failed = self.failed.saturating_add(other.failed);
        self.rejected = self.rejected.saturating_add(other.rejected);
    }
}
