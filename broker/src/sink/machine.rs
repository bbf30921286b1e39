//! The decisions of an active runner, without I/O: batching, retries, gaps and the cursor to save.
//!
//! The driver passes in changes and then the cursor that follows them, which together form a
//! segment. Segments finish in order, and a cursor is released only when its segment has finished,
//! including any second delete. A released cursor therefore never covers an undelivered change.

use std::collections::VecDeque;
use std::mem;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft::RecordKind;

use super::bugs::Bug;
use super::change::{Change, Gap};
use super::event::Event;
use super::target::{Accepts, Batch, Receipt, SinkInfo};
use super::work::{BATCH_BYTES_MAX, Item, Work};
use crate::BrokerError;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Bounds the time for which a target that has recovered stays stale.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Bounds the delay that a target can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Each save is a record that every peer receives. A successor repeats this much work.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// When this much awaits its second delete, reading pauses and the repair log is the buffer.
const DELAYED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Second deletes are grouped into this many slots per delay, which bounds the cursors in memory.
const SLOTS_PER_DELAY: u32 = 16;

/// The response to a gap: a change whose keys are unknown, or that the sink cannot apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OnGap {
    /// Reports the gap as a finding and continues. The target may keep stale entries.
    #[default]
    Alert,
    /// Deletes every key under the sink's prefix, which must not be empty.
    Clear,
}

impl FromStr for OnGap {
    type Err = BrokerError;

    fn from_str(text: &str) -> Result<Self, BrokerError> {
        match text {
            "alert" => Ok(Self::Alert),
            "clear" => Ok(Self::Clear),
            _ => Err(BrokerError::misconfigured(format_args!(
                "invalid `on_gap` {text:?}; use `alert` or `clear`"
            ))),
        }
    }
}

/// The validated settings of a runner.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) namespace: String,
    pub(super) sink: SinkInfo,
    pub(super) on_gap: OnGap,
    pub(super) second_delete: Option<Duration>,
    pub(super) bug: Option<Bug>,
}

/// The effect of one attempt.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The items that the target applied, not counting second deletes.
    pub(super) delivered: u64,
    /// The items that it refused, with the reasons.
    pub(super) refused: Vec<(Item, String)>,
}

#[derive(Debug)]
struct Segment<C> {
    work: Work,
    cursor: C,
    /// The items to delete a second time, or `None` if this is the last pass.
    repeats: Option<Work>,
    is_repeat: bool,
}

/// The state of a runner from its election until it stops delivering. `C` is the cursor.
#[derive(Debug)]
pub(super) struct Machine<C> {
    rules: Rules,
    /// The changes since the last cursor.
    incoming: Work,
    current: Option<Segment<C>>,
    /// Segments that await their second pass, with the time when it is due.
    delayed: VecDeque<(Duration, Segment<C>)>,
    /// The newest cursor that may be saved and has not been.
    finished: Option<C>,
    save_at: Duration,
    retry_at: Duration,
    backoff: Duration,
    next_gap_number: u64,
}

impl<C> Machine<C> {
    /// `nonce` is a random number that makes the identifiers of gap events unique.
    pub(super) fn new(rules: Rules, nonce: u64) -> Self {
        Self {
            rules,
            incoming: Work::default(),
            current: None,
            delayed: VecDeque::new(),
            finished: None,
            save_at: Duration::ZERO,
            retry_at: Duration::ZERO,
            backoff: BACKOFF_MIN,
            next_gap_number: nonce,
        }
    }

    /// Returns `true` if the driver may pass in another change.
    pub(super) fn has_capacity(&self) -> bool {
        let delayed: usize = self.delayed.iter().map(|(_, segment)| segment.work.bytes()).sum();
        self.current.is_none()
            && self.incoming.len() < self.rules.sink.batch_items_max
            && self.incoming.bytes() < BATCH_BYTES_MAX
            && delayed < DELAYED_BYTES_MAX
    }

    /// Returns the number of items that await a first or second delivery.
    pub(super) fn pending(&self) -> usize {
        let delayed = self.delayed.iter().map(|(_, segment)| segment);
        let segments = self.current.iter().chain(delayed);
        segments
            .flat_map(|segment| segment.repeats.iter().chain([&segment.work]))
            .map(Work::len)
            .sum()
    }

