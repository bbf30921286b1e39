//! Delivery checker: compares the journals of all processes and reports lost records.
//!
//! In public type names, a *life* is one process of one peer. The checker reads no files and no
//! clock. [`Ledger`] documents the delivery rules.

use std::collections::BTreeMap;

use super::entry::{Observed, Origin, Published};

/// The highest plausible sequence number. 2^32 records take days to publish at full speed, and a
/// bit set of them takes half a gigabyte.
const SEQ_MAX: u64 = 1 << 32;
/// The maximum number of lost records listed in a verdict: enough to investigate, few enough to
/// print.
const EXAMPLES_MAX: usize = 10;

/// Identifies one process in a [`Ledger`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LifeId(usize);

/// Specifies which records a process is required to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owed {
    /// All records: the process was a member before anything was published.
    Everything,
    /// Only records published from the time passed to [`Ledger::joined`] onwards.
    FromJoin,
}

/// A bit set of the sequence numbers of one stream. Number n is bit n - 1.
#[derive(Clone, Debug, Default)]
struct SeqSet {
    words: Vec<u64>,
    len: u64,
}

impl SeqSet {
    /// Inserts `seq`, which must be between 1 and [`SEQ_MAX`]. Returns `false` if it was present.
    fn insert(&mut self, seq: u64) -> bool {
        let (word, bit) = Self::position(seq);
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        self.len += u64::from(is_new);
        is_new
    }

    fn contains(&self, seq: u64) -> bool {
        let (word, bit) = Self::position(seq);
        self.words.get(word).is_some_and(|bits| bits & bit != 0)
    }

    fn subtract(&mut self, other: &Self) {
        for (word, other_word) in self.words.iter_mut().zip(&other.words) {
            self.len -= u64::from((*word & other_word).count_ones());
            *word &= !other_word;
        }
    }

    fn extend(&mut self, other: &Self) {
        if self.words.len() < other.words.len() {
            self.words.resize(other.words.len(), 0);
        }
        for (word, other_word) in self.words.iter_mut().zip(&other.words) {
            *word |= other_word;
        }
        self.len = self.words.iter().map(|bits| u64::from(bits.count_ones())).sum();
    }

    /// Returns the set of 1 to `last` inclusive.
    fn up_to(last: u64) -> Self {
        let mut words = vec![u64::MAX; Self::position(last + 1).0];
        words.push((1 << (last % 64)) - 1);
        Self { words, len: last }
    }

    /// Returns the numbers that are in `self` but not in `other`, in ascending order.
    fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u64> + 'a {
        self.words.iter().enumerate().flat_map(|(index, word)| {
            let mut bits = word & !other.words.get(index).copied().unwrap_or(0);
            std::iter::from_fn(move || {
                let lowest = (bits != 0).then(|| bits.trailing_zeros())?;
                bits &= bits - 1;
                Some(index as u64 * 64 + u64::from(lowest) + 1)
            })
        })
    }

    fn position(seq: u64) -> (usize, u64) {
        let index = seq - 1;
        // The word index is at most `SEQ_MAX / 64`, which fits in any `usize`.
        ((index / 64) as usize, 1 << (index % 64))
    }
}

/// Relates the sequence numbers of one stream to its publish calls, from the journals of all
/// watchers. The calls are the records that are not [skipped](Observed::Skipped), in order.
#[derive(Clone, Debug, Default)]
struct Numbering {
    observed: SeqSet,
    skipped: SeqSet,
    /// Every record up to this one has been observed.
    known_until: u64,
    /// The sequence number of each call up to `known_until`.
    calls: Vec<u64>,
}

impl Numbering {
    fn observe(&mut self, seq: u64) {
        self.observed.insert(seq);
        while self.observed.contains(self.known_until + 1) {
            self.known_until += 1;
            if !self.skipped.contains(self.known_until) {
                self.calls.push(self.known_until);
            }
        }
    }

    /// Returns the index of the call that published `seq`, unless an earlier record is unknown.
    fn call_of(&self, seq: u64) -> Option<usize> {
        self.calls.binary_search(&seq).ok()
    }

    /// Returns a lower bound on the number of calls before `seq`.
    fn calls_before_min(&self, seq: u64) -> usize {
        self.calls.partition_point(|&call| call < seq)
    }

    /// Returns an upper bound on the number of calls before `seq`.
    fn calls_before_max(&self, seq: u64) -> usize {
        // The cast is lossless, because `seq` is at most `SEQ_MAX`.
        self.calls_before_min(seq) + (seq - 1).saturating_sub(self.known_until) as usize
    }

