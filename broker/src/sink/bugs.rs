//! Bugs that tests inject into a runner, to prove that the checker detects them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    SavesBeforeDelivery,
    StartsAtHeadWithoutCursor,
    IgnoresFailures,
    OmitsSecondDelete,
    /// No item passes a failing one.
    BlocksOnFailure,
    /// The cursor passes an item that is set aside, but the item is not saved.
    ForgetsSetAside,
    /// A candidate starts without its saved backlog.
    IgnoresFile,
    /// Deliveries are not repeated after a failover of the target.
    TrustsOldServer,
    /// The election counts registered peers that are down.
    ElectsDeadCandidate,
    /// The election counts no other candidate.
    IgnoresRivals,
}

impl Bug {
    /// Returns whether this is the injected bug.
    pub(super) fn is(self, injected: Option<Self>) -> bool {
        cfg!(test) && injected == Some(self)
    }
}
