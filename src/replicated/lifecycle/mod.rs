//! The life cycle of a replica, as a state machine without I/O.
//!
//! ```text
//!            Opened
//! Syncing ------------------------------------------> Synced
//!    |                                                  ^
//!    | OpenedAlone              FellBehind              | Copied
//!    +-----------> Provisional -----------> Holding ----+ (from either)
//!                              <-----------
//!                                Resumed
//! ```
//!
//! A replica fails for good from `Syncing` if its settings are incompatible, and from any phase if
//! it is refused. [Admission](super::admission) concerns the whole peer, and is a separate input.

mod provisional;
#[cfg(test)]
mod tests;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::time::{Instant, Now};

pub(super) use self::provisional::{Inheritance, Provisional, VERSIONS_PER_SECOND};
use super::expiry::mark_version;

/// The phase of a replica as its handles see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SyncState {
    /// The replica is discovering other replicas or copying their values.
    Syncing,
    /// As far as the replica knows, it has all values. It stays in this state, and runs
    /// anti-entropy if it may have missed a write.
    Synced(Hold),
    Failed(Failure),
    /// The event loop has stopped.
    Stopped,
}

/// The treatment of a provisional replica's writes while it copies the values of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    /// They proceed, because it is not copying.
    None,
    Wait,
    Refuse,
}

/// Why a replica will never serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The other replicas use a different codec or merge function.
    SchemaMismatch { peer: String, schema: String },
    /// Every synchronized replica has a higher size limit, so their values may not fit here.
    LimitTooLow { peer: String, limit: u64 },
    /// The replica must not be merged with the others, for this reason.
    Refused(Arc<str>),
}

/// An input of the state machine. One that does not apply to the current phase has no effect.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// The replica has completed a round of anti-entropy, and this is its highest version.
    Compared(u64),
    /// It has copied from a synchronized one, or is the first of several.
    Opened,
    /// It has found no replica that is sure to have all values.
    OpenedAlone(Now),
    /// It has learned of values that it may lack, when its counter was at `last_version`.
    FellBehind {
        last_version: u64,
        now: Instant,
    },
    /// It has found a replica from which to copy them.
    FoundSource,
    /// Its writes have waited too long for the copy.
    Overdue,
    /// It has nothing more to copy, but may still lack values.
    Resumed(Instant),
    /// It has the values of the others.
    Copied(Instant),
    Failed(Failure),
}

/// The kinds of replica that this one has met since it was opened. No flag is ever reset.
#[derive(Debug, Default)]
pub(super) struct Encounters {
    /// This replica or another restored a snapshot, or a write came from another region. A previous
    /// generation of this peer may then have written records that are unknown here.
    pub(super) restored: bool,
    /// A synchronized replica.
    pub(super) synced: bool,
    /// Another replica with the same schema.
    pub(super) equal: bool,
    /// A member whose region has yet to be compared with another.
    pub(super) linked: bool,
}

#[derive(Debug)]
enum Phase {
    Syncing(Inheritance),
    Provisional(Provisional),
    /// The replica is provisional, and its writes wait until it has copied the values of others.
    Holding(Provisional, Holding),
    Synced,
    Failed(Failure),
}

#[derive(Debug)]
struct Holding {
    since: Instant,
    /// The replica's own last version.
    last_version: u64,
    has_source: bool,
    is_overdue: bool,
}

#[derive(Debug)]
pub(super) struct Lifecycle {
    phase: Phase,
    /// When the replica stopped holding writes, and its last provisional version.
    outdated_before: Option<(Instant, u64)>,
    /// Whether the replica restored a snapshot.
    pub(super) is_restored: bool,
    pub(super) met: Encounters,
}

impl SyncState {
    pub(super) const fn is_refused(&self) -> bool {
        matches!(self, Self::Failed(Failure::Refused(_)))
    }
}

impl Lifecycle {
    pub(super) fn new(is_restored: bool, inherited: Inheritance) -> Self {
        let met = Encounters { restored: is_restored, ..Encounters::default() };
        Self { phase: Phase::Syncing(inherited), outdated_before: None, is_restored, met }
    }

