//! Event-loop side of acknowledgements: tracks which peers have applied this peer's records, and
//! completes the waits for them.
//!
//! Acknowledgements are cumulative. Waiters are indexed by sequence number, so an acknowledgement
//! visits only the waiters that it covers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::id::{Label, Origin, PeerId, PeerName, Seq};
use weft_proto::member::MemberState;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::note::Targets;

use crate::mailbox::{AckEvent, AckLog, AckPlace, AckReport, AckRequest, AckResult, Wanted};

/// The interval between scans for cancelled waits.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The number of timed-out records for which late acknowledgements are reported, and for how long.
const LATE_MAX: usize = 1_024;
const LATE_FOR: Duration = Duration::from_secs(10 * 60);

/// The sequence number that a waiter waits for, and a unique ID.
type Place = (Seq, u64);

/// The pending acknowledgement waits of a peer.
#[derive(Debug, Default)]
pub(super) struct AckWaits {
    waiting: BTreeMap<Place, Waiter>,
    deadlines: BTreeSet<(Instant, Place)>,
    /// The members that were live when the latest wait began, sorted by ID.
    live: Arc<[PeerId]>,
    /// The stream that the sequence numbers belong to.
    origin: Option<Origin>,
    /// The last waiter ID assigned.
    places: u64,
    looked_at: Instant,
    /// Records whose wait timed out.
    late: BTreeMap<Seq, Late>,
}

/// A record whose wait timed out.
#[derive(Debug)]
struct Late {
    since: Instant,
    /// When the timeout was reported.
    ended: Instant,
    missing: BTreeSet<PeerId>,
    log: Arc<AckLog>,
}

#[derive(Debug)]
struct Waiter {
    wanted: Wanted,
    /// The peers that count, or `None` for all.
    targets: Option<Arc<Targets>>,
    /// Whether the caller only queries the current state instead of waiting.
    looks: bool,
    since: Instant,
    deadline: Instant,
    /// The members that were live when the wait began.
    live: Arc<[PeerId]>,
    /// The members that have not acknowledged yet, if the wait requires all of them.
    awaited: BTreeSet<PeerId>,
    by: Vec<(PeerName, Label, Duration)>,
    peers: BTreeSet<PeerId>,
    zones: BTreeSet<Label>,
    answer: oneshot::Sender<AckReport>,
    place: AckPlace,
}

impl Waiter {
    fn is_met(&self) -> bool {
        let has_peers = match self.wanted.peers {
            Some(peers) => self.peers.len() >= peers,
            // An empty set of live members does not satisfy a wait for all.
            None => self.awaited.is_empty() && !self.live.is_empty(),
        };
        has_peers && self.zones.len() >= self.wanted.zones
    }

    fn confirm(&mut self, now: Now, peer: PeerId, name: &PeerName, zone: &Label) {
        let counts = self.targets.as_ref().is_none_or(|targets| targets.include(peer, zone));
        if !counts || !self.peers.insert(peer) {
            return;
        }
        self.awaited.remove(&peer);
        if !zone.as_str().is_empty() {
            self.zones.insert(zone.clone());
        }
        self.by.push((name.clone(), zone.clone(), now.at.saturating_since(self.since)));
    }
}

