//! An invalidation that the application holds during its commit.

use super::request::{Guard, Request, Target};
use crate::mailbox::Intent;
use crate::publish::Outgoing;
use crate::registry::{Ending, Record};

impl Request<'_> {
    /// Makes the request guard a commit. If it is invalid, finishing or dropping it reports that.
    pub(super) fn hold(&mut self, task: Option<u32>) {
        let Target { publisher, registry, .. } = self.target;
        let records = self.records().unwrap_or_default();
        let cache = self.target.cache();
        let had_cache = cache.is_some();
        let loads = cache.and_then(|cache| {
            let all = Vec::from_iter(records.iter().map(|(record, _)| record.clone()));
            let id = cache.begin_guard(&all, task)?;
            Some((cache, id))
        });
        let records = published(records);
        let held = registry.hold(records.clone(), publisher);
        let records = if publisher.has_queue() { records } else { Vec::new() };
        // A new intent may wait for the send window, so an earlier one stays open too.
        let intent = match self.held.as_mut().and_then(|guard| guard.intent.take()) {
            Some(mut intent) => {
                intent.extend(records);
                Some(intent)
            }
            None => Intent::open(registry.mailbox(), records),
        };
        // The new guard has not seen the earlier loads, so none of them may stay.
        self.release(Ending::Failed);
        self.held =
            Some(Box::new(Guard { held, intent, loads, had_cache, task, is_committing: true }));
    }

    /// Makes a guard cover the options that were set after it began.
    pub(super) fn widen_guard(&mut self) {
        if let Some(guard) = &self.held {
            self.hold(guard.task);
        }
    }

    pub(super) fn set_committing(&mut self, is_committing: bool) {
        self.held.iter_mut().for_each(|guard| guard.is_committing = is_committing);
    }

    /// Ends the guard, if the request is one. Its records, if any, must already be queued.
    #[inline]
    pub(super) fn release(&mut self, ending: Ending) {
        if let Some(guard) = self.held.take() {
            self.end_guard(&guard, ending);
        }
    }

    #[cold]
    fn end_guard(&self, guard: &Guard, ending: Ending) {
        self.target.registry.release(guard.held);
        match (&guard.loads, self.target.cache()) {
            (Some((cache, id)), _) => cache.end_guard(*id, ending),
            // A cache opened after the guard began loaded all its values during the guard.
            (None, Some(cache)) if !guard.had_cache => {
                for (record, _) in self.records().unwrap_or_default() {
                    Record::with_queued(&record, |record| {
                        record.translate(&*cache, |entries| cache.repeat(false, entries));
                    });
                }
            }
            (None, _) => {}
        }
    }

    /// Schedules the later invalidations of a dropped guard. Returns `false` if the source cannot have
    /// changed.
    pub(super) fn doubt_commit(&mut self) -> bool {
        let Some(guard) = &mut self.held else { return true };
        if !guard.is_committing {
            return false;
        }
        let intent = guard.intent.take().map(Intent::doubt);
        for (record, is_published) in self.records().unwrap_or_default() {
            let publisher = is_published.then_some(self.target.publisher);
            self.target.registry.doubt(record, publisher, intent.clone());
        }
        true
    }
}

fn published(records: Vec<(Outgoing, bool)>) -> Vec<Outgoing> {
    records
        .into_iter()
        .filter(|(_, is_published)| *is_published)
        .map(|(record, _)| record)
        .collect()
}
