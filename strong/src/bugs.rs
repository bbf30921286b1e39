//! Bugs that tests inject, to show that the checkers detect them.

/// A rule that the code breaks on purpose. It has an effect only with the feature `planted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Pre-vote and check-quorum are off, so a returning voter deposes a healthy leader.
    NoPreVote,
    /// Election timeouts come from raft-rs's own generator, so runs do not replay.
    UnseededTimeouts,
    /// The leader answers reads without confirming that it still leads.
    UnconfirmedReads,
    /// Every read-index round has the same context, so an old heartbeat reply confirms a new read.
    ReusedReadContext,
    /// A leader that was removed from the group keeps leading.
    RemovedLeaderStays,
    /// Messages are sent, and entries committed, before the writes behind them are durable.
    EarlyAcknowledgement,
    /// A voter keeps ticking and stepping while its disk is stalled.
    IgnoresStalledDisk,
    /// Sessions do not recognise a retried command.
    NoDeduplication,
    /// An expiry takes effect although its target was renewed after the leader proposed it.
    UnconditionalExpiry,
    /// A new leader restarts all times to live.
    ElectionRenewsLocks,
    /// A holder counts its time to live in full, and from the receipt of the acknowledgement.
    LateLockDeadline,
    /// A cancelled command is still executed if it arrives after its cancellation.
    IgnoresCancellation,
    /// The leader replies before the leased readers have acknowledged its invalidations.
    SkipsInvalidationWait,
    /// A new leader replies while its predecessor's read leases may still be valid.
    SkipsLeaseWait,
    /// The first voter creates a group without asking the others.
    BootstrapsAlone,
    /// A group serves, and peers follow a recovered one, although another group is working.
    IgnoresRivals,
    /// A leader serves although it lacks a revision that a client has seen.
    IgnoresWitnesses,
    /// A voter follows a leader that has applied other entries than it has.
    IgnoresForks,
    /// A voter that loads its state counts the times to live of values afresh.
    RestartRenewsValues,
    /// A voter counts an outage on its own wall clock, without comparing it with the others.
    TrustsOwnClock,
    /// A leader grants locks although those of another group may still be held.
    IgnoresEarlierHolders,
}

impl Bug {
    /// All bugs.
    pub const ALL: &[Self] = &[
        Self::NoPreVote,
        Self::UnseededTimeouts,
        Self::UnconfirmedReads,
        Self::ReusedReadContext,
        Self::RemovedLeaderStays,
        Self::EarlyAcknowledgement,
        Self::IgnoresStalledDisk,
        Self::NoDeduplication,
        Self::UnconditionalExpiry,
        Self::ElectionRenewsLocks,
        Self::LateLockDeadline,
        Self::IgnoresCancellation,
        Self::SkipsInvalidationWait,
        Self::SkipsLeaseWait,
        Self::BootstrapsAlone,
        Self::IgnoresRivals,
        Self::IgnoresWitnesses,
        Self::IgnoresForks,
        Self::RestartRenewsValues,
        Self::TrustsOwnClock,
        Self::IgnoresEarlierHolders,
    ];

    /// Returns whether this is the injected bug.
    pub(crate) fn is(self, injected: Option<Self>) -> bool {
        cfg!(feature = "planted") && injected == Some(self)
    }
}
