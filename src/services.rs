//! The boundary between the core and the services.
//!
//! The core is the mesh and the cache. Replicated values, extensions, strong mode, regions and
//! sources are services beside it, and the core calls them only through this file. In a program that
//! uses none, each call finds nothing to do.
//!
//! Gateways use the mesh as an application does, so they do not appear here. The fields that name a
//! service are for other services and the simulator; `tests/tidy` keeps the core away from them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use weft_proto::event::{Arrival, Output};
use weft_proto::id::{ClusterName, Namespace};
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use crate::extension::{ExtensionService, ExtensionTable};
use crate::finding::Finding;
#[cfg(feature = "strong")]
use crate::publish::{Membership, Publisher};
use crate::publish::{Outgoing, Published};
use crate::registry::Registry;
use crate::replicated::{self, ReplicaService, ReplicaTable, ReplicatedState};
use crate::sources::saved::{self, Saver, SourceFile};
use crate::sources::{Entries, REPEATERS, SAVE_STATE_KEY, SourceRoster};
#[cfg(feature = "strong")]
use crate::strong;
use crate::view::{Member, ReplicatedMetrics};

pub(crate) type AuditedReplica = replicated::AuditedReplica;
#[cfg(feature = "strong")]
pub(crate) type DirectoryError = strong::DirectoryError;
/// Strong mode, which runs on a thread of its own. The core only starts, reads and stops it.
#[cfg(feature = "strong")]
pub(crate) type StrongHost = strong::Host;
#[cfg(feature = "strong")]
pub(crate) type VoterError = strong::OpenError;
#[cfg(feature = "strong")]
pub(crate) type VoterSettings = strong::VoterSettings;

/// The state of the services that application threads share with the event loop.
#[derive(Clone)]
pub(crate) struct ServiceTables {
    pub(crate) replicas: Arc<ReplicaTable>,
    pub(crate) extensions: Arc<ExtensionTable>,
}

impl ServiceTables {
    pub(crate) fn new(registry: &Arc<Registry>) -> Self {
        Self { replicas: ReplicaTable::new(Arc::clone(registry)), extensions: Arc::default() }
    }

    /// `publisher` must not keep the peer in the mesh. A standalone mesh has no `membership`.
    #[cfg(feature = "strong")]
    pub(crate) fn strong_host(
        &self,
        name: String,
        publisher: &Publisher,
        membership: Option<Membership>,
    ) -> StrongHost {
        let network = membership.map(|membership| strong::Network {
            extensions: Arc::clone(&self.extensions),
            publisher: publisher.clone(),
            membership,
        });
        StrongHost::new(name, Arc::clone(self.replicas.registry()), network)
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.replicas.findings()
    }

    /// Returns a refusal that is normal for a moment, and a fault if it lasts.
    pub(crate) fn passing_refusal(&self) -> Option<Finding> {
        self.replicas.copying()
    }

    pub(crate) fn audited_replicas(&self) -> impl Iterator<Item = AuditedReplica> {
        AuditedReplica::all(&self.replicas)
    }

    pub(crate) fn replicated_metrics(&self) -> Vec<ReplicatedMetrics> {
        let count = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        let to_metrics = |(namespace, state): (String, ReplicatedState)| ReplicatedMetrics {
            namespace,
            is_whole: state.is_whole,
            entries: count(state.entries),
            bytes: count(state.bytes),
            limit: count(state.limit),
            conflicts: state.conflicts,
            ignored: state.ignored,
            history_bytes: count(state.history_bytes),
            history_hits: state.history_hits,
            history_misses: state.history_misses,
            history_evictions: state.history_evictions,
        };
        self.replicas.states().into_iter().map(to_metrics).collect()
    }
}

/// The services that the event loop drives. [`Peer::step`](crate::peer::Peer::step) fixes the order
/// of the calls.
pub(crate) struct Services {
    pub(crate) replicas: ReplicaService,
    pub(crate) extensions: ExtensionService,
    sources: SourceRoster,
}

/// Settings and status.
impl Services {
    pub(crate) fn new(tables: &ServiceTables, node: &Node) -> Self {
        Self {
            replicas: ReplicaService::new(&tables.replicas),
            extensions: ExtensionService::new(Arc::clone(&tables.extensions), node.origin()),
            sources: SourceRoster::default(),
        }
    }

    pub(crate) const fn set_min_members(&mut self, members: usize) {
        self.replicas.admission.min_members = members;
    }

