//! [`Session`]: an adapter's side of the queues, for one connection.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::envelope::{self, Content, Received, Recipient};
use super::state::Shared;

/// Interval between probes, which an endpoint publishes to its own mailbox.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval until the first probe returns. A server may drop probes until it has processed the
/// subscription.
const FIRST_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// [`Session::outgoing`] stops adding messages at this size, which keeps a batch below 512 KiB.
const BATCH_BYTES: usize = 384 * 1024;
/// Maximum number of messages in a batch, so that a server's framing cannot double its size.
const BATCH_MESSAGES_MAX: usize = 1_024;

/// A message for an adapter to publish.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The channel to publish on. See [`Session::channels`] for its form.
    pub channel: String,
    /// Up to 64 KiB of binary data.
    pub payload: Vec<u8>,
}

/// When the probes of one connection were sent and received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probes {
    next_at: Instant,
    /// When the latest probe that has returned was sent.
    pub(super) echoed: Option<Instant>,
    /// Whether this session is a witness, and has heard a probe of its endpoint.
    pub(super) has_overheard: bool,
}

/// One connection's access to the messages of a peer or gateway. See [`Broker::run`].
///
/// [`Broker::run`]: super::Broker::run
pub struct Session {
    shared: Arc<Shared>,
    started_at: Instant,
    pub(super) probes: watch::Sender<Probes>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("channels", &self.channels()).finish_non_exhaustive()
    }
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let now = Instant::now();
        let probes =
            watch::Sender::new(Probes { next_at: now, echoed: None, has_overheard: false });
        Self { shared, started_at: now, probes }
    }

    /// Returns the channels to subscribe to.
    ///
    /// A channel's name has the form `weft.GROUP.NAME`, where both parts consist of lowercase
    /// letters and digits. A session subscribes and publishes within one group. Each process has a
    /// channel of its own, so a server must discard channels that are no longer used.
    #[must_use]
    pub fn channels(&self) -> &[String] {
        &self.shared.channels
    }

    /// Waits for messages to publish, and returns at least one and at most 512 KiB of them.
    ///
    /// Call it only after subscribing, and again when the server has accepted the last batch:
    /// messages wait in a bounded queue until then. A message that cannot be published may be
    /// dropped. This method is cancel safe.
    pub async fn outgoing(&self) -> Vec<Message> {
        loop {
            let messages = self.take_outgoing(Instant::now());
            if !messages.is_empty() {
                return messages;
            }
            let next_probe = self.probes.borrow().next_at;
            // Both outcomes lead to another look at the queue.
            let _ = tokio::time::timeout_at(next_probe, self.shared.has_outgoing.notified()).await;
        }
    }

    fn take_outgoing(&self, now: Instant) -> Vec<Message> {
        let mut messages = Vec::from_iter(self.take_probe(now));
        let mut state = self.shared.state();
        // An adapter may take messages only once per round trip.
        let (mut bytes, age_max) = (0, self.shared.age_max + 2 * state.latency());
        while bytes < BATCH_BYTES
            && messages.len() < BATCH_MESSAGES_MAX
            && let Some(message) = state.outgoing.pop()
        {
            if now > message.queued_at + age_max {
                state.status.dropped.sent += 1;
                continue;
            }
            bytes += message.payload.len();
            let channel = self.shared.group.channel(message.to);
            messages.push(Message { channel, payload: message.payload });
        }
        for message in &messages {
            state.status.messages.sent += 1;
            state.status.bytes.sent += message.payload.len() as u64;
        }
        messages
    }

    fn take_probe(&self, now: Instant) -> Option<Message> {
        let Probes { next_at, echoed, .. } = *self.probes.borrow();
        if now < next_at {
            return None;
        }
        let interval = if echoed.is_some() { PROBE_INTERVAL } else { FIRST_PROBE_INTERVAL };
        self.probes.send_if_modified(|probes| {
            probes.next_at = now + interval;
            false
        });
        let (shared, own) = (&self.shared, self.shared.mailbox);
        let nanos = u64::try_from((now - shared.epoch).as_nanos()).unwrap_or(u64::MAX);
        let channel = shared.group.channel(Recipient::One(own));
        Some(Message { channel, payload: envelope::encode(own, Content::Probe(nanos)) })
    }

    /// Passes on a message that arrived on `channel`. Never blocks.
    ///
    /// Messages of other channels are ignored, so an adapter need not filter them. Messages that
    /// Weft did not write, or that find the queue full, are counted and dropped.
    pub fn deliver(&self, channel: &str, payload: &[u8]) {
        let Some(index) = self.channels().iter().position(|own| own == channel) else { return };
        let mut state = self.shared.state();
        state.status.messages.received += 1;
        state.status.bytes.received += payload.len() as u64;
        match envelope::decode(payload) {
            Some((from, Content::Data(body))) => {
                if from == self.shared.mailbox {
                    return;
                }
                let message = Received { from, is_broadcast: index == 0, body: body.to_vec() };
                if !state.incoming.push(message, body.len()) {
                    state.status.dropped.received += 1;
                }
                drop(state);
                (self.shared.wake)();
            }
            Some((from, Content::Probe(nanos))) if from == self.shared.mailbox => {
                drop(state);
                self.on_echo(Duration::from_nanos(nanos));
            }
            Some((from, Content::Probe(_))) if from.of_witness() == self.shared.mailbox => {
                self.probes.send_if_modified(|it| !std::mem::replace(&mut it.has_overheard, true));
            }
            _ => state.status.foreign += 1,
        }
    }

    /// Handles a returned probe, unless it is replayed or belongs to an earlier connection.
    fn on_echo(&self, since_epoch: Duration) {
        let Some(sent_at) = self.shared.epoch.checked_add(since_epoch) else { return };
        let is_current = (self.started_at..=Instant::now()).contains(&sent_at);
        self.probes.send_if_modified(|probes| {
            let is_new = is_current && probes.echoed < Some(sent_at);
            if is_new {
                probes.echoed = Some(sent_at);
            }
            is_new
        });
    }

    /// Returns the position that an earlier connection [saved](Self::set_position) for `channel`.
    #[must_use]
    pub fn position(&self, channel: &str) -> Option<String> {
        self.shared.state().positions.get(channel).cloned()
    }

    /// Saves how far one of this session's channels has been read, for an adapter that can resume
    /// after reconnecting. Resuming is optional, because peers repair what was missed.
    pub fn set_position(&self, channel: &str, position: String) {
        if self.channels().iter().any(|own| own == channel) {
            self.shared.state().positions.insert(channel.to_owned(), position);
        }
    }
}
