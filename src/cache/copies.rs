//! Limits on the copies of a cache's values: answers to other peers' loads, and saved files.
//!
//! A process that doubts its values intends to invalidate them. Copies would stay if it ended first.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Shared;
use super::handle::Cache;

/// Long enough for a warm restart. Lifetimes are spread over its second half, so that the entries
/// of a file are not all reloaded together.
const PROBATION_MS_MAX: u64 = 600_000;

/// Each limit applies while its field has clones.
#[derive(Default)]
pub(super) struct CopyLimits {
    quarantine: Arc<()>,
    probation: Arc<()>,
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// While the result is upgraded, this cache answers no peer's load and saves no entry. Upgrade
    /// it before storing a value that only this process knows to be doubtful.
    #[doc(hidden)]
    #[must_use]
    pub fn quarantine(&self) -> Weak<()> {
        Arc::downgrade(&self.shared.copy_limits.quarantine)
    }

    /// Like [`quarantine`](Self::quarantine), but allows copies, which expire within ten minutes.
    #[doc(hidden)]
    #[must_use]
    pub fn probation(&self) -> Weak<()> {
        Arc::downgrade(&self.shared.copy_limits.probation)
    }
}

// Call these after reading a value, which makes a limit that preceded its fill visible.
impl<V: Clone + Send + Sync + 'static> Shared<V> {
    pub(crate) fn is_quarantined(&self) -> bool {
        Arc::strong_count(&self.copy_limits.quarantine) > 1
    }

    pub(crate) fn ttl_of_copy(&self, key: &[u8], ttl: Option<Duration>) -> Option<Duration> {
        let limit = (Arc::strong_count(&self.copy_limits.probation) > 1)
            .then(|| PROBATION_MS_MAX - self.hash(key).0 % (PROBATION_MS_MAX / 2));
        ttl.into_iter().chain(limit.map(Duration::from_millis)).min()
    }
}
