//! The sending half of a channel: a byte stream with a sliding window and retransmission.
//!
//! Loss detection follows RACK (RFC 8985): a segment is lost once a later transmission has been
//! acknowledged and a round trip has passed. If nothing is acknowledged, a timer resends the oldest
//! segments as probes. The window is fixed, so random loss does not reduce it.

use std::collections::VecDeque;
use std::time::Duration;

use weft_proto::time::Instant;

use super::packet::{Ack, RANGES_MAX};
use super::{ACK_DELAY, FRAME_BYTES_MAX, SEGMENTS_MAX, SPAN_BYTES_MAX};

/// The most unacknowledged bytes: two of the largest messages, and smaller ones between them.
const QUEUE_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX + (16 << 20);
/// An empty queue keeps at most this much memory.
const QUEUE_BYTES_KEPT: usize = 256 << 10;
/// The most segments in flight. A burst of them fits in Linux's default socket buffer.
const WINDOW_SEGMENTS: usize = 64;
/// How many segments a timeout resends. With two, one more loss rarely costs another timeout.
const PROBE_SEGMENTS: usize = 2;
/// The round-trip time that is assumed before the first sample.
const ROUND_TRIP_INITIAL: Duration = Duration::from_millis(10);
/// The longest interval between probes.
const TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// After this many timeouts in a row, the path may be dropping large packets.
const TIMEOUTS_BEFORE_SMALL: u32 = 6;
/// How long only small packets are sent after that.
const SMALL_PACKETS_DURATION: Duration = Duration::from_secs(10);
/// The most transmissions whose times are kept for round-trip samples.
const SEND_TIMES_MAX: usize = 4 * WINDOW_SEGMENTS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    InFlight,
    Lost,
    Acked,
}

/// A part of the stream that was sent in one packet.
#[derive(Debug)]
struct Segment {
    start: u64,
    end: u64,
    /// The number and time of its latest transmission.
    number: u64,
    sent_at: Instant,
    state: State,
}

#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The stream from `base` on.
    queue: VecDeque<u8>,
    base: u64,
    /// Contiguous segments from `base` on. The rest of the queue has not been sent.
    segments: VecDeque<Segment>,
    in_flight: usize,
    lost: usize,
    last_number: u64,
    /// The numbers and times of recent transmissions.
    send_times: VecDeque<(u64, Instant)>,
    /// The highest acknowledged packet number, and the offset up to which that acknowledgement
    /// listed everything that had arrived.
    acked: (u64, u64),
    /// The smoothed round-trip time and its mean deviation (RFC 6298).
    round_trip: Option<(Duration, Duration)>,
    /// When a segment that a later one has overtaken counts as lost.
    loss_at: Option<Instant>,
    probe_at: Option<Instant>,
    timeouts: u32,
    small_until: Instant,
}

impl Sender {
    /// Queues the concatenation of `parts` as one message. Returns `false` if it does not fit.
    pub(super) fn push(&mut self, parts: &[&[u8]]) -> bool {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let fits = len <= FRAME_BYTES_MAX && self.queue.len() + len <= QUEUE_BYTES_MAX;
        let Some(len) = u32::try_from(len).ok().filter(|_| fits) else { return false };
        self.queue.extend(&len.to_le_bytes());
        parts.iter().for_each(|part| self.queue.extend(*part));
        true
    }

    pub(super) fn handle_ack(&mut self, ack: &Ack, now: Instant) {
        if ack.number > self.last_number || ack.received > self.sent_end() {
            return;
        }
        let absolute = |relative: u32| ack.received + u64::from(relative);
        let mut has_progress = false;
        for segment in self.segments.iter_mut().filter(|segment| segment.state != State::Acked) {
            let covers = |&(start, end): &(u32, u32)| {
                absolute(start) <= segment.start && segment.end <= absolute(end)
            };
            if segment.end <= ack.received || ack.ranges.iter().any(covers) {
                self.in_flight -= usize::from(segment.state == State::InFlight);
                self.lost -= usize::from(segment.state == State::Lost);
                (segment.state, has_progress) = (State::Acked, true);
            }
        }
        while let Some(segment) = self.segments.front().filter(|first| first.state == State::Acked)
        {
            self.queue.drain(..(segment.end - self.base) as usize);
            self.base = segment.end;
            self.segments.pop_front();
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(QUEUE_BYTES_KEPT);
        }
        if ack.number > self.acked.0 {
            let last = ack.ranges.get(RANGES_MAX - 1);
            self.acked = (ack.number, last.map_or(u64::MAX, |&(_, end)| absolute(end)));
            self.sample_round_trip(ack.number, now);
        }
        if has_progress {
            self.timeouts = 0;
            self.probe_at = (!self.segments.is_empty()).then(|| now + self.timeout());
        }
        self.detect_losses(now);
    }

