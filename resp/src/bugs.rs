//! Bugs that the simulation injects, to show that its checkers detect them.

/// A safeguard that the server disables on purpose. It has an effect only in this crate's tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Takes the lowest rank before the databases have loaded.
    RanksWhileLoading,
    /// Executes without asking the other agents for their records.
    SkipsBarrier,
    /// Promises to follow another agent before its own writes are complete.
    PromisesEarly,
    /// Never completes a barrier without an agent that is silent.
    WaitsForSilent,
    /// Runs a transaction whose watches are broken, or were with an earlier leader.
    IgnoresWatches,
    /// Keeps executing when an agent joins or returns.
    IgnoresReturns,
    /// Keeps executing after a pause.
    IgnoresPauses,
    /// Gives new versions to writes that a pause has delayed.
    VersionsLateWrites,
    /// Exits without waiting for a successor.
    SkipsHandover,
    /// Answers a forwarded request before its agent has the records.
    RespondsEarly,
    /// Answers a forwarded request before its agent has the writes of other peers.
    OmitsForeignWrites,
    /// Sends a request again although its outcome is unknown.
    ResendsUnknown,
    /// Executes a forwarded request after its deadline.
    IgnoresDeadlines,
    /// Deletes the elements of expired collections while an agent is missing.
    ReclaimsWhilePartitioned,
    /// Does not restore the headers that a lone starter has removed.
    ForgetsDisplaced,
    /// Lets a lone starter's edits hide packed elements that it has not seen.
    TrustsLoneEdits,
    /// Evicts by its own memory limit, whatever those of the others are.
    TrustsOwnLimit,
    /// Does not pass on the messages of agents whose link is broken.
    #[cfg(test)]
    DropsRelayed,
    /// Keeps its rank after an outage.
    KeepsRank,
    /// Reads locally although the leader's replies reflect values that it has yet to copy.
    ReadsWhileBehind,
    /// Serves reads before it has the writes that were in flight during its copy.
    ServesTornCopy,
    /// Serves reads and keeps client caches beyond the staleness bound.
    IgnoresStaleness,
    /// Commits to a strong database without comparing the revisions that were read.
    #[cfg(feature = "strong")]
    CommitsWithoutComparing,
    /// Keeps the writes of a transaction or script that a limit has interrupted.
    SkipsRollback,
    /// Keeps the ID of a renamed collection, like a leader that has not noticed a partition yet.
    RenamesInPlace,
    /// Writes to a collection that several keys name.
    SharesCollections,
    /// Counts a header without elements as a key.
    CountsEmptyCollections,
    /// Packs, copies or overwrites stored elements although another leader may exist.
    PacksWhileApart,
    /// Stores every element as an entry, which makes it the oracle for the tests of packing.
    NeverPacks,
    /// Keeps the removed elements in the header of an emptied collection that it fills again.
    KeepsEmptiedBase,
    /// Shows a large element although some of its parts are missing.
    ShowsIncompleteValues,
    /// Publishes no events for the keys that expired while no agent led.
    ForgetsExpiries,
    /// Does not tell the leader which keys its clients read.
    HidesReads,
    /// Confirms a subscription before the other agents count it.
    ConfirmsSubscriptionsEarly,
    /// Does not pass the effect of `CONFIG SET` on to an agent that joins.
    WithholdsOverrides,
    /// Adopts a `CONFIG SET` although its flag has changed since.
    IgnoresChangedFlags,
    /// Replies to `CLIENT LIST` once the first other agent has responded.
    EndsSurveysEarly,
    /// Evicts keys that the policy of another region keeps.
    IgnoresOtherRegions,
    /// Fails a request at its deadline although its replies are arriving.
    TimesOutTransfers,
    /// Reports a refusal as a finding before it has outlasted an election.
    ReportsBriefRefusals,
}

impl Bug {
    /// Returns whether this is the injected bug.
    pub(crate) fn is(self, injected: Option<Self>) -> bool {
        cfg!(test) && injected == Some(self)
    }
}
