//! Checks reads against the database's commits and the results of the services' calls.
//!
//! A read may miss a commit until a guarantee rules that out. All times are true times.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::database::Failure;
use super::plan::{MS, Plan, Repeat, SECOND, SLOW_QUERY};
use super::schema::{Kind, Row, UNCOMMITTED, Value, Way, team};
use crate::sim::links::nanos;

/// The documented seconds after which a write with an unknown outcome is published again.
const REPUBLISHED_AFTER: [u32; 7] = [1, 2, 4, 8, 16, 34, 36];
const LAST_REPUBLISHED: Duration = Duration::from_secs(36);
/// The documented time for which an overflow of the writes in doubt delays the last of those.
const OVERFLOW_DELAY: Duration = Duration::from_secs(10);
/// The documented time from a writer's death until the changes that it had committed are fresh.
const AFTER_DEATH: Duration = Duration::from_secs(10);
/// The same, from a commit that lands later.
const AFTER_LATE_COMMIT: Duration = Duration::from_secs(15);
/// Replaces that without the default repeat, which divides the longest pause between two rounds.
const AFTER_UNREPEATED_COMMIT: Duration = Duration::from_secs(21);
/// The documented time from a commit until the default repeat has removed the replicas' old value.
const AFTER_COMMIT: Duration = Duration::from_secs(7);
/// The documented interval at which a write that stays open is published.
const OPEN_WRITE_INTERVAL: Duration = Duration::from_secs(30);
/// The documented default time to live.
const TIME_TO_LIVE: Duration = Duration::from_secs(300);
/// The documented number of loads outside a write's task that stay private.
const PRIVATE_LOADS: usize = 8;

/// The checker's record of one service.
#[derive(Debug, Default)]
pub(super) struct Caller {
    pub(super) region: usize,
    pub(super) started: Duration,
    pub(super) ready: Option<Duration>,
    /// Whether it runs until the end.
    pub(super) stays: bool,
    /// When it was killed, or had left.
    pub(super) stopped: Option<Duration>,
    /// From when its writes may stop waiting for an acknowledgement, because it reaches no peer.
    pub(super) unanswered: Option<Duration>,
    /// When it created each cache.
    pub(super) opened: [Option<Duration>; 2],
    /// Whether it has no repeats and no time to live.
    pub(super) is_released: bool,
    /// Whether it may be killed with unsent records, which `max_staleness` does not cover.
    pub(super) loses_records: bool,
}

/// One attempt to change the database.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) writer: usize,
    pub(super) rows: Range<Row>,
    pub(super) way: Way,
    pub(super) began: Duration,
    /// Whether it was documented to have intents when its commit was submitted.
    pub(super) has_intents: bool,
    /// Whether it was submitted without an acknowledgement, by a writer that was cut off.
    pub(super) is_cut_off: bool,
    /// When a peer had acknowledged the invalidations that it made before its commit.
    pub(super) invalidated_early: Option<Duration>,
    pub(super) lands: Option<Duration>,
    /// When the writer had ended or dropped all of its writes and invalidations.
    pub(super) ended: Option<Duration>,
    /// Unknown also while it runs, and if it was cancelled.
    pub(super) failure: Option<Failure>,
    /// Whether it reported that it had stored the new value of its innermost entry.
    pub(super) is_stored: bool,
    /// The writer's [count of loads](Checker::count_load) when it began.
    earlier_loads: usize,
    /// Whether another task read through its transaction, after the private loads were used up.
    is_exposed: bool,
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
    /// Whether the call may accept a value that was loaded without its tag.
    pub(super) is_plain: bool,
}

/// The connection of an open transaction.
#[derive(Clone, Copy)]
pub(super) struct Connection {
    /// The index of its change.
    pub(super) change: usize,
    /// Whether it has moved out of the task that began the write.
    pub(super) is_spawned: bool,
}

