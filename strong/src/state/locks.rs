//! Locks: a queue of requests for each name, whose first is the holder.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::tracker::Tracker;
use crate::error::Error;
use crate::limits::LOCK_REQUESTS_MAX;
use crate::request::{Holder, LockSpec, LockState, Owner};
use crate::row::{LockRequest, Row, RowKey};

#[derive(Debug, Default)]
pub(super) struct Locks {
    requests: BTreeMap<Owner, LockRequest>,
    /// The owners by lock name and place in the queue. No queue is empty.
    queues: BTreeMap<Bytes, BTreeMap<u64, Owner>>,
}

impl Locks {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn load(&mut self, owner: Owner, request: LockRequest, tracker: &mut Tracker) {
        tracker.start_timer(RowKey::Lock(owner), request.ttl);
        self.queues.entry(request.name.clone()).or_default().insert(request.queued_at, owner);
        self.requests.insert(owner, request);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        self.requests.iter().map(|(&owner, request)| Row::Lock(owner, request.clone()))
    }

    pub(super) fn row(&self, owner: Owner) -> Option<Row> {
        self.requests.get(&owner).map(|request| Row::Lock(owner, request.clone()))
    }

    pub(super) fn stamp(&self, owner: Owner) -> Option<u64> {
        self.requests.get(&owner).map(|request| request.renewed_at)
    }

    pub(super) fn state(&self, owner: Owner) -> LockState {
        match self.requests.get(&owner) {
            Some(request) => request.token.map_or(LockState::Waiting, LockState::Held),
            None => LockState::Absent,
        }
    }

    pub(super) fn holder(&self, name: &[u8]) -> Option<Holder> {
        let request = self.requests.get(&self.first(name)?)?;
        Some(Holder { token: request.token?, value: request.value.clone() })
    }

    pub(super) fn waiters(&self, name: &[u8]) -> u64 {
        let requests = self.queues.get(name).map_or(0, BTreeMap::len);
        requests as u64 - u64::from(self.holder(name).is_some())
    }

    pub(super) fn acquire(
        &mut self,
        owner: Owner,
        spec: LockSpec,
        reserve: usize,
        tracker: &mut Tracker,
    ) -> Result<LockState, Error> {
        let LockSpec { name, ttl, value, waits } = spec;
        // Renewing on other terms would let the caller rely on a time to live that it does not have.
        match self.requests.get(&owner) {
            Some(old) if old.name == name && old.ttl == ttl => {
                return Ok(self.renew(owner, tracker));
            }
            Some(_) => {
                return Err(Error::Invalid(
                    "this owner has a request with another name or time to live; use a new random \
                     owner for each request"
                        .into(),
                ));
            }
            None => {}
        }
        if !waits && (self.queues.contains_key(&name) || tracker.meta.blocks_grants) {
            return Ok(LockState::Absent);
        }
        if self.requests.len() >= LOCK_REQUESTS_MAX {
            return Err(Error::Full(format!(
                "the group has {LOCK_REQUESTS_MAX} lock holders and waiters; release some"
            )));
        }
        let (queued_at, renewed_at) = (tracker.meta.index, tracker.meta.index);
        let request =
            LockRequest { name: name.clone(), value, ttl, queued_at, renewed_at, token: None };
        tracker.admit(request.size(), reserve)?;
        tracker.bytes += request.size();
        tracker.changed.insert(RowKey::Lock(owner));
        self.load(owner, request, tracker);
        self.grant(&name, tracker);
        Ok(self.state(owner))
    }

    pub(super) fn renew(&mut self, owner: Owner, tracker: &mut Tracker) -> LockState {
        if let Some(request) = self.requests.get_mut(&owner) {
            request.renewed_at = tracker.meta.index;
            tracker.start_timer(RowKey::Lock(owner), request.ttl);
            tracker.changed.insert(RowKey::Lock(owner));
        }
        self.state(owner)
    }

    /// Ends a request, and returns its previous state.
    pub(super) fn release(&mut self, owner: Owner, tracker: &mut Tracker) -> LockState {
        let state = self.state(owner);
        let Some(request) = self.requests.remove(&owner) else { return state };
        tracker.remove(RowKey::Lock(owner), request.size());
        if let Some(queue) = self.queues.get_mut(&request.name) {
            queue.remove(&request.queued_at);
            if queue.is_empty() {
                self.queues.remove(&request.name);
            }
        }
        self.grant(&request.name, tracker);
        tracker.effects.locks.push((request.name, owner));
        state
    }

    pub(super) fn grant_all(&mut self, tracker: &mut Tracker) {
        let names: Vec<_> = self.queues.keys().cloned().collect();
        names.iter().for_each(|name| self.grant(name, tracker));
    }

    fn first(&self, name: &[u8]) -> Option<Owner> {
        self.queues.get(name)?.values().next().copied()
    }

    /// Gives a lock to the first request in its queue, unless that has it already.
    fn grant(&mut self, name: &Bytes, tracker: &mut Tracker) {
        if let Some(owner) = self.first(name).filter(|_| !tracker.meta.blocks_grants)
            && let Some(request) = self.requests.get_mut(&owner)
            && request.token.is_none()
        {
            tracker.meta.revision += 1;
            request.token = Some(tracker.meta.revision);
            tracker.changed.insert(RowKey::Lock(owner));
            tracker.effects.locks.push((name.clone(), owner));
        }
    }
}