    /// Returns the records of the first `count` calls. Any unknown record is taken for a call.
    fn first_calls(&self, count: usize) -> SeqSet {
        let later = (self.known_until + 1..).filter(|&seq| !self.skipped.contains(seq));
        let mut calls = self.calls.iter().copied().chain(later);
        let last = count.checked_sub(1).and_then(|index| calls.nth(index));
        let mut seqs = SeqSet::up_to(last.unwrap_or(0));
        seqs.subtract(&self.skipped);
        seqs
    }
}

/// An applied record that has not yet been matched with its publish call.
#[derive(Clone, Copy, Debug)]
struct Unmatched {
    origin: Origin,
    seq: u64,
    hash: u64,
    at: u64,
}

/// The journal entries and counters of one process.
#[derive(Clone, Debug)]
struct ProcessState {
    name: String,
    alive: bool,
    /// The time from which the process must apply records. `None` until it has joined.
    required_from: Option<u64>,
    origin: Option<Origin>,
    published: Vec<Published>,
    applied: BTreeMap<Origin, SeqSet>,
    unmatched: Vec<Unmatched>,
    /// Every record applied before this time is in `applied`.
    complete_until: u64,
    latencies: Vec<u64>,
    duplicates: u64,
    wrong: u64,
    flushes: u64,
    lagged: u64,
}

/// Delivery results for one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LifeVerdict {
    /// The peer's name.
    pub(crate) name: String,
    /// Whether the process was still running.
    pub(crate) alive: bool,
    /// Number of completed publish calls.
    pub(crate) published: u64,
    /// Number of distinct records of other processes that it applied.
    pub(crate) applied: u64,
    /// Number of required records that it has not applied. Always 0 for a killed process.
    ///
    /// At the end of a run these records are lost. During a run, some may only be unjournalled.
    pub(crate) missing: u64,
    /// Number of `missing` records published before its journal was last flushed: its actual lag.
    pub(crate) behind: u64,
    /// Number of records that it did not apply because they were published before it joined.
    pub(crate) before_join: u64,
    /// Number of times it applied a record again.
    pub(crate) duplicates: u64,
    /// Number of applied records that contradict the publisher's journal: a different key, an
    /// unpublished sequence number, or a time before the publish call.
    pub(crate) wrong: u64,
    /// Number of cache flushes caused by unrecoverable records.
    pub(crate) flushes: u64,
    /// Number of records that its watcher missed. If nonzero, these results are incomplete.
    pub(crate) lagged: u64,
}

/// Delivery results for all processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Results for each process, in the order the processes were added.
    pub(crate) lives: Vec<LifeVerdict>,
    /// Number of records published. Includes records that a survivor applied although their
    /// publisher was killed before journalling them.
    pub(crate) published: u64,
    /// Sum of [`LifeVerdict::missing`] over all processes. Must be 0 at the end of a run.
    pub(crate) lost: u64,
    /// Number of records whose publisher was killed before any survivor received them.
    #[doc(alias = "unsent")]
    pub(crate) untold: u64,
    /// Up to 10 lost records, as (name of the peer that lacks it, origin, sequence number).
    pub(crate) examples: Vec<(String, Origin, u64)>,
}

impl Verdict {
    /// Returns the sum of [`LifeVerdict::wrong`] over all processes.
    #[must_use]
    pub(crate) fn wrong(&self) -> u64 {
        self.lives.iter().map(|life| life.wrong).sum()
    }

    /// Returns the sum of [`LifeVerdict::duplicates`] over all processes.
    #[must_use]
    pub(crate) fn duplicates(&self) -> u64 {
        self.lives.iter().map(|life| life.duplicates).sum()
    }

    /// Returns the sum of [`LifeVerdict::lagged`] over all processes.
    #[must_use]
    pub(crate) fn lagged(&self) -> u64 {
        self.lives.iter().map(|life| life.lagged).sum()
    }
}

/// Collects the journal entries of many processes and checks that every record was delivered.
///
/// Journals can be interleaved in any order, and [`verdict`](Self::verdict) can be called at any
/// time. A running process is required to apply:
///
/// * every record of a running publisher;
/// * every record of a killed publisher that any running process applied. The remaining records
///   died with the publisher and count as [`Verdict::untold`].
///
/// A process that joins a running mesh starts with an empty cache, so it needs only the records
/// published after it [joined](Self::joined). Earlier records that it did not apply count as
/// [`LifeVerdict::before_join`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    processes: Vec<ProcessState>,
    by_origin: BTreeMap<Origin, LifeId>,
    /// Has an entry for every origin that any journal names.
    numberings: BTreeMap<Origin, Numbering>,
}

