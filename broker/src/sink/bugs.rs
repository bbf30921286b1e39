//! Bugs that tests inject into a runner, to prove that the checker detects them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    SavesBeforeDelivery,
    StartsAtHeadWithoutCursor,
    IgnoresFailures,
    OmitsSecondDelete,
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
