//! A reliable, ordered message channel between two peers, without I/O (W-72).
//!
//! Each end has a session number, which it raises to start afresh. The pair of numbers identifies
//! the two byte streams, one in each direction. Within a pair, an end receives a prefix of what the
//! other has sent, exactly once. An end that learns of a higher number discards both streams, so
//! both ends notice every loss. An idle channel sends nothing.

mod packet;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;

use std::time::Duration;

use weft_proto::time::Instant;

pub(crate) use self::packet::{ACK_BYTES_MAX, Packet};
use self::packet::{Body, DATA_HEADER_BYTES};
use self::receiver::Receiver;
use self::sender::Sender;

/// The size of the largest message: 64 MiB, and room for the metadata of the layer above.
pub(crate) const FRAME_BYTES_MAX: usize = 65 << 20;
/// How far beyond the first missing byte a sender may go. This bounds the reordering buffer.
const SPAN_BYTES_MAX: u64 = 1 << 20;
/// The most segments that a sender cuts from that span.
const SEGMENTS_MAX: usize = 1_024;
/// How long an acknowledgement waits for a response that can share its packet.
const ACK_DELAY: Duration = Duration::from_millis(1);
/// The interval between greetings, until [`SILENT_AFTER`] has passed.
const GREETING_INTERVAL: Duration = Duration::from_millis(100);
/// A peer that ignores greetings for this long is unreachable.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(3);
/// The interval between greetings to a silent peer that has answered before.
const SILENT_GREETING_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between greetings to a peer that has never answered.
const UNKNOWN_GREETING_INTERVAL: Duration = Duration::from_secs(5);

/// A change of state that a packet caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transition {
    /// The other end has answered for the first time, or for the first time since it refused.
    Opened,
    /// The other end has started afresh. Messages in either direction may have been lost.
    Reset,
    /// The other end of an open channel no longer exists.
    Closed,
    /// The other end has violated the protocol. The caller must [`restart`](Channel::restart).
    Broken,
}

/// One end of a channel.
#[derive(Debug)]
pub(crate) struct Channel {
    local: u64,
    /// The other end's session, or zero. After a refusal, the last session that it has used.
    remote: u64,
    is_open: bool,
    is_refused: bool,
    /// When greeting began and when the next is due, until the other end confirms both sessions.
    greeting: Option<(Instant, Instant)>,
    /// When the first greeting or data packet since the last answer was sent.
    unanswered_since: Option<Instant>,
    sender: Sender,
    receiver: Receiver,
}

impl Channel {
    /// Creates a channel, which greets the other end. `session` must be nonzero and higher than any
    /// that this process has used.
    pub(crate) fn new(session: u64, now: Instant) -> Self {
        Self {
            local: session,
            remote: 0,
            is_open: false,
            is_refused: false,
            greeting: Some((now, now)),
            unanswered_since: None,
            sender: Sender::default(),
            receiver: Receiver::default(),
        }
    }

    /// Discards all messages and continues with a new `session`, chosen as for [`new`](Self::new).
    pub(crate) fn restart(&mut self, session: u64, now: Instant) {
        *self = Self { remote: self.remote, is_open: self.is_open, ..Self::new(session, now) };
    }

    /// Returns whether the channel is open and `packet` does not begin a new session.
    pub(crate) const fn knows_session_of(&self, packet: &Packet<'_>) -> bool {
        self.is_open && packet.from <= self.remote
    }

    /// Returns whether the other end has opened the channel or refused it.
    pub(crate) const fn has_answered(&self) -> bool {
        self.is_open || self.is_refused
    }

    /// Returns since when this end has been sending without any answer.
    pub(crate) const fn unanswered_since(&self) -> Option<Instant> {
        self.unanswered_since
    }

