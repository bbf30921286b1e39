//! Waits and clocks that work under gevent and asyncio, and that no test library patches.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use pyo3::prelude::*;

use crate::peer::lock;
use crate::raw;

/// The generation and number of a record, and the slot of each peer that has applied it.
type Acks = (Option<(u64, u64)>, Vec<Option<u32>>);
type Outcome = Result<Acks, String>;

/// An operation of the peer, which starts when it is first polled.
#[pyclass(frozen, module = "weft_mesh._native")]
pub(crate) struct Pending {
    future: Mutex<Pin<Box<dyn Future<Output = Outcome> + Send>>>,
    outcome: OnceLock<Outcome>,
}

/// Wakes a thread. `thread::park` would need a thread-local, which uWSGI's exit hooks lack.
#[derive(Default)]
struct Alarm {
    is_woken: Mutex<bool>,
    changed: Condvar,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        *lock(&self.is_woken) = true;
        self.changed.notify_one();
    }
}

impl Pending {
    pub(crate) fn new(future: impl Future<Output = Outcome> + Send + 'static) -> Self {
        Self { future: Mutex::new(Box::pin(future)), outcome: OnceLock::new() }
    }

    fn poll_with(&self, waker: &Waker) -> bool {
        let mut future = lock(&self.future);
        if self.outcome.get().is_none()
            && let Poll::Ready(it) = future.as_mut().poll(&mut Context::from_waker(waker))
        {
            self.outcome.get_or_init(|| it);
        }
        self.outcome.get().is_some()
    }
}

#[pymethods]
impl Pending {
    /// Returns whether the operation has ended.
    fn poll(&self) -> bool {
        self.poll_with(Waker::noop())
    }

    /// Blocks the thread until the operation can advance, for `seconds` at most.
    fn wait(&self, py: Python<'_>, seconds: f64) {
        let alarm = Arc::new(Alarm::default());
        if self.poll_with(&Waker::from(Arc::clone(&alarm))) {
            return;
        }
        let timeout = Duration::try_from_secs_f64(seconds).unwrap_or_default();
        py.detach(|| {
            let is_woken = lock(&alarm.is_woken);
            drop(alarm.changed.wait_timeout_while(is_woken, timeout, |is_woken| !*is_woken));
        });
    }

    /// Why the operation has not succeeded, or `None` if it has.
    #[getter]
    fn problem(&self) -> Option<&str> {
        self.outcome.get().map_or(Some("the wait was interrupted"), |it| Some(it.as_ref().err()?))
    }

    /// The result of `Peer.acks`, which is empty unless that has succeeded.
    #[getter]
    fn acks(&self) -> Acks {
        self.outcome.get().and_then(|it| it.clone().ok()).unwrap_or_default()
    }
}

/// Returns the seconds of `CLOCK_MONOTONIC`.
#[pyfunction]
pub(crate) fn monotonic() -> f64 {
    raw::monotonic().as_secs_f64()
}

/// Blocks the thread, without the GIL. Python handles signals only afterwards.
#[pyfunction]
pub(crate) fn sleep(py: Python<'_>, seconds: f64) {
    py.detach(|| std::thread::sleep(Duration::try_from_secs_f64(seconds).unwrap_or_default()));
}

/// Returns the seconds since a file was modified, or zero if that time is in the future.
#[pyfunction]
pub(crate) fn file_age(path: PathBuf) -> PyResult<f64> {
    Ok(std::fs::metadata(path)?.modified()?.elapsed().unwrap_or_default().as_secs_f64())
}
