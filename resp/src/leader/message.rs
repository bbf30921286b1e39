//! The messages between agents: a version byte, then a [`Message`] in postcard's encoding.
//!
//! Variants and fields are numbered by position, so they may only be appended.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::acl::Permissions;
use crate::command::{Block, Usage};
use crate::config::DATABASES;
use crate::keyspace::{Read, StreamId};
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
    /// A `RequestUntil` without a deadline. Only 0.1.3 sends it, if it lacks the receiver's clock.
    Request { id: u64, request: Request },
    /// Delivered after the leader's records. Without an outcome, nothing was executed.
    Response { id: u64, outcome: Option<Outcome> },
    /// A client of the sender no longer watches keys.
    Unwatch { client: u64 },
    /// Asks for a confirmation. Delivered after all records that the sender has.
    Sync { number: u64 },
    /// The sender has everything that preceded this `Sync`.
    Synced { number: u64 },
    /// The parameters and values of a `CONFIG SET` on the sender. Only 0.1.3 sends it, if it lacks
    /// the receiver's clock.
    Configure { settings: Vec<(String, String)> },
    /// Whether each database is strong on the sender. Precedes its status, unless none is.
    Modes { strong: [bool; DATABASES] },
    /// The time on the sender's monotonic clock. Precedes its first status and the refusal of a
    /// request that has lapsed, and is a leader's heartbeat. Without it, 0.1.3 limits the sender.
    Clock { now: Duration },
    /// Asks the leader to execute commands. The deadline is measured on the receiver's clock, and
    /// `unix_ms` is the time on the sender's wall clock.
    RequestUntil { id: u64, deadline: Duration, request: Request, unix_ms: i64 },
    /// The namespace of each database on the sender, and its shared `CONFIG` parameters with their
    /// values. Precedes a status that has a rank.
    Settings { namespaces: Vec<String>, settings: Vec<(String, String)> },
    /// The version and value of each parameter that `CONFIG SET` has changed. Only 0.1.3 sends it,
    /// after `DatedOverrides`.
    Overrides(BTreeMap<String, (i64, String)>),
    /// Keys that the clients of a follower have read.
    Reads(Vec<Read>),
    /// Counts of the sender's subscribers. If it `replaces` the earlier ones, those are now zero.
    Subscribers { replaces: bool, counts: Vec<SubscriberCount> },
    /// Acknowledges `Subscribers`.
    SubscribersCounted,
    /// Precedes the sender's first status and its `Settings`. Without it, 0.1.3 sends neither
    /// pieces nor surveys.
    Flags(Flags),
    /// The effects of `CONFIG SET`, by parameter.
    DatedOverrides(BTreeMap<String, Override>),
    /// Asks for more of a `Response` whose replies are shorter than their lengths.
    NextPiece { id: u64 },
    /// The next bytes of those replies.
    Piece {
        id: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Asks the receiver to run a `CLIENT` subcommand on its own connections.
    Survey { id: u64, command: Commands },
    /// The result of a `Survey`.
    Surveyed { id: u64, tally: Tally },
}

/// The shared `CONFIG` parameters with which an agent has started.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Flags {
    pub(crate) values: BTreeMap<String, String>,
    /// For each flag that was changed after an override, the version of that override.
    pub(crate) superseded: BTreeMap<String, i64>,
}

impl Flags {
    pub(crate) fn supersede(&self, parameter: &str, other: &Override) -> bool {
        self.superseded.get(parameter).is_some_and(|&version| version >= other.version)
    }
}

/// The effect of `CONFIG SET` on one parameter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Override {
    /// A Unix time in milliseconds, or higher.
    pub(crate) version: i64,
    pub(crate) value: String,
    /// The time since the command, which unlike the version depends on no wall clock.
    pub(crate) age: Duration,
    /// The flag that each agent had then, by the agent's name.
    pub(crate) replaced: BTreeMap<String, String>,
}

impl Override {
    /// Returns whether the agent had this flag then, or any agent had if its name is new.
    pub(crate) fn has_replaced(&self, agent: &str, flag: &str) -> bool {
        match self.replaced.get(agent) {
            Some(own) => own == flag,
            None => self.replaced.values().any(|other| other == flag),
        }
    }
}

/// The result of a `CLIENT` subcommand on one or more agents.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Tally {
    /// The number of connections that it has affected.
    Count(u32),
    Lines(String),
    TooLong,
}

/// A sort of subscription, a channel or pattern, and the number of its subscribers.
pub(crate) type SubscriberCount = (usize, Vec<u8>, u32);

impl Message {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = postcard::to_vec(&(VERSION, self)).and_then(|mut bytes| match self {
            Self::Response { outcome: Some(Outcome { details, .. }), .. }
                if *details != Details::default() =>
            {
                postcard::to_extend(details, &mut bytes).map(|()| bytes)
            }
            _ => Ok(bytes),
        });
        bytes.expect("invariant: a vector accepts any message")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut message, rest) =
            postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        if let (Self::Response { outcome: Some(outcome), .. }, [_, ..]) = (&mut message, rest) {
            outcome.details = postcard::from_bytes(rest).ok()?;
        }
        Some(message)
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
    /// The user's permissions, which also apply to scripts. `None` if they are unrestricted.
    pub(crate) permissions: Option<Permissions>,
    /// The number of subscriptions that the client's agent knows of, by whether the channel is a
    /// shard channel and its name.
    pub(crate) subscribers: BTreeMap<(bool, Vec<u8>), usize>,
    pub(crate) wants_read_keys: bool,
    pub(crate) wants_digests: bool,
}

