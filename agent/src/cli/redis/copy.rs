//! Passes over the source twice: to copy the keys that differ, and to compare all of them.

use std::collections::BTreeSet;
use std::fmt::Display;

use redis::{RedisResult, cmd};

use super::content::Content;
use super::progress::Progress;
use super::server::{Server, describe, is_transient};
use super::stream::{Bytes, PAGE_LEN};
use super::{read, write};
use crate::cli::exit::{Failure, UNREACHABLE, USAGE};
use crate::cli::output;

/// How often one key is tried. A change of leader or a restart costs one or two attempts.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct Summary {
    pub(super) copied: usize,
    pub(super) verified: usize,
    pub(super) failed: usize,
    /// The keys in the target's databases besides the verified ones.
    pub(super) other: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Copying,
    Comparing,
}

struct Transfer {
    source: Server,
    target: Server,
    phase: Phase,
    db: i64,
    /// The databases and keys that have been reported.
    failed: BTreeSet<(i64, Bytes)>,
    /// The keys of the current batch that have been sent and not reported.
    written: BTreeSet<Bytes>,
    summary: Summary,
}

pub(super) fn run(source: Server, target: Server) -> Result<Summary, Failure> {
    if source.info("master_replid").is_some_and(|id| target.info("master_replid") == Some(id)) {
        return Err(Failure::new(
            USAGE,
            "URL and --resp lead to the same data; check both addresses",
        ));
    }
    let (phase, failed, summary) = (Phase::Copying, BTreeSet::new(), Summary::default());
    let mut transfer =
        Transfer { source, target, phase, db: 0, failed, written: BTreeSet::new(), summary };
    for phase in [Phase::Copying, Phase::Comparing] {
        let databases = match transfer.source.named_db.or(transfer.target.named_db) {
            Some(db) => BTreeSet::from([db]),
            None => transfer.source.databases()?,
        };
        for db in databases {
            (transfer.phase, transfer.db) = (phase, db);
            transfer.visit_database()?;
        }
    }
    Ok(Summary { failed: transfer.failed.len(), ..transfer.summary })
}

impl Transfer {
    fn visit_database(&mut self) -> Result<(), Failure> {
        self.source.select(self.db)?;
        let refusal = match self.target.select(self.target.named_db.unwrap_or(self.db)) {
            Err(failure) if failure.code == UNREACHABLE => return Err(failure),
            result => result.err(),
        };
        let verb = if self.phase == Phase::Copying { "Copying" } else { "Comparing" };
        let total = self.source.insist(&cmd("DBSIZE"))?;
        let mut progress =
            Progress { label: format!("{verb} database {}", self.db), done: 0, total };
        let (mut cursor, verified_before) = (Some(0_u64), self.summary.verified);
        while let Some(position) = cursor {
            let (next, mut keys): (u64, Vec<Bytes>) =
                self.source.insist(cmd("SCAN").arg((position, "COUNT", PAGE_LEN)))?;
            cursor = Some(next).filter(|&next| next != 0);
            if let Some(refusal) = &refusal {
                keys.iter().for_each(|key| self.report(key, &refusal.message));
            }
            keys.retain(|key| !self.failed.contains(&(self.db, key.clone())));
            let batches = read::batches(&mut self.source, keys.clone()).or_else(|_| {
                self.source.recover().map(|()| keys.into_iter().map(|key| vec![key]).collect())
            })?;
            for batch in batches {
                self.visit(&batch)?;
                self.summary.copied += std::mem::take(&mut self.written).len();
                progress.advance(batch.len());
            }
        }
        self.source.check_process()?;
        if self.phase == Phase::Comparing && refusal.is_none() {
            let keys: usize = self.target.insist(&cmd("DBSIZE"))?;
            self.summary.other += keys.saturating_sub(self.summary.verified - verified_before);
        }
        Ok(())
    }

    /// Handles keys together, or one by one if that fails.
    fn visit(&mut self, keys: &[Bytes]) -> Result<(), Failure> {
        for attempt in 1..=ATTEMPTS {
            let Err(error) = self.try_visit(keys) else { break };
            if is_transient(&error) {
                self.source.recover()?;
                self.target.recover()?;
            }
            match keys {
                [key] if attempt == ATTEMPTS && error.is_io_error() && !error.is_timeout() => {
                    self.report(key, "the connection was closed, as it is for an element above --resp-max-request");
                }
                [key] if attempt == ATTEMPTS => self.report(key, describe(&error)),
                [_] => {}
                _ => return keys.chunks(1).try_for_each(|key| self.visit(key)),
            }
        }
        Ok(())
    }

    fn try_visit(&mut self, keys: &[Bytes]) -> RedisResult<()> {
        let originals = read::records(&mut self.source, keys)?;
        let (copies, mut differing) = (read::records(&mut self.target, keys)?, Vec::new());
        for ((key, original), copy) in keys.iter().zip(originals).zip(copies) {
            let Some(original) = original else { continue };
            match (&original.content, self.phase, original.difference(copy.as_ref())) {
                (Content::Unsupported(reason), ..) => self.report(key, reason),
                (_, Phase::Copying, Some(_)) => differing.push((&key[..], original)),
                (_, Phase::Comparing, None) => self.summary.verified += 1,
                (_, Phase::Comparing, Some(problem))
                    if copy.is_some() || !original.is_expiring() =>
                {
                    let remedy =
                        "stop all writers, check that nothing is evicted, and run this again";
                    self.report(key, format_args!("{problem} after the copy; {remedy}"));
                }
                _ => {}
            }
        }
        self.written.extend(differing.iter().map(|(key, _)| key.to_vec()));
        write::records(&mut self.target, &differing)
    }

    fn report(&mut self, key: &[u8], reason: impl Display) {
        self.written.remove(key);
        if self.failed.insert((self.db, key.to_vec())) {
            let name = str::from_utf8(key)
                .map_or_else(|_| format!("\"{}\"", key.escape_ascii()), |it| format!("{it:?}"));
            Progress::erase();
            output::diagnostic(&format!("weft: database {}, key {name}: {reason}", self.db));
        }
    }
}
