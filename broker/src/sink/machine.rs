//! The decisions of a runner, without I/O: where each change waits, and what an attempt means.
//!
//! Every change has a [`Hold`] on the cursor until the target has applied it, including any second
//! delete, or has refused it, or until it is saved as set aside.

use std::collections::VecDeque;
use std::time::Duration;

use weft::watch::RecordKind;

use super::bugs::Bug;
use super::change::{Change, Gap};
use super::event::Event;
use super::item::Item;
use super::progress::{Hold, Progress};
use super::queue::{BACKOFF_MIN, Entry, Pace, Queue};
use super::recent::Recent;
use super::rules::{OnGap, Rules};
use super::set_aside::{Saved, SetAside};
use super::target::{Accepts, Batch, Receipt, Verdict};
use crate::BrokerError;

/// Bounds the delay that a target can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// About 400,000 short keys. Beyond it, reading pauses and the repair log is the buffer.
pub(super) const BACKLOG_BYTES_MAX: usize = 128 * 1024 * 1024;
/// While no more can be set aside, an item is refused when it has failed this often among others
/// that worked.
const FAILURES_MAX: u8 = 3;
/// A target that denies this many items in a row probably denies all, as with an expired token.
const DENIALS_MAX: u8 = 3;

/// Each lane has its own attempt in flight, so that slow work does not delay the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// Keys or events.
    Main,
    Prefixes,
    Retries,
}

/// The effect of one attempt.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The items that the target applied, not counting repetitions.
    pub(super) delivered: u64,
    /// The items that were given up, with the reasons.
    pub(super) refused: Vec<(Item, String)>,
    /// The error, and the item that it concerns if that is known.
    pub(super) error: Option<(BrokerError, Option<Item>)>,
    applied: Vec<Item>,
}

/// The undelivered work of one candidate.
#[derive(Debug)]
pub(super) struct Machine {
    rules: Rules,
    pub(super) progress: Progress,
    /// The queues of the first two lanes.
    queues: [Queue; 2],
    /// The error of each queue's last attempt, unless the target accepted any of it.
    errors: [Option<(BrokerError, Option<Item>)>; 2],
    pub(super) set_aside: SetAside,
    /// The second deletes, with the times when they are due.
    delayed: VecDeque<(Duration, Item, Hold)>,
    delayed_bytes: usize,
    pub(super) recent: Recent,
    /// The number of times that the target's server was found to have changed.
    pub(super) server_changes: u64,
    /// The number of attempts in which the target applied something.
    successes: u64,
    /// The items that the target has denied since then.
    denials: u8,
    next_gap_number: u64,
}

impl Machine {
    /// `nonce` is a random number that makes the identifiers of gap events unique.
    pub(super) fn new(rules: Rules, nonce: u64) -> Self {
        Self {
            rules,
            progress: Progress::default(),
            queues: Default::default(),
            errors: Default::default(),
            set_aside: SetAside::default(),
            delayed: VecDeque::new(),
            delayed_bytes: 0,
            recent: Recent::default(),
            server_changes: 0,
            successes: 0,
            denials: 0,
            next_gap_number: nonce,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.bytes).sum::<usize>() + self.delayed_bytes
    }

    /// Returns `true` if another change may be passed in.
    pub(super) fn has_capacity(&self) -> bool {
        self.bytes() < BACKLOG_BYTES_MAX
    }

    /// Returns the number of items that are due or in flight, apart from those set aside.
    pub(super) fn queued(&self) -> usize {
        self.queues.iter().map(Queue::len).sum()
    }

    /// Returns the same, with the second deletes that are not due yet.
    pub(super) fn pending(&self) -> usize {
        self.queued() + self.delayed.len()
    }

    /// Returns how long the oldest queued change has waited.
    pub(super) fn lag(&self, now: Duration) -> Duration {
        now.saturating_sub(self.queues.iter().filter_map(Queue::oldest).min().unwrap_or(now))
    }

    /// Returns the error that keeps a lane from making progress, and the item that it concerned.
    pub(super) fn failure(&self) -> Option<&(BrokerError, Option<Item>)> {
        self.errors.iter().zip(&self.queues).find_map(|(error, queue)| {
            let is_set_aside = |item| self.set_aside.reason(item).is_some();
            error.as_ref().filter(|(_, item)| {
                if item.iter().any(is_set_aside) {
                    self.denials >= DENIALS_MAX
                } else {
                    queue.len() > 0
                }
            })
        })
    }