/// The result of a [`Request`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The concatenated replies.
    #[serde(with = "serde_bytes")]
    pub(crate) replies: Vec<u8>,
    /// The length of each reply.
    pub(crate) lengths: Vec<usize>,
    /// The database that is selected afterwards.
    pub(crate) db: usize,
    /// Whether a transaction did not run. `replies` then has the error, or is empty if a watched
    /// key had changed.
    pub(crate) is_aborted: bool,
    pub(crate) block: Option<Block>,
    pub(crate) read_keys: Vec<Box<[u8]>>,
    /// The digest of each changed key's new value.
    pub(crate) digests: BTreeMap<Vec<u8>, u64>,
    /// Follows the message unless it is empty.
    #[serde(skip)]
    pub(crate) details: Details,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Details {
    /// The execution time of each command, or `None` if that of the next one includes it.
    pub(crate) times: Vec<Option<Duration>>,
    pub(crate) script_calls: Vec<(String, Usage)>,
    /// The last arguments with which to repeat a blocked `XREAD`.
    pub(crate) stream_ids: Vec<StreamId>,
}

impl Outcome {
    /// Returns whether some of the replies are still on the leader.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.replies.len() < self.lengths.iter().copied().fold(0, usize::saturating_add)
    }

    /// Iterates over the reply to each command.
    pub(crate) fn replies(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.replies[..];
        self.lengths.iter().map_while(move |&len| rest.split_off(..len))
    }
}

/// A list of commands in three allocations.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Commands {
    #[serde(with = "serde_bytes")]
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Agents of different releases exchange these bytes, so the vectors are append-only.
    #[test]
    fn messages_keep_their_encoding() {
        let commands = Commands::one(&[b"GET", b"k"]);
        let request =
            Request { client: 5, db: 2, commands, transaction: Some(1), ..Request::default() };
        let outcome =
            Outcome { replies: b"_".into(), lengths: vec![1], db: 2, ..Outcome::default() };
        let strong = std::array::from_fn(|db| db == 1);
        let (now, deadline) = (Duration::new(7, 8), Duration::new(7, 9));
        let until = Message::RequestUntil { id: 9, deadline, request: request.clone(), unix_ms: 1 };
        let (namespaces, settings) = (vec!["n".to_owned()], vec![("k".to_owned(), "v".to_owned())]);
        let details = Details { times: vec![None, Some(now)], ..Details::default() };
        let timed = Some(Outcome { details, ..Outcome::default() });
        let values = BTreeMap::from_iter(settings.clone());
        let dated = Override { version: 1, value: "w".into(), age: now, replaced: values.clone() };
        let flags = Flags { values, superseded: [("k".into(), 1)].into() };
        let vectors = [
            (Message::Status { rank: Some(3) }, "01000103"),
            (Message::Prepare { epoch: 4 }, "010104"),
            (Message::Wait { epoch: 4 }, "010204"),
            (Message::Promise { epoch: 4 }, "010304"),
            (Message::Begin, "0104"),
            (Message::Request { id: 9, request }, "010509050200044745546b0203010102010100000000"),
            (Message::Response { id: 9, outcome: Some(outcome) }, "01060901015f01010200000000"),
            (Message::Unwatch { client: 5 }, "010705"),
            (Message::Sync { number: 6 }, "010806"),
            (Message::Synced { number: 6 }, "010906"),
            (Message::Modes { strong }, "010b00010000000000000000000000000000"),
            (Message::Clock { now }, "010c0708"),
            (until, "010d090709050200044745546b020301010201010000000002"),
            (Message::Settings { namespaces, settings }, "010e01016e01016b0176"),
            (Message::Response { id: 9, outcome: timed }, "010609010000000000000002000107080000"),
            (Message::Overrides([("k".into(), (1, "v".into()))].into()), "010f01016b020176"),
            (Message::Reads(vec![(2, 3)]), "0110010203"),
            (
                Message::Subscribers { replaces: true, counts: vec![(2, vec![7], 3)] },
                "0111010102010703",
            ),
            (Message::SubscribersCounted, "0112"),
            (Message::Flags(flags), "011301016b017601016b02"),
            (
                Message::DatedOverrides([("k".into(), dated)].into()),
                "011401016b020177070801016b0176",
            ),
            (Message::NextPiece { id: 9 }, "011509"),
            (Message::Piece { id: 9, bytes: vec![7] }, "0116090107"),
            (Message::Survey { id: 9, command: Commands::one(&[b"k"]) }, "011709016b01010101"),
            (Message::Surveyed { id: 9, tally: Tally::Count(3) }, "0118090003"),
            (Message::Surveyed { id: 9, tally: Tally::Lines("k".into()) }, "01180901016b"),
            (Message::Surveyed { id: 9, tally: Tally::TooLong }, "01180902"),
        ];
        for (message, expected) in vectors {
            let bytes = message.encode();
            assert_eq!(hex::encode(&bytes), expected, "{message:?}");
            assert_eq!(Message::decode(&bytes).unwrap().encode(), bytes);
            assert!(Message::decode(&bytes[..bytes.len() - 1]).is_none());
        }
    }

    #[test]
    fn inconsistent_command_list_ends_early() {
        let commands =
            Commands { text: b"ab".into(), lengths: vec![1, 9], counts: vec![1, 1, usize::MAX] };
        assert_eq!(commands.iter().count(), 1);
    }
}