    pub(crate) fn set_seeds(&mut self, seeds: &BTreeSet<SocketAddr>) {
        self.replicas.admission.seeds.clone_from(seeds);
    }

    /// Returns `true` if the broker has been out of reach until `now`.
    pub(crate) fn set_awaits_broker(&mut self, awaits: bool, now: Instant) -> bool {
        self.replicas.admission.set_awaits_broker(awaits, now)
    }

    /// Reads the members' metadata, and returns the entries for this peer to set. The metadata of
    /// the `outdated` members may be that of earlier processes with their names.
    pub(crate) fn exchange_metadata(
        &mut self,
        node: &Node,
        members: &[Member],
        outdated: &BTreeSet<&str>,
        now: Instant,
    ) -> BTreeMap<String, String> {
        let live = members.iter().filter(|member| member.state.is_live());
        let older = live.clone().filter(|it| it.boot < node.config().boot.0).count();
        let facts = live.map(|member| (&*member.name, &member.facts));
        self.sources.update(now, older < REPEATERS, facts, outdated)
    }

    pub(crate) fn findings(&self) -> &[Finding] {
        self.sources.findings()
    }

    /// Returns when the findings change next.
    pub(crate) const fn findings_deadline(&self) -> Option<Instant> {
        self.sources.deadline()
    }

    /// Forgets `name` for an operator. Returns whether it was known.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        self.sources.retire(name)
    }
}

/// The steps of an iteration, and leaving.
impl Services {
    /// Must come first, so that a newly opened namespace sees every record from here on.
    #[inline]
    pub(crate) fn begin_iteration(&mut self, node: &Node, now: Instant) {
        self.replicas.begin_iteration(node, now);
        self.extensions.begin_iteration(&mut self.replicas, node, now);
        if self.replicas.awaits_checkpoint() {
            self.replicas.take_checkpoints(node, self.extensions.is_writing(), now);
        }
    }

    /// Returns `true` if `output` was a packet of a channel. Channels deliver their messages only
    /// at the end of the iteration, so earlier records need not be applied first.
    #[inline]
    pub(crate) fn intercept(&mut self, node: &mut Node, output: &Output, now: Instant) -> bool {
        let Output::Service(from, bytes) = output else { return false };
        self.extensions.handle_message(node, (*from, bytes), now)
    }

    /// Handles an output after the core has. `clock` is later than `now`, the iteration's start.
    #[inline]
    pub(crate) fn handle_output(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        output: &Output,
        now: Instant,
        clock: impl FnOnce() -> Now,
    ) {
        match output {
            Output::Issued(arrival) if !self.replicas.is_idle() => {
                self.replicas.apply_local(registry, arrival, clock());
            }
            Output::Service(from, bytes) => {
                self.replicas.handle_message(node, registry, (*from, bytes), clock().at);
            }
            Output::Flush(flush) => self.replicas.handle_flush(node, flush, now),
            Output::Member(_) => {
                self.extensions.members_changed();
                self.replicas.members_changed(node, now);
            }
            Output::Left(_) => self.extensions.finish_leaving(),
            Output::Issued(_) | Output::Apply(_) | Output::Directory(..) => {}
        }
    }

    /// Holds back the batches that a replica needs in order, and releases those that are now.
    #[inline]
    pub(crate) fn order(&mut self, node: &Node, arrivals: &mut Vec<Arrival>, are_last: bool) {
        self.replicas.order_arrivals(node, (arrivals, are_last));
    }

    /// Applies batches of other peers. Those that are `true` in the result concern no cache.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        node: &Node,
        arrivals: &[Arrival],
        clock: impl FnOnce() -> Now,
    ) -> Vec<bool> {
        if self.replicas.is_idle() {
            return Vec::new();
        }
        // Times to live count from this reading. An earlier one would end them early.
        self.replicas.apply_remote(node, arrivals, clock())
    }

    /// Runs the timers that are due.
    #[inline]
    pub(crate) fn drive(&mut self, node: &mut Node, registry: &Registry, now: Now) {
        self.replicas.drive(node, registry, now);
    }

    /// Passes the packets of channels to the node.
    #[inline]
    pub(crate) fn transmit(&mut self, node: &mut Node, now: Instant) {
        self.extensions.transmit(node, now);
    }

    /// Returns the namespaces whose values anti-entropy has changed without a record.
    #[inline]
    pub(crate) fn take_repaired(&mut self) -> Vec<Namespace> {
        self.replicas.take_unannounced()
    }

    /// Shows the iteration's changes and messages to the extensions.
    #[inline]
    pub(crate) fn commit(&mut self, node: &Node, now: Instant) {
        self.extensions.commit(&self.replicas, node, now);
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.replicas.deadline().into_iter().chain(self.extensions.deadline()).min()
    }

    pub(crate) fn begin_leaving(&mut self, now: Instant) {
        self.replicas.begin_leaving(now);
    }

    /// Stops publishing, because the node is about to announce its last record.
    pub(crate) fn end_writes(&mut self) {
        self.extensions.begin_leaving();
        self.replicas.end_writes(self.extensions.is_writing());
    }

    #[cfg(feature = "sim")]
    pub(crate) fn stop(&mut self) {
        self.replicas.stop();
        self.extensions.stop();
    }
}

