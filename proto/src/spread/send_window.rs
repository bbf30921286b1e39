//! Flow control: limits the bytes that the slowest live receiver has not acknowledged.
//!
//! A receiver that makes no progress for [`LAGGING_AFTER`] is *lagging*. It stops holding back the
//! window and must pull what it misses, so one slow peer cannot stall the mesh. If no receiver
//! holds the window, publishing is never blocked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::multiset::Multiset;
use crate::id::{PeerId, Seq};
use crate::limits::{LAGGING_AFTER, WINDOW_BYTES_MAX, WINDOW_BYTES_MIN, WINDOW_BYTES_START};
use crate::time::Instant;
use crate::wire::note::Priority;
use crate::wire::section::Ack;

/// Maximum number of batch offsets kept. Older ones merge into their successor. A window of full
/// packets has 3,000.
const OFFSETS_MAX: usize = 16_384;

/// High-priority records may exceed the window by its size divided by this, so that the few of them
/// need not wait behind the others.
const HIGH_PRIORITY_HEADROOM_DIVISOR: u64 = 8;

/// Lower bound assumed for half of a receiver's socket buffer: a few dozen packets. A smaller
/// buffer drops some packets, which are then repaired.
const BUFFER_BYTES_MIN: u64 = 32 * 1024;

#[derive(Clone, Copy, Debug)]
struct ReceiverProgress {
    /// The highest sequence number that the receiver has reported as applied, or zero.
    confirmed: Seq,
    /// The position up to which the window does not wait: acknowledged, or issued before the
    /// receiver was added.
    acked: Seq,
    /// The stream's size in bytes up to `acked`.
    acked_bytes: u64,
    /// When `acked` last advanced, or when nothing was last outstanding.
    progress_at: Instant,
    lagging: bool,
    /// Half the size of the receiver's socket buffer.
    buffer_bytes: u64,
}

/// Aggregates over the receivers that are not lagging, which avoid scanning them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    acked_bytes: Multiset<u64>,
    buffer_bytes: Multiset<u64>,
    /// The receivers that have not acknowledged the head, ordered by their last progress.
    waiting: BTreeSet<(Instant, PeerId)>,
}

impl Totals {
    /// Adds a receiver to the aggregates. Call this after changing it.
    fn add(&mut self, peer: PeerId, receiver: &ReceiverProgress, head: Seq) {
        if !receiver.lagging {
            self.acked_bytes.insert(receiver.acked_bytes);
            self.buffer_bytes.insert(receiver.buffer_bytes);
            if receiver.acked < head {
                self.waiting.insert((receiver.progress_at, peer));
            }
        }
    }

    /// Removes a receiver from the aggregates. Call this before changing it.
    fn remove(&mut self, peer: PeerId, receiver: &ReceiverProgress) {
        if !receiver.lagging {
            self.acked_bytes.remove(receiver.acked_bytes);
            self.buffer_bytes.remove(receiver.buffer_bytes);
            self.waiting.remove(&(receiver.progress_at, peer));
        }
    }
}

/// Maximum number of removed receivers whose progress is kept for [`SendWindow::take_risen`].
const REMOVED_ADVANCED_MAX: usize = 64;

/// The send window of this peer's stream.
#[derive(Debug)]
pub(crate) struct SendWindow {
    receivers: BTreeMap<PeerId, ReceiverProgress>,
    totals: Totals,
    /// The last sequence number of each batch and the stream's size up to it, in ascending order.
    offsets: VecDeque<(Seq, u64)>,
    issued_bytes: u64,
    /// Counts towards the size of the next batch.
    pub(crate) surcharge_bytes: u64,
    head: Seq,
    /// The highest sequence number confirmed by any receiver, including removed ones.
    confirmed: Seq,
    slowest_bytes: u64,
    window_bytes: u64,
    threshold_bytes: u64,
    limit_bytes: u64,
    shrunk_at: Seq,
    /// The previous and current position of each receiver that advanced since the last
    /// [`SendWindow::take_risen`], including removed receivers.
    advanced: BTreeMap<PeerId, (Seq, Seq)>,
    /// Injected bug: records that the window does not wait for count as acknowledged.
    pub marks_confirmed: bool,
}