    /// Returns the packet that tells the other end that this one no longer exists, unless that end
    /// cannot have opened the channel.
    pub(crate) fn farewell(&self) -> Option<Packet<'static>> {
        (self.remote != 0 && !self.is_refused).then(|| self.packet(Body::Refusal))
    }

    /// Queues the concatenation of `parts` as one message on an open channel. Returns `false` if it
    /// exceeds [`FRAME_BYTES_MAX`] or the queue is full.
    #[must_use]
    pub(crate) fn send(&mut self, parts: &[&[u8]]) -> bool {
        self.sender.push(parts)
    }

    /// Returns the next received message without removing it.
    pub(crate) fn peek(&self) -> Option<&[u8]> {
        self.receiver.peek()
    }

    /// Removes the next received message. If messages are not removed, the sender is stopped.
    pub(crate) fn pop(&mut self) -> Option<Vec<u8>> {
        self.receiver.pop()
    }

    pub(crate) fn handle_packet(
        &mut self,
        packet: &Packet<'_>,
        now: Instant,
    ) -> Option<Transition> {
        let (was_open, is_current) = (self.is_open, packet.to == self.local);
        if packet.from < self.remote || (self.is_refused && packet.from == self.remote) {
            return None;
        }
        if packet.body == Body::Refusal {
            if is_current {
                let fresh = Self::new(self.local, now);
                *self = Self { remote: packet.from, is_refused: true, greeting: None, ..fresh };
            }
            return (is_current && was_open).then_some(Transition::Closed);
        }
        let mut transition = None;
        if packet.from > self.remote {
            self.restart(self.local, now);
            self.remote = packet.from;
            transition = was_open.then_some(Transition::Reset);
        }
        if is_current {
            if self.greeting.is_some() || matches!(packet.body, Body::Ack(_)) {
                self.unanswered_since = None;
            }
            (self.greeting, self.is_open) = (None, true);
            transition = if was_open { transition } else { Some(Transition::Opened) };
        }
        match (&packet.body, &mut self.greeting) {
            (Body::Greeting, Some((_, next_at))) => *next_at = now,
            (Body::Greeting, None) => self.receiver.ack_at = Some(now),
            (Body::Ack(ack), _) if is_current => self.sender.handle_ack(ack, now),
            (&Body::Data { number, offset, bytes }, _) if is_current => {
                let result = self.receiver.handle_data((number, offset), bytes, now);
                return result.map_or(Some(Transition::Broken), |()| transition);
            }
            _ => {}
        }
        transition
    }

    /// Appends the next packet to `out`. Returns `false` if there is nothing to send.
    ///
    /// `sizes` are the packet sizes that any path carries and that this path is believed to carry.
    /// Both must be at least [`ACK_BYTES_MAX`].
    pub(crate) fn poll_transmit(
        &mut self,
        now: Instant,
        sizes: (usize, usize),
        out: &mut Vec<u8>,
    ) -> bool {
        if let Some((since, next_at)) = self.greeting.as_mut().filter(|(_, at)| *at <= now) {
            *next_at = now
                + match self.remote {
                    _ if now < *since + SILENT_AFTER => GREETING_INTERVAL,
                    0 => UNKNOWN_GREETING_INTERVAL,
                    _ => SILENT_GREETING_INTERVAL,
                };
            self.unanswered_since.get_or_insert(now);
            self.packet(Body::Greeting).encode(out);
            return true;
        }
        self.sender.handle_timeout(now);
        if self.receiver.ack_at.is_some_and(|at| at <= now || self.sender.is_ready()) {
            let ack = self.receiver.take_ack();
            self.packet(Body::Ack(ack)).encode(out);
            return true;
        }
        let size = if self.sender.needs_small_packets(now) { sizes.0 } else { sizes.1 };
        let Some((number, offset, end)) = self.sender.next_segment(size - DATA_HEADER_BYTES, now)
        else {
            return false;
        };
        self.unanswered_since.get_or_insert(now);
        self.packet(Body::Data { number, offset, bytes: &[] }).encode(out);
        self.sender.copy(offset, end, out);
        true
    }

    /// Returns when [`poll_transmit`](Self::poll_transmit) next has work to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let due = [
            self.greeting.map(|(_, next_at)| next_at),
            self.receiver.ack_at,
            self.sender.deadline(),
            self.sender.is_ready().then_some(Instant::ZERO),
        ];
        due.into_iter().flatten().min()
    }

    const fn packet<'a>(&self, body: Body<'a>) -> Packet<'a> {
        Packet { from: self.local, to: self.remote, body }
    }
}

/// Fuzz target: feeds length-prefixed packets to a channel that has messages to send. Checks that
/// the packets round-trip, and that the channel's own are valid and leave no timer due.
pub(crate) fn fuzz_packets(mut bytes: &[u8]) {
    const SIZES: (usize, usize) = (ACK_BYTES_MAX, 1_000);
    let (mut now, mut out) = (Instant::ZERO, Vec::new());
    let mut channel = Channel::new(1, now);
    while let Some((&len, rest)) = bytes.split_first() {
        let packet;
        (packet, bytes) = rest.split_at(rest.len().min(len.into()));
        now += Duration::from_millis(len.into());
        if let Ok(packet) = Packet::decode(packet) {
            out.clear();
            packet.encode(&mut out);
            assert_eq!(Packet::decode(&out).as_ref(), Ok(&packet), "packet should round-trip");
            if channel.handle_packet(&packet, now) == Some(Transition::Broken) {
                channel.restart(channel.local + 1, now);
            }
        }
        if channel.is_open {
            let message = channel.pop().unwrap_or_else(|| vec![len; 1_500]);
            assert!(channel.send(&[&message]), "the queue should have room");
        }
        out.clear();
        while channel.poll_transmit(now, SIZES, &mut out) {
            assert!(out.len() <= SIZES.1 && Packet::decode(&out).is_ok(), "invalid packet");
            out.clear();
        }
        assert!(channel.deadline().is_none_or(|at| at > now), "a timer should not stay due");
    }
}
