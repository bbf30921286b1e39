//! Event-loop state of one replicated namespace: replicas, causal context, anti-entropy schedule.
//!
//! A replica is synchronized once it has completed anti-entropy with a synchronized one. If there
//! is none, the replica with the lowest ID becomes synchronized once all live members have said
//! whether they are replicas. A replica runs anti-entropy when it may have missed writes (records
//! are unrecoverable, or a previously synchronized replica appears), and otherwise every few
//! seconds with each other replica in rotation. One that becomes synchronized alone is
//! [provisional].

mod acks;
mod anti_entropy;
mod apply;
mod clearing;
mod compatibility;
mod doubtful;
mod generations;
mod groups;
#[cfg(feature = "sim")]
mod invariants;
mod merged;
mod messages;
mod opening;
mod patches;
mod provisional;
mod pruning;
mod settling;
mod snapshot_check;
mod verify;

use std::collections::hash_map::Entry::Occupied;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::mem::take;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use weft_proto::id::{Boot, KeyHasher, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::rng::mix;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::value::{RecordRange, VERSION_MAX, ValueRecord};

use self::acks::Acks;
pub(super) use self::apply::Delivery;
use self::compatibility::Mismatch;
use self::groups::Groups;
use self::pruning::Pruning;
use self::verify::Unverified;
use super::anti_entropy::round::Round;
use super::anti_entropy::serve::Pinned;
use super::capacity;
use super::causal_context::{CausalContext, CausalState, Dot};
use super::contiguous::{Contiguous, Cursors};
use super::doubtful::Doubtful;
use super::expiry::mark_version;
use super::fragments::Reassembler;
use super::lifecycle::{Event, Lifecycle};
use super::namespace::{ReplicaShared, Restored};
use super::restored_deadlines::RestoredDeadlines;
use super::spares::Spares;
use super::unverified_file::UnverifiedFile;
use super::write_time::{ORDINARY_VERSION_MIN, VERSION_SHIFT};
use crate::bugs::{Bug, Bugs};
use crate::finding::Finding;
use crate::tree::CollectTree as _;

/// How far a caller's vector clock can advance a replica's versions: one day, which covers a wall
/// clock in the wrong time zone. Without a limit, one invalid counter could exhaust the versions.
const VERSION_LEAD_MAX: u64 = 86_400_000 << VERSION_SHIFT;
/// Versions that are ahead of the wall clock still rise with time, at a 64th of its rate. That
/// leaves room for the provisional versions of a replica that restores an earlier snapshot.
const NANOS_PER_VERSION: u64 = 1_024;
/// How often to probe a member whose role is unknown, and the unsynchronized replica with the
/// lowest ID.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How often to probe other unsynchronized replicas. They announce it when they become
/// synchronized, so probing only makes up for a lost announcement.
const SYNCING_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A member that ignores this many probes is assumed not to be a replica.
const PROBES_MAX: u32 = 15;
/// The interval between periodic anti-entropy rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait before starting another round with a replica that stopped responding.
const ROUND_BACKOFF: Duration = Duration::from_secs(1);
/// How often expired values are removed, and unfinished work is retried.
const TICK: Duration = Duration::from_secs(1);
/// How often expired values are removed while an extension follows the namespace.
const FOLLOWED_EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of expired values that one event loop iteration removes: a few milliseconds of work.
const EXPIRED_PER_ITERATION: usize = 4_096;

/// The role that a member has reported for the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Unknown,
    NotReplica,
    Syncing,
    Synced,
}

