//! Bugs that the simulator injects, to show that its checkers detect them.

#![cfg_attr(
    not(all(feature = "planted", feature = "regions")),
    expect(dead_code, unreachable_pub, reason = "only the simulator's campaigns inject bugs")
)]

use std::cell::Cell;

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
    /// A peer answers a load request without waiting for its consistency token.
    IgnoresToken,
    /// A watch delivers batches in arrival order instead of sequence order.
    SkipsOrdering,
    /// A peer that has met no other keeps its cached values.
    CachesUnjoined,
    /// A new peer keeps its cached values although every seed that its name lists is gone.
    TrustsOldNames,
    /// A peer looks for others only on the ports that the node retries.
    SkipsSweep,
    /// A record does not close the queued run of keys, so later keys join that run.
    LeavesRunOpen,
    /// Records stay queued until the end of a pause although a caller waits for them.
    HoldsAwaited,

    // In replicas.
    /// Adds unrecoverable records to the causal context.
    LostCountsAsSeen,
    /// Ignores the remote causal context, so anti-entropy never removes a value.
    IgnoresRemoteContext,
    /// Makes a writer fold other writers' shares into its own.
    TakesAllShares,
    /// Adds the records that a peer applied before it opened the namespace to the causal context.
    AdoptedCountsAsSeen,
    /// Stores a record's value even if the record is already in the causal context.
    ReappliesSeenRecords,
    /// Extends the remote causal context to records that the responder applies only after it has
    /// listed its entries.
    OverstatesRemoteContext,
    /// Merges the local causal context into the remote one.
    MergesContexts,
    /// Makes anti-entropy copy values, but neither the highest version nor the last `clear`.
    ClearNotCopied,
    /// Makes a replica declare itself synchronized whenever it knows of no synchronized replica,
    /// without waiting for other members to respond.
    SyncsWithoutAsking,
    /// Counts the time to live of a late record from its arrival, and never verifies it.
    DeadlinesUnverified,
    /// Counts a batch as acknowledged when its last record is.
    AcksCoverLastRecord,
    /// Gives a replica that starts alone ordinary versions.
    TrustsSilence,
    /// Lets a lone starter replace a restored value that has expired only on its side.
    ReplacesLapsed,
    /// Gives ordinary versions to a region that has not been compared with another.
    TrustsOwnRegion,
    /// Keeps the records of restored values in the causal context when those expire.
    TrustsRestoredDeadlines,
    /// Serves although this peer is shut out or has too few members.
    ServesUnjoined,
    /// Keeps additions in this peer's share although another peer has removed them.
    IgnoresResets,
    /// Forgets expired shares although an unreachable replica may have extended them.
    ForgetsExpiredShares,
    /// Keeps and exports values although another replica limits them to other regions.
    IgnoresOtherLists,
    /// Prunes writers from the causal context without raising its floor.
    PrunesWithoutFloor,
    /// Builds on the shares of a previous generation whose final record is unknown.
    AdoptsUnclosed,
    /// Takes the twigs of a leaf that differs to be equal.
    TrustsTwigs,
    /// Applies a patch to the current value, whichever write has set it.
    PatchesAnyBase,
    /// Takes a checkpoint although storage has only a part of a local batch.
    CutsInBatch,
    /// Takes a checkpoint during anti-entropy.
    CutsInRepair,

    // In gateways.
    /// Values pass through regions that they do not name, as invalidations do.
    ValuesTransit,
    /// A gateway serves anti-entropy without checking which region asks.
    TrustsRequester,
    /// A gateway refuses versions that are more than a day ahead of its wall clock.
    RefusesVersions,
    /// A gateway runs no anti-entropy.
    SkipsRounds,
    /// A gateway reports progress although it may lack values.
    IgnoresGaps,
    /// A limited namespace opens outside its regions.
    OpensAnywhere,
    // The variants of `ElectionBug` describe these.
    ElectsAll,
    WaitsForDown,
    // The fields of `sim::regions::Planted` describe these.
    PositionEarly,
    MissingIgnored,
    FreshEarly,
    Hasty,
    OthersIgnored,
    ScopesIgnored,
    TransitRefused,
    /// Sends the text of scoped records to neighbours that are on no route to their regions.
    TellsBystanders,
    /// Takes a cursor's wall-clock time as proof that it was issued after this gateway started.
    TrustsCursorTime,
    /// Ignores the gateway's file.
    GatewayForgets,
    SeenEarly,
    Unasked,
    OwnHead,
    NoteTrusted,
    YouthUntold,
}

const _: () = assert!((Bug::YouthUntold as u32) < u64::BITS, "the last bug needs a bit in `Bugs`");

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

    pub(crate) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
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

thread_local! {
    /// Per thread, because clocks are computed by functions that have no replica at hand. A
    /// simulation runs all of its peers on one thread.
    static INJECTED: Cell<Option<CausalBug>> = const { Cell::new(None) };
}

