//! A lazily started background thread that is restarted when necessary.
//!
//! The thread is absent if it could not be spawned, if it panicked, or in a forked child. The next
//! wake-up starts it again. Dropping the worker wakes the thread once more, so that it can exit.

use std::io;
use std::mem;
use std::process;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

/// A background thread that runs when woken, and is restarted if it has exited.
pub struct Worker(Mutex<Option<Running>>);

pub(super) struct Running {
    /// The ID of the process that spawned the thread.
    process: u32,
    thread: JoinHandle<()>,
}

impl Worker {
    /// Creates a worker without starting its thread.
    #[expect(clippy::new_without_default, reason = "used to initialise statics")]
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Wakes the thread from [`park`](thread::park), or starts it with `work` if it is not running.
    ///
    /// # Errors
    /// Returns the operating system's error if the thread cannot be spawned.
    pub fn wake(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let process = process::id();
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Running { process: owner, thread }) = &*running
            && *owner == process
            && !thread.is_finished()
        {
            thread.thread().unpark();
            return Ok(());
        }
        let thread = thread::Builder::new().name(name.to_owned()).spawn(work)?;
        let previous = running.replace(Running { process, thread });
        if let Some(inherited) = previous.filter(|previous| previous.process != process) {
            // The thread belongs to the parent process, and its OS handle may have been reused.
            mem::forget(inherited.thread);
        }
        Ok(())
    }

    /// Prevents the thread from being started or woken while the guard is held. Used around a fork.
    pub(super) fn lock_for_fork(&self) -> MutexGuard<'_, Option<Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(running) = self.0.get_mut().unwrap_or_else(PoisonError::into_inner).take() {
            if running.process == process::id() {
                running.thread.thread().unpark();
            } else {
                mem::forget(running.thread); // see `wake`
            }
        }
    }
}
