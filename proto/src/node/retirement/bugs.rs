//! Bugs that tests inject into retirement.

/// A rule of retirement that a peer breaks on purpose, to show that the checkers notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RetirementBug {
    /// The peer publishes no retirements.
    NeverPublishes,
    /// A retirement counts as applied although the streams that it names are not.
    SkipsRecords,
    /// A joining peer restarts the timers of unreachable origins.
    RestartsTimers,
    /// A peer closes the stream of an origin whose address another process has taken.
    ClosesReplaced,
    /// A new peer takes every silent member for its predecessor, whatever its address.
    DisplacesAny,
    /// A flush for several lost ranges invalidates only the shards of the first.
    FlushesFirstLoss,
}

impl RetirementBug {
    /// Returns whether this is the injected bug, which is the constant `false` in ordinary builds.
    pub(super) fn is(self, injected: Option<Self>) -> bool {
        cfg!(any(test, feature = "planted")) && injected == Some(self)
    }
}