impl Ledger {
    /// Registers a process of the peer `name` and returns its ID.
    pub(crate) fn add(&mut self, name: &str, owed: Owed) -> LifeId {
        self.processes.push(ProcessState {
            name: name.to_owned(),
            alive: true,
            required_from: match owed {
                Owed::Everything => Some(0),
                Owed::FromJoin => None,
            },
            origin: None,
            published: Vec::new(),
            applied: BTreeMap::new(),
            unmatched: Vec::new(),
            complete_until: 0,
            latencies: Vec::new(),
            duplicates: 0,
            wrong: 0,
            flushes: 0,
            lagged: 0,
        });
        LifeId(self.processes.len() - 1)
    }

    /// Sets the time at which a process joined. It must apply all records published from then on.
    pub(crate) fn joined(&mut self, life: LifeId, at: u64) {
        self.processes[life.0].required_from.get_or_insert(at);
    }

    /// Marks a process as killed, so it is no longer required to apply any record.
    pub(crate) fn killed(&mut self, life: LifeId) {
        self.processes[life.0].alive = false;
    }

    /// Adds a publish call of `life`, whose stream is `origin`. Calls must be added in order.
    pub(crate) fn published(&mut self, life: LifeId, origin: Origin, published: Published) {
        let process = &mut self.processes[life.0];
        if process.origin.is_none() {
            process.origin = Some(origin);
            self.by_origin.insert(origin, life);
            self.numberings.entry(origin).or_default();
        }
        process.published.push(published);
    }

    /// Adds an event that the watcher of `life` received.
    pub(crate) fn observed(&mut self, life: LifeId, observed: Observed) {
        let process = &mut self.processes[life.0];
        match observed {
            Observed::UpTo(at) => process.complete_until = at,
            Observed::Flushed => process.flushes += 1,
            Observed::Lagged(records) => process.lagged += records,
            Observed::Skipped { origin, seqs } => {
                let numbering = self.numberings.entry(origin).or_default();
                for seq in seqs {
                    if !(1..=SEQ_MAX).contains(&seq) {
                        process.wrong += 1;
                        break;
                    }
                    numbering.skipped.insert(seq);
                    numbering.observe(seq);
                }
            }
            Observed::Applied { origin, first_seq, at, hashes } => {
                let numbering = self.numberings.entry(origin).or_default();
                let applied_seqs = process.applied.entry(origin).or_default();
                for (hash, seq) in hashes.into_iter().zip(first_seq..=u64::MAX) {
                    if !(1..=SEQ_MAX).contains(&seq) {
                        process.wrong += 1;
                    } else if applied_seqs.insert(seq) {
                        numbering.observe(seq);
                        process.unmatched.push(Unmatched { origin, seq, hash, at });
                    } else {
                        process.duplicates += 1;
                    }
                }
            }
        }
    }

    /// Returns the number of publish calls added so far for `life`.
    #[must_use]
    pub(crate) fn published_by(&self, life: LifeId) -> u64 {
        self.processes[life.0].published.len() as u64
    }

    /// Returns the publish-to-apply latencies of `life` since the previous call, in nanoseconds.
    ///
    /// Excludes its own records and those published before it joined.
    pub(crate) fn latencies(&mut self, life: LifeId) -> Vec<u64> {
        self.match_pending(life);
        std::mem::take(&mut self.processes[life.0].latencies)
    }

    /// Matches the records that `life` applied with the publish calls known so far.
    fn match_pending(&mut self, life: LifeId) {
        let mut unmatched = std::mem::take(&mut self.processes[life.0].unmatched);
        unmatched.retain(|record| !self.try_match(life, *record));
        self.processes[life.0].unmatched = unmatched;
    }

