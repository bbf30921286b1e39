//! Passes over the source: to estimate the memory of an import, to copy the keys that differ, and
//! to compare all of them.

use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher as _;

use redis::{RedisError, RedisResult, cmd};

use super::content::{Change, Content};
use super::failures::Failures;
use super::memory::Estimate;
use super::progress::Progress;
use super::server::{Server, describe, is_transient, refuses_all_keys};
use super::stream::Bytes;
use super::{read, write};
use crate::cli::exit::{Failure, NEGATIVE, UNREACHABLE, USAGE};
use crate::cli::output;

/// How often one key is tried. A change of leader or a restart costs one or two attempts.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct Summary {
    pub(super) copied: usize,
    pub(super) verified: usize,
    /// Includes the keys that a copy did not reach because it stopped.
    pub(super) failed: usize,
    /// The keys in the target's databases besides the verified ones.
    pub(super) other: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Estimating,
    Copying,
    Comparing,
}

struct Transfer {
    source: Server,
    target: Server,
    phase: Phase,
    db: i64,
    /// Which side the last error came from.
    is_reading_source: bool,
    failures: Failures,
    estimate: Estimate,
    /// The number of the source's keys, and of those that have been copied or need no copy.
    total: usize,
    done: usize,
    /// The keys of the current batch that have been sent and not reported.
    written: BTreeSet<Bytes>,
    /// A hash of each key without a TTL that the copy has seen and the comparison has not.
    uncompared: HashSet<u64>,
    summary: Summary,
}

pub(super) fn run(source: Server, target: Server) -> Result<Summary, Failure> {
    let [own_id, its_id] = [&source, &target].map(|it| it.info.get("master_replid"));
    if own_id.is_some() && own_id == its_id {
        return Err(Failure::new(
            USAGE,
            "URL and --resp lead to the same data; check both addresses",
        ));
    }
    let mut transfer = Transfer {
        source,
        target,
        phase: Phase::Estimating,
        db: 0,
        is_reading_source: true,
        failures: Failures::default(),
        estimate: Estimate::default(),
        total: 0,
        done: 0,
        written: BTreeSet::new(),
        uncompared: HashSet::new(),
        summary: Summary::default(),
    };
    let failed = match transfer.run() {
        Ok(()) => transfer.failures.count() + transfer.uncompared.len(),
        Err(failure) if failure.code == NEGATIVE => {
            output::error(&failure.message);
            transfer.total.saturating_sub(transfer.done).max(1)
        }
        Err(failure) => return Err(failure),
    };
    Ok(Summary { failed, ..transfer.summary })
}

impl Transfer {
    fn run(&mut self) -> Result<(), Failure> {
        for db in self.source_databases()? {
            self.source.select(db)?;
            self.total += self.source.insist::<usize>(&cmd("DBSIZE"))?;
        }
        if self.target.info.is_agent() && self.target.info.limit().is_some() {
            self.pass(Phase::Estimating)?;
            self.estimate.check(&mut self.target)?;
        }
        self.pass(Phase::Copying)?;
        // The comparison finds what an earlier restart of the target has lost.
        self.target.info = self.target.current_info()?;
        self.pass(Phase::Comparing)?;
        self.target.check_process()?;
        if !self.uncompared.is_empty() {
            output::error(&format!(
                "the source has lost {} of the copied keys, which the target still has; stop \
                 all writers, delete the copy, and run this again",
                self.uncompared.len()
            ));
        }
        Ok(())
    }

    fn source_databases(&mut self) -> Result<BTreeSet<i64>, Failure> {
        match self.source.named_db.or(self.target.named_db) {
            Some(db) => Ok(BTreeSet::from([db])),
            None => self.source.databases(),
        }
    }

    fn pass(&mut self, phase: Phase) -> Result<(), Failure> {
        for db in self.source_databases()? {
            (self.phase, self.db) = (phase, db);
            self.visit_database()?;
        }
        self.source.check_process()
    }

    fn visit_database(&mut self) -> Result<(), Failure> {
        let target_db = self.target.named_db.unwrap_or(self.db);
        if self.phase == Phase::Estimating && self.target.info.is_strong(target_db) {
            return Ok(());
        }
        self.source.select(self.db)?;
        let refusal = match self.target.select(target_db) {
            Err(failure) if failure.code == UNREACHABLE => return Err(failure),
            result => result.err(),
        };
        let total = self.source.insist(&cmd("DBSIZE"))?;
        let mut progress =
            Progress { label: format!("{:?} database {}", self.phase, self.db), done: 0, total };
        let (mut cursor, verified_before) = (Some(0), self.summary.verified);
        while cursor.is_some() {
            let mut keys = self.source.scan(&mut cursor)?;
            if let Some(refusal) = &refusal {
                keys.iter().for_each(|key| self.report(key, &refusal.message));
            }
            keys.retain(|key| !self.failures.contains(self.db, key));
            let batches = read::batches(&mut self.source, keys.clone()).or_else(|_| {
                self.source.recover().map(|()| keys.into_iter().map(|key| vec![key]).collect())
            })?;
            for batch in batches {
                self.visit(&batch)?;
                progress.advance(batch.len());
            }
        }
        if self.phase == Phase::Comparing && refusal.is_none() {
            let keys: usize = self.target.insist(&cmd("DBSIZE"))?;
            self.summary.other += keys.saturating_sub(self.summary.verified - verified_before);
        }
        Ok(())
    }