    /// Iterates over everything that awaits a delivery, ending with what is set aside.
    pub(super) fn items(&self) -> impl Iterator<Item = &Item> {
        let delayed = self.delayed.iter().map(|(_, item, _)| item);
        self.queues.iter().flat_map(Queue::items).chain(delayed).chain(self.set_aside.items())
    }

    /// Adds a change that was made at the time `since`. Returns the gap that it causes, if any.
    pub(super) fn handle_change(&mut self, since: Duration, change: Change) -> Option<Gap> {
        let gap = match change {
            Change::Item(item) => match self.check(&item) {
                Ok(()) => {
                    self.add(since, item);
                    return None;
                }
                Err(gap) => gap,
            },
            Change::Gap(gap) => gap,
        };
        if self.rules.sink.accepts == Accepts::Events {
            let event = Event::gap(self.next_gap_number, &self.rules.namespace, &gap.to_string());
            self.next_gap_number = self.next_gap_number.wrapping_add(1);
            self.add(since, Item::Event(event.into()));
        } else if self.rules.on_gap == OnGap::Clear {
            self.add(since, Item::Prefix([].into()));
        }
        Some(gap)
    }

    /// Checks that the sink may apply an item, which could have been saved under other settings.
    pub(super) fn check(&self, item: &Item) -> Result<(), Gap> {
        let clears = self.rules.on_gap == OnGap::Clear;
        match (item, self.rules.sink.accepts) {
            (Item::Prefix(prefix), Accepts::KeysAndPrefixes) if clears || !prefix.is_empty() => {
                Ok(())
            }
            (Item::Prefix(_), _) => Err(Gap::Broad(RecordKind::Prefix)),
            (item, accepts) if matches!(item, Item::Event(_)) == (accepts == Accepts::Events) => {
                Ok(())
            }
            _ => Err(Gap::Missed("the saved backlog is for another kind of target".to_owned())),
        }
    }

    fn add(&mut self, since: Duration, item: Item) {
        let first = (!Bug::SavesBeforeDelivery.is(self.rules.bug)).then(|| self.progress.hold());
        match self.set_aside.reason(&item).map(str::to_owned) {
            Some(reason) => {
                self.set_aside.insert(since, Saved { item, reason }, first, &mut self.progress)
            }
            None => self.enqueue(item, Entry { since, first, ..Entry::default() }, false),
        }
    }

    fn enqueue(&mut self, item: Item, entry: Entry, has_failed: bool) {
        self.queues[usize::from(item.is_prefix())].push(
            item,
            entry,
            has_failed,
            &mut self.progress,
        );
    }

    /// Queues the second deletes that are due. Returns `true` if there were any.
    pub(super) fn handle_timeout(&mut self, now: Duration) -> bool {
        let count = self.delayed.partition_point(|(due, ..)| *due <= now);
        for (since, item, hold) in Vec::from_iter(self.delayed.drain(..count)) {
            self.delayed_bytes -= item.bytes();
            self.enqueue(item, Entry { since, second: Some(hold), ..Entry::default() }, false);
        }
        count > 0
    }

    /// Returns the batch that `lane` must deliver now, and pass to
    /// [`handle_attempt`](Self::handle_attempt).
    pub(super) fn poll_batch(&mut self, now: Duration, lane: Lane) -> Option<Batch> {
        match self.queues.get_mut(lane as usize) {
            Some(queue) => queue.poll(now, &self.rules.sink),
            None => self.set_aside.poll(now, &self.rules.sink),
        }
    }

    /// Returns the time at which `lane` may have a batch.
    pub(super) fn deadline(&self, lane: Lane) -> Option<Duration> {
        let Some(queue) = self.queues.get(lane as usize) else { return self.set_aside.deadline() };
        queue.deadline().into_iter().chain(self.delayed.front().map(|(due, ..)| *due)).min()
    }

