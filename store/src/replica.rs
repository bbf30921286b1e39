//! Tracks the reads that a replica has answered, also through custom stores that wrap ours.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::watch;

use crate::key_set::KeySet;

tokio::task_local! {
    static HAS_ANSWERED: Cell<bool>;
}

/// Counts a replica's answers outside the task of a cache's read. A wrapper that hands the result
/// to that task also publishes the count, hence `Relaxed`.
static STRAY_ANSWERS: AtomicU64 = AtomicU64::new(0);

/// The server that has answered a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Primary,
    Replica,
    /// A replica answered another task in the meantime, which a custom store may have spawned.
    Unknown,
}

/// The reads of one cache.
#[derive(Default)]
pub(crate) struct ReplicaReads {
    pending: watch::Sender<Pending>,
    /// Until a primary has answered, the store may be meant for a replica. Only a hint, hence
    /// `Relaxed`.
    has_met_primary: AtomicBool,
    pub(crate) quarantine: OnceLock<Weak<()>>,
    pub(crate) probation: OnceLock<Weak<()>>,
}

/// The keys that a replica has answered for.
#[derive(Default)]
pub(crate) struct Pending {
    pub(crate) keys: KeySet,
    /// Keeps the values in this process. Copies elsewhere would stay if it ended first.
    quarantine: Option<Arc<()>>,
    /// Limits the life of such copies instead, where there may have been no failover.
    probation: Option<Arc<()>>,
}

impl ReplicaReads {
    pub(crate) fn note_read(&self, source: Source, keys: impl Iterator<Item = Vec<u8>>) {
        if source == Source::Primary {
            return self.has_met_primary.store(true, Relaxed);
        }
        self.pending.send_modify(|pending| {
            keys.for_each(|key| pending.keys.insert(key));
            if pending.keys.is_empty() {
                return;
            }
            pending.probation = self.probation.get().and_then(Weak::upgrade);
            if source == Source::Replica && self.has_met_primary.load(Relaxed) {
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
#[cfg(any(test, feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
pub(crate) fn note_answer() {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if HAS_ANSWERED.try_with(|flag| flag.set(true)).is_ok() {
        return;
    }
    STRAY_ANSWERS.fetch_add(1, Relaxed);
    if !HAS_WARNED.swap(true, Relaxed) {
        tracing::warn!(
            "a read-only server has answered a store outside a cache's task, so caches on custom \
             stores will reload what they read at the same time; give the store the primary's \
             address, and call a wrapped store without spawning a task"
        );
    }
}

/// Returns whether the current call runs inside [`observe`].
#[cfg(feature = "redis")]
pub(crate) fn is_observed() -> bool {
    HAS_ANSWERED.try_with(|_| ()).is_ok()
}

/// Runs `read`, and also returns whether it was marked.
pub(crate) async fn observe<T>(read: impl Future<Output = T>) -> (T, bool) {
    HAS_ANSWERED.scope(Cell::new(false), async { (read.await, HAS_ANSWERED.with(Cell::get)) }).await
}

/// Runs a cache's `read`, and also returns its source.
pub(crate) async fn trace<T>(reads_in_task: bool, read: impl Future<Output = T>) -> (T, Source) {
    let strays = STRAY_ANSWERS.load(Relaxed);
    let (result, is_marked) = observe(read).await;
    let source = if is_marked {
        Source::Replica
    } else if reads_in_task || STRAY_ANSWERS.load(Relaxed) == strays {
        Source::Primary
    } else {
        Source::Unknown
    };
    (result, source)
}
