//! Invariant checker for randomised runs.
//!
//! The checker keeps its own model of what was written and when. It observes the records that each
//! peer applies and the values that each peer serves, and reports a *finding* when they violate a
//! guarantee of the mesh. It never relies on a peer's own assessment: the progress that a peer
//! reports is verified against the model.
//!
//! The simulated source has a version for each key, which every write increments. A peer that has
//! applied a record, or has flushed, must not serve an older version. A record is *lost* if a
//! surviving peer has issued or applied it, and another has neither applied it nor flushed after it
//! was published.

pub(super) mod causal;
mod confirmations;
pub(super) mod crdt;
mod flushes;
mod holding;
pub(super) mod leases;
pub(super) mod replicated;
mod staleness;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use weft_proto::event::{Arrival, FlushReason};
use weft_proto::id::{KeyHasher, Namespace, Origin};
use weft_proto::member::MemberEvent;
use weft_proto::range_set::RangeSet;
use weft_proto::shards::ShardSet;
use weft_proto::wire::batch::Records;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::{RecordKind, split_message};

use self::crdt::CrdtChecker;
use self::leases::Leases;
use self::replicated::ReplicatedChecker;
use self::staleness::Replaced;
use super::options::{Note, PeerAt};
use super::world::Sim;

/// The number of findings to keep. Further ones tend to repeat them.
const FINDINGS_MAX: usize = 8;

/// Keys from this number on are only written in groups.
pub(super) const FIRST_GROUP_KEY: u32 = 256;

/// The target of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// A key and its new version.
    Key(u32, u32),
    /// Many keys at once, with an index into [`Checker::bulk_versions`].
    Bulk(RecordKind, u32),
    /// A replicated value.
    Replicated,
}

/// The options of a key invalidation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InvalidateOptions {
    /// Whether it may be sequenced ahead of records that were queued earlier.
    pub(super) high_priority: bool,
    /// Whether the old value may still be served, marked as stale.
    pub(super) is_soft: bool,
    /// The only zone whose peers drop the key. The source is unchanged in that case.
    pub(super) zone: Option<&'static str>,
}

/// A write whose publish call has returned.
#[derive(Clone, Copy, Debug)]
struct Write {
    options: InvalidateOptions,
    target: Target,
    /// The position in the total order of events that the checker has observed.
    order: u64,
    /// The index into [`Checker::publishes`].
    publish: usize,
}

/// A write of one key, as needed to check the staleness bound.
#[derive(Clone, Copy, Debug)]
struct Publish {
    /// When the publish call returned.
    time: Duration,
    version: u32,
    writer: PeerAt,
    /// The stream of the record. A process that is renamed continues in a new stream.
    origin: Origin,
    /// A bit set of the processes that have applied it.
    applied_by: u128,
    /// Whether the staleness bound covers this write, which requires that the writer had joined the
    /// mesh and targeted no zone.
    is_bounded: bool,
}

/// The checker's model of one process.
#[derive(Debug, Default)]
struct PeerState {
    /// Writes that are published but have no sequence number yet.
    pending: VecDeque<Write>,
    /// The position in the event order up to which a caller waits for its writes.
    awaited_order: u64,
    /// When it last issued a batch.
    issued_at: Duration,
    applied: BTreeMap<Origin, RangeSet>,
    /// For each key, the oldest version that may be served.
    min_version: Vec<u32>,
    /// For each key, the oldest version that may be served even when marked as stale.
    min_stale_version: Vec<u32>,
    /// For each key, the newest version that this process published.
    published_versions: Vec<u32>,
    /// Whether it has ever been in a mesh with other peers.
    joined: bool,
    /// The processes that it has seen alive or been seen by, with the time of first contact.
    contacts: BTreeMap<PeerAt, Duration>,
    /// Set once another process has started under the same name.
    replaced: Option<Replaced>,
    /// The position of its start in the event order. Its caches were empty until then.
    start_order: u64,
    started_at: Duration,
    /// Its flushes: the position in the event order, the time and the flushed hash shards.
    flushed: Vec<(u64, Duration, ShardSet)>,
}

