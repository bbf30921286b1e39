//! Clients that read and write values, and record their calls for the linearizability checker.

use std::rc::Rc;
use std::time::Duration;

use weft_strong::{
    Bytes, Command, Compare, Error, Expiry, Key, Op, OpResult, Reply, Request, Txn, TxnResult,
    Value,
};

use super::run::{Run, SLEW_PPM_MAX};
use crate::sim::history::{Observed, Step, Transaction};
use crate::strong::{Client, Strong};
use crate::types::Raw;

const NAMESPACE: &str = "values";
/// The keys of single operations, which are checked separately.
const SINGLE_KEYS: [&str; 2] = ["p", "q"];
/// The keys of transactions, which are checked together.
const JOINT_KEYS: [&str; 3] = ["x", "y", "z"];

/// Whether the conditions held, the result of each step, and the revision of a write.
type Answer = (bool, Vec<Observed>, Option<u64>);

/// One sequential client.
pub(super) struct ValueClient {
    run: Rc<Run>,
    client: Client,
    values: Strong<u64>,
    timeout: Duration,
}

impl ValueClient {
    pub(super) fn new(run: Rc<Run>, client: Client, timeout: Duration, is_leased: bool) -> Self {
        let builder = client.strong(NAMESPACE, Raw).timeout(timeout);
        let builder = if is_leased { builder.leased_reads(100) } else { builder };
        Self { run, client, values: builder.build().expect("valid namespace"), timeout }
    }

    /// Makes random calls until the workload ends.
    pub(super) async fn work(self) {
        while self.run.is_working() {
            let key = self.run.pick(&SINGLE_KEYS);
            let choice = self.run.rng().below(10);
            match choice {
                0..3 => drop(self.get(key).await),
                3..5 => drop(self.put(key).await),
                5 => self.delete(key).await,
                6..8 => self.compare_and_swap(key).await,
                _ => self.transact().await,
            }
            self.run.sleep_ms(16..1_024).await;
        }
    }

    /// Only reads, and therefore is not held up by a leader that cannot commit.
    pub(super) async fn keep_reading(self, is_leased: bool) {
        while self.run.is_working() {
            self.get(self.run.pick(&SINGLE_KEYS)).await;
            self.run.sleep_ms(if is_leased { 32..128 } else { 64..512 }).await;
        }
    }

    /// Reads every key and writes one. Returns whether all calls succeeded.
    pub(super) async fn read_all_and_write(&self) -> bool {
        for key in SINGLE_KEYS.into_iter().chain(JOINT_KEYS) {
            if self.get(key).await.is_none() {
                return false;
            }
        }
        self.put(SINGLE_KEYS[0]).await
    }

    /// Keeps rewriting a value at about the time when it expires, and checks that it lasts.
    pub(super) async fn work_with_expiry(self) {
        let mut name = self.run.unique().to_string();
        while self.run.is_working() {
            let (ttl_ms, value) = (self.run.rng().within(250..2_000), self.run.unique());
            // The leader's clock may be fast.
            let shortest_us = ttl_ms * 1_000_000_000 / (1_000_000 + SLEW_PPM_MAX.unsigned_abs());
            let lasts_until = self.run.now() + Duration::from_micros(shortest_us);
            let put = Op::Put(key_of(&name), encode(value), Expiry::AfterMs(ttl_ms));
            if self.commit(Txn { then: vec![put], ..Txn::default() }).await.is_err() {
                // The write may still happen, so later ones use another key.
                name = self.run.unique().to_string();
                self.run.sleep_ms(250..1_000).await;
                continue;
            }
            let remaining = lasts_until.saturating_sub(self.run.now());
            self.run.executor.sleep(remaining.mul_f64(0.9)).await;
            if let Ok(read) = self.values.get(&name).await
                && self.run.now() < lasts_until
                && read.map(|read| read.value) != Some(value)
            {
                self.run.report(format_args!("a value was gone before {lasts_until:?}"));
            }
            let share = self.run.rng().share();
            self.run.executor.sleep(remaining.mul_f64(0.3 * share)).await;
        }
    }

    /// Returns the value and its revision, or `None` if the call failed.
    async fn get(&self, key: &str) -> Option<(Option<u64>, u64)> {
        let mut seen = None;
        self.record(Transaction::of(Step::Get(key.into())), async {
            let read = self.values.get(key).await?;
            let (value, revision) =
                read.map_or((None, 0), |read| (Some(read.value), read.revision));
            seen = Some((value, revision));
            Ok((true, vec![Observed::Value(value)], None))
        })
        .await;
        seen
    }

    async fn put(&self, key: &str) -> bool {
        let value = self.run.unique();
        self.record(Transaction::of(Step::Put(key.into(), value)), async {
            Ok((true, vec![Observed::Written], Some(self.values.put(key, &value).await?)))
        })
        .await
    }

