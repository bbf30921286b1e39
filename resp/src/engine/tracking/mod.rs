//! Client-side caching: remembers which clients may have cached a key, and invalidates their copies.
//!
//! Every change of the index passes through here on the thread that orders replies, whichever agent
//! or peer made it, so an invalidation never overtakes the value that it concerns. As in Redis, keys
//! are tracked by name, regardless of their database.

mod commands;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;

use indexmap::IndexMap;
use smallvec::SmallVec;

pub(super) use self::commands::client_subcommand;
use super::Engine;
use super::client::{Activity, ClientId, TrackingMode};
use crate::keyspace::KEY_BYTES_MAX;
use crate::leader::Outcome;
use crate::protocol::Protocol;

/// A long key counts against the limit once more for each time this many bytes.
const KEY_BYTES_PER_UNIT: usize = 256;
/// The most invalidations that wait for the outcome of a client's request.
const UNDECIDED_MAX: usize = 1_024;
/// Broadcasts are sent early when their keys reach this size.
const BROADCAST_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct TrackedKeys {
    /// The clients that have read each key, in order. Some may have disconnected since.
    readers: IndexMap<Box<[u8]>, SmallVec<ClientId, 1>>,
    /// The size of `readers`: one for each reader of a key, and more for long keys.
    units: usize,
    /// The clients in broadcast mode, by prefix.
    prefixes: BTreeMap<Rc<[u8]>, BTreeSet<ClientId>>,
    /// All clients that have tracking on.
    clients: BTreeSet<ClientId>,
    /// The keys to invalidate at the end of this pass, by client and prefix.
    broadcasts: BTreeMap<(ClientId, usize), BTreeSet<Box<[u8]>>>,
    broadcast_bytes: usize,
}

impl TrackedKeys {
    /// Returns whether no client has tracking turned on.
    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    fn remove(&mut self, key: &[u8]) -> SmallVec<ClientId, 1> {
        let Some(readers) = self.readers.swap_remove(key) else { return SmallVec::new() };
        self.units -= readers.len() + key.len() / KEY_BYTES_PER_UNIT;
        readers
    }
}

impl Engine {
    /// Notes that a client has read a key, whose reply is already in its output.
    pub(super) fn track(&mut self, id: ClientId, key: Box<[u8]>) {
        // Such a key cannot be written.
        if key.len() > KEY_BYTES_MAX {
            return;
        }
        let (tracked, key_units) = (&mut self.tracked, key.len() / KEY_BYTES_PER_UNIT);
        let readers = tracked.readers.entry(key).or_default();
        if let Err(index) = readers.binary_search(&id) {
            tracked.units += 1 + if readers.is_empty() { key_units } else { 0 };
            readers.insert(index, id);
        }
        // A full table invalidates what it forgets.
        while self.tracked.units > self.config.max_tracked_keys {
            let index = self.rng.usize(..self.tracked.readers.len());
            let Some((key, _)) = self.tracked.readers.get_index(index) else { break };
            let key = key.clone();
            for reader in self.tracked.remove(&key) {
                self.send_invalidation(reader, Some(&key));
            }
        }
    }

    /// Invalidates a changed key. `writer` is the client that changed it, if it is known.
    pub(super) fn invalidate_key(&mut self, key: &[u8], writer: Option<ClientId>) {
        if self.tracked.is_empty() {
            return;
        }
        let mut receivers = self.tracked.remove(key);
        let prefixes = self.tracked.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
        receivers.extend(prefixes.flat_map(|(_, clients)| clients.iter().copied()));
        for id in receivers {
            let Some(client) = self.clients.get_mut(id) else { continue };
            let Some(tracking) = &mut client.tracking else { continue };
            let is_forwarding =
                matches!(&client.activity, Activity::Requesting(pending) if pending.sent.is_some());
            // As in Redis, the reply to a write precedes its invalidation.
            let waits = is_forwarding && (tracking.is_noloop || tracking.redirect.is_none());
            if waits && tracking.undecided.len() < UNDECIDED_MAX {
                tracking.undecided.push(key.to_vec());
            } else if !(tracking.is_noloop && writer == Some(id)) {
                self.send_invalidation(id, Some(key));
            }
        }
    }

