//! What the event loop reports to the writer of a replicated value.

/// The outcome of a replicated write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    /// The write was applied locally and is being replicated.
    Done,
    /// The key does not have the expected value. Nothing was changed.
    Conflict,
    /// The replica is full. Nothing was changed.
    Full,
    /// The write was applied locally, but only this many other replicas confirmed it in time.
    UnderReplicated(usize),
    /// Only this many other peers replicate the namespace. Nothing was changed.
    TooFewReplicas(usize),
}