    async fn delete(&self, key: &str) {
        self.record(Transaction::of(Step::Delete(key.into())), async {
            Ok((true, vec![Observed::Deleted(self.values.delete(key).await?)], None))
        })
        .await;
    }

    async fn compare_and_swap(&self, key: &str) {
        let Some((old, revision)) = self.get(key).await else { return };
        self.run.sleep_ms(1..128).await;
        let new = self.run.unique();
        let when = vec![(key.into(), old)];
        self.record(Transaction { when, ..Transaction::of(Step::Put(key.into(), new)) }, async {
            match self.values.compare_and_swap(key, revision, &new).await {
                Ok(revision) => Ok((true, vec![Observed::Written], Some(revision))),
                Err(Error::Conflict(_)) => Ok((false, Vec::new(), None)),
                Err(error) => Err(error),
            }
        })
        .await;
    }

    /// Reads one key, and runs random steps on several, depending on whether it has changed.
    async fn transact(&self) {
        let key = self.run.pick(&JOINT_KEYS);
        let Some((old, revision)) = self.get(key).await else { return };
        self.run.sleep_ms(1..128).await;
        let steps = || [self.random_step(), self.random_step(), self.random_step()].to_vec();
        let model =
            Transaction { when: vec![(key.into(), old)], then: steps(), otherwise: steps() };
        let condition = match old.filter(|_| self.run.chance(0.5)) {
            Some(value) => Compare::Value(key_of(key), encode(value)),
            None => Compare::Revision(key_of(key), revision),
        };
        let ops = |steps: &[Step]| steps.iter().map(op_of).collect();
        let txn =
            Txn { when: vec![condition], then: ops(&model.then), otherwise: ops(&model.otherwise) };
        self.record(model, async {
            let TxnResult { succeeded, revision, results } = self.commit(txn).await?;
            let revision = results.contains(&OpResult::Written).then_some(revision);
            Ok((succeeded, results.iter().map(observed).collect(), revision))
        })
        .await;
    }

    fn random_step(&self) -> Step {
        let key = self.run.pick(&JOINT_KEYS).to_owned();
        let choice = self.run.rng().below(7);
        match choice {
            0..4 => Step::Get(key),
            4..6 => Step::Put(key, self.run.unique()),
            _ => Step::Delete(key),
        }
    }

    async fn commit(&self, txn: Txn) -> Result<TxnResult, Error> {
        match self.client.call(Request::Command(Command::Txn(txn)), self.timeout).await? {
            Reply::Txn(result) => Ok(result),
            reply => panic!("a transaction got the reply {reply:?}"),
        }
    }

    /// Makes a call and records it in the history. Returns whether it got a reply.
    async fn record(
        &self,
        transaction: Transaction,
        call: impl Future<Output = Result<Answer, Error>>,
    ) -> bool {
        let run = &self.run;
        let (open, floor) =
            (run.history.borrow_mut().begin(run.now(), transaction), run.revision.get());
        match call.await {
            Ok((held, results, revision)) => {
                if let Some(revision) = revision.filter(|&revision| revision <= floor) {
                    run.report(format_args!("a write got revision {revision} after {floor}"));
                }
                run.revision.set(run.revision.get().max(revision.unwrap_or(0)));
                run.history.borrow_mut().complete(open, run.now(), held, results);
                run.outcome.borrow_mut().completed += 1;
                return true;
            }
            Err(Error::Indeterminate(_)) => run.outcome.borrow_mut().indeterminate += 1,
            Err(error) => {
                run.check_error(&error);
                run.history.borrow_mut().discard(open);
                run.outcome.borrow_mut().unavailable += 1;
            }
        }
        false
    }
}

fn key_of(name: &str) -> Key {
    Key::new(NAMESPACE, name.as_bytes()).expect("valid key")
}

/// Encodes a value as [`Raw`] does.
fn encode(value: u64) -> Bytes {
    value.to_le_bytes().to_vec().into()
}

fn op_of(step: &Step) -> Op {
    match step {
        Step::Get(key) => Op::Get(key_of(key)),
        Step::Put(key, value) => Op::Put(key_of(key), encode(*value), Expiry::Never),
        Step::Delete(key) => Op::Delete(key_of(key)),
    }
}

fn observed(result: &OpResult) -> Observed {
    let decode = |value: &Value| u64::from_le_bytes(value.bytes[..].try_into().expect("a number"));
    match result {
        OpResult::Value(value) => Observed::Value(value.as_ref().map(decode)),
        OpResult::Written => Observed::Written,
        OpResult::Deleted(count) => Observed::Deleted(*count > 0),
        _ => panic!("a step got the result {result:?}"),
    }
}
