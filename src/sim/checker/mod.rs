//! The judge: knows what was written and when, watches what each peer applies and serves, and holds
//! both against what the mesh promises. It never asks a peer for its opinion, only how far it says to be,
//! and holds it to that.
//!
//! In: writes as the application makes them, notes of what peers did, hits. Out: findings.
//!
//! The source of truth has a version for each key, which every write raises. A peer that has
//! applied a record, or has flushed, can't serve an older version any more; a record counts as lost
//! when a peer that survives has applied or issued it, and another neither applied it nor flushed
//! after it was published.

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

/// Findings that are written out; more only repeat them.
const FINDINGS_MAX: usize = 8;

/// Keys from this one on change in groups only.
pub(super) const GROUPED: u32 = 256;

/// What one write was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    /// A key, and the version it got.
    Key(u32, u32),
    /// Many keys at once; the place among the remembered versions of all keys.
    Broad(RecordKind, u32),
    /// A value that the mesh holds.
    Held,
}

/// What an invalidation of a key says beside it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Says {
    /// It may be numbered before others that wait.
    pub(super) goes_ahead: bool,
    /// The old value may be shown, with a mark.
    pub(super) is_soft: bool,
    /// Only the peers in this zone drop the key. Its source has not changed.
    pub(super) zone: Option<&'static str>,
}

/// A write, from the moment its publishing returned.
#[derive(Clone, Copy, Debug)]
struct Write {
    says: Says,
    what: What,
    /// Its place in the order of everything the judge saw.
    order: u64,
    /// Its place among all that was published.
    publish: usize,
}

/// A write of one key, for the bound on staleness.
#[derive(Clone, Copy, Debug)]
struct Publish {
    /// When publishing returned.
    at: Duration,
    version: u32,
    by: PeerAt,
    /// Its stream: a process that has to take another name goes on in another one.
    origin: Origin,
    /// Processes that have applied it, a bit for each.
    held: u128,
    /// Whether the writer was part of the mesh: who has not met it is not bound by the bound.
    counts: bool,
}

/// What the judge knows of one process.
#[derive(Debug, Default)]
struct Known {
    /// Published and not numbered yet.
    pending: VecDeque<Write>,
    applied: BTreeMap<Origin, RangeSet>,
    /// By key: nothing older may be served.
    least: Vec<u32>,
    /// By key: nothing older may be shown, not even with a mark.
    least_shown: Vec<u32>,
    /// By key: the newest that it published itself.
    own: Vec<u32>,
    /// Whether it has ever been part of a mesh of others.
    joined: bool,
    /// Who has seen it live, or was seen by it, and when first.
    met: BTreeMap<PeerAt, Duration>,
    /// Another process has started under its name.
    replaced: Option<Replaced>,
    /// When it began: its caches were empty until then.
    born: u64,
    born_at: Duration,
    /// Shards that were flushed, when in the order of all, and at what time.
    flushed: Vec<(u64, Duration, ShardSet)>,
}

impl Known {
    /// Nothing older of a key may be served from now on.
    fn drop_before(&mut self, (key, version): (u32, u32), says: Says) {
        let least = &mut self.least[key as usize];
        *least = version.max(*least);
        if !says.is_soft {
            let least = &mut self.least_shown[key as usize];
            *least = version.max(*least);
        }
    }
}

/// What was written, what each peer may still serve, and what was found wrong.
#[derive(Debug)]
pub(super) struct Judge {
    /// The version of each key at the source.
    truth: Vec<u32>,
    hashes: Vec<u64>,
    hasher: KeyHasher,
    namespace: Namespace,
    /// For each write of many keys: the version that each had then, or 0 where it was not covered.
    broad: Vec<Vec<u32>>,
    streams: BTreeMap<Origin, Vec<Write>>,
    known: Vec<Known>,
    order: u64,
    scratch: Vec<(RecordKind, u64, bool)>,
    publishes: Vec<Publish>,
    /// By key: the places of what was published of it, in order.
    by_key: Vec<Vec<usize>>,
    /// How old a hit may be.
    max_staleness: Duration,
    /// Who misses a key may get what another peer has.
    pub(super) loads_once: bool,
    pub(super) leases: Leases,
    pub(super) held: HeldValues,
    pub(super) shared: SharedValues,
    pub(super) bound_violations: u64,
    /// Reads that saw the time before their token.
    pub(super) tokens_broken: u64,
    pub(super) published: u64,
    /// Entries that processes took back from those before them.
    pub(super) restored: u64,
    pub(super) lost: u64,
    /// Flushes of joiners, and of ranges that nobody had.
    pub(super) flushes: [u64; 2],
    /// Those of the second kind, but for the flushes of peers that were cut off with joiners.
    pub(super) avoidable_flushes: u64,
    /// The ranges that peers are flushing for.
    flushing: Vec<(PeerAt, FlushReason)>,
    pub(super) stale: u64,
    pub(super) findings: Vec<String>,
}

