//! Event-loop state of all replicated namespaces in a process.
//!
//! Applies local writes, remote records and messages from other replicas to each namespace's
//! storage, which any thread can read. A local write is applied once it has a sequence number, like
//! a remote one, and its writer is notified afterwards.
//!
//! An iteration of the event loop visits only the namespaces that have a record, a message or a
//! timer, so its cost does not depend on how many are open.

mod checkpoints;
mod local_writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::event::{Arrival, Flush};
use weft_proto::id::{Namespace, Origin};
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::batch::{Records, TextPool};
use weft_proto::wire::record::{RecordKind, split_message};
use weft_proto::wire::value::ValueRecord;

use self::checkpoints::Checkpoints;
use super::admission::Admission;
use super::causal_context::Dot;
use super::contiguous::Contiguous;
use super::floor::Retention;
use super::message::Message;
use super::namespace::ReplicaTable;
use super::ordered::HeldBatches;
use super::replica::{Delivery, Replica};
use crate::bugs::{Bug, Bugs};
use crate::log;
use crate::publish::{Change, Outgoing, WriteOutcome};
use crate::registry::{Invalidation, Registry, Unadmitted};
use crate::tree::CollectTree as _;

/// A write that is published but has no sequence number yet.
struct InFlightWrite {
    /// `None` if no writer waits for this record: it was forwarded, or its batch continues.
    change: Option<Arc<Change>>,
    /// Whether this record continues the batch of the previous one.
    continues_batch: bool,
    hash: u64,
    is_clear: bool,
    /// The bytes that the write will add to the namespace.
    bytes: usize,
    /// The complete text, if the write was fragmented.
    text: Option<Box<[u8]>>,
}

impl InFlightWrite {
    const fn new(hash: u64, is_clear: bool, bytes: usize) -> Self {
        Self { change: None, continues_batch: false, hash, is_clear, bytes, text: None }
    }
}

/// An admitted batch whose records are being published as the send window allows.
struct OpenBatch {
    record: Outgoing,
    change: Arc<Change>,
    /// The bytes that each record will add to the namespace.
    growths: Vec<usize>,
    next: usize,
    /// The wall-clock time in milliseconds, if the versions are provisional.
    provisional_at: Option<u64>,
}

/// A write that is too large for one record and is being published in fragments.
struct FragmentedWrite {
    record: Outgoing,
    write: InFlightWrite,
    /// The stream that the fragments are published in.
    origin: Origin,
    /// The ID of the text within that stream.
    text_id: u32,
    next_fragment: usize,
}

/// The most fragments that one event loop iteration publishes, in addition to other records.
const FRAGMENTS_PER_ITERATION: usize = 4;
/// The most fragmented writes in progress. At this limit, the event loop stops taking ordinary
/// records from the publish queue.
const FRAGMENTED_WRITES_MAX: usize = 16;
/// How long after a repair or a suspension arriving records may be old.
const CATCH_UP_DURATION: Duration = Duration::from_secs(1);
/// A longer interval between two iterations of the event loop means that it was suspended.
const SUSPENDED_AFTER: Duration = Duration::from_secs(1);

/// Drives all open replicas of a peer from the event loop.
pub(crate) struct ReplicaService {
    table: Arc<ReplicaTable>,
    pub(crate) admission: Admission,
    /// Why this peer may not serve, as last published in the registry.
    refusal: Option<Unadmitted>,
    /// The table's change count when the event loop last read it.
    last_change_count: u64,
    replicas: BTreeMap<Namespace, Replica>,
    /// When each replica is due.
    schedule: BTreeSet<(Instant, Namespace)>,
    /// Namespaces whose caches have keys to invalidate.
    changed: BTreeSet<Namespace>,
    /// Namespaces that anti-entropy has changed without a record for watchers.
    unannounced: Vec<Namespace>,
    contiguous: Contiguous,
    /// Whether any replica has needed its batches in order.
    has_ordered: bool,
    /// Whether any replica has been limited to some regions.
    has_limited: bool,
    held: HeldBatches,
    last_iteration_at: Instant,
    catching_up_until: Instant,
    /// Writes that are published but have no sequence number yet, in publishing order.
    in_flight: VecDeque<InFlightWrite>,
    /// Large writes that still have fragments to publish.
    fragmented: VecDeque<FragmentedWrite>,
    last_text_id: u32,
    /// While there is one, no other write of normal priority is published, so the order of versions
    /// stays that of the stream.
    batch: Option<OpenBatch>,
    /// The first record of the latest local write that has a sequence number.
    write_start: Option<Dot>,
    text_pool: TextPool,
    checkpoints: Checkpoints,
    pub(crate) retention: Retention,
    pub(crate) bugs: Bugs,
}

