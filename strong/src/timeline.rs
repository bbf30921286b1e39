//! The ages of log entries, from which times to live continue after a state is loaded.
//!
//! A value records the entry that set its time to live. Each voter notes when entries were applied,
//! saves those ages, and learns from the other voters what it missed while it was down. Every age
//! is a lower bound, so no value expires early.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::anchor::Anchor;
use crate::row::{Row, RowKey, StoredValue};
use crate::txn::Key;

/// Marks are merged while that shortens no age by more than this fraction. A year of writes leaves
/// about 2,500 marks, and no input leaves more than 9,000.
const PRECISION_ONE_IN: i64 = 100;
/// The version of the saved form. A voter ignores any other, which only delays expiry.
const VERSION: u32 = 1;
/// The version of the [`Dates`] that follow the ages, where earlier releases ignore them.
const DATES_VERSION: u32 = 1;
/// The version of the [`Anchor`] that may follow the dates.
const ANCHOR_VERSION: u32 = 1;
/// The key of the row that carries the saved form to and from the disk. No value can have it.
pub(crate) const KEY: Key = Key(Bytes::new());

/// Pairs of an index, and the milliseconds for which the log has been committed up to it.
pub(crate) type Ages = Vec<(u64, u64)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    /// Indexes, each with the local time in milliseconds by which it was committed. Both rise.
    marks: Vec<(u64, i64)>,
}

impl Timeline {
    /// Removes the saved timeline from the rows of a directory. The downtime is not counted.
    pub(crate) fn take_saved(rows: &mut BTreeMap<RowKey, Row>, group: u64, now: Duration) -> Self {
        let mut timeline = Self::default();
        timeline.merge(Row::take_local(rows, KEY, (VERSION, group)).unwrap_or_default(), now);
        timeline
    }

    pub(crate) fn to_saved(&self, dates: &Dates, group: u64, now: Duration) -> Row {
        let saved = (self.ages(now), DATES_VERSION, dates);
        match dates.anchor {
            Some(anchor) => Row::local(KEY, (VERSION, group), &(saved, ANCHOR_VERSION, anchor)),
            None => Row::local(KEY, (VERSION, group), &saved),
        }
    }

    /// Notes that the log is committed up to `index`.
    pub(crate) fn mark(&mut self, index: u64, now: Duration) {
        if self.marks.last().is_none_or(|&(last, _)| last < index) {
            self.merge(vec![(index, 0)], now);
        }
    }

    pub(crate) fn ages(&self, now: Duration) -> Ages {
        self.marks.iter().map(|&(index, at)| (index, age_ms(at, now))).collect()
    }

    /// Adds ages, and keeps the higher one for each entry.
    pub(crate) fn merge(&mut self, ages: Ages, now: Duration) {
        // Rounded up, so that passing ages back and forth never raises them.
        let now = millis(now).saturating_add(1);
        let mut marks = std::mem::take(&mut self.marks);
        marks
            .extend(ages.into_iter().map(|(index, age)| (index, now.saturating_sub_unsigned(age))));
        marks.sort_by_key(|&(index, at)| (at, Reverse(index)));
        for (index, at) in marks {
            let tolerance = now.saturating_sub(at) / PRECISION_ONE_IN;
            match &mut self.marks[..] {
                [.., (last, _)] if *last >= index => {}
                [.., (_, before), last] if at.saturating_sub(*before) <= tolerance => {
                    *last = (index, at);
                }
                _ => self.marks.push((index, at)),
            }
        }
    }

    /// Returns what is left of a time to live that the entry at `index` has set.
    pub(crate) fn remaining_ms(&self, (ttl_ms, index): (u64, u64), now: Duration) -> u64 {
        let mark = self.marks.get(self.marks.partition_point(|&(marked, _)| marked < index));
        ttl_ms.saturating_sub(mark.map_or(0, |&(_, at)| age_ms(at, now)))
    }

    /// Replaces a row's time to live with what is left of it, for use in another group.
    pub(crate) fn deduct(&self, mut row: Row, now: Duration) -> Row {
        if let Row::Value(_, StoredValue { ttl: Some(ttl), .. }) = &mut row {
            ttl.0 = self.remaining_ms(*ttl, now);
        }
        row
    }
}

/// A timeline on the wall clock, from which an outage of all voters can be counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dates {
    /// Indexes, each with a Unix time in milliseconds by which the entry was in the log.
    pub(crate) marks: Vec<(u64, u64)>,
    /// The last entry whose age may omit an outage, because it comes from an earlier release or a
    /// recovery. `None` until the voter has caught up with a leader.
    pub(crate) undated: Option<u64>,
    #[serde(skip)]
    pub(crate) anchor: Option<Anchor>,
}

