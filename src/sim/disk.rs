//! The simulated disk of a host, which stores the directory of a voter.

use std::ops::Range;
use std::time::Duration;

use weft_strong::{DiskWrite, Stored};

use super::links::nanos;
use super::rng::Draw;

/// The disk of a host, returned by [`Sim::disk_mut`](super::Sim::disk_mut).
///
/// It outlives the host's processes. Each write is atomic, as it is in a real voter directory.
#[derive(Debug)]
pub struct Disk {
    /// The duration of a write, including its `fsync`. From 0.2 to 2 ms by default.
    pub latency: Range<Duration>,
    /// While this is true, no write completes.
    pub is_stalled: bool,
    /// While this is true, every write ends with an I/O error.
    pub is_failing: bool,
    /// The probability that a write is durable although it failed, or its process crashed before it
    /// completed. One half by default.
    pub survival: f64,
    stored: Stored,
    /// The write in progress, and the true time at which it completes.
    pending: Option<(u64, Box<DiskWrite>)>,
    is_open: bool,
    rng: Draw,
}

impl Disk {
    pub(super) fn new(rng: Draw) -> Self {
        Self {
            latency: Duration::from_micros(200)..Duration::from_millis(2),
            is_stalled: false,
            is_failing: false,
            survival: 0.5,
            stored: Stored::default(),
            pending: None,
            is_open: false,
            rng,
        }
    }

    /// Returns the durable content.
    #[must_use]
    pub const fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Replaces the content, for example with an earlier copy of [`stored`](Self::stored).
    ///
    /// # Panics
    /// Panics if a voter is running on the host.
    pub fn restore(&mut self, stored: Stored) {
        assert!(!self.is_open, "cannot replace the disk of a running voter; crash it first");
        self.stored = stored;
    }

    /// Erases the content.
    ///
    /// # Panics
    /// Panics if a voter is running on the host.
    pub fn wipe(&mut self) {
        self.restore(Stored::default());
    }

    pub(super) fn open(&mut self) -> Stored {
        self.is_open = true;
        self.stored.clone()
    }

    /// Ends the voter's use of the disk. Its write in progress is kept or lost.
    pub(super) fn close(&mut self) {
        self.is_open = false;
        self.abort_write();
    }

    pub(super) fn begin_write(&mut self, write: Box<DiskWrite>, now: u64) {
        assert!(self.pending.is_none(), "a voter began a write before its last one had ended");
        self.pending = Some((now + nanos(self.rng.time(self.latency.clone())), write));
    }

    /// Returns the true time at which the write in progress ends.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.pending.as_ref().filter(|_| !self.is_stalled).map(|(done_at, _)| *done_at)
    }

    /// Ends the write in progress if it is due, and returns its result.
    pub(super) fn poll_written(&mut self, now: u64) -> Option<Result<(), String>> {
        self.deadline().filter(|&done_at| done_at <= now)?;
        if self.is_failing {
            self.abort_write();
            return Some(Err("cannot write to the simulated disk: input/output error".into()));
        }
        self.stored.apply(*self.pending.take()?.1);
        Some(Ok(()))
    }

    fn abort_write(&mut self) {
        if let Some((_, write)) = self.pending.take()
            && self.rng.chance(self.survival)
        {
            self.stored.apply(*write);
        }
    }
}
