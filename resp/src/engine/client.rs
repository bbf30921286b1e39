//! The state of one connection, and the table of all of them.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};
use std::rc::Rc;
use std::time::Duration;

use weft::extension::MemberId;

use super::output::Output;
use crate::acl::{DEFAULT_USER, Permissions};
use crate::command::Block;
use crate::leader::{Commands, Outcome, Request};
use crate::protocol::Parser;

/// Identifies a connection. Its slot is reused after it closes, but its number is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientId {
    /// The ID that `CLIENT ID` reports.
    pub(super) number: u64,
    slot: usize,
}

impl ClientId {
    /// Returns a small index that no other open connection has.
    pub(crate) const fn slot(self) -> usize {
        self.slot
    }
}

pub(super) struct Client {
    pub(super) id: ClientId,
    pub(super) addr: String,
    pub(super) local_addr: String,
    pub(super) connected_at: Duration,
    /// When its last command began, and that command's name.
    pub(super) last_command: (Duration, &'static str),
    pub(super) name: String,
    /// The name and version of the client library, from `CLIENT SETINFO`.
    pub(super) library: (String, String),
    pub(super) user: String,
    /// `None` until it has authenticated.
    pub(super) permissions: Option<Rc<Permissions>>,
    pub(super) db: usize,
    /// The settings of `CLIENT NO-EVICT` and `CLIENT NO-TOUCH`.
    pub(super) is_no_evict: bool,
    pub(super) is_no_touch: bool,
    /// The setting of `REPLCONF rdb-only`.
    pub(super) wants_only_file: bool,

    pub(super) input: Vec<u8>,
    pub(super) parser: Parser,
    /// A parsed command that waits for the reply to earlier ones.
    pub(super) postponed: Option<Commands>,
    pub(super) output: Output,
    /// Whether its commands wait for it to read earlier replies.
    pub(super) is_paused: bool,
    /// Whether it sends a whole pipeline before it reads, so that pausing only buffers more input.
    pub(super) reads_late: bool,
    pub(super) reply_mode: ReplyMode,
    /// Whether the reply to the current command is discarded.
    pub(super) is_muted: bool,
    pub(super) activity: Activity,
    pub(super) ending: Ending,
    /// After a protocol error, until when its input is discarded. Closing the socket while it sends
    /// would hide the error from it.
    pub(super) lingers_until: Option<Duration>,
    /// Whether it is in the engine's list of ready clients.
    pub(super) is_ready: bool,
    /// Its share of the engine's total of buffered bytes.
    pub(super) counted_bytes: usize,

    pub(super) transaction: Option<Transaction>,
    /// The number of `WATCH` commands in effect.
    pub(super) watches: u32,
    /// The other agent that last received one of them.
    pub(super) watched_at: Option<MemberId>,
    /// The keys of its blocking command, and when that times out.
    pub(super) blocked: Option<(Block, Option<Duration>)>,
    /// Whether a blocking pop has given it an item, and it has not yet come back for another.
    pub(super) has_item: bool,
    /// Its channels, patterns and shard channels.
    pub(super) subscriptions: [BTreeSet<Rc<[u8]>>; 3],
    pub(super) subscription_bytes: usize,
    /// Whether its output waits for other agents to count its subscriptions.
    pub(super) awaits_census: bool,
    pub(super) tracking: Option<Box<Tracking>>,
}

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyMode {
    On,
    Off,
    /// The next command gets no reply.
    Skip,
}

/// The execution state of a client. It runs commands only while it is idle or gathering.
#[derive(Debug, Default)]
pub(super) enum Activity {
    #[default]
    Idle,
    /// Consecutive commands are being collected into one request.
    Gathering(Commands),
    /// A request waits for the leader, or for a strong database.
    Requesting(Box<Pending>),
    /// A blocking command waits for one of its keys.
    Parked(Box<Pending>),
    /// `WAIT` waits for other agents to confirm a `Sync`, whose number is set once it is sent.
    Syncing { wanted: usize, number: Option<u64>, deadline: Option<Duration> },
    /// A `CLIENT` subcommand waits for the other agents.
    Surveying,
    /// It is reading an RDB file.
    BackingUp,
}

/// A request whose outcome a client waits for.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) request: Request,
    /// Whether it only reads, and so runs on this agent.
    pub(super) is_local: bool,
    /// Whether it concerns a strong database, and so does not involve the leader.
    pub(super) is_strong: bool,
    /// Whether it is a blocking command that takes an item, such as `BRPOP`.
    pub(super) is_pop: bool,
    /// For `EXEC`, all queued commands, including those that the connection's own agent runs.
    pub(super) queued: Option<Commands>,
    /// For `EVALSHA`, the name and the digest, which the request has replaced.
    pub(super) by_digest: Option<Commands>,
    /// The agent that it was sent to, and its ID there.
    pub(super) sent: Option<(MemberId, u64)>,
    /// When its latest attempt can no longer start, once it has been sent.
    pub(super) lapses_at: Option<Duration>,
    pub(super) deadline: Duration,
    /// Its outcome, while the pieces of the replies arrive.
    pub(super) arriving: Option<Box<Arriving>>,
}

