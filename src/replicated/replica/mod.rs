//! Event-loop state of one replicated namespace: replicas, causal context, anti-entropy schedule.
//!
//! A replica is synchronised (`Whole`) once it has copied from a synchronised one. If there is
//! none, the first replica in ID order becomes synchronised once all live members have announced
//! their namespaces. A replica runs anti-entropy when it may have missed writes (records are
//! unrecoverable, or a previously synchronised replica appears), and otherwise every few seconds
//! with each other replica in turn.

mod acks;
mod anti_entropy;
mod apply;
#[cfg(feature = "planted")]
mod injected_bugs;
mod verify;

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use weft_proto::id::{Boot, KeyHasher, Origin, PeerId};
use weft_proto::limits::HOLDING_BYTES_LEAST;
use weft_proto::node::Node;
use weft_proto::rng::mix;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::value::{RecordRange, ValueRecord};

use self::acks::Copies;
pub(super) use self::apply::Delivery;
use self::verify::{Unverified, Verification};
use super::anti_entropy::round::Round;
use super::anti_entropy::serve::{self, ANSWER_BYTES, Pinned};
use super::capacity;
use super::causal_context::{Noted, Seen};
use super::contiguous::{Contiguous, Cursors};
use super::expiry::mark_version;
use super::fragments::Pieces;
use super::message::{SEEN_HEAD_BYTES, Says};
use super::namespace::{Space, Standing};

/// A version is the calendar's milliseconds, and so many bits to count with.
pub(super) const VERSION_SHIFT: u32 = 16;
/// How often a member is asked that has not said what it holds, and a holder that is not whole.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How often to ask other unsynchronised replicas. They announce it when they become synchronised,
/// so asking only makes up for a lost announcement.
const ASK_PARTIAL_EVERY: Duration = Duration::from_secs(5);
/// Whoever has not answered so often holds nothing: it may be of a version that knows no held values.
const ASKS_MAX: u32 = 15;
/// Nobody has come for so long when a holder takes itself for the first, and when it has met nobody yet but looks
/// for others.
const FIRST_AFTER: Duration = Duration::from_secs(2);
const ALONE_AFTER: Duration = Duration::from_secs(10);
/// How often a holder compares what it has with another one.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
const COMPARE_FIRST: Duration = Duration::from_secs(1);
/// A holder that did not answer is left alone for this long.
const REST: Duration = Duration::from_secs(1);
/// How often expired values are removed, and unfinished work is retried.
const TICK: Duration = Duration::from_secs(1);
/// Expired values that one iteration of the event loop removes: a few milliseconds of work.
const EXPIRED_PER_TURN: usize = 4_096;

/// What a member has said of the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holds {
    Unknown,
    Nothing,
    Partly,
    Whole,
}

#[derive(Debug)]
struct Other {
    boot: Boot,
    holds: Holds,
    asked_at: Option<Instant>,
    asks: u32,
    /// When what it has was last taken over; not since something may have been missed.
    joined_at: Option<Instant>,
    rests_until: Instant,
    /// The large value that it is fetching from this replica.
    pinned: Option<Pinned>,
}

/// What this peer has written, and what has no number yet.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// How many writes there are of each hash.
    pub(super) hashes: BTreeMap<u64, usize>,
    pub(super) clears: usize,
    pub(super) bytes: usize,
}

impl Pending {
    /// A write is published.
    pub(super) fn begin(&mut self, hash: u64, clears: bool, bytes: usize) {
        *self.hashes.entry(hash).or_default() += 1;
        self.clears += usize::from(clears);
        self.bytes += bytes;
    }

