//! Reasons for dropping network input. The list is fixed, so that each reason has a counter.

use std::fmt;

/// The reason a packet, or part of a packet, was dropped.
///
/// The variant order is the counter order, so add new reasons at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum DropReason {
    /// The packet is shorter than the minimum size, or ends inside a section.
    Truncated,
    /// The first byte does not identify a Weft packet.
    NotWeft,
    /// The packet requires a newer wire version.
    FutureVersion,
    /// The packet belongs to a mesh with another cluster name.
    ForeignCluster,
    /// The packet uses a key or cipher suite that this peer does not accept.
    UnknownKey,
    /// The checksum or authentication tag does not match.
    BadTag,
    /// The packet exceeds the maximum size.
    Oversized,
    /// This peer received its own packet, as happens with multicast.
    Echo,
    /// A section's fields are inconsistent or exceed a limit.
    BadSection,
    /// A batch is not a valid archive, or does not decompress to its declared size.
    BadBatch,
    /// A membership message cannot be decoded.
    BadMember,
    /// The limit of tracked streams was reached.
    StreamLimit,
    /// The limit of tracked gaps in a stream was reached. The record is pulled later.
    GapLimit,
    /// The reassembly buffer for fragmented batches is full. The batch is pulled later.
    FragmentLimit,
    /// A response queue is full. The requester retries.
    Busy,
    /// The sender's packet counter was already seen, or is older than the replay window.
    Replayed,
    /// The sender, or the address a response would go to, has not returned its cookie yet.
    Unproven,
    /// A rate limit was exceeded.
    Throttled,
    /// Too many records are waiting to be applied locally. The record is pulled later.
    Backlog,
    /// A sequence number is impossibly high for the age of its stream.
    Implausible,
    /// A quarantined member sent information about other members.
    Quarantined,
    /// A membership message came from another process that has this peer's name.
    Namesake,
    /// The member limit was reached.
    MemberLimit,
    /// A membership message does not apply to this peer, for example because it addresses one of
    /// the peer's previous identities.
    OutOfPlace,
    /// The packet's wire version is older than this peer supports.
    PastVersion,
}

impl DropReason {
    /// Every reason, in counter order.
    pub const ALL: [Self; 25] = [
        Self::Truncated,
        Self::NotWeft,
        Self::FutureVersion,
        Self::ForeignCluster,
        Self::UnknownKey,
        Self::BadTag,
        Self::Oversized,
        Self::Echo,
        Self::BadSection,
        Self::BadBatch,
        Self::BadMember,
        Self::StreamLimit,
        Self::GapLimit,
        Self::FragmentLimit,
        Self::Busy,
        Self::Replayed,
        Self::Unproven,
        Self::Throttled,
        Self::Backlog,
        Self::Implausible,
        Self::Quarantined,
        Self::Namesake,
        Self::MemberLimit,
        Self::OutOfPlace,
        Self::PastVersion,
    ];

    /// Returns the metric label for this reason.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Truncated => "truncated",
            Self::NotWeft => "not_weft",
            Self::FutureVersion => "future_version",
            Self::ForeignCluster => "foreign_cluster",
            Self::UnknownKey => "unknown_key",
            Self::BadTag => "bad_tag",
            Self::Oversized => "oversized",
            Self::Echo => "echo",
            Self::BadSection => "bad_section",
            Self::BadBatch => "bad_batch",
            Self::BadMember => "bad_member",
            Self::StreamLimit => "stream_limit",
            Self::GapLimit => "gap_limit",
            Self::FragmentLimit => "fragment_limit",
            Self::Busy => "busy",
            Self::Replayed => "replayed",
            Self::Unproven => "unproven",
            Self::Throttled => "throttled",
            Self::Backlog => "backlog",
            Self::Implausible => "implausible",
            Self::Quarantined => "quarantined",
            Self::Namesake => "namesake",
            Self::MemberLimit => "member_limit",
            Self::OutOfPlace => "out_of_place",
            Self::PastVersion => "past_version",
        }
    }
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

impl std::error::Error for DropReason {}