/// An outcome whose replies arrive in [pieces](super::large_replies).
#[derive(Debug, Default)]
pub(super) struct Arriving {
    pub(super) outcome: Outcome,
    pub(super) since: Option<Duration>,
    /// The bytes of the replies that are already in the client's output, and the bytes that they
    /// take there, which include the head of a transaction's array.
    pub(super) copied: usize,
    pub(super) written: usize,
    /// The pushes that wait for the end of the replies, up to the output limit.
    pub(super) pushes: Vec<u8>,
}

impl Arriving {
    /// Returns whether the client has a part of the replies, which nothing may interrupt.
    pub(super) const fn has_begun(&self) -> bool {
        self.written > 0
    }

    /// Corrects output that has the whole replies from offset `start`.
    pub(super) fn finish(&self, output: &mut Vec<u8>, start: usize) {
        output.drain(start..output.len().min(start + self.written));
        output.extend_from_slice(&self.pushes);
    }

    const fn bytes(&self) -> usize {
        self.outcome.replies.len() + self.pushes.len()
    }
}

/// How far a connection is from closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    Open,
    /// Closes after the commands that it has sent.
    AfterInput,
    /// Closes after the current command's reply.
    AfterReply,
    /// Closes at once.
    Now,
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) commands: Commands,
    /// Whether a command was refused, which makes `EXEC` fail.
    pub(super) has_failed: bool,
}

/// The settings of `CLIENT TRACKING`.
#[derive(Debug, Default)]
pub(super) struct Tracking {
    pub(super) mode: TrackingMode,
    pub(super) redirect: Option<ClientId>,
    pub(super) is_noloop: bool,
    pub(super) prefixes: Vec<Rc<[u8]>>,
    /// Whether `CLIENT CACHING` inverts the mode for the current command or transaction.
    pub(super) is_inverted: bool,
    /// Invalidations that may be the effect of this client's request in flight.
    pub(super) undecided: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TrackingMode {
    #[default]
    All,
    OptIn,
    OptOut,
    Broadcast,
}

impl Client {
    pub(super) fn subscription_count(&self) -> usize {
        self.subscriptions.iter().map(BTreeSet::len).sum()
    }

    /// Returns whether it would read a push.
    pub(super) fn is_listening(&self) -> bool {
        self.ending < Ending::AfterReply && !matches!(self.activity, Activity::BackingUp)
    }

    /// Returns whether it is working on an item of a blocking pop, or may be about to get one.
    pub(super) fn is_consuming(&self) -> bool {
        self.has_item || matches!(&self.activity, Activity::Requesting(pending) if pending.is_pop)
    }

