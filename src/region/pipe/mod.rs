//! [`Pipe`]: an ordered byte stream between two mailboxes of a broker, without I/O.
//!
//! A pipe delivers a prefix of what the other end wrote, and never retransmits. It drops
//! duplicates, and ends at a gap or after a silence. The gateway then opens another pipe and
//! resumes from its cursor, as it does when a TCP connection breaks. Each end chooses its own ID, so
//! messages of an earlier pipe never enter a later one.

mod message;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use self::message::DATA_HEADER_BYTES;
pub(crate) use self::message::{Message, PipeId};
use crate::broker::BODY_BYTES_MAX;
use crate::bugs::PipeBug;

/// The number of unread bytes that an end accepts. It allows 2.5 MB/s at a round trip of 100 ms,
/// and a broker connection of 1 Mbit/s carries it before its probes time out.
pub(crate) const WINDOW_BYTES: usize = 256 * 1024;
/// A pipe ends after this long without a message. Longer than the limit on TCP, because a broker
/// queues messages, and a stalled connection to it takes two seconds to detect.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// An end that has sent nothing for this long repeats its offset and credit, which reveals a lost
/// last message and replaces lost credit.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
const DATA_BYTES_MAX: usize = BODY_BYTES_MAX - DATA_HEADER_BYTES;

/// The reason why a pipe has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum End {
    #[error("connection closed")]
    Closed,
    #[error("the broker lost or reordered a message")]
    Gap,
    #[error("the remote gateway sent nothing through the broker for {SILENCE_TIMEOUT:?}")]
    Silence,
    #[error("the remote gateway sent more than its credit allows")]
    Overrun,
}

/// One end of a pipe. Times are durations since any fixed origin.
#[derive(Debug)]
pub(crate) struct Pipe {
    id: PipeId,
    /// `None` until the remote end has responded to [`Message::Open`].
    remote: Option<PipeId>,
    window: u64,
    /// The number of bytes sent, and the number that the remote end allows.
    sent: u64,
    send_limit: u64,
    /// The number of bytes received, and the number that the remote end has been allowed.
    received: u64,
    granted: u64,
    unread: VecDeque<u8>,
    heard_at: Duration,
    keepalive_at: Duration,
    end: Option<End>,
    /// Whether a close message still has to be sent.
    owes_close: bool,
    pub(crate) bug: Option<PipeBug>,
}

impl Pipe {
    /// Creates the end that accepts the [`Message::Open`] of `remote`, or else the end that sends it.
    pub(crate) const fn new(
        id: PipeId,
        remote: Option<PipeId>,
        window_bytes: usize,
        now: Duration,
    ) -> Self {
        Self {
            id,
            remote,
            window: window_bytes as u64,
            sent: 0,
            send_limit: 0,
            received: 0,
            granted: 0,
            unread: VecDeque::new(),
            heard_at: now,
            keepalive_at: now,
            end: None,
            owes_close: false,
            bug: None,
        }
    }

    pub(crate) const fn remote(&self) -> Option<PipeId> {
        self.remote
    }

    /// Returns why the pipe has ended. The bytes that arrived before that can still be read.
    pub(crate) const fn end(&self) -> Option<End> {
        self.end
    }

    /// Handles a message from the remote mailbox, and ignores it if it belongs to another pipe.
    pub(crate) fn handle_message(&mut self, now: Duration, message: Message<'_>) {
        let (Message::Data { from, to, .. } | Message::Close { from, to }) = message else {
            return;
        };
        if self.end.is_some() || to != self.id || *self.remote.get_or_insert(from) != from {
            return;
        }
        let Message::Data { offset, limit, bytes, .. } = message else {
            self.end = Some(End::Closed);
            return;
        };
        if PipeBug::GapIgnored.is(self.bug) {
            self.received = self.received.max(offset);
        }
        let is_repeated = PipeBug::DuplicateDelivered.is(self.bug);
        let offset = if is_repeated { offset.max(self.received) } else { offset };
        if offset < self.received {
            return;
        }
        if offset > self.received {
            return self.close(End::Gap);
        }
        if offset + bytes.len() as u64 > self.granted {
            return self.close(End::Overrun);
        }
        self.unread.extend(bytes);
        self.received += bytes.len() as u64;
        self.send_limit = self.send_limit.max(limit);
        self.heard_at = now;
    }

    /// Ends the pipe if the remote end has been silent for too long.
    pub(crate) fn handle_timeout(&mut self, now: Duration) {
        if now >= self.heard_at + SILENCE_TIMEOUT && !PipeBug::SilenceIgnored.is(self.bug) {
            self.close(End::Silence);
        }
    }

    /// Ends the pipe, unless it has ended already.
    pub(crate) const fn close(&mut self, end: End) {
        if self.end.is_none() {
            (self.end, self.owes_close) = (Some(end), true);
        }
    }

    /// Moves received bytes to `buffer`, and returns their number.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> usize {
        let (front, _) = self.unread.as_slices();
        let len = front.len().min(buffer.len());
        buffer[..len].copy_from_slice(&front[..len]);
        self.unread.drain(..len);
        len
    }

    /// Offers `send` a message with as many of `bytes` as the credit allows. Returns their number,
    /// or zero if there is no credit or `send` returns `false`.
    pub(crate) fn write(
        &mut self,
        now: Duration,
        bytes: &[u8],
        send: impl FnOnce(Message<'_>) -> bool,
    ) -> usize {
        let credit = self.send_limit.saturating_sub(self.sent);
        let credit = if PipeBug::CreditIgnored.is(self.bug) { u64::MAX } else { credit };
        let len =
            usize::try_from(credit).unwrap_or(usize::MAX).min(bytes.len()).min(DATA_BYTES_MAX);
        let Some(to) = self.remote.filter(|_| len > 0 && self.end.is_none()) else { return 0 };
        if !send(self.data(now, to, &bytes[..len])) {
            return 0;
        }
        self.sent += len as u64;
        len
    }

    /// Returns the message that opens the pipe, grants credit, keeps it alive or closes it, if one
    /// is due. Call it after every other method except [`write`](Self::write).
    pub(crate) fn poll_control(&mut self, now: Duration) -> Option<Message<'static>> {
        let from = self.id;
        if self.end.is_some() {
            let to = self.remote.filter(|_| std::mem::take(&mut self.owes_close))?;
            return Some(Message::Close { from, to });
        }
        let is_due = now >= self.keepalive_at;
        let Some(to) = self.remote else {
            if is_due {
                self.keepalive_at = now + KEEPALIVE_INTERVAL;
            }
            return is_due.then_some(Message::Open { from });
        };
        let has_credit = self.receive_limit().saturating_sub(self.granted) > self.window / 4;
        (is_due || has_credit).then(|| self.data(now, to, &[]))
    }

    fn receive_limit(&self) -> u64 {
        self.received - self.unread.len() as u64 + self.window
    }

    fn data<'a>(&mut self, now: Duration, to: PipeId, bytes: &'a [u8]) -> Message<'a> {
        self.granted = self.receive_limit();
        self.keepalive_at = now + KEEPALIVE_INTERVAL;
        Message::Data { from: self.id, to, offset: self.sent, limit: self.granted, bytes }
    }
}
