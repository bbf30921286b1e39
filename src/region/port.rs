//! [`Port`]: a gateway's mailbox on a broker, with its pipes as asynchronous byte streams.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::pipe::{End, Message, Pipe, PipeId, SILENCE_TIMEOUT, WINDOW_BYTES};
use crate::broker::{
    BrokerError, DynBroker, Endpoint, EndpointConfig, Mailbox, Received, Recipient,
};
use crate::runtime::streams::Stream;
use crate::view::BrokerStatus;

/// The maximum number of pipes, which bounds their buffers to 64 MiB. No further pipe is opened or
/// accepted until one ends.
const PIPES_MAX: usize = 256;

/// A message that the gateway must act on.
pub(super) enum Event {
    /// A gateway of region `from` wants a link to region `to`.
    Announced { peer: Mailbox, from: String, to: String },
    /// A remote gateway has opened a pipe.
    Opened(Stream),
}

/// A gateway's connection to a broker.
pub(super) struct Port {
    endpoint: Endpoint,
    has_incoming: Arc<Notify>,
    /// The origin of the pipes' times.
    epoch: Instant,
    table: Mutex<Table>,
}

struct Table {
    slots: BTreeMap<PipeId, Slot>,
    next_id: PipeId,
}

/// A pipe, and the tasks that wait for it.
struct Slot {
    peer: Mailbox,
    pipe: Pipe,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Slot {
    fn wake(&mut self) {
        [self.reader.take(), self.writer.take()].into_iter().flatten().for_each(Waker::wake);
    }
}

impl Port {
    /// Connects to the broker. The gateways of all regions of `cluster` share one group.
    pub(super) async fn connect(
        broker: DynBroker,
        cluster: &str,
        starts_during_outage: bool,
    ) -> Result<Self, BrokerError> {
        let has_incoming = Arc::new(Notify::new());
        let notify = Arc::clone(&has_incoming);
        let config = EndpointConfig {
            broker,
            group: format!("regions {cluster}"),
            starts_during_outage,
            mailbox: Mailbox::new(
                getrandom::u64().map_err(BrokerError::unavailable)?.to_be_bytes(),
            ),
            // Dropping a message ends its pipe, so keep it for as long as the pipe can wait.
            age_max: SILENCE_TIMEOUT,
            wake: Box::new(move || notify.notify_one()),
        };
        let (endpoint, connected) = Endpoint::start(config).map_err(BrokerError::unavailable)?;
        connected.await?;
        let table = Mutex::new(Table { slots: BTreeMap::new(), next_id: PipeId::MIN });
        Ok(Self { endpoint, has_incoming, epoch: Instant::now(), table })
    }

    pub(super) fn status(&self) -> BrokerStatus {
        self.endpoint.status()
    }

    /// Tells all other gateways that this one, in region `from`, wants a link to region `to`.
    pub(super) fn announce(&self, from: &str, to: &str) {
        self.send(Recipient::All, Message::Announce { from, to });
    }

    /// Opens a pipe to `peer`. Returns `None` at [`PIPES_MAX`].
    pub(super) fn open(self: &Arc<Self>, peer: Mailbox) -> Option<Stream> {
        self.insert(peer, None)
    }

    /// Runs the pipes' timers, and lets writers retry messages that the endpoint refused.
    pub(super) fn tick(&self) {
        for slot in self.table().slots.values_mut() {
            slot.pipe.handle_timeout(self.epoch.elapsed());
            self.send_control(slot);
            slot.wake();
        }
    }

    /// Passes incoming messages to their pipes until one is an event. This method is cancel safe.
    pub(super) async fn next_event(self: &Arc<Self>) -> Event {
        loop {
            consume_budget().await;
            let Some(received) = self.endpoint.receive() else {
                self.has_incoming.notified().await;
                continue;
            };
            if let Some(event) = self.dispatch(&received) {
                return event;
            }
        }
    }

