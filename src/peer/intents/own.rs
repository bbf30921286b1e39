//! The intents of this peer's writes: publishes them, awaits their acknowledgements, and resolves
//! them after the records of their commits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::id::{Origin, Seq};
use weft_proto::member::MemberEvent;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::intent::{IntentNote, RESOLVED_RANGES_MAX, Resolution};
use weft_proto::wire::note::{Note, Priority};

use super::Outlet;
use crate::bugs::StalenessBug;
use crate::mailbox::{IntentReply, IntentStep};
use crate::peer::requests::QueuePosition;
use crate::publish::Outgoing;

/// Several retransmissions, but short enough to spend inside a transaction.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// A write that stays open may hang after its commit, so its record is published at this interval.
const OPEN_WRITE_INTERVAL: Duration = Duration::from_secs(30);
/// A new member skips the records from before it has finished joining, which takes a few round trips.
const JOIN_TIME: Duration = Duration::from_millis(500);
/// The shortest time between two visits of all open intents.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// The application's open writes, guards and writes in doubt bound every collection.
#[derive(Default)]
pub(in crate::peer) struct OwnIntents {
    open: BTreeMap<u64, Open>,
    /// The IDs of the intents to publish, for the first time or again.
    unpublished: BTreeSet<u64>,
    /// The first sequence number of each published intent.
    numbers: BTreeSet<Seq>,
    /// The intents to resolve once the publish queue has passed a position.
    ending: VecDeque<(QueuePosition, Range<u64>)>,
    /// Oldest first, each with its intent's ID and its deadline.
    waiters: VecDeque<(u64, Instant, IntentReply)>,
    /// The highest acknowledgement when a wait last timed out, until a higher one arrives.
    unanswered_since: Option<Seq>,
    next_scan: Option<Instant>,
    /// The stream that the sequence numbers belong to.
    origin: Option<Origin>,
}

struct Open {
    record: Outgoing,
    numbers: Option<RangeInclusive<Seq>>,
    opened_at: Instant,
    published_at: Instant,
    /// When to publish it again, for a peer that has joined.
    renew_at: Option<Instant>,
    /// When to publish its invalidation. `None` for a dropped write, which has its own schedule.
    invalidate_at: Option<Instant>,
}

/// The intents that end in one iteration.
#[derive(Default)]
struct Ended {
    numbers: Vec<RangeInclusive<Seq>>,
    /// A copy of one of their records carries the resolution. A peer of 0.1.3 applies it, which
    /// costs nothing right after the commit's record.
    carrier: Option<Outgoing>,
}

