//! Event-loop state of one replicated namespace: replicas, causal context, anti-entropy schedule.
//!
//! A replica is synchronized once it has completed anti-entropy with a synchronized one. If there
//! is none, the replica with the lowest ID becomes synchronized once all live members have said
//! whether they are replicas. A replica runs anti-entropy when it may have missed writes (records
//! are unrecoverable, or a previously synchronized replica appears), and otherwise every few
//! seconds with each other replica in rotation.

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

/// A version is the wall-clock time in milliseconds, followed by a counter of this many bits.
pub(super) const VERSION_SHIFT: u32 = 16;
/// How often to probe a member whose role is unknown, and the unsynchronized replica with the
/// lowest ID.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How often to probe other unsynchronized replicas. They announce it when they become
/// synchronized, so probing only makes up for a lost announcement.
const ASK_PARTIAL_EVERY: Duration = Duration::from_secs(5);
/// A member that ignores this many probes is assumed not to be a replica. It may run a release
/// without replicated namespaces.
const ASKS_MAX: u32 = 15;
/// How long no new member must have appeared before a replica may declare itself the first.
const FIRST_AFTER: Duration = Duration::from_secs(2);
/// Replaces [`BOOTSTRAP_DELAY`] while this peer expects other peers but has not joined a mesh.
const ALONE_AFTER: Duration = Duration::from_secs(10);
/// The interval between periodic anti-entropy rounds.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// The delay between becoming synchronized and the first periodic round.
const COMPARE_FIRST: Duration = Duration::from_secs(1);
/// How long to wait before starting another round with a replica that stopped responding.
const REST: Duration = Duration::from_secs(1);
/// How often expired values are removed, and unfinished work is retried.
const TICK: Duration = Duration::from_secs(1);
/// The number of expired values that one event loop iteration removes: a few milliseconds of work.
const EXPIRED_PER_TURN: usize = 4_096;

/// The role that a member has reported for the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holds {
    Unknown,
    Nothing,
    Partly,
    Whole,
}

/// What this replica knows about another live member.
#[derive(Debug)]
struct Other {
    boot: Boot,
    holds: Holds,
    asked_at: Option<Instant>,
    asks: u32,
    /// When the last anti-entropy round with the member completed. `None` if a round is needed,
    /// because this replica may lack values that the member has.
    joined_at: Option<Instant>,
    /// No round with the member starts before this time.
    rests_until: Instant,
    /// The large value that the member is fetching from this replica.
    pinned: Option<Pinned>,
}

/// Local writes that are published but have no sequence number yet.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// The number of pending writes for each hash.
    pub(super) hashes: BTreeMap<u64, usize>,
    pub(super) clears: usize,
    pub(super) bytes: usize,
}

impl Pending {
    /// Registers a published write.
    pub(super) fn begin(&mut self, hash: u64, clears: bool, bytes: usize) {
        *self.hashes.entry(hash).or_default() += 1;
        self.clears += usize::from(clears);
        self.bytes += bytes;
    }

    /// Removes a write that has received its sequence number. It may be unknown, if the namespace
    /// was reopened after it was published.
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

/// The event loop's state for one open replicated namespace.
pub(super) struct Holding {
    pub(super) space: Arc<Space>,
    hasher: KeyHasher,
    seen: Seen,
    /// The highest version that this replica has seen, directly or through anti-entropy.
    greatest: u64,
    /// Whether this replica restored a snapshot.
    restored: bool,
    /// Whether this replica or one that it has met restored a snapshot, or a write came from
    /// another region. A previous generation of this peer may then have written records that are
    /// unknown here.
    met_restored: bool,
    /// Whether this replica has ever known of a synchronized replica.
    met_whole: bool,
    others: BTreeMap<PeerId, Other>,
    round: Option<Round>,
    /// The number of the latest round.
    rounds: u32,
    /// This peer's ID, which determines the shares that it builds on.
    name: PeerId,
    /// Identifies this opening of the namespace. The causal context of one instance is not valid
    /// for the values of the next.
    life: u32,
    /// When the next periodic round is due.
    compare_at: Instant,
    /// When a new member last appeared.
    quiet_since: Instant,
    /// Expired values are not removed before this, so that one wake-up handles many.
    expire_at: Instant,
    /// When to next check whether previous generations of this peer have ended.
    lives_at: Instant,
    /// When the timers other than expiry run next.
    look_at: Instant,
    /// The time under which the service has scheduled this replica.
    pub(super) scheduled: Instant,
    cursors: Cursors,
    unverified: Unverified,
    /// The scope of the current round, if it only verifies deadlines.
    verifying: Option<Verification>,
    /// The hash whose first fragment arrived late in the current round.
    late_part: Option<u64>,
    /// Whether anti-entropy has changed values for which watchers get no record.
    has_unannounced: bool,
    /// The hashes of changed keys, which the cache of decoded values must invalidate.
    pub(super) changed: Vec<u64>,
    pub(super) was_cleared: bool,
    pub(super) pending: Pending,
    /// Fragmented writes that have not arrived completely.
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
        // Truncation is fine: any number that was not used recently will do.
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