    /// Moves to the phase that follows `event`.
    pub(super) fn handle(&mut self, event: Event) {
        if let (Phase::Holding(_, held), Event::Resumed(now) | Event::Copied(now)) =
            (&self.phase, &event)
        {
            self.outdated_before = Some((*now, held.last_version));
        }
        self.phase = match (mem::replace(&mut self.phase, Phase::Synced), event) {
            (Phase::Syncing(_), Event::Opened) | (Phase::Holding(..), Event::Copied(_)) => {
                Phase::Synced
            }
            (Phase::Syncing(inherited), Event::Compared(whole_version)) => {
                Phase::Syncing(Inheritance { whole_version, ..inherited })
            }
            (Phase::Syncing(inherited), Event::OpenedAlone(now)) => {
                Phase::Provisional(Provisional::new(inherited, now))
            }
            (Phase::Provisional(provisional), Event::FellBehind { last_version, now }) => {
                let held =
                    Holding { since: now, last_version, has_source: false, is_overdue: false };
                Phase::Holding(provisional, held)
            }
            (Phase::Provisional(_), Event::Copied(_)) => {
                self.outdated_before = None;
                Phase::Synced
            }
            (Phase::Holding(provisional, held), Event::FoundSource) => {
                Phase::Holding(provisional, Holding { has_source: true, ..held })
            }
            (Phase::Holding(provisional, held), Event::Overdue) => {
                Phase::Holding(provisional, Holding { is_overdue: true, ..held })
            }
            (Phase::Holding(provisional, _), Event::Resumed(_)) => Phase::Provisional(provisional),
            (Phase::Syncing(_), Event::Failed(failure))
            | (_, Event::Failed(failure @ Failure::Refused(_))) => Phase::Failed(failure),
            (phase, _) => phase,
        };
    }

    /// Returns the state that the replica's handles must see.
    pub(super) fn state(&self) -> SyncState {
        match &self.phase {
            Phase::Syncing(_) => SyncState::Syncing,
            Phase::Provisional(_) | Phase::Synced => SyncState::Synced(Hold::None),
            Phase::Holding(_, held) if held.is_overdue => SyncState::Synced(Hold::Refuse),
            Phase::Holding(..) => SyncState::Synced(Hold::Wait),
            Phase::Failed(failure) => SyncState::Failed(failure.clone()),
        }
    }

    pub(super) const fn is_syncing(&self) -> bool {
        matches!(self.phase, Phase::Syncing(_))
    }

    /// Returns whether the replica has opened, perhaps provisionally, and has not failed.
    pub(super) const fn is_synced(&self) -> bool {
        matches!(self.phase, Phase::Provisional(_) | Phase::Holding(..) | Phase::Synced)
    }

    pub(super) const fn is_refused(&self) -> bool {
        matches!(self.phase, Phase::Failed(Failure::Refused(_)))
    }

    /// Returns since when writes have waited, if they do.
    pub(super) const fn held_since(&self) -> Option<Instant> {
        if let Phase::Holding(_, held) = &self.phase { Some(held.since) } else { None }
    }

    /// Returns whether writes wait, and a copy has been possible since they began to.
    pub(super) const fn has_found_source(&self) -> bool {
        matches!(self.phase, Phase::Holding(_, Holding { has_source: true, .. }))
    }

    pub(super) const fn provisional(&self) -> Option<&Provisional> {
        match &self.phase {
            Phase::Provisional(provisional) | Phase::Holding(provisional, _) => Some(provisional),
            _ => None,
        }
    }

    pub(super) const fn provisional_mut(&mut self) -> Option<&mut Provisional> {
        match &mut self.phase {
            Phase::Provisional(provisional) | Phase::Holding(provisional, _) => Some(provisional),
            _ => None,
        }
    }

    /// Returns the version for the next write, if the replica is provisional.
    pub(super) fn next_version(&mut self, keeps_deadline: bool) -> Option<u64> {
        let version = self.provisional_mut()?.next_version(keeps_deadline);
        if let Phase::Holding(_, held) = &mut self.phase {
            held.last_version = version;
        }
        Some(version)
    }

    /// Returns a provisional version for a write that was computed at `computed_at`, if the replica
    /// has copied the values of others since then.
    pub(super) fn outdated_version(&mut self, computed_at: Duration) -> Option<u64> {
        let is_outdated =
            |(at, _): &&mut (Instant, u64)| computed_at.as_nanos() < at.as_nanos().into();
        let (_, version) = self.outdated_before.as_mut().filter(is_outdated)?;
        *version = mark_version(*version + 1, false);
        Some(*version)
    }
}
