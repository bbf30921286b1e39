//! Failure detector timings, and how they scale with the size of the mesh.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Config, PeriodicParams};

use super::codec::{HEADER_BYTES_MAX, IDENTITY_BYTES_MAX};
use crate::limits::SWIM_BYTES_MAX;

/// The longest header must fit, or probing would fail. So must the longest message with one member
/// update.
const _: () = assert!(HEADER_BYTES_MAX <= SWIM_BYTES_MAX);
const _: () = assert!(3 * IDENTITY_BYTES_MAX + 2 + 1 + 2 + 3 <= SWIM_BYTES_MAX);
/// Base number of times that each member retransmits an update. One transmission is added for each
/// e-fold increase in mesh size, so that about one update in 10,000 misses a member. A peer that
/// misses a failure learns of it at its next member list request, up to 30 seconds later.
const TRANSMISSIONS_MIN: u32 = 9;

/// Timings and sizes of the membership protocol.
///
/// All peers of a mesh should use the same values, but peers with different values interoperate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// Interval between probes, which is also the total time allowed for one probe.
    pub probe_period: Duration,
    /// Timeout for a direct probe before indirect probes start. Keep it below a third of
    /// `probe_period`, so that indirect replies can arrive in time.
    pub probe_rtt: Duration,
    /// Number of members asked to probe indirectly.
    pub probe_helpers: usize,
    /// Time that a suspect has to refute, in a mesh of up to ten peers. It grows by a third for
    /// each factor of ten in mesh size.
    pub suspect_to_down: Duration,
    /// Interval between gossip rounds. Nothing is sent if there are no updates.
    pub gossip_period: Duration,
    /// Number of members contacted in each gossip round.
    pub gossip_fanout: usize,
    /// Interval between member list requests to a random member.
    pub announce_period: Duration,
    /// Interval between announcements to two members that are believed to be down.
    pub announce_down_period: Duration,
    /// How long a down member is remembered. If this is too short, old gossip can revive it.
    pub remove_down_after: Duration,
}

impl MemberConfig {
    /// Returns settings for peers in one data centre. All peers learn of a crash in about 2.5
    /// seconds with 5 peers, and in about 5 seconds with 50.
    #[must_use]
    pub const fn lan() -> Self {
        Self {
            // In a small mesh, most of the detection time passes before the failed member is
            // probed. Probing twice a second halves that time, at a cost of two small packets per
            // period.
            probe_period: Duration::from_millis(500),
            probe_rtt: Duration::from_millis(150),
            probe_helpers: 3,
            suspect_to_down: Duration::from_secs(2),
            gossip_period: Duration::from_millis(100),
            gossip_fanout: 3,
            announce_period: Duration::from_secs(30),
            announce_down_period: Duration::from_secs(65),
            remove_down_after: Duration::from_secs(60 * 60),
        }
    }

    /// Returns settings for peers on one host or in one rack, with round trips of up to 10 ms.
    #[must_use]
    pub const fn local() -> Self {
        Self {
            probe_period: Duration::from_millis(200),
            probe_rtt: Duration::from_millis(60),
            // A suspect is notified three times within the shortest timeout.
            suspect_to_down: Duration::from_secs(1),
            gossip_period: Duration::from_millis(50),
            ..Self::lan()
        }
    }

    /// Returns settings for peers on different continents, with round trips of up to 500 ms.
    #[must_use]
    pub const fn wan() -> Self {
        Self {
            // Fits a direct probe's timeout and the two round trips of an indirect probe.
            probe_period: Duration::from_secs(2),
            probe_rtt: Duration::from_millis(600),
            suspect_to_down: Duration::from_secs(8),
            gossip_period: Duration::from_millis(250),
            ..Self::lan()
        }
    }

    /// Sets the interval between probes, and gives a direct probe 30 % of it, as every profile does.
    #[must_use]
    pub fn with_probe_period(self, probe_period: Duration) -> Self {
        Self { probe_period, probe_rtt: probe_period / 10 * 3, ..self }
    }

    /// Returns foca's configuration for a mesh of `members` peers, including this one.
    ///
    /// Uses integer logarithms, so that the result is the same on every platform.
    pub(super) fn for_size(&self, members: usize) -> Config {
        let digits_x10 = (members.max(1).ilog2() * 3).max(10); // 10 * log10, at least 10
        let e_folds = members.max(1).ilog2() * 7 / 10; // ln 2 is about 0.7.
        let transmissions = TRANSMISSIONS_MIN + e_folds;
        let transmissions = u8::try_from(transmissions).unwrap_or(u8::MAX);
        let periodic = |frequency, members| {
            Some(PeriodicParams { frequency, num_members: at_least_one(members) })
        };
        Config {
            probe_period: self.probe_period,
            probe_rtt: self.probe_rtt,
            num_indirect_probes: at_least_one(self.probe_helpers),
            max_transmissions: NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MAX),
            // The suspect is notified directly, so only its refutation takes longer to spread in a
            // large mesh.
            suspect_to_down_after: self.suspect_to_down * (20 + digits_x10) / 30,
            // `Membership` removes down members in a periodic sweep, rather than with a timer for
            // each.
            remove_down_after: None,
            max_packet_size: at_least_one(SWIM_BYTES_MAX),
            notify_down_members: true,
            periodic_announce: periodic(self.announce_period, 1),
            periodic_announce_to_down_members: periodic(self.announce_down_period, 2),
            periodic_gossip: periodic(self.gossip_period, self.gossip_fanout),
        }
    }
}

impl Default for MemberConfig {
    fn default() -> Self {
        Self::lan()
    }
}

fn at_least_one(n: usize) -> NonZeroUsize {
    NonZeroUsize::new(n).unwrap_or(NonZeroUsize::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_is_unchanged_by_its_own_probe_period() {
        for profile in [MemberConfig::local(), MemberConfig::lan(), MemberConfig::wan()] {
            assert_eq!(profile.clone().with_probe_period(profile.probe_period), profile);
        }
    }

    #[test]
    fn suspicion_timeout_and_transmissions_scale_logarithmically() {
        let lan = MemberConfig::lan();
        let timeout_ms = |n| lan.for_size(n).suspect_to_down_after.as_millis();
        assert_eq!(
            [timeout_ms(1), timeout_ms(5), timeout_ms(10), timeout_ms(100), timeout_ms(1_000)],
            [2_000, 2_000, 2_000, 2_533, 3_133]
        );
        let transmissions = |n| lan.for_size(n).max_transmissions.get();
        assert_eq!([transmissions(2), transmissions(50), transmissions(1_000)], [9, 12, 15]);
    }
}
