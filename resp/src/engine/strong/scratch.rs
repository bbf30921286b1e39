//! Runs the commands of a batch on a keyspace that holds only the keys that were read.

use std::collections::BTreeSet;
use std::mem::{swap, take};

use weft::strong;
use weft::strong::raw::{Key, Op};

use super::job::{Job, stored_key};
use super::watch::Snapshot;
use crate::command::args::is;
use crate::command::{Effects, Error, excerpt};
use crate::engine::Engine;
use crate::engine::client::Activity;
use crate::keyspace::{Keyspace, VALUE_BYTES_MAX};
use crate::leader::{Outcome, Request};
use crate::protocol::Reply;

/// The result of one request. It is valid only if the attempt commits or changes nothing.
pub(super) struct Executed {
    pub(super) outcome: Outcome,
    pub(super) written: BTreeSet<Key>,
}

/// The results of the first requests of a batch, and the writes that commit them.
#[derive(Default)]
pub(super) struct Attempt {
    pub(super) results: Vec<Executed>,
    pub(super) writes: Vec<Op>,
}

/// The reason why an attempt has no results.
pub(super) enum Interruption {
    /// A script used keys that were not read. Its job now names them.
    MissingKeys,
    /// The job at this index cannot run.
    Refused(usize, Error),
    /// A key has a value of another format.
    Unreadable(strong::Error),
}

impl Engine {
    /// Runs jobs in order until the pass is overdue, but at least one. Their clients must exist.
    pub(super) fn attempt(
        &mut self,
        db: usize,
        jobs: &mut [Job],
        snapshot: &Snapshot,
    ) -> Result<Attempt, Interruption> {
        let mut scratch = self.load(db, snapshot).map_err(Interruption::Unreadable)?;
        let mut results = Vec::new();
        for (index, job) in jobs.iter_mut().enumerate() {
            let executed = self.run_job(job, &mut scratch, snapshot);
            results.push(executed.map_err(|error| Interruption::Refused(index, error))?);
            if !job.keys.iter().all(|key| snapshot.contains_key(key)) {
                return Err(Interruption::MissingKeys);
            }
            if self.progress.is_overdue {
                break;
            }
        }
        let written: BTreeSet<_> = results.iter().flat_map(|result| &result.written).collect();
        let writes = written.into_iter().filter_map(|key| {
            let old = snapshot.get(key)?.as_ref().map(|value| &value.bytes[..]);
            match scratch.export(key.key(), old) {
                Some((image, expiry)) => Some(Op::Put(key.clone(), image.into(), expiry)),
                None => old.map(|_| Op::Delete(key.clone())),
            }
        });
        let writes = writes.collect();
        Ok(Attempt { results, writes })
    }

    fn load(&mut self, db: usize, snapshot: &Snapshot) -> Result<Keyspace, strong::Error> {
        let mut scratch = Keyspace::new(self.rng.u64(..));
        scratch.set_time(self.now, self.keyspace.now_ms());
        scratch.select(db);
        // The group would refuse a large string in any case.
        scratch.value_bytes_max = VALUE_BYTES_MAX;
        for (key, value) in snapshot {
            let Some(value) = value else { continue };
            scratch.import(key.key(), &value.bytes).map_err(|_| {
                strong::Error::Invalid(format!(
                    "the value of '{}' is not in a format that this agent knows; upgrade the \
                     agent, or remove the key with `weft delete --strong -n {}`",
                    excerpt(key.key()),
                    key.namespace()
                ))
            })?;
        }
        Ok(scratch)
    }

    /// Runs a job, and adds the keys that it used to it.
    fn run_job(
        &mut self,
        job: &mut Job,
        scratch: &mut Keyspace,
        snapshot: &Snapshot,
    ) -> Result<Executed, Error> {
        let Activity::Requesting(pending) = take(&mut self.clients[job.id].activity) else {
            unreachable!("invariant: a client waits until its job has ended");
        };
        let mut effects = Effects { script_keys: Some(BTreeSet::new()), ..Effects::default() };
        let outcome = self.run_watch(job, &pending.request, snapshot).unwrap_or_else(|| {
            swap(&mut self.keyspace, scratch);
            let outcome = self.run_request(None, &pending.request, &mut effects);
            swap(&mut self.keyspace, scratch);
            Ok(outcome)
        });
        self.clients[job.id].activity = Activity::Requesting(pending);

        let mut touched = BTreeSet::from_iter(scratch.touched().streams.drain(..).map(|it| it.1));
        scratch.touched().drain(|_, key| touched.extend(key.map(Box::<[u8]>::from)));
        effects
            .script_keys
            .iter()
            .flatten()
            .chain(&touched)
            .try_for_each(|key| job.add_key(key))?;
        let written =
            touched.iter().map(|key| stored_key(job.db, key)).collect::<Result<_, _>>()?;
        Ok(Executed { outcome: outcome?, written })
    }

    /// Returns the outcome of `WATCH`, or of a transaction that its watch aborts.
    fn run_watch(
        &mut self,
        job: &Job,
        request: &Request,
        snapshot: &Snapshot,
    ) -> Option<Result<Outcome, Error>> {
        let outcome = Outcome { db: job.db, ..Outcome::default() };
        if let Some(count) = request.transaction {
            let watch = self.strong.watches.get(&job.id);
            let may_run = count == 0 || watch.is_some_and(|watch| watch.holds(count, snapshot));
            return (!may_run).then_some(Ok(Outcome { is_aborted: true, ..outcome }));
        }
        request.commands.iter().next().filter(|args| is(args[0], "watch"))?;
        Some(self.strong.watches.entry(job.id).or_default().add(snapshot).map(|()| {
            let mut reply = Reply::new(request.protocol);
            reply.ok();
            Outcome { lengths: vec![reply.bytes.len()], replies: reply.bytes, ..outcome }
        }))
    }
}
