//! The limits of the running script.
//!
//! Lua's instruction hook and allocator see nothing of what Rust functions do, so each of them
//! checks its loops, buffers and recursion here.

use std::cell::Cell;
use std::time::{Duration, Instant};

use mlua::{Error, Result};

/// The deepest nesting of tables in a reply or an encoded document. It bounds native recursion.
pub(super) const DEPTH_MAX: usize = 128;

/// A step takes nanoseconds, so the clock is read at intervals of microseconds.
const STEPS_PER_CHECK: usize = 4096;

pub(super) struct Budget {
    pub(super) timeout: Duration,
    pub(super) memory_bytes: usize,
    started_at: Cell<Instant>,
    steps: Cell<usize>,
    has_timed_out: Cell<bool>,
}

impl Budget {
    pub(super) fn new(timeout: Duration, memory_bytes: usize) -> Self {
        let started_at = Cell::new(Instant::now());
        Self { timeout, memory_bytes, started_at, steps: 0.into(), has_timed_out: false.into() }
    }

    pub(super) fn restart(&self) {
        self.started_at.set(Instant::now());
        self.has_timed_out.set(false);
    }

    /// Returns whether a check has failed since the last restart.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out.get()
    }

    pub(super) fn check_time(&self) -> Result<()> {
        if self.started_at.get().elapsed() < self.timeout {
            return Ok(());
        }
        self.has_timed_out.set(true);
        Err(Error::runtime("time limit exceeded"))
    }

    /// Accounts for work that is too short to justify reading the clock, such as comparing a byte.
    pub(super) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() < STEPS_PER_CHECK {
            return Ok(());
        }
        self.steps.set(0);
        self.check_time()
    }

    /// Checks the size of a buffer outside Lua's heap.
    pub(super) fn check_len(&self, len: usize) -> Result<()> {
        if len > self.memory_bytes {
            return Err(Error::MemoryError("not enough memory".to_owned()));
        }
        Ok(())
    }

    pub(super) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.check_len(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        self.spend(1 + bytes.len())
    }
}
