//! Tracks recently failed loads, so that a failing source is not queried on every read.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHash;

/// The maximum number of failed keys that are tracked. Further keys are retried without backoff.
const FAILURES_MAX: usize = 65_536;

/// The backoff state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryState {
    /// The last load succeeded, or there has been none.
    Healthy,
    /// The last load failed, and the retry interval has not elapsed.
    BackingOff,
    /// The last load failed, and a retry is due.
    RetryDue,
}

/// For each failed key, the time of its next retry in nanoseconds since system boot.
#[derive(Debug, Default)]
pub(super) struct Failures(Mutex<HashMap<KeyHash, u64>>);

impl Failures {
    pub(super) fn state(&self, key: KeyHash, now: u64) -> RetryState {
        match self.lock().get(&key) {
            None => RetryState::Healthy,
            Some(&retry_at) if retry_at > now => RetryState::BackingOff,
            Some(_) => RetryState::RetryDue,
        }
    }

    /// Records the outcome of a load.
    pub(super) fn record(&self, key: KeyHash, failed: bool, now: u64, retry_after: Duration) {
        let mut retries = self.lock();
        if !failed {
            if !retries.is_empty() {
                retries.remove(&key);
            }
            return;
        }
        if retries.len() >= FAILURES_MAX {
            retries.retain(|_, retry_at| *retry_at > now);
        }
        if retries.len() < FAILURES_MAX {
            let delay = u64::try_from(retry_after.as_nanos()).unwrap_or(u64::MAX);
            retries.insert(key, now.saturating_add(delay));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<KeyHash, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
