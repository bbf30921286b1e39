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

mod confirmations;
pub(super) mod crdt;
mod flushes;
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

use self::crdt::SharedValues;
use self::leases::Leases;
use self::replicated::HeldValues;
use self::staleness::Replaced;
use super::options::{Note, PeerAt};
use super::world::Sim;

/// The number of findings to keep. Further ones tend to repeat them.
const FINDINGS_MAX: usize = 8;

/// Keys from this number on are only written in groups.
pub(super) const GROUPED: u32 = 256;

/// The target of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    /// A key and its new version.
    Key(u32, u32),
    /// Many keys at once, with an index into [`Checker::bulk_versions`].
    Broad(RecordKind, u32),
    /// A replicated value.
    Held,
}

/// The options of a key invalidation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Says {
    /// Whether it may be sequenced ahead of records that were queued earlier.
    pub(super) goes_ahead: bool,
    /// Whether the old value may still be served, marked as stale.
    pub(super) is_soft: bool,
    /// The only zone whose peers drop the key. The source is unchanged in that case.
    pub(super) zone: Option<&'static str>,
}

/// A write whose publish call has returned.
#[derive(Clone, Copy, Debug)]
struct Write {
    says: Says,
    what: What,
    /// The position in the total order of events that the checker has observed.
    order: u64,
    /// The index into [`Checker::publishes`].
    publish: usize,
}

/// A write of one key, as needed to check the staleness bound.
#[derive(Clone, Copy, Debug)]
struct Publish {
    /// When the publish call returned.
    at: Duration,
    version: u32,
    by: PeerAt,
    /// The stream of the record. A process that is renamed continues in a new stream.
    origin: Origin,
    /// A bit set of the processes that have applied it.
    held: u128,
    /// Whether the staleness bound covers this write, which requires that the writer had joined the
    /// mesh and targeted no zone.
    counts: bool,
}

/// The checker's model of one process.
#[derive(Debug, Default)]
struct Known {
    /// Writes that are published but have no sequence number yet.
    pending: VecDeque<Write>,
    applied: BTreeMap<Origin, RangeSet>,
    /// For each key, the oldest version that may be served.
    least: Vec<u32>,
    /// For each key, the oldest version that may be served even when marked as stale.
    least_shown: Vec<u32>,
    /// For each key, the newest version that this process published.
    own: Vec<u32>,
    /// Whether it has ever been in a mesh with other peers.
    joined: bool,
    /// The processes that it has seen alive or been seen by, with the time of first contact.
    met: BTreeMap<PeerAt, Duration>,
    /// Set once another process has started under the same name.
    replaced: Option<Replaced>,
    /// The position of its start in the event order. Its caches were empty until then.
    born: u64,
    born_at: Duration,
    /// Its flushes: the position in the event order, the time and the flushed hash shards.
    flushed: Vec<(u64, Duration, ShardSet)>,
}

impl Known {
    /// Forbids serving versions of `key` older than `version` from now on.
    fn drop_before(&mut self, (key, version): (u32, u32), says: Says) {
        let least = &mut self.least[key as usize];
        *least = version.max(*least);
        if !says.is_soft {
            let least = &mut self.least_shown[key as usize];
            *least = version.max(*least);
        }
    }
}

/// A model of the source and of each peer, and the violations found so far.
#[derive(Debug)]
pub(super) struct Judge {
    /// The version of each key at the source.
    truth: Vec<u32>,
    hashes: Vec<u64>,
    hasher: KeyHasher,
    namespace: Namespace,
    /// For each bulk invalidation, the version that each key had then, or 0 if it was not covered.
    broad: Vec<Vec<u32>>,
    streams: BTreeMap<Origin, Vec<Write>>,
    known: Vec<Known>,
    order: u64,
    /// The current batch: the kind and hash of each record, and whether it has high priority.
    scratch: Vec<(RecordKind, u64, bool)>,
    publishes: Vec<Publish>,
    /// For each key, the indices of its writes in `publishes`, in order.
    by_key: Vec<Vec<usize>>,
    /// The staleness bound of the caches.
    max_staleness: Duration,
    /// Whether a cache miss may be served from another peer's cache.
    pub(super) loads_once: bool,
    pub(super) leases: Leases,
    pub(super) held: HeldValues,
    pub(super) shared: SharedValues,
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
    pub(super) stale: u64,
    pub(super) findings: Vec<String>,
}

/// Returns the bit of a process in a bit set. Runs have far fewer than 128 processes.
const fn bit(at: PeerAt) -> u128 {
    1 << (at.0 % 128)
}

/// Returns the cache key for a key number.
pub(super) fn key_text(key: u32) -> String {
    format!("{}-{key}", if key < GROUPED { "item" } else { "group" })
}