impl OwnIntents {
    #[inline]
    pub(in crate::peer) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.unanswered_since.is_none()
    }

    /// Takes the application's steps. `queue_end` must have been read after them.
    pub(in crate::peer) fn accept(
        &mut self,
        steps: Vec<IntentStep>,
        queue_end: QueuePosition,
        now: Instant,
    ) {
        for step in steps {
            match step {
                IntentStep::Open(first, records) => {
                    (first..).zip(records).for_each(|(id, record)| self.add(id, record, now));
                }
                IntentStep::Renew(ids) => self.unpublished.extend(ids),
                IntentStep::Wait(id, reply) => {
                    self.waiters.push_back((id, now + ACK_TIMEOUT, reply));
                }
                IntentStep::Doubt(ids) => {
                    self.open.range_mut(ids).for_each(|(_, open)| open.invalidate_at = None);
                }
                IntentStep::Resolve(ids) => self.ending.push_back((queue_end, ids)),
            }
        }
    }

    fn add(&mut self, id: u64, record: Outgoing, now: Instant) {
        let invalidate_at = Some(now + OPEN_WRITE_INTERVAL);
        self.next_scan = self.next_scan.or(invalidate_at);
        let open = Open {
            record,
            numbers: None,
            opened_at: now,
            published_at: now,
            renew_at: None,
            invalidate_at,
        };
        self.open.insert(id, open);
        self.unpublished.insert(id);
    }

    /// Renews the open intents for a peer that has joined, which may outlive all earlier holders.
    pub(in crate::peer) fn handle_member_event(&mut self, event: &MemberEvent, now: Instant) {
        let has_joined = matches!(event, MemberEvent::Up(_) | MemberEvent::Renamed { .. });
        if !has_joined || self.open.is_empty() || StalenessBug::SkipsJoiners.is_injected() {
            return;
        }
        for open in self.open.values_mut() {
            // An intent's age doubles between renewals, so a deployment causes only a few.
            let age = open.published_at.saturating_since(open.opened_at);
            open.renew_at = Some((open.published_at + age).max(now + JOIN_TIME));
        }
        self.next_scan = self.next_scan.into_iter().chain([now + JOIN_TIME]).min();
    }

    /// Publishes all that is due. Call this after the publish queue has been drained.
    pub(in crate::peer) fn publish(&mut self, outlet: &mut Outlet<'_>) {
        let origin = Some(outlet.node.origin());
        if std::mem::replace(&mut self.origin, origin) != origin {
            // The survivors take over the intents of the previous stream.
            self.open.values_mut().for_each(|open| open.numbers = None);
            self.numbers.clear();
            self.unpublished.extend(self.open.keys());
            self.unanswered_since = self.unanswered_since.map(|_| Seq(0));
        }
        let mut ended = Ended::default();
        self.resolve(outlet, &mut ended);
        if self.next_scan.is_some_and(|due| due <= outlet.now.at) {
            self.scan(outlet);
        }
        while can_publish(outlet.node)
            && let Some(id) = self.unpublished.pop_first()
        {
            self.publish_intent(id, outlet, &mut ended);
        }
        self.publish_resolution(ended, outlet);
        self.answer_waiters(outlet);
    }

    fn resolve(&mut self, outlet: &Outlet<'_>, ended: &mut Ended) {
        let is_early = StalenessBug::ResolvesEarly.is_injected();
        let has_passed = |(position, _): &mut (QueuePosition, Range<u64>)| {
            is_early || outlet.requests.has_passed(*position)
        };
        while let Some((_, ids)) = self.ending.pop_front_if(has_passed) {
            for id in ids {
                self.unpublished.remove(&id);
                if let Some(Open { record, numbers: Some(numbers), .. }) = self.open.remove(&id) {
                    self.end(numbers, record, ended);
                }
            }
        }
        if self.open.is_empty() {
            self.next_scan = None;
        }
    }

    fn end(&mut self, numbers: RangeInclusive<Seq>, record: Outgoing, ended: &mut Ended) {
        self.numbers.remove(numbers.start());
        match ended.numbers.last_mut().filter(|last| last.end().next() == *numbers.start()) {
            Some(last) => *last = *last.start()..=*numbers.end(),
            None => ended.numbers.push(numbers),
        }
        ended.carrier = Some(record);
    }

    /// Invalidates the records of writes that stay open, and queues the renewals that are due.
    fn scan(&mut self, outlet: &mut Outlet<'_>) {
        let now = outlet.now.at;
        for (&id, open) in &mut self.open {
            if open.invalidate_at.is_some_and(|due| due <= now) && outlet.node.has_room() {
                if !StalenessBug::TrustsOpenWrites.is_injected() {
                    outlet.registry.apply_published(&open.record);
                    outlet.publish(&open.record, open.record.note.as_deref());
                }
                open.invalidate_at = Some(now + OPEN_WRITE_INTERVAL);
                // A new number lets receivers forget the intents whose resolutions they missed.
                open.renew_at = Some(now);
            }
            if open.renew_at.take_if(|due| *due <= now).is_some() {
                self.unpublished.insert(id);
            }
        }
        let due = self.open.values().flat_map(|open| [open.renew_at, open.invalidate_at]);
        self.next_scan = due.flatten().min().map(|due| due.max(now + SCAN_INTERVAL));
    }

    fn publish_intent(&mut self, id: u64, outlet: &mut Outlet<'_>, ended: &mut Ended) {
        let Some(open) = self.open.get_mut(&id) else { return };
        let first = outlet.node.last_published().next();
        let note = Note { urgent: true, ..pending_note(&open.record, IntentNote::Open) };
        outlet.publish(&open.record, Some(&note));
        open.published_at = outlet.now.at;
        self.numbers.insert(first);
        if let Some(earlier) = open.numbers.replace(first..=outlet.node.last_published()) {
            let record = open.record.clone();
            self.end(earlier, record, ended);
        }
    }

    fn publish_resolution(&self, ended: Ended, outlet: &mut Outlet<'_>) {
        let Ended { mut numbers, carrier: Some(mut carrier) } = ended else { return };
        carrier.others = Box::default();
        let next = outlet.node.last_published().next();
        let oldest_open = self.numbers.first().copied().unwrap_or(next);
        numbers.retain(|range| *range.end() > oldest_open);
        loop {
            let ranges = numbers.split_off(numbers.len().saturating_sub(RESOLVED_RANGES_MAX));
            let resolution = IntentNote::Resolution(Box::new(Resolution { oldest_open, ranges }));
            outlet.publish(&carrier, Some(&pending_note(&carrier, resolution)));
            if numbers.is_empty() {
                return;
            }
        }
    }

    fn answer_waiters(&mut self, outlet: &mut Outlet<'_>) {
        if self.waiters.is_empty() && self.unanswered_since.is_none() {
            return;
        }
        let Outlet { node, registry, now, .. } = outlet;
        let confirmed = node.confirmations().map(|(_, upto)| upto).max().unwrap_or(Seq(0));
        self.unanswered_since.take_if(|since| *since < confirmed);
        while let Some((id, deadline, reply)) = self.waiters.pop_front() {
            // If the write has ended, dropping the reply closes its channel.
            let Some(open) = self.open.get(&id) else { continue };
            let is_confirmed = open.numbers.as_ref().is_some_and(|it| *it.end() <= confirmed);
            // The caller may have stopped waiting, so the results of `send` do not matter.
            if is_confirmed && !self.unpublished.contains(&id) {
                let _ = reply.send(Ok(()));
            } else if deadline <= now.at {
                self.unanswered_since = Some(confirmed);
                let names = node.confirmations().filter_map(|(peer, _)| node.name_of(peer));
                let _ = reply.send(Err(names.map(ToString::to_string).collect()));
            } else {
                self.waiters.push_front((id, deadline, reply));
                node.ask_for_confirmations(*now, false);
                break;
            }
        }
        registry.mailbox().intents.is_unanswered.store(self.unanswered_since.is_some(), Relaxed);
    }

    /// Returns when [`publish`](Self::publish) next has work that no packet or step announces.
    #[inline]
    pub(in crate::peer) fn deadline(&self, node: &Node) -> Option<Instant> {
        if self.open.is_empty() {
            return None;
        }
        let waiter = self.waiters.front().map(|&(_, deadline, _)| deadline);
        let is_ready = !self.unpublished.is_empty() && can_publish(node);
        [waiter, self.next_scan, is_ready.then_some(Instant::ZERO)].into_iter().flatten().min()
    }
}

/// Intents may exceed the send window as high-priority records do, so a burst does not delay them.
fn can_publish(node: &Node) -> bool {
    node.live_members() > 0 && node.has_room_for(Priority::High)
}

fn pending_note(record: &Outgoing, intent: IntentNote) -> Note {
    let note = record.note.as_deref().cloned().unwrap_or_default();
    Note { intent: Some(intent), urgent: false, trace: None, ..note }
}
