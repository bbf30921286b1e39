//! Injected bugs. Each disables one mechanism, and the invariant checkers must detect it.

use weft_proto::event::Planted;

use crate::bugs::{Bug, Bugs};

/// A bug that can be injected into simulated peers, to test the invariant checkers.
#[doc(alias = "InjectedBug")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// A publisher that goes idle does not announce its latest sequence number.
    BeaconsOff,
    /// Peers do not exchange digests of the latest sequence numbers they have.
    DigestsOff,
    /// A load reserves its key after reading the source instead of before.
    FenceOff,
    /// A write begins after the source has changed instead of before.
    WritesUnfenced,
    /// Callers join an in-flight load even if the key was invalidated after it began.
    LoadsShared,
    /// Corrupted packets are accepted.
    SealOff,
    /// A read does not wait for its peer to reach the consistency token.
    TokensIgnored,
    /// The horizon runs ahead of the time up to which records are known to be applied.
    HorizonOptimistic,
    /// The event loop wakes callers waiting for records before it applies those records.
    AppliesLate,
    /// A peer keeps advertising an address that its host has lost.
    AddressesKept,
    /// When two live processes have the same name, neither renames itself.
    NamesKept,
    /// A path's measured MTU is trusted until the next scheduled probe.
    PathsTrusted,
    /// Peers apply only single-key invalidations from other peers.
    BroadIgnored,
    /// An acknowledgement covers the highest sequence number received, ignoring gaps below it.
    GapsConfirmed,
    /// Records published before a receiver joined count as acknowledged by it.
    MarksConfirmed,
    /// A joining peer's acknowledgement counts even though it skipped to the end of the stream.
    AdoptedConfirmed,
    /// The records of a group are sent in separate batches, so they are not applied atomically.
    GroupsCut,
    /// Cache entries never expire.
    ExpiryOff,
    /// Watchers receive records in arrival order, without waiting for gaps to be filled.
    ToldOnArrival,
    /// Granting an ended lease again revives the entries that were attached to it.
    LeasesRevive,
    /// A write targeted at one zone accepts acknowledgements from peers in any zone.
    OutsidersCount,
    /// Every key invalidation is treated as soft.
    AllSoft,
    /// A pushed value overwrites newer values.
    PushesBlind,
    /// A restarted process restores its snapshot without applying the invalidations issued since.
    SavedIsTrusted,
    /// A peer answers a load request without first catching up with the requesting peer.
    AnswersHasty,
    /// A replica adds unrecoverable records to its causal context.
    GoneIsSeen,
    /// Anti-entropy ignores the other replica's causal context, so deleted values survive.
    SeenNotShown,
    /// A writer to a merged value absorbs other writers' CRDT state, as they may do with its state.
    SharesOfOthers,
    /// A peer reports its freshness while normal-priority records still wait in its publish queue.
    QueueIgnored,
    /// Records applied before a namespace was opened are added to the replica's causal context.
    AdoptedIsSeen,
    /// A replica applies a record that is already in its causal context.
    SeenNotAsked,
    /// Anti-entropy reads a replica's causal context after its values instead of before.
    SeenLate,
    /// Anti-entropy assumes that the other replica has seen everything this replica has.
    SeenUnited,
    /// A new replica copies values, but not the highest version or the latest clear.
    ClearNotCopied,
    /// A replica considers itself synchronised before any other replica has confirmed that it is.
    WholeUnasked,
}

impl Plant {
    /// All injectable bugs.
    pub const ALL: [Self; 35] = [
        Self::BeaconsOff,
        Self::DigestsOff,
        Self::FenceOff,
        Self::WritesUnfenced,
        Self::LoadsShared,
        Self::SealOff,
        Self::TokensIgnored,
        Self::HorizonOptimistic,
        Self::AppliesLate,
        Self::AddressesKept,
        Self::NamesKept,
        Self::PathsTrusted,
        Self::BroadIgnored,
        Self::GapsConfirmed,
        Self::MarksConfirmed,
        Self::AdoptedConfirmed,
        Self::GroupsCut,
        Self::ExpiryOff,
        Self::ToldOnArrival,
        Self::LeasesRevive,
        Self::OutsidersCount,
        Self::AllSoft,
        Self::PushesBlind,
        Self::SavedIsTrusted,
        Self::AnswersHasty,
        Self::GoneIsSeen,
        Self::SeenNotShown,
        Self::SharesOfOthers,
        Self::QueueIgnored,
        Self::AdoptedIsSeen,
        Self::SeenNotAsked,
        Self::SeenLate,
        Self::SeenUnited,
        Self::ClearNotCopied,
        Self::WholeUnasked,
    ];

