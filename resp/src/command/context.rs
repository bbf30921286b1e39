//! The state that is passed to a command handler.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::error::Error;
use super::usage::Usages;
use super::work_clock::WorkClock;
use crate::acl::Permissions;
use crate::config::{Config, DatabaseSet};
use crate::keyspace::{Keyspace, StreamId};
use crate::protocol::Reply;

pub(crate) struct Context<'a> {
    pub(crate) keys: &'a mut Keyspace,
    pub(crate) reply: &'a mut Reply,
    pub(crate) rng: &'a mut fastrand::Rng,
    pub(crate) permissions: &'a Permissions,
    pub(crate) config: &'a Config,
    /// Counts the matching subscriptions, given a channel and whether it is a shard channel.
    pub(crate) subscribers: &'a dyn Fn(&[u8], bool) -> usize,
    /// Reads the monotonic clock, which unlike that of `keys` runs during a command.
    pub(crate) clock: &'a dyn Fn() -> Duration,
    pub(crate) effects: &'a mut Effects,
}

/// State that the engine and a command exchange, besides the arguments and the reply.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) block: Option<Block>,
    /// The IDs after which a blocked `XREAD` must read when it runs again.
    pub(crate) stream_ids: Vec<StreamId>,
    pub(crate) is_in_script: bool,
    /// Set by the engine to the bytes by which the replies may exceed the output limit.
    pub(crate) extra_output_bytes: usize,
    /// The commands that scripts have called.
    pub(crate) script_calls: Usages,
    /// Set by the engine if commands that need the leader must fail, to their error.
    pub(crate) write_refusal: Option<Error>,
    /// Set by the engine to the databases on which the client's agent and the leader disagree.
    pub(crate) foreign_databases: DatabaseSet,
    /// Set by the engine if the transaction or script has started within the memory limit.
    pub(crate) has_room: bool,
    /// Set by the engine if it will commit the keyspace before anything but further edits of the
    /// command's key.
    pub(crate) commits_later: bool,
    /// Started by the first script of a request, and shared by all of them.
    pub(crate) script_clock: Option<WorkClock>,
    /// The keys that read-only commands have named, if the client tracks its reads.
    pub(crate) read_keys: Option<Vec<Box<[u8]>>>,
    /// In a strong database, the keys that the commands of scripts have named.
    pub(crate) script_keys: Option<BTreeSet<Box<[u8]>>>,
}

impl Effects {
    /// Returns the limit of the replies.
    pub(crate) const fn output_bytes_max(&self, config: &Config) -> usize {
        config.max_output_bytes + self.extra_output_bytes
    }
}

/// The wait of a blocking command that found nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) timeout: Option<Duration>,
}

impl Context<'_> {
    /// Asks to run the command again once one of `keys` has changed.
    ///
    /// The handler must also write the reply that applies where a client cannot wait: in a
    /// transaction or a script.
    pub(crate) fn block(&mut self, keys: &[&[u8]], timeout: Option<Duration>) {
        let keys = keys.iter().map(|key| key.to_vec()).collect();
        self.effects.block = Some(Block { keys, timeout });
    }

    /// Returns whether the reply has outgrown a client's output buffer. A handler whose reply can
    /// exceed the stored data must then stop, and the dispatcher replaces the reply with an error.
    pub(crate) fn reply_is_full(&self) -> bool {
        self.reply.bytes.len() > self.effects.output_bytes_max(self.config)
    }

    /// Returns a context that writes to another reply.
    pub(crate) const fn with_reply<'b>(&'b mut self, reply: &'b mut Reply) -> Context<'b> {
        Context {
            keys: self.keys,
            reply,
            rng: self.rng,
            permissions: self.permissions,
            config: self.config,
            subscribers: self.subscribers,
            clock: self.clock,
            effects: self.effects,
        }
    }
}