    fn sample_round_trip(&mut self, number: u64, now: Instant) {
        while let Some(&(oldest, sent_at)) = self.send_times.front().filter(|sent| sent.0 <= number)
        {
            self.send_times.pop_front();
            if oldest == number {
                let sample = now.saturating_since(sent_at).min(TIMEOUT_MAX);
                self.round_trip =
                    Some(self.round_trip.map_or((sample, sample / 2), |(mean, dev)| {
                        ((7 * mean + sample) / 8, (3 * dev + mean.abs_diff(sample)) / 4)
                    }));
            }
        }
    }

    fn detect_losses(&mut self, now: Instant) {
        let (mean, _) = self.round_trip.unwrap_or_default();
        let (number, listed_end) = self.acked;
        self.loss_at = None;
        for segment in &mut self.segments {
            if segment.state != State::InFlight || segment.number >= number {
                continue;
            }
            if segment.end > listed_end {
                break;
            }
            // The extra quarter allows for reordering.
            let lost_at = segment.sent_at + mean + mean / 4;
            if lost_at <= now {
                segment.state = State::Lost;
                self.in_flight -= 1;
                self.lost += 1;
            } else {
                self.loss_at = Some(self.loss_at.map_or(lost_at, |at| at.min(lost_at)));
            }
        }
    }

    /// Returns the time to wait for an acknowledgement. It doubles from the third timeout on,
    /// because the first ones usually mean random loss.
    fn timeout(&self) -> Duration {
        let (mean, deviation) = self.round_trip.unwrap_or((ROUND_TRIP_INITIAL, Duration::ZERO));
        let timeout = mean + 4 * deviation + 2 * ACK_DELAY;
        (timeout * (1 << self.timeouts.saturating_sub(2).min(10))).min(TIMEOUT_MAX)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.loss_at.is_some_and(|at| at <= now) {
            self.detect_losses(now);
        }
        if self.probe_at.is_none_or(|at| now < at) {
            return;
        }
        let in_flight = self.segments.iter_mut().filter(|segment| segment.state == State::InFlight);
        for segment in in_flight.take(PROBE_SEGMENTS) {
            segment.state = State::Lost;
            self.in_flight -= 1;
            self.lost += 1;
        }
        self.timeouts = self.timeouts.saturating_add(1);
        self.probe_at = Some(now + self.timeout());
        if self.timeouts >= TIMEOUTS_BEFORE_SMALL {
            self.small_until = now + SMALL_PACKETS_DURATION;
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.loss_at.into_iter().chain(self.probe_at).min()
    }

    pub(super) fn needs_small_packets(&self, now: Instant) -> bool {
        now < self.small_until
    }

    /// Returns whether [`next_segment`](Self::next_segment) has something to send.
    pub(super) fn is_ready(&self) -> bool {
        let sent = self.sent_end() - self.base;
        self.lost > 0
            || (sent < self.queue.len() as u64
                && sent < SPAN_BYTES_MAX
                && self.in_flight < WINDOW_SEGMENTS
                && self.segments.len() < SEGMENTS_MAX)
    }

    /// Returns the packet number, start and end of the next segment to send, which has at most
    /// `bytes_max` bytes.
    pub(super) fn next_segment(
        &mut self,
        bytes_max: usize,
        now: Instant,
    ) -> Option<(u64, u64, u64)> {
        if !self.is_ready() {
            return None;
        }
        let index = if self.lost > 0 {
            self.segments.iter().position(|segment| segment.state == State::Lost)?
        } else {
            let start = self.sent_end();
            let end = (start + bytes_max as u64).min(self.base + self.queue.len() as u64);
            let end = end.min(self.base + SPAN_BYTES_MAX);
            self.segments.push_back(Segment {
                start,
                end,
                number: 0,
                sent_at: now,
                state: State::Lost,
            });
            self.lost += 1;
            self.segments.len() - 1
        };
        let Segment { start, end, .. } = self.segments[index];
        let split = end.min(start + bytes_max as u64);
        self.last_number += 1;
        let (number, state) = (self.last_number, State::InFlight);
        self.segments[index] = Segment { start, end: split, number, sent_at: now, state };
        self.in_flight += 1;
        if split < end {
            // The path has narrowed since the segment was first sent.
            let rest = Segment { start: split, end, number, sent_at: now, state: State::Lost };
            self.segments.insert(index + 1, rest);
        } else {
            self.lost -= 1;
        }
        if self.send_times.len() == SEND_TIMES_MAX {
            self.send_times.pop_front();
        }
        self.send_times.push_back((number, now));
        self.probe_at = self.probe_at.or_else(|| Some(now + self.timeout()));
        Some((number, start, split))
    }

    /// Appends the bytes of a segment to `out`.
    pub(super) fn copy(&self, start: u64, end: u64, out: &mut Vec<u8>) {
        let (start, end) = ((start - self.base) as usize, (end - self.base) as usize);
        let (front, back) = self.queue.as_slices();
        out.extend_from_slice(&front[start.min(front.len())..end.min(front.len())]);
        out.extend_from_slice(
            &back[start.saturating_sub(front.len())..end.saturating_sub(front.len())],
        );
    }

    fn sent_end(&self) -> u64 {
        self.segments.back().map_or(self.base, |last| last.end)
    }
}