/// The bit of a process; runs have far fewer than there are bits.
const fn bit(at: PeerAt) -> u128 {
    1 << (at.0 % 128)
}

/// The key of a number, as the application spells it.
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

    /// A process starts, with empty caches.
    pub(super) fn born(&mut self, sim: &Sim, at: PeerAt) {
        let order = self.order;
        let known = self.known(at);
        (known.born, known.born_at) = (order, sim.now());
        self.replace_namesakes(sim, at);
    }

    /// The source changes; returns the new version.
    pub(super) fn commit(&mut self, key: u32) -> u32 {
        let version = &mut self.truth[key as usize];
        *version += 1;
        *version
    }

    /// What the source says now.
    pub(super) fn read_source(&self, key: u32) -> u32 {
        self.truth[key as usize]
    }

    /// A peer's publishing of a version has returned.
    pub(super) fn published(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        self.published_saying(sim, at, (key, version), Says::default());
    }

    /// The same, with what it says beside.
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

    /// By key: the newest that a peer published itself.
    pub(super) fn published_by(&mut self, at: PeerAt) -> Vec<u32> {
        self.known(at).own.clone()
    }

    /// A peer's publishing of something that covers many keys has returned.
    pub(super) fn published_broad(
        &mut self,
        at: PeerAt,
        kind: RecordKind,
        covers: impl Fn(u32) -> bool,
    ) {
        let place = u32::try_from(self.broad.len()).expect("invariant: such writes are rare");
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

    fn raise_covered(&mut self, at: PeerAt, place: u32) {
        self.known(at);
        let Known { least, least_shown, .. } = &mut self.known[at.0];
        for least in [least, least_shown] {
            for (least, &then) in least.iter_mut().zip(&self.broad[place as usize]) {
                *least = then.max(*least);
            }
        }
    }

    /// A peer served a version to who came with a token: it is not older than what the token's
    /// peer had published of the key.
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

    /// A peer served a version.
    pub(super) fn hit(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        self.stored(sim, at, key, version);
        self.check_bound(sim, at, key, version);
    }

    /// How often a peer's caches were flushed.
    pub(super) fn flushes_of(&mut self, at: PeerAt) -> usize {
        self.known(at).flushed.len()
    }

    /// A peer stored a version that it loaded, which need not be young enough to be served.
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

    /// A peer showed a version, and said that it is out of date.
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

    /// The least version that a read may give which is called at a peer now.
    pub(super) fn floor(&mut self, sim: &Sim, at: PeerAt, key: u32) -> u32 {
        let least = self.known(at).least[key as usize];
        self.overdue(sim, at, key, least).map_or(least, |publish| publish.version)
    }

    /// A load gave a version to a caller who may not see anything below `floor`.
    pub(super) fn loaded(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32, floor: u32) {
        if version < floor {
            let key = key_text(key);
            let text = format!("{at:?} loaded {key} v{version} for a caller requiring v{floor}");
            self.find(sim, &text);
        }
    }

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

    /// The records of a batch: what each removes.
    fn open(&mut self, arrival: &Arrival) {
        self.scratch.clear();
        let (scratch, hasher) = (&mut self.scratch, &self.hasher);
        let mut hashes = Vec::new();
        arrival.body.for_each_run(|run| {
            hashes.clear();
            if run.kind == RecordKind::Value {
                // Of another namespace: see `held`.
                return scratch.extend((0..run.records.len()).map(|_| (run.kind, 0, false)));
            }
            let mut kind = run.kind;
            match &run.records {
                // It drops its key, whatever comes with it.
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

    /// How many of the writes `lo..=hi`, which a process has not applied, its caches may have been older than
    /// at some time.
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

    /// Whether a process has applied the last record that another one published.
    pub(super) fn has_last_of(&self, at: PeerAt, origin: Origin) -> bool {
        let Some(writes) = self.streams.get(&origin) else { return false };
        let applied = self.known.get(at.0).and_then(|known| known.applied.get(&origin));
        applied.is_some_and(|applied| applied.contains(writes.len() as u64))
    }

    /// Records that a survivor has and another lacks, neither applied nor covered by a flush: how
    /// many, and the first of them.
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
