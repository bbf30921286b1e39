//! This peer's recent additions to folded values, from which it rebuilds a share after a reset.
//!
//! A share combines all additions of its writer, and each new one supersedes the last. If another
//! peer concurrently removes an earlier share, the new one still has its additions. A fold has no
//! inverse, so only the writer can take them out: it folds the later additions again.
//!
//! The writer learns of the removal from its record. If that may have been lost, because a later
//! share has come by anti-entropy or from another region, the removing peer repeats it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Wake};

use futures_util::future::BoxFuture;
use weft_cache::sync::quietly;

use super::causal_context::Dot;
use super::entry::Entry;
use crate::publish::Addition;
use crate::registry::Registry;

/// The memory for the additions to one namespace: about 35,000 increments of a counter.
const BYTES_MAX: usize = 4 << 20;
/// The most shares of other peers whose removal is remembered.
const REMOVED_MAX: usize = 16_384;

/// A handle that has the codec and the function of a folded namespace.
pub(super) trait Rebuild: Send + Sync {
    /// Repeats the removal of the share `removed` of `key`. Without one, rewrites this peer's share
    /// without the additions that another peer has removed.
    fn rebuild(self: Arc<Self>, key: Vec<u8>, removed: Option<Dot>) -> BoxFuture<'static, ()>;
}

/// The effect of another peer's removal on one of this peer's shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    Unaffected,
    /// The share has additions that were removed.
    Stale,
    /// The share goes back further than the log.
    Unknown,
}

/// One share that this peer has written.
#[derive(Debug)]
struct Step {
    dot: Dot,
    hash: u64,
    /// The record and version of the share that it continues, unless that was removed.
    base: Option<(Dot, u64)>,
    value: Option<Box<[u8]>>,
    is_stale: bool,
}

impl Step {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.value.as_ref().map_or(0, |value| value.len())
    }
}

#[derive(Debug, Default)]
pub(super) struct Additions {
    /// In the order of their records.
    steps: VecDeque<Step>,
    bytes: usize,
    /// The number of times that a share has become stale.
    removals: u64,
    /// Whether steps were discarded.
    is_truncated: bool,
    /// The hashes and records of other peers' shares that this one has removed, also by age.
    removed: BTreeSet<(u64, Dot)>,
    removed_order: VecDeque<(u64, Dot)>,
    /// Empty unless the namespace is folded.
    handles: Vec<Weak<dyn Rebuild>>,
}

impl Additions {
    pub(super) fn add_handle(&mut self, handle: Weak<dyn Rebuild>) {
        self.handles.retain(|other| other.strong_count() > 0);
        self.handles.push(handle);
    }

    /// Remembers that this peer has removed another's `share`.
    pub(super) fn note_removed(&mut self, share: &Entry) {
        if self.handles.is_empty() {
            return;
        }
        if self.removed_order.len() == REMOVED_MAX
            && let Some(oldest) = self.removed_order.pop_front()
        {
            self.removed.remove(&oldest);
        }
        self.removed.insert((share.hash, share.dot()));
        self.removed_order.push_back((share.hash, share.dot()));
    }

    /// Forgets the removed shares that the share `later` may continue, and returns the last of them.
    pub(super) fn take_removed(&mut self, hash: u64, later: Dot) -> Option<Dot> {
        let range = self.removed.range((hash, Dot { seq: 0, ..later })..(hash, later));
        let found: Vec<_> = range.copied().collect();
        for removed in &found {
            self.removed.remove(removed);
        }
        found.last().map(|&(_, dot)| dot)
    }

    /// Records that the record `dot` has written a share.
    pub(super) fn push(&mut self, dot: Dot, hash: u64, addition: &Addition) {
        if self.steps.back().is_some_and(|last| last.dot.origin != dot.origin) {
            (self.steps, self.bytes) = (VecDeque::new(), 0);
        }
        let base = addition.base.map(|(origin, seq, version)| (Dot { origin, seq }, version));
        let was_stale =
            base.and_then(|(dot, _)| self.find(dot)).is_some_and(|at| self.steps[at].is_stale);
        let is_stale = was_stale && addition.rebuilt_at != Some(self.removals);
        let step = Step { dot, hash, base, value: addition.value.clone(), is_stale };
        self.bytes += step.bytes();
        self.steps.push_back(step);
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.steps.pop_front()
        {
            (self.bytes, self.is_truncated) = (self.bytes - oldest.bytes(), true);
        }
    }

    /// Applies a removal to a current `share`. `is_removed` gets the record and the version of each
    /// share that it continues.
    pub(super) fn remove(
        &mut self,
        share: &Entry,
        is_removed: impl Fn(Dot, u64) -> bool,
    ) -> Removal {
        let newest = self.find(share.dot());
        let mut next = newest;
        while let (Some(newest), Some(index)) = (newest, next) {
            let Some((base, version)) = self.steps[index].base else { return Removal::Unaffected };
            if is_removed(base, version) {
                (self.steps[index].base, self.steps[newest].is_stale) = (None, true);
                self.removals += 1;
                return Removal::Stale;
            }
            next = self.find(base);
        }
        if self.is_truncated { Removal::Unknown } else { Removal::Unaffected }
    }

    /// Returns the hashes of the shares that began with a version up to `version`, and continued.
    pub(super) fn continued_since(&self, version: u64) -> Vec<u64> {
        let steps = self.steps.iter().filter(|step| step.base.is_some_and(|(_, at)| at <= version));
        let mut hashes: Vec<_> = steps.map(|step| step.hash).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    }

    /// Returns the additions that remain of a stale share, oldest first, and the value for
    /// [`Addition::rebuilt_at`].
    pub(super) fn remaining(&self, share: Dot) -> Option<(Vec<Box<[u8]>>, u64)> {
        let mut step = Some(&self.steps[self.find(share)?]).filter(|step| step.is_stale)?;
        let mut values = Vec::from_iter(step.value.clone());
        while let Some((base, _)) = step.base {
            step = &self.steps[self.find(base)?];
            values.extend(step.value.clone());
        }
        values.reverse();
        Some((values, self.removals))
    }

    /// Has the decoder thread run [`Rebuild::rebuild`], which calls application code.
    pub(super) fn schedule_rebuild(
        &self,
        registry: &Arc<Registry>,
        key: Vec<u8>,
        removed: Option<Dot>,
    ) {
        let handles = self.handles.clone();
        let rebuild = async move {
            if let Some(handle) = handles.iter().find_map(Weak::upgrade) {
                handle.rebuild(key, removed).await;
            }
        };
        let future = Mutex::new(Some(Box::pin(rebuild) as BoxFuture<'_, _>));
        Arc::new(Task { future, registry: Arc::downgrade(registry) }).wake();
    }

    fn find(&self, dot: Dot) -> Option<usize> {
        self.steps.binary_search_by_key(&dot, |step| step.dot).ok()
    }
}

/// A future that runs on the decoder thread.
struct Task {
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    registry: Weak<Registry>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let Some(registry) = self.registry.upgrade() else { return };
        registry.schedule_decode(move || {
            let slot = || self.future.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(mut future) = slot().take() else { return };
            quietly(|| {
                let waker = Arc::clone(&self).into();
                if future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                    *slot() = Some(future);
                }
            });
        });
    }
}
