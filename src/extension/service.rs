//! Drives all extensions of a peer from the event loop.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::{Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::rng::mix;
use weft_proto::time::{Instant, Now};

use super::instance::Instance;
use super::link::{Sessions, split_section, start_section};
use super::route::Relayed;
use super::shared::ExtensionTable;
use crate::channel::Packet;
use crate::replicated::ReplicaService;
use crate::tree::CollectTree as _;

/// How often a dropped extension's farewell is sent, since nothing acknowledges it. A member that
/// misses all copies is refused when it next sends.
const FAREWELL_COPIES: u32 = 10;
const FAREWELL_INTERVAL: Duration = Duration::from_millis(100);
/// The most farewells that are being repeated.
const FAREWELLS_MAX: usize = 4_096;

/// The section that tells a member that an extension was dropped.
struct Farewell {
    to: PeerId,
    section: Vec<u8>,
    due_at: Instant,
    copies_left: u32,
}

pub(crate) struct ExtensionService {
    table: Arc<ExtensionTable>,
    instances: Vec<Instance>,
    /// The origin that the links were made for.
    origin: Origin,
    sessions: Sessions,
    /// Whether the links must be compared with the member list.
    has_stale_links: bool,
    /// In the order in which they are due.
    farewells: VecDeque<Farewell>,
    /// Whether the node has announced its last record, so that no more may be published.
    is_leaving: bool,
    has_left: bool,
    /// Whether this peer passes on the packets of others. The simulator can turn that off.
    pub(crate) relays: bool,
    buffer: Vec<u8>,
}

impl ExtensionService {
    pub(crate) fn new(table: Arc<ExtensionTable>, origin: Origin) -> Self {
        table.set_origin(origin);
        Self {
            table,
            instances: Vec::new(),
            origin,
            // Packets for an earlier process at this address must not match this one's sessions.
            sessions: Sessions(mix(origin.peer.0 ^ mix(origin.boot.0)) >> 1),
            has_stale_links: false,
            farewells: VecDeque::new(),
            is_leaving: false,
            has_left: false,
            relays: true,
            buffer: Vec::new(),
        }
    }

    #[cfg(feature = "sim")]
    pub(crate) const fn table(&self) -> &Arc<ExtensionTable> {
        &self.table
    }

    /// Picks up the extensions that were opened or dropped, and their requests.
    #[inline]
    pub(crate) fn begin_iteration(
        &mut self,
        replicas: &mut ReplicaService,
        node: &Node,
        now: Instant,
    ) {
        if self.table.take_input() && !self.has_left {
            self.take_input(replicas, node, now);
        }
        self.instances.iter_mut().for_each(|instance| instance.check_for_suspension(now));
    }

    fn take_input(&mut self, replicas: &mut ReplicaService, node: &Node, now: Instant) {
        let mut open = self.table.all();
        self.instances.retain(|instance| {
            if let Some(index) =
                open.iter().position(|shared| Arc::ptr_eq(shared, &instance.shared))
            {
                open.remove(index);
                return true;
            }
            for (origin, link) in &instance.links {
                let Some(packet) = link.farewell() else { continue };
                let mut section = Vec::new();
                start_section(instance.shared.name.as_str(), &mut section);
                packet.encode(&mut section);
                self.farewells.truncate(FAREWELLS_MAX - 1);
                let (to, copies_left) = (origin.peer, FAREWELL_COPIES);
                self.farewells.push_front(Farewell {
                    to,
                    section,
                    due_at: Instant::ZERO,
                    copies_left,
                });
            }
            false
        });
        if !open.is_empty() {
            self.instances.extend(open.into_iter().map(Instance::new));
            self.update_links(node, now);
        }
        self.instances.iter_mut().for_each(|instance| instance.take_outbox(replicas, node, now));
    }

    /// Returns the number of extensions.
    pub(crate) const fn count(&self) -> usize {
        self.instances.len()
    }

    /// Returns whether the extension at `index` has records that wait only for the send window.
    pub(crate) fn can_publish(&self, index: usize, replicas: &ReplicaService) -> bool {
        !self.is_leaving && self.instances[index].can_publish(replicas)
    }

    /// Returns whether [`can_publish`](Self::can_publish) holds for any extension.
    #[inline]
    pub(crate) fn is_publishing(&self, replicas: &ReplicaService) -> bool {
        (0..self.count()).any(|index| self.can_publish(index, replicas))
    }

    /// Returns whether an extension has published only some values of its batch.
    pub(crate) fn is_writing(&self) -> bool {
        self.instances.iter().any(Instance::is_writing)
    }

    /// Publishes records of an extension's batch, and returns their number. Changes count as that
    /// extension's own until [`end_publishing`](Self::end_publishing).
    pub(crate) fn publish(
        &mut self,
        index: usize,
        replicas: &mut ReplicaService,
        node: &mut Node,
        now: Now,
    ) -> usize {
        self.instances[index].feed.set_own(true);
        self.instances[index].publish(replicas, node, now)
    }