pub(super) struct Checker {
    plan: Plan,
    pub(super) callers: Vec<Caller>,
    pub(super) changes: Vec<Change>,
    /// By writer and reader, oldest first.
    receipts: BTreeMap<(usize, usize), Vec<Receipt>>,
    /// By service and the first row of a team.
    loads: BTreeMap<(usize, Row), usize>,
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
            loads: BTreeMap::new(),
            connected_since: Some(Duration::ZERO),
            findings: BTreeMap::new(),
        }
    }

    /// Returns the index of the new change.
    pub(super) fn begin_change(
        &mut self,
        writer: usize,
        way: Way,
        row: Row,
        now: Duration,
    ) -> usize {
        self.changes.push(Change {
            writer,
            rows: way.rows(row),
            way,
            began: now,
            has_intents: false,
            is_cut_off: false,
            invalidated_early: None,
            lands: None,
            ended: None,
            failure: Some(Failure::Unknown),
            is_stored: false,
            earlier_loads: self.loads.get(&(writer, team(row).start)).copied().unwrap_or(0),
            is_exposed: false,
        });
        self.changes.len() - 1
    }

    /// Counts a load of any entry of the row's team, and returns their number on that service.
    pub(super) fn count_load(&mut self, service: usize, row: Row) -> usize {
        let loads = self.loads.entry((service, team(row).start)).or_default();
        *loads += 1;
        *loads
    }

    /// Counts a load within the transaction of a change. Returns `false` if that has ended.
    pub(super) fn count_uncommitted_load(
        &mut self,
        connection: Connection,
        is_plain: bool,
    ) -> bool {
        let Connection { change: index, is_spawned } = connection;
        let loads = self.count_load(self.changes[index].writer, self.changes[index].rows.start);
        let change = &mut self.changes[index];
        // The guard of a tag cannot recognise a load that names none.
        let is_unrecognised = is_plain && change.way == Way::Tag;
        let has_no_private_loads = loads - change.earlier_loads > PRIVATE_LOADS;
        change.is_exposed |= is_spawned && (is_unrecognised || has_no_private_loads);
        change.ended.is_none()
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
        if let Some(index) = read.value.version.checked_sub(UNCOMMITTED) {
            let change = &self.changes[index as usize];
            if !change.is_exposed || change.ended.is_some_and(|ended| ended < read.began) {
                let text = || format!("{read:?} got the row of {change:?}");
                self.findings.entry("uncommitted").or_insert_with(text);
            }
        }
        let finding = self.missed(read).find_map(|change| {
            let deadlines = self.deadlines(change, read).filter(|_| self.is_covered(change, read));
            let expiry = self.expiry(change, read).map(|due| ("time to live", due));
            let (rule, due) = deadlines.chain(expiry).find(|&(_, due)| due < read.began)?;
            Some((rule, format!("{}, due at {due:?}", describe(read, change))))
        });
        if let Some((rule, text)) = finding {
            self.findings.entry(rule).or_insert(text);
        }
    }

    /// Describes a change that an invalidation must bring to the reader, if the value lacks one.
    pub(super) fn difference(&self, read: &Read) -> Option<String> {
        let covered = self.missed(read).filter(|change| self.is_covered(change, read));
        covered.last().map(|change| describe(read, change))
    }

    /// Returns whether the value lacks a change that its expiry must bring.
    pub(super) fn must_expire(&self, read: &Read) -> bool {
        self.missed(read).any(|change| self.expiry(change, read).is_some())
    }

    /// Returns the rows that a query may still see without a change that has been submitted.
    pub(super) fn unsettled_rows(&self, now: Duration) -> BTreeSet<Row> {
        let pending = self.changes.iter().filter(|change| self.visible(change) > Some(now));
        pending.flat_map(|change| change.rows.clone()).collect()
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
        self.plan.repeat_delay().map(|delay| delay * 5 / 4 + 200 * MS)
    }

    fn visible(&self, change: &Change) -> Option<Duration> {
        change.lands.map(|lands| lands + self.plan.lag)
    }

    fn missed(&self, read: &Read) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(|change| {
            change.rows.contains(&read.row)
                && change.lands.is_some_and(|lands| nanos(lands) > read.value.version)
        })
    }

    /// Returns `false` in the documented cases in which only a time to live ends the staleness.
    fn is_covered(&self, change: &Change, read: &Read) -> bool {
        let misses_tag = read.is_plain && change.way == Way::Tag;
        if change.way == Way::Bypass || change.is_cut_off || misses_tag {
            return false;
        }
        // Without a repeat, a load after the only invalidation may cache the old value.
        let is_early = change.invalidated_early.is_some();
        if self.plan.lag.is_zero() && !is_early {
            return true;
        }
        let reader = &self.callers[read.reader];
        if reader.is_released {
            return false;
        }
        // By default, a new cache does not make up for the repeats of the records that it missed.
        let opened = reader.opened[..=read.kind.cache()].iter();
        let first_record = if is_early { Some(change.began) } else { change.lands };
        self.plan.repeat != Repeat::Unset
            || opened.clone().all(|&opened| opened < first_record)
            || opened.clone().all(|&opened| opened > self.visible(change))
    }

    /// Returns by when every value without the change has expired, if values expire.
    fn expiry(&self, change: &Change, read: &Read) -> Option<Duration> {
        let Plan { leases, slews, query_max, drill, .. } = self.plan;
        if leases || self.callers[read.reader].is_released {
            return None;
        }
        let load_max = if drill.is_some() { query_max } else { SLOW_QUERY };
        let lifetime = (TIME_TO_LIVE + load_max) * 10 / if slews { 9 } else { 10 };
        let levels = self.plan.depth(read.kind) as u32 + 1;
        Some(self.visible(change)? + lifetime * levels)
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
        // A job may leave before it has published a late commit.
        let is_published = writer.stays || !writer.loses_records && change.lands <= change.ended;
        let is_bounded = writer.region == reader.region && is_published;
        let bounded = decisive.zip(self.plan.max_staleness).filter(|_| is_bounded);
        // An entry can be loaded from one that is itself as old as the bound.
        let levels = self.plan.depth(read.kind) as u32 + 1;
        let bounded = bounded.map(|(at, bound)| ("max_staleness", at + bound * levels));
        let repeated = self.plan.repeat_delay().and_then(|delay| {
            let is_in_time = self.visible(change)? <= change.began + delay;
            let published = change.invalidated_early.filter(|_| is_in_time).or(published);
            let (_, arrived) = arrival(published?)?;
            Some(("repeat", self.after_repeat(arrived, reader)?))
        });
        let timed = [
            ("healthy mesh", self.due_in_healthy_mesh(change, read)),
            ("killed writer", self.due_after_death(change, read)),
            ("open write", self.due_while_open(change, read)),
        ];
        let timed = timed.into_iter().filter_map(|(rule, due)| Some((rule, due?)));
        [decisive.and_then(arrival), bounded, repeated].into_iter().flatten().chain(timed)
    }

    /// Returns by when the reader has repeated a record that `arrived`, and cleared its new caches.
    fn after_repeat(&self, arrived: Duration, reader: &Caller) -> Option<Duration> {
        let opened =
            reader.opened.into_iter().flatten().filter(|_| self.plan.repeat != Repeat::Unset);
        Some(opened.fold(arrived, Duration::max) + self.repeat_bound()?)
    }

    /// Returns the deadline between two of the first servers, if the network loses nothing.
    fn due_in_healthy_mesh(&self, change: &Change, read: &Read) -> Option<Duration> {
        let is_healthy =
            self.plan.loss == 0.0 && self.reachable_since(change, read)? < change.began;
        let is_settled = change.writer.max(read.reader) < self.plan.peers;
        if !is_healthy || !is_settled || !self.callers[change.writer].stays {
            return None;
        }
        let published = change.invalidated_early.or_else(|| self.published(change, read.kind))?;
        let repeated =
            self.after_repeat(published, &self.callers[read.reader]).unwrap_or(published);
        // A slow response of the database delays the record.
        Some((change.lands? + AFTER_COMMIT).max(repeated + 200 * MS))
    }

    /// Returns the deadline of a change whose writer has been killed or has left.
    fn due_after_death(&self, change: &Change, read: &Read) -> Option<Duration> {
        let stopped = self.callers[change.writer].stopped.filter(|_| change.has_intents)?;
        let since = stopped.max(self.reachable_since(change, read)?);
        let visible = self.visible(change)?;
        let due = if visible <= stopped + SECOND {
            since + AFTER_DEATH
        } else if self.plan.repeat_bytes.is_some() {
            // The flush that replaces the writes in doubt has its own, later rounds.
            since + latest(OVERFLOW_DELAY + LAST_REPUBLISHED)
        } else if self.has_default_repeats(read) {
            since.max(visible) + AFTER_LATE_COMMIT
        } else {
            since.max(visible) + AFTER_UNREPEATED_COMMIT
        };
        Some(due.max(self.after_repeat(since, &self.callers[read.reader]).unwrap_or(due)))
    }

    /// Returns the deadline of a change whose write stays open after its commit.
    fn due_while_open(&self, change: &Change, read: &Read) -> Option<Duration> {
        let since = self.visible(change)?.max(self.reachable_since(change, read)?);
        let due = since + latest(OPEN_WRITE_INTERVAL);
        (change.has_intents && change.ended.is_none_or(|ended| due < ended)).then_some(due)
    }

    fn has_default_repeats(&self, read: &Read) -> bool {
        self.plan.repeat == Repeat::Unset
            && self.plan.repeats_everything()
            && !self.callers[read.reader].is_released
    }

    /// Returns since when the writer's region can reach the reader, if that is known.
    fn reachable_since(&self, change: &Change, read: &Read) -> Option<Duration> {
        let is_near = self.callers[change.writer].region == self.callers[read.reader].region;
        // Gateways take an unstated time to reconnect.
        self.connected_since.filter(|since| is_near || since.is_zero())
    }

    /// Returns a time by which a running writer has published an invalidation of `kind` after the
    /// commit, and after that of each entry further in.
    fn published(&self, change: &Change, kind: Kind) -> Option<Duration> {
        let (lands, ended) = change.lands.zip(change.ended)?;
        if matches!(change.way, Way::Early | Way::Bypass) {
            return None;
        }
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
    let Read { reader, kind, row, began, value, .. } = read;
    let Change { writer, way, began: start, lands, ended, .. } = change;
    format!(
        "at {began:?}, service {reader} read {kind:?} {row} as of {:?}, without the change by \
         service {writer} ({way:?}, began {start:?}, landed {lands:?}, ended {ended:?})",
        Duration::from_nanos(value.version)
    )
}
