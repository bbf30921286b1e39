//! Clients that wait in a blocking command.
//!
//! A client waits on its own agent. When one of its keys has items, the command runs on the leader
//! again, and the client keeps its place if another agent's client was faster. `XREAD` takes
//! nothing, so it runs locally, for all of its clients at once.
//!
//! An agent that is stopping starts no more pops, so that its consumers can finish with their items
//! before it closes their connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use super::Engine;
use super::client::{Activity, ClientId, Ending, Pending};
use crate::command::{Block, Error, StreamRead};
use crate::config::DATABASES;
use crate::keyspace::{Kind, StreamId};
use crate::leader::Commands;

#[derive(Debug, Default)]
pub(super) struct BlockedClients {
    /// The clients that wait for each key, oldest first.
    by_key: [BTreeMap<Vec<u8>, VecDeque<ClientId>>; DATABASES],
    /// The keys among those that may have items.
    changed: BTreeSet<(usize, Vec<u8>)>,
}

impl BlockedClients {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.iter().all(BTreeMap::is_empty)
    }

    /// Notes a change of a key, or of all keys of a database.
    pub(super) fn touch(&mut self, db: usize, key: Option<&[u8]>) {
        match key {
            Some(key) if self.by_key[db].contains_key(key) => {
                self.changed.insert((db, key.to_vec()));
            }
            Some(_) => {}
            None => self.changed.extend(self.by_key[db].keys().map(|key| (db, key.clone()))),
        }
    }
}

impl Engine {
    /// Makes a client wait, after its blocking command found nothing.
    pub(super) fn park(
        &mut self,
        id: ClientId,
        mut pending: Box<Pending>,
        block: Block,
        ids: &[StreamId],
    ) {
        if !ids.is_empty() {
            // `$` would skip the entry that ends the wait.
            let (ids, old) = (
                Vec::from_iter(ids.iter().map(StreamId::to_string)),
                take(&mut pending.request.commands),
            );
            let mut args = old.iter().next().unwrap_or_default();
            args.iter_mut().rev().zip(ids.iter().rev()).for_each(|(arg, id)| *arg = id.as_bytes());
            pending.request.commands = Commands::one(&args);
        }
        let client = &mut self.clients[id];
        // An item may have arrived here since the leader looked.
        self.blocked.changed.extend(block.keys.iter().map(|key| (client.db, key.clone())));
        if client.blocked.is_none() {
            for key in &block.keys {
                self.blocked.by_key[client.db].entry(key.clone()).or_default().push_back(id);
            }
            let deadline = block.timeout.map(|timeout| self.now.saturating_add(timeout));
            client.blocked = Some((block, deadline));
        }
        client.activity = Activity::Parked(pending);
        self.mark_ready(id);
    }

    /// Parks a client instead of starting its pop, if this agent is stopping. Returns `true` if so.
    ///
    /// A client that was not waiting already gets no timeout, because its connection closes soon.
    pub(super) fn withhold_pop(&mut self, id: ClientId) -> bool {
        if !self.progress.is_stopping() {
            return false;
        }
        let Some(client) = self.clients.get_mut(id) else { return false };
        match take(&mut client.activity) {
            Activity::Requesting(pending) if pending.is_pop && pending.sent.is_none() => {
                client.activity = Activity::Parked(pending);
                self.mark_ready(id);
                true
            }
            activity => {
                client.activity = activity;
                false
            }
        }
    }

    /// Runs the commands again that the changed keys may satisfy.
    pub(super) fn wake_blocked(&mut self) {
        while let Some((db, key)) = self.blocked.changed.pop_first() {
            if !self.config.strong_databases[db] {
                // If a command is in flight, its outcome marks the key as changed again.
                self.next_in_line(db, &key).into_iter().for_each(|id| self.retry_parked(id));
            }
        }
    }

    /// Returns the clients that a key can serve now, but only the oldest of those that compete.
    fn next_in_line(&self, db: usize, key: &[u8]) -> Vec<ClientId> {
        let has_items =
            matches!(self.keyspace.kind_in(db, key), Some(Kind::List | Kind::SortedSet));
        let (stream, mut groups, mut next) =
            (self.keyspace.stream_in(db, key), BTreeSet::new(), Vec::new());
        for &id in self.blocked.by_key[db].get(key).into_iter().flatten() {
            let client = &self.clients[id];
            if !has_items && !client.last_command.1.starts_with("xread") {
                continue;
            }
            let (Ending::Open, Activity::Parked(pending) | Activity::Requesting(pending)) =
                (client.ending, &client.activity)
            else {
                continue;
            };
            let args = pending.request.commands.iter().next().unwrap_or_default();
            if let Some(read) = StreamRead::of(&args) {
                let is_first = read.group.is_none_or(|group| groups.insert(group.to_vec()));
                next.extend((is_first && read.is_ready(key, stream)).then_some(id));
            } else if has_items {
                next.push(id);
                break;
            }
        }
        next
    }

    /// Runs a parked client's command again if its database is strong, and so reports no changes.
    pub(super) fn poll_parked(&mut self, id: ClientId) {
        if self.is_strong(id) && self.clients[id].ending == Ending::Open {
            self.retry_parked(id);
        }
    }

    fn retry_parked(&mut self, id: ClientId) {
        match take(&mut self.clients[id].activity) {
            Activity::Parked(pending) => {
                self.submit(id, pending);
                self.runnable.push(id);
            }
            activity => self.clients[id].activity = activity,
        }
    }

    /// Times out a parked client whose deadline has passed.
    pub(super) fn expire_block(&mut self, id: ClientId) {
        let deadline = self.clients[id].blocked.as_ref().and_then(|(_, deadline)| *deadline);
        if deadline.is_some_and(|deadline| deadline <= self.now) {
            self.unblock(id, None);
        }
    }

    /// Ends a parked client's wait with an error, or as a timeout. Returns whether it was parked.
    pub(super) fn unblock(&mut self, id: ClientId, error: Option<&Error>) -> bool {
        let client = &mut self.clients[id];
        if !matches!(client.activity, Activity::Parked(_)) {
            return false;
        }
        client.activity = Activity::Idle;
        self.monitor.usages.entry(client.last_command.1).or_default().calls += 1;
        match error {
            _ if client.is_muted => {}
            Some(error) => self.reply_error(id, error),
            None => client.output.reply.null_array(),
        }
        self.stop_blocking(id);
        self.runnable.push(id);
        true
    }

    /// Removes a client from the queues of its keys, and lets the next ones try.
    pub(super) fn stop_blocking(&mut self, id: ClientId) {
        let client = &mut self.clients[id];
        let keys = client.blocked.take().into_iter().flat_map(|(block, _)| block.keys);
        for key in keys {
            let by_key = &mut self.blocked.by_key[client.db];
            let Some(waiting) = by_key.get_mut(&key) else { continue };
            waiting.retain(|&other| other != id);
            if waiting.is_empty() {
                by_key.remove(&key);
            } else {
                self.blocked.changed.insert((client.db, key));
            }
        }
    }
}
