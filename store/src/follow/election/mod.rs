//! Election and failover among the followers of one database feed.
//!
//! The database delivers changed keys and heartbeats to all followers in the same order. The
//! publisher sends a heartbeat every second, naming its latest earlier heartbeat before which all
//! changes are published. The standbys buffer the changes since then. When heartbeats stop, a
//! standby publishes its buffer, so failover neither loses changes nor invalidates other keys. Only
//! a follower with a gap in its buffer soft-invalidates the whole namespace.
//!
//! After a stall, two followers may publish for a while. That is harmless, and the one with the
//! lower ID continues. A publisher that is isolated from the mesh says so in its heartbeats, and
//! others publish alongside it.
//!
//! A feed may hold a change back until readers can see it, and let heartbeats overtake it. Such a
//! heartbeat becomes a checkpoint only once it is [settled](Event::Settled). If the database has
//! standbys of its own, a checkpoint also waits for the [`Repeats`].
//!
//! The state machine does no I/O. Times are measured from the subscription.

mod repeats;
#[cfg(all(test, feature = "source-only"))]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use self::repeats::Repeats;
#[cfg(feature = "source-only")]
pub(super) use self::repeats::STANDBYS_MAX;
use super::feed::Change;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A standby takes over after this long without a heartbeat, plus its share of the jitter.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);
const TAKEOVER_JITTER: Duration = Duration::from_millis(1_500);

// The documented takeover time is five seconds.
const _: () = assert!(TAKEOVER_DELAY.as_millis() + TAKEOVER_JITTER.as_millis() < 5_000);

/// The maximum number of changes in one invalidation.
const BATCH_CHANGES_MAX: usize = 1_000;

/// Announces the publisher and its progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub(super) sender: u64,
    /// Counts from 1.
    number: u64,
    /// The number of the heartbeat before which all changes are published, or 0.
    checkpoint: u64,
    /// Whether no other peer acknowledged the sender's latest invalidation.
    is_isolated: bool,
}

impl Heartbeat {
    /// Returns the text form, which followers of all releases share.
    pub(super) fn encode(self) -> String {
        let Self { sender, number, checkpoint, is_isolated } = self;
        format!("{sender:x} {number} {checkpoint} {}", u8::from(is_isolated))
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let sender = u64::from_str_radix(fields.next()?, 16).ok()?;
        let mut field = || fields.next()?.parse().ok();
        Some(Self { sender, number: field()?, checkpoint: field()?, is_isolated: field()? != 0 })
    }
}

/// A notification from the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Change(Change),
    Heartbeat(Heartbeat),
    /// All changes that precede this heartbeat in the database have been received.
    Settled(Heartbeat),
}

