//! Relates a single voter's wall clock to the monotonic clock of its host.
//!
//! No other voter checks that wall clock. The monotonic clock continues until the host boots again,
//! so a saved anchor reveals any step that the wall clock has made during a restart.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Smaller differences between two origins come from the delay between reading the two clocks.
const STEP_MIN: Duration = Duration::from_secs(1);

/// An *origin* is the Unix time at which the monotonic clock was zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Anchor {
    pub(crate) boot_id: u128,
    /// The origin by which the saved entries are dated.
    pub(crate) origin: Duration,
    /// The lowest origin during this boot. The deadlines inside Redis keys are never dated again.
    pub(crate) lowest: Duration,
}

impl Anchor {
    pub(crate) const fn new(boot_id: u128, origin: Duration) -> Self {
        Self { boot_id, origin, lowest: origin }
    }

    /// Returns the size of the step that has led to `origin`, if there was one.
    pub(crate) fn step(self, origin: Duration) -> Option<Duration> {
        Some(self.origin.abs_diff(origin)).filter(|&step| step > STEP_MIN)
    }

    pub(crate) fn follow(self, origin: Duration) -> Self {
        self.step(origin).map_or(self, |_| Self { origin, lowest: self.lowest.min(origin), ..self })
    }
}
