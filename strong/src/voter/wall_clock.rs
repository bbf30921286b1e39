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
/// The longest that a single voter looks for other clocks, if discovery does not end earlier.
const DISCOVERY_MAX: Duration = Duration::from_secs(3);

/// Each bound is an *origin*: the Unix time at which this voter's monotonic clock was zero.
#[derive(Default)]
pub(super) struct WallClock {
    /// The lower bound from the first agreement. Later steps of the clocks expire nothing.
    earliest: Option<Duration>,
    /// The upper bound from the last majority.
    latest: Option<Duration>,
    /// Whether another clock has been read. From then on, this voter's own is not enough.
    has_company: bool,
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
        let own = Duration::from_micros(cx.wall_us).saturating_sub(cx.now);
        let origin = |link| match link {
            Link::LOCAL => Some(own),
            link => cx.readings.get(&link).map(|reading| reading.origin),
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
            // A single voter keeps writing, and its clock may be corrected meanwhile.
            self.latest = self.latest.map(|it| if is_single { it.max(own) } else { it });
            return;
        };
        self.latest = Some(high);
        if high.abs_diff(low) <= SPREAD_MAX && !self.is_discovering {
            self.earliest.get_or_insert(low);
        }
    }
}
