//! Vector clocks, which tell causally ordered events from concurrent ones.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

/// A map from actors to counters, partially ordered by causality.
///
/// An actor is a sequential source of events, identified by any 64-bit number. Each of its events
/// has a higher counter than the one before. A missing actor has the counter zero.
///
/// The text form lists `actor:counter` in hexadecimal, separated by commas. An empty clock is `0`.
///
/// A clock that was read from a causal namespace also carries receipts, which identify the key and
/// the writes that the read found. Cloning, [merging](Self::merge) and the text form keep them, the
/// latter as pairs with the counter zero. They play no part in comparisons. To show a clock to a
/// person, format it with `{:#}`, which omits them.
///
/// # Examples
///
/// ```
/// # use weft_proto::clock::vector::VectorClock;
/// let mut first = VectorClock::new();
/// first.increment(1);
/// let (mut left, mut right) = (first.clone(), first.clone());
/// left.increment(1);
/// right.increment(2);
/// assert!(first.happens_before(&left) && left.is_concurrent(&right));
///
/// left.merge(&right);
/// assert!(right < left);
/// assert_eq!(left.to_string(), "1:2,2:1");
/// ```
#[derive(Clone, Default)]
#[doc(alias = "VersionVector")]
pub struct VectorClock {
    /// Sorted by actor, without duplicates or zero counters, so equal clocks have equal entries.
    entries: Vec<(u64, u64)>,
    /// Sorted, without duplicates.
    receipts: Vec<[u64; 4]>,
}

/// The error returned when a text is not a [`VectorClock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid vector clock: entry {entry} is not `actor:counter` in hexadecimal; pass the clock \
     exactly as it was read, or `0` for an empty one"
)]
#[non_exhaustive]
pub struct ParseClockError {
    /// The position of the malformed entry, from one.
    pub entry: usize,
}

impl VectorClock {
    /// Returns an empty clock, which happens before every other.
    #[must_use]
    pub const fn new() -> Self {
        Self { entries: Vec::new(), receipts: Vec::new() }
    }

    /// Returns the counter of `actor`, or zero if it has none.
    #[must_use]
    pub fn get(&self, actor: u64) -> u64 {
        self.position(actor).map_or(0, |index| self.entries[index].1)
    }

    /// Records an event of `actor` and returns its counter, which saturates at `u64::MAX`.
    pub fn increment(&mut self, actor: u64) -> u64 {
        let counter = self.get(actor).saturating_add(1);
        match self.position(actor) {
            Ok(index) => self.entries[index].1 = counter,
            Err(index) => self.entries.insert(index, (actor, counter)),
        }
        counter
    }

    /// Raises each counter to that of `other`, so that this clock covers the events of both.
    #[doc(alias("update", "join"))]
    pub fn merge(&mut self, other: &Self) {
        self.extend(other.iter());
        other.receipts.iter().for_each(|&receipt| self.add_receipt(receipt));
    }

    #[doc(hidden)]
    pub fn add_receipt(&mut self, receipt: [u64; 4]) {
        if let Err(index) = self.receipts.binary_search(&receipt) {
            self.receipts.insert(index, receipt);
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn receipts(&self) -> &[[u64; 4]] {
        &self.receipts
    }

    /// Returns whether `other` covers all events of this clock, and at least one more.
    #[must_use]
    pub fn happens_before(&self, other: &Self) -> bool {
        self < other
    }

    /// Returns whether each clock has an event that the other lacks.
    #[must_use]
    pub fn is_concurrent(&self, other: &Self) -> bool {
        self.partial_cmp(other).is_none()
    }

    /// Returns the actors and their non-zero counters, in order of actor.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (u64, u64)> + '_ {
        self.entries.iter().copied()
    }

    /// Returns the number of actors with a non-zero counter.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether all counters are zero.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn position(&self, actor: u64) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&actor, |&(actor, _)| actor)
    }

    fn is_covered_by(&self, other: &Self) -> bool {
        self.iter().all(|(actor, counter)| counter <= other.get(actor))
    }
}

impl PartialEq for VectorClock {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for VectorClock {}

impl Hash for VectorClock {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.entries.hash(state);
    }
}

impl PartialOrd for VectorClock {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self.is_covered_by(other), other.is_covered_by(self)) {
            (true, true) => Some(Ordering::Equal),
            (true, false) => Some(Ordering::Less),
            (false, true) => Some(Ordering::Greater),
            (false, false) => None,
        }
    }
}

/// Adds pairs of actor and counter, keeping the highest counter of each actor.
impl Extend<(u64, u64)> for VectorClock {
    fn extend<I: IntoIterator<Item = (u64, u64)>>(&mut self, entries: I) {
        self.entries.extend(entries.into_iter().filter(|&(_, counter)| counter > 0));
        self.normalise();
    }
}

