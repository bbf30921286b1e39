//! The messages between agents: a version byte, then a [`Message`] in postcard's encoding.
//!
//! Variants and fields are numbered by position, so they may only be appended.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::acl::Permissions;
use crate::command::Block;
use crate::protocol::{Args, Protocol};

const VERSION: u8 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The sender's rank, which is `None` while it loads or leaves.
    Status { rank: Option<u64> },
    /// The sender wants to lead, and asks for a promise.
    Prepare { epoch: u64 },
    /// The sender has the request, and promises once it can.
    Wait { epoch: u64 },
    /// The sender follows the receiver. Delivered after all records that the sender has.
    Promise { epoch: u64 },
    /// The sender leads. Delivered after all records that the sender has.
    Begin,
    /// Asks the leader to execute commands.
    Request { id: u64, request: Request },
    /// Delivered after the leader's records. Without an outcome, nothing was executed.
    Response { id: u64, outcome: Option<Outcome> },
    /// A client of the sender no longer watches keys.
    Unwatch { client: u64 },
    /// Asks for a confirmation. Delivered after all records that the sender has.
    Sync { number: u64 },
    /// The sender has everything that preceded this `Sync`.
    Synced { number: u64 },
    /// The parameters and values of a `CONFIG SET` on the sender.
    Configure { settings: Vec<(String, String)> },
}

impl Message {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![VERSION]).expect("invariant: a vector accepts any message")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
    }
}

/// Consecutive commands of one client, with the state of its connection.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) client: u64,
    pub(crate) db: usize,
    pub(crate) protocol: Protocol,
    pub(crate) commands: Commands,
    /// For a transaction, the number of `WATCH` commands that it depends on.
    pub(crate) transaction: Option<u32>,
    /// What scripts may do, unless the user is unrestricted.
    pub(crate) permissions: Option<Permissions>,
    /// The number of subscriptions on the client's agent, by whether the channel is a shard channel
    /// and its name.
    pub(crate) subscribers: BTreeMap<(bool, Vec<u8>), usize>,
    pub(crate) wants_read_keys: bool,
    pub(crate) wants_digests: bool,
}

/// The result of a [`Request`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The concatenated replies.
    pub(crate) replies: Vec<u8>,
    /// The length of each reply.
    pub(crate) lengths: Vec<usize>,
    /// The database that is selected afterwards.
    pub(crate) db: usize,
    /// Whether a transaction did not run because a watched key had changed.
    pub(crate) is_aborted: bool,
    pub(crate) block: Option<Block>,
    pub(crate) read_keys: Vec<Box<[u8]>>,
    /// The digest of each changed key's new value.
    pub(crate) digests: BTreeMap<Vec<u8>, u64>,
}

/// A list of commands in three allocations.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Commands {
    text: Vec<u8>,
    /// The length of each argument.
    lengths: Vec<usize>,
    /// The number of arguments of each command.
    counts: Vec<usize>,
}

impl Commands {
    pub(crate) fn one(args: &[&[u8]]) -> Self {
        let mut commands = Self::default();
        commands.push(args);
        commands
    }

    pub(crate) fn push(&mut self, args: &[&[u8]]) {
        args.iter().for_each(|arg| self.text.extend_from_slice(arg));
        self.lengths.extend(args.iter().map(|arg| arg.len()));
        self.counts.push(args.len());
    }

    pub(crate) const fn len(&self) -> usize {
        self.counts.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns the memory that the commands take.
    pub(crate) const fn bytes(&self) -> usize {
        self.text.len() + size_of::<usize>() * (self.lengths.len() + self.counts.len())
    }

    /// Iterates over the commands, each with at least its name. Ends early if the list came from
    /// another agent and is inconsistent.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Args<'_>> {
        let (mut text, mut lengths) = (&self.text[..], self.lengths.iter());
        self.counts.iter().map_while(move |&count| {
            let args = (0..count).map(|_| text.split_off(..*lengths.next()?));
            args.collect::<Option<Args<'_>>>().filter(|args| !args.is_empty())
        })
    }
}
