//! Choosing the agent that executes writes, and the messages between agents.
//!
//! Leadership follows from membership, without votes or a log. Decision 056 in `docs/decisions`
//! gives the rules and their limits.

mod clock;
mod election;
mod message;
mod missing;

pub(crate) use self::clock::RemoteClock;
pub(crate) use self::election::{Conditions, Election};
pub(crate) use self::message::{Commands, Message, Outcome, Request};
pub(crate) use self::missing::{MAJORITY_WAIT, MINORITY_WAIT};

/// Switches that each disable one safeguard, to prove that the simulator's checkers notice.
#[cfg(test)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InjectedBugs {
    /// Takes the lowest rank before the databases have loaded.
    pub(crate) ranks_while_loading: bool,
    /// Executes without asking the other agents for their records.
    pub(crate) skips_barrier: bool,
    /// Promises to follow another agent before its own writes are complete.
    pub(crate) promises_early: bool,
    /// Never completes a barrier without an agent that is silent.
    pub(crate) waits_for_silent: bool,
    /// Runs a transaction whose watches are broken, or were with an earlier leader.
    pub(crate) ignores_watches: bool,
    /// Keeps executing when an agent joins or returns.
    pub(crate) ignores_returns: bool,
    /// Keeps executing after a pause.
    pub(crate) ignores_pauses: bool,
    /// Gives new versions to writes that a pause has delayed.
    pub(crate) versions_late_writes: bool,
    /// Exits without waiting for a successor.
    pub(crate) skips_handover: bool,
    /// Answers a forwarded request before its agent has the records.
    pub(crate) responds_early: bool,
    /// Answers a forwarded request before its agent has the writes of other peers.
    pub(crate) omits_foreign_writes: bool,
    /// Sends a request again although its outcome is unknown.
    pub(crate) resends_unknown: bool,
    /// Executes a forwarded request after its deadline.
    pub(crate) ignores_deadlines: bool,
    /// Deletes the elements of expired collections while an agent is missing.
    pub(crate) reclaims_while_partitioned: bool,
    /// Evicts by its own memory limit, whatever those of the others are.
    pub(crate) trusts_own_limit: bool,
    /// Does not pass on the messages of agents whose link is broken.
    pub(crate) drops_relayed: bool,
    /// Keeps its rank after an outage.
    pub(crate) keeps_rank: bool,
    /// Reads locally although the leader's replies reflect values that it has yet to copy.
    pub(crate) reads_while_behind: bool,
    /// Serves reads and keeps client caches beyond the staleness bound.
    pub(crate) ignores_staleness: bool,
    /// Commits to a strong database without comparing the revisions that were read.
    #[cfg(feature = "strong")]
    pub(crate) commits_without_comparing: bool,
}