    /// Adds a change to the next segment. Returns the gap that it causes, if any.
    pub(super) fn handle_change(&mut self, change: Change) -> Option<Gap> {
        let Rules { namespace, sink, on_gap, .. } = &self.rules;
        let full = |key: &[u8]| [sink.prefix.as_bytes(), key].concat();
        let (item, gap) = match change {
            Change::Key(key) => (Some(Item::Key(full(&key))), None),
            Change::Event(event) => (Some(Item::Event(event)), None),
            Change::Prefix(prefix)
                if sink.accepts == Accepts::KeysAndPrefixes && !prefix.is_empty() =>
            {
                (Some(Item::Prefix(full(&prefix))), None)
            }
            Change::Prefix(_) => {
                return self.handle_change(Change::Gap(Gap::Broad(RecordKind::Prefix)));
            }
            Change::Gap(gap) if sink.accepts == Accepts::Events => {
                let event = Event::gap(self.next_gap_number, namespace, &gap.to_string());
                self.next_gap_number = self.next_gap_number.wrapping_add(1);
                (Some(Item::Event(event)), Some(gap))
            }
            Change::Gap(gap) => {
                ((*on_gap == OnGap::Clear).then(|| Item::Prefix(full(&[]))), Some(gap))
            }
        };
        item.into_iter().for_each(|item| self.incoming.push(item));
        gap
    }

    /// Ends a segment. `cursor` follows every change passed in so far.
    pub(super) fn handle_cursor(&mut self, cursor: C) {
        assert!(self.current.is_none(), "a segment began without capacity");
        let repeats =
            self.rules.second_delete.filter(|_| !Bug::OmitsSecondDelete.is(self.rules.bug));
        let repeats = repeats.map(|_| Work::default());
        let work = mem::take(&mut self.incoming);
        self.current = Some(Segment { work, cursor, repeats, is_repeat: false });
    }

    /// Returns the batch to deliver now. The next call must be
    /// [`handle_attempt`](Self::handle_attempt), unless the runner stops delivering.
    pub(super) fn poll_batch(&mut self, now: Duration) -> Option<Batch> {
        while now >= self.retry_at {
            if self.current.is_none() && self.delayed.front().is_some_and(|(due, _)| *due <= now) {
                self.current = self.delayed.pop_front().map(|(_, segment)| segment);
            }
            let batch = self.current.as_mut()?.work.pop_batch(self.rules.sink.batch_items_max);
            if batch.is_some() {
                return batch;
            }
            let segment = self.current.take()?;
            self.finish_pass(now, segment);
        }
        None
    }

    fn finish_pass(&mut self, now: Duration, segment: Segment<C>) {
        let (work, cursor) = (segment.repeats.unwrap_or_default(), segment.cursor);
        let delay = self.rules.second_delete.unwrap_or_default();
        match self.delayed.back_mut().filter(|_| !segment.is_repeat) {
            // Even an empty segment waits for those before it, because its cursor covers them.
            Some((due, last)) if work.is_empty() || *due >= now + delay => {
                last.work.append(work);
                last.cursor = cursor;
            }
            _ if work.is_empty() => self.finished = Some(cursor),
            _ => {
                let segment = Segment { work, cursor, repeats: None, is_repeat: true };
                self.delayed.push_back((now + delay + delay / SLOTS_PER_DELAY, segment));
            }
        }
    }

    /// Handles the result of delivering `batch`, and schedules a retry of the items that remain.
    pub(super) fn handle_attempt(
        &mut self,
        now: Duration,
        batch: Batch,
        mut receipt: Receipt,
        is_ok: bool,
    ) -> Outcome {
        let segment = self.current.as_mut().expect("the batch came from a segment");
        let (mut outcome, mut has_progress) = (Outcome::default(), false);
        // Reversed, so that the events to retry return to the queue in their order.
        for (index, item) in Item::all(batch).into_iter().enumerate().rev() {
            match receipt.items.remove(&index) {
                Some(Some(reason)) => outcome.refused.push((item, reason)),
                None if !is_ok => segment.work.push_front(item),
                _ => {
                    has_progress = true;
                    outcome.delivered += u64::from(!segment.is_repeat);
                    if let Some(repeats) = &mut segment.repeats {
                        repeats.push(item);
                    }
                }
            }
        }
        if is_ok || has_progress {
            self.backoff = BACKOFF_MIN;
        }
        if !is_ok {
            let requested = receipt.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
            self.retry_at = now + self.backoff.max(requested);
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
        outcome
    }

    /// Returns the cursor to save now.
    pub(super) fn poll_save(&mut self, now: Duration) -> Option<C> {
        let cursor = self.finished.take_if(|_| now >= self.save_at)?;
        self.save_at = now + SAVE_INTERVAL;
        Some(cursor)
    }

    /// Returns the cursor to save when the runner stops.
    pub(super) fn into_cursor(self) -> Option<C> {
        self.finished
    }

    /// Returns the time at which there is a batch to deliver or a cursor to save.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let deliver_at = match self.current {
            Some(_) => Some(self.retry_at),
            None => self.delayed.front().map(|(due, _)| *due),
        };
        deliver_at.into_iter().chain(self.finished.as_ref().map(|_| self.save_at)).min()
    }
}
