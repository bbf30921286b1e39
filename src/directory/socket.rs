//! A chitchat transport backed by two bounded queues.
//!
//! It receives reassembled messages and sends fragments. It never blocks chitchat or fails while
//! the queues exist: messages that do not fit are dropped and counted.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::digest::{self, Digest, Progress};
use super::shared::Shared;
use super::{fragment, framing, lock};
use crate::tree::CollectTree as _;

/// A transport that hands its single [`MeshSocket`] to chitchat.
pub(super) struct MeshTransport(Mutex<Option<MeshSocket>>);

impl MeshTransport {
    pub(super) fn new(socket: MeshSocket) -> Self {
        Self(Mutex::new(Some(socket)))
    }
}

#[async_trait]
impl Transport for MeshTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = lock(&self.0).take();
        socket
            .map(|socket| Box::new(socket) as Box<dyn Socket>)
            .ok_or_else(|| anyhow::anyhow!("the metadata gossip socket is already open"))
    }
}

/// Chitchat's end of the queues.
pub(super) struct MeshSocket {
    pub(super) shared: Arc<Shared>,
    pub(super) messages: mpsc::Receiver<(SocketAddr, Vec<u8>)>,
    pub(super) outbox: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    /// Called after sections are added to the outbox.
    pub(super) wake: Arc<dyn Fn() + Send + Sync>,
    pub(super) own: ChitchatId,
    /// The entries that were removed from the last incoming digest.
    pub(super) ignored: Digest,
    pub(super) gossip_interval: Duration,
    /// When an exchange with a departed peer may next go to a live member instead.
    pub(super) redirect_at: Instant,
}

impl MeshSocket {
    /// Returns the live member with which to begin an exchange that chitchat addressed to `to`.
    ///
    /// After many departures chitchat rarely picks a live member, so one exchange of each round is
    /// redirected.
    fn partner(&mut self, to: SocketAddr) -> Option<SocketAddr> {
        let (live, now) = (self.shared.roster().addrs(), Instant::now());
        if live.contains(&to) {
            return Some(to);
        }
        if now < self.redirect_at {
            return None;
        }
        self.redirect_at = now + self.gossip_interval / 2;
        live.range(to..).chain(&live).next().copied()
    }

    fn remove_departed(&self, digest: &mut Digest) -> Digest {
        let departed = self.shared.roster().departed(&self.own, digest);
        departed.iter().filter_map(|id| digest.remove_entry(id)).collect_tree()
    }

    fn edit_outgoing(&mut self, digest: &mut Digest, is_response: bool) {
        self.remove_departed(digest);
        if let Some(own) = digest.get_mut(&self.own) {
            own.heartbeat = self.shared.next_heartbeat();
        }
        if is_response {
            // Otherwise the other peer would send all metadata of these nodes.
            digest.append(&mut self.ignored);
        }
    }

    fn edit_incoming(&mut self, digest: &mut Digest) {
        self.ignored = self.remove_departed(digest);
        for id in &self.shared.snapshot.load().departed {
            digest.entry(id.clone()).or_insert(Progress::COMPLETE);
        }
    }
}

#[async_trait]
impl Socket for MeshSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let is_response = !matches!(message, ChitchatMessage::Syn { .. });
        let Some(to) = is_response.then_some(to).or_else(|| self.partner(to)) else {
            return Ok(());
        };
        let bytes = message.serialize_to_vec();
        let edited = digest::edit(&bytes, |digest| self.edit_outgoing(digest, is_response));
        let counters = &self.shared.counters;
        // The added entries may not fit in a message that chitchat has filled.
        let split = |bytes: &[u8]| fragment::split(self.shared.next_message_id(), bytes);
        let Some(sections) = edited.as_deref().and_then(split).or_else(|| split(&bytes)) else {
            counters.outbox_too_long.add(1);
            return Ok(());
        };
        // Reserve capacity for all sections at once, because a partial message is useless.
        match self.outbox.try_reserve_many(sections.len()) {
            Ok(permits) => {
                counters.messages_out.add(1);
                for (permit, section) in permits.zip(sections) {
                    counters.sections_out.add(1);
                    permit.send((to, section));
                }
                (self.wake)();
            }
            Err(_) => counters.outbox_dropped.add(1),
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        // Chitchat calls this after every message and gossip round, so its state may have changed.
        self.shared.state_changed.notify_one();
        loop {
            // Cancel safe: there is no await point between dequeuing a message and returning it.
            let Some((from, bytes)) = self.messages.recv().await else {
                anyhow::bail!("metadata gossip has stopped");
            };
            if !framing::is_valid(&bytes) {
                self.shared.counters.messages_malformed.add(1);
                continue;
            }
            let bytes = digest::edit(&bytes, |digest| self.edit_incoming(digest)).unwrap_or(bytes);
            let counters = &self.shared.counters;
            match ChitchatMessage::deserialize(&mut &bytes[..]) {
                Ok(message) => {
                    counters.messages_in.add(1);
                    return Ok((from, message));
                }
                Err(_) => counters.messages_malformed.add(1),
            }
        }
    }
}
