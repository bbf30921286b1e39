//! Event-loop state of one extension: its feed, its batch and its channels.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use super::link::{Events, Link, Sessions};
use super::shared::{Outbox, Outgoing, Shared};
use super::update::MemberId;
use crate::replicated::{BatchWriter, Feed, Followed, ReplicaService, Standing};

/// How often the event loop runs at least while an extension follows a namespace and has a channel.
const WAKE_INTERVAL: Duration = Duration::from_millis(500);
/// A longer interval between two iterations is a suspension, after which other peers may have
/// declared this one down.
const SUSPENSION_MIN: Duration = Duration::from_secs(2);

pub(super) struct Instance {
    pub(super) shared: Arc<Shared>,
    pub(super) feed: Arc<Feed>,
    followed: Vec<Followed>,
    writer: Option<BatchWriter>,
    /// The highest version in the batches that are complete.
    last_version: u64,
    /// One link for every other live member.
    pub(super) links: BTreeMap<Origin, Link>,
    pub(super) events: Events,
    /// Messages that were taken from the outbox in this iteration.
    outgoing: Vec<Outgoing>,
    overflowed: BTreeSet<(MemberId, u64)>,
    /// Whether the extension emptied a full inbox during the last iteration.
    has_new_room: bool,
    /// When the last iteration ran, if a suspension would have mattered then.
    watched_at: Option<Instant>,
    /// When the last suspension ended, and whether the extension has yet to be told.
    resumed: (Instant, bool),
}

