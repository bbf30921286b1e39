//! The switches that inject bugs into gateways.

use crate::bugs::{Bug, Bugs};

/// Bugs that can be injected into gateways, to test the simulator's invariant checkers.
#[doc(alias = "InjectedBugs")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    /// The exporter sends its cursor before the records that precede it.
    pub position_early: bool,
    /// The exporter skips records that have left the log instead of requesting a flush.
    pub missing_ignored: bool,
    /// The exporter reports its region's freshness before sending the records it depends on.
    pub fresh_early: bool,
    /// A peer accepts a gateway's freshness report before applying the records it depends on.
    pub hasty: bool,
    /// After a route change, the importer resumes from a cursor that did not cover the rerouted
    /// region.
    pub others_ignored: bool,
    /// Invalidations scoped to some regions are applied in all regions.
    pub scopes_ignored: bool,
    /// Scoped records are not relayed through regions outside their scope.
    pub transit_refused: bool,
    /// Replicated values whose records have left the log do not trigger anti-entropy.
    pub lacks_ignored: bool,
    /// A remote region's causal context is merged before its values have arrived.
    pub seen_early: bool,
    /// Peers are reported as having applied imported records, whether or not they have.
    pub unasked: bool,
    /// A gateway's consistency token covers only its own stream, not those of earlier importers.
    pub own_head: bool,
    /// A gateway resumes from another gateway's cursor before applying the records preceding it.
    pub note_trusted: bool,
    /// A gateway that started after a cursor was issued does not report that it may have missed
    /// short-lived writers.
    pub youth_untold: bool,
}

impl Planted {
    /// No injected bugs.
    pub const NONE: Self = Self {
        position_early: false,
        missing_ignored: false,
        fresh_early: false,
        hasty: false,
        others_ignored: false,
        scopes_ignored: false,
        transit_refused: false,
        lacks_ignored: false,
        seen_early: false,
        unasked: false,
        own_head: false,
        note_trusted: false,
        youth_untold: false,
    };

    pub(super) fn bugs(self) -> Bugs {
        Bugs::of(&[
            (Bug::PositionEarly, self.position_early),
            (Bug::MissingIgnored, self.missing_ignored),
            (Bug::FreshEarly, self.fresh_early),
            (Bug::Hasty, self.hasty),
            (Bug::SkipsRounds, self.lacks_ignored),
            (Bug::IgnoresGaps, self.lacks_ignored),
            (Bug::OthersIgnored, self.others_ignored),
            (Bug::ScopesIgnored, self.scopes_ignored),
            (Bug::TransitRefused, self.transit_refused),
            (Bug::SeenEarly, self.seen_early),
            (Bug::Unasked, self.unasked),
            (Bug::OwnHead, self.own_head),
            (Bug::NoteTrusted, self.note_trusted),
            (Bug::YouthUntold, self.youth_untold),
        ])
    }
}