    /// Makes all tracking clients empty their caches.
    pub(super) fn invalidate_all(&mut self) {
        (self.tracked.readers, self.tracked.units) = Default::default();
        for id in self.tracked.clients.clone() {
            self.send_invalidation(id, None);
        }
    }

    /// Finishes the tracking for a request that another agent executed.
    pub(super) fn settle_forwarded_tracking(&mut self, id: ClientId, outcome: Outcome) {
        self.keyspace.select(self.clients[id].db);
        if let Some(tracking) = &mut self.clients[id].tracking {
            // The client knows a value that it wrote, unless another write has replaced it since.
            tracking.undecided.retain(|key| {
                let written = outcome.digests.get(key).copied();
                written.is_none() || written != self.keyspace.digest(key)
            });
        }
        self.release_undecided(id);
        // These keys were not tracked here when the leader read them, and may have changed since.
        outcome.read_keys.iter().for_each(|key| self.send_invalidation(id, Some(key)));
    }

    /// Sends the invalidations that have waited for the outcome of a client's request.
    pub(super) fn release_undecided(&mut self, id: ClientId) {
        let tracking = self.clients[id].tracking.as_mut();
        for key in tracking.map(|tracking| take(&mut tracking.undecided)).unwrap_or_default() {
            self.send_invalidation(id, Some(&key));
        }
    }

    pub(super) fn stop_tracking(&mut self, id: ClientId) {
        let Some(tracking) = self.clients[id].tracking.take() else { return };
        for prefix in &tracking.prefixes {
            let prefixes = &mut self.tracked.prefixes;
            if prefixes.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                prefixes.remove(prefix);
            }
        }
        self.tracked.clients.remove(&id);
        if self.tracked.clients.is_empty() {
            self.tracked = TrackedKeys::default();
        }
    }

    /// Invalidates one key, or all keys, for a tracking client.
    fn send_invalidation(&mut self, id: ClientId, key: Option<&[u8]>) {
        let tracking = self.clients.get(id).and_then(|client| client.tracking.as_ref());
        let Some((tracking, key)) =
            tracking.filter(|it| it.mode == TrackingMode::Broadcast).zip(key)
        else {
            return self.push_invalidation(id, key.map(std::iter::once));
        };
        let prefix = tracking.prefixes.iter().position(|prefix| key.starts_with(prefix));
        self.tracked.broadcasts.entry((id, prefix.unwrap_or(0))).or_default().insert(key.into());
        self.tracked.broadcast_bytes += key.len();
        if self.tracked.broadcast_bytes >= BROADCAST_BYTES_MAX {
            self.send_broadcasts();
        }
    }

    /// Sends each client in broadcast mode one invalidation for each prefix that has changed.
    pub(super) fn send_broadcasts(&mut self) {
        self.tracked.broadcast_bytes = 0;
        for ((id, _), keys) in take(&mut self.tracked.broadcasts) {
            self.push_invalidation(id, Some(keys.into_iter()));
        }
    }

    fn push_invalidation(
        &mut self,
        id: ClientId,
        keys: Option<impl ExactSizeIterator<Item = impl AsRef<[u8]>>>,
    ) {
        let Some(client) = self.clients.get(id) else { return };
        let Some(tracking) = &client.tracking else { return };
        let target = tracking.redirect.unwrap_or(id);
        let Some(receiver) = self.clients.get(target).filter(|it| it.is_listening()) else {
            if client.output.reply.protocol == Protocol::Resp3 && target != id {
                self.push(id, |reply| {
                    reply.push(2);
                    reply.bulk(b"tracking-redir-broken");
                    reply.integer(target.number);
                });
            }
            return;
        };
        let is_resp3 = receiver.output.reply.protocol == Protocol::Resp3;
        if !is_resp3 && (tracking.redirect.is_none() || !self.is_subscribed_resp2(target)) {
            return;
        }
        self.push(target, |reply| {
            if is_resp3 {
                reply.push(2);
                reply.bulk(b"invalidate");
            } else {
                reply.array(3);
                reply.bulk(b"message");
                reply.bulk(b"__redis__:invalidate");
            }
            match keys {
                Some(keys) => reply.bulks(keys),
                None => reply.null(),
            }
        });
    }
}