impl ReplicaService {
    pub(crate) fn new(table: &Arc<ReplicaTable>) -> Self {
        super::recovery_check::register(table);
        Self {
            table: Arc::clone(table),
            admission: Admission::default(),
            refusal: None,
            last_change_count: 0,
            replicas: BTreeMap::new(),
            schedule: BTreeSet::new(),
            changed: BTreeSet::new(),
            unannounced: Vec::new(),
            contiguous: Contiguous::new(),
            has_ordered: false,
            has_limited: false,
            held: HeldBatches::default(),
            last_iteration_at: Instant::ZERO,
            catching_up_until: Instant::ZERO,
            in_flight: VecDeque::new(),
            fragmented: VecDeque::new(),
            last_text_id: 0,
            batch: None,
            write_start: None,
            text_pool: TextPool::default(),
            checkpoints: Checkpoints::default(),
            retention: Retention::default(),
            bugs: Bugs::default(),
        }
    }

    /// Begins an iteration of the event loop, and picks up namespaces that were opened or closed.
    pub(crate) fn begin_iteration(&mut self, node: &Node, now: Instant) {
        if node.open_repairs() > 0 || now > self.last_iteration_at + SUSPENDED_AFTER {
            self.catching_up_until = now + CATCH_UP_DURATION;
        }
        self.last_iteration_at = now;
        let started_at = self.admission.started_at(now);
        let change_count = self.table.change_count();
        if change_count == self.last_change_count {
            return;
        }
        self.last_change_count = change_count;
        self.accept_checkpoints(now);
        self.table.budget.set_log_bytes(node.log_bytes().1);
        let open: BTreeMap<_, _> =
            self.table.all().into_iter().map(|shared| (shared.name.clone(), shared)).collect_tree();
        self.replicas.retain(|name, replica| {
            let is_open = open.get(name).is_some_and(|shared| Arc::ptr_eq(shared, &replica.shared));
            if !is_open {
                self.schedule.remove(&(replica.scheduled_at, name.clone()));
            }
            is_open
        });
        for (name, shared) in open {
            self.has_limited |= shared.residency.is_some();
            let is_first_replica = self.replicas.is_empty();
            self.replicas.entry(name.clone()).or_insert_with_key(|name| {
                let mut replica = Replica::new(shared, node, &self.contiguous, (started_at, now));
                replica.set_admitted(self.refusal.is_none(), now);
                if let Some(reason) = self.refusal.clone().filter(|_| is_first_replica) {
                    log::warn!("not serving replicated values: {reason}");
                }
                replica.pruning.retention = self.retention;
                replica.inject_bugs(self.bugs, node);
                self.schedule.insert((replica.scheduled_at, name.clone()));
                replica
            });
            self.update(name.as_str(), |it, contiguous| it.exchange_causal_state(contiguous, now));
        }
    }

    /// Runs the timers that are due.
    pub(crate) fn drive(&mut self, node: &mut Node, registry: &Registry, now: Now) {
        self.review_admission(node, registry, now);
        let due = self.schedule.iter().take_while(|(at, _)| *at <= now.at);
        for name in due.map(|(_, name)| name.clone()).collect::<Vec<_>>() {
            self.update(name.as_str(), |replica, contiguous| {
                replica.catch_up(contiguous);
                replica.drive(node, now);
            });
        }
        self.invalidate_caches(registry);
    }

    /// Starts or stops refusing service.
    fn review_admission(&mut self, node: &Node, registry: &Registry, now: Now) {
        let refusal = self.admission.refusal(node, now);
        let refusal = refusal.filter(|_| !Bug::ServesUnjoined.is(self.bugs));
        if refusal == self.refusal {
            return;
        }
        // Only a change of state is logged, because any sender can change the reason.
        let is_news = self.refusal.is_none() && !self.replicas.is_empty();
        if let Some(reason) = refusal.clone().filter(|_| is_news) {
            log::warn!("not serving replicated values: {reason}");
        }
        registry.reports.refusal.store(refusal.clone().map(Arc::new));
        self.update_all(|replica| replica.set_admitted(refusal.is_none(), now.at));
        self.refusal = refusal;
    }