impl SendWindow {
    /// Creates a window that never exceeds half of `log_bytes`.
    #[must_use]
    pub(crate) fn new(log_bytes: usize) -> Self {
        let limit_bytes = (log_bytes / 2).min(WINDOW_BYTES_MAX) as u64;
        Self {
            receivers: BTreeMap::new(),
            totals: Totals::default(),
            offsets: VecDeque::new(),
            issued_bytes: 0,
            surcharge_bytes: 0,
            head: Seq(0),
            confirmed: Seq(0),
            slowest_bytes: 0,
            window_bytes: (WINDOW_BYTES_START as u64).min(limit_bytes),
            threshold_bytes: limit_bytes,
            limit_bytes,
            shrunk_at: Seq(0),
            advanced: BTreeMap::new(),
            marks_confirmed: false,
        }
    }

    /// Adds a receiver. The window does not wait for it to acknowledge earlier records.
    pub(crate) fn add(&mut self, peer: PeerId, now: Instant) {
        self.receivers.entry(peer).or_insert_with(|| {
            let receiver = ReceiverProgress {
                confirmed: Seq(0),
                acked: self.head,
                acked_bytes: self.issued_bytes,
                progress_at: now,
                lagging: false,
                buffer_bytes: u64::MAX,
            };
            self.totals.add(peer, &receiver, self.head);
            receiver
        });
        self.update_slowest();
    }

    /// Removes a receiver.
    pub(crate) fn remove(&mut self, peer: PeerId) {
        if let Some(receiver) = self.receivers.remove(&peer) {
            self.totals.remove(peer, &receiver);
        }
        // Keep its entry, because it may have acknowledged in this same iteration. Prune only if
        // the entries are not being collected.
        if self.advanced.len() > self.receivers.len() + REMOVED_ADVANCED_MAX {
            self.advanced.retain(|peer, _| self.receivers.contains_key(peer));
        }
        self.update_slowest();
    }

    /// Resets the window when this peer starts a new stream.
    pub(crate) fn restart(&mut self, now: Instant) {
        let peers: Vec<PeerId> = self.receivers.keys().copied().collect();
        self.receivers.clear();
        self.totals = Totals::default();
        self.advanced.clear();
        self.offsets.clear();
        (self.head, self.confirmed, self.shrunk_at) = (Seq(0), Seq(0), Seq(0));
        for peer in peers {
            self.add(peer, now);
        }
    }

    /// Records a sent batch of `bytes` that ends at `last`.
    pub(crate) fn issue(&mut self, last: Seq, bytes: usize, now: Instant) {
        let idle = self.outstanding() == 0;
        for (&peer, receiver) in &mut self.receivers {
            // A receiver that is already behind does not get its timer reset.
            if idle || receiver.acked == self.head {
                self.totals.remove(peer, receiver);
                receiver.progress_at = now;
                self.totals.add(peer, receiver, last);
            }
        }
        self.issued_bytes += bytes as u64 + std::mem::take(&mut self.surcharge_bytes);
        self.head = last;
        if self.offsets.len() == OFFSETS_MAX {
            self.offsets.pop_front();
        }
        self.offsets.push_back((last, self.issued_bytes));
        if self.totals.acked_bytes.first().is_none() {
            self.update_slowest();
        }
    }

    /// Processes an acknowledgement. An `adopted` one advances the window, but does not count as
    /// confirmation that the records were applied.
    pub(crate) fn ack(&mut self, peer: PeerId, ack: &Ack, now: Instant) {
        let applied = ack.applied.min(self.head);
        let up_to = self.offsets.partition_point(|&(last, _)| last <= applied);
        let bytes = up_to.checked_sub(1).and_then(|at| self.offsets.get(at)).map(|&(_, b)| b);
        let was_full = self.room() == 0;
        let Some(receiver) = self.receivers.get_mut(&peer) else { return };
        self.totals.remove(peer, receiver);
        receiver.buffer_bytes = (u64::from(ack.buffer) / 2).max(BUFFER_BYTES_MIN);
        if !ack.adopted {
            if applied > receiver.confirmed {
                let advanced = self.advanced.entry(peer).or_insert((receiver.confirmed, applied));
                advanced.1 = advanced.1.max(applied);
            }
            receiver.confirmed = receiver.confirmed.max(applied);
            self.confirmed = self.confirmed.max(applied);
        }
        if applied > receiver.acked {
            let bytes = bytes.unwrap_or(receiver.acked_bytes).max(receiver.acked_bytes);
            (receiver.acked, receiver.acked_bytes) = (applied, bytes);
            receiver.progress_at = now;
        }
        receiver.lagging &= self.issued_bytes - receiver.acked_bytes > self.window_bytes;
        self.totals.add(peer, receiver, self.head);
        let before = self.slowest_bytes;
        self.update_slowest();
        if was_full {
            self.grow(self.slowest_bytes.saturating_sub(before));
        }
    }