impl AckWaits {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.late.is_empty()
    }

    /// Starts a wait for the record with sequence number `seq`.
    pub(super) fn begin(&mut self, node: &mut Node, now: Now, seq: Seq, request: AckRequest) {
        self.follow(node);
        if self.is_idle() {
            // Discard acknowledgements that accumulated while idle, because their peers may be
            // gone. Those that still count are read below.
            drop(node.take_risen());
        }
        let AckRequest { wanted, targets, record, patience, is_urgent, answer, place, .. } =
            request;
        if !self.live.iter().copied().eq(node.confirmations().map(|(peer, _)| peer)) {
            self.live = node.confirmations().map(|(peer, _)| peer).collect();
        }
        let live = match &targets {
            None => Arc::clone(&self.live),
            Some(targets) => {
                let zone = |peer| Some(&node.member(peer)?.zone);
                let meant = |&peer: &PeerId| zone(peer).is_some_and(|z| targets.include(peer, z));
                self.live.iter().copied().filter(meant).collect()
            }
        };
        let waiter = Waiter {
            wanted,
            targets,
            looks: record.is_some(),
            since: now.at,
            deadline: now.at + patience,
            awaited: if wanted.peers.is_none() {
                live.iter().copied().collect()
            } else {
                BTreeSet::new()
            },
            live,
            by: Vec::new(),
            peers: BTreeSet::new(),
            zones: BTreeSet::new(),
            answer,
            place,
        };
        let deadline = waiter.deadline;
        self.places += 1;
        let place = (seq, self.places);
        self.deadlines.insert((deadline, place));
        self.waiting.insert(place, waiter);
        // Some peers may have acknowledged the record before the wait began.
        for (peer, _) in node.confirmations().filter(|&(_, upto)| upto >= seq) {
            self.confirm(node, now, peer, place..=place);
        }
        self.end_those_met(place..=place);
        // An urgent batch already requests acknowledgements.
        if !self.waiting.is_empty() {
            node.ask_for_confirmations(now, !is_urgent);
        }
    }

    /// Processes new acknowledgements and expires overdue waits.
    pub(super) fn serve(&mut self, node: &mut Node, now: Now) {
        if self.is_idle() {
            return;
        }
        self.follow(node);
        for (peer, before, upto) in node.take_risen() {
            let range = (before.next(), 0)..=(upto, u64::MAX);
            self.confirm(node, now, peer, range.clone());
            self.end_those_met(range);
            self.confirm_late(node, now, peer, before.next()..=upto);
        }
        let late = self.deadlines.iter().take_while(|&&(deadline, _)| deadline <= now.at);
        let late: Vec<Place> = late.map(|&(_, place)| place).collect();
        if !late.is_empty() {
            let live: BTreeSet<PeerId> = node.confirmations().map(|(peer, _)| peer).collect();
            late.into_iter()
                .for_each(|place| self.end(place, |waiter| missing(node, &live, waiter)));
        }
        if now.at >= self.looked_at + LOOK_EVERY {
            self.looked_at = now.at;
            let deadlines = &mut self.deadlines;
            self.waiting.retain(|&place, waiter| {
                let waits = !waiter.answer.is_closed();
                if !waits {
                    deadlines.remove(&(waiter.deadline, place));
                    waiter.place.0.count(AckResult::Abandoned);
                }
                waits
            });
            let is_told = |late: &Late| !late.missing.is_empty() && now.at < late.ended + LATE_FOR;
            self.late.retain(|_, late| is_told(late));
            self.excuse_those_that_left(node);
        }
        if !self.waiting.is_empty() {
            node.ask_for_confirmations(now, false);
        }
    }

    /// Stops waiting for members that have left the mesh, since they serve no more values.
    fn excuse_those_that_left(&mut self, node: &Node) {
        if self.waiting.values().all(|waiter| waiter.wanted.peers.is_some()) {
            return;
        }
        let left = node.members().filter(|(_, state)| *state == MemberState::Left);
        let left: BTreeSet<PeerId> = left.map(|(member, _)| member.peer()).collect();
        for waiter in self.waiting.values_mut() {
            waiter.awaited.retain(|peer| !left.contains(peer));
        }
        self.end_those_met((Seq(0), 0)..=(Seq(u64::MAX), u64::MAX));
    }

    /// Reports acknowledgements from `peer` for records whose wait has timed out.
    fn confirm_late(&mut self, node: &Node, now: Now, peer: PeerId, range: RangeInclusive<Seq>) {
        let boot = node.origin().boot.0;
        for (seq, late) in self.late.range_mut(range) {
            if late.missing.remove(&peer) {
                late.log.count(AckResult::Late);
                let name = node.name_of(peer).map_or_else(|| peer.to_string(), ToString::to_string);
                let after = now.at.saturating_since(late.since);
                late.log.tell(|| AckEvent::Late { boot, seq: seq.0, peer: name, after });
            }
        }
    }

    /// Discards all waits if this peer has started a new stream, in which their sequence numbers
    /// are meaningless. Callers see their channels close.
    fn follow(&mut self, node: &Node) {
        if self.origin != Some(node.origin()) {
            let places = self.places;
            *self = Self { origin: Some(node.origin()), places, ..Self::default() };
        }
    }

    /// Credits an acknowledgement from `peer` to the waiters in `range`.
    fn confirm(&mut self, node: &Node, now: Now, peer: PeerId, range: RangeInclusive<Place>) {
        let Some(member) = node.member(peer) else { return };
        for (_, waiter) in self.waiting.range_mut(range) {
            waiter.confirm(now, peer, &member.name, &member.zone);
        }
    }

    fn end_those_met(&mut self, range: RangeInclusive<Place>) {
        let met = self.waiting.range(range).filter(|(_, waiter)| waiter.is_met());
        let met: Vec<Place> = met.map(|(&place, _)| place).collect();
        met.into_iter().for_each(|place| self.end(place, |_| Vec::new()));
    }

    fn end(&mut self, place: Place, missing: impl FnOnce(&Waiter) -> Vec<(PeerName, bool)>) {
        let Some(waiter) = self.waiting.remove(&place) else { return };
        self.deadlines.remove(&(waiter.deadline, place));
        let (is_met, missing) = (waiter.is_met(), missing(&waiter));
        let (boot, seq) = (self.origin.map_or(0, |origin| origin.boot.0), place.0);
        if !waiter.looks {
            let log = &waiter.place.0;
            log.count(if is_met { AckResult::Met } else { AckResult::Unconfirmed });
            if !is_met {
                let (seq, lacking) = (seq.0, missing.len());
                crate::log::debug!(boot, seq, lacking, "a record was not acknowledged in time");
                let names = || missing.iter().map(|(peer, _)| peer.to_string()).collect();
                log.tell(|| AckEvent::Unconfirmed { boot, seq, missing: names() });
                if self.late.len() == LATE_MAX {
                    self.late.pop_first();
                }
                let late = self.late.entry(place.0).or_insert_with(|| Late {
                    since: waiter.since,
                    ended: waiter.deadline,
                    missing: BTreeSet::new(),
                    log: Arc::clone(log),
                });
                late.missing.extend(missing.iter().map(|(peer, _)| peer.id()));
            }
        }
        let report = AckReport { boot, seq: seq.0, by: waiter.by, missing, is_met };
        // The caller may have stopped waiting.
        let _ = waiter.answer.send(report);
    }

    /// Returns the earliest timeout or the next periodic scan, if any wait is pending.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let patience = self.deadlines.first().map(|&(deadline, _)| deadline);
        patience.map(|deadline| deadline.min(self.looked_at + LOOK_EVERY))
    }
}

/// Returns the members that were live when the wait began and have not acknowledged, each with
/// whether it is still live.
fn missing(node: &Node, live: &BTreeSet<PeerId>, waiter: &Waiter) -> Vec<(PeerName, bool)> {
    let missing = waiter.live.iter().filter(|peer| !waiter.peers.contains(peer));
    let named = |&peer| Some((node.member(peer)?.name.clone(), live.contains(&peer)));
    missing.filter_map(named).collect()
}
