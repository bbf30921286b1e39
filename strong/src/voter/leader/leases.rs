//! Read leases, and the replies that wait for their holders.
//!
//! A reply that reflects a write is held until every reader has dropped the written keys or its
//! lease has ended. No client can therefore learn of a write while another can read the old value
//! from its cache. This applies to all replies, because a lock's grant can also reveal a write.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use crate::bugs::Bug;
use crate::context::Context;
use crate::limits::{LEASE_DURATION, LEASED_NAMESPACES_MAX, LEASED_READERS_MAX};
use crate::message::{LeaseTicket, Link, ToClient};
use crate::row::Meta;
use crate::state::{Change, Outcome};
use crate::txn::Key;

/// A reader that owes an acknowledgement for this long is not renewed, so it cannot keep writes slow.
const LAG_MAX: Duration = Duration::from_millis(200);
/// How long such a reader gets no lease.
const LAG_PENALTY: Duration = Duration::from_secs(5);
/// After this time without readers, the log records that the next leader need not wait for any.
const UNUSED_AFTER: Duration = Duration::from_secs(60);
/// The most keys in one invalidation: about a megabyte.
const INVALIDATED_KEYS_MAX: usize = 1_024;

#[derive(Debug)]
struct Reader {
    registration: u64,
    namespaces: Vec<String>,
    ends_at: Duration,
    /// The invalidations that are not acknowledged, oldest first.
    owed: VecDeque<Owed>,
    unsent: Vec<(u64, Vec<Key>)>,
}

#[derive(Debug)]
struct Owed {
    index: u64,
    since: Duration,
    /// The end of the lease at that time. Later grants arrive after the invalidation.
    until: Duration,
}

#[derive(Debug)]
pub(super) struct Leases {
    term: u64,
    readers: BTreeMap<Link, Reader>,
    registrations: u64,
    /// Until when each slow reader is refused.
    refused: BTreeMap<Link, Duration>,
    /// When the leases of all earlier leaders have ended, unless that time has passed.
    inherited_until: Option<Duration>,
    requested_at: Option<Duration>,
    elected_at: Duration,
    /// The index of this leader's last [`Change::SetLeases`].
    change_index: u64,
    /// Replies in order, each with the index that it reflects.
    held: VecDeque<(u64, Link, ToClient)>,
}

impl Leases {
    pub(super) fn new(term: u64, now: Duration) -> Self {
        Self {
            term,
            readers: BTreeMap::new(),
            registrations: 0,
            refused: BTreeMap::new(),
            inherited_until: Some(now + LEASE_DURATION),
            requested_at: None,
            elected_at: now,
            change_index: 0,
            held: VecDeque::new(),
        }
    }

    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    pub(super) fn reply(&mut self, index: u64, (link, attempt): (Link, u64), outcome: Outcome) {
        self.send(index, link, ToClient::Outcome(attempt, outcome));
    }

    /// Sends a message that reflects the log up to `index`, as soon as that is safe.
    pub(super) fn send(&mut self, index: u64, to: Link, message: ToClient) {
        self.held.push_back((index, to, message));
    }

    /// Grants or renews a lease if possible. The leadership must have been confirmed since the
    /// request arrived.
    pub(super) fn grant(
        &mut self,
        (link, ticket): (Link, LeaseTicket),
        namespaces: Vec<String>,
        meta: &Meta,
        cx: &mut Context,
    ) {
        self.requested_at = Some(cx.now);
        self.expire(cx.now);
        let is_recorded = meta.has_leases && meta.index >= self.change_index;
        let is_full = self.readers.len() >= LEASED_READERS_MAX && !self.readers.contains_key(&link);
        self.refused.retain(|_, until| cx.now < *until);
        let is_refused = is_full || self.refused.contains_key(&link);
        if !is_recorded || is_refused || namespaces.len() > LEASED_NAMESPACES_MAX {
            return;
        }
        let reader = self.readers.entry(link).or_insert_with(|| {
            self.registrations += 1;
            let (registration, owed, unsent) = (self.registrations, VecDeque::new(), Vec::new());
            Reader { registration, namespaces: Vec::new(), ends_at: cx.now, owed, unsent }
        });
        if reader.owed.front().is_none_or(|oldest| cx.now < oldest.since + LAG_MAX) {
            (reader.namespaces, reader.ends_at) = (namespaces, cx.now + LEASE_DURATION);
            reader.flush(link, cx);
            cx.send_to_client(link, ToClient::Grant(ticket, (self.term, reader.registration)));
        } else {
            self.refused.insert(link, cx.now + LAG_PENALTY);
        }
    }