    /// Returns the name accepted by `weft-sim --plant`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::BeaconsOff => "beacons-off",
            Self::DigestsOff => "digests-off",
            Self::FenceOff => "fence-off",
            Self::WritesUnfenced => "writes-unfenced",
            Self::LoadsShared => "loads-shared",
            Self::SealOff => "seal-off",
            Self::TokensIgnored => "tokens-ignored",
            Self::HorizonOptimistic => "horizon-optimistic",
            Self::AppliesLate => "applies-late",
            Self::AddressesKept => "addresses-kept",
            Self::NamesKept => "names-kept",
            Self::PathsTrusted => "paths-trusted",
            Self::BroadIgnored => "broad-ignored",
            Self::GapsConfirmed => "gaps-confirmed",
            Self::MarksConfirmed => "marks-confirmed",
            Self::AdoptedConfirmed => "adopted-confirmed",
            Self::GroupsCut => "groups-cut",
            Self::ExpiryOff => "expiry-off",
            Self::ToldOnArrival => "told-on-arrival",
            Self::LeasesRevive => "leases-revive",
            Self::OutsidersCount => "outsiders-count",
            Self::AllSoft => "all-soft",
            Self::PushesBlind => "pushes-blind",
            Self::SavedIsTrusted => "saved-is-trusted",
            Self::AnswersHasty => "answers-hasty",
            Self::GoneIsSeen => "gone-is-seen",
            Self::SeenNotShown => "seen-not-shown",
            Self::SharesOfOthers => "shares-of-others",
            Self::QueueIgnored => "queue-ignored",
            Self::AdoptedIsSeen => "adopted-is-seen",
            Self::SeenNotAsked => "seen-not-asked",
            Self::SeenLate => "seen-late",
            Self::SeenUnited => "seen-united",
            Self::ClearNotCopied => "clear-not-copied",
            Self::WholeUnasked => "whole-unasked",
        }
    }

    /// Returns whether random runs expose this bug too rarely, so that a scripted test covers it.
    #[must_use]
    pub const fn is_scripted(self) -> bool {
        matches!(
            self,
            Self::QueueIgnored | Self::SeenNotAsked | Self::ClearNotCopied | Self::WholeUnasked
        )
    }

    /// Returns whether this bug affects only replicated namespaces.
    #[must_use]
    pub fn is_of_holders(self) -> bool {
        Self::replica_switches(Some(self)) != Bugs::default()
    }

    /// Returns the switches that inject `plant` into replicas.
    pub(super) fn replica_switches(plant: Option<Self>) -> Bugs {
        Bugs::of(&[
            (Bug::LostCountsAsSeen, plant == Some(Self::GoneIsSeen)),
            (Bug::IgnoresRemoteContext, plant == Some(Self::SeenNotShown)),
            (Bug::TakesAllShares, plant == Some(Self::SharesOfOthers)),
            (Bug::AdoptedCountsAsSeen, plant == Some(Self::AdoptedIsSeen)),
            (Bug::ReappliesSeenRecords, plant == Some(Self::SeenNotAsked)),
            (Bug::OverstatesRemoteContext, plant == Some(Self::SeenLate)),
            (Bug::MergesContexts, plant == Some(Self::SeenUnited)),
            (Bug::ClearNotCopied, plant == Some(Self::ClearNotCopied)),
            (Bug::SyncsWithoutAsking, plant == Some(Self::WholeUnasked)),
        ])
    }

    /// Returns the switches that inject `plant` into the protocol state machine.
    pub(super) fn node_switches(plant: Option<Self>) -> Planted {
        Planted {
            beacons_off: plant == Some(Self::BeaconsOff),
            digests_off: plant == Some(Self::DigestsOff),
            seal_off: plant == Some(Self::SealOff),
            addresses_kept: plant == Some(Self::AddressesKept),
            names_kept: plant == Some(Self::NamesKept),
            paths_trusted: plant == Some(Self::PathsTrusted),
            gaps_confirmed: plant == Some(Self::GapsConfirmed),
            marks_confirmed: plant == Some(Self::MarksConfirmed),
            adopted_confirmed: plant == Some(Self::AdoptedConfirmed),
            groups_cut: plant == Some(Self::GroupsCut),
            queue_ignored: plant == Some(Self::QueueIgnored),
            saved_is_trusted: plant == Some(Self::SavedIsTrusted),
        }
    }
}
