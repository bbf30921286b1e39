//! The handle of an extension.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::take;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use weft_cache::TimeSource;

use super::MESSAGE_BYTES_MAX;
use super::shared::{ExtensionTable, ITEM_OVERHEAD_BYTES, Inbox, Incoming, Outgoing, Shared};
use super::update::{After, Event, ExtensionError, MemberId, Update};
use crate::publish::Publisher;
use crate::registry::Registry;
use crate::replicated::{Entry, Followed, ReadPoint, Replicated, Standing, WriteBatch};

/// The most message bytes that wait for the event loop to take them.
const OUTBOX_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// A service's connection to the event loop, returned by
/// [`Mesh::extension`](crate::Mesh::extension).
///
/// No method blocks. The event loop calls the extension's waker when [`poll`](Self::poll) has
/// something new. The handle keeps the peer in the mesh and the followed namespaces open. Dropping
/// it abandons the rest of its batch and its undelivered messages.
pub struct Extension {
    shared: Arc<Shared>,
    table: Arc<ExtensionTable>,
    registry: Arc<Registry>,
    publisher: Publisher,
    time: TimeSource,
    followed: Vec<(Followed, Replicated<Vec<u8>>)>,
    /// The epoch of each member that is up, as of the last poll.
    epochs: BTreeMap<MemberId, u64>,
    id: MemberId,
    is_writing: bool,
    /// The state that goes with the changes delivered so far.
    attached: usize,
    is_recovering: bool,
    is_outdated: bool,
    horizon: Option<Duration>,
}

impl Extension {
    pub(crate) fn open(
        name: &str,
        waker: &Waker,
        (table, registry): (&Arc<ExtensionTable>, &Arc<Registry>),
        publisher: Publisher,
    ) -> Result<Self, ExtensionError> {
        if !publisher.is_here() {
            return Err(ExtensionError::Stopped);
        }
        let shared = table.open(name, waker)?;
        let id = MemberId(shared.inbox().origin);
        let extension = Self {
            shared,
            table: Arc::clone(table),
            registry: Arc::clone(registry),
            publisher,
            time: registry.time(),
            followed: Vec::new(),
            epochs: BTreeMap::new(),
            id,
            is_writing: false,
            attached: 0,
            is_recovering: false,
            is_outdated: false,
            horizon: None,
        };
        extension.wake_loop();
        Ok(extension)
    }

    /// Follows a namespace, and returns its number: 0 for the first call, then 1, and so on.
    ///
    /// An update with [`is_lagged`](Update::is_lagged) reports that its changes are being recorded.
    /// Expired entries of a followed namespace are removed within 100 ms.
    ///
    /// # Panics
    ///
    /// Panics if the namespace belongs to another mesh, merges values instead of resolving
    /// conflicts by last-writer-wins, or names [regions](crate::replicated::ReplicatedBuilder::regions).
    pub fn follow(&mut self, replicated: &Replicated<Vec<u8>>) -> usize {
        self.try_follow(replicated).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Like [`follow`](Self::follow), for a namespace that the caller does not control.
    ///
    /// # Errors
    ///
    /// Returns [`ExtensionError::Unfollowable`] where `follow` panics.
    pub fn try_follow(
        &mut self,
        replicated: &Replicated<Vec<u8>>,
    ) -> Result<usize, ExtensionError> {
        let followed = Followed::new(replicated, &self.registry)
            .ok_or_else(|| ExtensionError::Unfollowable(replicated.namespace().to_owned()))?;
        self.shared.outbox().followed.push(followed.clone());
        self.followed.push((followed, replicated.clone()));
        self.wake_loop();
        Ok(self.followed.len() - 1)
    }

    /// Passes every live entry of a namespace and its deadline to `visit`, in no particular order.
    ///
    /// The scan may reflect changes that have not been polled yet. Applying those again converges
    /// on the replica's state.
    ///
    /// # Panics
    ///
    /// Panics if [`follow`](Self::follow) has not returned `namespace`.
    pub fn scan(&self, namespace: usize, visit: impl FnMut(Entry, Option<Duration>)) {
        self.followed[namespace].0.scan(self.time.now().as_nanos(), visit);
    }

    /// Returns the entry of a key, which like a [scan](Self::scan) may be ahead of the last poll.
    #[doc(hidden)]
    #[must_use]
    pub fn stored(&self, namespace: usize, key: &[u8]) -> Option<Entry> {
        self.followed.get(namespace)?.0.stored(self.publisher.hasher().hash(key).0, key)
    }

    /// Sets whether the followed replicas remember deletions for longer than the usual minute, in up
    /// to a quarter of the size of the repair log.
    ///
    /// A write with [`keeps_version`](super::SetOptions::keeps_version) loses only against a deletion
    /// that is still remembered, so set this while a peer that makes such writes is out of contact.
    pub fn remember_deletions(&self, remembers: bool) {
        self.followed.iter().for_each(|(followed, _)| followed.remember_deletions(remembers));
    }

    /// Returns the version above which a namespace that opened alone had seen no write.
    #[doc(hidden)]
    #[must_use]
    pub fn provisional_version(&self, namespace: usize) -> u64 {
        self.followed.get(namespace).map_or(0, |(followed, _)| followed.provisional_version())
    }

    /// Returns the time on the mesh's monotonic clock, which includes time spent suspended.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.time.now().as_nanos())
    }

    /// Returns this peer's ID as of the last poll. It changes after a name conflict.
    #[must_use]
    pub const fn id(&self) -> MemberId {
        self.id
    }

