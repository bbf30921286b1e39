//! Causal context of a replica: the records whose effect its values reflect.
//!
//! Anti-entropy uses it to distinguish a deleted value from one that never arrived: a replica that
//! has seen the record but lacks the value knows that it was deleted. An incomplete context is
//! safe, since at worst a deleted value reappears until the next round with a replica that knows of
//! the deletion. A context that claims too much loses values.
//!
//! Only the streams that wrote to the namespace are sent and saved. Writers that are long gone are
//! pruned, and a [`Floor`] takes their place.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::range_set::RangeSet;
use weft_proto::wire::value::RecordRange;

use super::floor::Floor;

/// The most writers, about 150 MB. Further ones are not recorded. Pruning keeps a context far below
/// this, unless that many writers have values.
const WRITERS_MAX: usize = 1 << 20;
/// The most ranges per stream, so that an insertion moves at most 256 KiB. Beyond this, the upper
/// half is dropped.
const RANGES_MAX: usize = 16_384;

/// Identifies a record by its stream and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dot {
    pub(super) origin: Origin,
    pub(super) seq: u64,
}

/// What a replica knows of a stream that has written to the namespace.
#[derive(Clone, Debug, Default)]
pub(super) struct Writer {
    pub(super) seqs: RangeSet,
    /// The highest known version when the writer was found to be gone and without values, or zero.
    /// No write in `seqs` has a higher one.
    drained_at: u64,
    /// Whether `seqs` includes the stream's final record. Only merged namespaces record this.
    pub(super) is_closed: bool,
}

/// One range of a [`Writer`] with its other fields, as it is sent and saved.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriterRange {
    pub(super) records: RecordRange,
    pub(super) drained_at: u64,
    pub(super) is_closed: bool,
}

/// The sequence numbers that a replica has seen, by stream.
#[derive(Clone, Debug, Default)]
pub(super) struct CausalContext {
    writers: BTreeMap<Origin, Writer>,
    /// The other streams that the node tracks. A first write moves one to `writers`.
    bystanders: BTreeMap<Origin, RangeSet>,
    pub(super) floor: Floor,
    /// Whether writers will be pruned once they are old enough, so that a snapshot must keep their
    /// ages.
    pub(super) awaits_pruning: bool,
    /// Records that count as unseen for now. See [`restored_deadlines`](super::restored_deadlines).
    excluded: BTreeSet<Dot>,
}

/// A replica's causal context, and the highest version that it knows.
#[derive(Clone, Debug, Default)]
pub(super) struct CausalState {
    pub(super) context: CausalContext,
    pub(super) highest_version: u64,
    /// After an unfinished copy, the version above which the replica has only some values.
    pub(super) partial_above: Option<u64>,
}

impl Dot {
    /// The span of all records.
    pub(super) const ALL: Range<Self> = Self::filled(0)..Self::filled(u64::MAX);

    const fn filled(number: u64) -> Self {
        Self { origin: Origin { peer: PeerId(number), boot: Boot(number) }, seq: number }
    }
}

impl Writer {
    fn insert(&mut self, lo: u64, hi: u64) {
        if self.drained_at > 0 && self.seqs.gaps(lo, hi).next().is_some() {
            self.drained_at = 0;
        }
        insert_bounded(&mut self.seqs, lo, hi);
    }
}

impl WriterRange {
    pub(super) const fn start(&self) -> Dot {
        Dot { origin: self.records.0, seq: self.records.1 }
    }
}

impl CausalContext {
    pub(super) fn contains(&self, dot: Dot) -> bool {
        self.lists(dot) && !self.excluded.contains(&dot)
    }

    /// Returns whether a write that counts as unseen may have been seen and pruned.
    pub(super) fn may_have_pruned(&self, dot: Dot, version: u64) -> bool {
        self.floor.covers(dot.origin, version) && !self.lists(dot)
    }

    /// Returns whether a snapshot must record the floor and the ages of writers.
    pub(super) const fn is_pruned(&self) -> bool {
        self.floor.version > 0 || self.awaits_pruning
    }

    pub(super) fn writer_count(&self) -> usize {
        self.writers.len()
    }