    /// Returns whether the keys that the current command reads must be tracked.
    pub(super) fn tracks_reads(&self) -> bool {
        let tracking = self.tracking.as_ref().filter(|_| !self.is_muted);
        tracking.is_some_and(|tracking| match tracking.mode {
            TrackingMode::All => true,
            TrackingMode::OptIn => tracking.is_inverted,
            TrackingMode::OptOut => !tracking.is_inverted,
            TrackingMode::Broadcast => false,
        })
    }

    /// Returns the memory that the client makes this agent hold.
    pub(super) fn buffered_bytes(&self) -> usize {
        let pending = match &self.activity {
            Activity::Requesting(pending) | Activity::Parked(pending) => {
                let replies = pending.arriving.as_deref().map_or(0, Arriving::bytes);
                pending.request.commands.bytes() + replies
            }
            _ => 0,
        };
        let queued = self.transaction.as_ref().map_or(0, |queue| queue.commands.bytes());
        let postponed = self.postponed.as_ref().map_or(0, Commands::bytes);
        let buffers = self.input.capacity() + self.output.reply.bytes.capacity();
        buffers + pending + queued + postponed + self.subscription_bytes
    }
}

/// The open connections. Indexing with the ID of a closed one panics.
pub(super) struct Clients {
    slots: Vec<Option<Box<Client>>>,
    free: Vec<usize>,
    last_number: u64,
}

impl Clients {
    /// Starts the numbers at a point that `seed` selects, so that they are unique among agents with
    /// high probability. They stay exact as the numbers of JavaScript and Lua.
    pub(super) const fn new(seed: u64) -> Self {
        Self { slots: Vec::new(), free: Vec::new(), last_number: (seed as u32 as u64) << 20 }
    }

    pub(super) fn insert(
        &mut self,
        (addr, local_addr): (String, String),
        permissions: Option<Rc<Permissions>>,
        now: Duration,
    ) -> ClientId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.last_number += 1;
        let id = ClientId { number: self.last_number, slot };
        self.slots[slot] = Some(Box::new(Client {
            id,
            addr,
            local_addr,
            connected_at: now,
            last_command: (now, "NULL"),
            name: String::new(),
            library: Default::default(),
            user: DEFAULT_USER.to_owned(),
            permissions,
            db: 0,
            is_no_evict: false,
            is_no_touch: false,
            wants_only_file: false,
            input: Vec::new(),
            parser: Parser::default(),
            postponed: None,
            output: Output::default(),
            is_paused: false,
            reads_late: false,
            reply_mode: ReplyMode::On,
            is_muted: false,
            activity: Activity::Idle,
            ending: Ending::Open,
            lingers_until: None,
            is_ready: false,
            counted_bytes: 0,
            transaction: None,
            watches: 0,
            watched_at: None,
            blocked: None,
            has_item: false,
            subscriptions: Default::default(),
            subscription_bytes: 0,
            awaits_census: false,
            tracking: None,
        }));
        id
    }

    pub(super) fn remove(&mut self, id: ClientId) {
        self.slots[id.slot] = None;
        self.free.push(id.slot);
    }

    pub(super) fn get(&self, id: ClientId) -> Option<&Client> {
        self.slots.get(id.slot)?.as_deref().filter(|client| client.id == id)
    }

    pub(super) fn get_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.slots.get_mut(id.slot)?.as_deref_mut().filter(|client| client.id == id)
    }

    pub(super) const fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Client> {
        self.slots.iter().flatten().map(Box::as_ref)
    }

    /// Returns the IDs of the clients that match `predicate`.
    pub(super) fn select(&self, predicate: impl Fn(&Client) -> bool) -> Vec<ClientId> {
        self.iter().filter(|client| predicate(client)).map(|client| client.id).collect()
    }
}

impl Index<ClientId> for Clients {
    type Output = Client;

    fn index(&self, id: ClientId) -> &Client {
        self.get(id).expect("invariant: the client is connected")
    }
}

impl IndexMut<ClientId> for Clients {
    fn index_mut(&mut self, id: ClientId) -> &mut Client {
        self.get_mut(id).expect("invariant: the client is connected")
    }
}