    /// Handles the result of the batch that `lane` has in flight.
    pub(super) fn handle_attempt(
        &mut self,
        now: Duration,
        lane: Lane,
        batch: &Batch,
        mut receipt: Receipt,
        error: Option<BrokerError>,
    ) -> Outcome {
        let error = error.filter(|_| !Bug::IgnoresFailures.is(self.rules.bug));
        let mut outcome = Outcome::default();
        let unmentioned = error.is_none().then_some(Verdict::Accepted);
        let verdict = |index| receipt.items.remove(&index).or_else(|| unmentioned.clone());
        let mut verdicts = Vec::from_iter((0..batch.len()).map(verdict));
        let is_named = verdicts.iter().any(|it| matches!(it, Some(Verdict::Failed(_))));
        if let ([only @ None], Some(error), false) = (&mut verdicts[..], &error, receipt.is_partial)
        {
            // Whatever its kind, the error may concern the whole target.
            *only = Some(Verdict::Failed(BrokerError::unavailable(error)));
        }
        let has_progress = verdicts.contains(&Some(Verdict::Accepted));
        let requested = receipt.retry_after.map(|it| it.clamp(BACKOFF_MIN, RETRY_AFTER_MAX));
        if lane == Lane::Retries {
            self.set_aside.tries_singly = error.is_some() && !is_named;
            let items = self.set_aside.finish(now, has_progress, requested.unwrap_or_default());
            self.settle_retries(now, items.into_iter().zip(verdicts), &mut outcome);
        } else {
            let can_narrow = !is_named && requested.is_none() && batch.len() > 1 && self.isolates();
            let is_cleared = self.settle(now, lane, verdicts, receipt.is_partial, &mut outcome);
            let pace = match (has_progress, receipt.is_partial) {
                (true, _) => Pace::Progress,
                (_, true) => Pace::Partial,
                _ if is_cleared => Pace::Cleared,
                _ if can_narrow => Pace::Narrow(batch.len()),
                _ => Pace::Stalled,
            };
            self.queues[lane as usize].pace(now, pace, requested.unwrap_or_default());
        }
        outcome.error = outcome.error.take().or_else(|| Some((error?, None)));
        if let Some(slot) = self.errors.get_mut(lane as usize) {
            *slot = outcome.error.clone().filter(|_| !has_progress);
        }
        if has_progress {
            (self.successes, self.denials) = (self.successes + 1, 0);
        }
        if let Some(server) = receipt.server.filter(|_| !outcome.applied.is_empty()) {
            self.recent.push(now, server, std::mem::take(&mut outcome.applied));
        }
        outcome
    }

    /// Returns whether other items may pass a failing one. Events keep their order.
    fn isolates(&self) -> bool {
        self.rules.sink.accepts != Accepts::Events && !Bug::BlocksOnFailure.is(self.rules.bug)
    }

    fn second_delete_at(&self, now: Duration) -> Option<Duration> {
        let delay = self.rules.second_delete.filter(|_| !Bug::OmitsSecondDelete.is(self.rules.bug));
        Some(now + delay?)
    }

    /// Finishes or requeues each item of a queue's batch. Returns `true` if one was refused or set
    /// aside.
    fn settle(
        &mut self,
        now: Duration,
        lane: Lane,
        verdicts: Vec<Option<Verdict>>,
        is_partial: bool,
        outcome: &mut Outcome,
    ) -> bool {
        let last_accepted = verdicts.iter().rposition(|it| *it == Some(Verdict::Accepted));
        let items = self.queues[lane as usize].finish(last_accepted.is_some());
        let mut is_cleared = false;
        for (index, ((item, mut entry), verdict)) in items.into_iter().zip(verdicts).enumerate() {
            match verdict {
                Some(Verdict::Accepted) => self.finish(now, item, entry, outcome),
                _ if entry.is_skipped => self.discard(entry),
                Some(Verdict::Refused(reason)) => self.refuse(item, entry, reason, outcome),
                Some(Verdict::Failed(error)) if self.isolates() => {
                    let reason = error.to_string();
                    // The item is at fault if the target has accepted another after it.
                    let is_at_fault = Some(index) < last_accepted
                        || entry.failed_after.is_some_and(|count| count < self.successes);
                    entry.failures = entry.failures.saturating_add(is_at_fault.into());
                    entry.failed_after = Some(self.successes + u64::from(last_accepted.is_some()));
                    outcome.error.get_or_insert_with(|| (error.clone(), Some(item.clone())));
                    if (is_at_fault || !error.is_transient()) && !self.set_aside.is_full() {
                        let hold = self.progress.merge(entry.first, entry.second);
                        self.set_aside.insert(
                            now,
                            Saved { item, reason },
                            hold,
                            &mut self.progress,
                        );
                        self.denials = self.denials.saturating_add((!is_at_fault).into());
                        is_cleared = true;
                    } else if entry.failures >= FAILURES_MAX {
                        let reason =
                            format!("too many keys are set aside to add this one: {reason}");
                        self.refuse(item, entry, reason, outcome);
                    } else {
                        self.enqueue(item, entry, true);
                    }
                }
                // The other half of the backlog is left to the servers that work.
                None if is_partial && self.bytes() > BACKLOG_BYTES_MAX / 2 => {
                    let reason = "one of its servers is down, and too many keys wait for it";
                    self.refuse(item, entry, reason.to_owned(), outcome);
                }
                _ => self.enqueue(item, entry, is_partial && self.isolates()),
            }
        }
        is_cleared || !outcome.refused.is_empty()
    }

