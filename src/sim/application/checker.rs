//! Checks reads against the database's commits and the results of the services' calls.
//!
//! A read may miss a commit until a guarantee rules that out. All times are true times.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::database::Failure;
use super::plan::{MS, Plan, SECOND};
use super::schema::{Kind, Row, UNCOMMITTED, Value};
use crate::sim::links::nanos;

/// The documented seconds after which a write with an unknown outcome is published again.
const REPUBLISHED_AFTER: [u32; 7] = [1, 2, 4, 8, 16, 34, 36];
const LAST_REPUBLISHED: Duration = Duration::from_secs(36);
/// The documented time for which an overflow of the writes in doubt delays the last of those.
const OVERFLOW_DELAY: Duration = Duration::from_secs(10);

/// The checker's record of one service.
#[derive(Debug, Default)]
pub(super) struct Caller {
    pub(super) region: usize,
    pub(super) started: Duration,
    pub(super) ready: Option<Duration>,
    /// Whether it runs until the end.
    pub(super) stays: bool,
    /// When it last created a cache.
    pub(super) opened: Duration,
    /// Whether it lacks the `repeat_after` of the others, which exempts its reads.
    pub(super) is_released: bool,
    /// Whether it may be killed with unsent records, which `max_staleness` does not cover.
    pub(super) loses_records: bool,
}

/// One attempt to change the database.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) writer: usize,
    pub(super) rows: Range<Row>,
    /// The call that made it, for reports.
    pub(super) way: String,
    pub(super) began: Duration,
    /// When all of its announcements had succeeded.
    pub(super) announced: Option<Duration>,
    pub(super) lands: Option<Duration>,
    /// When the writer had ended or dropped all of its writes and invalidations.
    pub(super) ended: Option<Duration>,
    /// Unknown also while it runs, and if it was cancelled.
    pub(super) failure: Option<Failure>,
}

/// A call's claim, made `at` some time, that a reader has what a writer published before `covers`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt {
    pub(super) rule: &'static str,
    pub(super) covers: Duration,
    pub(super) at: Duration,
}

/// A value that was not marked as stale.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub(super) reader: usize,
    pub(super) kind: Kind,
    pub(super) row: Row,
    pub(super) began: Duration,
    pub(super) value: Value,
}

pub(super) struct Checker {
    plan: Plan,
    pub(super) callers: Vec<Caller>,
    pub(super) changes: Vec<Change>,
    /// By writer and reader, oldest first.
    receipts: BTreeMap<(usize, usize), Vec<Receipt>>,
    /// Since when no partition can have made a running peer count as down.
    pub(super) connected_since: Option<Duration>,
    /// The first violation of each rule.
    pub(super) findings: BTreeMap<&'static str, String>,
}

impl Checker {
    pub(super) const fn new(plan: Plan) -> Self {
        Self {
            plan,
            callers: Vec::new(),
            changes: Vec::new(),
            receipts: BTreeMap::new(),
            connected_since: Some(Duration::ZERO),
            findings: BTreeMap::new(),
        }
    }

    pub(super) fn confirm(&mut self, writer: usize, reader: usize, receipt: Receipt) {
        self.receipts.entry((writer, reader)).or_default().push(receipt);
    }

    /// Confirms for every ready service of the writer's region, whether or not the writer knew it.
    /// Those that were ready before the writer started must be among the `named` ones.
    pub(super) fn confirm_all(&mut self, writer: usize, named: &[usize], receipt: Receipt) {
        let precedes = |time: Option<Duration>| time.is_some_and(|time| time < receipt.covers);
        for reader in 0..self.callers.len() {
            if precedes(self.connected_since)
                && precedes(self.callers[reader].ready)
                && self.callers[reader].region == self.callers[writer].region
            {
                self.confirm(writer, reader, receipt);
                let Caller { ready, stays, .. } = self.callers[reader];
                if stays && ready < Some(self.callers[writer].started) && !named.contains(&reader) {
                    let text = format!("at {:?}, service {writer} omitted {reader}", receipt.at);
                    self.findings.entry(receipt.rule).or_insert(text);
                }
            }
        }
    }

    pub(super) fn check(&mut self, read: &Read) {
        assert_eq!(read.value.value, read.row, "a read returned another row");
        if read.value.version == UNCOMMITTED {
            self.findings.entry("uncommitted").or_insert_with(|| format!("{read:?}"));
        }
        let finding = self.missed(read).find_map(|change| {
            let (rule, due) = self.deadlines(change, read).find(|&(_, due)| due < read.began)?;
            Some((rule, format!("{}, due at {due:?}", describe(read, change))))
        });
        if let Some((rule, text)) = finding {
            self.findings.entry(rule).or_insert(text);
        }
    }

    /// Describes how a value differs from the final state of the database, if it does.
    pub(super) fn difference(&self, read: &Read) -> Option<String> {
        self.missed(read).last().map(|change| describe(read, change))
    }

