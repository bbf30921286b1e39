//! The queues and counters that an endpoint shares with its connection thread.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::envelope::{Group, Mailbox, Received, Recipient};
use crate::view::BrokerStatus;

/// Capacity of each direction's queue. Further messages are dropped and counted.
pub(super) const QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Charged for each queued message in addition to its bytes, which bounds their number.
const MESSAGE_OVERHEAD: usize = 64;
/// Timeouts grow with the latency up to this value. Beyond it, handshakes expire anyway.
const LATENCY_MAX: Duration = Duration::from_secs(2);

/// A queue of messages that is bounded in bytes.
#[derive(Debug)]
pub(super) struct Queue<T> {
    messages: VecDeque<(T, usize)>,
    bytes: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), bytes: 0 }
    }
}

impl<T> Queue<T> {
    /// Returns `false` and drops the message if the queue is full.
    pub(super) fn push(&mut self, message: T, len: usize) -> bool {
        let cost = len + MESSAGE_OVERHEAD;
        let fits = self.bytes + cost <= QUEUE_BYTES_MAX;
        if fits {
            self.bytes += cost;
            self.messages.push_back((message, cost));
        }
        fits
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let (message, cost) = self.messages.pop_front()?;
        self.bytes -= cost;
        Some(message)
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

/// An encoded message that waits to be published.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) to: Recipient,
    pub(super) payload: Vec<u8>,
    pub(super) queued_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) outgoing: Queue<Outgoing>,
    pub(super) incoming: Queue<Received>,
    pub(super) status: BrokerStatus,
    /// The number of probes that have returned.
    pub(super) echoes: u64,
    /// The adapter's position in each channel, which outlives its connections.
    pub(super) positions: BTreeMap<String, String>,
    /// When the latest probe that has returned was sent.
    pub(super) echoed: Option<Instant>,
    /// The round trips of this connection's latest probes.
    pub(super) round_trips: VecDeque<Duration>,
    /// The `reconnects` count of a connection whose server the address no longer leads to.
    pub(super) abandoned: Option<u64>,
}

impl State {
    /// Returns the shortest recent round trip, which leaves out the queueing of a burst.
    pub(super) fn latency(&self) -> Duration {
        self.round_trips.iter().copied().min().unwrap_or_default().min(LATENCY_MAX)
    }
}

pub(super) struct Shared {
    pub(super) group: Group,
    pub(super) mailbox: Mailbox,
    /// The broadcast channel, then the mailbox's channel.
    pub(super) channels: [String; 2],
    pub(super) age_max: Duration,
    /// The origin of the times in probes.
    pub(super) epoch: Instant,
    pub(super) state: Mutex<State>,
    /// Notified when a message is queued for publishing.
    pub(super) has_outgoing: Notify,
    /// Tells the endpoint's owner of a message, an echo or a disconnection.
    pub(super) wake: Box<dyn Fn() + Send + Sync>,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
