//! Converts deadlines to the voters' monotonic clocks, without relying on wall clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::message::Link;

/// Allows for two clocks to drift apart by 0.1 %, since NTP slews each by up to 500 ppm.
const DRIFT_DIVISOR: u32 = 1_000;

/// The last reading of each connected voter's clock, and the local time at which it arrived.
#[derive(Debug, Default)]
pub(super) struct Clocks(BTreeMap<Link, (Duration, Duration)>);

impl Clocks {
    pub(super) fn update(&mut self, link: Link, reading: Duration, now: Duration) {
        self.0.insert(link, (reading, now));
    }

    pub(super) fn remove(&mut self, link: Link) {
        self.0.remove(&link);
    }

    /// Returns a time that a voter's clock has reached when this peer's shows `local`, unless the
    /// voter sends no readings. The older the reading, the earlier the result.
    pub(super) fn reached_by(&self, link: Link, local: Duration) -> Option<Duration> {
        let &(reading, received_at) = self.0.get(&link)?;
        let elapsed = local.saturating_sub(received_at);
        Some(reading.saturating_add(elapsed - elapsed / DRIFT_DIVISOR))
    }
}
