//! The floor of a causal context, which stands for the writers that were pruned from it (W-70).

use std::time::Duration;

use weft_proto::error::DropReason;
use weft_proto::id::Origin;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::write_time::{BOOT_TIME_MAX, VERSION_SHIFT};

/// Under heavy churn, [`Retention::age`] is divided by this, which leaves one hour: the default age
/// of the repair log.
const CROWDED_AGE_DIVISOR: u32 = 24;

/// Upper bounds for the writes that a replica has seen but no longer lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Floor {
    /// No such write has a higher version. Zero if nothing was pruned.
    pub(super) version: u64,
    /// No pruned writer started later. This exempts the low versions of a recent lone starter.
    boot: u64,
}

/// How long a replica remembers *drained* writers: those that are gone and have no stored value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub(crate) age: Duration,
    /// Nothing is pruned while there are at most this many.
    pub(crate) writers: usize,
}

impl Floor {
    /// Returns whether a write may be among the pruned ones.
    pub(super) const fn covers(self, writer: Origin, version: u64) -> bool {
        version <= self.version && start_of(writer) <= self.boot
    }

    /// Extends the floor to the writes of `writer` up to `version`.
    pub(super) fn raise(&mut self, writer: Origin, version: u64) {
        self.merge(Self { version, boot: start_of(writer) });
    }

    pub(super) fn merge(&mut self, other: Self) {
        *self = Self { version: self.version.max(other.version), boot: self.boot.max(other.boot) };
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u64(self.boot);
    }

    /// Fails if the floor exceeds the highest version of its replica, and so covers future writes.
    pub(super) fn decode(
        reader: &mut Reader<'_>,
        highest_version: u64,
    ) -> Result<Self, DropReason> {
        let floor = Self { version: reader.u64()?, boot: reader.u64()? };
        if floor.version <= highest_version { Ok(floor) } else { Err(DropReason::BadSection) }
    }
}

impl Default for Retention {
    /// A joining replica copies 170 kB for these writers, or twice that under heavy churn.
    fn default() -> Self {
        Self { age: Duration::from_secs(24 * 60 * 60), writers: 4_096 }
    }
}

impl Retention {
    /// Returns the version up to which to prune, given those at which writers were drained and the
    /// version of the present. The flag is set if that is sooner than `age` allows.
    pub(super) fn cutoff(self, mut drained_at: Vec<u64>, present: u64) -> (u64, bool) {
        drained_at.sort_unstable_by(|a, b| b.cmp(a));
        let beyond = |count: usize, age: Duration| {
            let oldest_kept = present.saturating_sub((age.as_millis() as u64) << VERSION_SHIFT);
            drained_at.iter().skip(count).copied().find(|&at| at < oldest_kept).unwrap_or(0)
        };
        let regular = beyond(self.writers, self.age);
        let crowded = beyond(2 * self.writers, self.age / CROWDED_AGE_DIVISOR);
        (regular.max(crowded), crowded > regular)
    }
}

/// Returns when a writer started. One whose generation is not a time counts as the oldest.
const fn start_of(writer: Origin) -> u64 {
    if writer.boot.0 < BOOT_TIME_MAX { writer.boot.0 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cutoff_needs_both_count_and_age() {
        let hour = |hours: u64| (hours * 3_600_000) << VERSION_SHIFT;
        let cutoff = |hours: &[u64]| {
            let retention = Retention { writers: 2, ..Retention::default() };
            retention.cutoff(hours.iter().copied().map(hour).collect(), hour(100))
        };
        assert_eq!(cutoff(&[1, 2]), (0, false));
        assert_eq!(cutoff(&[1, 2, 3, 4]), (hour(2), false));
        assert_eq!(cutoff(&[90, 91, 92, 93]), (0, false));
        assert_eq!(cutoff(&[90, 91, 92, 93, 94]), (hour(90), true));
        assert_eq!(cutoff(&[100; 9]), (0, false));
    }
}
