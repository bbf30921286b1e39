//! The systems under comparison, behind a publisher trait and a receiver trait.
//!
//! Every system runs the same application: an [`App`] with a cache that contains every key. A
//! publisher removes each key that it publishes, and a receiver removes each key that it receives.

mod nats;
mod redis;
mod tcp;
mod weft;

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::journal::Entry;
use crate::keys::Key;
use crate::task::{self, Event, System, Task, Traffic};

pub(crate) use weft::App;

/// The publishing side of a system.
pub(crate) trait Publisher: Send {
    /// Removes `keys` from the local cache and publishes their invalidation, in one call.
    fn publish(&mut self, keys: &[Key]) -> anyhow::Result<()>;

    /// Sends any buffered invalidations.
    fn flush(&mut self) -> anyhow::Result<()>;
}

/// Returns a process's cumulative traffic counters, or `None` if they are incomplete.
pub(crate) type TrafficProbe = Box<dyn Fn() -> anyhow::Result<Option<Traffic>>>;

/// The receiving side of a system.
pub(crate) trait Receiver: Send {
    /// Returns a probe with which another thread can read this receiver's traffic.
    fn traffic_probe(&self) -> anyhow::Result<TrafficProbe>;

    /// Applies invalidations and records them in `applied` until `stop` is set.
    ///
    /// Fails if the connection is lost or the receiver detects that it missed records.
    fn run(&mut self, applied: &mut AppliedLog, stop: &StopSignal) -> anyhow::Result<()>;

    /// Returns the number of entries still in the cache.
    fn cache_len(&self) -> usize;
}

/// Connects a publisher to the task's system.
pub(crate) fn publisher(task: &Task, keys: &[Key]) -> anyhow::Result<Box<dyn Publisher>> {
    Ok(match task.system {
        System::Nats | System::NatsRegions => Box::new(nats::publisher(task, keys)?),
        System::Redis => Box::new(redis::publisher(task, keys)?),
        _ => Box::new(weft::MeshPublisher::join(task, keys)?),
    })
}

/// Connects a receiver to the task's system.
pub(crate) fn receiver(task: &Task, keys: &[Key]) -> anyhow::Result<Box<dyn Receiver>> {
    Ok(match task.system {
        System::Nats | System::NatsRegions => Box::new(nats::subscriber(task, keys)?),
        System::Redis => Box::new(redis::subscriber(task, keys)?),
        _ => Box::new(weft::MeshReceiver::join(task, keys)?),
    })
}

/// A receiver's journal. Emits [`Event::Complete`] when the expected number of records has arrived.
pub(crate) struct AppliedLog {
    entries: Vec<Entry>,
    expected: usize,
    completion_emitted: bool,
}

impl AppliedLog {
    /// Preallocates and touches space for `expected` records, plus headroom for unexpected ones.
    #[must_use]
    pub(crate) fn new(expected: usize) -> Self {
        let mut entries = vec![Entry { hash: 1, at: 1 }; expected + expected / 8];
        entries.clear();
        Self { entries, expected, completion_emitted: false }
    }

    /// Appends records that had been applied by time `at`.
    pub(crate) fn record(&mut self, hashes: &[u64], at: u64) {
        self.entries.extend(hashes.iter().map(|&hash| Entry { hash, at }));
        if !self.completion_emitted && self.entries.len() >= self.expected {
            self.completion_emitted = true;
            task::emit(&Event::Complete);
        }
    }

    /// Returns the entries in arrival order.
    #[must_use]
    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }
}

/// A shutdown signal for a receiver thread.
#[derive(Default)]
pub(crate) struct StopSignal {
    flag: AtomicBool,
    notify: Notify,
}

impl StopSignal {
    /// Sets the signal permanently.
    pub(crate) fn set(&self) {
        // Relaxed: the flag does not publish any other data.
        self.flag.store(true, Ordering::Relaxed);
        self.notify.notify_one();
    }

    /// Returns whether the signal is set.
    #[must_use]
    pub(crate) fn is_set(&self) -> bool {
        self.flag.load(Ordering::Relaxed)
    }

    /// Waits until the signal is set. Supports only one waiter.
    pub(crate) async fn wait(&self) {
        self.notify.notified().await;
    }
}
