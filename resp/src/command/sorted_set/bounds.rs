//! Parses intervals of ranks, scores or members, and resolves them to ranks.

use std::ops::Range;

use crate::command::{Error, args};
use crate::keyspace::SortedSet;
use crate::protocol::parse_f64;

/// The quantity that an interval bounds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

pub(super) enum Interval<'a> {
    Rank(i64, i64),
    Score(Bound<f64>, Bound<f64>),
    Lex(Bound<Lex<'a>>, Bound<Lex<'a>>),
}

pub(super) struct Bound<T> {
    value: T,
    is_exclusive: bool,
}

/// A member, or one of the infinities `-` and `+`. The order of the variants is significant.
#[derive(PartialEq, PartialOrd)]
pub(super) enum Lex<'a> {
    Lowest,
    Member(&'a [u8]),
    Highest,
}

impl<'a> Interval<'a> {
    pub(super) fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        match by {
            By::Rank => Ok(Self::Rank(args::integer(min)?, args::integer(max)?)),
            By::Score => match (score_bound(min), score_bound(max)) {
                (Some(min), Some(max)) => Ok(Self::Score(min, max)),
                _ => Err(Error::fixed("ERR min or max is not a float")),
            },
            By::Lex => match (lex_bound(min), lex_bound(max)) {
                (Some(min), Some(max)) => Ok(Self::Lex(min, max)),
                _ => Err(Error::fixed("ERR min or max not valid string range item")),
            },
        }
    }

    /// Returns the ranks of the members in the interval.
    ///
    /// As in Redis, an interval of members is meaningful only if all scores are equal.
    pub(super) fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let (start, end) = match self {
            Self::Rank(start, end) => return args::range(*start, *end, set.len()),
            Self::Score(min, max) => (
                set.partition_point(|_, score| !min.admits_as_min(&score)),
                set.partition_point(|_, score| max.admits_as_max(&score)),
            ),
            Self::Lex(min, max) => (
                set.partition_point(|member, _| !min.admits_as_min(&Lex::Member(member))),
                set.partition_point(|member, _| max.admits_as_max(&Lex::Member(member))),
            ),
        };
        start..end.max(start)
    }
}

impl<T: PartialOrd> Bound<T> {
    fn admits_as_min(&self, value: &T) -> bool {
        if self.is_exclusive { *value > self.value } else { *value >= self.value }
    }

    fn admits_as_max(&self, value: &T) -> bool {
        if self.is_exclusive { *value < self.value } else { *value <= self.value }
    }
}

/// Redis parses bounds more leniently than scores: it reads an empty one as zero, skips leading
/// white space, and rounds an overflow to infinity.
fn score_bound(arg: &[u8]) -> Option<Bound<f64>> {
    let (text, is_exclusive) = arg.strip_prefix(b"(").map_or((arg, false), |rest| (rest, true));
    if text.is_empty() {
        return Some(Bound { value: 0.0, is_exclusive });
    }
    let text = text.trim_ascii_start();
    let value = parse_f64(text).or_else(|| str::from_utf8(text).ok()?.parse().ok())?;
    (!value.is_nan()).then_some(Bound { value, is_exclusive })
}

fn lex_bound(arg: &[u8]) -> Option<Bound<Lex<'_>>> {
    let (value, is_exclusive) = match arg {
        b"-" => (Lex::Lowest, true),
        b"+" => (Lex::Highest, true),
        [b'(', member @ ..] => (Lex::Member(member), true),
        [b'[', member @ ..] => (Lex::Member(member), false),
        _ => return None,
    };
    Some(Bound { value, is_exclusive })
}