    /// Handles keys together, or in smaller groups if that fails.
    fn visit(&mut self, keys: &[Bytes]) -> Result<(), Failure> {
        for attempt in 1..=ATTEMPTS {
            let Err(error) = self.try_visit(keys) else { return self.count_copies(keys) };
            if is_transient(&error) {
                self.source.recover()?;
                self.target.recover()?;
            }
            match keys {
                [key] if attempt == ATTEMPTS => self.give_up(key, &error)?,
                [_] => {}
                // Halving finds a bad key in few round trips. Trying one key first keeps a cause
                // that affects all of them from costing a timeout at each level.
                _ => {
                    self.visit(&keys[..1])?;
                    return keys[1..].chunks(keys.len() / 2).try_for_each(|half| self.visit(half));
                }
            }
        }
        Ok(())
    }

    fn try_visit(&mut self, keys: &[Bytes]) -> RedisResult<()> {
        self.is_reading_source = true;
        let originals = read::records(&mut self.source, keys)?;
        self.is_reading_source = false;
        let (copies, mut changes) = (read::records(&mut self.target, keys)?, Vec::new());
        for ((key, original), copy) in keys.iter().zip(originals).zip(copies) {
            let Some(original) = original else { continue };
            let hash = self.hash(key);
            if self.phase == Phase::Comparing {
                self.uncompared.remove(&hash);
            }
            if let Content::Unsupported(cause) = &original.content {
                self.failures.add_unsupported(self.db, key, cause);
                continue;
            }
            if self.phase == Phase::Copying && original.ttl.is_none() {
                self.uncompared.insert(hash);
            }
            match (self.phase, original.difference(copy.as_ref())) {
                (Phase::Estimating | Phase::Copying, Some(_)) => {
                    changes.push(Change { key, old: copy, new: original });
                }
                (Phase::Comparing, None) => self.summary.verified += 1,
                (Phase::Comparing, Some(problem)) if copy.is_some() || !original.is_expiring() => {
                    let remedy =
                        "stop all writers, check that nothing is evicted, and run this again";
                    self.report(key, &format!("{problem} after the copy; {remedy}"));
                }
                _ => {}
            }
        }
        if self.phase == Phase::Estimating {
            return self.estimate.add(&mut self.target, &changes);
        }
        self.written.extend(changes.iter().map(|change| change.key.to_vec()));
        write::records(&mut self.target, &changes)
    }

    fn count_copies(&mut self, keys: &[Bytes]) -> Result<(), Failure> {
        if self.phase == Phase::Copying {
            self.done += keys.iter().filter(|key| !self.failures.contains(self.db, key)).count();
        }
        let copied = keys.iter().filter(|&key| self.written.remove(key)).count();
        self.summary.copied += copied;
        let done = self.share_done();
        if copied == 0 { Ok(()) } else { self.estimate.check_evictions(&mut self.target, done) }
    }

    /// Reports a key, or stops the copy if the other keys would fail in the same way.
    fn give_up(&mut self, key: &[u8], error: &RedisError) -> Result<(), Failure> {
        let (cause, done) = (describe(error), self.share_done());
        if cause.contains("'maxmemory'") {
            return Err(self.estimate.overflow(&mut self.target, "is full", done));
        }
        if refuses_all_keys(error) {
            let server = if self.is_reading_source { &self.source } else { &self.target };
            return Err(Failure::new(
                NEGATIVE,
                format!(
                    "the copy stopped, because {} replied: {cause}; fix that, and run this again",
                    server.name
                ),
            ));
        }
        let closed = "the connection was closed, as it is for an element above --resp-max-request";
        self.report(key, if error.is_io_error() && !error.is_timeout() { closed } else { &cause });
        Ok(())
    }

    fn report(&mut self, key: &[u8], cause: &str) {
        self.written.remove(key);
        self.uncompared.remove(&self.hash(key));
        self.failures.add(self.db, key, cause);
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.uncompared.hasher().hash_one((self.db, key))
    }

    fn share_done(&self) -> f64 {
        self.done.max(1) as f64 / self.total.max(self.done).max(1) as f64
    }
}