    /// Grows the window: exponentially up to the threshold set by the last loss (slow start), then
    /// linearly.
    fn grow(&mut self, acked_bytes: u64) {
        let acked_bytes = if self.window_bytes < self.threshold_bytes {
            acked_bytes
        } else {
            acked_bytes * 1_500 / self.window_bytes.max(1)
        };
        self.window_bytes = (self.window_bytes + acked_bytes).min(self.limit_bytes);
    }

    /// Halves the window after a receiver reports loss, at most once per window.
    pub(crate) fn shrink(&mut self, gap_start: Seq) {
        if gap_start > self.shrunk_at {
            self.window_bytes = (self.window_bytes / 2).max(WINDOW_BYTES_MIN as u64);
            self.threshold_bytes = self.window_bytes;
            self.shrunk_at = self.head;
        }
    }

    /// Marks stalled receivers as lagging. Returns `true` if there were any.
    pub(crate) fn leave_behind(&mut self, now: Instant) -> bool {
        let mut any = false;
        while let Some(&(since, peer)) = self.totals.waiting.first()
            && now.saturating_since(since) > LAGGING_AFTER
            && let Some(receiver) = self.receivers.get_mut(&peer)
        {
            self.totals.remove(peer, receiver);
            receiver.lagging = true;
            any = true;
        }
        if any {
            self.update_slowest();
        }
        any
    }

    /// Returns when the next receiver becomes lagging, unless it makes progress.
    #[must_use]
    pub(crate) fn next_check(&self) -> Option<Instant> {
        let &(oldest, _) = self.totals.waiting.first()?;
        // The comparison in `leave_behind` is strict, so wake one nanosecond after the limit.
        Some(oldest + LAGGING_AFTER + std::time::Duration::from_nanos(1))
    }

    fn update_slowest(&mut self) {
        self.slowest_bytes = self.totals.acked_bytes.first().unwrap_or(self.issued_bytes);
        while self.offsets.front().is_some_and(|&(_, bytes)| bytes < self.slowest_bytes) {
            self.offsets.pop_front();
        }
    }

    /// Returns the bytes not acknowledged by the slowest receiver that is not lagging.
    #[must_use]
    pub(crate) const fn outstanding(&self) -> u64 {
        self.issued_bytes - self.slowest_bytes
    }

    /// Returns the current window size, in bytes.
    #[must_use]
    pub(crate) fn size(&self) -> u64 {
        self.totals.buffer_bytes.first().unwrap_or(u64::MAX).min(self.window_bytes)
    }

    /// Returns the number of bytes that may still be sent.
    #[must_use]
    pub(crate) fn room(&self) -> u64 {
        self.size().saturating_sub(self.outstanding())
    }

    /// Returns `true` if records of this priority may be sent.
    #[must_use]
    pub(crate) fn has_room_for(&self, priority: Priority) -> bool {
        let size = self.size();
        let headroom =
            if priority == Priority::High { size / HIGH_PRIORITY_HEADROOM_DIVISOR } else { 0 };
        self.outstanding() < size.saturating_add(headroom)
    }

