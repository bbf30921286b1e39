//! Relates a single voter's wall clock to the monotonic clock of its host.
//!
//! No other voter checks that wall clock. The monotonic clock continues until the host boots again,
//! so a saved anchor measures an outage whatever the wall clock has done in the meantime.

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
    /// The Unix time at which that origin was adopted.
    pub(crate) since: Duration,
    /// The first origin of this boot. The deadlines inside Redis keys are never dated again.
    pub(crate) first: Duration,
}

impl Anchor {
    pub(crate) fn new(boot_id: u128, origin: Duration, now: Duration) -> Self {
        Self { boot_id, origin, since: origin + now, first: origin }
    }

    /// Returns the size of the step that has led to `origin`, if there was one.
    pub(crate) fn step(self, origin: Duration) -> Option<Duration> {
        Some(self.origin.abs_diff(origin)).filter(|&step| step > STEP_MIN)
    }

    pub(crate) fn follow(self, origin: Duration, now: Duration) -> Self {
        self.step(origin).map_or(self, |_| Self { origin, since: origin + now, ..self })
    }
}