impl VectorClock {
    /// Separate from `extend`, so that the sort is compiled once and not for each iterator type.
    fn normalise(&mut self) {
        // The highest counter of an actor sorts first, and `dedup_by_key` keeps the first.
        self.entries.sort_unstable_by_key(|&(actor, counter)| (actor, !counter));
        self.entries.dedup_by_key(|&mut (actor, _)| actor);
    }
}

impl FromIterator<(u64, u64)> for VectorClock {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(entries: I) -> Self {
        let mut clock = Self::new();
        clock.extend(entries);
        clock
    }
}

impl fmt::Display for VectorClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("0");
        }
        // Earlier releases ignore pairs with the counter zero.
        let receipts = if f.alternate() { &[][..] } else { &self.receipts };
        let receipts = receipts.iter().flatten().map(|&word| (word, 0));
        for (index, (actor, counter)) in self.iter().chain(receipts).enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{actor:x}:{counter:x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for VectorClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VectorClock({self:#})")
    }
}

impl FromStr for VectorClock {
    type Err = ParseClockError;

    /// Parses the text form. Ignores a byte order mark and white space around the numbers.
    fn from_str(text: &str) -> Result<Self, ParseClockError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text == "0" {
            return Ok(Self::new());
        }
        let number = |text: &str| u64::from_str_radix(text.trim(), 16).ok();
        let pair = |text: &str| {
            let (actor, counter) = text.split_once(':')?;
            Some((number(actor)?, number(counter)?))
        };
        let entries = text.split(',').zip(1..);
        let pairs = entries.map(|(text, entry)| pair(text).ok_or(ParseClockError { entry }));
        let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
        let words: Vec<_> = pairs.iter().filter(|pair| pair.1 == 0).map(|pair| pair.0).collect();
        let mut receipts = words.as_chunks().0.to_vec();
        receipts.sort_unstable();
        receipts.dedup();
        Ok(Self { receipts, ..pairs.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Few actors and small counters, so that all four relations are frequent.
    fn counters() -> impl Strategy<Value = [u64; 3]> {
        prop::array::uniform3(0..3_u64)
    }

    fn clock_of(counters: [u64; 3]) -> VectorClock {
        [u64::MAX, 0, 7].into_iter().zip(counters).collect()
    }

    proptest! {
        #[test]
        fn order_matches_comparison_of_counters(a in counters(), b in counters()) {
            let is_at_most = |a: [u64; 3], b: [u64; 3]| a.iter().zip(b).all(|(&a, b)| a <= b);
            let (left, right) = (clock_of(a), clock_of(b));
            prop_assert_eq!(left == right, a == b);
            prop_assert_eq!(left <= right, is_at_most(a, b));
            prop_assert_eq!(left.happens_before(&right), is_at_most(a, b) && a != b);
            prop_assert_eq!(left.is_concurrent(&right), !is_at_most(a, b) && !is_at_most(b, a));
        }

        #[test]
        fn merge_takes_highest_counters(a in counters(), b in counters()) {
            let mut merged = clock_of(a);
            merged.merge(&clock_of(b));
            prop_assert_eq!(merged, clock_of([0, 1, 2].map(|index| a[index].max(b[index]))));
        }

        #[test]
        fn increment_advances_one_actor(a in counters()) {
            let mut clock = clock_of(a);
            prop_assert_eq!(clock.increment(0), a[1] + 1);
            prop_assert_eq!(clock, clock_of([a[0], a[1] + 1, a[2]]));
        }

        #[test]
        fn text_round_trips(entries in prop::collection::vec(any::<(u64, u64)>(), 0..4)) {
            let clock = VectorClock::from_iter(entries);
            prop_assert_eq!(clock.to_string().parse(), Ok(clock));
        }
    }

    #[test]
    fn receipts_survive_text_and_merging_but_do_not_affect_order() {
        let (plain, mut merged) = (VectorClock::from_iter([(1, 2)]), VectorClock::new());
        merged.merge(&"1:2,a:0,0:0,c:0,d:0".parse().unwrap());
        assert_eq!((&merged, merged.receipts()), (&plain, &[[0xa, 0, 0xc, 0xd]][..]));
        assert_eq!(merged.to_string(), "1:2,a:0,0:0,c:0,d:0");
        assert_eq!(format!("{merged:#} {merged:?}"), "1:2 VectorClock(1:2)");
    }

    #[test]
    fn parse_ignores_white_space_and_names_malformed_entry() {
        let expected = VectorClock::from_iter([(0xa, 1), (2, 0xff)]);
        assert_eq!("\u{feff} A:1, 2:ff\r\n".parse(), Ok(expected));
        for (text, entry) in [("", 1), ("1:2,", 2), ("1:2,3", 2), ("1:10000000000000000", 1)] {
            assert_eq!(text.parse::<VectorClock>(), Err(ParseClockError { entry }), "{text:?}");
        }
    }
}