impl PeerState {
    /// Forbids serving versions of `key` older than `version` from now on.
    fn invalidate_below(&mut self, (key, version): (u32, u32), options: InvalidateOptions) {
        let min_version = &mut self.min_version[key as usize];
        *min_version = version.max(*min_version);
        if !options.is_soft {
            let min_version = &mut self.min_stale_version[key as usize];
            *min_version = version.max(*min_version);
        }
    }
}

/// A model of the source and of each peer, and the violations found so far.
#[derive(Debug)]
pub(super) struct Checker {
    /// The version of each key at the source.
    source: Vec<u32>,
    hashes: Vec<u64>,
    hasher: KeyHasher,
    namespace: Namespace,
    /// For each bulk invalidation, the version that each key had then, or 0 if it was not covered.
    bulk_versions: Vec<Vec<u32>>,
    streams: BTreeMap<Origin, Vec<Write>>,
    peers: Vec<PeerState>,
    order: u64,
    /// The current batch: the kind and hash of each record, and whether it has high priority.
    scratch: Vec<(RecordKind, u64, bool)>,
    publishes: Vec<Publish>,
    /// For each key, the indices of its writes in `publishes`, in order.
    by_key: Vec<Vec<usize>>,
    /// The staleness bound of the caches.
    max_staleness: Duration,
    /// Whether a cache miss may be served from another peer's cache.
    pub(super) single_flight: bool,
    pub(super) leases: Leases,
    pub(super) replicated: ReplicatedChecker,
    pub(super) crdt: CrdtChecker,
    pub(super) bound_violations: u64,
    /// The number of reads that returned a value older than their consistency token.
    pub(super) tokens_broken: u64,
    pub(super) published: u64,
    /// The number of entries restored from snapshots.
    pub(super) restored: u64,
    pub(super) lost: u64,
    /// The number of flushes by joining peers, and of flushes caused by unrecoverable records.
    pub(super) flushes: [u64; 2],
    /// The number of flushes of the second kind, excluding those of peers that were partitioned
    /// with only joining peers.
    pub(super) avoidable_flushes: u64,
    /// The flushes in progress.
    flushing: Vec<(PeerAt, FlushReason)>,
    pub(super) stale_reads: u64,
    pub(super) findings: Vec<String>,
}

/// Returns the bit of a process in a bit set. Runs have far fewer than 128 processes.
const fn bit(peer: PeerAt) -> u128 {
    1 << (peer.0 % 128)
}

/// Returns the cache key for a key number.
pub(super) fn key_text(key: u32) -> String {
    format!("{}-{key}", if key < FIRST_GROUP_KEY { "item" } else { "group" })
}

impl Checker {
    pub(super) fn new(
        keys: u32,
        hasher: KeyHasher,
        namespace: Namespace,
        max_staleness: Duration,
    ) -> Self {
        let hashes = (0..keys).map(|key| hasher.hash(key_text(key).as_bytes()).0).collect();
        Self {
            source: vec![0; keys as usize],
            hashes,
            hasher,
            namespace,
            bulk_versions: Vec::new(),
            streams: BTreeMap::new(),
            peers: Vec::new(),
            order: 0,
            scratch: Vec::new(),
            publishes: Vec::new(),
            by_key: vec![Vec::new(); keys as usize],
            max_staleness,
            single_flight: false,
            leases: Leases::default(),
            replicated: ReplicatedChecker::default(),
            crdt: CrdtChecker::default(),
            bound_violations: 0,
            tokens_broken: 0,
            published: 0,
            restored: 0,
            lost: 0,
            flushes: [0; 2],
            avoidable_flushes: 0,
            flushing: Vec::new(),
            stale_reads: 0,
            findings: Vec::new(),
        }
    }