    fn dispatch(self: &Arc<Self>, received: &Received) -> Option<Event> {
        let peer = received.from;
        let is_on_its_channel = |message: &Message<'_>| {
            received.is_broadcast == matches!(message, Message::Announce { .. })
        };
        let Some(message) = Message::decode(&received.body).filter(is_on_its_channel) else {
            self.endpoint.count_foreign();
            return None;
        };
        match message {
            Message::Announce { from, to } => {
                Some(Event::Announced { peer, from: from.to_owned(), to: to.to_owned() })
            }
            Message::Open { from } => {
                let is_same = |slot: &Slot| slot.peer == peer && slot.pipe.remote() == Some(from);
                if self.table().slots.values().any(is_same) {
                    return None;
                }
                self.insert(peer, Some(from)).map(Event::Opened)
            }
            Message::Data { to, .. } | Message::Close { to, .. } => {
                let mut table = self.table();
                let slot = table.slots.get_mut(&to).filter(|slot| slot.peer == peer)?;
                slot.pipe.handle_message(self.epoch.elapsed(), message);
                self.send_control(slot);
                slot.wake();
                None
            }
        }
    }

    fn insert(self: &Arc<Self>, peer: Mailbox, remote: Option<PipeId>) -> Option<Stream> {
        let mut table = self.table();
        if table.slots.len() >= PIPES_MAX {
            return None;
        }
        let id = table.next_id;
        table.next_id = id.checked_add(1)?;
        let pipe = Pipe::new(id, remote, WINDOW_BYTES, self.epoch.elapsed());
        let slot = Slot { peer, pipe, reader: None, writer: None };
        self.send_control(table.slots.entry(id).or_insert(slot));
        drop(table);
        let half = || Box::new(Half { port: Arc::clone(self), id });
        Some(Stream { reader: half(), writer: half(), idle_timeout: SILENCE_TIMEOUT })
    }

    fn send_control(&self, slot: &mut Slot) {
        // The next keepalive, or the remote end's timeout, makes up for a refused message.
        if let Some(message) = slot.pipe.poll_control(self.epoch.elapsed()) {
            self.send(Recipient::One(slot.peer), message);
        }
    }

    /// Returns `false` if the broker is disconnected or the queue is full.
    fn send(&self, to: Recipient, message: Message<'_>) -> bool {
        let (_, is_connected) = self.endpoint.echoes();
        is_connected && self.endpoint.send(to, &message.encode())
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The read or write half of a pipe. Dropping either half closes the pipe.
struct Half {
    port: Arc<Port>,
    id: PipeId,
}

fn aborted(end: End) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, end)
}

impl AsyncRead for Half {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut table = self.port.table();
        let Some(slot) = table.slots.get_mut(&self.id) else { return Poll::Ready(Ok(())) };
        let capacity = buffer.remaining().min(WINDOW_BYTES);
        let len = slot.pipe.read(buffer.initialize_unfilled_to(capacity));
        buffer.advance(len);
        self.port.send_control(slot);
        match slot.pipe.end() {
            _ if len > 0 || capacity == 0 => Poll::Ready(Ok(())),
            Some(End::Closed) => Poll::Ready(Ok(())),
            Some(end) => Poll::Ready(Err(aborted(end))),
            None => {
                slot.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl AsyncWrite for Half {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let port = &self.port;
        let mut table = port.table();
        let Some(slot) = table.slots.get_mut(&self.id) else {
            return Poll::Ready(Err(aborted(End::Closed)));
        };
        if let Some(end) = slot.pipe.end() {
            return Poll::Ready(Err(aborted(end)));
        }
        let to = Recipient::One(slot.peer);
        let len = slot.pipe.write(port.epoch.elapsed(), bytes, |message| port.send(to, message));
        if len == 0 && !bytes.is_empty() {
            slot.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close();
        Poll::Ready(Ok(()))
    }
}

impl Half {
    fn close(&self) {
        let slot = self.port.table().slots.remove(&self.id);
        if let Some(mut slot) = slot {
            slot.pipe.close(End::Closed);
            self.port.send_control(&mut slot);
            slot.wake();
        }
    }
}

impl Drop for Half {
    fn drop(&mut self) {
        self.close();
    }
}
