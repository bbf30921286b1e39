//! Keeps a voter's [`Timeline`] current and saved, and applies it to the timers of its values.
//!
//! No monotonic clock spans an outage of all voters. The timeline and the entries that set a time to
//! live are therefore also stored with [`Dates`], which count once the wall clocks agree.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::time::Duration;

use super::wall_clock::WallClock;
use crate::anchor::Anchor;
use crate::bugs::Bug;
use crate::context::Context;
use crate::disk::LogEntry;
use crate::event::Output;
use crate::message::{Link, ToVoter};
use crate::row::{Row, RowKey};
use crate::state::{Change, Evidence, State};
use crate::timeline::{Ages, Dates, Timeline, unix_ms};

/// The shortest interval between the saves of an idle voter.
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// An idle voter whose values last for hours saves this rarely.
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The unsaved time stays below this fraction of the uptime, and of the time to the next expiry.
const UNSAVED_ONE_IN: u32 = 100;
/// The values whose timers one tick corrects, in a few milliseconds. A full state takes 12 s.
const VALUES_PER_TICK: usize = 16_384;

pub(super) struct Ageing {
    pub(super) timeline: Timeline,
    clock: WallClock,
    /// Its marks are those from the disk that the timeline does not reflect yet.
    dates: Dates,
    /// The last index of the log that was loaded.
    loaded: u64,
    /// Whether there was an outage, and this voter has yet to check the evidence of its length.
    has_restarted: bool,
    group: u64,
    started_at: Duration,
    /// When the timeline was saved, unless it must be saved now.
    saved_at: Option<Duration>,
    /// The connected voters that were asked for their ages, each with the applied term.
    asked: BTreeSet<(Link, u64)>,
    /// The key up to which the timers reflect the timeline, unless all do.
    corrected: Option<Vec<u8>>,
    /// When the timers first reflected the whole log, and the outage if the clocks agreed.
    pub(super) settled_at: Option<Duration>,
}

impl Ageing {
    /// Removes the saved timeline from the rows of a directory, whose log has `entries`.
    pub(super) fn take_saved(
        rows: &mut BTreeMap<RowKey, Row>,
        entries: &[LogEntry],
        group: u64,
        now: Duration,
    ) -> Self {
        Self {
            dates: Dates::read_saved(rows, group),
            timeline: Timeline::take_saved(rows, group, now),
            clock: WallClock::default(),
            loaded: entries.last().map_or(0, |entry| entry.index),
            has_restarted: !entries.is_empty()
                || rows.values().any(|it| matches!(it, Row::Value(..))),
            group,
            started_at: now,
            saved_at: Some(now),
            asked: BTreeSet::new(),
            corrected: Some(Vec::new()),
            settled_at: None,
        }
    }

    pub(super) const fn undated(&self) -> Option<u64> {
        self.dates.undated
    }

    /// Returns the Unix time with which to date an entry, if that is known.
    pub(super) fn date(&self, cx: &Context) -> Option<Duration> {
        self.clock.latest(cx).max(self.anchored_time(cx))
    }

    /// Starts again, because a snapshot has replaced the state.
    pub(super) fn restart(&mut self) {
        (self.asked, self.corrected, self.saved_at) = (BTreeSet::new(), Some(Vec::new()), None);
    }

    pub(super) fn learn(&mut self, mut ages: Ages, state: &State, now: Duration) {
        // This voter times later entries itself.
        ages.iter_mut().for_each(|(index, _)| *index = state.meta().index.min(*index));
        self.timeline.merge(ages, now);
        self.corrected = Some(Vec::new());
    }

    pub(super) fn handle_applied(&mut self, entry: &LogEntry) {
        if entry.index <= self.loaded {
            // An entry that the anchor's checkpoint lacks may be dated by the origin before it.
            let since = self.dates.anchor.map_or(0, |anchor| unix_ms(anchor.since));
            let date = Change::date_of(&entry.payload);
            self.dates.marks.extend(date.map(|at| (entry.index, at.max(since))));
        }
    }

    /// Notes that the state has all entries from before the current leader's term.
    pub(super) fn handle_caught_up(&mut self, state: &State, cx: &Context) {
        if self.dates.undated.is_none() {
            self.dates.undated = Some(state.meta().index);
            (self.corrected, self.saved_at) = (Some(Vec::new()), None);
        }
        if self.clock.latest(cx).is_none() {
            self.read_clocks(state, cx);
        }
    }

    pub(super) fn tick(&mut self, state: &mut State, is_caught_up: bool, cx: &mut Context) {
        self.read_clocks(state, cx);
        if state.next_value_expiry().is_some() && !cx.has_bug(Bug::RestartRenewsValues) {
            self.timeline.mark(state.meta().index, cx.now);
            self.check_evidence(state, cx);
            self.count_outage(state, cx);
            self.ask(state, cx);
            self.correct(state, cx);
        } else {
            self.corrected = None;
            if is_caught_up {
                // No value can have expired during the outage.
                (self.dates.marks, self.has_restarted) = (Vec::new(), false);
            }
        }
        if is_caught_up && self.corrected.is_none() && !self.clock.is_discovering {
            self.settled_at.get_or_insert(cx.now);
        }
    }

