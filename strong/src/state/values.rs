//! Values, and the transactions on them.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use bytes::Bytes;

use super::locks::Locks;
use super::tracker::Tracker;
use crate::error::Error;
use crate::limits::{PREFIX_DELETIONS_MAX, TXN_BYTES_MAX};
use crate::row::{Row, RowKey, StoredValue};
use crate::txn::{Compare, Expiry, Key, Op, OpResult, Txn, TxnResult, Value};

#[derive(Debug, Default)]
pub(super) struct Values(BTreeMap<Key, StoredValue>);

/// The value of each key before the current transaction first changed it.
type Originals = BTreeMap<Key, Option<StoredValue>>;

impl Values {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn load(&mut self, key: Key, stored: StoredValue, tracker: &mut Tracker) {
        if let Some((ttl_ms, _)) = stored.ttl {
            tracker.start_timer(RowKey::Value(key.clone()), Duration::from_millis(ttl_ms));
        }
        self.0.insert(key, stored);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        self.0.iter().map(|(key, stored)| Row::Value(key.clone(), stored.clone()))
    }

    pub(super) fn row(&self, key: &Key) -> Option<Row> {
        self.0.get(key).map(|stored| Row::Value(key.clone(), stored.clone()))
    }

    pub(super) fn stamp(&self, key: &Key) -> Option<u64> {
        self.0.get(key)?.ttl.map(|(_, set_at)| set_at)
    }

    pub(super) fn expire(&mut self, key: &Key, tracker: &mut Tracker) {
        if let Some(old) = self.0.remove(key) {
            self.commit(Originals::from([(key.clone(), Some(old))]), tracker);
        }
    }

    /// Runs a transaction that only reads.
    pub(super) fn read(&self, txn: &Txn, locks: &Locks, revision: u64) -> Result<TxnResult, Error> {
        let (succeeded, mut budget) = (self.check(&txn.when, locks), TXN_BYTES_MAX);
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        let results =
            ops.iter().map(|op| self.read_op(op, &mut budget)).collect::<Result<_, _>>()?;
        Ok(TxnResult { succeeded, revision, results })
    }

    /// Runs a transaction. After an error, nothing has changed.
    pub(super) fn execute(
        &mut self,
        txn: Txn,
        locks: &Locks,
        tracker: &mut Tracker,
    ) -> Result<TxnResult, Error> {
        let (succeeded, mut budget) = (self.check(&txn.when, locks), TXN_BYTES_MAX);
        let mut originals = Originals::new();
        let ops = if succeeded { txn.then } else { txn.otherwise };
        let run = |op| self.write_op(op, (&mut originals, &mut budget), tracker);
        let results = ops.into_iter().map(run).collect::<Result<_, _>>().and_then(|results| {
            let size = |key, stored: Option<&StoredValue>| stored.map_or(0, |it| it.size(key));
            let before: usize = originals.iter().map(|(key, old)| size(key, old.as_ref())).sum();
            let after: usize = originals.keys().map(|key| size(key, self.0.get(key))).sum();
            // The session stores the results, so they count too.
            tracker.admit((after + TXN_BYTES_MAX - budget).saturating_sub(before))?;
            Ok(results)
        });
        if results.is_ok() {
            self.commit(originals, tracker);
        } else {
            for (key, old) in originals {
                match old {
                    Some(old) => self.0.insert(key, old),
                    None => self.0.remove(&key),
                };
            }
        }
        Ok(TxnResult { succeeded, revision: tracker.meta.revision, results: results? })
    }

    fn get(&self, key: &Key) -> Option<&Value> {
        self.0.get(key).map(|stored| &stored.value)
    }

    fn check(&self, conditions: &[Compare], locks: &Locks) -> bool {
        conditions.iter().all(|condition| match condition {
            Compare::Revision(key, revision) => {
                self.get(key).map_or(0, |value| value.revision) == *revision
            }
            Compare::Value(key, bytes) => self.get(key).is_some_and(|value| value.bytes == bytes),
            Compare::Holds(name, token) => {
                locks.holder(name).is_some_and(|holder| holder.token == *token)
            }
        })
    }