/// A bug that can be injected into causal namespaces, to test the invariant checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CausalBug {
    /// The clock of a write with `after` also covers the siblings that its caller did not see.
    ClaimsUnseen,
    /// The clock of a write leaves out the writes that it follows.
    OmitsSeen,
    /// Readers return stored writes that another stored write follows.
    KeepsDominated,
    /// Readers return only the newest sibling, as with last-writer-wins.
    DropsSiblings,
    /// A write that replaces another counts as a conflict.
    CountsOverwrites,
    /// A write with `after` removes only the writes that have reached its replica, and hides the rest.
    IgnoresReceipts,
    /// The latest write sets the deadline of all siblings.
    SharesDeadline,
}

impl CausalBug {
    /// Injects `bug` into all causal namespaces that this thread uses, in place of any earlier one.
    pub(crate) fn inject(bug: Option<Self>) {
        INJECTED.set(bug);
    }

    /// Returns whether this is the injected bug.
    pub(crate) fn is_injected(self) -> bool {
        IS_ENABLED && INJECTED.get() == Some(self)
    }
}

/// A bug that leaves a cached value stale, or its readers waiting, although no record is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StalenessBug {
    /// A write does not wait for the acknowledgement of its intent.
    AnnouncesWithoutAck,
    /// A new cache does not make up for the repeats of earlier records.
    NoInitialClear,
    /// A flush is not repeated.
    FlushesUnrepeated,
    /// A repeat removes cached keys, but lets loads in flight store their values.
    RepeatsUnfenced,
    /// A repeat is early on a fast clock.
    NoSlewMargin,
    /// A peer that has repeated takes values from one that has not.
    SharesAfterRepeat,
    /// A repeat that does not fit is discarded.
    DropsOnOverflow,
    /// A dropped write invalidates only once.
    ForgetsDoubts,
    /// A value that is written without tags is taken to have none.
    StripsAttachments,
    /// Records that overtook others are not applied again.
    IgnoresGaps,
    /// A load is never overdue.
    JoinsHungLoads,
    /// A fetch takes a value that was not stored only from a load that it has started.
    RetriesForever,
    /// Each dropped write of a key has its own schedule of invalidations.
    RepeatsEachDrop,
    /// The writes in doubt of all namespaces share one memory limit.
    SharesOverflow,
    /// A write that reports that nothing changed is treated as in doubt.
    DoubtsRefusals,
    /// A load is hedged after five seconds, however long successful ones have taken.
    ForgetsSlowLoads,
    /// Every overdue load is hedged.
    HedgesEveryLoad,
    /// A load within an open write of its key is cached and shared.
    SharesUncommitted,
    /// A write publishes no intent.
    BeginsUnannounced,
    /// A receiver applies an intent as an invalidation.
    IntentsInvalidate,
    /// An intent is resolved while the record of its commit is still queued.
    ResolvesEarly,
    /// A receiver keeps the intents that have been resolved.
    IgnoresResolutions,
    /// A receiver keeps an intent that arrives after its resolution.
    IgnoresOldestOpen,
    /// The same, but only while an older intent is open.
    ForgetsEarlyResolutions,
    /// Every holder of an intent publishes its rounds.
    EveryHolderPublishes,
    /// Only the survivor of the first rank publishes rounds, whether or not it holds the intent.
    OnlyFirstRankPublishes,
    /// A receiver forgets the intents of a writer that was wrongly declared down.
    VerdictResolves,
    /// A dropped write resolves its intent before its last round.
    DropResolves,
    /// A write that stays open is never published.
    TrustsOpenWrites,
    /// An open intent is not published again for a peer that joins.
    SkipsJoiners,
    /// A cache repeats nothing by default.
    NoDefaultRepeat,
    /// The default repeat has the costs of an explicit one.
    StrictByDefault,
    /// The key of a write or push is not repeated.
    ForgetsWrittenKeys,
    /// A cache has no default time to live.
    NeverExpires,
    /// A guard ignores the loads that overlap it.
    GuardIgnoresLoads,
    /// Every load during a write of its key is private.
    AllLoadsPrivate,
    /// Only the loads in a write's own task are private.
    TrustsOtherTasks,
    /// A cancelled write keeps the values that were loaded while it was open.
    CancelKeepsLoads,
    /// A failed guard of a tag keeps the values that were loaded during it without tags.
    KeepsPlainLoads,
    /// A call that can attach tags gets a value from one that cannot.
    ServesPlainValues,
}

thread_local! {
    /// Per thread, like [`INJECTED`].
    static REPEAT_BYTES: Cell<Option<usize>> = const { Cell::new(None) };
    static STALENESS: Cell<Option<StalenessBug>> = const { Cell::new(None) };
}

impl StalenessBug {
    /// Injects `bug` into all caches that this thread uses, in place of any earlier one.
    pub(crate) fn inject(bug: Option<Self>) {
        STALENESS.set(bug);
    }

    /// Returns whether this is the injected bug.
    #[inline]
    pub(crate) fn is_injected(self) -> bool {
        IS_ENABLED && STALENESS.get() == Some(self)
    }
}

/// Lowers the memory for the repeats of the peers that this thread simulates, so that they overflow.
pub(crate) fn limit_repeats(bytes: Option<usize>) {
    REPEAT_BYTES.set(bytes);
}

/// Returns a memory limit, unless a simulation has [lowered it](limit_repeats).
pub(crate) fn limited(bytes: usize) -> usize {
    if IS_ENABLED { REPEAT_BYTES.get().unwrap_or(bytes) } else { bytes }
}
