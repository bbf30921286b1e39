//! Tracks recently failed loads, so that a failing source is not queried on every read.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHash;

/// Keys that are remembered. Beyond them the source is asked more often.
const FAILURES_MAX: usize = 65_536;

/// How loads of a key went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lately {
    /// Well, or there was none.
    Well,
    /// The last one failed a moment ago.
    Failed,
    /// The last one failed, and it is time for another.
    Due,
}

/// The moments until which keys are not to be loaded, in nanoseconds since the system's boot.
#[derive(Debug, Default)]
pub(super) struct Failures(Mutex<HashMap<KeyHash, u64>>);

impl Failures {
    pub(super) fn of(&self, key: KeyHash, now: u64) -> Lately {
        match self.lock().get(&key) {
            None => Lately::Well,
            Some(&until) if until > now => Lately::Failed,
            Some(_) => Lately::Due,
        }
    }

    /// A load has ended.
    pub(super) fn note(&self, key: KeyHash, failed: bool, now: u64, retry_after: Duration) {
        let mut all = self.lock();
        if !failed {
            if !all.is_empty() {
                all.remove(&key);
            }
            return;
        }
        if all.len() >= FAILURES_MAX {
            all.retain(|_, until| *until > now);
        }
        if all.len() < FAILURES_MAX {
            let after = u64::try_from(retry_after.as_nanos()).unwrap_or(u64::MAX);
            all.insert(key, now.saturating_add(after));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<KeyHash, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
