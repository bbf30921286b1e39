//! Tells the application's tasks apart.

#[cfg(feature = "sim")]
use std::cell::Cell;
use std::hash::{Hash as _, Hasher};

#[cfg(feature = "sim")]
thread_local! {
    /// The simulated task that this thread is polling.
    pub(crate) static SIMULATED_TASK: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Extracts the number of a task's ID, which tokio reveals only through `Hash`.
struct Number(u64);

impl Hasher for Number {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |number, &byte| number.rotate_left(8) ^ u64::from(byte));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 ^= number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Returns a number for the current tokio task, or for the thread outside of one. Tasks that are
/// far apart can have the same number.
#[inline]
pub(crate) fn current_task() -> u32 {
    #[cfg(feature = "sim")]
    if let Some(task) = SIMULATED_TASK.get() {
        return task as u32;
    }
    let Some(task) = tokio::task::try_id() else {
        return !(weft_cache::sync::thread_index() as u32);
    };
    let mut number = Number(0);
    task.hash(&mut number);
    number.finish() as u32
}
