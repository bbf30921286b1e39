//! Tracks recently failed loads, so that a failing source is not queried on every read.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHash;

/// The maximum number of failed keys that are tracked. Further keys are retried without backoff.
const FAILURES_MAX: usize = 65_536;

/// The backoff state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lately {
    /// The last load succeeded, or there has been none.
    Well,
    /// The last load failed, and the retry interval has not elapsed.
    Failed,
    /// The last load failed, and a retry is due.
    Due,
}

/// For each failed key, the time of its next retry in nanoseconds since system boot.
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

    /// Records the outcome of a load.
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
