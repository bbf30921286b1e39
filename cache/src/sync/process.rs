//! Process identity, for detecting use of a cache in a forked child.

use super::atomic::AtomicU32;
use super::atomic::Ordering::Relaxed;

/// Number of forks between the original process and this one.
static FORKS: AtomicU32 = AtomicU32::new(0);

/// Returns the number of forks between the original process and this one.
pub(super) fn forks() -> usize {
    FORKS.load(Relaxed) as usize
}

/// Increments the fork count. Called in the child.
pub(super) fn count_fork() {
    FORKS.fetch_add(1, Relaxed);
}

/// Identifies the process that created an object, to detect use in a forked child.
#[derive(Clone, Copy, Debug)]
pub struct Home(u32);

impl Home {
    /// Returns the identity of the current process.
    pub fn here() -> Self {
        Self(FORKS.load(Relaxed))
    }

    /// Returns `true` if the current process is the one that created this value.
    #[inline]
    pub fn is_here(self) -> bool {
        self.0 == FORKS.load(Relaxed)
    }
}