impl Event {
    const fn key_bytes(&self) -> usize {
        if let Self::Change(change) = self { change.text.len() } else { 0 }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Invalidate(Invalidation),
    Send(Heartbeat),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Invalidation {
    /// Soft-invalidates every target, because changes may have been missed.
    CatchUp,
    All,
    Changes(Vec<Change>),
}

/// Bounds the buffered events. Dropping an unpublished one costs a catch-up invalidation.
#[derive(Clone, Copy, Debug)]
pub(super) struct BufferLimits {
    events: usize,
    key_bytes: usize,
}

impl BufferLimits {
    /// Enough for a takeover at 15,000 changes per second.
    pub(super) const DEFAULT: Self = Self { events: 100_000, key_bytes: 32 << 20 };
}

#[derive(Debug)]
pub(super) struct Election {
    id: u64,
    limits: BufferLimits,
    is_publisher: bool,
    /// The events since the latest checkpoint.
    buffer: VecDeque<Event>,
    buffer_key_bytes: usize,
    /// How many events at the front of the buffer this follower has published.
    published: usize,
    /// Whether every change is either in the buffer or known to be published.
    is_complete: bool,
    /// An invalidation of the namespace that this follower publishes in either role.
    requested: Option<Invalidation>,
    heartbeat_received: Duration,
    heartbeat_sent: Option<Duration>,
    /// The heartbeat that this follower sent last, with its current progress.
    own: Heartbeat,
    pub(super) repeats: Repeats,
}

impl Election {
    /// Creates a standby that has just subscribed to a database with this many `replicas`. `id`
    /// must be unique.
    pub(super) const fn new(id: u64, limits: BufferLimits, replicas: usize) -> Self {
        Self {
            id,
            limits,
            is_publisher: false,
            buffer: VecDeque::new(),
            buffer_key_bytes: 0,
            published: 0,
            is_complete: false,
            requested: None,
            heartbeat_received: Duration::ZERO,
            heartbeat_sent: None,
            own: Heartbeat { sender: id, number: 0, checkpoint: 0, is_isolated: false },
            repeats: Repeats::new(replicas, limits.events),
        }
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) const fn is_publisher(&self) -> bool {
        self.is_publisher
    }

    /// Requests a soft invalidation of the namespace, for changes that had no event.
    pub(super) fn request_catch_up(&mut self) {
        self.requested.get_or_insert(Invalidation::CatchUp);
    }

    /// Requests an invalidation of the namespace, for a replacement of all data.
    pub(super) fn request_invalidate_all(&mut self) {
        self.requested = Some(Invalidation::All);
    }

    pub(super) fn receive(&mut self, event: Event, now: Duration) {
        match event {
            Event::Heartbeat(heartbeat) => self.receive_heartbeat(heartbeat, now),
            Event::Settled(heartbeat) if heartbeat.sender != self.id => return,
            _ => {}
        }
        self.buffer_key_bytes += event.key_bytes();
        self.buffer.push_back(event);
        while self.buffer.len() > self.limits.events
            || self.buffer_key_bytes > self.limits.key_bytes
        {
            if self.is_publisher && self.published == 0 {
                // The publisher cannot keep up, so one invalidation replaces its backlog.
                self.request_catch_up();
                self.discard(self.buffer.len());
            } else {
                self.discard(1);
            }
            self.is_complete = false;
        }
    }

    /// Returns the next action. The caller completes each action before it asks for another.
    pub(super) fn next(&mut self, now: Duration) -> Option<Action> {
        let jitter = TAKEOVER_JITTER.mul_f64((self.id % 1_000) as f64 / 1_000.0);
        if !self.is_publisher && now >= self.heartbeat_received + TAKEOVER_DELAY + jitter {
            (self.is_publisher, self.heartbeat_sent) = (true, None);
            if !self.is_complete {
                self.request_catch_up();
            }
        }
        let checkpoint = self.repeats.checkpoint();
        if !self.own.is_isolated {
            self.own.checkpoint = checkpoint;
        }
        // A heartbeat precedes the backlog, so that a busy publisher keeps its role.
        let is_due = self.heartbeat_sent.is_none_or(|sent| now >= sent + HEARTBEAT_INTERVAL);
        if self.is_publisher && is_due {
            self.heartbeat_sent = Some(now);
            self.own.number += 1;
            return Some(Action::Send(self.own));
        }
        self.next_invalidation().map(Action::Invalidate)
    }

    /// Like [`next`](Self::next), but neither takes over nor sends heartbeats.
    pub(super) fn next_invalidation(&mut self) -> Option<Invalidation> {
        self.repeats.next().or_else(|| self.next_new().inspect(|it| self.repeats.push(it)))
    }

    fn next_new(&mut self) -> Option<Invalidation> {
        if let Some(requested) = self.requested.take() {
            self.is_complete = true;
            return Some(requested);
        }
        if !self.is_publisher {
            return None;
        }
        let mut changes = Vec::new();
        while let Some(event) = self.buffer.get(self.published) {
            match event {
                Event::Change(change) if changes.len() < BATCH_CHANGES_MAX => {
                    changes.push(change.clone());
                }
                Event::Heartbeat(_) => {}
                Event::Settled(heartbeat) if changes.is_empty() => {
                    self.repeats.defer_checkpoint(heartbeat.number);
                }
                _ => break,
            }
            self.published += 1;
        }
        (!changes.is_empty()).then_some(Invalidation::Changes(changes))
    }

    /// Records whether another peer acknowledged the latest invalidation, and so all earlier ones.
    pub(super) const fn published(&mut self, is_shared: bool) {
        self.own.is_isolated = !is_shared;
    }

    fn receive_heartbeat(&mut self, heartbeat: Heartbeat, now: Duration) {
        let Heartbeat { sender, checkpoint, is_isolated, .. } = heartbeat;
        // An isolated publisher neither replaces another follower nor can be replaced by one.
        let is_separate = is_isolated || self.is_publisher && self.own.is_isolated;
        if sender != self.id && is_separate {
            return;
        }
        self.heartbeat_received = now;
        if self.is_publisher && sender < self.id {
            (self.is_publisher, self.published) = (false, 0);
        }
        let position = self.buffer.iter().position(|event| {
            let Event::Heartbeat(old) = event else { return false };
            old.sender == sender && old.number == checkpoint
        });
        if let Some(position) = position {
            self.discard(position + 1);
            self.is_complete = true;
        }
    }

    /// Removes the `count` oldest events.
    fn discard(&mut self, count: usize) {
        let key_bytes: usize = self.buffer.drain(..count).map(|event| event.key_bytes()).sum();
        self.buffer_key_bytes -= key_bytes;
        self.published = self.published.saturating_sub(count);
    }
}
