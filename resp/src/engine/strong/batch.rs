//! Requests that share keys and commit together: read, run, commit, and repeat after a conflict.

use std::collections::BTreeSet;
use std::mem::take;

use weft::strong::raw::{Compare, Key, Op, OpResult, Txn, TxnResult, lifetimes};
use weft::strong::{self, Call};

use super::claim::Claim;
use super::deadlines::Deadlines;
use super::job::{Group, Job, NOT_EXECUTED, error_reply, unexpected_reply};
use super::queue::JobGroup;
use super::scratch::{Attempt, Executed, Interruption};
use super::watch::{Snapshot, revision};
use crate::bugs::Bug;
use crate::engine::Engine;

pub(super) struct Batch {
    db: usize,
    /// The batch has ended when this is empty.
    jobs: Vec<Job>,
    /// The keys that are busy in the queue.
    held: BTreeSet<Key>,
    /// The keys to read: those, and any that scripts did not declare.
    keys: BTreeSet<Key>,
    claim: Claim,
    call: Option<Call>,
    /// While the call is a read that asks for lifetimes: when it began, in Unix milliseconds.
    asked_ms: Option<i64>,
    deadlines: Deadlines,
    /// Whether the next read must place no claim, because only a plain read learns lifetimes.
    needs_lifetimes: bool,
    /// While the call is a commit: the values that the jobs saw, and the result of each.
    commit: Option<(Snapshot, Vec<Executed>)>,
}

impl Batch {
    pub(super) fn new(JobGroup { jobs, keys }: JobGroup, claim_id: u64) -> Self {
        let db = jobs.first().map_or(0, |job| job.db);
        let claim = Claim::new(db, claim_id);
        Self {
            db,
            jobs,
            held: keys.clone(),
            keys,
            claim,
            call: None,
            asked_ms: None,
            needs_lifetimes: false,
            deadlines: Deadlines::default(),
            commit: None,
        }
    }

    fn read_ops(&self) -> Vec<Op> {
        self.keys.iter().cloned().map(Op::Get).chain(self.claim.read_ops(&self.keys)).collect()
    }

    /// Parses the results of [`read_ops`](Self::read_ops). Also returns whether it may commit.
    fn parse(&mut self, mut results: Vec<OpResult>) -> Option<(Snapshot, bool)> {
        let OpResult::Page(claims, _) = results.pop()? else { return None };
        let mut results = results.into_iter();
        let values = self.keys.iter().map(|key| match results.next()? {
            OpResult::Value(value) => Some((key.clone(), value)),
            _ => None,
        });
        Some((values.collect::<Option<_>>()?, self.claim.update(&claims, &self.keys)))
    }
}

impl Engine {
    /// Takes a batch as far as it can go without waiting. Returns `false` if it has ended.
    pub(super) fn advance_batch(&mut self, group: &Group, batch: &mut Batch) -> bool {
        while !batch.jobs.is_empty() {
            if self.progress.is_overdue {
                return true;
            }
            let Some(call) = &mut batch.call else {
                self.drop_late_jobs(batch);
                let mut txn = Txn { then: batch.read_ops(), ..Txn::default() };
                if take(&mut batch.needs_lifetimes) {
                    txn.then.retain(|op| matches!(op, Op::Get(_) | Op::Scan { .. }));
                }
                if txn.is_read_only() {
                    txn.then.insert(0, lifetimes::request());
                    batch.asked_ms = Some(self.keyspace.now_ms());
                }
                self.start_call(group, batch, txn);
                continue;
            };
            let Some(result) = group.poll(call) else { return true };
            batch.call = None;
            if let Err(error) = result.and_then(|result| self.on_result(group, batch, result)) {
                self.fail_batch(batch, &error);
            }
        }
        self.strong.queue.release(&batch.held);
        false
    }

