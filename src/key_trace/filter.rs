//! One traced key, with its buffer of events.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use weft_cache::{BootTime, TAGS_MAX, is_lease};
use weft_proto::id::{KeyHash, KeyHasher};

use super::event::{TraceEvent, TraceLane, TracePosition, TraceRequest, TracedRecord};
use crate::publish::Publisher;

/// The number of buffered events. A further one overwrites the oldest.
const EVENTS_MAX: usize = 256;
/// The number of tags remembered: those of two entries. A further one replaces the oldest.
const KNOWN_TAGS_MAX: usize = 2 * TAGS_MAX;

/// The condition under which a record covers the key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cover {
    Always,
    /// The key's entry has the tag with this hash.
    IfTagged(u32),
    /// The key's entry is attached to the lease.
    IfLeased,
}

impl Cover {
    /// Returns whether a key with these tags is covered, or `None` if that is unknown.
    pub(super) fn holds(self, tags: Option<&[u32]>) -> Option<bool> {
        match self {
            Self::Always => Some(true),
            Self::IfTagged(tag) => Some(tags?.contains(&tag)),
            // Each peer numbers its leases, so a lease tag does not reveal the lease's name.
            Self::IfLeased => (!tags?.iter().any(|&tag| is_lease(tag))).then_some(false),
        }
    }
}

/// A record that covers the key, or may do so.
pub(crate) struct Covering {
    pub(crate) record: TracedRecord,
    /// Whether this peer is among the record's targets.
    pub(crate) is_targeted: bool,
    /// Whether this peer has published it.
    pub(super) is_own: bool,
    pub(super) cover: Cover,
}

/// A traced key, shared by all of its readers.
pub(crate) struct Filter {
    pub(crate) namespace: String,
    pub(crate) key: Vec<u8>,
    pub(crate) hash: KeyHash,
    /// Hashes keys and tags as a cache does. It has no queue.
    pub(super) hashes: Publisher,
    /// In microseconds since system boot.
    installed_at: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    events: VecDeque<TraceEvent>,
    /// The number of events that have been overwritten.
    overwritten: u64,
    /// `None` until the log has been searched.
    earlier: Option<Vec<Covering>>,
    /// The tags that the key has had, or `None` if it has not been seen in a cache.
    tags: Option<Vec<u32>>,
}

impl Filter {
    pub(super) fn new(request: &TraceRequest, hasher: &KeyHasher, now: BootTime) -> Self {
        Self {
            namespace: request.namespace.clone(),
            key: request.key.clone(),
            hash: hasher.hash(&request.key),
            hashes: Publisher::new(None, hasher.clone()),
            installed_at: now.as_nanos() / 1_000,
            state: Mutex::default(),
        }
    }

    /// Buffers an event that happened at `now`.
    pub(crate) fn push(&self, event: TraceEvent, now: BootTime) {
        let mut state = self.state();
        // Another thread may have read the clock later and taken the lock first.
        let previous = state.events.back().map_or(0, |event| event.at_us);
        let at_us = (now.as_nanos() / 1_000).saturating_sub(self.installed_at).max(previous);
        if state.events.len() == EVENTS_MAX {
            state.events.pop_front();
            state.overwritten += 1;
        }
        state.events.push_back(TraceEvent { at_us, ..event });
    }

    /// Remembers the tags of an entry of the key. An invalidation removes the entry, often before
    /// its record reaches this filter.
    pub(crate) fn learn_tags(&self, tags: &[u32]) {
        let mut state = self.state();
        let known = state.tags.get_or_insert_default();
        for tag in tags.iter().take(KNOWN_TAGS_MAX) {
            if !known.contains(tag) {
                known.push(*tag);
            }
        }
        known.drain(..known.len().saturating_sub(KNOWN_TAGS_MAX));
    }

    /// Returns the events after a position, without removing them.
    pub(crate) fn read(&self, after: Option<TracePosition>, now: BootTime) -> TraceLane {
        let (state, now_us) = (self.state(), now.as_nanos() / 1_000);
        let resumed = after.filter(|after| after.filter == self.installed_at);
        let TracePosition { next, earlier: has_earlier, .. } = resumed.unwrap_or_default();
        let skipped = usize::try_from(next.saturating_sub(state.overwritten)).unwrap_or(usize::MAX);
        // The tags may have become known since the search.
        let earlier = state.earlier.iter().flatten().filter_map(|it| {
            let holds = it.cover.holds(state.tags.as_deref());
            let record = TracedRecord { possible: holds.is_none(), ..it.record.clone() };
            (holds != Some(false)).then_some((record, it.is_own || it.is_targeted))
        });
        let buffered = state.events.iter().filter_map(|event| {
            Some((event.record.clone()?, matches!(&*event.event, "publish" | "apply")))
        });
        // An overwritten event would be newer than any earlier record.
        let known = earlier.clone().filter(|_| state.overwritten == 0).chain(buffered);
        let applied = known.filter(|(record, is_applied)| *is_applied && !record.possible);
        // A repair can deliver an old record after a newer one.
        let last = applied.max_by_key(|(record, _)| record.published_at_ms);
        TraceLane {
            position: Some(TracePosition {
                filter: self.installed_at,
                next: state.overwritten + state.events.len() as u64,
                earlier: state.earlier.is_some(),
            }),
            interrupted: after.is_some() && resumed.is_none(),
            lost: state.overwritten.saturating_sub(next),
            searching: state.earlier.is_none(),
            earlier: earlier.filter(|_| !has_earlier).map(|(record, _)| record).collect(),
            events: state.events.iter().skip(skipped).cloned().collect(),
            tags: state.tags.clone(),
            now_us: Some(now_us.saturating_sub(self.installed_at)),
            copy: None,
            last_invalidation: last.map(|(record, _)| record),
        }
    }

    pub(super) fn tags(&self) -> Option<Vec<u32>> {
        self.state().tags.clone()
    }

    pub(super) fn set_earlier(&self, records: Vec<Covering>) {
        self.state().earlier = Some(records);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