/// What this replica knows about another live member.
#[derive(Debug)]
struct MemberState {
    boot: Boot,
    role: Role,
    probed_at: Option<Instant>,
    probes: u32,
    /// When the last anti-entropy round with the member completed. `None` if a round is needed,
    /// because this replica may lack values that the member has.
    reconciled_at: Option<Instant>,
    /// No round with the member starts before this time.
    backoff_until: Instant,
    /// The large value that the member is fetching from this replica.
    pinned: Option<Pinned>,
    /// Whether the member has announced that it copies from this replica before it serves it.
    copies_first: bool,
    is_provisional: bool,
    /// Whether the member lacks changes for which it will get no record. The end of a round with it
    /// announces that, or the end of the next one if the round is abandoned.
    must_compare: bool,
    /// The size limit that the member has announced.
    limit: u64,
    /// The member's name, if that limit is above this replica's.
    name_if_larger: Option<String>,
    /// How the member's schema differs, if it does.
    mismatch: Option<Mismatch>,
    last_write: Option<LastWrite>,
    accepts_patches: bool,
    /// What the last round with the member found, and the text of the finding for it.
    doubtful: Doubtful,
    doubt_warning: Option<Finding>,
}

/// The latest write that has arrived from a member.
#[derive(Clone, Copy, Debug)]
struct LastWrite {
    version: u64,
    arrived_at: Instant,
}

/// Local writes that are published but have no sequence number yet.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    /// The number of pending writes for each hash. It is never iterated, so runs stay
    /// deterministic.
    pub(super) hashes: HashMap<u64, usize, BuildHasherDefault<Prehashed>>,
    pub(super) clears: usize,
    pub(super) bytes: usize,
}

/// A hasher for keys that are hashes already.
#[derive(Default)]
pub(super) struct Prehashed(u64);

impl Hasher for Prehashed {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.0 = self.0 << 8 | u64::from(byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        // The fields of one map share their high bits, which the table uses as tags.
        mix(self.0)
    }
}

impl PendingWrites {
    /// Registers a published write.
    pub(super) fn insert(&mut self, hash: u64, is_clear: bool, bytes: usize) {
        *self.hashes.entry(hash).or_default() += 1;
        self.clears += usize::from(is_clear);
        self.bytes += bytes;
    }