    fn finish(&mut self, now: Duration, item: Item, entry: Entry, outcome: &mut Outcome) {
        outcome.delivered += u64::from(entry.first.is_some());
        // A repetition is not repeated again, in case the address alternates between servers.
        if entry.first.is_some() || entry.second.is_some() {
            outcome.applied.push(item.clone());
        }
        self.progress.release(entry.second);
        match (entry.first, self.second_delete_at(now)) {
            (Some(hold), Some(due)) => {
                self.delayed_bytes += item.bytes();
                self.delayed.push_back((due, item, hold));
            }
            (hold, _) => self.progress.release(hold),
        }
    }

    fn refuse(&mut self, item: Item, entry: Entry, reason: String, outcome: &mut Outcome) {
        self.discard(entry);
        outcome.refused.push((item, reason));
    }

    fn discard(&mut self, entry: Entry) {
        self.progress.release(entry.first);
        self.progress.release(entry.second);
    }

    fn settle_retries(
        &mut self,
        now: Duration,
        items: impl Iterator<Item = (Item, Option<Verdict>)>,
        outcome: &mut Outcome,
    ) {
        let second_delete_at = self.second_delete_at(now);
        let Self { set_aside, progress, .. } = self;
        for (item, verdict) in items {
            match verdict {
                Some(Verdict::Accepted) => {
                    outcome.delivered +=
                        u64::from(set_aside.handle_success(&item, second_delete_at, progress));
                    outcome.applied.push(item);
                }
                Some(Verdict::Refused(reason)) => {
                    set_aside.remove(&item, progress);
                    outcome.refused.push((item, reason));
                }
                Some(Verdict::Failed(error)) => {
                    set_aside.handle_failure(now, &item, &error.to_string());
                    outcome.error.get_or_insert((error, Some(item)));
                }
                None => {}
            }
        }
        if set_aside.owes_retry {
            set_aside.retry();
        }
    }

    /// Handles the finding that a connection opened `at` that time reached `server`. Repeats the
    /// deliveries that went to another, and returns a gap if it cannot repeat all of them.
    pub(super) fn handle_server(&mut self, at: Duration, server: &str) -> Option<Gap> {
        let (lost, has_more) = self.recent.check(at, server);
        self.server_changes += u64::from(has_more || !lost.is_empty());
        if Bug::TrustsOldServer.is(self.rules.bug) {
            return None;
        }
        for item in lost {
            self.enqueue(item, Entry { since: at, ..Entry::default() }, false);
        }
        has_more.then_some(Gap::ServerChanged)
    }

    /// Gives up the key and the prefix with this text. Returns how many of them were waiting.
    pub(super) fn skip(&mut self, name: &[u8]) -> usize {
        let skip = |item: &Item| {
            let queue = &mut self.queues[usize::from(item.is_prefix())];
            let (entry, is_in_flight) = (queue.remove(item), queue.skip_in_flight(item));
            let was_queued = entry.map(|entry| self.discard(entry)).is_some();
            self.set_aside.skip(item, &mut self.progress) || was_queued || is_in_flight
        };
        [Item::Key(name.into()), Item::Prefix(name.into())].into_iter().filter(skip).count()
    }
}
