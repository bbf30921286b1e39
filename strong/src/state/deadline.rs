//! Finds what is left of a value's time to live after its state was loaded.
//!
//! The timeline gives an upper bound. A key of a strong Redis database also stores an absolute
//! deadline, which is more precise but comes from the clock of its writer alone.

use std::time::Duration;

use super::item::Item;
use crate::timeline::Timeline;

/// A stored deadline may correct this fraction of an age, which is a little more than the timeline
/// loses. A larger difference means that the writer's clock was wrong.
const CORRECTION_ONE_IN: u64 = 90;
/// Added to a stored deadline. It covers the commit and the interval between marks, and is too
/// short to change the deadline that agents report.
const GRACE_MS: u64 = 300;

/// The evidence of how old the values are.
pub(crate) struct Evidence<'a> {
    pub(crate) timeline: &'a Timeline,
    pub(crate) now: Duration,
    /// A Unix time in milliseconds that has been reached, if the voters' clocks have agreed.
    pub(crate) unix_ms: Option<u64>,
    /// The ages of the entries up to this index may omit outages of any length.
    pub(crate) undated: u64,
}

impl Evidence<'_> {
    /// Returns the time at which a value expires, if it does.
    pub(super) fn deadline(&self, item: &Item) -> Option<Duration> {
        let (ttl_ms, index) = item.ttl()?;
        let measured = self.timeline.remaining_ms((ttl_ms, index), self.now);
        let least = measured.saturating_sub((ttl_ms - measured) / CORRECTION_ONE_IN);
        let stored = redis_deadline_ms(item).zip(self.unix_ms);
        let stored = stored.map(|(at, now)| at.saturating_add(GRACE_MS).saturating_sub(now));
        let plausible = stored.filter(|&left| index <= self.undated || left >= least);
        let left = plausible.map_or(measured, |left| left.min(measured));
        Some(self.now.saturating_add(Duration::from_millis(left)))
    }
}

/// Reads version 1 of the format in `resp/src/keyspace/image.rs`. Voters need not serve Redis.
fn redis_deadline_ms(item: &Item) -> Option<u64> {
    let [1, _kind, rest @ ..] = item.value_bytes() else { return None };
    item.key().namespace().strip_prefix("redis")?.parse::<u8>().ok()?;
    Some(u64::from_be_bytes(*rest.first_chunk()?)).filter(|&at| at != 0)
}
