//! An extension's channel to one member, with causal delivery (W-72).
//!
//! A message ends with the stream positions that the receiver must have applied before it delivers
//! the message.

use std::time::Duration;

use weft_proto::id::{Boot, Namespace, Origin, PeerId, Seq};
use weft_proto::limits::{NAMESPACE_BYTES_MAX, SERVICE_BYTES_MIN, STREAMS_MAX};
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::bytes::{Reader, Write as _};
use weft_proto::wire::value::RecordRange;

use super::MESSAGE_BYTES_MAX;
use super::route::{RELAY_HEADER_BYTES, Relayed, Route};
use super::shared::Incoming;
use super::update::{After, Event, MemberId};
use crate::channel::{ACK_BYTES_MAX, Channel, FRAME_BYTES_MAX, Packet, SILENT_AFTER, Transition};

/// A message that cannot be delivered for this long resets the channel.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(5);
/// A member that answers on no path for this long is unreachable. It is sooner than another member
/// could declare this one down.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
/// While events of this size wait to be polled, no more messages are delivered and no channels are
/// opened.
const EVENT_BYTES_MAX: usize = 64 << 20;
/// The encoded size of a stream position.
const POSITION_BYTES: usize = 24;

const _: () = assert!(MESSAGE_BYTES_MAX + STREAMS_MAX * POSITION_BYTES + 2 <= FRAME_BYTES_MAX);
const _: () =
    assert!(1 + NAMESPACE_BYTES_MAX + RELAY_HEADER_BYTES + ACK_BYTES_MAX <= SERVICE_BYTES_MIN);

/// A counter for session numbers and epochs.
pub(super) struct Sessions(pub(super) u64);

impl Sessions {
    const fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The events of the current iteration.
#[derive(Default)]
pub(super) struct Events {
    pub(super) staged: Vec<Incoming>,
    pub(super) staged_bytes: usize,
    /// The size of the events in the inbox when the event loop last looked.
    pub(super) committed_bytes: usize,
}

impl Events {
    pub(super) const fn is_full(&self) -> bool {
        self.staged_bytes + self.committed_bytes >= EVENT_BYTES_MAX
    }

    fn push(&mut self, event: Event, epoch: u64, is_causal: bool) {
        let incoming = Incoming { event, epoch, is_causal };
        self.staged_bytes += incoming.bytes();
        self.staged.push(incoming);
    }
}

pub(super) struct Link {
    member: MemberId,
    channel: Channel,
    pub(super) route: Route,
    /// Whether the member is up, but has stopped answering.
    pub(super) is_unreachable: bool,
    /// Changes with every event other than a message. Zero while the member is not up.
    epoch: u64,
    created_at: Instant,
    /// Since when the next message has been waiting.
    blocked_at: Option<Instant>,
}

impl Link {
    pub(super) fn new(origin: Origin, sessions: &mut Sessions, now: Instant) -> Self {
        Self {
            member: MemberId(origin),
            channel: Channel::new(sessions.next(), now),
            route: Route::default(),
            is_unreachable: false,
            epoch: 0,
            created_at: now,
            blocked_at: None,
        }
    }

    pub(super) fn is_discovering(&self, now: Instant) -> bool {
        !self.channel.has_answered() && now < self.created_at + SILENT_AFTER
    }

    pub(super) const fn is_up(&self) -> bool {
        self.epoch != 0
    }

    fn unreachable_at(&self) -> Option<Instant> {
        Some(self.channel.unanswered_since().filter(|_| self.is_up())? + UNREACHABLE_AFTER)
    }

    pub(super) const fn is_at(&self, epoch: u64) -> bool {
        self.epoch == epoch
    }

    /// Returns the packet that closes the channel, if the member may regard it as open.
    pub(super) fn farewell(&self) -> Option<Packet<'static>> {
        self.channel.farewell()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let blocked = self.blocked_at.map(|at| at + BLOCKED_TIMEOUT);
        let unreachable = self.unreachable_at().filter(|_| !self.is_unreachable);
        self.channel.deadline().into_iter().chain(blocked).chain(unreachable).min()
    }

    pub(super) fn handle_packet(
        &mut self,
        packet: &Packet<'_>,
        node: &Node,
        (events, sessions): (&mut Events, &mut Sessions),
        now: Instant,
    ) {
        // Bounds the events of an extension that does not poll. The member will try again.
        if events.is_full() && !self.channel.knows_session_of(packet) {
            return;
        }
        match self.channel.handle_packet(packet, now) {
            None => {}
            Some(Transition::Opened | Transition::Reset) => {
                self.begin_epoch(node, events, sessions)
            }
            Some(Transition::Broken) => self.reset(node, (events, sessions), now),
            Some(Transition::Closed) => self.report_down(events),
        }
    }

    fn begin_epoch(&mut self, node: &Node, events: &mut Events, sessions: &mut Sessions) {
        let member = self.member;
        let event = if self.epoch == 0 {
            let name = node.name_of(member.0.peer).map(ToString::to_string).unwrap_or_default();
            Event::Up { member, name }
        } else {
            Event::Reset(member)
        };
        (self.epoch, self.blocked_at) = (sessions.next(), None);
        events.push(event, self.epoch, false);
    }

    pub(super) fn reset(
        &mut self,
        node: &Node,
        (events, sessions): (&mut Events, &mut Sessions),
        now: Instant,
    ) {
        self.channel.restart(sessions.next(), now);
        self.begin_epoch(node, events, sessions);
    }