    /// Picks a new writer ID, and stops building on the shares of previous generations.
    fn begin_shares(&self, origin: Origin) {
        let mut own = self.space.own.lock().unwrap_or_else(PoisonError::into_inner);
        own.writer = mix(origin.peer.0 ^ mix(origin.boot.0 ^ u64::from(self.life)));
        own.before.clear();
    }

    /// Returns whether this peer was renamed since the last call, and if so picks a new writer ID.
    ///
    /// After a rename, another process has the old name and builds on the shares written under it.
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

    /// Accounts for a contiguous range of a stream, whose records for this namespace have been
    /// applied.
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

    /// Updates the member list after a membership change.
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

    /// Returns the other live replicas, in ID order.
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

    /// Returns the message that announces this replica.
    fn holds(&self, asks: bool) -> Says {
        let Space { terms, limit, .. } = &*self.space;
        let limit = u64::try_from(*limit).unwrap_or(u64::MAX);
        let (is_whole, restored) = (self.space.is_whole(), self.restored);
        Says::Holds { is_whole, asks, restored, limit, terms: terms.clone() }
    }

    /// Handles a message from another member.
    pub(super) fn heard(&mut self, node: &mut Node, now: Instant, from: Origin, says: Says) {
        let other = self.others.get_mut(&from.peer).filter(|other| other.boot == from.boot);
        let Some(other) = other else { return };
        match says {
            Says::AskSeen { .. } if other.holds == Holds::Nothing => {
                // The member has become a replica, and its announcement was lost.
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

    /// Records that a member is a replica, and decides whether a round with it is needed.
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
        // A replica that started empty after this one has nothing that this one lacks. One that was
        // synchronized before the two met, or that restored a snapshot, may have.
        let is_news = is_whole && (before == Holds::Unknown || restored);
        other.joined_at = (own_whole && !is_news).then_some(now);
        if let Some(round) = self.round.as_mut().filter(|round| round.with.peer == peer) {
            // This replica may have skipped that replica's writes until now. See `accepts_values`.
            round.is_outdated |= is_whole;
        }
        self.count_holders();
        self.look_at = now;
    }

    /// Checks that this replica is compatible with another: it needs the same schema, and capacity
    /// for everything that a synchronized replica may store. Only a replica that is still
    /// synchronizing fails the check.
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

    /// Marks this replica as synchronized and announces it, unless it has already left `Syncing`.
    fn become_whole(&mut self, node: &mut Node, now: Instant) {
        let is_new = self.space.standing.send_if_modified(|standing| {
            let is_new = *standing == Standing::Copying;
            if is_new {
                *standing = Standing::Whole;
            }
            is_new
        });
        if is_new {
            // Writes in flight during the copy may have reached neither this replica nor its
            // source.
            self.compare_at = now + COMPARE_FIRST;
            self.space.map.history().iter().for_each(|history| history.begin(self.greatest));
            let others: Vec<PeerId> = self.others.keys().copied().collect();
            others.into_iter().for_each(|peer| self.say(node, peer, &self.holds(false), now));
        }
    }

    /// Merges the causal states imported from other regions, and responds to requests for this
    /// replica's causal state.
    pub(super) fn tell(&mut self, contiguous: &Contiguous) {
        let learned = take(&mut *self.space.learned.lock().unwrap_or_else(PoisonError::into_inner));
        for Noted { seen, greatest } in learned {
            self.seen.merge(seen);
            self.greatest = self.greatest.max(greatest);
        }
        let asking = take(&mut *self.space.asking.lock().unwrap_or_else(PoisonError::into_inner));
        for asks in asking {
            self.catch_up(contiguous);
            // The requester may have been cancelled.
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

    /// Asks the members that are unknown or unsynchronized for their role.
    fn ask_members(&mut self, node: &mut Node, now: Instant) {
        // The replica with the lowest ID is the first to become synchronized.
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

    /// Returns whether this replica may declare itself synchronized, because no other replica can
    /// be.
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
                // It may have some values of replicas that have since exited, so copy those first.
                Holds::Partly => own < peer && other.joined_at.is_some(),
            })
    }
}
