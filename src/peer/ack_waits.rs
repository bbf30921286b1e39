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

use crate::mailbox::{AckEvent, AckLog, AckReport, AckRequest, AckResult, AckSlot, Quorum, Reach};

/// The interval between scans for cancelled waits.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// The number of timed-out records for which late acknowledgements are reported, and for how long.
const TIMED_OUT_MAX: usize = 1_024;
const LATE_ACK_WINDOW: Duration = Duration::from_secs(10 * 60);

/// The sequence number that a waiter waits for, and a unique ID.
type WaiterKey = (Seq, u64);

/// The pending acknowledgement waits of a peer.
#[derive(Debug, Default)]
pub(super) struct AckWaits {
    waiting: BTreeMap<WaiterKey, Waiter>,
    deadlines: BTreeSet<(Instant, WaiterKey)>,
    /// The members that were live when the latest wait began, sorted by ID.
    live: Arc<[PeerId]>,
    /// Whether any waiter may lack members.
    lacks_members: bool,
    /// The stream that the sequence numbers belong to.
    origin: Option<Origin>,
    /// The latest record that was urgent, which receivers acknowledge without being asked.
    last_urgent: Seq,
    /// The last waiter ID assigned.
    last_id: u64,
    scanned_at: Instant,
    /// Records whose wait timed out.
    timed_out: BTreeMap<Seq, TimedOut>,
}

/// A record whose wait timed out.
#[derive(Debug)]
struct TimedOut {
    started_at: Instant,
    /// When the timeout was reported.
    timed_out_at: Instant,
    missing: BTreeSet<PeerId>,
    log: Arc<AckLog>,
}

#[derive(Debug)]
struct Waiter {
    quorum: Quorum,
    /// The peers that count, or `None` for all.
    targets: Option<Arc<Targets>>,
    /// Whether the caller only queries the current state instead of waiting.
    is_query: bool,
    started_at: Instant,
    deadline: Instant,
    /// The members that were live when the wait began.
    live: Arc<[PeerId]>,
    /// Whether the wait requires all members, and this peer is still meeting them.
    lacks_members: bool,
    /// The members that have not acknowledged yet, if the wait requires all of them.
    outstanding: BTreeSet<PeerId>,
    acks: Vec<(PeerName, Label, Duration)>,
    peers: BTreeSet<PeerId>,
    zones: BTreeSet<Label>,
    reply: oneshot::Sender<AckReport>,
    slot: AckSlot,
}

impl Waiter {
    fn is_satisfied(&self) -> bool {
        let has_peers = match self.quorum.peers {
            Some(peers) => self.peers.len() >= peers,
            // An empty set of live members does not satisfy a wait for all.
            None => self.outstanding.is_empty() && !self.live.is_empty() && !self.lacks_members,
        };
        has_peers && self.zones.len() >= self.quorum.zones
    }

    fn confirm(&mut self, now: Now, peer: PeerId, name: &PeerName, zone: &Label) {
        let counts = self.targets.as_ref().is_none_or(|targets| targets.include(peer, zone));
        if !counts || !self.peers.insert(peer) {
            return;
        }
        self.outstanding.remove(&peer);
        if !zone.as_str().is_empty() {
            self.zones.insert(zone.clone());
        }
        self.acks.push((name.clone(), zone.clone(), now.at.saturating_since(self.started_at)));
    }
}

