//! Values, and the transactions on them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use bytes::Bytes;

use super::item::Item;
use super::locks::Locks;
use super::tracker::Tracker;
use crate::error::Error;
use crate::limits::{PREFIX_DELETIONS_MAX, TXN_BYTES_MAX};
use crate::row::{Row, RowKey, StoredValue};
use crate::txn::{Compare, Expiry, Key, Op, OpResult, Txn, TxnResult, Value};

#[derive(Debug, Default)]
pub(super) struct Values(BTreeSet<Item>);

/// The value of each key before the current transaction first changed it.
type Originals = BTreeMap<Key, Option<Item>>;

impl Values {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn load(&mut self, item: Item, tracker: &mut Tracker) {
        let old = self.0.replace(item.clone());
        track_replacement(old.as_ref(), Some(&item), tracker);
    }

    /// Iterates over the values whose keys follow `after`.
    pub(super) fn after(&self, after: &[u8]) -> impl Iterator<Item = &Item> + use<'_> {
        self.0.range::<[u8], _>((Excluded(after), Unbounded))
    }

    pub(super) fn items(&self) -> Vec<Item> {
        self.0.iter().cloned().collect()
    }

    pub(super) fn row(&self, key: &Key) -> Option<Row> {
        self.get(key).map(Item::row)
    }

    pub(super) fn stamp(&self, key: &Key) -> Option<u64> {
        self.get(key)?.ttl().map(|(_, set_at)| set_at)
    }

    pub(super) fn deadline(&self, key: &Key) -> Option<Duration> {
        let item = self.get(key)?;
        item.ttl().map(|_| Duration::from_nanos(item.deadline_ns()))
    }

    pub(super) fn expire(&mut self, key: &Key, tracker: &mut Tracker) {
        if let Some(old) = self.0.take(&key.0[..]) {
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
            let before: usize = originals.values().flatten().map(Item::size).sum();
            let after: usize = originals.keys().filter_map(|it| self.get(it)).map(Item::size).sum();
            // The session stores the results, so they count too.
            tracker.admit((after + TXN_BYTES_MAX - budget).saturating_sub(before), 0)?;
            Ok(results)
        });
        if results.is_ok() {
            self.commit(originals, tracker);
        } else {
            for (key, old) in originals {
                match old {
                    Some(old) => self.0.replace(old),
                    None => self.0.take(&key.0[..]),
                };
            }
        }
        Ok(TxnResult { succeeded, revision: tracker.meta.revision, results: results? })
    }

    fn get(&self, key: &Key) -> Option<&Item> {
        self.0.get(&key.0[..])
    }

    fn check(&self, conditions: &[Compare], locks: &Locks) -> bool {
        conditions.iter().all(|condition| match condition {
            Compare::Revision(key, revision) => {
                self.get(key).map_or(0, Item::revision) == *revision
            }
            Compare::Value(key, bytes) => self.get(key).is_some_and(|it| it.value_bytes() == bytes),
            Compare::Holds(name, token) => {
                locks.holder(name).is_some_and(|holder| holder.token == *token)
            }
        })
    }

    fn with_prefix<'a>(
        &'a self,
        prefix: &'a Key,
        after: Option<&Key>,
    ) -> impl Iterator<Item = &'a Item> + use<'a> {
        let start = after.filter(|after| *after >= prefix).map_or(Included(prefix), Excluded);
        let items = self.0.range::<[u8], _>((start.map(|key| &key.0[..]), Unbounded));
        items.take_while(|item| item.key_bytes().starts_with(&prefix.0))
    }

    /// Runs a read, and deducts the size of its result from `budget`.
    fn read_op(&self, op: &Op, budget: &mut usize) -> Result<OpResult, Error> {
        let mut spend = |bytes| budget.checked_sub(bytes).map(|rest| *budget = rest).is_some();
        match op {
            Op::Get(key) => {
                let value = self.get(key);
                if !spend(value.map_or(0, |value| value.value_bytes().len())) {
                    return Err(Error::Invalid(format!(
                        "the results exceed {TXN_BYTES_MAX} bytes; read fewer keys at a time"
                    )));
                }
                Ok(OpResult::Value(value.map(Item::value)))
            }
            Op::Scan { prefix, after, limit, with_values } => {
                let mut page = Vec::new();
                for item in self.with_prefix(prefix, after.as_ref()) {
                    let bytes = if *with_values { item.value().bytes } else { Bytes::new() };
                    let key = item.key();
                    if page.len() >= *limit as usize || !spend(key.size() + bytes.len()) {
                        return Ok(OpResult::Page(page, true));
                    }
                    page.push((key, Value { bytes, revision: item.revision() }));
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
                    Expiry::Keep => self.get(&key).and_then(Item::ttl),
                };
                let value = Value { bytes, revision: tracker.meta.revision + 1 };
                let old = self.0.replace(Item::new(&key, &StoredValue { value, ttl }));
                originals.entry(key).or_insert(old);
                return Ok(OpResult::Written);
            }
            Op::Delete(key) => vec![key],
            Op::DeletePrefix(prefix) => {
                let limit = PREFIX_DELETIONS_MAX.saturating_sub(originals.len());
                self.with_prefix(&prefix, None).take(limit).map(Item::key).collect()
            }
        };
        let mut count = 0;
        for (old, key) in keys.into_iter().filter_map(|key| Some((self.0.take(&key.0[..])?, key))) {
            originals.entry(key).or_insert(Some(old));
            count += 1;
        }
        Ok(OpResult::Deleted(count))
    }

    /// Accounts for the changes of a transaction.
    fn commit(&self, originals: Originals, tracker: &mut Tracker) {
        tracker.meta.revision += u64::from(!originals.is_empty());
        for (key, old) in originals {
            let new = self.get(&key);
            tracker.bytes += new.map_or(0, Item::size);
            tracker.bytes -= old.as_ref().map_or(0, Item::size);
            track_replacement(old.as_ref(), new, tracker);
            tracker.changed.insert(RowKey::Value(key.clone()));
            tracker.effects.keys.push(key);
        }
    }
}

/// Updates the digest and the timer for a replaced item. An unchanged time to live keeps running.
fn track_replacement(old: Option<&Item>, new: Option<&Item>, tracker: &mut Tracker) {
    tracker.digest ^= old.map_or(0, Item::digest) ^ new.map_or(0, Item::digest);
    let deadline = old.and_then(|old| tracker.timers.stop_value(old));
    if let Some(new) = new
        && let Some((ttl_ms, _)) = new.ttl()
    {
        let kept = deadline.filter(|_| old.and_then(Item::ttl) == new.ttl());
        let fresh = tracker.now.saturating_add(Duration::from_millis(ttl_ms));
        tracker.timers.start_value(new, kept.unwrap_or(fresh));
    }
}
