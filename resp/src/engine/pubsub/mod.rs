//! Subscriptions to channels, patterns and shard channels, and the delivery of messages.
//!
//! Messages come from the leader's stream, so unless packets are lost, every agent gets them in one
//! order, after the writes that preceded them. Each agent delivers them to its own subscribers.

mod census;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use self::census::Census;
use super::client::ClientId;
use super::{Engine, SessionSpec};
use crate::acl::Categories;
use crate::command::Error;
use crate::command::args::is;
use crate::keyspace::{CHANNEL_DATABASE, SHARD_CHANNEL_DATABASE};
use crate::protocol::glob_matches;

const CHANNEL: usize = 0;
const PATTERN: usize = 1;
const SHARD: usize = 2;
const SORTS: usize = 3;
/// The command name prefixes for channels, patterns and shard channels.
const PREFIXES: [&str; 3] = ["", "p", "s"];
/// The memory charged to the buffer limit for a subscription, in addition to its name.
const OVERHEAD_BYTES: usize = 160;

pub(super) const COMMANDS: &[SessionSpec] = &[
    SessionSpec::with_handler("subscribe", -2, Categories::PUBSUB, subscribe::<CHANNEL>),
    SessionSpec::with_handler("psubscribe", -2, Categories::PUBSUB, subscribe::<PATTERN>),
    SessionSpec::with_handler("ssubscribe", -2, Categories::PUBSUB, subscribe::<SHARD>),
    SessionSpec::with_handler("unsubscribe", -1, Categories::PUBSUB, unsubscribe::<CHANNEL>),
    SessionSpec::with_handler("punsubscribe", -1, Categories::PUBSUB, unsubscribe::<PATTERN>),
    SessionSpec::with_handler("sunsubscribe", -1, Categories::PUBSUB, unsubscribe::<SHARD>),
    SessionSpec::with_handler("pubsub", -2, Categories::PUBSUB, pubsub),
];

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    /// This agent's subscribers of each name, by sort.
    local: [BTreeMap<Rc<[u8]>, BTreeSet<ClientId>>; SORTS],
    census: Census,
}

impl Subscribers {
    /// Returns the number of subscriptions on all agents that a message to `channel` reaches.
    pub(super) fn count(&self, channel: &[u8], is_shard: bool) -> usize {
        let local = matching(&self.local, channel, is_shard).map(|(_, clients)| clients.len());
        local.chain(matching(&self.census.totals, channel, is_shard).map(|(_, &count)| count)).sum()
    }

    /// Returns the numbers of channels and of patterns that have subscribers here.
    pub(super) fn totals(&self) -> (usize, usize) {
        (self.local[CHANNEL].len(), self.local[PATTERN].len())
    }

    /// Iterates over the names that have subscribers on any agent.
    fn names(&self, sort: usize) -> impl Iterator<Item = &Rc<[u8]>> {
        let (local, remote) = (&self.local[sort], &self.census.totals[sort]);
        local.keys().chain(remote.keys().filter(|&name| !local.contains_key(name)))
    }
}

/// Iterates over the subscribers of a channel, with the pattern if they subscribed to one.
fn matching<'a, T>(
    all: &'a [BTreeMap<Rc<[u8]>, T>; SORTS],
    channel: &'a [u8],
    is_shard: bool,
) -> impl Iterator<Item = (Option<&'a Rc<[u8]>>, &'a T)> {
    let exact = all[if is_shard { SHARD } else { CHANNEL }].get(channel);
    let patterns = all[PATTERN].iter();
    let patterns = patterns.filter(move |(pattern, _)| !is_shard && glob_matches(pattern, channel));
    let exact = exact.into_iter().map(|clients| (None, clients));
    exact.chain(patterns.map(|(pattern, clients)| (Some(pattern), clients)))
}

fn subscribe<const SORT: usize>(
    engine: &mut Engine,
    id: ClientId,
    args: &[&[u8]],
) -> Result<(), Error> {
    for name in args[1..].iter().map(|&name| Rc::<[u8]>::from(name)) {
        let client = &mut engine.clients[id];
        if client.subscriptions[SORT].insert(Rc::clone(&name)) {
            client.subscription_bytes += OVERHEAD_BYTES + name.len();
            engine.subscribers.local[SORT].entry(Rc::clone(&name)).or_default().insert(id);
            engine.subscribers.census.note_change(SORT, &name);
        }
        engine.confirm(id, (SORT, "subscribe"), Some(&name));
    }
    Ok(())
}