impl AckWaits {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.timed_out.is_empty()
    }

    /// Starts a wait for the record with sequence number `seq`.
    pub(super) fn begin(&mut self, node: &mut Node, now: Now, seq: Seq, request: AckRequest) {
        self.reset_if_stream_changed(node);
        if self.is_idle() {
            // Discard acknowledgements that accumulated while idle, because their peers may be
            // gone. Those that still count are read below.
            drop(node.take_risen());
        }
        let AckRequest { quorum, targets, record, timeout, is_urgent, reply, slot, .. } = request;
        self.update_live(node);
        let live = targeted(node, &self.live, targets.as_deref());
        let lacks_members = quorum.peers.is_none() && !node.knows_members();
        self.lacks_members |= lacks_members;
        let waiter = Waiter {
            quorum,
            targets,
            is_query: record.is_some(),
            started_at: now.at,
            deadline: request.deadline.unwrap_or(now.at + timeout),
            outstanding: if quorum.peers.is_none() {
                live.iter().copied().filter(|it| !node.displaced_members().contains(it)).collect()
            } else {
                BTreeSet::new()
            },
            live,
            lacks_members,
            acks: Vec::new(),
            peers: BTreeSet::new(),
            zones: BTreeSet::new(),
            reply,
            slot,
        };
        let deadline = waiter.deadline;
        self.last_id += 1;
        let key = (seq, self.last_id);
        self.deadlines.insert((deadline, key));
        self.waiting.insert(key, waiter);
        // Some peers may have acknowledged the record before the wait began.
        for (peer, _) in node.confirmations().filter(|&(_, upto)| upto >= seq) {
            self.confirm(node, now, peer, key..=key);
        }
        self.complete_satisfied(key..=key);
        if is_urgent {
            self.last_urgent = self.last_urgent.max(seq);
        }
        if !self.waiting.is_empty() {
            node.ask_for_confirmations(now, seq > self.last_urgent);
        }
    }

    /// Processes new acknowledgements and expires overdue waits.
    pub(super) fn serve(&mut self, node: &mut Node, now: Now) {
        if self.is_idle() {
            return;
        }
        self.reset_if_stream_changed(node);
        if self.lacks_members {
            self.add_new_members(node);
        }
        for (peer, before, upto) in node.take_risen() {
            let range = (before.next(), 0)..=(upto, u64::MAX);
            self.confirm(node, now, peer, range.clone());
            self.complete_satisfied(range);
            self.confirm_late(node, now, peer, before.next()..=upto);
        }
        let overdue = self.deadlines.iter().take_while(|&&(deadline, _)| deadline <= now.at);
        let overdue: Vec<WaiterKey> = overdue.map(|&(_, key)| key).collect();
        if !overdue.is_empty() {
            let live: BTreeSet<PeerId> = node.confirmations().map(|(peer, _)| peer).collect();
            overdue
                .into_iter()
                .for_each(|key| self.complete(key, |waiter| missing(node, now, &live, waiter)));
        }
        if now.at >= self.scanned_at + SCAN_INTERVAL {
            self.scanned_at = now.at;
            let deadlines = &mut self.deadlines;
            self.waiting.retain(|&key, waiter| {
                let is_waiting = !waiter.reply.is_closed();
                if !is_waiting {
                    deadlines.remove(&(waiter.deadline, key));
                    waiter.slot.0.count(AckResult::Abandoned);
                }
                is_waiting
            });
            let is_retained = |entry: &TimedOut| {
                !entry.missing.is_empty() && now.at < entry.timed_out_at + LATE_ACK_WINDOW
            };
            self.timed_out.retain(|_, entry| is_retained(entry));
            self.remove_departed_members(node);
            if let Some((&(seq, _), oldest)) = self.waiting.first_key_value()
                && now.at >= oldest.started_at + SCAN_INTERVAL
            {
                node.check_unconfirmed_links(now, seq);
            }
        }
        if !self.waiting.is_empty() {
            node.ask_for_confirmations(now, false);
        }
    }

    fn update_live(&mut self, node: &Node) {
        if !self.live.iter().copied().eq(node.confirmations().map(|(peer, _)| peer)) {
            self.live = node.confirmations().map(|(peer, _)| peer).collect();
        }
    }

    /// Extends the waits that began while this peer was joining to the members that it has met.
    fn add_new_members(&mut self, node: &Node) {
        self.update_live(node);
        self.lacks_members = !node.knows_members();
        for waiter in self.waiting.values_mut().filter(|waiter| waiter.lacks_members) {
            let live = targeted(node, &self.live, waiter.targets.as_deref());
            if live != waiter.live {
                waiter.outstanding.extend(live.iter().filter(|peer| !waiter.peers.contains(peer)));
                waiter.live = waiter.outstanding.union(&waiter.peers).copied().collect();
            }
            waiter.lacks_members = self.lacks_members;
        }
        self.complete_satisfied((Seq(0), 0)..=(Seq(u64::MAX), u64::MAX));
    }

    /// Stops waiting for members that have left or were displaced, since they serve no more values.
    fn remove_departed_members(&mut self, node: &Node) {
        if self.waiting.values().all(|waiter| waiter.quorum.peers.is_some()) {
            return;
        }
        let left = node.members().filter(|(_, state)| *state == MemberState::Left);
        let mut left: BTreeSet<PeerId> = left.map(|(member, _)| member.peer()).collect();
        left.extend(node.displaced_members());
        for waiter in self.waiting.values_mut() {
            waiter.outstanding.retain(|peer| !left.contains(peer));
        }
        self.complete_satisfied((Seq(0), 0)..=(Seq(u64::MAX), u64::MAX));
    }

    /// Reports acknowledgements from `peer` for records whose wait has timed out.
    fn confirm_late(&mut self, node: &Node, now: Now, peer: PeerId, range: RangeInclusive<Seq>) {
        let boot = node.origin().boot.0;
        for (seq, entry) in self.timed_out.range_mut(range) {
            if entry.missing.remove(&peer) {
                entry.log.count(AckResult::Late);
                let name = node.name_of(peer).map_or_else(|| peer.to_string(), ToString::to_string);
                let after = now.at.saturating_since(entry.started_at);
                entry.log.emit(|| AckEvent::Late { boot, seq: seq.0, peer: name, after });
            }
        }
    }

    /// Discards all waits if this peer has started a new stream, in which their sequence numbers
    /// are meaningless. Callers see their channels close.
    fn reset_if_stream_changed(&mut self, node: &Node) {
        if self.origin != Some(node.origin()) {
            let last_id = self.last_id;
            *self = Self { origin: Some(node.origin()), last_id, ..Self::default() };
        }
    }

    /// Credits an acknowledgement from `peer` to the waiters in `range`.
    fn confirm(&mut self, node: &Node, now: Now, peer: PeerId, range: RangeInclusive<WaiterKey>) {
        let Some(member) = node.member(peer) else { return };
        for (_, waiter) in self.waiting.range_mut(range) {
            waiter.confirm(now, peer, &member.name, &member.zone);
        }
    }

    fn complete_satisfied(&mut self, range: RangeInclusive<WaiterKey>) {
        let satisfied = self.waiting.range(range).filter(|(_, waiter)| waiter.is_satisfied());
        let satisfied: Vec<WaiterKey> = satisfied.map(|(&key, _)| key).collect();
        satisfied.into_iter().for_each(|key| self.complete(key, |_| Vec::new()));
    }

    fn complete(
        &mut self,
        key: WaiterKey,
        missing: impl FnOnce(&Waiter) -> Vec<(PeerName, Reach)>,
    ) {
        let Some(waiter) = self.waiting.remove(&key) else { return };
        self.deadlines.remove(&(waiter.deadline, key));
        let (is_satisfied, missing) = (waiter.is_satisfied(), missing(&waiter));
        let (boot, seq) = (self.origin.map_or(0, |origin| origin.boot.0), key.0);
        if !waiter.is_query {
            let log = &waiter.slot.0;
            log.count(if is_satisfied { AckResult::Satisfied } else { AckResult::Unconfirmed });
            if !is_satisfied {
                let (seq, lacking) = (seq.0, missing.len());
                crate::log::debug!(boot, seq, lacking, "a record was not acknowledged in time");
                let names = || missing.iter().map(|(peer, _)| peer.to_string()).collect();
                log.emit(|| AckEvent::Unconfirmed { boot, seq, missing: names() });
                if self.timed_out.len() == TIMED_OUT_MAX {
                    self.timed_out.pop_first();
                }
                let entry = self.timed_out.entry(key.0).or_insert_with(|| TimedOut {
                    started_at: waiter.started_at,
                    timed_out_at: waiter.deadline,
                    missing: BTreeSet::new(),
                    log: Arc::clone(log),
                });
                entry.missing.extend(missing.iter().map(|(peer, _)| peer.id()));
            }
        }
        let report = AckReport { boot, seq: seq.0, by: waiter.acks, missing, is_satisfied };
        // The caller may have stopped waiting.
        let _ = waiter.reply.send(report);
    }

    /// Returns the earliest timeout or the next periodic scan, if any wait is pending.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let earliest = self.deadlines.first().map(|&(deadline, _)| deadline);
        earliest.map(|deadline| deadline.min(self.scanned_at + SCAN_INTERVAL))
    }
}