    /// Removes a write that has received its sequence number. It may be unknown, if the namespace
    /// was reopened after it was published.
    pub(super) fn remove(&mut self, hash: u64, is_clear: bool, bytes: usize) {
        if let Occupied(mut count) = self.hashes.entry(hash) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.clears = self.clears.saturating_sub(usize::from(is_clear));
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// The event loop's state for one open replicated namespace.
pub(super) struct Replica {
    pub(super) shared: Arc<ReplicaShared>,
    pub(super) hasher: KeyHasher,
    context: CausalContext,
    pub(super) pruning: Pruning,
    /// The tracked streams whose processes have left or restarted, in a merged namespace.
    ending: BTreeSet<Origin>,
    /// The doubtful values that were dropped since the last complete round.
    dropped: Vec<Dot>,
    /// The highest version that this replica has seen, directly or through anti-entropy.
    highest_version: u64,
    /// The highest version as last noted, and since when it has been the highest.
    highest_since: (u64, Instant),
    /// Change its phase only through [`transition`](Self::transition).
    pub(super) lifecycle: Lifecycle,
    /// Whether this peer may serve. See [`Admission`](super::admission::Admission).
    is_admitted: bool,
    /// When the peer started.
    started_at: Instant,
    restored_deadlines: RestoredDeadlines,
    unverified_file: Option<UnverifiedFile>,
    members: BTreeMap<PeerId, MemberState>,
    round: Option<Round>,
    /// The number of the latest round.
    round_number: u32,
    pauses_rounds: bool,
    /// When writes may last have taken effect out of order, unless a checkpoint has followed.
    disordered_at: Option<Instant>,
    /// This peer's ID, which determines the shares that it builds on.
    peer_id: PeerId,
    /// This peer's generation.
    boot: Boot,
    /// Identifies this opening of the namespace. The causal context of one instance is not valid
    /// for the values of the next.
    instance: u32,
    /// When the next periodic round is due.
    next_round_at: Instant,
    /// When a new member last appeared.
    member_joined_at: Instant,
    /// Expired values are not removed before this, so that one wake-up handles many.
    pub(super) expire_at: Instant,
    /// When to next check whether previous generations of this peer have ended.
    generation_check_at: Instant,
    /// When the timers other than expiry run next.
    wake_at: Instant,
    /// The time under which the service has scheduled this replica.
    pub(super) scheduled_at: Instant,
    cursors: Cursors,
    unverified: Unverified,
    /// Whether anti-entropy has changed values for which watchers get no record.
    has_unannounced: bool,
    /// How the latest write from another region arrived.
    last_import: Option<Delivery>,
    /// Until when an unreachable replica may have extended shares that expire here.
    remembers_until: Instant,
    /// The expired shares that count as unseen, and until when.
    doubts: VecDeque<(Instant, Dot)>,
    /// The keys that need a [rebuild](super::additions::Rebuild), each with any removal to repeat.
    pub(super) rebuilds: Vec<(Vec<u8>, Option<Dot>)>,
    /// Whether an extension on any peer has followed the namespace. See [`ordered`](super::ordered).
    pub(super) is_ordered: bool,
    /// Whether the other replicas have yet to be told of a change in the announcement.
    must_announce: bool,
    groups: Groups,
    /// The marker that ended the latest group.
    group_end: Option<Dot>,
    /// Whether `changed_hashes` has keys of records that arrived earlier.
    pub(super) has_applied_group: bool,
    /// The hashes of changed keys, which the cache of decoded values must invalidate.
    pub(super) changed_hashes: Vec<u64>,
    pub(super) was_cleared: bool,
    pub(super) pending: PendingWrites,
    /// Fragmented writes that have not arrived completely.
    reassembler: Reassembler,
    acks: Acks,
    spares: Spares,
    refuses_patches_until: Instant,
    bugs: Bugs,
}

impl Replica {
    pub(super) fn new(
        shared: Arc<ReplicaShared>,
        node: &Node,
        contiguous: &Contiguous,
        (started_at, now): (Instant, Instant),
    ) -> Self {
        let origin = node.origin();
        // Truncation is fine: any number that was not used recently will do.
        let instance = mix(origin.peer.0 ^ origin.boot.0 ^ mix(now.as_nanos())) as u32 | 1;
        let Restored { state, deadlines: restored_deadlines, inherited, unverified_file } =
            take(&mut *shared.restored.lock().unwrap_or_else(PoisonError::into_inner));
        let CausalState { context, highest_version, .. } = state;
        let mut replica = Self {
            spares: Spares::new(Arc::clone(&shared.storage.budget)),
            shared,
            hasher: node.config().cluster.key_hasher(),
            context,
            pruning: Pruning::default(),
            ending: BTreeSet::new(),
            dropped: Vec::new(),
            highest_version,
            highest_since: (highest_version, now),
            lifecycle: Lifecycle::new(highest_version > 0, inherited),
            is_admitted: false,
            started_at,
            restored_deadlines,
            unverified_file,
            members: BTreeMap::new(),
            round: None,
            round_number: instance,
            pauses_rounds: false,
            disordered_at: None,
            peer_id: origin.peer,
            boot: origin.boot,
            instance,
            next_round_at: now + ROUND_INTERVAL,
            member_joined_at: now,
            expire_at: now,
            generation_check_at: now + TICK,
            wake_at: now,
            scheduled_at: now,
            cursors: Cursors::new(contiguous),
            unverified: Unverified::default(),
            has_unannounced: false,
            last_import: None,
            remembers_until: Instant::ZERO,
            doubts: VecDeque::new(),
            rebuilds: Vec::new(),
            is_ordered: false,
            must_announce: false,
            groups: Groups::default(),
            group_end: None,
            has_applied_group: false,
            changed_hashes: Vec::new(),
            was_cleared: false,
            pending: PendingWrites::default(),
            reassembler: Reassembler::default(),
            acks: Acks::default(),
            refuses_patches_until: Instant::ZERO,
            bugs: Bugs::default(),
        };
        replica.reset_own_shares(origin);
        replica.update_members(node, now);
        replica
    }

    /// Enables injected bugs when the namespace is opened.
    pub(super) fn inject_bugs(&mut self, bugs: Bugs, node: &Node) {
        self.bugs = bugs;
        if Bug::TrustsRestoredDeadlines.is(bugs) {
            let everything = self.context.clone();
            take(&mut self.restored_deadlines).confirm(&mut self.context, &everything);
        }
        if Bug::AdoptedCountsAsSeen.is(bugs) {
            node.greatest_applied()
                .for_each(|(origin, seq)| self.context.insert((origin, 1, seq.0)));
        }
    }

    /// Passes an event to the life cycle, and shows the result to the replica's handles.
    fn transition(&mut self, event: Event) {
        self.lifecycle.handle(event);
        self.shared.publish(&self.lifecycle.state());
    }

    /// Picks a new writer ID, and stops building on the shares of previous generations.
    fn reset_own_shares(&self, origin: Origin) {
        let mut own_shares = self.shared.own_shares.lock().unwrap_or_else(PoisonError::into_inner);
        own_shares.writer = mix(origin.peer.0 ^ mix(origin.boot.0 ^ u64::from(self.instance)));
        own_shares.previous_generations.clear();
    }

    /// Returns whether this peer was renamed since the last call, and if so picks a new writer ID.
    ///
    /// After a rename, another process has the old name and builds on the shares written under it.
    pub(super) fn check_renamed(&mut self, node: &Node) -> bool {
        let origin = node.origin();
        let is_new = self.peer_id != origin.peer;
        if is_new {
            self.peer_id = origin.peer;
            self.reset_own_shares(origin);
        }
        is_new
    }

    /// Returns the version for a local write, which is greater than all known versions unless it
    /// is provisional.
    pub(super) fn next_version(&mut self, now: Now, keeps_deadline: bool) -> u64 {
        if let Some(version) = self.next_provisional(now, keeps_deadline) {
            return version;
        }
        self.note_highest_version(now.at);
        let idle = now.at.as_nanos().saturating_sub(self.highest_since.1.as_nanos());
        let least = self.highest_version + 1 + idle / NANOS_PER_VERSION;
        let next = (now.wall.as_millis() << VERSION_SHIFT).max(least);
        self.highest_version = mark_version(next, keeps_deadline);
        self.highest_version
    }

    /// Records when the highest version changed, if it has.
    pub(super) const fn note_highest_version(&mut self, now: Instant) {
        if self.highest_since.0 != self.highest_version {
            self.highest_since = (self.highest_version, now);
        }
    }

    /// Makes the next version exceed `counters`, which may be those of writes that have not arrived
    /// yet. Ignores any that are implausibly far ahead.
    pub(super) fn advance_past(&mut self, now: Now, counters: impl Iterator<Item = u64>) {
        // Another peer's wall clock may have moved the versions far ahead of the local one.
        let current = (now.wall.as_millis() << VERSION_SHIFT).max(self.highest_version);
        let plausible =
            counters.filter(|counter| counter.saturating_sub(current) <= VERSION_LEAD_MAX);
        self.highest_version = plausible.fold(self.highest_version, u64::max);
    }

    pub(super) const fn highest_version(&self) -> u64 {
        self.highest_version
    }

    /// Returns the lowest version for a local write that supersedes `version`.
    pub(super) fn version_after(&mut self, version: u64) -> u64 {
        let next = match self.lifecycle.provisional_mut() {
            Some(provisional) => provisional.version_after(version),
            None => mark_version(version + 1, false),
        };
        self.highest_version = self.highest_version.max(next);
        next
    }

    /// Checks a local write against the size limit. See [`capacity::admit`].
    pub(super) fn admit(&mut self, write: (u64, &ValueRecord<'_>), now: Instant) -> Option<usize> {
        let on_discard = |dot| self.context.insert_dot(dot);
        capacity::admit(&self.shared, write, (self.pending.bytes, now.as_nanos()), on_discard)
    }

    /// Checks a local batch against the size limit. See [`capacity::admit_batch`].
    pub(super) fn admit_batch(
        &mut self,
        batch: (&[(u64, Range<usize>)], &[u8]),
        now: Instant,
    ) -> Option<Vec<usize>> {
        let on_discard = |dot| self.context.insert_dot(dot);
        capacity::admit_batch(&self.shared, batch, (self.pending.bytes, now.as_nanos()), on_discard)
    }

    /// Accounts for a contiguous range of a stream, whose records for this namespace have been
    /// applied.
    pub(super) fn catch_up_with(&mut self, range: RecordRange) {
        if let Some(range) = self.cursors.advance(range).filter(|_| self.accepts_values()) {
            self.context.insert_unrelated(range);
        }
    }

    /// Like [`catch_up_with`](Self::catch_up_with), for a range that will not grow.
    pub(super) fn finish_range(&mut self, range: RecordRange) {
        self.catch_up_with(range);
        self.cursors.end(range.0);
    }

    /// Brings the causal context up to date for all streams.
    pub(super) fn catch_up(&mut self, contiguous: &Contiguous) {
        contiguous.iter().for_each(|(&origin, &(lo, hi))| self.catch_up_with((origin, lo, hi)));
    }

    /// Prepares for an extension that follows the namespace.
    pub(super) fn begin_following(&mut self, node: &Node, now: Instant) {
        if !self.is_ordered {
            self.must_announce = true;
            self.groups.start_over(node);
        }
        (self.is_ordered, self.expire_at, self.wake_at) = (true, now, now);
    }

    /// Records whether this peer may serve.
    pub(super) fn set_admitted(&mut self, is_admitted: bool, now: Instant) {
        // Readers must not be served from the cache of decoded values either.
        self.was_cleared |= self.is_admitted && !is_admitted;
        if is_admitted && !self.is_admitted {
            // Other replicas may have been out of reach, so the wait for them starts now.
            self.member_joined_at = now;
        }
        (self.is_admitted, self.wake_at) = (is_admitted, now);
    }

    /// Updates the member list after a membership change.
    pub(super) fn update_members(&mut self, node: &Node, now: Instant) {
        let own_id = node.origin().peer;
        let live = node.members().filter(|(_, state)| state.is_live());
        let live: BTreeMap<PeerId, Boot> = live
            .map(|(member, _)| (member.peer(), member.boot))
            .filter(|(peer, _)| *peer != own_id)
            .collect_tree();
        let gone =
            self.members.iter().filter(|(peer, member)| live.get(peer) != Some(&member.boot));
        let gone = gone.filter_map(|(_, member)| member.last_write);
        let gone = gone.filter(|last| last.version >= ORDINARY_VERSION_MIN).map(|last| {
            let elapsed_ms = now.as_nanos().saturating_sub(last.arrived_at.as_nanos()) / 1_000_000;
            last.version.saturating_add(elapsed_ms << VERSION_SHIFT).min(VERSION_MAX)
        });
        // Later writes must also win against the last ones of a member whose clock was ahead.
        let reached = gone.max().filter(|_| !self.shared.storage.is_causal());
        self.highest_version = self.highest_version.max(reached.unwrap_or(0));
        let mut down =
            node.members().filter(|(_, state)| *state == weft_proto::member::MemberState::Down);
        if down.any(|(member, _)| self.members.contains_key(&member.peer())) {
            self.on_lost_contact(now);
        }
        let members = self.members.iter().map(|(&peer, member)| Origin { peer, boot: member.boot });
        for member in Vec::from_iter(members.filter(|it| live.get(&it.peer) != Some(&it.boot))) {
            // Its last records may arrive after those of a writer that has taken over.
            if self.members.remove(&member.peer).is_some_and(|it| it.last_write.is_some()) {
                self.disordered_at = Some(now);
            }
            self.end_round(member.peer);
            self.on_member_gone(node, member);
        }
        self.close_ended_writers(node);
        self.publish_findings();
        for (&peer, &boot) in &live {
            self.members.entry(peer).or_insert_with(|| {
                self.member_joined_at = now;
                let (role, probed_at, probes, reconciled_at) = (Role::Unknown, None, 0, None);
                MemberState {
                    boot,
                    role,
                    probed_at,
                    probes,
                    reconciled_at,
                    backoff_until: now,
                    pinned: None,
                    copies_first: false,
                    is_provisional: false,
                    must_compare: false,
                    limit: 0,
                    name_if_larger: None,
                    mismatch: None,
                    last_write: None,
                    accepts_patches: false,
                    doubtful: Doubtful::default(),
                    doubt_warning: None,
                }
            });
        }
        self.store_replica_count();
        self.wake_at = now;
    }

    /// Returns the other live replicas, in ID order.
    fn replicas(&self) -> impl Iterator<Item = PeerId> + '_ {
        let is_replica = |member: &MemberState| matches!(member.role, Role::Syncing | Role::Synced);
        self.members.iter().filter(move |(_, member)| is_replica(member)).map(|(&peer, _)| peer)
    }

    pub(super) fn replica_count(&self) -> usize {
        self.replicas().count()
    }

    fn store_replica_count(&self) {
        self.shared.replica_count.store(self.replica_count() as u64, Relaxed);
    }

    /// Merges the causal states imported from other regions, and responds to requests for this
    /// replica's causal state.
    pub(super) fn exchange_causal_state(&mut self, contiguous: &Contiguous, now: Instant) {
        let imported =
            take(&mut *self.shared.imported_states.lock().unwrap_or_else(PoisonError::into_inner));
        for CausalState { context, highest_version, .. } in imported {
            self.context.merge(&context);
            self.highest_version = self.highest_version.max(highest_version);
            self.end_provisional(now);
        }
        let requests =
            take(&mut *self.shared.state_requests.lock().unwrap_or_else(PoisonError::into_inner));
        for reply in requests {
            // The requester may have been cancelled.
            let _ = reply.send(self.causal_state(contiguous));
        }
    }

    fn causal_state(&mut self, contiguous: &Contiguous) -> CausalState {
        self.catch_up(contiguous);
        let partial = self.lifecycle.provisional().filter(|it| it.is_partial());
        CausalState {
            context: self.context.clone(),
            highest_version: self.highest_version,
            partial_above: partial.map(|it| it.counter),
        }
    }

    /// Returns when [`drive`](Self::drive) has to run next.
    pub(super) fn next_wakeup(&self) -> Instant {
        let expiry = self.shared.storage.next_deadline().map(Instant::from_nanos);
        expiry.map_or(self.wake_at, |at| at.max(self.expire_at).min(self.wake_at))
    }

    /// Runs the timers.
    pub(super) fn drive(&mut self, node: &mut Node, time: Now) {
        let now = time.at;
        if now >= self.expire_at {
            self.expire(now);
        }
        if now < self.wake_at {
            return;
        }
        if self.lifecycle.is_refused() {
            self.wake_at = now + ROUND_INTERVAL;
            return;
        }
        let mut has_work = now < self.generation_check_at;
        if !has_work {
            self.generation_check_at = now + TICK;
            self.close_ended_writers(node);
            self.drop_bystanders(node);
            has_work = !self.adopt_previous_generations(node);
            self.spares.release_if_idle();
            self.drop_abandoned_groups(node, now);
            self.review_expired_shares(node, now);
        }
        self.unverified.prune(now, |peer| self.members.contains_key(&peer));
        self.probe_members(node, now);
        self.check_schemas();
        self.check_limit(node);
        if take(&mut self.must_announce) {
            self.replicas().for_each(|peer| self.announce(node, peer, false, now));
        }
        self.drive_acks(node, now);
        if self.round.as_ref().is_some_and(|round| now >= round.deadline()) {
            self.send_request(node, now);
        }
        if self.round.is_none() {
            self.try_open(node, time);
            self.start_round(node, now);
        }
        self.drive_pruning(node, time);
        self.shared.is_recovering.store(self.may_lack_values(), Relaxed);
        has_work |= self.members.values().any(|member| match member.role {
            Role::Unknown | Role::Syncing => true,
            Role::Synced => member.reconciled_at.is_none() || now >= self.next_round_at,
            Role::NotReplica => false,
        });
        // An idle replica sleeps until its next periodic round.
        let pause = match (self.lifecycle.is_synced(), has_work) {
            (false, _) => PROBE_INTERVAL,
            (true, true) => TICK,
            (true, false) => ROUND_INTERVAL,
        };
        let periodic =
            [Some(self.next_round_at), self.unverified.next_at(), self.pruning.next_step_at()];
        let periodic = periodic.into_iter().flatten().filter(|&at| at > now);
        let round = self.round.as_ref().filter(|_| !self.is_round_paused());
        let timers = round.map(Round::deadline).into_iter().chain(self.next_ack_wakeup());
        self.wake_at = timers.chain(periodic).fold(now + pause, Instant::min);
    }

    #[cfg(feature = "sim")]
    pub(super) fn writer_count(&self) -> usize {
        self.context.writer_count()
    }

    /// Returns whether the values reflect all records in a range.
    pub(super) fn has_seen(&self, range: RecordRange) -> bool {
        self.context.first_gap(range).is_none()
    }

    /// Returns whether another replica may have values that this one missed.
    pub(super) fn may_lack_values(&self) -> bool {
        self.members.values().any(|member| {
            matches!(member.role, Role::Unknown | Role::Synced) && member.reconciled_at.is_none()
        })
    }

    /// Removes expired values, so that they count neither for the size limit nor in fingerprints.
    fn expire(&mut self, now: Instant) {
        self.restored_deadlines.advance(&self.shared.storage, &mut self.context, now.as_nanos());
        let on_discard = |dot| self.context.insert_dot(dot);
        let has_more =
            self.shared.storage.expire(now.as_nanos(), EXPIRED_PER_ITERATION, on_discard);
        let is_followed = self.shared.storage.followers().any();
        let interval = if is_followed { FOLLOWED_EXPIRY_INTERVAL } else { TICK };
        self.expire_at = if has_more { now } else { now + interval };
    }

    /// Asks the members that are unknown or unsynchronized for their role.
    fn probe_members(&mut self, node: &mut Node, now: Instant) {
        // The replica with the lowest ID is the first to become synchronized.
        let (mut targets, first) = (Vec::new(), self.replicas().next());
        let is_holding = self.is_holding_writes();
        for (&peer, member) in &mut self.members {
            // The announcement that it has copied from another region may have been lost.
            let is_awaited = is_holding && member.is_provisional;
            let is_urgent = member.role == Role::Unknown || Some(peer) == first;
            let interval =
                if is_urgent || is_awaited { PROBE_INTERVAL } else { SYNCING_PROBE_INTERVAL };
            let needs_probe = is_awaited || matches!(member.role, Role::Unknown | Role::Syncing);
            if needs_probe && member.probed_at.is_none_or(|at| now >= at + interval) {
                if member.probes >= PROBES_MAX && member.role == Role::Unknown {
                    member.role = Role::NotReplica;
                    continue;
                }
                (member.probes, member.probed_at) = (member.probes + 1, Some(now));
                targets.push(peer);
            }
        }
        targets.into_iter().for_each(|peer| self.announce(node, peer, true, now));
    }
}
