//! What each key must hold after a fault, derived from the calls of clients alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How far a replica's deadline may be from the true one.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(2);

/// The contents of a replica: the number of the write that set each key.
pub(super) type Contents = BTreeMap<u8, u32>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Value {
    pub(super) number: u32,
    /// In true time.
    pub(super) deadline: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The last acknowledged value of each key on the connected replicas.
    values: BTreeMap<u8, Value>,
    /// The last write or deletion of each key by the replica that is alone.
    lone_writes: BTreeMap<u8, Option<Value>>,
    /// The writes that it restored, and so may replace.
    restored: BTreeSet<u32>,
    /// The keys that it found absent before its first write to them, unless it has cleared all.
    missed: BTreeSet<u8>,
    /// The writes of replicas that were alone. Two that restore one snapshot are not ordered.
    provisional: BTreeSet<u32>,
    has_restored: bool,
}

impl Checker {
    /// Records that a replica starts, with the contents of its snapshot if it has one.
    pub(super) fn on_start(&mut self, snapshot: Option<&Contents>) {
        self.restored = snapshot.into_iter().flat_map(Contents::values).copied().collect();
        self.has_restored = snapshot.is_some();
        self.missed.clear();
    }

    /// Records that the replica that is alone has no value for a key.
    pub(super) fn on_miss(&mut self, key: u8) {
        self.missed.extend(Some(key).filter(|key| !self.lone_writes.contains_key(key)));
    }

    /// Records that it has cleared these keys, which removes all that it had restored.
    pub(super) fn on_clear(&mut self, keys: impl Iterator<Item = u8>) {
        keys.for_each(|key| self.on_write(key, None, true));
        self.missed.clear();
    }

    /// Records an acknowledged write, or a deletion if `value` is `None`.
    pub(super) fn on_write(&mut self, key: u8, value: Option<Value>, is_alone: bool) {
        match value {
            _ if is_alone => {
                self.provisional.extend(value.map(|value| value.number));
                self.lone_writes.insert(key, value);
            }
            Some(value) => drop(self.values.insert(key, value)),
            None => drop(self.values.remove(&key)),
        }
    }

    /// Checks the contents of a replica that is connected and up to date.
    pub(super) fn check(&self, contents: &Contents, now: Duration) -> Result<(), String> {
        let keys: BTreeSet<u8> = self.values.keys().chain(contents.keys()).copied().collect();
        for key in keys {
            let (found, expected) = (contents.get(&key).copied(), self.values.get(&key).copied());
            let lone = self.lone_writes.get(&key).copied();
            let may_yield = |value: Value| {
                self.restored.contains(&value.number) && !self.missed.contains(&key)
                    || self.has_restored && self.provisional.contains(&value.number)
                    || now + DEADLINE_TOLERANCE > value.deadline
            };
            let lone = lone.filter(|_| expected.is_none_or(may_yield));
            if !shows(found, expected, now) && !lone.is_some_and(|lone| shows(found, lone, now)) {
                return Err(format!("key {key} has {found:?} at {now:?}; expected {expected:?}"));
            }
        }
        Ok(())
    }

    /// Accepts the outcome of a fault as the state from which the next one begins.
    pub(super) fn settle(&mut self, contents: &Contents) {
        for (key, lone) in std::mem::take(&mut self.lone_writes) {
            let found = contents.get(&key).copied();
            if found.is_none() || found == lone.map(|value| value.number) {
                self.on_write(key, lone.filter(|_| found.is_some()), false);
            }
        }
    }
}

/// Returns whether `found` is a correct read of `value`.
fn shows(found: Option<u32>, value: Option<Value>, now: Duration) -> bool {
    match (found, value) {
        (None, None) => true,
        (Some(_), None) => false,
        (None, Some(value)) => now + DEADLINE_TOLERANCE > value.deadline,
        (Some(number), Some(value)) => {
            number == value.number && now < value.deadline.saturating_add(DEADLINE_TOLERANCE)
        }
    }
}