    /// A write has its number. It may have begun before the namespace was opened anew.
    pub(super) fn end(&mut self, hash: u64, clears: bool, bytes: usize) {
        if let Some(count) = self.hashes.get_mut(&hash) {
            *count -= 1;
            if *count == 0 {
                self.hashes.remove(&hash);
            }
        }
        self.clears = self.clears.saturating_sub(usize::from(clears));
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

pub(super) struct Holding {
    pub(super) space: Arc<Space>,
    hasher: KeyHasher,
    seen: Seen,
    /// The greatest version that was ever here, or at another holder that was compared with.
    greatest: u64,
    /// It took up a snapshot.
    restored: bool,
    /// It did, or another holder that was met.
    met_restored: bool,
    /// It knows, or knew, a holder that has everything.
    met_whole: bool,
    others: BTreeMap<PeerId, Other>,
    round: Option<Round>,
    rounds: u32,
    /// Whose shares it goes on with.
    name: PeerId,
    /// Tells this holding from those before it: what one has seen says nothing of the next one's values.
    life: u32,
    /// When it compares with another one, whatever it may have missed.
    compare_at: Instant,
    quiet_since: Instant,
    /// Expired values are not removed before this, so that one wake-up handles many.
    expire_at: Instant,
    lives_at: Instant,
    look_at: Instant,
    /// The time under which the holder has scheduled this replica.
    pub(super) scheduled: Instant,
    cursors: Cursors,
    unverified: Unverified,
    /// What the current round verifies, if it is not a full round.
    verifying: Option<Verification>,
    /// The hash whose first fragment arrived late in the current round.
    late_part: Option<u64>,
    /// Whether anti-entropy has changed values for which watchers get no record.
    has_unannounced: bool,
    /// Hashes of keys whose values changed, for the caches that show them.
    pub(super) changed: Vec<u64>,
    pub(super) was_cleared: bool,
    pub(super) pending: Pending,
    /// Long texts that have not arrived in full.
    pieces: Pieces,
    copies: Copies,
    #[cfg(feature = "planted")]
    planted: super::Planted,
}

impl Holding {
    pub(super) fn new(
        space: Arc<Space>,
        node: &Node,
        contiguous: &Contiguous,
        now: Instant,
    ) -> Self {
        let origin = node.origin();
        // Truncation: any number that was not used lately will do.
        let life = mix(origin.peer.0 ^ origin.boot.0 ^ mix(now.as_nanos())) as u32 | 1;
        let Noted { seen, greatest } =
            take(&mut *space.restored.lock().unwrap_or_else(PoisonError::into_inner));
        let mut holding = Self {
            space,
            hasher: node.config().cluster.key_hasher(),
            seen,
            greatest,
            restored: greatest > 0,
            met_restored: greatest > 0,
            met_whole: false,
            others: BTreeMap::new(),
            round: None,
            rounds: life,
            name: origin.peer,
            life,
            compare_at: now + COMPARE_EVERY,
            quiet_since: now,
            expire_at: now,
            lives_at: now + TICK,
            look_at: now,
            scheduled: now,
            cursors: Cursors::new(contiguous),
            unverified: Unverified::default(),
            verifying: None,
            late_part: None,
            has_unannounced: false,
            changed: Vec::new(),
            was_cleared: false,
            pending: Pending::default(),
            pieces: Pieces::default(),
            copies: Copies::default(),
            #[cfg(feature = "planted")]
            planted: super::Planted::default(),
        };
        holding.begin_shares(origin);
        holding.meet(node, now);
        holding
    }

    fn begin_shares(&self, origin: Origin) {
        let mut own = self.space.own.lock().unwrap_or_else(PoisonError::into_inner);
        own.writer = mix(origin.peer.0 ^ mix(origin.boot.0 ^ u64::from(self.life)));
        own.before.clear();
    }

    /// Whether this peer has another name than before. Then another process has the old one, and goes on with the
    /// shares that were written under it.
    pub(super) fn has_new_name(&mut self, node: &Node) -> bool {
        let origin = node.origin();
        let is_new = self.name != origin.peer;
        if is_new {
            self.name = origin.peer;
            self.begin_shares(origin);
        }
        is_new
    }

    /// Returns the version for a local write, which is greater than all known versions.
    pub(super) fn next_version(&mut self, now: Now, keeps_deadline: bool) -> u64 {
        let next = (now.wall.as_millis() << VERSION_SHIFT).max(self.greatest + 1);
        self.greatest = mark_version(next, keeps_deadline);
        self.greatest
    }

    /// Checks a local write against the size limit. See [`capacity::admit`].
    pub(super) fn admit(&mut self, write: (u64, &ValueRecord<'_>), now: Instant) -> Option<usize> {
        let forgotten = |dot| self.seen.note(dot);
        capacity::admit(&self.space, write, (self.pending.bytes, now.as_nanos()), forgotten)
    }

    /// Accounts for a contiguous range of a stream. Its records of this namespace have been applied.
    pub(super) fn catch_up_with(&mut self, range: RecordRange) {
        if let Some(range) = self.cursors.advance(range).filter(|_| self.takes_values()) {
            self.seen.insert(range);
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

    /// Members came or went.
    pub(super) fn meet(&mut self, node: &Node, now: Instant) {
        let own = node.origin().peer;
        let live = node.members().filter(|(_, state)| state.is_live());
        let live: BTreeMap<PeerId, Boot> = live
            .map(|(member, _)| (member.peer(), member.boot))
            .filter(|(peer, _)| *peer != own)
            .collect();
        self.others.retain(|peer, other| live.get(peer) == Some(&other.boot));
        for (&peer, &boot) in &live {
            self.others.entry(peer).or_insert_with(|| {
                self.quiet_since = now;
                let (holds, asked_at, asks, joined_at) = (Holds::Unknown, None, 0, None);
                Other { boot, holds, asked_at, asks, joined_at, rests_until: now, pinned: None }
            });
        }
        let is_there =
            |with: Origin| self.others.get(&with.peer).is_some_and(|o| o.boot == with.boot);
        if self.round.as_ref().is_some_and(|round| !is_there(round.with)) {
            self.round = None;
        }
        self.count_holders();
        self.look_at = now;
    }

    /// Other live peers that hold it.
    fn holders(&self) -> impl Iterator<Item = PeerId> + '_ {
        let holds = |other: &Other| matches!(other.holds, Holds::Partly | Holds::Whole);
        self.others.iter().filter(move |(_, other)| holds(other)).map(|(&peer, _)| peer)
    }

    pub(super) fn count_of_holders(&self) -> usize {
        self.holders().count()
    }

    fn count_holders(&self) {
        self.space.holders.store(self.count_of_holders() as u64, Relaxed);
    }

    fn say(&self, node: &mut Node, to: PeerId, says: &Says, now: Instant) {
        node.send_holding(to, &says.bytes(self.space.name.as_str(), now.as_nanos()));
    }

    fn holds(&self, asks: bool) -> Says {
        let Space { terms, limit, .. } = &*self.space;
        let limit = u64::try_from(*limit).unwrap_or(u64::MAX);
        let (is_whole, restored) = (self.space.is_whole(), self.restored);
        Says::Holds { is_whole, asks, restored, limit, terms: terms.clone() }
    }

    /// Another holder, or one that may be one, says something.
    pub(super) fn heard(&mut self, node: &mut Node, now: Instant, from: Origin, says: Says) {
        let other = self.others.get_mut(&from.peer).filter(|other| other.boot == from.boot);
        let Some(other) = other else { return };
        match says {
            Says::AskSeen { .. } if other.holds == Holds::Nothing => {
                // It did not, and what it said since was lost.
                (other.holds, other.asks, self.look_at) = (Holds::Unknown, 0, now);
            }
            _ => {}
        }
        match says {
            Says::AskSeen { round, life, after: Some(_) }
            | Says::AskPrints { round, life, .. }
            | Says::AskValues { round, life, .. }
                if life != self.life =>
            {
                self.say(node, from.peer, &Says::Over { round }, now);
            }
            Says::Holds { is_whole, asks, restored, limit, terms } => {
                self.compare_terms(node, from.peer, is_whole, (limit, terms));
                self.note_holder(from.peer, is_whole, restored, now);
                if asks {
                    self.say(node, from.peer, &self.holds(false), now);
                }
            }
            Says::Nothing => {
                other.holds = Holds::Nothing;
                if self.round.as_ref().is_some_and(|round| round.with == from) {
                    self.round = None;
                }
                self.count_holders();
                self.look_at = now;
            }
            Says::AskSeen { round, after, .. } => {
                other.pinned = None;
                let known = (self.greatest, self.space.map.cleared());
                let room = HOLDING_BYTES_LEAST - SEEN_HEAD_BYTES - self.space.name.as_str().len();
                let says = serve::seen(&self.seen, (round, self.life), after, known, room);
                self.say(node, from.peer, &says, now);
            }
            Says::AskPrints { round, groups, .. } => {
                self.expire(now);
                for says in serve::prints(&self.space.map, round, groups) {
                    self.say(node, from.peer, &says, now);
                }
            }
            Says::AskValues { round, question, small, offset, hashes, .. } => {
                let most = node.holding_bytes_max(from.peer);
                let room = if small { HOLDING_BYTES_LEAST.min(most) } else { most };
                let (source, wanted) = ((&*self.space, &mut other.pinned), (&hashes[..], offset));
                let (of, bytes) = ((round, question), (room, ANSWER_BYTES));
                for mut says in serve::pinned_values(source, of, wanted, bytes, now.as_nanos()) {
                    self.unverified.flag(&mut says);
                    self.say(node, from.peer, &says, now);
                }
            }
            Says::AskHas { lo, hi } => self.asked_for_copies(from, (lo, hi), now),
            Says::Has { boot, lo, hi } => self.is_copied(from.peer, boot, (lo, hi)),
            Says::Over { round }
            | Says::Seen { round, .. }
            | Says::Prints { round, .. }
            | Says::Values { round, .. }
            | Says::Part { round, .. } => {
                let is_it = |own: &Round| (own.with, own.number) == (from, round);
                if self.round.as_ref().is_some_and(is_it) {
                    self.answered(node, now, says);
                }
            }
        }
    }

    fn note_holder(&mut self, peer: PeerId, is_whole: bool, restored: bool, now: Instant) {
        let own_whole = self.space.is_whole();
        let Some(other) = self.others.get_mut(&peer) else { return };
        self.met_whole |= is_whole;
        self.met_restored |= restored;
        let before = other.holds;
        other.holds = if is_whole { Holds::Whole } else { Holds::Partly };
        if before == other.holds {
            return;
        }
        // Who has begun after us, with nothing, has nothing that we lack. Who was whole before we met may.
        let is_news = is_whole && (before == Holds::Unknown || restored);
        other.joined_at = (own_whole && !is_news).then_some(now);
        if let Some(round) = self.round.as_mut().filter(|round| round.with.peer == peer) {
            // Until now, what it wrote may not have been taken.
            round.is_outdated |= is_whole;
        }
        self.count_holders();
        self.look_at = now;
    }

    /// Whoever joins takes the terms of those who are there: their codec, and room for all that they may hold.
    fn compare_terms(&self, node: &Node, peer: PeerId, is_whole: bool, theirs: (u64, String)) {
        let peer = node.name_of(peer).map_or_else(|| peer.to_string(), ToString::to_string);
        let (limit, terms) = theirs;
        let refused = if terms != self.space.terms {
            let (namespace, theirs, ours) =
                (self.space.name.to_string(), terms.clone(), self.space.terms.clone());
            let other = peer.clone();
            crate::log::warn!(
                namespace,
                other,
                theirs,
                ours,
                "another replica uses a different codec or merge function"
            );
            Standing::Disagrees { peer, terms }
        } else if is_whole && limit > u64::try_from(self.space.limit).unwrap_or(u64::MAX) {
            Standing::TooSmall { peer, limit }
        } else {
            return;
        };
        self.space.standing.send_if_modified(|standing| {
            let is_new = *standing == Standing::Copying;
            if is_new {
                *standing = refused;
            }
            is_new
        });
    }

    fn become_whole(&mut self, node: &mut Node, now: Instant) {
        let is_new = self.space.standing.send_if_modified(|standing| {
            let is_new = *standing == Standing::Copying;
            if is_new {
                *standing = Standing::Whole;
            }
            is_new
        });
        if is_new {
            // What was on its way while it copied may have reached neither it nor the one it copied from.
            self.compare_at = now + COMPARE_FIRST;
            self.space.map.history().iter().for_each(|history| history.begin(self.greatest));
            let others: Vec<PeerId> = self.others.keys().copied().collect();
            others.into_iter().for_each(|peer| self.say(node, peer, &self.holds(false), now));
        }
    }

    /// Tells those who want to know what the values reflect, and takes in what they do beside.
    pub(super) fn tell(&mut self, contiguous: &Contiguous) {
        let learned = take(&mut *self.space.learned.lock().unwrap_or_else(PoisonError::into_inner));
        for Noted { seen, greatest } in learned {
            self.seen.merge(seen);
            self.greatest = self.greatest.max(greatest);
        }
        let asking = take(&mut *self.space.asking.lock().unwrap_or_else(PoisonError::into_inner));
        for asks in asking {
            self.catch_up(contiguous);
            // Whoever asked may have given up.
            let _ = asks.send(Noted { seen: self.seen.clone(), greatest: self.greatest });
        }
    }

    /// Returns when [`drive`](Self::drive) has to run next.
    pub(super) fn due(&self) -> Instant {
        let expiry = self.space.map.next_deadline().map(Instant::from_nanos);
        expiry.map_or(self.look_at, |at| at.max(self.expire_at).min(self.look_at))
    }

    /// Runs the timers.
    pub(super) fn drive(&mut self, node: &mut Node, now: Instant) {
        if now >= self.expire_at {
            self.expire(now);
        }
        if now < self.look_at {
            return;
        }
        let mut has_work = now < self.lives_at;
        if !has_work {
            self.lives_at = now + TICK;
            has_work = !self.look_for_earlier_lives(node);
        }
        self.unverified.prune(now, |peer| self.others.contains_key(&peer));
        self.ask_members(node, now);
        self.drive_copies(node, now);
        match &self.round {
            Some(round) if now >= round.deadline() => self.ask(node, now),
            Some(_) => {}
            None => self.begin_round(node, now),
        }
        if self.round.is_none() && self.is_first(node, now) {
            self.become_whole(node, now);
        }
        let may_have_more = |other: &Other| {
            matches!(other.holds, Holds::Unknown | Holds::Whole) && other.joined_at.is_none()
        };
        self.space.is_recovering.store(self.others.values().any(may_have_more), Relaxed);
        has_work |= self.others.values().any(|other| match other.holds {
            Holds::Unknown | Holds::Partly => true,
            Holds::Whole => other.joined_at.is_none() || now >= self.compare_at,
            Holds::Nothing => false,
        });
        // An idle replica sleeps until its next periodic round.
        let pause = match (self.space.is_whole(), has_work) {
            (false, _) => ASK_EVERY,
            (true, true) => TICK,
            (true, false) => COMPARE_EVERY,
        };
        let periodic = [Some(self.compare_at), self.unverified.next_at()];
        let periodic = periodic.into_iter().flatten().filter(|&at| at > now);
        let due = self.round.as_ref().map(Round::deadline).into_iter().chain(self.copies_due());
        self.look_at = due.chain(periodic).fold(now + pause, Instant::min);
    }

    /// Removes expired values, so that they count neither for the size limit nor in fingerprints.
    fn expire(&mut self, now: Instant) {
        let forgotten = |dot| self.seen.note(dot);
        let has_more = self.space.map.expire(now.as_nanos(), EXPIRED_PER_TURN, forgotten);
        self.expire_at = if has_more { now } else { now + TICK };
    }

    fn ask_members(&mut self, node: &mut Node, now: Instant) {
        // The replica with the lowest ID is the first to become synchronised.
        let (mut asked, first) = (Vec::new(), self.holders().next());
        for (&peer, other) in &mut self.others {
            let is_urgent = other.holds == Holds::Unknown || Some(peer) == first;
            let every = if is_urgent { ASK_EVERY } else { ASK_PARTIAL_EVERY };
            let matters = matches!(other.holds, Holds::Unknown | Holds::Partly);
            if matters && other.asked_at.is_none_or(|at| now >= at + every) {
                if other.asks >= ASKS_MAX && other.holds == Holds::Unknown {
                    other.holds = Holds::Nothing;
                    continue;
                }
                (other.asks, other.asked_at) = (other.asks + 1, Some(now));
                asked.push(peer);
            }
        }
        asked.into_iter().for_each(|peer| self.say(node, peer, &self.holds(true), now));
    }

    /// Whether it is the first holder of all: nobody else can be whole.
    fn is_first(&self, node: &Node, now: Instant) -> bool {
        #[cfg(feature = "planted")]
        if self.planted.whole_unasked && !self.met_whole {
            return true;
        }
        let own = node.origin().peer;
        let quiet = match (node.joined(), node.expects_others()) {
            (true, _) => FIRST_AFTER,
            (false, true) => ALONE_AFTER,
            (false, false) => Duration::ZERO,
        };
        *self.space.standing.borrow() == Standing::Copying
            && now >= self.quiet_since + quiet
            && self.others.iter().all(|(&peer, other)| match other.holds {
                Holds::Unknown | Holds::Whole => false,
                Holds::Nothing => true,
                // It may hold a part of what others had who are gone.
                Holds::Partly => own < peer && other.joined_at.is_some(),
            })
    }
}
