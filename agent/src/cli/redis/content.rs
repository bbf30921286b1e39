//! A key's value, in a form that is equal on both sides.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::stream::{Bytes, Stream};

/// How far two deadlines may differ, which covers the time that a write takes to arrive.
const TOLERANCE: Duration = Duration::from_secs(2);

pub(super) struct Record {
    pub(super) content: Content,
    /// The TTL at some time in a period. This host's clock times it, whatever those of the servers say.
    pub(super) ttl: Option<(Duration, Range<Instant>)>,
}

/// A key that must be written, with what the target has now.
pub(super) struct Change<'a> {
    pub(super) key: &'a [u8],
    pub(super) old: Option<Record>,
    pub(super) new: Record,
}

#[derive(PartialEq)]
pub(super) enum Content {
    String(Bytes),
    List(Vec<Bytes>),
    Set(BTreeSet<Bytes>),
    Hash(BTreeMap<Bytes, Bytes>),
    SortedSet(BTreeMap<Bytes, f64>),
    Stream(Stream),
    /// Says what Weft lacks.
    Unsupported(String),
}

impl Record {
    pub(super) fn remaining(&self) -> Option<Duration> {
        self.ttl.as_ref().map(|(ttl, period)| ttl.saturating_sub(period.start.elapsed()))
    }

    /// Describes how a copy differs, if it does.
    pub(super) fn difference(&self, copy: Option<&Self>) -> Option<&'static str> {
        let Some(copy) = copy else {
            return (self.remaining() != Some(Duration::ZERO)).then_some("the target lacks it");
        };
        let periods = self.ttl.iter().chain(&copy.ttl).map(|(_, period)| period.end - period.start);
        let is_ttl_equal = match (self.remaining(), copy.remaining()) {
            (Some(own), Some(its)) => own.abs_diff(its) <= TOLERANCE + periods.sum::<Duration>(),
            (own, its) => own == its,
        };
        let ttl = (!is_ttl_equal).then_some("the TTLs differ");
        (self.content != copy.content).then_some("the values differ").or(ttl)
    }

    /// Returns whether a copy may have expired already.
    pub(super) fn is_expiring(&self) -> bool {
        self.remaining().is_some_and(|remaining| remaining < TOLERANCE)
    }
}
