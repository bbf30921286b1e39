//! Bugs on purpose: each switches off one mechanism, and the judge has to notice.

use weft_proto::event::Planted;

use crate::coherence::HeldPlanted;

/// A mechanism that is switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// A sender that falls silent does not repeat its head.
    BeaconsOff,
    /// Peers don't compare heads with one another.
    DigestsOff,
    /// A load takes its reservation after it has read the source.
    FenceOff,
    /// A write begins only after its source has changed.
    WritesUnfenced,
    /// Callers share a load that is under way, whatever has come since it began.
    LoadsShared,
    /// Damaged packets are taken for good.
    SealOff,
    /// A reader does not wait until its peer is as far as its token.
    TokensIgnored,
    /// The horizon runs ahead of what is proven.
    HorizonOptimistic,
    /// A turn answers those who wait for records before it applies them.
    AppliesLate,
    /// A peer goes on telling others an address that its host no longer has.
    AddressesKept,
    /// Of two live processes with one name neither takes another.
    NamesKept,
    /// What a path carried once, it is taken to carry until the next probe is due.
    PathsTrusted,
    /// Of what others publish, peers apply invalidations of keys alone.
    BroadIgnored,
    /// A confirmation counts up to the greatest number that arrived, whatever is missing below it.
    GapsConfirmed,
    /// What was issued before a receiver came counts as confirmed by it.
    MarksConfirmed,
    /// A joiner's confirmation counts, though it took the stream up at a head.
    AdoptedConfirmed,
    /// The records of a group leave in a batch each, so that others apply them one after another.
    GroupsCut,
    /// Entries of caches don't expire.
    ExpiryOff,
    /// Watchers are told of records as they are applied, whatever is missing before them.
    ToldOnArrival,
    /// A lease that is granted again takes along what hung on it before it ended.
    LeasesRevive,
    /// What is told to the peers in one zone counts as applied when any peer has it.
    OutsidersCount,
    /// All invalidations of keys are soft.
    AllSoft,
    /// A value that travels with its change takes the place of newer ones too.
    PushesBlind,
    /// A process takes back what an earlier one had saved, whatever has changed since.
    SavedIsTrusted,
    /// A peer that is asked for a key answers at once, whatever the other one has applied that it has not.
    AnswersHasty,
    /// Records that can't be had any more count as reflected by the values that a peer holds.
    GoneIsSeen,
    /// A holder does not ask what another one has seen: what is absent there stays here.
    SeenNotShown,
    /// Whoever adds to a merged value takes over the shares of others, as they may do with its own.
    SharesOfOthers,
    /// A peer says how fresh it is once its urgent records are numbered, whatever waits in the other lane.
    QueueIgnored,
    /// What a peer had applied before it opened a namespace counts as reflected by its values.
    AdoptedIsSeen,
    /// A record sets its value though the holder has seen it before.
    SeenNotAsked,
    /// A holder is taken to have seen what it applies only after it has shown its values.
    SeenLate,
    /// What any holder has seen counts as seen by the one that is compared with.
    SeenUnited,
    /// A holder copies values, but neither the greatest version nor the last clear.
    ClearNotCopied,
    /// A holder takes itself for whole while no other one has said that it is.
    WholeUnasked,
}

impl Plant {
    /// All of them.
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

    /// Its name on the command line.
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

    /// Whether random runs show it too rarely, so that a script among the tests plays it.
    #[must_use]
    pub const fn is_scripted(self) -> bool {
        matches!(
            self,
            Self::QueueIgnored | Self::SeenNotAsked | Self::ClearNotCopied | Self::WholeUnasked
        )
    }

    /// Whether it shows only where peers hold values.
    #[must_use]
    pub fn is_of_holders(self) -> bool {
        Self::in_holder(Some(self)) != HeldPlanted::default()
    }

    /// What it means for a holder.
    pub(super) fn in_holder(plant: Option<Self>) -> HeldPlanted {
        HeldPlanted {
            gone_counts_as_seen: plant == Some(Self::GoneIsSeen),
            no_context: plant == Some(Self::SeenNotShown),
            takes_all_shares: plant == Some(Self::SharesOfOthers),
            adopted_counts_as_seen: plant == Some(Self::AdoptedIsSeen),
            seen_not_asked: plant == Some(Self::SeenNotAsked),
            seen_late: plant == Some(Self::SeenLate),
            seen_united: plant == Some(Self::SeenUnited),
            clear_not_copied: plant == Some(Self::ClearNotCopied),
            whole_unasked: plant == Some(Self::WholeUnasked),
        }
    }

    /// What it means for a node.
    pub(super) fn in_node(plant: Option<Self>) -> Planted {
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
