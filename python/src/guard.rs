//! The library's guard for a commit, which Python holds for the length of a block or transaction.

use std::sync::Mutex;

use pyo3::prelude::*;
use weft::Invalidate;

use crate::handle::Handle;
use crate::peer::lock;
use crate::pending::Pending;
use crate::raw::without_signals;

/// An open intent. Dropping it without `end` puts its commit in doubt.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Guard {
    #[pyo3(get)]
    peer: Py<Handle>,
    /// `None` once it has ended. The GIL keeps the lock from being contended.
    held: Mutex<Option<Box<dyn Held>>>,
}

/// An [`Invalidate`] with any type of key.
trait Held: Send {
    fn acknowledged(&self) -> Pending;
    fn end(self: Box<Self>, has_failed: bool);
}

impl Guard {
    /// Opens the intent. Coroutines share a thread, so the Python code decides which loads are the
    /// transaction's own.
    pub(crate) fn open<K>(peer: Py<Handle>, invalidation: Invalidate<'static, K>) -> Self
    where
        K: AsRef<[u8]> + Send + 'static,
    {
        let guard = without_signals(|| invalidation.guard_without_task());
        Self { peer, held: Mutex::new(Some(Box::new(guard))) }
    }
}

#[pymethods]
impl Guard {
    /// Waits until another peer has this intent and all earlier ones, for a second at most.
    fn acknowledged(&self) -> Pending {
        match lock(&self.held).as_ref() {
            Some(guard) => guard.acknowledged(),
            None => Pending::new(async { Err("the write has ended".to_owned()) }),
        }
    }

    /// Ends the intent without invalidating, after the records that are already queued. If the
    /// transaction `has_failed`, this also rejects the loads that may have read its rows.
    fn end(&self, has_failed: bool) {
        let guard = lock(&self.held).take();
        if let Some(guard) = guard {
            without_signals(|| guard.end(has_failed));
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // A peer publishes its open intents when it leaves, and a fork's belong to its parent.
        if !self.peer.get().mesh().is_running() {
            self.end(true);
        }
        let guard = lock(&self.held).take();
        if let Some(guard) = guard {
            without_signals(|| drop(guard));
        }
    }
}

impl<K: AsRef<[u8]> + Send + 'static> Held for Invalidate<'static, K> {
    fn acknowledged(&self) -> Pending {
        let wait = self.intent_acknowledged();
        Pending::new(async move {
            if wait.await { Ok((None, vec![])) } else { Err("no peer has responded".to_owned()) }
        })
    }

    fn end(self: Box<Self>, has_failed: bool) {
        if has_failed {
            drop(self.cancel_on_drop());
        } else {
            self.end_guard();
        }
    }
}
