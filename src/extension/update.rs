//! The values that an extension exchanges with the event loop.

use std::fmt;
use std::time::Duration;

use thiserror::Error;
use weft_proto::id::{InvalidName, Origin};

use crate::replicated::{Change, ReadPoint};

/// Identifies one process in the mesh. A peer that restarts gets a new ID.
///
/// All peers order IDs in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub(super) Origin);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The writes that a receiver applies before it is given a message.
///
/// If the receiver cannot recover some of them, it gets the message with
/// [`Update::is_recovering`] set, or after anti-entropy has copied their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// None. The message waits only for earlier messages.
    Nothing,
    /// The sending peer's completed writes. Records that are still queued, and those of a batch that
    /// it is still writing, are not included.
    OwnWrites,
    /// Also the writes of every other peer, as far as the sender has applied them without a gap.
    AllWrites,
}

/// An event on the channel to the extension of the same name on another peer.
///
/// After an `Up` or a `Reset`, an extension receives a prefix of the messages that the other sent
/// after one of its own, in order and exactly once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The member has this extension. Messages can be sent to it from now on.
    Up {
        /// The member.
        member: MemberId,
        /// Its peer name.
        name: String,
    },
    /// Messages in either direction may have been lost, and the channel continues afresh. The other
    /// side gets `Reset` too, or `Down` and then `Up`.
    ///
    /// This happens if a queue overflows, if a message waits five seconds to be delivered, or if
    /// the member had declared this peer down.
    Reset(MemberId),
    /// The member was declared down, has left or restarted, or has dropped its extension. A live
    /// member that is merely silent stays up.
    Down(MemberId),
    /// A message has arrived.
    Message {
        /// The sender.
        from: MemberId,
        /// The message.
        message: Vec<u8>,
    },
}

impl Event {
    pub(super) const fn member(&self) -> MemberId {
        match *self {
            Self::Up { member, .. }
            | Self::Reset(member)
            | Self::Down(member)
            | Self::Message { from: member, .. } => member,
        }
    }
}

/// The changes since the previous [`Extension::poll`](super::Extension::poll), and the
/// current state.
///
/// An update ends between two iterations of the event loop. Apply its changes before handling its
/// events.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Update {
    /// The changes to followed namespaces, in the order in which this peer applied them.
    pub changes: Vec<Change>,
    /// Whether earlier changes are missing, because a namespace has just been followed, too many
    /// were waiting, or a [late write](super::WriteBatch::set_read_point) lost against a deletion.
    /// Rebuild the index with [`Extension::scan`](super::Extension::scan).
    pub is_lagged: bool,
    /// The events of all channels.
    pub events: Vec<Event>,
    /// Whether some live member has neither said if it has this extension nor been silent for three
    /// seconds.
    pub is_discovering: bool,
    /// Whether a followed replica may lack values until anti-entropy has run.
    pub is_recovering: bool,
    /// Whether a followed replica has started alone and met no other since. It may then lack values
    /// that other peers have.
    pub is_provisional: bool,
    /// A bit for each such replica, by its index. Those after the 64th share the last.
    #[doc(hidden)]
    pub provisional: u64,
    /// Whether such a replica has learned of other values and is copying them. Compute no writes
    /// meanwhile.
    pub is_outdated: bool,
    /// Whether peers in other regions may write to the followed namespaces.
    pub spans_regions: bool,
    /// Why this peer must not serve the followed namespaces, with the remedy. A change does not
    /// wake the extension.
    pub refusal: Option<String>,
    /// The members that are up, but have acknowledged no message for two seconds. A peer that has
    /// lost its broker declares no member down, so this is its only sign of isolation.
    pub unreachable: Vec<MemberId>,
    /// The members whose messages have arrived only through other peers for three seconds. A change
    /// does not wake the extension.
    pub relayed: Vec<MemberId>,
    /// Whether the process was suspended for two seconds or more while it followed a namespace and
    /// a member was up. Other peers may have declared it down.
    pub was_suspended: bool,
    /// Whether the batch was [discarded](super::WriteBatch::discard_if_suspended) instead of written.
    pub is_discarded: bool,
    /// The freshness watermark, on the clock of [`Extension::now`](super::Extension::now). Unless
    /// `is_recovering` is set, the changes so far include every write that members made before it.
    /// Its advance does not wake the extension.
    pub horizon: Option<Duration>,
    /// Identifies this state, for [`WriteBatch::set_read_point`](super::WriteBatch::set_read_point).
    pub read_point: ReadPoint,
    /// Whether the mesh has stopped. Nothing is written, sent or received any more.
    pub is_stopped: bool,
}

/// An error from [`Mesh::extension`](crate::Mesh::extension).
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ExtensionError {
    /// The name is invalid. It must follow the rules for namespace names.
    #[error("cannot open the extension: {0}")]
    Name(InvalidName),
    /// This mesh already has an extension with the name.
    #[error("cannot open the extension {0:?}: it is already open; drop it or use another name")]
    InUse(String),
    /// The mesh has no event loop.
    #[error("cannot open an extension in a standalone mesh; use `Mesh::builder`")]
    Standalone,
    /// The mesh has stopped, or runs in another process.
    #[error("cannot open the extension: this peer has left the mesh")]
    Stopped,
    /// The namespace of this name belongs to another mesh, merges values or names regions.
    #[error(
        "cannot follow {0:?}: an extension can follow only last-writer-wins namespaces of its own \
         mesh that name no regions"
    )]
    Unfollowable(String),
}