    /// Notes that the entry at `index` has changed `keys`.
    pub(super) fn invalidate(&mut self, index: u64, keys: &[Key], now: Duration) {
        for reader in self.readers.values_mut() {
            let is_leased =
                |key: &&Key| reader.namespaces.iter().any(|name| name == key.namespace());
            let keys: Vec<Key> = keys.iter().filter(is_leased).cloned().collect();
            if keys.is_empty() {
                continue;
            }
            reader.owed.push_back(Owed { index, since: now, until: reader.ends_at });
            match reader.unsent.last_mut() {
                Some((last, earlier)) if earlier.len() < INVALIDATED_KEYS_MAX => {
                    *last = index;
                    earlier.extend(keys);
                }
                _ => reader.unsent.push((index, keys)),
            }
        }
    }

    pub(super) fn handle_ack(&mut self, from: Link, index: u64, now: Duration) {
        if let Some(Reader { owed, .. }) = self.readers.get_mut(&from) {
            if owed.front().is_some_and(|oldest| now >= oldest.since + LAG_MAX) {
                self.refused.insert(from, now + LAG_PENALTY);
            }
            owed.drain(..owed.partition_point(|it| it.index <= index));
        }
    }

    pub(super) fn end(&mut self, reader: Link) {
        self.readers.remove(&reader);
    }

    /// Returns the entry that records whether leases are in use, if the log is wrong about it.
    pub(super) fn poll_change(&self, meta: &Meta, now: Duration) -> Option<Change> {
        let is_recent = |at: Duration| now < at + UNUSED_AFTER;
        let is_used = self.requested_at.is_some_and(is_recent)
            || meta.has_leases && is_recent(self.elected_at);
        (is_used != meta.has_leases && meta.index >= self.change_index)
            .then_some(Change::SetLeases(is_used))
    }

    pub(super) fn set_change_index(&mut self, index: Option<u64>) {
        self.change_index = index.unwrap_or(self.change_index);
    }

    /// Sends the new invalidations, and the replies that no longer have to wait.
    pub(super) fn release(&mut self, meta: &Meta, cx: &mut Context) {
        self.expire(cx.now);
        self.readers.iter_mut().for_each(|(&link, reader)| reader.flush(link, cx));
        let is_unleased = meta.term == self.term && !meta.has_leases;
        self.inherited_until
            .take_if(|until| cx.now >= *until || is_unleased || cx.has_bug(Bug::SkipsLeaseWait));
        if self.inherited_until.is_some() {
            return;
        }
        let owed = self.readers.values().filter_map(|reader| Some(reader.owed.front()?.index));
        let unsafe_from =
            owed.min().filter(|_| !cx.has_bug(Bug::SkipsInvalidationWait)).unwrap_or(u64::MAX);
        while self.held.front().is_some_and(|(index, ..)| *index < unsafe_from)
            && let Some((_, link, message)) = self.held.pop_front()
        {
            cx.send_to_client(link, message);
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        let owed = self.readers.values().filter_map(|reader| Some(reader.owed.front()?.until));
        owed.chain(self.inherited_until).min()
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = (Link, u64)> {
        self.held.into_iter().filter_map(|(_, link, message)| match message {
            ToClient::Outcome(attempt, _) => Some((link, attempt)),
            _ => None,
        })
    }

    fn expire(&mut self, now: Duration) {
        self.readers.retain(|_, Reader { owed, ends_at, .. }| {
            owed.drain(..owed.partition_point(|it| it.until <= now));
            now < *ends_at
        });
    }
}

impl Reader {
    fn flush(&mut self, link: Link, cx: &mut Context) {
        for (index, keys) in take(&mut self.unsent) {
            cx.send_to_client(link, ToClient::Invalidate(index, keys));
        }
    }
}