    /// Records a violation at the current virtual time.
    pub(super) fn report(&mut self, sim: &Sim, finding: &str) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(format!("at {:.6} s: {finding}", sim.now().as_secs_f64()));
        }
    }

    fn state_mut(&mut self, peer: PeerAt) -> &mut PeerState {
        while self.peers.len() <= peer.0 {
            let zeros = || vec![0; self.source.len()];
            self.peers.push(PeerState {
                min_version: zeros(),
                min_stale_version: zeros(),
                published_versions: zeros(),
                ..PeerState::default()
            });
        }
        &mut self.peers[peer.0]
    }

    /// Records that a process has started, with empty caches.
    pub(super) fn on_start(&mut self, sim: &Sim, peer: PeerAt) {
        let order = self.order;
        let state = self.state_mut(peer);
        (state.start_order, state.started_at) = (order, sim.now());
        self.mark_replaced(sim, peer);
    }

    /// Changes a key at the source and returns its new version.
    pub(super) fn commit(&mut self, key: u32) -> u32 {
        let version = &mut self.source[key as usize];
        *version += 1;
        *version
    }

    /// Returns the current version of a key at the source.
    pub(super) fn read_source(&self, key: u32) -> u32 {
        self.source[key as usize]
    }

    /// Records that a peer has published an invalidation for `version` of `key`.
    pub(super) fn published(&mut self, sim: &Sim, peer: PeerAt, key: u32, version: u32) {
        self.published_with(sim, peer, (key, version), InvalidateOptions::default());
    }

    /// Like [`Self::published`], with options.
    pub(super) fn published_with(
        &mut self,
        sim: &Sim,
        peer: PeerAt,
        (key, version): (u32, u32),
        options: InvalidateOptions,
    ) {
        let node = sim.node(peer);
        let has_peers = node.joined() && node.live_members() > 0;
        let state = self.state_mut(peer);
        state.joined |= has_peers;
        let is_bounded = state.joined && options.zone.is_none();
        let (writer, origin, applied_by) = (peer, node.origin(), bit(peer));
        let publish = Publish { time: sim.now(), version, writer, origin, applied_by, is_bounded };
        self.by_key[key as usize].push(self.publishes.len());
        self.publishes.push(publish);
        self.record_write(peer, Target::Key(key, version), options);
        self.state_mut(peer).invalidate_below((key, version), options);
        if options.zone.is_none() {
            let published_versions = &mut self.peers[peer.0].published_versions[key as usize];
            *published_versions = version.max(*published_versions);
        }
    }

    /// Returns, for each key, the newest version that a peer has published.
    pub(super) fn published_by(&mut self, peer: PeerAt) -> Vec<u32> {
        self.state_mut(peer).published_versions.clone()
    }

    /// Records that a peer has published an invalidation of all keys for which `covers` holds.
    pub(super) fn published_bulk(
        &mut self,
        peer: PeerAt,
        kind: RecordKind,
        covers: impl Fn(u32) -> bool,
    ) {
        let index =
            u32::try_from(self.bulk_versions.len()).expect("bulk invalidation count fits in u32");
        let versions = (0..).zip(&self.source);
        self.bulk_versions
            .push(versions.map(|(key, &version)| if covers(key) { version } else { 0 }).collect());
        self.record_write(peer, Target::Bulk(kind, index), InvalidateOptions::default());
        self.apply_bulk(peer, index);
        let published_versions = &mut self.peers[peer.0].published_versions;
        for (newest, &version) in
            published_versions.iter_mut().zip(&self.bulk_versions[index as usize])
        {
            *newest = version.max(*newest);
        }
    }

    fn record_write(&mut self, peer: PeerAt, target: Target, options: InvalidateOptions) {
        self.order += 1;
        self.published += 1;
        let order = self.order;
        let publish = self.publishes.len().saturating_sub(1);
        self.state_mut(peer).pending.push_back(Write { options, target, order, publish });
    }

    /// Raises a peer's minimum versions to those of a bulk invalidation.
    fn apply_bulk(&mut self, peer: PeerAt, index: u32) {
        self.state_mut(peer);
        let PeerState { min_version, min_stale_version, .. } = &mut self.peers[peer.0];
        for min_version in [min_version, min_stale_version] {
            for (min_version, &version) in
                min_version.iter_mut().zip(&self.bulk_versions[index as usize])
            {
                *min_version = version.max(*min_version);
            }
        }
    }

    /// Checks that a read with a consistency token returned at least `min_version`, the version
    /// that the token's issuer had published.
    pub(super) fn check_token_read(
        &mut self,
        sim: &Sim,
        peer: PeerAt,
        key: u32,
        version: u32,
        min_version: u32,
    ) {
        if version < min_version {
            self.tokens_broken += 1;
            let key = key_text(key);
            let text =
                format!("{peer:?} served {key} v{version} for a token requiring v{min_version}");
            self.report(sim, &text);
        }
    }

    /// Checks a cache hit against the peer's applied invalidations and the staleness bound.
    pub(super) fn check_hit(&mut self, sim: &Sim, peer: PeerAt, key: u32, version: u32) {
        self.check_stored(sim, peer, key, version);
        self.check_staleness(sim, peer, key, version);
    }

    /// Returns the number of times that a peer's caches were flushed.
    pub(super) fn flush_count(&mut self, peer: PeerAt) -> usize {
        self.state_mut(peer).flushed.len()
    }

    /// Checks a version that a peer has stored. Unlike a hit, it is exempt from the staleness
    /// bound.
    pub(super) fn check_stored(&mut self, sim: &Sim, peer: PeerAt, key: u32, version: u32) {
        let min_version = self.state_mut(peer).min_version[key as usize];
        if version < min_version {
            self.stale_reads += 1;
            self.report(
                sim,
                &format!(
                    "{peer:?} served {} v{version} after invalidating versions below v{min_version}",
                    key_text(key)
                ),
            );
        }
        if version > self.source[key as usize] {
            self.report(
                sim,
                &format!("{peer:?} served version {version}, which was never written"),
            );
        }
    }

    /// Checks a version that a peer served marked as stale.
    pub(super) fn check_stale_hit(&mut self, sim: &Sim, peer: PeerAt, key: u32, version: u32) {
        let min_version = self.state_mut(peer).min_stale_version[key as usize];
        if version < min_version {
            self.stale_reads += 1;
            let key = key_text(key);
            let text = format!(
                "{peer:?} served stale {key} v{version}; the oldest allowed is v{min_version}"
            );
            self.report(sim, &text);
        }
    }

    /// Returns the oldest version that a read starting now at `peer` may return.
    pub(super) fn floor(&mut self, sim: &Sim, peer: PeerAt, key: u32) -> u32 {
        let min_version = self.state_mut(peer).min_version[key as usize];
        self.overdue_write(sim, peer, key, min_version)
            .map_or(min_version, |publish| publish.version)
    }

    /// Checks that a load returned at least version `floor` to its caller.
    pub(super) fn check_load(
        &mut self,
        sim: &Sim,
        peer: PeerAt,
        key: u32,
        version: u32,
        floor: u32,
    ) {
        if version < floor {
            let key = key_text(key);
            let text = format!("{peer:?} loaded {key} v{version} for a caller requiring v{floor}");
            self.report(sim, &text);
        }
    }

    /// Updates the model with an event at a peer.
    pub(super) fn observe(&mut self, sim: &Sim, note: &Note) {
        self.order += 1;
        self.leases.observe(sim, note);
        self.replicated.observe(note);
        self.crdt.observe(note);
        match note {
            Note::Issued(peer, arrival) => self.on_issued(sim, *peer, arrival),
            Note::Applied(peer, arrival) => self.on_applied(sim, *peer, arrival),
            Note::Flushed(peer, flush) => self.on_flush(sim, *peer, flush),
            Note::Member(peer, MemberEvent::Up(member)) => {
                self.record_contact(sim, *peer, member.peer());
                self.record_rediscovery(sim, *peer, member.origin());
            }
            Note::Member(peer, MemberEvent::Renamed { new, .. }) => {
                self.record_rediscovery(sim, *peer, new.origin());
            }
            Note::Left(peer, true) => self.check_confirmed_leave(sim, *peer),
            Note::Member(..) | Note::Left(..) => {}
        }
    }

    /// Decodes the records of a batch into `scratch`.
    fn decode_batch(&mut self, arrival: &Arrival) {
        self.scratch.clear();
        let (scratch, hasher) = (&mut self.scratch, &self.hasher);
        let mut hashes = Vec::new();
        arrival.body.for_each_run(|run| {
            hashes.clear();
            if run.kind == RecordKind::Value {
                // Replicated values belong to another namespace and are checked in `replicated`.
                return scratch.extend((0..run.records.len()).map(|_| (run.kind, 0, false)));
            }
            let mut kind = run.kind;
            match &run.records {
                // A pushed value also invalidates its key.
                Records::Texts(texts) if kind == RecordKind::Push => {
                    kind = RecordKind::Key;
                    hashes.extend(texts.iter().map(|text| hasher.hash(split_message(text).0).0));
                }
                records => records.hashes_into(hasher, &mut hashes),
            }
            let high_priority = run.note.is_some_and(|note| note.priority == Priority::High);
            scratch.extend(hashes.iter().map(|&hash| (kind, hash, high_priority)));
        });
    }

    fn matches_record(&self, write: Write, (kind, hash, _): (RecordKind, u64, bool)) -> bool {
        match write.target {
            Target::Key(key, _) => (kind, hash) == (RecordKind::Key, self.hashes[key as usize]),
            Target::Bulk(bulk_kind, _) => kind == bulk_kind,
            Target::Replicated => kind == RecordKind::Value,
        }
    }

    fn on_issued(&mut self, sim: &Sim, peer: PeerAt, arrival: &Arrival) {
        self.decode_batch(arrival);
        self.state_mut(peer).issued_at = sim.now();
        let head = self.streams.get(&arrival.origin).map_or(0, |writes| writes.len() as u64);
        if arrival.first.0 != head + 1 {
            self.report(sim, &format!("{peer:?} issued record {} after {head}", arrival.first.0));
            return;
        }
        for index in 0..self.scratch.len() {
            let (kind, _, high_priority) = self.scratch[index];
            if kind == RecordKind::Value {
                let (order, target) = (self.order, Target::Replicated);
                let write =
                    Write { options: InvalidateOptions::default(), target, order, publish: 0 };
                self.streams.entry(arrival.origin).or_default().push(write);
                continue;
            }
            // A peer that leaves publishes cascades in place of its open writes.
            let queue = sim.queue(peer);
            if self.state_mut(peer).pending.is_empty() && queue.is_closed() && queue.writes() > 0 {
                self.published_bulk(peer, RecordKind::Cascade, |_| false);
            }
            let pending = &mut self.state_mut(peer).pending;
            let next =
                pending.iter().position(|write| write.options.high_priority == high_priority);
            let Some(write) = next.and_then(|next| pending.remove(next)) else {
                self.report(sim, &format!("{peer:?} issued a record that was never published"));
                return;
            };
            if !self.matches_record(write, self.scratch[index]) {
                self.report(
                    sim,
                    &format!("{peer:?} issued a record other than {:?}", write.target),
                );
            }
            if let Target::Key(..) = write.target {
                self.publishes[write.publish].origin = arrival.origin;
            }
            self.streams.entry(arrival.origin).or_default().push(write);
        }
        let last = arrival.first.0 + u64::from(arrival.count) - 1;
        self.state_mut(peer)
            .applied
            .entry(arrival.origin)
            .or_default()
            .insert(arrival.first.0, last);
    }

    fn on_applied(&mut self, sim: &Sim, peer: PeerAt, arrival: &Arrival) {
        self.decode_batch(arrival);
        let first = arrival.first.0;
        for index in 0..self.scratch.len() {
            let seq = first + index as u64;
            let write = self.streams.get(&arrival.origin).and_then(|writes| {
                writes.get(usize::try_from(seq - 1).unwrap_or(usize::MAX)).copied()
            });
            let Some(write) =
                write.filter(|&write| self.matches_record(write, self.scratch[index]))
            else {
                let origin = arrival.origin;
                self.report(sim, &format!("{peer:?} applied an altered record {seq} of {origin}"));
                return;
            };
            match write.target {
                Target::Key(key, version) => {
                    let zone = sim.node(peer).config().zone.as_str();
                    if write.options.zone.is_none_or(|target_zone| target_zone == zone) {
                        self.state_mut(peer).invalidate_below((key, version), write.options);
                    }
                    self.publishes[write.publish].applied_by |= bit(peer);
                }
                Target::Bulk(_, index) => self.apply_bulk(peer, index),
                Target::Replicated => {}
            }
        }
        let last = first + u64::from(arrival.count) - 1;
        self.state_mut(peer).applied.entry(arrival.origin).or_default().insert(first, last);
    }

    /// Returns how many of the unapplied writes `lo..=hi` could have left a process's caches stale:
    /// those published after it started and not covered by a flush by `deadline`.
    fn count_missed(
        &self,
        state: &PeerState,
        writes: &[Write],
        (lo, hi): (u64, u64),
        deadline: Duration,
    ) -> usize {
        let gap = &writes[usize::try_from(lo - 1).unwrap_or(0)..][..(hi - lo + 1) as usize];
        let is_uncovered = |write: &&Write| {
            write.order > state.start_order && !self.is_flushed(state, write, deadline)
        };
        gap.iter().filter(is_uncovered).count()
    }

    /// Returns whether a process has applied the latest record of `origin`.
    pub(super) fn has_applied_head(&self, peer: PeerAt, origin: Origin) -> bool {
        let Some(writes) = self.streams.get(&origin) else { return false };
        let applied = self.peers.get(peer.0).and_then(|state| state.applied.get(&origin));
        applied.is_some_and(|applied| applied.contains(writes.len() as u64))
    }

    /// Counts the records that one survivor has and another has neither applied nor covered with a
    /// flush. Also returns a description of the first.
    pub(super) fn missing(&mut self, live: &[PeerAt]) -> (u64, Option<String>) {
        let mut count = 0;
        let mut first = None;
        for &peer in live {
            self.state_mut(peer);
        }
        for (origin, writes) in &self.streams {
            let mut available = RangeSet::new();
            for peer in live {
                for (lo, hi) in self.peers[peer.0].applied.get(origin).iter().flat_map(|a| a.iter())
                {
                    available.insert(lo, hi);
                }
            }
            for peer in live {
                let state = &self.peers[peer.0];
                let empty = RangeSet::new();
                let applied = state.applied.get(origin).unwrap_or(&empty);
                for (lo, hi) in available.iter().flat_map(|(lo, hi)| applied.gaps(lo, hi)) {
                    let missed_count = self.count_missed(state, writes, (lo, hi), Duration::MAX);
                    count += missed_count as u64;
                    if missed_count > 0 && first.is_none() {
                        first =
                            Some(format!("{peer:?} is missing records {lo}..={hi} of {origin}"));
                    }
                }
            }
        }
        for peer in live {
            let queued = self.peers[peer.0].pending.len();
            count += queued as u64;
            if queued > 0 && first.is_none() {
                first = Some(format!("{peer:?} has {queued} records still queued"));
            }
        }
        (count, first)
    }
}
