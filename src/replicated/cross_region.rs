//! Anti-entropy with a replica in another region, over a reliable connection.
//!
//! Differences are published in this region as records that add missing values and remove deleted
//! ones. Local replicas apply them like any write, and gateways forward them to other regions. Two
//! regions therefore converge even if records between them were lost.
//!
//! The exchange is the same [`round`](super::anti_entropy::round) that the replicas of one mesh
//! use, except that those apply the differences directly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::id::{Boot, KeyHasher, Origin, PeerId};
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::time::Instant;
use weft_proto::wire::value::{RecordRange, RecordRanges, Tags, ValueChange, ValueRecord};

use super::anti_entropy::round::Round;
use super::anti_entropy::serve;
use super::causal_context::{Dot, Noted, Seen};
use super::crdt;
use super::entry::{Entry, Stamp, field_of, writer_of};
use super::expiry::NEVER;
use super::message::{Says, lives_ms};
use super::namespace::{Space, Spaces, Standing};
use super::write::Place;
use crate::publish::Publisher;

/// The size limits for the entries in one response, and for each of its messages. They are large
/// because every further request costs a round trip between regions.
const ANSWER_BYTES: usize = 4 << 20;
const MESSAGE_BYTES: usize = 256 << 10;

/// Why a round with another region cannot complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The remote gateway has no synchronized replica.
    NoReplica,
    /// The remote replica uses a different codec or merge function.
    Terms,
    /// A version exceeds the limit, or a value cannot be encoded as a record.
    Refused,
}

/// Returns whether this peer has a replica of a namespace.
pub(crate) fn is_replicated(spaces: &Spaces, name: &str) -> bool {
    spaces.opened(name).is_some()
}

/// Replaces the time to live in a record's text with what remains of it on this replica, because
/// the record may have waited in the log. Returns `None` if this replica cannot tell, so that the
/// value is left to anti-entropy.
pub(crate) fn with_remaining_ttl(
    spaces: &Spaces,
    hasher: &KeyHasher,
    namespace: &str,
    text: Vec<u8>,
) -> Option<Vec<u8>> {
    let mut record = ValueRecord::read(&text)?;
    let (lives, field) = match &mut record.change {
        ValueChange::Set { lives_ms: lives @ 1.., .. } => (lives, None),
        ValueChange::Share { lives_ms: lives @ 1.., field, .. } => (lives, Some(*field)),
        _ => return Some(text),
    };
    let Some(opened) = spaces.opened(namespace) else { return Some(text) };
    let name = field.unwrap_or_default();
    let bucket = opened.space.map.bucket(crdt::hash_of(hasher, hasher.hash(record.key).0, name));
    let mut parts = bucket.iter().filter(|one| one.key() == record.key && field_of(one) == name);
    let now = spaces.registry().time().now().as_nanos();
    match parts.clone().find(|one| !one.is_gone && one.ends > now) {
        Some(live) if live.ends == NEVER => return Some(text),
        Some(live) => *lives = lives_ms(live, now).min(*lives),
        // The value has ended, but its record must still replace older values in the other region.
        None if field.is_none() && parts.any(|one| one.stamp.version >= record.version) => {
            *lives = 1
        }
        None => return None,
    }
    record.text()
}

/// Returns the instance ID, which distinguishes openings of the namespace. The causal context of
/// one instance is not valid for the values of another.
fn life(space: &Space) -> u32 {
    // Truncation is fine: the number is random.
    space.alone_as.peer.0 as u32
}

/// Returns this peer's replica of a namespace, if it is open.
fn place(spaces: &Spaces, publisher: &Publisher, name: &str) -> Option<Place> {
    let opened = spaces.opened(name)?;
    Some(Place { opened, publisher: publisher.clone(), registry: Arc::clone(spaces.registry()) })
}

fn holds(place: &Place, asks: bool) -> Says {
    let (terms, limit) = (place.space().terms.clone(), place.space().limit as u64);
    Says::Holds { is_whole: true, asks, restored: false, limit, terms }
}