    /// Returns when the last change is visible to all queries, and its writer has published it.
    pub(super) fn quiet_at(&self) -> Duration {
        let outermost = self.plan.outermost();
        let times =
            self.changes.iter().map(|it| self.published(it, outermost).max(self.visible(it)));
        times.flatten().max().unwrap_or_default()
    }

    /// Returns the time within which a peer repeats an invalidation.
    pub(super) fn repeat_bound(&self) -> Option<Duration> {
        self.plan.repeat_after.map(|delay| delay * 5 / 4 + 200 * MS)
    }

    fn visible(&self, change: &Change) -> Option<Duration> {
        change.lands.map(|lands| lands + self.plan.lag)
    }

    fn missed(&self, read: &Read) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(|change| {
            change.rows.contains(&read.row)
                && change.lands.is_some_and(|lands| nanos(lands) > read.value.version)
                && !self.callers[read.reader].is_released
        })
    }

    /// Returns each rule that makes a read reflect `change`, and the time from which it does.
    fn deadlines(
        &self,
        change: &Change,
        read: &Read,
    ) -> impl Iterator<Item = (&'static str, Duration)> {
        let (writer, reader) = (&self.callers[change.writer], &self.callers[read.reader]);
        let arrival = |published: Duration| {
            if change.writer == read.reader {
                return Some(("own write", published));
            }
            let receipts = self.receipts.get(&(change.writer, read.reader))?;
            receipts.iter().find(|it| published < it.covers).map(|it| (it.rule, it.at))
        };
        // Without lag, every load after the arrival sees the change.
        let published = self.published(change, read.kind);
        let decisive = published.filter(|_| self.plan.lag.is_zero());
        let is_bounded = writer.region == reader.region && !writer.loses_records;
        let bounded = decisive.zip(self.plan.max_staleness).filter(|_| is_bounded);
        // An entry can be loaded from one that is itself as old as the bound.
        let levels = self.plan.depth(read.kind) as u32 + 1;
        let bounded = bounded.map(|(at, bound)| ("max_staleness", at + bound * levels));
        let repeated = self.plan.repeat_after.and_then(|delay| {
            let is_in_time = self.visible(change)? <= change.began + delay;
            let published = change.announced.filter(|_| is_in_time).or(published);
            let (_, arrived) = arrival(published?)?;
            Some(("repeat_after", arrived.max(reader.opened) + self.repeat_bound()?))
        });
        [decisive.and_then(arrival), bounded, repeated].into_iter().flatten()
    }

    /// Returns a time by which a running writer has published an invalidation of `kind` after the
    /// commit, and after that of each entry further in.
    fn published(&self, change: &Change, kind: Kind) -> Option<Duration> {
        let (lands, ended) = change.lands.zip(change.ended)?;
        if lands <= ended {
            return Some(ended);
        }
        let alone = republished(ended, lands).expect("commits land within 30 s");
        // Each later drop may have restarted the schedule of any of the entries.
        let drops = self.changes.iter().filter(|it| {
            (it.writer, it.failure) == (change.writer, Some(Failure::Unknown))
                && it.rows.start < change.rows.end
                && change.rows.start < it.rows.end
        });
        let drops = drops.filter_map(|it| it.ended).filter(|&dropped| dropped > ended);
        if self.plan.repeat_bytes.is_some() {
            // An outer entry's last repeat follows the flush of an inner cache. It also waits for an
            // overflow that begins before its first repeat.
            let is_outer = self.plan.depth(kind) > 0;
            let dropped = if is_outer { drops.max().unwrap_or(ended) + SECOND } else { ended };
            return Some(dropped + latest(OVERFLOW_DELAY + LAST_REPUBLISHED));
        }
        let last = ended + latest(LAST_REPUBLISHED);
        let restarted = |time| drops.clone().filter_map(move |dropped| republished(dropped, time));
        let mut due = restarted(lands).fold(alone, Duration::max).min(last);
        if drops.clone().any(|dropped| dropped < due) {
            for _ in 0..self.plan.depth(kind) {
                let own = republished(ended, due).unwrap_or(last);
                due = restarted(due).fold(own, Duration::max).min(last);
            }
        }
        Some(due)
    }
}

/// Returns by when a write that was `dropped` before `time` is published after it, if it still is.
fn republished(dropped: Duration, time: Duration) -> Option<Duration> {
    let (age, mut delays) = (time.checked_sub(dropped)?, REPUBLISHED_AFTER.into_iter());
    let seconds = delays.find(|&seconds| age <= seconds * SECOND * 9 / 10)?;
    Some(dropped + latest(seconds * SECOND))
}

/// A writer's clock may be 10% fast or slow, and it batches its repeats.
fn latest(delay: Duration) -> Duration {
    delay * 10 / 9 + 200 * MS
}

fn describe(read: &Read, change: &Change) -> String {
    let Read { reader, kind, row, began, value } = read;
    let Change { writer, way, announced, lands, ended, .. } = change;
    format!(
        "at {began:?}, service {reader} read {kind:?} {row} as of {:?}, without the change by \
         service {writer} ({way}, announced {announced:?}, landed {lands:?}, ended {ended:?})",
        Duration::from_nanos(value.version)
    )
}
