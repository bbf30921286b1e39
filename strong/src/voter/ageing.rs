//! Keeps a voter's [`Timeline`] current and saved, and applies it to the timers of its values.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::bugs::Bug;
use crate::context::Context;
use crate::message::{Link, ToVoter};
use crate::row::Row;
use crate::state::State;
use crate::timeline::{Ages, Timeline};

/// The interval between marks, and the shortest one between saves.
const INTERVAL: Duration = Duration::from_secs(1);
/// An idle voter whose values last for hours saves this rarely.
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The unsaved time stays below this fraction of the uptime, and of the time to the next expiry.
const UNSAVED_ONE_IN: u32 = 100;
/// The values whose timers one tick corrects, in a few milliseconds. A full state takes 12 s.
const VALUES_PER_TICK: usize = 16_384;

pub(super) struct Ageing {
    pub(super) timeline: Timeline,
    group: u64,
    started_at: Duration,
    mark_at: Duration,
    saved_at: Duration,
    /// The connected voters that were asked for their ages.
    asked: BTreeSet<Link>,
    /// The key up to which the timers reflect the timeline, unless all do.
    corrected: Option<Vec<u8>>,
}

impl Ageing {
    pub(super) fn new(timeline: Timeline, group: u64, now: Duration) -> Self {
        let (asked, corrected) = (BTreeSet::new(), Some(Vec::new()));
        Self { timeline, group, started_at: now, mark_at: now, saved_at: now, asked, corrected }
    }

    /// Starts again, because a snapshot has replaced the state.
    pub(super) fn restart(&mut self) {
        (self.asked, self.corrected) = (BTreeSet::new(), Some(Vec::new()));
    }

    pub(super) fn learn(&mut self, mut ages: Ages, state: &State, now: Duration) {
        // This voter times later entries itself.
        ages.iter_mut().for_each(|(index, _)| *index = state.meta().index.min(*index));
        self.timeline.merge(ages, now);
        self.corrected = Some(Vec::new());
    }

    pub(super) fn tick(&mut self, state: &mut State, cx: &mut Context) {
        if state.next_value_expiry().is_none() || cx.has_bug(Bug::RestartRenewsValues) {
            return;
        }
        let index = state.meta().index;
        if cx.now >= self.mark_at {
            self.mark_at = cx.now + INTERVAL;
            self.timeline.merge(vec![(index, 0)], cx.now);
        }
        self.asked.retain(|link| cx.voters.contains_key(link));
        let reached = cx.voters_of(self.group).filter(|(_, voter)| voter.applied <= index);
        for link in Vec::from_iter(reached.map(|(link, _)| link)) {
            if link != Link::LOCAL && self.asked.insert(link) {
                cx.send_to_voter(link, self.group, ToVoter::AskAges);
            }
        }
        if let Some(after) = self.corrected.take() {
            self.corrected = state.age_values((&after, VALUES_PER_TICK), &self.timeline, cx.now);
        }
    }

    /// Returns the row to save with a checkpoint, if that is due.
    pub(super) fn poll_save(&mut self, state: &State, now: Duration) -> Option<Row> {
        let scale = state.next_value_expiry()?.saturating_sub(now).min(now - self.started_at);
        let interval = (scale / UNSAVED_ONE_IN).clamp(INTERVAL, SAVE_INTERVAL_MAX);
        (now >= self.saved_at + interval).then(|| {
            self.saved_at = now;
            self.timeline.to_saved(self.group, now)
        })
    }
}