    fn with_prefix<'a>(
        &'a self,
        prefix: &'a Key,
        after: Option<&Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a StoredValue)> + use<'a> {
        let start = after.filter(|after| *after >= prefix).map_or(Included(prefix), Excluded);
        self.0.range((start, Unbounded)).take_while(|(key, _)| key.starts_with(prefix))
    }

    /// Runs a read, and deducts the size of its result from `budget`.
    fn read_op(&self, op: &Op, budget: &mut usize) -> Result<OpResult, Error> {
        let mut spend = |bytes| budget.checked_sub(bytes).map(|rest| *budget = rest).is_some();
        match op {
            Op::Get(key) => {
                let value = self.get(key);
                if !spend(value.map_or(0, |value| value.bytes.len())) {
                    return Err(Error::Invalid(format!(
                        "the results exceed {TXN_BYTES_MAX} bytes; read fewer keys at a time"
                    )));
                }
                Ok(OpResult::Value(value.cloned()))
            }
            Op::Scan { prefix, after, limit, with_values } => {
                let mut page = Vec::new();
                for (key, StoredValue { value, .. }) in self.with_prefix(prefix, after.as_ref()) {
                    let bytes = if *with_values { value.bytes.clone() } else { Bytes::new() };
                    if page.len() >= *limit as usize || !spend(key.size() + bytes.len()) {
                        return Ok(OpResult::Page(page, true));
                    }
                    page.push((key.clone(), Value { bytes, revision: value.revision }));
                }
                Ok(OpResult::Page(page, false))
            }
            _ => Err(Error::Invalid("a query cannot write; send it as a command".into())),
        }
    }

    fn write_op(
        &mut self,
        op: Op,
        (originals, budget): (&mut Originals, &mut usize),
        tracker: &Tracker,
    ) -> Result<OpResult, Error> {
        let keys = match op {
            Op::Get(_) | Op::Scan { .. } => return self.read_op(&op, budget),
            Op::Put(key, bytes, expiry) => {
                let ttl = match expiry {
                    Expiry::Never => None,
                    Expiry::AfterMs(ttl_ms) => Some((ttl_ms, tracker.meta.index)),
                    Expiry::Keep => self.0.get(&key).and_then(|old| old.ttl),
                };
                let value = Value { bytes, revision: tracker.meta.revision + 1 };
                let old = self.0.insert(key.clone(), StoredValue { value, ttl });
                originals.entry(key).or_insert(old);
                return Ok(OpResult::Written);
            }
            Op::Delete(key) => vec![key],
            Op::DeletePrefix(prefix) => {
                let limit = PREFIX_DELETIONS_MAX.saturating_sub(originals.len());
                self.with_prefix(&prefix, None).take(limit).map(|(key, _)| key.clone()).collect()
            }
        };
        let mut count = 0;
        for (key, old) in keys.iter().filter_map(|key| self.0.remove_entry(key)) {
            originals.entry(key).or_insert(Some(old));
            count += 1;
        }
        Ok(OpResult::Deleted(count))
    }

    /// Accounts for the changes of a transaction.
    fn commit(&self, originals: Originals, tracker: &mut Tracker) {
        tracker.meta.revision += u64::from(!originals.is_empty());
        for (key, old) in originals {
            let (new, row) = (self.0.get(&key), RowKey::Value(key.clone()));
            tracker.bytes += new.map_or(0, |new| new.size(&key));
            tracker.bytes -= old.as_ref().map_or(0, |old| old.size(&key));
            match new.and_then(|new| new.ttl) {
                ttl if ttl == old.and_then(|old| old.ttl) => {}
                Some((ttl_ms, _)) => {
                    tracker.start_timer(row.clone(), Duration::from_millis(ttl_ms))
                }
                None => tracker.timers.stop(&row),
            }
            tracker.changed.insert(row);
            tracker.effects.keys.push(key);
        }
    }
}
