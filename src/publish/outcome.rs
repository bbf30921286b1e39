//! The outcomes of a replicated write, for its writer and for the event loop.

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

/// The outcome of publishing a replicated write from the publish queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Published {
    /// This many records were published. A rejected write has none.
    Records(usize),
    /// The write is published later, with a sequence number for each fragment.
    Fragments,
    /// The write is now the open batch, whose records are published later.
    Batch,
}
