//! A chitchat transport backed by two bounded queues.
//!
//! It receives reassembled messages and sends fragments. It never blocks chitchat or fails while
//! the queues exist: messages that do not fit are dropped and counted.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use tokio::sync::mpsc;

use super::shared::Shared;
use super::{fragment, framing, lock};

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
}

#[async_trait]
impl Socket for MeshSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let counters = &self.shared.counters;
        let bytes = message.serialize_to_vec();
        let Some(sections) = fragment::split(self.shared.next_message_id(), &bytes) else {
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
            let counters = &self.shared.counters;
            if !framing::is_valid(&bytes) {
                counters.messages_malformed.add(1);
                continue;
            }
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