/// Returns the encoded responses to an anti-entropy request from another region. Messages that are
/// not requests get no response.
pub(crate) async fn answer(
    spaces: &Spaces,
    publisher: &Publisher,
    question: &[u8],
) -> Vec<Vec<u8>> {
    let now = spaces.registry().time().now().as_nanos();
    let Ok((name, says)) = Says::read(question, now) else { return Vec::new() };
    if !says.is_question() {
        return Vec::new();
    }
    let place = place(spaces, publisher, name).filter(|place| place.space().is_whole());
    let Some(place) = place else { return vec![Says::Nothing.bytes(name, now)] };
    let (space, room) = (place.space(), MESSAGE_BYTES);
    let says = match says {
        Says::AskSeen { round, life: asked, after: Some(_) }
        | Says::AskPrints { round, life: asked, .. }
        | Says::AskValues { round, life: asked, .. }
            if asked != life(space) =>
        {
            vec![Says::Over { round }]
        }
        Says::Holds { .. } => vec![holds(&place, false)],
        Says::AskSeen { round, after, .. } => {
            let Ok(Noted { seen, greatest }) = place.noted().await else { return Vec::new() };
            // The remote gateway takes a completed round as proof that it lacks nothing.
            if after.is_none() && space.is_recovering.load(Relaxed) {
                return vec![Says::Nothing.bytes(name, now)];
            }
            let known = (greatest, space.map.cleared());
            vec![serve::seen(&seen, (round, life(space)), after, known, room)]
        }
        Says::AskPrints { round, groups, .. } => serve::prints(&space.map, round, groups),
        Says::AskValues { round, question, offset, hashes, .. } => {
            let (of, bytes) = ((round, question), (room, ANSWER_BYTES));
            serve::values(space, of, (&hashes, offset), bytes, now)
        }
        _ => Vec::new(),
    };
    says.iter().map(|says| says.bytes(name, now)).collect()
}

/// The requester's state for an anti-entropy round with another region.
pub(crate) struct Comparing {
    place: Place,
    round: Round,
    /// The local causal context at the start of the round.
    seen: Seen,
    greatest: u64,
    /// The highest version that may be imported.
    version_max: u64,
    /// Whether the remote replica has confirmed that it uses the same codec and merge function.
    agrees: bool,
    failure: Option<Failure>,
    is_over: bool,
    /// Imported writes that need fragments, and so do not take effect immediately.
    late: BTreeSet<Dot>,
}

impl Comparing {
    /// Waits until the local replica is synchronized, and starts a round. Returns `None` if the
    /// namespace is not open, or the replica fails to synchronize.
    pub(crate) async fn begin(
        spaces: &Spaces,
        publisher: &Publisher,
        name: &str,
        version_max: u64,
    ) -> Option<Self> {
        let place = place(spaces, publisher, name)?;
        let mut standing = place.space().standing.subscribe();
        let settled = standing.wait_for(|standing| *standing != Standing::Copying).await;
        drop(settled.ok().filter(|standing| **standing == Standing::Whole)?);
        let Noted { seen, greatest } = place.noted().await.ok()?;
        let with = Origin { peer: PeerId(0), boot: Boot(0) };
        // Truncation is fine: any number that was not used recently will do.
        let number = place.now() as u32;
        let round = Round::new(with, number, Duration::ZERO, place.space().limit).rechecking();
        let (agrees, failure, is_over, late) = (false, None, false, BTreeSet::new());
        Some(Self { place, round, seen, greatest, version_max, agrees, failure, is_over, late })
    }

    /// Returns the next encoded request, or `None` if the round has ended.
    pub(crate) fn ask(&mut self) -> Option<Vec<u8>> {
        let (name, now) = (self.place.space().name.as_str(), self.place.now());
        let is_empty = self.place.space().map.len() == 0;
        let says = if self.is_over {
            return None;
        } else if self.agrees {
            self.round.ask(Instant::from_nanos(now), is_empty).ok()?
        } else {
            holds(&self.place, true)
        };
        Some(says.bytes(name, now))
    }

    /// Handles one message of a response. Returns the texts of the records to publish for it, and
    /// whether it was the last message of the response.
    pub(crate) fn heard(&mut self, answer: &[u8]) -> (Vec<Vec<u8>>, bool) {
        let now = self.place.now();
        let Ok((name, says)) = Says::read(answer, now) else { return (Vec::new(), false) };
        // The message may respond to a request of an abandoned round.
        let is_of_round = says.round().is_none_or(|round| round == self.round.number);
        if name != self.place.space().name.as_str() || !is_of_round {
            return (Vec::new(), false);
        }
        let space = self.place.space();
        let mut lacking = Vec::new();
        let goes_on = match says {
            Says::Nothing => self.fail(Failure::NoReplica),
            Says::Holds { terms, .. } if terms != space.terms => self.fail(Failure::Terms),
            Says::Holds { .. } => {
                self.agrees = true;
                true
            }
            Says::Seen { life, .. } if !self.round.is_of(life) => false,
            Says::Seen { greatest, cleared, .. } if greatest.max(cleared) > self.version_max => {
                self.fail(Failure::Refused)
            }
            Says::Seen { greatest, cleared, is_last, ranges, .. } => {
                self.greatest = self.greatest.max(greatest);
                if is_last && cleared > space.map.cleared() {
                    let (version, change) = (cleared, ValueChange::Clear);
                    lacking.extend(ValueRecord { version, key: &[], of: None, change }.text());
                }
                self.round.seen(ranges, is_last)
            }
            Says::Prints { group, prints, .. } => self.round.prints(group, &prints, &space.map),
            Says::Values { answers, hashes, entries, .. } if self.round.takes_values() => {
                self.compare(hashes, &entries, &mut lacking);
                self.round.cover(hashes);
                self.round.goes_on(answers)
            }
            Says::Part { answers, hash, print, offset, whole, bytes, .. } => {
                let (of, part) = ((hash, print), (offset as usize, whole as usize));
                if let Some(entries) = self.round.part(of, part, &bytes, Instant::from_nanos(now)) {
                    self.compare((hash, hash), &entries, &mut lacking);
                    self.round.cover((hash, hash));
                }
                self.round.goes_on(answers)
            }
            _ => false,
        };
        // Entries and fingerprint responses can consist of several messages.
        let is_last = match Says::read(answer, now) {
            Ok((_, Says::Values { answers, .. } | Says::Part { answers, .. })) => answers.is_last,
            Ok((_, Says::Prints { .. })) => goes_on,
            _ => true,
        };
        self.is_over |= is_last && !goes_on;
        (lacking, is_last)
    }