/// Returns those of `live` that `targets` includes.
fn targeted(node: &Node, live: &Arc<[PeerId]>, targets: Option<&Targets>) -> Arc<[PeerId]> {
    let Some(targets) = targets else { return Arc::clone(live) };
    let is_targeted =
        |&peer: &PeerId| node.member(peer).is_some_and(|it| targets.include(peer, &it.zone));
    live.iter().copied().filter(is_targeted).collect()
}

/// Returns the members that were live when the wait began and have not acknowledged, each with
/// its state. A member that this peer has not met yet is named by its ID.
fn missing(
    node: &Node,
    now: Now,
    live: &BTreeSet<PeerId>,
    waiter: &Waiter,
) -> Vec<(PeerName, Reach)> {
    let missing = waiter.live.iter().filter(|peer| !waiter.peers.contains(peer));
    let missing = missing.filter(|peer| !node.displaced_members().contains(peer));
    let reach = |peer| match (live.contains(&peer), node.answers_only_others(peer)) {
        (false, _) => Reach::Down,
        (true, true) => Reach::LinkCut,
        (true, false) => Reach::Live,
    };
    let named = |&peer| Some((node.member(peer)?.name.clone(), reach(peer)));
    let unmet = if waiter.lacks_members { node.unmet_members(now) } else { Vec::new() };
    let unmet =
        unmet.iter().filter_map(|peer| Some((PeerName::new(peer.to_string()).ok()?, Reach::Live)));
    missing.filter_map(named).chain(unmet).collect()
}