impl Dates {
    pub(crate) fn read_saved(rows: &BTreeMap<RowKey, Row>, group: u64) -> Self {
        type Saved = (Ages, u32, Dates);
        let row = rows.get(&RowKey::Value(KEY));
        let saved = row.and_then(|row| row.read_local::<Saved>((VERSION, group)));
        let Some((_, DATES_VERSION, mut dates)) = saved else { return Self::default() };
        let saved = row.and_then(|row| row.read_local::<(Saved, u32, Anchor)>((VERSION, group)));
        if let Some((_, ANCHOR_VERSION, anchor)) = saved {
            dates.anchor = Some(anchor);
        }
        // An earlier release has used the directory since, or the other voters ran one.
        let last = dates.marks.iter().map(|&(index, _)| index).max();
        let is_later = |row: &Row| matches!(row, Row::Value(_, it) if it.ttl.map(|it| it.1) > last);
        dates.undated = dates.undated.filter(|_| !rows.values().any(is_later));
        dates
    }

    /// Returns these dates with those of `ages`, if the Unix time is known.
    pub(crate) fn with(&self, mut ages: Ages, unix_time: Option<Duration>) -> Self {
        let Some(now) = unix_time else { return self.clone() };
        let (mut merged, now_ms) = (Timeline::default(), unix_ms(now));
        ages.extend(self.marks.iter().map(|&(index, at)| (index, now_ms.saturating_sub(at))));
        merged.merge(ages, now);
        let date = |(index, at)| (index, u64::try_from(at).unwrap_or(0));
        Self { marks: merged.marks.into_iter().map(date).collect(), ..*self }
    }
}

pub(crate) fn unix_ms(unix_time: Duration) -> u64 {
    millis(unix_time).unsigned_abs()
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

fn age_ms(at: i64, now: Duration) -> u64 {
    u64::try_from(millis(now).saturating_sub(at)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::Value;

    #[test]
    fn ages_stay_within_one_percent_however_often_they_are_saved() {
        const ENTRIES: u64 = 3_000;
        let (mut timeline, at) = (Timeline::default(), Duration::from_secs);
        for index in 1..=ENTRIES {
            timeline.merge(vec![(index, 0)], at(index));
            if index % 50 == 0 {
                let row = timeline.to_saved(&Dates::default(), 7, at(index));
                timeline = Timeline::take_saved(&mut [(row.key(), row)].into(), 7, at(index));
            }
        }
        assert!(timeline.marks.len() < 800, "{}", timeline.marks.len());
        for index in 1..=ENTRIES {
            let true_age = (ENTRIES - index) * 1_000;
            let age = u64::MAX - timeline.remaining_ms((u64::MAX, index), at(ENTRIES));
            assert!(age <= true_age && age + true_age / 100 + 2 >= true_age, "{age} of {true_age}");
        }
    }

    #[test]
    fn dates_version_1_follow_the_ages() {
        let bytes = Bytes::from_static(&[1, 7, 1, 5, 101, 1, 1, 5, 120, 1, 3]);
        let value = Value { bytes, revision: 0 };
        let row = Row::Value(KEY, StoredValue { value: value.clone(), ttl: None });
        let mut rows = BTreeMap::from([(row.key(), row.clone())]);
        let dates = Dates::read_saved(&rows, 7);
        assert_eq!(dates, Dates { marks: vec![(5, 120)], undated: Some(3), anchor: None });

        let later =
            Row::Value(Key::new("n", b"k").unwrap(), StoredValue { value, ttl: Some((9, 6)) });
        rows.insert(later.key(), later);
        assert_eq!(Dates::read_saved(&rows, 7).undated, None);
        let timeline = Timeline::take_saved(&mut rows, 7, Duration::ZERO);
        assert_eq!(timeline.to_saved(&dates, 7, Duration::from_millis(1)), row);
    }

    #[test]
    fn anchor_version_1_follows_the_dates() {
        let bytes = Bytes::from_static(&[1, 7, 0, 1, 0, 0, 1, 9, 30, 0, 40, 0, 20, 0]);
        let row = Row::Value(KEY, StoredValue { value: Value { bytes, revision: 0 }, ttl: None });
        let dates = Dates::read_saved(&[(row.key(), row.clone())].into(), 7);
        let [origin, since, first] = [30, 40, 20].map(Duration::from_secs);
        assert_eq!(dates.anchor, Some(Anchor { boot_id: 9, origin, since, first }));
        assert_eq!(Timeline::default().to_saved(&dates, 7, Duration::ZERO), row);
    }

    #[test]
    fn version_1_is_read_only_by_its_own_group() {
        let value = Value { bytes: Bytes::from_static(&[1, 7, 2, 5, 101, 9, 41]), revision: 0 };
        let row = Row::Value(KEY, StoredValue { value, ttl: None });
        for (group, expected) in [(7, [400, 460, 500]), (8, [500; 3])] {
            let (rows, now) = (&mut [(row.key(), row.clone())].into(), Duration::ZERO);
            let timeline = Timeline::take_saved(rows, group, now);
            assert_eq!([5, 6, 10].map(|index| timeline.remaining_ms((500, index), now)), expected);
            assert!(rows.is_empty());
        }
    }
}