    pub(crate) fn end_publishing(&self, index: usize) {
        self.instances[index].feed.set_own(false);
    }

    /// Handles a holding section. Returns `false` if it is not a channel packet.
    pub(crate) fn handle_message(
        &mut self,
        node: &mut Node,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) -> bool {
        let Some((name, message)) = split_section(bytes) else { return false };
        let (from, message, relay) = match Relayed::decode(message) {
            None => (from, message, None),
            Some(relayed) if relayed.is_for_relay && !self.relays => return true,
            Some(relayed) if relayed.is_for_relay => {
                start_section(name, &mut self.buffer);
                Relayed { is_for_relay: false, other_end: from, ..relayed }
                    .encode(&mut self.buffer);
                node.send_service_message(relayed.other_end.peer, &self.buffer);
                return true;
            }
            Some(Relayed { other_end, wants_relay, packet, .. }) => {
                (other_end, packet, Some((from.peer, wants_relay)))
            }
        };
        let Ok(packet) = Packet::decode(message) else { return false };
        let is_named = |instance: &&mut Instance| instance.shared.name.as_str() == name;
        if let Some(instance) = self.instances.iter_mut().find(is_named) {
            // A member without a link is greeted as soon as it gets one.
            if let Some(link) = instance.links.get_mut(&from) {
                match relay {
                    Some((relay, wants_relay)) => {
                        link.route.on_relayed_packet(relay, wants_relay, now)
                    }
                    None => link.route.on_direct_packet(now),
                }
                link.handle_packet(&packet, node, (&mut instance.events, &mut self.sessions), now);
            }
        } else if let Some(refusal) = packet.refusal(self.sessions.0) {
            start_section(name, &mut self.buffer);
            refusal.encode(&mut self.buffer);
            node.send_service_message(from.peer, &self.buffer);
        }
        true
    }

    pub(crate) const fn members_changed(&mut self) {
        self.has_stale_links = true;
    }

    fn update_links(&mut self, node: &Node, now: Instant) {
        let own = node.origin();
        if own != self.origin {
            // To the other members, this is a new process.
            self.origin = own;
            self.table.set_origin(own);
            for instance in &mut self.instances {
                instance.set_members(&BTreeSet::new(), &mut self.sessions, now);
            }
        }
        for instance in &mut self.instances {
            let live = node
                .members()
                .filter(|(member, state)| state.is_live() && member.peer() != own.peer);
            let live = live.map(|(member, _)| member.origin()).collect_tree();
            instance.set_members(&live, &mut self.sessions, now);
        }
    }

    /// Sends messages and runs timers. Call this before sending packets.
    pub(crate) fn transmit(&mut self, node: &mut Node, now: Instant) {
        for instance in &mut self.instances {
            instance.transmit(node, (&mut self.sessions, &mut self.buffer), now);
        }
        while self.farewells.front().is_some_and(|first| first.due_at <= now)
            && let Some(farewell) = self.farewells.pop_front()
        {
            node.send_service_message(farewell.to, &farewell.section);
            let (due_at, copies_left) = (now + FAREWELL_INTERVAL, farewell.copies_left - 1);
            if copies_left > 0 {
                self.farewells.push_back(Farewell { due_at, copies_left, ..farewell });
            }
        }
    }

    /// Ends an iteration, after all outputs of the node have been handled: delivers messages, and
    /// passes the changes, events and state to each extension at once.
    pub(crate) fn commit(&mut self, replicas: &ReplicaService, node: &Node, now: Instant) {
        // Before links are removed, so that the last messages of a leaving member are delivered.
        for instance in &mut self.instances {
            instance.deliver(replicas, node, &mut self.sessions, now);
        }
        if take(&mut self.has_stale_links) && !self.instances.is_empty()
            || node.origin() != self.origin
        {
            self.update_links(node, now);
        }
        self.instances.iter_mut().for_each(|instance| instance.commit(replicas, node, now));
        if self.has_left {
            self.stop();
        }
    }

    /// Returns when the next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let farewell = self.farewells.front().map(|first| first.due_at);
        self.instances.iter().filter_map(Instance::deadline).chain(farewell).min()
    }

    /// Stops publishing, because the node is about to leave.
    pub(crate) const fn begin_leaving(&mut self) {
        self.is_leaving = true;
    }

    /// Stops all extensions at the end of this iteration.
    pub(crate) const fn finish_leaving(&mut self) {
        self.has_left = true;
    }

    /// Stops all extensions. Called when the event loop ends.
    pub(crate) fn stop(&mut self) {
        self.has_left = true;
        self.instances.clear();
        self.table.stop();
    }
}

impl Drop for ExtensionService {
    fn drop(&mut self) {
        self.stop();
    }
}