    /// Returns whether half of a limit is used, which is still so after records were dropped.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.writers.len() >= WRITERS_MAX / 2
            || self.writers.values().any(|writer| writer.seqs.ranges() >= RANGES_MAX / 2)
    }

    /// Makes a record count as unseen until it is [readmitted](Self::readmit).
    pub(super) fn exclude(&mut self, dot: Dot) {
        self.excluded.insert(dot);
    }

    pub(super) fn readmit(&mut self, dot: Dot) {
        self.excluded.remove(&dot);
    }

    /// Removes [excluded](Self::exclude) records for good.
    pub(super) fn forget(&mut self, mut dots: Vec<Dot>) {
        dots.sort_unstable();
        for dots in dots.chunk_by(|dot, next| dot.origin == next.origin) {
            let mut holes = RangeSet::new();
            for &dot in dots {
                holes.insert(dot.seq, dot.seq);
                self.readmit(dot);
            }
            if let Some(Writer { seqs, .. }) = self.writers.get_mut(&dots[0].origin) {
                let old = std::mem::take(seqs);
                let kept = old.iter().flat_map(|(lo, hi)| holes.gaps(lo, hi));
                kept.for_each(|(lo, hi)| insert_bounded(seqs, lo, hi));
            }
        }
    }

    /// Adds records that may include writes to the namespace.
    pub(super) fn insert(&mut self, (origin, lo, hi): RecordRange) {
        if let Some(writer) = self.writer(origin) {
            writer.insert(lo, hi);
        }
    }

    /// Adds records of which none is a write to the namespace.
    pub(super) fn insert_unrelated(&mut self, (origin, lo, hi): RecordRange) {
        match self.writers.get_mut(&origin) {
            Some(writer) => writer.insert(lo, hi),
            None => insert_bounded(self.bystanders.entry(origin).or_default(), lo, hi),
        }
    }

    /// Adds a range of another context.
    pub(super) fn absorb(&mut self, range: WriterRange) {
        let WriterRange { records: (origin, lo, hi), drained_at, is_closed } = range;
        let is_new = !self.writers.contains_key(&origin);
        let Some(writer) = self.writer(origin) else { return };
        let before = writer.drained_at;
        writer.insert(lo, hi);
        writer.is_closed |= is_closed;
        let has_grown = writer.drained_at != before;
        if drained_at > 0 && (is_new || has_grown) {
            writer.drained_at = before.max(drained_at);
        }
    }

    /// Makes a stream count as a writer, if any of its records were seen.
    pub(super) fn promote(&mut self, origin: Origin) {
        if self.bystanders.contains_key(&origin) {
            self.writer(origin);
        }
    }

    /// Notes that a stream has ended with record `last`.
    pub(super) fn close(&mut self, origin: Origin, last: u64) {
        if let Some(writer) = self.writers.get_mut(&origin) {
            writer.is_closed |= writer.seqs.last() >= Some(last);
        }
    }

    /// Drops the streams that never wrote, except those to `keep`. Unless the namespace
    /// `has_writes`, that includes the streams that merely count as writers.
    pub(super) fn retain_bystanders(&mut self, has_writes: bool, keep: impl Fn(Origin) -> bool) {
        self.bystanders.retain(|&origin, _| keep(origin));
        if !has_writes {
            self.writers.retain(|&origin, _| keep(origin));
        }
    }

    /// Updates which writers are drained. `is_drained` receives them in order, each with whether it
    /// is closed.
    pub(super) fn mark_drained(
        &mut self,
        highest_version: u64,
        mut is_drained: impl FnMut(Origin, bool) -> bool,
    ) {
        for (&origin, writer) in &mut self.writers {
            let dots = Dot { origin, seq: 0 }..=Dot { origin, seq: u64::MAX };
            // The value of an excluded record may be copied back.
            if !is_drained(origin, writer.is_closed) || self.excluded.range(dots).next().is_some() {
                writer.drained_at = 0;
            } else if writer.drained_at == 0 {
                writer.drained_at = highest_version;
            }
        }
    }

    /// Returns the version at which each drained writer became so.
    pub(super) fn drained_versions(&self) -> Vec<u64> {
        self.writers.values().map(|writer| writer.drained_at).filter(|&at| at > 0).collect()
    }

    /// Replaces the writers that were drained up to `version` with the floor.
    pub(super) fn prune(&mut self, version: u64) {
        self.writers.retain(|&origin, writer| {
            let is_pruned = (1..=version).contains(&writer.drained_at);
            if is_pruned {
                self.floor.raise(origin, writer.drained_at);
            }
            !is_pruned
        });
    }

    pub(super) fn insert_dot(&mut self, dot: Dot) {
        if !self.contains(dot) {
            self.insert((dot.origin, dot.seq, dot.seq));
        }
    }

    /// Returns the parts of a range that were seen.
    pub(super) fn ranges_within(
        &self,
        (origin, lo, hi): RecordRange,
    ) -> impl Iterator<Item = (u64, u64)> {
        let ranges = self.seqs_of(origin).into_iter().flat_map(RangeSet::iter);
        ranges.map(move |(from, to)| (from.max(lo), to.min(hi))).filter(|(from, to)| from <= to)
    }

    /// Returns the first record in a range that was not seen.
    pub(super) fn first_gap(&self, (origin, lo, hi): RecordRange) -> Option<Dot> {
        let gap = self.seqs_of(origin).map_or(Some((lo, hi)), |seqs| seqs.gaps(lo, hi).next());
        gap.map(|(seq, _)| Dot { origin, seq })
    }

    /// Returns the generations of `peer` that have written, oldest first.
    pub(super) fn generations_of(
        &self,
        peer: PeerId,
    ) -> impl DoubleEndedIterator<Item = (Origin, &Writer)> {
        let [first, last] = [u64::MIN, u64::MAX].map(|boot| Origin { peer, boot: Boot(boot) });
        self.writers.range(first..=last).map(|(&origin, writer)| (origin, writer))
    }

    /// Adds the records that count as seen in `other`, and prunes up to the higher floor.
    pub(super) fn merge(&mut self, other: &Self) {
        other.ranges_in(Dot::ALL).for_each(|range| self.absorb(range));
        self.floor.merge(other.floor);
        self.prune(self.floor.version);
    }

    /// Returns the writers' ranges in order, cut to `span`.
    pub(super) fn ranges_in(&self, span: Range<Dot>) -> impl Iterator<Item = WriterRange> {
        let Range { start, end } = span;
        let writers = self.writers.range(start.origin..).take_while(move |it| *it.0 <= end.origin);
        writers.flat_map(move |(&origin, &Writer { ref seqs, drained_at, is_closed })| {
            let first = if origin == start.origin { start.seq } else { 0 };
            let last = if origin == end.origin { end.seq.checked_sub(1) } else { Some(u64::MAX) };
            seqs.iter()
                .filter_map(move |(lo, hi)| Some((origin, lo.max(first), hi.min(last?))))
                .filter(|(_, lo, hi)| lo <= hi)
                .flat_map(|records| self.without_excluded(records))
                .map(move |records| WriterRange { records, drained_at, is_closed })
        })
    }

    /// Returns all ranges, ordered by stream and sequence number.
    pub(super) fn ranges(&self) -> impl Iterator<Item = RecordRange> + '_ {
        self.ranges_in(Dot::ALL).map(|range| range.records)
    }

    fn lists(&self, dot: Dot) -> bool {
        self.writers.get(&dot.origin).is_some_and(|writer| writer.seqs.contains(dot.seq))
    }

    fn seqs_of(&self, origin: Origin) -> Option<&RangeSet> {
        self.writers
            .get(&origin)
            .map(|writer| &writer.seqs)
            .or_else(|| self.bystanders.get(&origin))
    }

    /// Returns a writer, which is added if there is capacity.
    fn writer(&mut self, origin: Origin) -> Option<&mut Writer> {
        if self.writers.len() >= WRITERS_MAX {
            return self.writers.get_mut(&origin);
        }
        Some(self.writers.entry(origin).or_insert_with(|| Writer {
            seqs: self.bystanders.remove(&origin).unwrap_or_default(),
            ..Writer::default()
        }))
    }

    /// Splits a range at the excluded records.
    fn without_excluded(&self, (origin, lo, hi): RecordRange) -> impl Iterator<Item = RecordRange> {
        let holes = self.excluded.range(Dot { origin, seq: lo }..=Dot { origin, seq: hi });
        let mut next = Some(lo);
        holes.map(|hole| Some(hole.seq)).chain([None]).filter_map(move |hole| {
            let start = std::mem::replace(&mut next, hole.and_then(|seq| seq.checked_add(1)))?;
            let end = hole.map_or(Some(hi), |seq| seq.checked_sub(1))?;
            (start <= end).then_some((origin, start, end))
        })
    }
}

fn insert_bounded(seqs: &mut RangeSet, lo: u64, hi: u64) {
    seqs.insert(lo, hi);
    if seqs.ranges() > RANGES_MAX {
        let mut kept = RangeSet::new();
        seqs.iter().take(RANGES_MAX / 2).for_each(|(lo, hi)| kept.insert(lo, hi));
        *seqs = kept;
    }
}