    pub(super) fn report_down(&mut self, events: &mut Events) {
        if self.epoch != 0 {
            events.push(Event::Down(self.member), 0, false);
        }
        (self.epoch, self.blocked_at) = (0, None);
    }

    /// Queues a message. Returns `false` if the queue is full.
    pub(super) fn send(&mut self, message: &[u8], after: After, node: &Node) -> bool {
        let (mut positions, mut count) = (Vec::new(), 0_u16);
        let mut add = |origin: Origin| {
            if let Seq(seq @ 1..) = node.applied_of(origin) {
                [origin.peer.0, origin.boot.0, seq].into_iter().for_each(|n| positions.put_u64(n));
                count += 1;
            }
        };
        match after {
            After::Nothing => {}
            After::OwnWrites => add(node.origin()),
            // Forgotten streams are left out: every member had applied them, and one that has
            // joined since then will never hear of them.
            After::AllWrites => node.held_streams().for_each(|(origin, ..)| add(origin)),
        }
        self.channel.send(&[message, &positions, &count.to_le_bytes()])
    }

    /// Delivers the messages whose positions have been applied. Call this only after all outputs of
    /// the node have been handled.
    pub(super) fn deliver(
        &mut self,
        node: &Node,
        has_seen: impl Fn(RecordRange) -> bool,
        (events, sessions): (&mut Events, &mut Sessions),
        now: Instant,
    ) {
        while let Some(frame) = self.channel.peek() {
            let Some((len, positions)) = split_frame(frame) else {
                return self.reset(node, (events, sessions), now);
            };
            if events.is_full() || !has_applied(node, positions, &has_seen) {
                if now >= *self.blocked_at.get_or_insert(now) + BLOCKED_TIMEOUT {
                    self.reset(node, (events, sessions), now);
                }
                return;
            }
            let (is_causal, mut message) =
                (!positions.is_empty(), self.channel.pop().unwrap_or_default());
            message.truncate(len);
            events.push(Event::Message { from: self.member, message }, self.epoch, is_causal);
            self.blocked_at = None;
        }
    }

    pub(super) fn transmit(
        &mut self,
        name: &Namespace,
        node: &mut Node,
        buffer: &mut Vec<u8>,
        now: Instant,
    ) {
        self.is_unreachable = self.unreachable_at().is_some_and(|at| now >= at);
        if self.channel.deadline().is_none_or(|at| now < at) {
            return;
        }
        start_section(name.as_str(), buffer);
        let (peer, prefix) = (self.member.0.peer, buffer.len());
        let relay = self.route.choose(node, peer, self.channel.unanswered_since(), now);
        let path_bytes = node.service_bytes_max(peer).max(SERVICE_BYTES_MIN);
        let sizes = match relay {
            None => (SERVICE_BYTES_MIN - prefix, path_bytes - prefix),
            // This peer does not know what the second hop can carry.
            Some(_) => [SERVICE_BYTES_MIN - prefix - RELAY_HEADER_BYTES; 2].into(),
        };
        while self.channel.poll_transmit(now, sizes, buffer) {
            // A full send queue is treated as packet loss.
            node.send_service_message(peer, buffer);
            if let Some((relay, wants_relay)) = relay {
                let packet = &buffer.split_off(prefix);
                Relayed { is_for_relay: true, other_end: self.member.0, wants_relay, packet }
                    .encode(buffer);
                node.send_service_message(relay, buffer);
            }
            buffer.truncate(prefix);
        }
    }
}

/// Replaces the contents of `buffer` with the name that begins a holding section.
pub(super) fn start_section(name: &str, buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.put_u8(u8::try_from(name.len()).expect("invariant: the name has a one-byte length"));
    buffer.extend_from_slice(name.as_bytes());
}

/// Splits a holding section into its name and its message.
pub(super) fn split_section(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (&len, rest) = bytes.split_first()?;
    let (name, message) = rest.split_at_checked(len.into())?;
    Some((std::str::from_utf8(name).ok()?, message))
}

/// Returns the length of the message in a frame, and its encoded positions.
fn split_frame(frame: &[u8]) -> Option<(usize, &[u8])> {
    let (rest, count) = frame.split_last_chunk()?;
    let len = rest.len().checked_sub(usize::from(u16::from_le_bytes(*count)) * POSITION_BYTES)?;
    Some((len, &rest[len..]))
}

/// Returns whether the node has applied all `positions`.
///
/// If a publisher is gone and its records have left the logs, the node waits up to two minutes
/// before it gives up on them. Such records also count once anti-entropy has copied their effect,
/// which `has_seen` reports.
fn has_applied(node: &Node, positions: &[u8], has_seen: impl Fn(RecordRange) -> bool) -> bool {
    let is_live =
        |origin| node.members().any(|(member, state)| state.is_live() && member.origin() == origin);
    let mut reader = Reader::new(positions);
    while let (Ok(peer), Ok(boot), Ok(seq)) = (reader.u64(), reader.u64(), reader.u64()) {
        let origin = Origin { peer: PeerId(peer), boot: Boot(boot) };
        let Seq(applied) = node.applied_of(origin);
        if applied < seq && (!has_seen((origin, applied + 1, seq)) || is_live(origin)) {
            return false;
        }
    }
    true
}
