//! Bugs that the simulator injects, to show that its checkers detect them.

#![cfg_attr(
    not(all(feature = "planted", feature = "regions")),
    expect(dead_code, unreachable_pub, reason = "only the simulator's campaigns inject bugs")
)]

/// Constant, so that ordinary builds contain none of the faulty branches.
const IS_ENABLED: bool = cfg!(feature = "planted");

/// A rule that the code breaks on purpose. It has an effect only with the feature `planted`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bug {
    /// A peer applies received records one iteration late, after their waiters were woken.
    AppliesLate,
    /// A peer ignores all remote records except key invalidations.
    IgnoresBroad,
    /// A key trace reports every record as received from its origin.
    IgnoresRoute,
    /// The horizon runs ahead of the freshness proofs.
    HorizonOptimistic,

    /// Values pass through regions that they do not name, as invalidations do.
    ValuesTransit,
    // The variants of `ElectionBug` describe these.
    ElectsAll,
    WaitsForDown,
    // The fields of `sim::regions::Planted` describe these.
    PositionEarly,
    MissingIgnored,
    FreshEarly,
    OthersIgnored,
    ScopesIgnored,
    TransitRefused,
    SeenEarly,
    Unasked,
    OwnHead,
    NoteTrusted,
    YouthUntold,
}

impl Bug {
    /// Returns whether this bug is among the injected ones.
    pub(crate) const fn is(self, injected: Bugs) -> bool {
        IS_ENABLED && injected.0 & 1 << self as u8 != 0
    }
}

/// The bugs that are injected into one component. None by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bugs(u64);

impl Bugs {
    /// Returns the bugs whose switch is on.
    pub(crate) fn of(switches: &[(Bug, bool)]) -> Self {
        Self(switches.iter().fold(0, |bits, &(bug, is_on)| bits | u64::from(is_on) << bug as u8))
    }

    /// Injects `bug` as well, if `is_on`.
    pub(crate) fn add(&mut self, bug: Bug, is_on: bool) {
        self.0 |= Self::of(&[(bug, is_on)]).0;
    }
}

/// Bugs that can be injected into links over a broker, to test the simulator's invariant checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PipeBug {
    /// The receiver continues after a lost message.
    GapIgnored,
    /// The receiver delivers a repeated message again.
    DuplicateDelivered,
    /// The sender writes beyond its credit.
    CreditIgnored,
    /// An end waits for ever for a silent remote end.
    SilenceIgnored,
}

impl PipeBug {
    /// Returns whether this is the injected bug.
    pub(crate) fn is(self, injected: Option<Self>) -> bool {
        IS_ENABLED && injected == Some(self)
    }
}