/// The services' share of the send window.
impl Services {
    /// Returns whether records outside the publish queue wait for the send window.
    #[inline]
    pub(crate) fn has_unqueued_records(&self) -> bool {
        self.replicas.is_publishing() || self.has_waiting_writer()
    }

    /// Returns whether a record of normal priority may be taken from the publish queue.
    #[inline]
    pub(crate) fn has_capacity(&self) -> bool {
        self.replicas.has_capacity()
    }

    /// Publishes a value record from the publish queue.
    pub(crate) fn publish(&mut self, node: &mut Node, now: Now, record: Outgoing) -> Published {
        self.replicas.publish(node, now, record)
    }

    #[inline]
    pub(crate) fn has_open_batch(&self) -> bool {
        self.replicas.has_open_batch()
    }

    /// Continues the open batch, and returns the number of records published.
    pub(crate) fn publish_batch(&mut self, node: &mut Node, now: Now) -> usize {
        self.replicas.publish_batch(node, now)
    }

    /// Continues large writes. Calls `on_fragment` per fragment, with `true` for a write's last.
    #[inline]
    pub(crate) fn publish_fragments(
        &mut self,
        node: &mut Node,
        now: Now,
        on_fragment: impl FnMut(bool),
    ) {
        self.replicas.publish_fragments(node, now, on_fragment);
    }

    /// Returns the number of *writers*, which publish without the publish queue.
    pub(crate) const fn writers(&self) -> usize {
        self.extensions.count()
    }

    #[inline]
    pub(crate) fn has_waiting_writer(&self) -> bool {
        self.extensions.is_publishing(&self.replicas)
    }

    pub(crate) fn is_waiting(&self, writer: usize) -> bool {
        self.extensions.can_publish(writer, &self.replicas)
    }

    /// Publishes a writer's records, and returns their number. Until [`end_turn`](Self::end_turn),
    /// the writer takes all changes for its own.
    pub(crate) fn begin_turn(&mut self, writer: usize, node: &mut Node, now: Now) -> usize {
        self.extensions.publish(writer, &mut self.replicas, node, now)
    }

    pub(crate) fn end_turn(&mut self, writer: usize) {
        self.extensions.end_publishing(writer);
    }
}

/// The files in which a real process keeps the state of its services across restarts.
pub(crate) struct ServiceFiles {
    files: Vec<SourceFile>,
    loaded: Entries,
    saver: Option<Saver>,
}

impl ServiceFiles {
    pub(crate) fn load(directories: &[PathBuf], cluster: &ClusterName) -> Self {
        let files = Vec::from_iter(directories.iter().map(|it| SourceFile::new(it, cluster)));
        Self { loaded: saved::load(&files), files, saver: None }
    }

    pub(crate) fn restore(&mut self, services: &mut Services, now: Instant) {
        services.sources = SourceRoster::restore(now, std::mem::take(&mut self.loaded));
    }

    /// Starts to save any changes. Returns the metadata entry that tells the other peers whether
    /// they are saved.
    pub(crate) fn save(&mut self, services: &Services) -> Option<(&'static str, &'static str)> {
        let entries = services.sources.entries();
        if self.saver.is_none() && !entries.is_empty() && !self.files.is_empty() {
            // If the thread cannot start, the next call tries again.
            self.saver = Saver::start(self.files.clone()).ok();
        }
        Some((SAVE_STATE_KEY, self.saver.as_ref()?.submit(entries)))
    }

    /// Waits for the last changes to be saved.
    pub(crate) fn finish(self) {
        self.saver.into_iter().for_each(Saver::finish);
    }
}