    /// Returns what has happened since the previous call.
    ///
    /// Until a batch is completely written, changes are withheld, and the horizon does not advance.
    /// Events are still delivered, except that a message sent [`After`] writes waits for
    /// the changes, as do the later events of its sender.
    pub fn poll(&mut self) -> Update {
        let mut inbox = self.shared.inbox();
        self.id = MemberId(inbox.origin);
        self.is_writing &= !take(&mut inbox.is_written);
        let read_point = ReadPoint { at: self.now(), version: inbox.version };
        let Standing { is_recovering, provisional, is_outdated, spans_regions } = inbox.standing;
        let mut update = Update {
            read_point,
            is_discarded: take(&mut inbox.is_discarded),
            was_suspended: take(&mut inbox.was_suspended),
            unreachable: inbox.unreachable.clone(),
            relayed: inbox.relayed.clone(),
            is_provisional: provisional != 0,
            provisional,
            spans_regions,
            ..Update::default()
        };
        if self.is_writing {
            self.is_recovering |= is_recovering;
            self.is_outdated |= is_outdated;
        } else {
            let changes = take(&mut inbox.changes);
            update.changes = changes.list;
            update.is_lagged = changes.is_lagged || inbox.followed > self.attached;
            (self.attached, self.horizon) = (inbox.followed, inbox.horizon);
            (self.is_recovering, self.is_outdated) = (is_recovering, is_outdated);
        }
        let events = take_events(&mut inbox, self.is_writing);
        let was_full = !events.is_empty() && take(&mut inbox.is_full);
        // A withheld `Up` must not be mistaken for the absence of a member.
        let has_withheld_up =
            inbox.events.iter().any(|held| matches!(held.event, Event::Up { .. }));
        update.is_discovering = inbox.is_discovering || has_withheld_up;
        update.is_stopped = inbox.is_stopped;
        drop(inbox);
        update.is_recovering = self.is_recovering || self.attached < self.followed.len();
        (update.horizon, update.is_outdated) = (self.horizon, self.is_outdated);
        update.refusal = self.registry.reports.refusal.load().as_deref().map(ToString::to_string);
        update.refusal =
            update.refusal.or_else(|| self.followed.iter().find_map(|it| it.0.refusal()));
        for Incoming { event, epoch, .. } in events {
            match event {
                Event::Up { member, .. } | Event::Reset(member) => {
                    self.epochs.insert(member, epoch)
                }
                Event::Down(member) => self.epochs.remove(&member),
                Event::Message { .. } => None,
            };
            update.events.push(event);
        }
        if was_full {
            self.wake_loop();
        }
        update
    }

    /// Starts writing a batch. An empty batch is ignored.
    ///
    /// The batch waits for the send window and for its replicas to find a synchronized one, but it
    /// fails only if the mesh stops. In particular, it is not checked against the size limits of
    /// its namespaces, which the caller must enforce.
    ///
    /// # Panics
    ///
    /// Panics if [`is_writing`](Self::is_writing) returns `true`, or if the batch names a namespace
    /// that is not followed.
    pub fn write(&mut self, batch: WriteBatch) {
        assert!(!self.is_writing, "the previous batch is still being written");
        assert!(batch.is_within(self.followed.len()), "the batch names an unknown namespace");
        if !batch.is_empty() {
            self.is_writing = true;
            self.shared.outbox().batch = Some(batch);
            self.wake_loop();
        }
    }

    /// Returns `true` from [`write`](Self::write) until the poll that delivers the batch's changes.
    /// If the mesh stops first, it stays `true`.
    #[must_use]
    pub const fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Sends a message to the extension of the same name on another peer.
    ///
    /// The message is dropped unless the member is [up](Event::Up). Otherwise it is delivered, or
    /// a later poll reports [`Event::Reset`] or [`Event::Down`]. A message above
    /// [`MESSAGE_BYTES_MAX`] resets the channel.
    pub fn send(&mut self, to: MemberId, message: Vec<u8>, after: After) {
        let Some(&epoch) = self.epochs.get(&to) else { return };
        let mut outbox = self.shared.outbox();
        let bytes = outbox.bytes + message.len() + ITEM_OVERHEAD_BYTES;
        if message.len() > MESSAGE_BYTES_MAX || bytes > OUTBOX_BYTES_MAX {
            outbox.overflowed.insert((to, epoch));
        } else {
            outbox.bytes = bytes;
            outbox.messages.push(Outgoing { to, epoch, message, after });
        }
        drop(outbox);
        self.wake_loop();
    }

    fn wake_loop(&self) {
        if self.table.announce_input() {
            self.publisher.wake();
        }
    }
}

/// Takes the events that do not have to wait for withheld changes.
fn take_events(inbox: &mut Inbox, is_withholding: bool) -> Vec<Incoming> {
    if !is_withholding {
        inbox.event_bytes = 0;
        return take(&mut inbox.events);
    }
    let mut waiting = BTreeSet::new();
    let can_pass = |incoming: &mut Incoming| {
        if incoming.is_causal {
            waiting.insert(incoming.event.member());
        }
        !waiting.contains(&incoming.event.member())
    };
    let events: Vec<_> = inbox.events.extract_if(.., can_pass).collect();
    inbox.event_bytes -= events.iter().map(Incoming::bytes).sum::<usize>();
    events
}

impl Drop for Extension {
    fn drop(&mut self) {
        // In a fork, the table's lock may be held forever.
        if self.publisher.is_here() {
            self.table.close(&self.shared.name);
            self.wake_loop();
        }
    }
}

impl fmt::Debug for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Extension").field("name", &self.shared.name).finish_non_exhaustive()
    }
}