    /// Returns the row to save with a checkpoint, if that is due. It always is if the checkpoint
    /// `has_entries`, because their dates are deleted with them.
    pub(super) fn poll_save(
        &mut self,
        state: &State,
        has_entries: bool,
        cx: &Context,
    ) -> Option<Row> {
        let now = cx.now;
        let anchor = self.next_anchor(state, cx);
        let has_moved = replace(&mut self.dates.anchor, anchor) != anchor;
        if let Some(saved_at) = self.saved_at.filter(|_| !has_moved) {
            let scale = state.next_value_expiry()?.saturating_sub(now).min(now - self.started_at);
            let interval = (scale / UNSAVED_ONE_IN).clamp(SAVE_INTERVAL_MIN, SAVE_INTERVAL_MAX);
            if !has_entries && now < saved_at + interval {
                return None;
            }
        }
        self.saved_at = Some(now);
        self.timeline.mark(state.meta().index, now);
        let dates = self.dates.with(self.timeline.ages(now), self.date(cx));
        Some(self.timeline.to_saved(&dates, self.group, now))
    }

    fn anchor(&self, cx: &Context) -> Option<Anchor> {
        self.dates.anchor.filter(|anchor| Some(anchor.boot_id) == cx.boot_id)
    }

    fn anchored_time(&self, cx: &Context) -> Option<Duration> {
        Some(self.anchor(cx)?.origin.saturating_add(cx.now))
    }

    /// Returns a time that has been reached, on the scale of the saved dates.
    fn reached(&self, cx: &Context) -> Option<Duration> {
        self.anchored_time(cx).or_else(|| self.clock.earliest(cx.now))
    }

    fn next_anchor(&self, state: &State, cx: &Context) -> Option<Anchor> {
        let (boot_id, anchor) = (cx.boot_id.filter(|_| is_single(state))?, self.anchor(cx));
        if self.has_restarted || !self.dates.marks.is_empty() || state.meta().index < self.loaded {
            // Dates from before the restart are saved again as they are.
            return anchor;
        }
        let anchor = anchor.unwrap_or_else(|| Anchor::new(boot_id, cx.origin(), cx.now));
        let origin = self.clock.latest(cx).map(|latest| latest.saturating_sub(cx.now));
        Some(origin.map_or(anchor, |origin| anchor.follow(origin, cx.now)))
    }

    /// Warns once if the outage may have been longer or shorter than this voter has counted.
    fn check_evidence(&mut self, state: &State, cx: &mut Context) {
        if self.reached(cx).is_none() || !take(&mut self.has_restarted) {
            return;
        }
        let problem = match self.anchor(cx).map(|it| it.step(cx.origin().max(it.origin))) {
            Some(Some(step)) => format!(
                "the wall clock was stepped by {:.0} s while this voter was down, which does not \
                 count toward times to live; check the time synchronisation",
                step.as_secs_f64()
            ),
            None if is_single(state) && !self.clock.has_company => {
                "this voter has only its own wall clock to tell which values have expired while it \
                 was down; start it after time synchronisation, or run three voters"
                    .to_owned()
            }
            _ => return,
        };
        cx.emit(Output::Problem(problem));
    }

    fn read_clocks(&mut self, state: &State, cx: &Context) {
        let earliest = self.clock.earliest(cx.now);
        self.clock.update(self.group, &state.meta().membership, cx.now - self.started_at, cx);
        if earliest != self.clock.earliest(cx.now) {
            self.corrected = Some(Vec::new());
        }
        // Another voter has dated more of the log, and passes its ages on.
        let reported = cx.voters_of(self.group).filter_map(|it| cx.readings.get(&it.0)?.undated);
        self.dates.undated = reported.chain(self.dates.undated).min();
    }

    fn count_outage(&mut self, state: &State, cx: &mut Context) {
        let reached_ms = self.reached(cx).map(unix_ms);
        let Some(reached_ms) = reached_ms.filter(|_| !self.dates.marks.is_empty()) else { return };
        let age = |(index, at)| (index, reached_ms.saturating_sub(at));
        let ages = take(&mut self.dates.marks).into_iter().map(age).collect();
        self.learn(ages, state, cx.now);
        // The others may have asked already.
        let others = cx.voters_of(self.group).map(|it| it.0).filter(|&link| link != Link::LOCAL);
        for link in Vec::from_iter(others) {
            cx.send_to_voter(link, self.group, ToVoter::Ages(self.timeline.ages(cx.now)));
        }
    }

    fn ask(&mut self, state: &State, cx: &mut Context) {
        let (index, term) = (state.meta().index, state.meta().term);
        self.asked.retain(|asked| cx.voters.contains_key(&asked.0) && asked.1 == term);
        let reached = cx.voters_of(self.group).filter(|(_, voter)| voter.applied <= index);
        for link in Vec::from_iter(reached.map(|(link, _)| link)) {
            if link != Link::LOCAL && self.asked.insert((link, term)) {
                cx.send_to_voter(link, self.group, ToVoter::AskAges);
            }
        }
    }

    fn correct(&mut self, state: &mut State, cx: &Context) {
        let Some(after) = self.corrected.take() else { return };
        let first = self.anchor(cx).map(|anchor| anchor.first.saturating_add(cx.now));
        let evidence = Evidence {
            timeline: &self.timeline,
            now: cx.now,
            unix_ms: self.clock.earliest(cx.now).map(|it| unix_ms(it.min(first.unwrap_or(it)))),
            undated: self.dates.undated.unwrap_or(0),
        };
        self.corrected = state.age_values(&after, VALUES_PER_TICK, &evidence);
    }
}

fn is_single(state: &State) -> bool {
    state.meta().membership.voters.len() == 1
}