    /// Records why the round fails. Returns `false`, because no further request follows.
    const fn fail(&mut self, failure: Failure) -> bool {
        self.failure = Some(failure);
        false
    }

    /// Compares the local and remote entries in a hash range. Appends records to `repairs` that
    /// remove the values that the other region has deleted, and add those that this region lacks.
    fn compare(&mut self, hashes: (u64, u64), theirs: &[Entry], lacking: &mut Vec<Vec<u8>>) {
        let (mut ours, now) = (Vec::new(), self.place.now());
        self.place.space().map.walk(hashes, now, |_, alike| {
            ours.extend_from_slice(alike);
            true
        });
        let beside = |all: &[Entry], one: &Entry| {
            let at = all.binary_search_by(|other| other.place().cmp(&one.place()));
            at.ok().map(|at| (all[at].dot(), all[at].stamp))
        };
        let is_new = |dot| !self.seen.contains(dot);
        for gone in ours.iter().filter(|one| self.round.shown.contains(one.dot())) {
            // A newer remote entry replaces this one when it is applied. A separate removal would
            // let readers see no value in between.
            let stays = |(dot, stamp)| dot == gone.dot() || stamp > gone.stamp && is_new(dot);
            if !beside(theirs, gone).is_some_and(stays) {
                let Dot { origin, seq } = gone.dot();
                let replaced = RecordRanges::bytes(&[(origin, seq, seq)]);
                let replaced = RecordRanges::read(&replaced).unwrap_or_default();
                // Naming the field spares the replicas a scan of all fields of the key.
                let change = ValueChange::Remove { field: Some(field_of(gone)), replaced };
                lacking
                    .extend(ValueRecord { version: 1, key: gone.key(), of: None, change }.text());
            }
        }
        for new in theirs.iter().filter(|one| is_new(one.dot())) {
            if beside(&ours, new).is_some_and(|(dot, _)| dot == new.dot()) {
                continue;
            }
            let Some(text) = text_of(new, now).filter(|_| new.stamp.version <= self.version_max)
            else {
                self.failure = Some(Failure::Refused);
                continue;
            };
            if text.len() > KEY_BYTES_MAX {
                self.late.insert(new.dot());
            }
            lacking.push(text);
        }
    }

    /// Returns why the round cannot complete, if the reason is known.
    pub(crate) const fn failure(&self) -> Option<Failure> {
        self.failure
    }

    /// Returns whether every remote value was compared, and returned as a record if it was missing.
    pub(crate) fn is_done(&self) -> bool {
        self.failure.is_none() && self.round.is_done()
    }

    /// Merges the remote causal context into the local one, except for fragmented writes.
    ///
    /// Call this only after the round is done and all of its records were applied locally.
    pub(crate) fn learn(&self) {
        let mut seen = Seen::default();
        for (origin, mut lo, hi) in self.round.shown.after(None) {
            let late = self.late.range(Dot { origin, seq: lo }..=Dot { origin, seq: hi });
            for &Dot { seq, .. } in late {
                if lo < seq {
                    seen.insert((origin, lo, seq - 1));
                }
                lo = seq + 1;
            }
            if lo <= hi {
                seen.insert((origin, lo, hi));
            }
        }
        self.place.learn(Noted { seen, greatest: self.greatest });
    }
}

/// Returns the text of a record that imports `entry` from another region.
fn text_of(entry: &Entry, now: u64) -> Option<Vec<u8>> {
    let content = entry.content();
    let (tags, value) = (Tags::read(content.tags)?, content.value);
    let lives_ms = lives_ms(entry, now);
    let change = if content.share.is_empty() {
        ValueChange::Set { lives_ms, tags, value }
    } else {
        let (field, writer) = (field_of(entry), writer_of(entry)?);
        let (keeps_time, replaced) = (false, RecordRanges::default());
        ValueChange::Share { lives_ms, tags, keeps_time, writer, field, value, replaced }
    };
    let Stamp { version, origin } = entry.stamp;
    let of: Option<RecordRange> = Some((origin, entry.seq, entry.seq));
    ValueRecord { version, key: content.key, of, change }.text()
}
