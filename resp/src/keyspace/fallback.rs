//! Keeps the previous value in the index while a large one is incomplete.
//!
//! Anti-entropy brings entries in any order, so it can remove the old parts long before all new
//! ones have arrived. If the rest never comes, the leader writes the previous value again.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use weft::extension::{ELEMENT_PREFIX, Entry};
use weft::status::{Finding, Severity, code};

use super::collection::AnyCollection;
use super::layout::{Element, Kind};
use super::parts::Edit;
use super::{Keyspace, Ttl};
use crate::bugs::Bug;

/// How long a value must have been incomplete for a finding. A working copy takes less.
const REPORTED_AFTER_MS: u64 = 5_000;

/// The header of a large string that waits for its element.
pub(super) struct Postponed {
    entry: Entry,
    deadline: Option<Duration>,
    since: u64,
}

impl Keyspace {
    /// Follows a change of the replica, as far as it concerns large values.
    #[inline]
    pub(super) fn observe(&mut self, db: usize, change: (&Entry, bool), is_effective: bool) {
        let key = change.0.key();
        self.postponed[db].remove(key);
        if !key.starts_with(ELEMENT_PREFIX) {
            return;
        }
        self.parts[db].ignores_gaps = Bug::ShowsIncompleteValues.is(self.bug);
        match self.parts[db].observe(change, is_effective, self.now) {
            Some(edit @ Edit { collection: (Kind::LargeString, id), value: None, .. })
                if self.is_named(db, id) =>
            {
                self.parts[db].stale.insert(key.into(), (edit, self.now));
            }
            Some(edit) => self.apply_edit(db, edit),
            None => {}
        }
    }

    /// Returns whether the header of a large string must wait, and keeps it if so.
    pub(super) fn postpone(
        &mut self,
        db: usize,
        entry: &Entry,
        deadline: Option<Duration>,
    ) -> bool {
        let waits =
            !self.has_element(db, entry) && self.kind_in(db, entry.key()) == Some(Kind::String);
        if waits {
            let postponed = Postponed { entry: entry.clone(), deadline, since: self.now };
            self.postponed[db].insert(entry.key().into(), postponed);
        }
        waits
    }

    /// Shows the large strings that have become complete, and drops their predecessors.
    pub(super) fn settle_fallbacks(&mut self, db: usize) {
        if self.postponed[db].is_empty() && self.parts[db].stale.is_empty() {
            return;
        }
        for (key, postponed) in take(&mut self.postponed[db]) {
            if self.has_element(db, &postponed.entry) {
                self.load(db, postponed.entry, postponed.deadline);
            } else {
                self.postponed[db].insert(key, postponed);
            }
        }
        for (key, (edit, since)) in take(&mut self.parts[db].stale) {
            if edit.collection.0 == Kind::LargeString && !self.is_named(db, edit.collection.1) {
                self.apply_edit(db, edit);
            } else {
                self.parts[db].stale.insert(key, (edit, since));
            }
        }
    }

    /// Reports the values that only the index has.
    pub(crate) fn fallback_finding(&self) -> Option<Finding> {
        let postponed = self.postponed.iter().flat_map(|it| it.values().map(|it| it.since));
        let stale = self.parts.iter().flat_map(|it| it.stale.values().map(|&(_, since)| since));
        postponed.chain(stale).any(|since| self.now >= since + REPORTED_AFTER_MS).then(|| {
            let message = "large Redis values have arrived only in part; this agent serves the \
                           previous ones from memory, and a restart would lose them";
            let remedy = "first restart or reconnect the agent that has the new values, or save the \
                          previous ones with `weft redis export`";
            Finding::new(code::REDIS_INCOMPLETE, Severity::Warning, message, remedy)
        })
    }

    /// Writes the values again that only the index has had since before a time.
    pub(super) fn restore_fallbacks(&mut self, db: usize, before: u64) {
        let due = self.postponed[db].iter().filter(|(_, postponed)| postponed.since < before);
        let mut strings = BTreeSet::from_iter(due.map(|(key, _)| key.clone()));
        self.parts[db].stale.retain(|_, (Edit { collection, name, .. }, since)| {
            let Some(body) =
                self.databases[db].bodies.get(&collection.1).filter(|_| *since < before)
            else {
                return *since >= before;
            };
            if collection.0 == Kind::LargeString {
                strings.extend(body.owners.iter().cloned());
                return false;
            }
            body.contents.for_each_entry(|other, element| {
                if other == name {
                    self.journal.edit(db, *collection, name, element);
                }
            });
            false
        });
        self.select(db);
        for key in strings {
            if let Ok(Some(value)) = self.string(&key).map(|value| value.map(<[u8]>::to_vec)) {
                let ttl = self.expires_at(&key).map_or(Ttl::None, Ttl::At);
                self.set_string(&key, &value, ttl);
            } else if let Some(Postponed { entry, deadline, .. }) = self.postponed[db].remove(&key)
            {
                self.load(db, entry, deadline);
            }
        }
    }

    fn apply_edit(&mut self, db: usize, Edit { collection, name, value }: Edit) {
        self.edit_body(db, collection, |contents| match &mut contents.collection {
            AnyCollection::LargeString(string) => string.set(value.map(Vec::into_boxed_slice)),
            _ => contents.apply(&name, value.as_deref().map_or(Element::Absent, Element::Value)),
        });
        self.databases[db].contest(collection);
    }

    fn is_named(&self, db: usize, id: u64) -> bool {
        self.databases[db].bodies.get(&id).is_some_and(|body| !body.owners.is_empty())
    }

    fn has_element(&self, db: usize, header: &Entry) -> bool {
        let id = header.value().first_chunk().copied().map(u64::from_be_bytes);
        id.and_then(|id| self.databases[db].bodies.get(&id)).is_some_and(|body| !body.is_empty())
    }
}
