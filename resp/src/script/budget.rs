//! The limits of the running script.
//!
//! Lua's instruction hook and allocator see nothing of what Rust functions do, so each of them
//! checks its loops, buffers and recursion here.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::time::Duration;

use mlua::{Error, Result};

use crate::command::WorkClock;
use crate::config::SCRIPT_MEMORY_BYTES_DEFAULT;

/// The deepest nesting of tables in a reply or an encoded document. It bounds native recursion.
pub(super) const DEPTH_MAX: usize = 128;

/// A step takes nanoseconds, so the clock is read at intervals of microseconds.
const STEPS_PER_CHECK: usize = 4096;

pub(super) struct Budget {
    pub(super) timeout: Duration,
    pub(super) memory_bytes: usize,
    pub(super) clock: RefCell<WorkClock>,
    steps: Cell<usize>,
    /// The size of the replies to the script's commands so far.
    read_bytes: Cell<usize>,
    /// The error reply of a script that must not continue.
    abort: RefCell<Option<String>>,
    has_met_limit: Cell<bool>,
}

impl Budget {
    pub(super) fn new(timeout: Duration, memory_bytes: usize) -> Self {
        Self {
            timeout,
            memory_bytes,
            clock: WorkClock::start(timeout).into(),
            steps: 0.into(),
            read_bytes: 0.into(),
            abort: None.into(),
            has_met_limit: false.into(),
        }
    }

    /// Prepares for a script. `clock` is that of the earlier scripts in its transaction.
    pub(super) fn restart(&self, clock: Option<WorkClock>) {
        self.clock.replace(clock.unwrap_or_else(|| WorkClock::start(self.timeout)));
        self.abort.take();
        self.has_met_limit.set(false);
        self.read_bytes.set(0);
    }

    /// Accounts for a command's reply, and returns the limit of Lua's heap. Unless the limit was
    /// lowered, up to `exempt_bytes` of replies do not count, so a script can return stored data.
    pub(super) fn admit_reply(&self, len: usize, exempt_bytes: usize) -> usize {
        if self.memory_bytes >= SCRIPT_MEMORY_BYTES_DEFAULT {
            self.read_bytes.set(exempt_bytes.min(self.read_bytes.get() + len));
        }
        self.heap_bytes_max()
    }

    /// Never returns zero, which to Lua means no limit.
    pub(super) fn heap_bytes_max(&self) -> usize {
        self.memory_bytes.saturating_add(self.read_bytes.get()).max(1)
    }

    /// Ends the script with an error reply. All further checks fail, so it cannot catch the error.
    pub(super) fn abort(&self, reply: impl Into<String>) -> Error {
        self.has_met_limit.set(true);
        Error::runtime(self.abort.borrow_mut().get_or_insert_with(|| reply.into()))
    }

    pub(super) fn abort_for_memory(&self) -> Error {
        let limit = self.memory_bytes;
        self.abort(format!(
            "ERR Script aborted at the memory limit of {limit} bytes; it had no effect."
        ))
    }

    pub(super) fn take_abort(&self) -> Option<String> {
        self.abort.take()
    }

    /// Notes that the script was refused something that Redis allows. It may handle that error, but
    /// it is rolled back if it fails.
    pub(super) fn note_limit(&self) {
        self.has_met_limit.set(true);
    }

    /// Like [`note_limit`](Self::note_limit), and returns the error to raise.
    pub(super) fn refuse(&self, message: impl Display) -> Error {
        self.note_limit();
        Error::runtime(message)
    }

    pub(super) fn has_met_limit(&self) -> bool {
        self.has_met_limit.get()
    }

    /// Fails if the script has used up its time, or was aborted for another reason.
    pub(super) fn check_time(&self) -> Result<()> {
        if self.abort.borrow().is_none() && !self.clock.borrow_mut().has_run_out() {
            return Ok(());
        }
        let limit = self.timeout.as_millis();
        Err(self.abort(format!(
            "ERR Script aborted at the time limit of {limit} ms; it had no effect."
        )))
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
        if len > self.heap_bytes_max() {
            return Err(self.abort_for_memory());
        }
        Ok(())
    }

    pub(super) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.check_len(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        self.spend(1 + bytes.len())
    }
}