impl Judge {
    pub(super) fn new(
        keys: u32,
        hasher: KeyHasher,
        namespace: Namespace,
        max_staleness: Duration,
    ) -> Self {
        let hashes = (0..keys).map(|key| hasher.hash(key_text(key).as_bytes()).0).collect();
        Self {
            truth: vec![0; keys as usize],
            hashes,
            hasher,
            namespace,
            broad: Vec::new(),
            streams: BTreeMap::new(),
            known: Vec::new(),
            order: 0,
            scratch: Vec::new(),
            publishes: Vec::new(),
            by_key: vec![Vec::new(); keys as usize],
            max_staleness,
            loads_once: false,
            leases: Leases::default(),
            held: HeldValues::default(),
            shared: SharedValues::default(),
            bound_violations: 0,
            tokens_broken: 0,
            published: 0,
            restored: 0,
            lost: 0,
            flushes: [0; 2],
            avoidable_flushes: 0,
            flushing: Vec::new(),
            stale: 0,
            findings: Vec::new(),
        }
    }

    /// Records a violation at the current virtual time.
    pub(super) fn find(&mut self, sim: &Sim, finding: &str) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(format!("at {:.6} s: {finding}", sim.now().as_secs_f64()));
        }
    }

    fn known(&mut self, at: PeerAt) -> &mut Known {
        while self.known.len() <= at.0 {
            let zeros = || vec![0; self.truth.len()];
            self.known.push(Known {
                least: zeros(),
                least_shown: zeros(),
                own: zeros(),
                ..Known::default()
            });
        }
        &mut self.known[at.0]
    }

    /// Records that a process has started, with empty caches.
    pub(super) fn born(&mut self, sim: &Sim, at: PeerAt) {
        let order = self.order;
        let known = self.known(at);
        (known.born, known.born_at) = (order, sim.now());
        self.replace_namesakes(sim, at);
    }

    /// Changes a key at the source and returns its new version.
    pub(super) fn commit(&mut self, key: u32) -> u32 {
        let version = &mut self.truth[key as usize];
        *version += 1;
        *version
    }

    /// Returns the current version of a key at the source.
    pub(super) fn read_source(&self, key: u32) -> u32 {
        self.truth[key as usize]
    }

    /// Records that a peer has published an invalidation for `version` of `key`.
    pub(super) fn published(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        self.published_saying(sim, at, (key, version), Says::default());
    }

    /// Like [`Self::published`], with options.
    pub(super) fn published_saying(
        &mut self,
        sim: &Sim,
        at: PeerAt,
        (key, version): (u32, u32),
        says: Says,
    ) {
        let node = sim.node(at);
        let meets = node.joined() && node.live_members() > 0;
        let known = self.known(at);
        known.joined |= meets;
        let counts = known.joined && says.zone.is_none();
        let (by, origin, held) = (at, node.origin(), bit(at));
        let publish = Publish { at: sim.now(), version, by, origin, held, counts };
        self.by_key[key as usize].push(self.publishes.len());
        self.publishes.push(publish);
        self.note_write(at, What::Key(key, version), says);
        self.known(at).drop_before((key, version), says);
        if says.zone.is_none() {
            let own = &mut self.known[at.0].own[key as usize];
            *own = version.max(*own);
        }
    }

    /// Returns, for each key, the newest version that a peer has published.
    pub(super) fn published_by(&mut self, at: PeerAt) -> Vec<u32> {
        self.known(at).own.clone()
    }

    /// Records that a peer has published an invalidation of all keys for which `covers` holds.
    pub(super) fn published_broad(
        &mut self,
        at: PeerAt,
        kind: RecordKind,
        covers: impl Fn(u32) -> bool,
    ) {
        let place = u32::try_from(self.broad.len()).expect("bulk invalidation count fits in u32");
        let then = (0..).zip(&self.truth);
        self.broad.push(then.map(|(key, &now)| if covers(key) { now } else { 0 }).collect());
        self.note_write(at, What::Broad(kind, place), Says::default());
        self.raise_covered(at, place);
        let own = &mut self.known[at.0].own;
        for (newest, &then) in own.iter_mut().zip(&self.broad[place as usize]) {
            *newest = then.max(*newest);
        }
    }

    fn note_write(&mut self, at: PeerAt, what: What, says: Says) {
        self.order += 1;
        self.published += 1;
        let order = self.order;
        let publish = self.publishes.len().saturating_sub(1);
        self.known(at).pending.push_back(Write { says, what, order, publish });
    }

    /// Raises a peer's minimum versions to those of a bulk invalidation.
    fn raise_covered(&mut self, at: PeerAt, place: u32) {
        self.known(at);
        let Known { least, least_shown, .. } = &mut self.known[at.0];
        for least in [least, least_shown] {
            for (least, &then) in least.iter_mut().zip(&self.broad[place as usize]) {
                *least = then.max(*least);
            }
        }
    }

    /// Checks that a read with a consistency token returned at least `min_version`, the version
    /// that the token's issuer had published.
    pub(super) fn hit_with_token(
        &mut self,
        sim: &Sim,
        at: PeerAt,
        key: u32,
        version: u32,
        least: u32,
    ) {
        if version < least {
            self.tokens_broken += 1;
            let key = key_text(key);
            let text = format!("{at:?} served {key} v{version} for a token requiring v{least}");
            self.find(sim, &text);
        }
    }

    /// Checks a cache hit against the peer's applied invalidations and the staleness bound.
    pub(super) fn hit(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        self.stored(sim, at, key, version);
        self.check_bound(sim, at, key, version);
    }

    /// Returns the number of times that a peer's caches were flushed.
    pub(super) fn flushes_of(&mut self, at: PeerAt) -> usize {
        self.known(at).flushed.len()
    }

    /// Checks a version that a peer has stored. Unlike a hit, it is exempt from the staleness
    /// bound.
    pub(super) fn stored(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        let least = self.known(at).least[key as usize];
        if version < least {
            self.stale += 1;
            self.find(
                sim,
                &format!(
                    "{at:?} served {} v{version} after invalidating versions below v{least}",
                    key_text(key)
                ),
            );
        }
        if version > self.truth[key as usize] {
            self.find(sim, &format!("{at:?} served version {version}, which was never written"));
        }
    }

    /// Checks a version that a peer served marked as stale.
    pub(super) fn shown(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        let least = self.known(at).least_shown[key as usize];
        if version < least {
            self.stale += 1;
            let key = key_text(key);
            let text =
                format!("{at:?} served stale {key} v{version}; the oldest allowed is v{least}");
            self.find(sim, &text);
        }
    }

    /// Returns the oldest version that a read starting now at `peer` may return.
    pub(super) fn floor(&mut self, sim: &Sim, at: PeerAt, key: u32) -> u32 {
        let least = self.known(at).least[key as usize];
        self.overdue(sim, at, key, least).map_or(least, |publish| publish.version)
    }

    /// Checks that a load returned at least version `floor` to its caller.
    pub(super) fn loaded(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32, floor: u32) {
        if version < floor {
            let key = key_text(key);
            let text = format!("{at:?} loaded {key} v{version} for a caller requiring v{floor}");
            self.find(sim, &text);
        }
    }

    /// Updates the model with an event at a peer.
    pub(super) fn note(&mut self, sim: &Sim, note: &Note) {
        self.order += 1;
        self.leases.note(sim, note);
        self.held.note(note);
        self.shared.note(note);
        match note {
            Note::Issued(at, arrival) => self.issued(sim, *at, arrival),
            Note::Applied(at, arrival) => self.applied(sim, *at, arrival),
            Note::Flushed(at, flush) => self.flushed(sim, *at, flush),
            Note::Member(at, MemberEvent::Up(seen)) => {
                self.meet(sim, *at, seen.peer());
                self.meet_replaced(sim, *at, seen.origin());
            }
            Note::Member(at, MemberEvent::Renamed { new, .. }) => {
                self.meet_replaced(sim, *at, new.origin());
            }
            Note::Left(at, true) => self.left_confirmed(sim, *at),
            Note::Member(..) | Note::Left(..) => {}
        }
    }

    /// Decodes the records of a batch into `scratch`.
    fn open(&mut self, arrival: &Arrival) {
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
            let goes_ahead = run.note.is_some_and(|note| note.priority == Priority::High);
            scratch.extend(hashes.iter().map(|&hash| (kind, hash, goes_ahead)));
        });
    }

    fn is_record(&self, write: Write, (kind, hash, _): (RecordKind, u64, bool)) -> bool {
        match write.what {
            What::Key(key, _) => (kind, hash) == (RecordKind::Key, self.hashes[key as usize]),
            What::Broad(broad, _) => kind == broad,
            What::Held => kind == RecordKind::Value,
        }
    }

    fn issued(&mut self, sim: &Sim, at: PeerAt, arrival: &Arrival) {
        self.open(arrival);
        let head = self.streams.get(&arrival.origin).map_or(0, |writes| writes.len() as u64);
        if arrival.first.0 != head + 1 {
            self.find(sim, &format!("{at:?} issued record {} after {head}", arrival.first.0));
            return;
        }
        for place in 0..self.scratch.len() {
            let (kind, _, goes_ahead) = self.scratch[place];
            if kind == RecordKind::Value {
                let (order, what) = (self.order, What::Held);
                let write = Write { says: Says::default(), what, order, publish: 0 };
                self.streams.entry(arrival.origin).or_default().push(write);
                continue;
            }
            let pending = &mut self.known(at).pending;
            let next = pending.iter().position(|write| write.says.goes_ahead == goes_ahead);
            let Some(write) = next.and_then(|next| pending.remove(next)) else {
                self.find(sim, &format!("{at:?} issued a record that was never published"));
                return;
            };
            if !self.is_record(write, self.scratch[place]) {
                self.find(sim, &format!("{at:?} issued a record other than {:?}", write.what));
            }
            if let What::Key(..) = write.what {
                self.publishes[write.publish].origin = arrival.origin;
            }
            self.streams.entry(arrival.origin).or_default().push(write);
        }
        let last = arrival.first.0 + u64::from(arrival.count) - 1;
        self.known(at).applied.entry(arrival.origin).or_default().insert(arrival.first.0, last);
    }

    fn applied(&mut self, sim: &Sim, at: PeerAt, arrival: &Arrival) {
        self.open(arrival);
        let first = arrival.first.0;
        for place in 0..self.scratch.len() {
            let number = first + place as u64;
            let write = self.streams.get(&arrival.origin).and_then(|writes| {
                writes.get(usize::try_from(number - 1).unwrap_or(usize::MAX)).copied()
            });
            let Some(write) = write.filter(|&write| self.is_record(write, self.scratch[place]))
            else {
                let origin = arrival.origin;
                self.find(sim, &format!("{at:?} applied an altered record {number} of {origin}"));
                return;
            };
            match write.what {
                What::Key(key, version) => {
                    let zone = sim.node(at).config().zone.as_str();
                    if write.says.zone.is_none_or(|only| only == zone) {
                        self.known(at).drop_before((key, version), write.says);
                    }
                    self.publishes[write.publish].held |= bit(at);
                }
                What::Broad(_, place) => self.raise_covered(at, place),
                What::Held => {}
            }
        }
        let last = first + u64::from(arrival.count) - 1;
        self.known(at).applied.entry(arrival.origin).or_default().insert(first, last);
    }

    /// Returns how many of the unapplied writes `lo..=hi` could have left a process's caches stale:
    /// those published after it started and not covered by a flush by `deadline`.
    fn missed(
        &self,
        known: &Known,
        writes: &[Write],
        (lo, hi): (u64, u64),
        then: Duration,
    ) -> usize {
        let gap = &writes[usize::try_from(lo - 1).unwrap_or(0)..][..(hi - lo + 1) as usize];
        let stale =
            |write: &&Write| write.order > known.born && !self.is_flushed(known, write, then);
        gap.iter().filter(stale).count()
    }

    /// Returns whether a process has applied the latest record of `origin`.
    pub(super) fn has_last_of(&self, at: PeerAt, origin: Origin) -> bool {
        let Some(writes) = self.streams.get(&origin) else { return false };
        let applied = self.known.get(at.0).and_then(|known| known.applied.get(&origin));
        applied.is_some_and(|applied| applied.contains(writes.len() as u64))
    }

    /// Counts the records that one survivor has and another has neither applied nor covered with a
    /// flush. Also returns a description of the first.
    pub(super) fn missing(&mut self, live: &[PeerAt]) -> (u64, Option<String>) {
        let mut count = 0;
        let mut first = None;
        for &at in live {
            self.known(at);
        }
        for (origin, writes) in &self.streams {
            let mut held = RangeSet::new();
            for at in live {
                for (lo, hi) in self.known[at.0].applied.get(origin).iter().flat_map(|a| a.iter()) {
                    held.insert(lo, hi);
                }
            }
            for at in live {
                let known = &self.known[at.0];
                let nothing = RangeSet::new();
                let applied = known.applied.get(origin).unwrap_or(&nothing);
                for (lo, hi) in held.iter().flat_map(|(lo, hi)| applied.gaps(lo, hi)) {
                    let missed = self.missed(known, writes, (lo, hi), Duration::MAX);
                    count += missed as u64;
                    if missed > 0 && first.is_none() {
                        first = Some(format!("{at:?} is missing records {lo}..={hi} of {origin}"));
                    }
                }
            }
        }
        for at in live {
            let waiting = self.known[at.0].pending.len();
            count += waiting as u64;
            if waiting > 0 && first.is_none() {
                first = Some(format!("{at:?} has {waiting} records still queued"));
            }
        }
        (count, first)
    }
}
