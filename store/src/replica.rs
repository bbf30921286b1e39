//! Tracks the reads that a replica has answered, also through custom stores that wrap ours.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::watch;

use crate::key_set::KeySet;

tokio::task_local! {
    static HAS_ANSWERED: Cell<bool>;
}

/// The reads of one cache.
#[derive(Default)]
pub(crate) struct ReplicaReads {
    pending: watch::Sender<Pending>,
    /// Until a primary has answered, the store may be meant for a replica. Only a hint, hence
    /// `Relaxed`.
    has_met_primary: AtomicBool,
    pub(crate) quarantine: OnceLock<Weak<()>>,
}

/// The keys that a replica has answered for.
#[derive(Default)]
pub(crate) struct Pending {
    pub(crate) keys: KeySet,
    /// Keeps the values in this process. Copies elsewhere would stay if it ended first.
    quarantine: Option<Arc<()>>,
}

impl ReplicaReads {
    pub(crate) fn note_read(&self, is_replica: bool, keys: impl Iterator<Item = Vec<u8>>) {
        if !is_replica {
            return self.has_met_primary.store(true, Relaxed);
        }
        self.pending.send_modify(|pending| {
            keys.for_each(|key| pending.keys.insert(key));
            if self.has_met_primary.load(Relaxed) && !pending.keys.is_empty() {
                pending.quarantine = self.quarantine.get().and_then(Weak::upgrade);
            }
        });
    }

    pub(crate) async fn wait_for_keys(&self) {
        // The channel cannot close, because `self` has a sender.
        let _ = self.pending.subscribe().wait_for(|pending| !pending.keys.is_empty()).await;
    }

    pub(crate) fn take(&self) -> Pending {
        self.pending.send_replace(Pending::default())
    }
}

/// Marks the current read as answered by a replica or a demoted primary.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
pub(crate) fn note_answer() {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    let is_write = crate::deadline::WRITE_DEADLINE.try_with(|_| ()).is_ok();
    let is_tracked = HAS_ANSWERED.try_with(|flag| flag.set(true)).is_ok();
    if !(is_tracked || is_write || HAS_WARNED.swap(true, Relaxed)) {
        tracing::warn!(
            "a read-only server has answered a store, and no cache will invalidate what it returned; \
             give the store the primary's address, and call a wrapped store without spawning a task"
        );
    }
}

/// Returns whether the current call is a read by a cache.
#[cfg(feature = "redis")]
pub(crate) fn is_observed() -> bool {
    HAS_ANSWERED.try_with(|_| ()).is_ok()
}

/// Runs `read`, and also returns whether it was marked.
pub(crate) async fn observe<T>(read: impl Future<Output = T>) -> (T, bool) {
    HAS_ANSWERED.scope(Cell::new(false), async { (read.await, HAS_ANSWERED.with(Cell::get)) }).await
}