    /// Checks a record against its publish call. Returns `false` if it cannot be checked yet.
    fn try_match(&mut self, life: LifeId, record: Unmatched) -> bool {
        let Some(required_from) = self.processes[life.0].required_from else { return false };
        let Some(&publisher) = self.by_origin.get(&record.origin) else { return false };
        let Some(index) = self.numberings[&record.origin].call_of(record.seq) else { return false };
        let Some(&published) = self.processes[publisher.0].published.get(index) else {
            return false;
        };
        let process = &mut self.processes[life.0];
        if published.hash != record.hash || published.called_at > record.at {
            process.wrong += 1;
        } else if publisher != life && published.called_at >= required_from {
            process.latencies.push(record.at - published.called_at);
        }
        true
    }

    /// Compares all entries added so far and returns the results.
    #[must_use]
    pub(crate) fn verdict(&mut self) -> Verdict {
        for index in 0..self.processes.len() {
            self.match_pending(LifeId(index));
        }
        let mut verdict = Verdict::default();
        for (index, process) in self.processes.iter().enumerate() {
            let own_origin = process.origin;
            let others = process.applied.iter().filter(|(origin, _)| Some(**origin) != own_origin);
            verdict.lives.push(LifeVerdict {
                name: process.name.clone(),
                alive: process.alive,
                published: process.published.len() as u64,
                applied: others.map(|(_, applied_seqs)| applied_seqs.len).sum(),
                duplicates: process.duplicates,
                wrong: process.wrong + self.count_unpublished(LifeId(index)),
                flushes: process.flushes,
                lagged: process.lagged,
                missing: 0,
                behind: 0,
                before_join: 0,
            });
        }
        for (&origin, &publisher) in &self.by_origin {
            self.check_stream(origin, publisher, &mut verdict);
        }
        verdict
    }

    /// Counts the records that `life` applied but that no journal lists as published.
    ///
    /// A killed publisher is allowed one extra record, because it may have died between the return
    /// of the call and the journal write.
    fn count_unpublished(&self, life: LifeId) -> u64 {
        let impossible = |record: &&Unmatched| match self.by_origin.get(&record.origin) {
            None => true,
            Some(publisher) => {
                let process = &self.processes[publisher.0];
                let numbering = &self.numberings[&record.origin];
                let calls_max = process.published.len() + usize::from(!process.alive);
                numbering.skipped.contains(record.seq)
                    || numbering.calls_before_min(record.seq) >= calls_max
            }
        };
        self.processes[life.0].unmatched.iter().filter(impossible).count() as u64
    }

    /// Adds the published, unsent and lost records of one stream to `verdict`.
    fn check_stream(&self, origin: Origin, publisher: LifeId, verdict: &mut Verdict) {
        let source = &self.processes[publisher.0];
        let mut issued = self.numberings[&origin].first_calls(source.published.len());
        let mut surviving = SeqSet::default();
        for process in self.processes.iter().filter(|process| process.alive) {
            if let Some(applied_seqs) = process.applied.get(&origin) {
                surviving.extend(applied_seqs);
            }
        }
        let required = if source.alive {
            issued.extend(&surviving);
            &issued
        } else {
            verdict.untold += issued.difference(&surviving).count() as u64;
            issued.extend(&surviving);
            &surviving
        };
        verdict.published += issued.len;

        let empty = SeqSet::default();
        for (index, process) in self.processes.iter().enumerate() {
            if !process.alive || LifeId(index) == publisher {
                continue;
            }
            let applied_seqs = process.applied.get(&origin).unwrap_or(&empty);
            for seq in required.difference(applied_seqs) {
                let called_at = self.called_at(source, origin, seq);
                if process.required_from.is_some_and(|required_from| required_from <= called_at) {
                    verdict.lives[index].missing += 1;
                    verdict.lives[index].behind += u64::from(called_at < process.complete_until);
                    verdict.lost += 1;
                    if verdict.examples.len() < EXAMPLES_MAX {
                        verdict.examples.push((process.name.clone(), origin, seq));
                    }
                } else {
                    verdict.lives[index].before_join += 1;
                }
            }
        }
    }

    /// Returns when record `seq` of `origin` was published.
    ///
    /// If its call is unknown, returns an upper bound: the time of a later call, or else the earliest
    /// time at which any process applied it.
    fn called_at(&self, source: &ProcessState, origin: Origin, seq: u64) -> u64 {
        let index = self.numberings[&origin].calls_before_max(seq);
        if let Some(published) = source.published.get(index) {
            return published.called_at;
        }
        let unmatched = self.processes.iter().flat_map(|life| &life.unmatched);
        let matching = unmatched.filter(|record| record.origin == origin && record.seq == seq);
        matching.map(|record| record.at).min().unwrap_or(u64::MAX)
    }
}
