//! Bounds the time of day from the wall clocks of a majority, of which at least one is right.
//!
//! The clocks are those of the voters. A single voter uses those of all peers in strong mode.

use std::time::Duration;

use crate::bugs::Bug;
use crate::context::Context;
use crate::group::Membership;
use crate::message::Link;

/// Clocks agree if they differ by at most this, which includes the delay of their reports.
const SPREAD_MAX: Duration = Duration::from_secs(1);
/// Voters report every second, so an older reading is from a link that has failed.
const READING_AGE_MAX: Duration = Duration::from_secs(3);
/// Reports that waited in a queue look like slow clocks. This voter's clock counts as fast only if
/// new reports keep saying so for this long.
const OUTVOTED_AFTER: Duration = Duration::from_secs(10);
/// The longest that a single voter looks for other clocks, if discovery does not end earlier.
const DISCOVERY_MAX: Duration = Duration::from_secs(3);

/// Each bound is an *origin*: the Unix time at which this voter's monotonic clock was zero.
#[derive(Default)]
pub(super) struct WallClock {
    /// The lower bound from the first agreement. Later steps of the clocks expire nothing.
    earliest: Option<Duration>,
    /// The upper bound from the last majority.
    latest: Option<Duration>,
    /// Since when this voter's clock has been ahead of the majority's.
    ahead_since: Option<Duration>,
    /// Whether another clock has been read. From then on, this voter's own is not enough.
    pub(super) has_company: bool,
    /// Whether a single voter may be about to meet other peers.
    pub(super) is_discovering: bool,
}

impl WallClock {
    /// Returns a Unix time that has been reached, once the clocks have agreed.
    pub(super) fn earliest(&self, now: Duration) -> Option<Duration> {
        Some(self.earliest? + now)
    }

    /// Returns a Unix time that has not been passed, once a majority has reported.
    pub(super) fn latest(&self, cx: &Context) -> Option<Duration> {
        Some(self.latest? + cx.now)
    }

    pub(super) fn update(
        &mut self,
        group: u64,
        members: &Membership,
        uptime: Duration,
        cx: &Context,
    ) {
        let own = cx.origin();
        let origin = |link| match link {
            Link::LOCAL => Some(own),
            link => {
                let reading = cx.readings.get(&link)?;
                (cx.now < reading.received_at + READING_AGE_MAX).then_some(reading.origin)
            }
        };
        let is_single = members.voters.len() == 1;
        let (mut origins, count) = if is_single {
            let others = cx.readings.iter().filter(|(link, _)| **link != Link::LOCAL);
            let origins = Vec::from_iter(others.map(|(_, it)| it.origin).chain([own]));
            self.has_company |= origins.len() > 1;
            let count = origins.len().max(1 + usize::from(self.has_company));
            (origins, count)
        } else {
            let links = members.voters.iter().filter_map(|voter| cx.link_of(group, voter.id));
            (links.filter_map(origin).collect(), members.voters.len())
        };
        if cx.has_bug(Bug::TrustsOwnClock) {
            origins.fill(own);
        }
        origins.sort_unstable();
        self.is_discovering = is_single && cx.is_discovering && uptime < DISCOVERY_MAX;
        let majorities = origins.iter().zip(origins.iter().skip(count / 2));
        let Some((&low, &high)) = majorities.min_by_key(|&(low, high)| high.abs_diff(*low)) else {
            (self.latest, self.ahead_since) = (self.latest.map(|it| it.max(own)), None);
            return;
        };
        let is_ahead = !is_single && own > high + SPREAD_MAX;
        self.ahead_since = is_ahead.then(|| self.ahead_since.unwrap_or(cx.now));
        // No report can have waited for longer than this voter has run.
        let exceeds_any_delay = own > high + SPREAD_MAX + uptime;
        let is_outvoted = self
            .ahead_since
            .is_some_and(|since| exceeds_any_delay || cx.now >= since + OUTVOTED_AFTER);
        self.latest = Some(if is_outvoted { high } else { high.max(own) });
        if high.abs_diff(low) <= SPREAD_MAX && !self.is_discovering {
            self.earliest.get_or_insert(low);
        }
    }
}
