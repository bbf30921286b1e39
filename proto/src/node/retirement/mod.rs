//! Retirement: how a mesh stops advertising the streams of departed processes (W-32).
//!
//! A *retirement* is a closed stream of one record, which names other streams and their final
//! positions. It counts as applied once all of those are, and is then advertised in their place.
//! Each retirement also names the earlier ones, so a mesh normally advertises only its latest. A
//! peer that was absent finds a gap there, which leads to everything that it missed.
//!
//! `publish` decides what to retire, `apply` handles retirements, and `markers` tells joining
//! and outdated peers about streams that are gone.

mod apply;
mod bugs;
mod markers;
mod publish;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub use self::bugs::RetirementBug;
use super::{Node, PacketSource};
use crate::admit::Standing;
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::{MARKERS_MAX, PRESUMED_AFTER, RETIREMENTS_MAX, UNRETIRED_MAX};
use crate::time::{Instant, Now};
use crate::wire::section::{Departure, Departures, Section, Subject};

/// The limits of retirement. Simulations lower them, so that a short run reaches them.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RetirementConfig {
    /// See [`PRESUMED_AFTER`].
    pub presumed_after: Duration,
    /// See [`UNRETIRED_MAX`].
    pub unretired_max: usize,
    /// See [`RETIREMENTS_MAX`].
    pub retirements_max: usize,
    /// See [`MARKERS_MAX`].
    pub markers_max: usize,
    /// An injected bug, which has an effect only with the feature `planted`.
    pub bug: Option<RetirementBug>,
}

/// The state of retirement on one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetirementView {
    /// The number of streams that a freshness reply lists.
    pub listed: usize,
    /// When [`UNRETIRED_MAX`] was last exceeded.
    pub overflowed_at: Option<Instant>,
}

/// An applied retirement.
#[derive(Debug)]
struct Applied {
    entries: Vec<Departure>,
    /// The entries for which this peer had no marker before.
    removed: Vec<(Origin, Seq)>,
}

#[derive(Debug, Default)]
pub(super) struct Retirements {
    config: RetirementConfig,
    /// The retirements that wait for the streams that they name, in order of arrival.
    pending: Vec<(Origin, Vec<Departure>)>,
    applied: BTreeMap<Origin, Applied>,
    /// The keys of `applied`, oldest first.
    order: VecDeque<Origin>,
    applied_total: u64,
    /// Since when each stream could have been retired.
    eligible_since: BTreeMap<Origin, Instant>,
    /// The listed streams that another peer has retired, and whether it presumed their end.
    outdated: BTreeMap<Origin, bool>,
    next_round_at: Instant,
    overflowed_at: Option<Instant>,
}

impl Default for RetirementConfig {
    fn default() -> Self {
        Self {
            presumed_after: PRESUMED_AFTER,
            unretired_max: UNRETIRED_MAX,
            retirements_max: RETIREMENTS_MAX,
            markers_max: MARKERS_MAX,
            bug: None,
        }
    }
}

impl Retirements {
    pub(super) fn has_bug(&self, bug: RetirementBug) -> bool {
        bug.is(self.config.bug)
    }

    /// Returns `true` if this is a retirement whose entries have arrived, so that it needs no pull.
    pub(super) fn is_pending(&self, origin: Origin) -> bool {
        origin.is_retirement() && self.pending.iter().any(|(id, _)| *id == origin)
    }
}

impl Node {
    /// Replaces the limits of retirement. Call this before the node receives a packet.
    pub fn set_retirement(&mut self, config: RetirementConfig) {
        self.retirements.config = config;
    }

    /// Returns the state of retirement, for diagnostics.
    #[must_use]
    pub fn retirement_view(&self) -> RetirementView {
        RetirementView {
            listed: self.horizon.listed_count(),
            overflowed_at: self.retirements.overflowed_at,
        }
    }

    /// Returns the number of retirements that this peer has applied.
    #[must_use]
    pub const fn retirements_applied(&self) -> u64 {
        self.retirements.applied_total
    }

    /// Returns the streams that a retirement removed from this peer, with their final positions.
    /// Returns `None` if this peer skipped, flushed or has evicted the retirement.
    #[must_use]
    pub fn retired_by(&self, retirement: Origin) -> Option<&[(Origin, Seq)]> {
        self.retirements.applied.get(&retirement).map(|applied| &applied.removed[..])
    }

    pub(super) fn on_departures(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let Some(Departures { subject, entries }) = Departures::take(section)? else {
            return Ok(());
        };
        if from.verification != Standing::Proven {
            return Ok(());
        }
        self.check_departures(now, &from, &entries)?;
        match subject {
            Subject::Retirement => return self.on_retirement(now, from, entries),
            Subject::Absent => self.on_absences(now, &entries),
            Subject::Closed => self.on_closures(now, &entries),
            _ if !self.streams.pulls_from_start() => self.copy_markers(now, subject, &entries),
            Subject::Retired => self.on_retired(now, from, &entries)?,
            Subject::Forgotten => {}
        }
        self.on_join_response(now, from.origin.peer, None);
        Ok(())
    }

    /// Applies the retirements that are complete, and publishes those that are due.
    #[inline]
    pub(super) fn drive_retirement(&mut self, now: Now) {
        let is_due = now.at >= self.retirements.next_round_at;
        // The driver looks up the streams of its outputs, and a handover needs its streams.
        if (is_due || !self.retirements.pending.is_empty())
            && self.outputs.are_applied()
            && self.lifecycle.is_staying()
        {
            self.apply_retirements(now);
            if is_due {
                self.run_retirement_round(now);
            }
        }
    }
}