    /// Returns when the next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.schedule.first().map(|&(at, _)| at).into_iter().chain(self.checkpoints.due_at).min()
    }

    pub(super) fn replica(&self, name: &Namespace) -> Option<&Replica> {
        self.replicas.get(name)
    }

    /// Returns the total number of writers in the causal contexts of all replicas.
    #[cfg(feature = "sim")]
    pub(crate) fn writer_count(&self) -> usize {
        self.replicas.values().map(Replica::writer_count).sum()
    }

    /// Panics if the state of a replica is inconsistent, or its timers would not run.
    #[cfg(feature = "sim")]
    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.schedule.len(), self.replicas.len(), "each replica is scheduled once");
        for (at, name) in &self.schedule {
            assert_eq!(self.replicas[name].scheduled_at, *at, "the schedule of {name}");
        }
        self.replicas.values().for_each(Replica::check_invariants);
    }

    /// Returns a replica for changes that do not affect its timers.
    pub(super) fn replica_mut(&mut self, name: &Namespace) -> Option<&mut Replica> {
        self.replicas.get_mut(name)
    }

    /// Returns the ID for the fragments of a large write.
    pub(super) const fn next_text_id(&mut self) -> u32 {
        self.last_text_id = self.last_text_id.wrapping_add(1);
        self.last_text_id
    }

    /// Applies `text` when its last fragment, which has just been published, gets its number.
    pub(super) fn await_last_fragment(&mut self, name: &Namespace, text: &[u8]) {
        let Some(replica) = self.replicas.get_mut(name) else { return };
        let hash = replica.hasher.hash(split_message(text).0).0;
        replica.pending.insert(hash, false, 0);
        let write = InFlightWrite::new(hash, false, 0);
        self.in_flight.push_back(InFlightWrite { text: Some(text.into()), ..write });
    }

    /// Returns whether no namespace is open and no write is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.replicas.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the namespaces that anti-entropy has changed without a record for watchers.
    pub(crate) fn take_unannounced(&mut self) -> Vec<Namespace> {
        take(&mut self.unannounced)
    }

    /// Returns whether a large write or a batch still has records to publish.
    pub(crate) fn is_publishing(&self) -> bool {
        !self.fragmented.is_empty() || self.has_open_batch()
    }

    /// Returns whether a batch has left the publish queue but is not completely published.
    pub(crate) const fn has_open_batch(&self) -> bool {
        self.batch.is_some()
    }

    /// Returns whether the service can accept another write.
    pub(crate) fn has_capacity(&self) -> bool {
        self.fragmented.len() < FRAGMENTED_WRITES_MAX
            && !self.has_open_batch()
            && !self.delays_batches()
    }

    /// Applies local records that have received their sequence numbers, and notifies the writers.
    pub(crate) fn apply_local(&mut self, registry: &Registry, arrival: &Arrival, now: Now) {
        let (delivery, mut done) = (self.delivery(arrival, true, now), Vec::new());
        self.for_each_run(arrival, (true, false), |this, namespace, (lo, first), texts| {
            let origin = arrival.origin;
            let final_records =
                (first..).zip(texts).filter(|(_, text)| ValueRecord::ends_write(text));
            let writes = final_records.map_while(|(seq, _)| {
                let (write, dot) = (this.in_flight.pop_front()?, Dot { origin, seq });
                let start = this.write_start.filter(|_| write.continues_batch).unwrap_or(dot);
                this.write_start = Some(start);
                Some(((start, dot), write))
            });
            let mut writes: Vec<_> = writes.collect();
            this.update(namespace, |replica, _| {
                replica.catch_up_with((origin, lo, first - 1));
                replica.apply(delivery, first, texts);
                for ((start, record), write) in writes.drain(..) {
                    replica.pending.remove(write.hash, write.is_clear, write.bytes);
                    write
                        .text
                        .iter()
                        .for_each(|text| replica.apply_reassembled(record, text, delivery));
                    if let Some(addition) =
                        write.change.as_ref().and_then(|it| it.addition.as_ref())
                    {
                        replica.shared.additions().push(record, write.hash, addition);
                    }
                    match write.change {
                        Some(change) if change.copies > 0 => {
                            replica.wait_for_acks((start, record), change, now.at)
                        }
                        change => done.extend(change),
                    }
                }
            });
            // Any writes that remain belong to a namespace that has been closed.
            done.extend(writes.into_iter().filter_map(|(_, write)| write.change));
        });
        self.invalidate_caches(registry);
        done.iter().for_each(|change| change.complete(WriteOutcome::Done));
    }

    /// Puts the batches for followed namespaces in order. See [`ordered`](super::ordered).
    #[inline]
    pub(crate) fn order_arrivals(&mut self, node: &Node, arrivals: (&mut Vec<Arrival>, bool)) {
        if self.has_ordered {
            let is_ordered = |name: &str| self.replicas.get(name).is_some_and(|it| it.is_ordered);
            self.held.exchange(node, arrivals, is_ordered);
        }
    }

    /// Applies the records of other peers. The caller then invalidates their keys in the caches.
    ///
    /// Returns for each batch whether it is done, because no cache needs its invalidations.
    pub(crate) fn apply_remote(
        &mut self,
        node: &Node,
        arrivals: &[Arrival],
        now: Now,
    ) -> Vec<bool> {
        let apply = |arrival: &Arrival| {
            let is_past = node.is_past(arrival.origin, arrival.first);
            let delivery = Delivery { is_past, ..self.delivery(arrival, false, now) };
            let mut is_unread = true;
            let is_plain = self.for_each_run(
                arrival,
                (false, is_past),
                |this, namespace, (lo, first), texts| {
                    let mut has_readers = true;
                    this.update(namespace, |replica, _| {
                        replica.catch_up_with((arrival.origin, lo, first - 1));
                        replica.apply(delivery, first, texts);
                        if !replica.has_applied_group {
                            replica.changed_hashes.clear();
                            replica.was_cleared = false;
                        }
                        has_readers = replica.shared.has_readers.load(Relaxed);
                    });
                    is_unread &= !has_readers;
                },
            );
            is_plain && is_unread
        };
        arrivals.iter().map(apply).collect()
    }

    fn delivery(&self, arrival: &Arrival, is_own: bool, now: Now) -> Delivery {
        let age_ms = now.wall.as_millis().wrapping_sub(arrival.base.millis()).cast_signed();
        let is_catching_up =
            now.at < self.catching_up_until || now.at > self.last_iteration_at + SUSPENDED_AFTER;
        Delivery {
            origin: arrival.origin,
            is_own,
            is_past: false,
            now: now.at,
            age_ms,
            wall_ms: now.wall.as_millis(),
            is_catching_up,
        }
    }

    /// Adds a batch to its stream's contiguous range. Passes each run of replicated writes to
    /// `visit`, with the first record of that range and the first record of the run. Passes
    /// messages to the followers of their namespace, unless the batch `is_past`.
    ///
    /// Returns whether the batch consists of replicated writes without notes.
    fn for_each_run(
        &mut self,
        arrival: &Arrival,
        (is_own, is_past): (bool, bool),
        mut visit: impl FnMut(&mut Self, &str, (u64, u64), &[Vec<u8>]),
    ) -> bool {
        let (origin, mut seq) = (arrival.origin, arrival.first.0);
        let lo = match self.contiguous.get(&origin) {
            Some(&(lo, hi)) if hi + 1 == seq => lo,
            Some(&(lo, hi)) => {
                self.replicas
                    .values_mut()
                    .for_each(|replica| replica.finish_range((origin, lo, hi)));
                seq
            }
            None => seq,
        };
        let (mut pool, mut is_plain) = (take(&mut self.text_pool), true);
        arrival.body.for_each_run_in(&mut pool, |run| {
            let first = seq;
            seq += run.records.len() as u64;
            is_plain &= run.note.is_none()
                && matches!((run.kind, &run.records), (RecordKind::Value, Records::Texts(_)));
            match (run.kind, &run.records) {
                (RecordKind::Value, Records::Texts(texts)) => {
                    let regions = run.note.as_ref().and_then(|note| note.regions.as_deref());
                    let is_checked = regions.is_some() || self.has_limited;
                    match is_checked.then(|| self.replicas.get_mut(run.namespace)).flatten() {
                        Some(replica) if !is_own && !replica.check_regions(regions) => {
                            replica.catch_up_with((origin, lo, first - 1));
                            replica.skip(origin, first, texts.len());
                        }
                        _ => visit(self, run.namespace, (lo, first), texts),
                    }
                }
                (RecordKind::Message, Records::Texts(texts)) if !is_past => {
                    if let Some(replica) = self.replicas.get(run.namespace) {
                        let followers = replica.shared.storage.followers();
                        texts.iter().for_each(|text| followers.published(text));
                    }
                }
                _ => {}
            }
        });
        self.text_pool = pool;
        self.contiguous.insert(origin, (lo, seq - 1));
        is_plain
    }

    pub(crate) fn handle_flush(&mut self, node: &Node, flush: &Flush, now: Instant) {
        self.update_all(|replica| replica.handle_flush(node, flush, now));
    }

    pub(crate) fn members_changed(&mut self, node: &Node, now: Instant) {
        // Ending the ranges here keeps those of ended streams from accumulating.
        let ranges = take(&mut self.contiguous);
        self.update_all(|replica| {
            ranges.iter().for_each(|(&origin, &(lo, hi))| replica.finish_range((origin, lo, hi)));
            replica.update_members(node, now);
        });
    }

    /// Handles a message from another replica.
    pub(crate) fn handle_message(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) {
        let Ok((name, message)) = Message::decode(bytes, now.as_nanos()) else { return };
        if self.replicas.get(name).is_none_or(|replica| replica.lifecycle.is_refused()) {
            if message.is_request() {
                node.send_service_message(
                    from.peer,
                    &Message::NotReplica.encode(name, now.as_nanos()),
                );
            }
            return;
        }
        self.update(name, |replica, contiguous| {
            replica.catch_up(contiguous);
            replica.handle_message(node, now, from, message);
        });
        self.invalidate_caches(registry);
    }

    /// Changes a replica, if the namespace is open, and reschedules it.
    pub(super) fn update(&mut self, name: &str, change: impl FnOnce(&mut Replica, &Contiguous)) {
        let Some(replica) = self.replicas.get_mut(name) else { return };
        change(replica, &self.contiguous);
        self.has_ordered |= replica.is_ordered;
        replica.note_highest_version(self.last_iteration_at);
        replica.review_provisional(self.last_iteration_at);
        let (due, is_unannounced) = (replica.next_wakeup(), replica.take_unannounced());
        let name = &replica.shared.name;
        if due != replica.scheduled_at {
            self.schedule.remove(&(replica.scheduled_at, name.clone()));
            self.schedule.insert((due, name.clone()));
            replica.scheduled_at = due;
        }
        if replica.was_cleared || !replica.changed_hashes.is_empty() {
            self.changed.insert(name.clone());
        }
        for (key, removed) in replica.rebuilds.drain(..) {
            replica.shared.additions().schedule_rebuild(self.table.registry(), key, removed);
        }
        if is_unannounced {
            self.unannounced.push(name.clone());
        }
    }

    fn update_all(&mut self, mut change: impl FnMut(&mut Replica)) {
        for name in self.replicas.keys().cloned().collect::<Vec<_>>() {
            self.update(name.as_str(), |replica, _| change(replica));
        }
    }

    /// Stops all replicas and fails the writes in flight. Called when the event loop ends.
    pub(crate) fn stop(&mut self) {
        self.stop_checkpoints();
        self.in_flight.clear();
        self.fragmented.clear();
        self.batch = None;
        self.table.stop();
        self.replicas.clear();
        self.schedule.clear();
    }

    /// Invalidates the changed keys in the caches of decoded values.
    fn invalidate_caches(&mut self, registry: &Registry) {
        while let Some(name) = self.changed.pop_first() {
            let Some(replica) = self.replicas.get_mut(&name) else { continue };
            replica.has_applied_group = false;
            let was_cleared = take(&mut replica.was_cleared);
            if replica.shared.has_readers.load(Relaxed)
                && let Some(cache) = registry.cache_named(name.as_str())
            {
                let all = Invalidation::ALL;
                cache.apply(if was_cleared {
                    all
                } else {
                    Invalidation::Keys(&replica.changed_hashes)
                });
            }
            replica.changed_hashes.clear();
        }
    }
}

impl Drop for ReplicaService {
    fn drop(&mut self) {
        self.stop();
    }
}
