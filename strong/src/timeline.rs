//! The ages of log entries, from which times to live continue after a state is loaded.
//!
//! A value records the entry that set its time to live. Each voter notes when entries were applied,
//! saves those ages, and learns from the other voters what it missed while it was down. Every age
//! is a lower bound that was measured on monotonic clocks, so no value expires early.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::row::{Row, RowKey, StoredValue};
use crate::txn::Key;

/// Marks are merged while that shortens no age by more than this fraction. A year of writes leaves
/// about 2,000 marks, and no input leaves more than 9,000.
const PRECISION_ONE_IN: i64 = 100;
/// The version of the saved form. A voter ignores any other, which only delays expiry.
const VERSION: u32 = 1;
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

    pub(crate) fn to_saved(&self, group: u64, now: Duration) -> Row {
        Row::local(KEY, (VERSION, group), &self.ages(now))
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
                let row = timeline.to_saved(7, at(index));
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