    /// Ends all jobs of a batch after its call has failed.
    pub(super) fn fail_batch(&mut self, batch: &mut Batch, error: &strong::Error) {
        let (mut jobs, commit) = (take(&mut batch.jobs), batch.commit.take());
        // The other requests must not fail because one of them exceeds a limit.
        if jobs.len() > 1 && matches!(error, strong::Error::Invalid(_) | strong::Error::Full(_)) {
            jobs.iter_mut().for_each(|job| job.is_alone = true);
            return self.strong.queue.put_back(jobs);
        }
        for (index, job) in jobs.iter().enumerate() {
            let writes = commit.as_ref().is_some_and(|(_, all)| !all[index].written.is_empty());
            self.fail_job(job, &error_reply(error, writes));
        }
    }

    fn start_call(&self, group: &Group, batch: &mut Batch, txn: Txn) {
        let deadline = batch.jobs.iter().map(|job| job.deadline).min();
        batch.call = deadline.map(|at| group.call(txn, at.saturating_sub(self.now)));
    }

    fn drop_late_jobs(&mut self, batch: &mut Batch) {
        let is_over = |job: &mut Job| job.is_late(self.now) || self.clients.get(job.id).is_none();
        let over: Vec<_> = batch.jobs.extract_if(.., is_over).collect();
        over.iter().for_each(|job| self.fail_job(job, &NOT_EXECUTED));
    }

    /// Finishes a batch that has committed, or runs it on the values that the call has read. If
    /// that starts no commit and jobs remain, the caller reads again.
    fn on_result(
        &mut self,
        group: &Group,
        batch: &mut Batch,
        mut result: TxnResult,
    ) -> Result<(), strong::Error> {
        if let Some((snapshot, results)) = batch.commit.take().filter(|_| result.succeeded) {
            self.finish_batch(batch, &snapshot, results);
            return Ok(());
        }
        let asked_ms = batch.asked_ms.take().filter(|_| !result.results.is_empty());
        let left = asked_ms.and_then(|_| lifetimes::decode(&result.results.remove(0)));
        let (mut snapshot, has_turn) = batch.parse(result.results).ok_or_else(unexpected_reply)?;
        if let Some(asked_ms) = asked_ms {
            let times = (asked_ms, self.keyspace.now_ms());
            batch.deadlines.learn(&snapshot, &left.unwrap_or_default(), times);
        }
        if !batch.deadlines.localise(&mut snapshot) {
            batch.needs_lifetimes = true;
            return Ok(());
        }
        self.drop_late_jobs(batch);
        let Attempt { results, mut writes } =
            match self.attempt(batch.db, &mut batch.jobs, &snapshot) {
                Ok(attempt) => attempt,
                Err(Interruption::Unreadable(error)) => return Err(error),
                Err(Interruption::Refused(index, error)) => {
                    self.fail_job(&batch.jobs.remove(index), &error);
                    return Ok(());
                }
                Err(Interruption::MissingKeys) => {
                    batch.keys.extend(batch.jobs.iter().flat_map(|job| job.keys.iter().cloned()));
                    return Ok(());
                }
            };
        batch.deadlines.restore(&mut writes);
        self.strong.queue.put_back(batch.jobs.split_off(results.len()));
        // Counted in advance, so that the branch for a conflict can place the claim.
        batch.claim.add_setback();
        if !has_turn && !writes.is_empty() {
            return Ok(());
        }
        // Without writes, the jobs took effect at the read.
        let compares = !writes.is_empty() && !Bug::CommitsWithoutComparing.is(self.election.bug);
        let compared = snapshot.iter().filter(|_| compares);
        let compare = |(key, value): (&Key, &Option<_>)| {
            Compare::Revision(key.clone(), revision(value.as_ref()))
        };
        let when = compared.map(compare).collect();
        writes.extend(batch.claim.withdrawal());
        if writes.is_empty() {
            self.finish_batch(batch, &snapshot, results);
        } else {
            let txn = Txn { when, then: writes, otherwise: batch.read_ops() };
            batch.commit = Some((snapshot, results));
            self.start_call(group, batch, txn);
        }
        Ok(())
    }

    fn finish_batch(&mut self, batch: &mut Batch, snapshot: &Snapshot, results: Vec<Executed>) {
        for (job, Executed { outcome, written }) in take(&mut batch.jobs).iter().zip(results) {
            if let Some(watch) = self.strong.watches.get_mut(&job.id) {
                watch.observe(snapshot, &written);
            }
            self.complete_job(job, outcome);
        }
    }
}