impl Instance {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            feed: Arc::default(),
            followed: Vec::new(),
            writer: None,
            last_version: 0,
            links: BTreeMap::new(),
            events: Events::default(),
            outgoing: Vec::new(),
            overflowed: BTreeSet::new(),
            has_new_room: false,
            watched_at: None,
            resumed: (Instant::ZERO, false),
        }
    }

    pub(super) fn take_outbox(&mut self, replicas: &mut ReplicaService, node: &Node, now: Instant) {
        let Outbox { followed, batch, messages, overflowed, .. } = take(&mut *self.shared.outbox());
        for namespace in followed {
            namespace.attach((replicas, node), (&self.feed, self.followed.len()), now);
            self.followed.push(namespace);
        }
        if let Some(batch) = batch {
            self.writer = Some(BatchWriter::new(batch, self.last_version));
        }
        (self.outgoing, self.overflowed) = (messages, overflowed);
        if self.events.committed_bytes > 0 {
            self.events.committed_bytes = self.shared.inbox().event_bytes;
        }
    }

    /// Notices a suspension, and discards a batch that it has outdated.
    pub(super) fn check_for_suspension(&mut self, now: Instant) {
        if self.watched_at.is_some_and(|at| now >= at + SUSPENSION_MIN) {
            self.resumed = (now, true);
        }
        self.writer.iter_mut().for_each(|writer| writer.discard_if_before(self.resumed.0));
    }

    /// Returns whether the batch has records that wait only for the send window.
    pub(super) fn can_publish(&self, replicas: &ReplicaService) -> bool {
        let writer = self.writer.as_ref().filter(|writer| !writer.is_done());
        writer.is_some_and(|writer| writer.is_ready(replicas, &self.followed))
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writer.as_ref().is_some_and(BatchWriter::is_writing)
    }

    pub(super) fn publish(
        &mut self,
        replicas: &mut ReplicaService,
        node: &mut Node,
        now: Now,
    ) -> usize {
        let publish =
            |writer: &mut BatchWriter| writer.publish((replicas, &self.followed), node, now);
        self.writer.as_mut().map_or(0, publish)
    }

    /// Keeps one link for each of the `live` members.
    pub(super) fn set_members(
        &mut self,
        live: &BTreeSet<Origin>,
        sessions: &mut Sessions,
        now: Instant,
    ) {
        self.links.retain(|origin, link| {
            if !live.contains(origin) {
                link.report_down(&mut self.events);
            }
            live.contains(origin)
        });
        for &origin in live {
            self.links.entry(origin).or_insert_with(|| Link::new(origin, sessions, now));
        }
    }

    /// Queues the extension's messages, and sends the packets that are due.
    pub(super) fn transmit(
        &mut self,
        node: &mut Node,
        (sessions, buffer): (&mut Sessions, &mut Vec<u8>),
        now: Instant,
    ) {
        // First, so that no message that follows a dropped one is sent.
        for (member, epoch) in take(&mut self.overflowed) {
            if let Some(link) = self.links.get_mut(&member.0).filter(|link| link.is_at(epoch)) {
                link.reset(node, (&mut self.events, sessions), now);
            }
        }
        for Outgoing { to, epoch, message, after } in self.outgoing.drain(..) {
            if let Some(link) = self.links.get_mut(&to.0).filter(|link| link.is_at(epoch))
                && !link.send(&message, after, node)
            {
                link.reset(node, (&mut self.events, sessions), now);
            }
        }
        self.links
            .values_mut()
            .for_each(|link| link.transmit(&self.shared.name, node, buffer, now));
    }

    pub(super) fn deliver(
        &mut self,
        replicas: &ReplicaService,
        node: &Node,
        sessions: &mut Sessions,
        now: Instant,
    ) {
        let has_seen = |range| {
            !self.followed.is_empty()
                && self.followed.iter().all(|followed| followed.has_seen(replicas, range))
        };
        for link in self.links.values_mut() {
            link.deliver(node, has_seen, (&mut self.events, sessions), now);
        }
    }

    /// Moves everything that this iteration has staged to the inbox, and wakes the extension if
    /// there is news.
    pub(super) fn commit(&mut self, replicas: &ReplicaService, node: &Node, now: Instant) {
        let mut changes = self.feed.take();
        let written = self.writer.take_if(|writer| writer.is_done());
        let is_written = written.is_some();
        let is_discarded = written.as_ref().is_some_and(|writer| writer.is_discarded);
        if let Some(writer) = written {
            self.last_version = writer.last_version;
            changes.is_lagged |= writer.is_overruled || is_discarded;
        }
        let is_watched = !self.followed.is_empty() && self.links.values().any(Link::is_up);
        self.watched_at = is_watched.then_some(now);
        let was_suspended = take(&mut self.resumed.1);
        let unreachable = self.links.iter().filter(|(_, link)| link.is_unreachable);
        let unreachable: Vec<_> = unreachable.map(|(&origin, _)| MemberId(origin)).collect();
        let relayed = self.links.iter().filter(|(_, link)| link.route.is_relayed(now));
        let relayed = relayed.map(|(&origin, _)| MemberId(origin)).collect();
        let is_discovering = self.links.values().any(|link| link.is_discovering(now));
        let (standing, version) = Standing::of(&self.followed, replicas, node);
        let state = (node.origin(), self.followed.len(), is_discovering, standing);
        let was_full = self.events.is_full();

        let mut inbox = self.shared.inbox();
        let has_news = is_written
            || !changes.is_empty()
            || !self.events.staged.is_empty()
            || was_suspended
            || unreachable != inbox.unreachable
            || state != (inbox.origin, inbox.followed, inbox.is_discovering, inbox.standing);
        (inbox.origin, inbox.followed, inbox.is_discovering, inbox.standing) = state;
        (inbox.unreachable, inbox.relayed) = (unreachable, relayed);
        inbox.was_suspended |= was_suspended;
        inbox.is_discarded |= is_discarded;
        inbox.horizon = node.horizon().map(|proven| Duration::from_nanos(proven.as_nanos()));
        inbox.version = version;
        inbox.is_written |= is_written;
        inbox.changes.append(changes);
        inbox.events.append(&mut self.events.staged);
        inbox.event_bytes += take(&mut self.events.staged_bytes);
        self.events.committed_bytes = inbox.event_bytes;
        inbox.is_full = self.events.is_full();
        self.has_new_room = was_full && !inbox.is_full;
        drop(inbox);
        if has_news {
            self.shared.waker.wake_by_ref();
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let links = self.links.values().filter_map(Link::deadline);
        let wake_at = self.watched_at.map(|at| at + WAKE_INTERVAL);
        links.chain(wake_at).chain(self.has_new_room.then_some(Instant::ZERO)).min()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.followed.iter().for_each(|followed| followed.detach(&self.feed));
    }
}