    /// Returns the position that each receiver has acknowledged.
    pub(crate) fn confirmations(&self) -> impl Iterator<Item = (PeerId, Seq)> + '_ {
        self.receivers.iter().map(|(&peer, receiver)| {
            if self.marks_confirmed {
                return (peer, receiver.acked);
            }
            (peer, receiver.confirmed)
        })
    }

    /// Returns the receivers whose acknowledgements advanced since the last call, each with its
    /// previous and current position.
    pub(crate) fn take_risen(&mut self) -> Vec<(PeerId, Seq, Seq)> {
        let advanced = std::mem::take(&mut self.advanced).into_iter();
        advanced.map(|(peer, (before, upto))| (peer, before, upto)).collect()
    }

    /// Returns the receivers that have not acknowledged the head.
    pub(crate) fn behind(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.receivers.iter().filter(|(_, r)| r.confirmed < self.head).map(|(&peer, _)| peer)
    }

    /// Returns `true` if no receiver is [behind](Self::behind), usually without a scan.
    pub(super) fn is_confirmed_by_all(&self) -> bool {
        self.totals.waiting.is_empty() && self.behind().next().is_none()
    }

    /// Returns `true` if any receiver has acknowledged the head, or nothing was issued.
    #[must_use]
    pub(crate) const fn head_confirmed(&self) -> bool {
        self.confirmed.0 >= self.head.0
    }

    /// Returns the head if no receiver has acknowledged it.
    #[must_use]
    pub(crate) fn unconfirmed(&self) -> Option<Seq> {
        (!self.head_confirmed()).then_some(self.head)
    }

    /// Returns the number of lagging receivers.
    #[must_use]
    pub(crate) fn lagging(&self) -> usize {
        self.receivers.values().filter(|r| r.lagging).count()
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        assert!(
            self.slowest_bytes <= self.issued_bytes,
            "acknowledged more bytes than were issued"
        );
        assert!(self.window_bytes <= self.limit_bytes, "window exceeds its limit");
        assert!(self.offsets.len() <= OFFSETS_MAX, "too many batch offsets");
        let mut totals = Totals::default();
        for (&peer, receiver) in &self.receivers {
            assert!(receiver.acked <= self.head, "acknowledged position exceeds head");
            assert!(
                receiver.confirmed <= receiver.acked,
                "confirmed position exceeds acknowledged position"
            );
            assert!(
                receiver.confirmed <= self.confirmed,
                "receiver position exceeds the highest confirmed"
            );
            totals.add(peer, receiver, self.head);
        }
        let has_active = totals.acked_bytes.first().is_some();
        assert!(
            has_active || self.outstanding() == 0,
            "bytes outstanding without an active receiver"
        );
        assert_eq!(totals, self.totals, "receiver totals out of sync");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::id::Boot;

    const A: PeerId = PeerId(1);
    const B: PeerId = PeerId(2);
    fn ack(window: &mut SendWindow, peer: PeerId, applied: Seq, ms: u64) {
        let (boot, buffer) = (Boot(1), 1 << 30);
        let ack = Ack { boot, applied, highest: applied, buffer, adopted: false };
        window.ack(peer, &ack, at(ms));
    }

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    fn full_window() -> SendWindow {
        let mut window = SendWindow::new(64 << 20);
        window.add(A, at(0));
        window.add(B, at(0));
        let mut seq = 0;
        while window.room() > 0 {
            seq += 100;
            window.issue(Seq(seq), 1_000, at(1));
        }
        window
    }

    #[test]
    fn stalled_receiver_blocks_window_for_at_most_one_second() {
        let mut window = full_window();
        let head = window.head;
        ack(&mut window, A, head, 2);
        assert_eq!(window.room(), 0, "B has confirmed nothing");
        assert!(!window.leave_behind(at(1_001)));
        assert!(window.leave_behind(at(1_002)));
        assert!(window.room() > 0);
        assert_eq!(window.lagging(), 1);
        ack(&mut window, B, head, 1_500);
        assert_eq!(window.lagging(), 0, "B has caught up");
        window.check_invariants();
    }

    #[test]
    fn ack_is_reported_after_receiver_is_removed() {
        let mut window = full_window();
        let head = window.head;
        ack(&mut window, A, head, 2);
        window.remove(A);
        assert_eq!(window.take_risen(), [(A, Seq(0), head)]);
        for peer in 10..1_000 {
            window.add(PeerId(peer), at(3));
            ack(&mut window, PeerId(peer), head, 4);
            window.remove(PeerId(peer));
        }
        assert!(
            window.take_risen().len() <= REMOVED_ADVANCED_MAX + 2,
            "uncollected entries are bounded"
        );
    }

    #[test]
    fn lag_timer_of_caught_up_receiver_starts_at_next_batch() {
        let mut window = full_window();
        let head = window.head;
        ack(&mut window, A, head, 2);
        window.issue(Seq(head.0 + 1), 1_000, at(900));
        assert!(window.leave_behind(at(1_100)), "B has confirmed nothing for a second");
        assert_eq!(window.lagging(), 1, "A has been behind for only 200 ms");
        window.check_invariants();
    }

    #[test]
    fn lagging_receivers_do_not_block_until_one_catches_up() {
        let mut window = full_window();
        assert!(window.leave_behind(at(1_002)));
        assert_eq!(window.lagging(), 2);
        for n in 1..2_000 {
            assert!(window.room() > 0, "window blocked after {n} batches");
            window.issue(Seq(window.head.0 + 100), 1_000, at(1_002 + n));
            window.check_invariants();
        }
        assert_eq!(window.next_check(), None);
        let head = window.head;
        ack(&mut window, A, head, 4_000);
        assert_eq!(window.lagging(), 1, "A has caught up");
        while window.room() > 0 {
            window.issue(Seq(window.head.0 + 100), 1_000, at(4_001));
        }
        assert!(
            window.leave_behind(at(5_002)) && window.room() > 0,
            "A lags again after one second"
        );
    }

    #[test]
    fn new_receiver_does_not_confirm_earlier_records() {
        let mut window = SendWindow::new(64 << 20);
        window.add(A, at(0));
        assert!(window.head_confirmed(), "nothing was issued");
        window.issue(Seq(10), 1_000, at(1));
        window.add(B, at(2));
        assert!(!window.head_confirmed());
        assert!(window.behind().eq([A, B]));
        let (boot, applied, buffer) = (Boot(1), Seq(10), 1 << 30);
        let adopted = Ack { boot, applied, highest: applied, buffer, adopted: true };
        window.ack(B, &adopted, at(3));
        assert!(!window.head_confirmed(), "an adopted position is not a confirmation");
        window.ack(B, &Ack { adopted: false, ..adopted }, at(4));
        assert!(window.head_confirmed());
        assert!(window.behind().eq([A]));
    }

    #[test]
    fn window_grows_on_acks_and_halves_once_per_loss() {
        let mut window = full_window();
        let before = window.size();
        let head = window.head;
        for peer in [A, B] {
            ack(&mut window, peer, head, 2);
        }
        let grown = window.size();
        assert!(grown > before);
        window.shrink(head);
        window.shrink(head);
        assert_eq!(window.size(), grown / 2);
        window.check_invariants();
    }

    #[test]
    fn window_is_bounded_by_socket_buffer() {
        let mut window = full_window();
        let (boot, applied, buffer) = (Boot(1), Seq(1), 600_000);
        window.ack(A, &Ack { boot, applied, highest: applied, buffer, adopted: false }, at(2));
        assert_eq!(window.size(), 300_000);
    }

    #[test]
    fn nothing_is_outstanding_without_receivers() {
        let mut window = full_window();
        window.remove(A);
        window.remove(B);
        assert_eq!(window.outstanding(), 0);
        assert!(!window.head_confirmed());
    }

    proptest! {
        #[test]
        fn totals_stay_consistent_with_receivers(
            steps in prop::collection::vec((0..8_u8, 0..5_u64, 0..800_u64), 1..200),
        ) {
            let (mut window, mut now) = (SendWindow::new(1 << 20), 0);
            for (step, peer, elapsed_ms) in steps {
                now += elapsed_ms;
                let (peer, ms, now, head) = (PeerId(peer), now, at(now), window.head);
                match step {
                    0 => window.add(peer, now),
                    1 => window.remove(peer),
                    2 => drop(window.leave_behind(now)),
                    3 if elapsed_ms < 20 => window.restart(now),
                    4 | 5 => window.issue(Seq(head.0 + 1 + elapsed_ms), 1 << 14, now),
                    _ => ack(&mut window, peer, Seq(head.0.saturating_sub(elapsed_ms)), ms),
                }
                window.check_invariants();
            }
        }
    }
}