fn unsubscribe<const SORT: usize>(
    engine: &mut Engine,
    id: ClientId,
    args: &[&[u8]],
) -> Result<(), Error> {
    let names: Vec<Rc<[u8]>> = match &args[1..] {
        [] => engine.clients[id].subscriptions[SORT].iter().cloned().collect(),
        names => names.iter().map(|&name| name.into()).collect(),
    };
    if names.is_empty() {
        engine.confirm(id, (SORT, "unsubscribe"), None);
    }
    for name in names {
        engine.remove_subscription(id, SORT, &name);
        engine.confirm(id, (SORT, "unsubscribe"), Some(&name));
    }
    Ok(())
}

fn pubsub(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (reply, subscribers) = (&mut engine.clients[id].output.reply, &engine.subscribers);
    let subcommand = String::from_utf8_lossy(args[1]).to_lowercase();
    let sort = if subcommand.starts_with("shard") { SHARD } else { CHANNEL };
    match (subcommand.as_str(), &args[2..]) {
        ("channels" | "shardchannels", pattern @ ([] | [_])) => {
            let matches = |name: &&Rc<[u8]>| pattern.iter().all(|glob| glob_matches(glob, name));
            reply.bulks(subscribers.names(sort).filter(matches).collect::<Vec<_>>().into_iter());
        }
        ("numsub" | "shardnumsub", names) => {
            reply.array(2 * names.len());
            for &name in names {
                reply.bulk(name);
                let local = subscribers.local[sort].get(name).map_or(0, BTreeSet::len);
                reply.integer(local + subscribers.census.totals[sort].get(name).unwrap_or(&0));
            }
        }
        ("numpat", []) => reply.integer(subscribers.names(PATTERN).count()),
        ("numpat", _) => return Err(Error::arity("pubsub|numpat")),
        _ if is(args[1], "help") => {
            let lines = [
                "PUBSUB <subcommand> reports the subscriptions on all agents. Subcommands are:",
                "CHANNELS [<pattern>], SHARDCHANNELS [<pattern>]",
                "NUMSUB [<channel> ...], SHARDNUMSUB [<channel> ...]",
                "NUMPAT",
            ];
            reply.array(lines.len());
            lines.into_iter().for_each(|line| reply.status(line));
        }
        _ => return Err(Error::unknown_subcommand(args)),
    }
    Ok(())
}

impl Engine {
    /// Delivers a message that was published in the namespace of database `db`.
    pub(super) fn deliver(&mut self, db: usize, channel: &[u8], message: &[u8]) {
        let is_shard = match db {
            CHANNEL_DATABASE => false,
            SHARD_CHANNEL_DATABASE => true,
            _ => return,
        };
        let receivers = matching(&self.subscribers.local, channel, is_shard);
        let receivers = receivers
            .flat_map(|(pattern, clients)| clients.iter().map(move |&id| (id, pattern.cloned())));
        for (id, pattern) in receivers.collect::<Vec<_>>() {
            self.push(id, |reply| {
                reply.push(3 + usize::from(pattern.is_some()));
                match &pattern {
                    Some(pattern) => {
                        reply.bulk(b"pmessage");
                        reply.bulk(pattern);
                    }
                    None => reply.bulk(if is_shard { b"smessage" } else { b"message" }),
                }
                reply.bulk(channel);
                reply.bulk(message);
            });
        }
    }

    pub(super) fn unsubscribe_all(&mut self, id: ClientId) {
        for sort in [CHANNEL, PATTERN, SHARD] {
            while let Some(name) = self.clients[id].subscriptions[sort].first().cloned() {
                self.remove_subscription(id, sort, &name);
            }
        }
    }

    fn remove_subscription(&mut self, id: ClientId, sort: usize, name: &Rc<[u8]>) {
        let client = &mut self.clients[id];
        if client.subscriptions[sort].remove(name) {
            client.subscription_bytes -= OVERHEAD_BYTES + name.len();
            self.subscribers.census.note_change(sort, name);
        }
        let by_name = &mut self.subscribers.local[sort];
        if by_name.get_mut(name).is_some_and(|clients| clients.remove(&id) && clients.is_empty()) {
            by_name.remove(name);
        }
    }

    /// Confirms a change of subscription, with the number that the client now has.
    fn confirm(&mut self, id: ClientId, (sort, verb): (usize, &str), name: Option<&[u8]>) {
        self.await_census(id);
        let client = &mut self.clients[id];
        // A push is not a reply, so `CLIENT REPLY` does not suppress it.
        client.is_muted &= client.last_command.1 == "exec";
        let shards = client.subscriptions[SHARD].len();
        let count = if sort == SHARD { shards } else { client.subscription_count() - shards };
        let reply = &mut client.output.reply;
        reply.push(3);
        reply.bulk([PREFIXES[sort], verb].concat().as_bytes());
        reply.bulk_or_null(name);
        reply.integer(count);
    }
}
