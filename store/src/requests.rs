//! Proof that a failed attempt to write has changed nothing.
//!
//! A built-in store counts each request that could change its data before sending it, and takes
//! the count back if the server refuses the request. An error could not carry this proof, because
//! an attempt that times out while it waits for a connection returns none.

use std::any::TypeId;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

tokio::task_local! {
    static CURRENT: Arc<Requests>;
}

/// The requests of one attempt.
pub(crate) struct Requests {
    /// The type of the cache's store.
    store: TypeId,
    is_complete: AtomicBool,
    unrefused: AtomicUsize,
}

impl Requests {
    pub(crate) fn new(store: TypeId) -> Arc<Self> {
        Arc::new(Self { store, is_complete: false.into(), unrefused: 0.into() })
    }

    /// Runs the attempt.
    pub(crate) fn count<F: Future>(
        self: &Arc<Self>,
        attempt: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(Arc::clone(self), attempt)
    }

    /// Returns `true` if an attempt that has ended or been dropped can never take effect.
    pub(crate) fn are_harmless(&self) -> bool {
        self.is_complete.load(SeqCst) && self.unrefused.load(SeqCst) == 0
    }
}

/// Declares that `S` counts all its requests. This has no effect inside a custom store, which may
/// also write elsewhere.
pub(crate) fn counted_by<S: 'static>() {
    let _ = CURRENT.try_with(|it| it.is_complete.fetch_or(it.store == TypeId::of::<S>(), SeqCst));
}

/// A request that may change the store. Dropping it leaves its outcome unknown.
#[cfg(any(
    feature = "file",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite"
))]
pub(crate) struct Request(Option<Arc<Requests>>);

#[cfg(any(
    feature = "file",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite"
))]
impl Request {
    /// Call this before any of the request can be sent.
    pub(crate) fn begin() -> Self {
        let requests = CURRENT.try_with(Arc::clone).ok();
        requests.iter().for_each(|it| _ = it.unrefused.fetch_add(1, SeqCst));
        Self(requests)
    }

    /// Records that the request has had no effect, and will have none.
    pub(crate) fn refused(self) {
        self.0.iter().for_each(|it| _ = it.unrefused.fetch_sub(1, SeqCst));
    }
}
