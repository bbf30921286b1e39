//! The open intents of other peers, and the rounds of invalidations for a writer that has stopped.
//!
//! No survivor can know which others hold an intent, so each has a turn. The first to publish a round
//! spares the others, which see its record before their turns come.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::Arrival;
use weft_proto::id::{KeyHash, KeyHasher, Namespace, Origin, PeerId, Seq};
use weft_proto::node::Node;
use weft_proto::rng::mix;
use weft_proto::time::Instant;
use weft_proto::wire::batch::{Records, Run};
use weft_proto::wire::intent::{IntentNote, Resolution, Round};
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

use super::Outlet;
use crate::bugs::{StalenessBug, limited};
use crate::log;
use crate::publish::{OtherKey, Outgoing};
use crate::registry::{DOUBT_ROUNDS, widened};
use crate::types::NAMESPACES_MAX;

/// The memory for the intents of all writers: about 100,000 keys. Beyond it, a writer's further
/// intents in a namespace become one for the whole namespace.
const BYTES_MAX: usize = 32 << 20;
/// The resolutions per writer that are kept for intents that may still arrive. A lost packet is
/// repaired before many writes end, and forgetting one only costs the rounds of a finished write.
const EARLY_RESOLUTIONS_MAX: usize = 64;
/// The delay of a turn grows by eight of these each time that its rank doubles: a quarter of a second
/// for the second survivor, and two and a half for the thousandth.
const TURN_STEP: Duration = Duration::from_millis(32);
/// How much earlier than this peer another may have learned that a writer has stopped.
const VERDICT_SPREAD: Duration = Duration::from_secs(2);
/// The reason of a round whose intent has none.
const REASON: &str = "the writer stopped during a write";

#[derive(Default)]
pub(in crate::peer) struct HeldIntents {
    writers: BTreeMap<Origin, Writer>,
    bytes: usize,
    next_round: Option<Instant>,
}

struct Writer {
    /// Every intent below this number has ended.
    oldest_open: Seq,
    /// Later intents that have ended, and of which some may not have arrived. The newest is last.
    resolved_early: VecDeque<RangeInclusive<Seq>>,
    intents: BTreeMap<Seq, Held>,
    /// Stands for the intents of a namespace that did not fit, of which this is the latest.
    overflows: BTreeMap<Namespace, (Seq, Held)>,
    /// This peer's delay, while the writer is down, has left or has been replaced.
    turn: Option<Duration>,
}

struct Held {
    record: Outgoing,
    /// When this peer had both the intent and the verdict on its writer.
    since: Instant,
    /// The index of the next of the [`DOUBT_ROUNDS`].
    round: usize,
}

impl Held {
    fn due(&self, turn: Duration) -> Option<Instant> {
        Some(self.since + turn + Duration::from_secs(*DOUBT_ROUNDS.get(self.round)?))
    }

    fn bytes(&self) -> usize {
        // The nodes of a tree may be less than half full.
        2 * size_of::<(Seq, Self)>() + self.record.heap_bytes()
    }
}

impl Writer {
    /// Returns each intent with the number that its rounds name, in the order of the application.
    fn all(&mut self) -> impl Iterator<Item = (Seq, &mut Held)> {
        let overflows = self.overflows.values_mut().map(|(_, held)| (Seq(0), held));
        overflows.chain(self.intents.iter_mut().map(|(seq, held)| (*seq, held)))
    }

    fn is_empty(&self) -> bool {
        self.intents.is_empty() && self.overflows.is_empty()
    }

    fn has_finished(&mut self) -> bool {
        self.turn.is_some() && self.all().all(|(_, held)| held.round == DOUBT_ROUNDS.len())
    }
}

impl HeldIntents {
    /// Handles a received run that has an intent note, and whose first record is number `first`.
    pub(in crate::peer) fn receive(
        &mut self,
        (arrival, first): (&Arrival, Seq),
        run: &Run<'_>,
        (node, hasher): (&Node, &KeyHasher),
        now: Instant,
    ) {
        let origin = arrival.origin;
        match run.note.as_ref().and_then(|note| note.intent.as_ref()) {
            // The history that a warm restart catches up on has had its rounds.
            Some(IntentNote::Open)
                if node.is_live_origin(origin) || !node.is_past(origin, first) =>
            {
                for (seq, record) in (first.0..).zip(records_of(run, hasher)) {
                    self.hold(origin, Seq(seq), Held { record, since: now, round: 0 }, node);
                }
            }
            Some(IntentNote::Resolution(resolution)) => self.resolve(origin, resolution, node),
            Some(IntentNote::Round(round)) => self.skip(round, run.namespace, now),
            _ => {}
        }
    }

    fn writer(&mut self, origin: Origin, node: &Node) -> &mut Writer {
        self.writers.entry(origin).or_insert_with(|| Writer {
            oldest_open: Seq(0),
            resolved_early: VecDeque::new(),
            intents: BTreeMap::new(),
            overflows: BTreeMap::new(),
            turn: (!node.is_live_origin(origin)).then(|| turn(node, origin)),
        })
    }

    fn hold(&mut self, origin: Origin, seq: Seq, mut held: Held, node: &Node) {
        let bytes = held.bytes();
        if self.bytes + bytes > limited(BYTES_MAX) && self.next_round.is_none() {
            self.forget(|_, writer| writer.has_finished());
        }
        let fits = self.bytes + bytes <= limited(BYTES_MAX);
        let writer = self.writer(origin, node);
        // Its resolution has overtaken it.
        if seq < writer.oldest_open && !StalenessBug::IgnoresOldestOpen.is_injected()
            || writer.resolved_early.iter().any(|range| range.contains(&seq))
        {
            return;
        }
        let due = writer.turn.and_then(|turn| held.due(turn));
        if fits {
            let replaced = writer.intents.insert(seq, held);
            self.bytes += bytes - replaced.map_or(0, |held| held.bytes().min(bytes));
        } else if let Some((latest, _)) = writer.overflows.get_mut(&held.record.namespace) {
            *latest = seq.max(*latest);
        } else if writer.overflows.len() < NAMESPACES_MAX {
            held.record = widened(held.record);
            writer.overflows.insert(held.record.namespace.clone(), (seq, held));
        }
        self.next_round = self.next_round.into_iter().chain(due).min();
    }

    fn resolve(&mut self, origin: Origin, resolution: &Resolution, node: &Node) {
        if StalenessBug::IgnoresResolutions.is_injected() {
            return;
        }
        let writer = self.writer(origin, node);
        let oldest_open = writer.oldest_open.max(resolution.oldest_open);
        writer.oldest_open = oldest_open;
        writer.overflows.retain(|_, (latest, _)| *latest >= oldest_open);
        let ended = writer.intents.extract_if(..oldest_open, |_, _| true);
        let mut freed: usize = ended.map(|(_, held)| held.bytes()).sum();
        writer.resolved_early.retain(|range| *range.end() >= oldest_open);
        for range in &resolution.ranges {
            let mut count = 0;
            for (_, held) in writer.intents.extract_if(range.clone(), |_, _| true) {
                freed += held.bytes();
                count += 1;
            }
            // A group also counts as incomplete, because it has one intent for several numbers.
            let is_incomplete = count <= range.end().0 - range.start().0;
            if is_incomplete && !StalenessBug::ForgetsEarlyResolutions.is_injected() {
                if writer.resolved_early.len() == EARLY_RESOLUTIONS_MAX {
                    writer.resolved_early.pop_front();
                }
                writer.resolved_early.push_back(range.clone());
            }
        }
        self.bytes -= freed;
    }

    /// Skips a round that another survivor has published.
    fn skip(&mut self, round: &Round, namespace: &str, now: Instant) {
        let writer = self.writers.get_mut(&round.writer).filter(|writer| writer.turn.is_some());
        let held = writer.and_then(|writer| match round.intent {
            Seq(0) => Some(&mut writer.overflows.get_mut(&Namespace::new(namespace).ok()?)?.1),
            seq => writer.intents.get_mut(&seq),
        });
        let index = usize::from(round.index);
        let (Some(held), Some(&seconds)) = (held, DOUBT_ROUNDS.get(index)) else { return };
        // Two clocks differ by less than a quarter. A round that is earlier still belongs to another
        // verdict, for example from beyond a partition, when the writer was still running.
        let is_timely = now + VERDICT_SPREAD >= held.since + Duration::from_secs(seconds) * 3 / 4;
        if is_timely && !StalenessBug::EveryHolderPublishes.is_injected() {
            held.round = held.round.max(index + 1);
        }
    }

    /// Starts the rounds of the writers that have stopped, and ends those of any that have returned.
    pub(in crate::peer) fn update_members(&mut self, node: &Node, now: Instant) {
        // A verdict may be false, so intents outlast it for as long as their stream does.
        self.forget(|origin, writer| {
            let is_over = writer.is_empty() || writer.has_finished() && !node.tracks(origin);
            is_over && !node.is_live_origin(origin)
        });
        for (&origin, writer) in &mut self.writers {
            if node.is_live_origin(origin) {
                let was_stopped = writer.turn.take().is_some();
                if was_stopped && StalenessBug::VerdictResolves.is_injected() {
                    self.bytes -= writer.intents.values().map(Held::bytes).sum::<usize>();
                    writer.intents.clear();
                }
            } else if writer.turn.is_none() {
                writer.turn = Some(turn(node, origin));
                for (_, held) in writer.all() {
                    held.since = now;
                    held.round = 0;
                }
                self.next_round = Some(now);
            }
        }
    }

    fn forget(&mut self, mut is_over: impl FnMut(Origin, &mut Writer) -> bool) {
        for (_, writer) in self.writers.extract_if(.., |&origin, writer| is_over(origin, writer)) {
            self.bytes -= writer.intents.values().map(Held::bytes).sum::<usize>();
        }
    }

    /// Returns when [`publish_rounds`](Self::publish_rounds) has work, if the send window is open.
    #[inline]
    pub(in crate::peer) const fn next_round(&self) -> Option<Instant> {
        self.next_round
    }

    /// Applies and publishes the rounds that are due.
    pub(in crate::peer) fn publish_rounds(&mut self, outlet: &mut Outlet<'_>) {
        let now = outlet.now.at;
        self.next_round = None;
        for (&origin, writer) in &mut self.writers {
            let Some(turn) = writer.turn else { continue };
            let mut first_rounds = 0;
            for (intent, held) in writer.all() {
                if held.due(turn).is_some_and(|due| due <= now) && outlet.node.has_room() {
                    // The cast is lossless, because there are few rounds.
                    let round = Round { writer: origin, intent, index: held.round as u8 };
                    publish_round(&held.record, round, outlet);
                    first_rounds += usize::from(held.round == 0);
                    held.round += 1;
                }
                self.next_round = self.next_round.into_iter().chain(held.due(turn)).min();
            }
            if first_rounds > 0 {
                let name = outlet.node.name_of(origin.peer).map(ToString::to_string);
                log::info!(
                    peer = name,
                    writes = first_rounds,
                    "a peer stopped during writes; invalidating their keys in its place"
                );
            }
        }
    }
}

fn publish_round(record: &Outgoing, round: Round, outlet: &mut Outlet<'_>) {
    let mut note = record.note.as_deref().cloned().unwrap_or_default();
    note.reason.get_or_insert_with(|| REASON.into());
    note.intent = Some(IntentNote::Round(Box::new(round)));
    let node = &*outlet.node;
    if note.targets.as_ref().is_none_or(|it| it.include(node.origin().peer, &node.config().zone)) {
        outlet.registry.apply_published(record);
    }
    outlet.publish(record, Some(&note));
}

/// Returns this peer's delay after each round of `writer` is due.
///
/// It grows with the logarithm of the peer's rank, so that it is short in any mesh, and few holders
/// share the earliest turn even if the leading peers hold nothing.
fn turn(node: &Node, writer: Origin) -> Duration {
    let score = |peer: PeerId| mix(peer.0 ^ mix(writer.peer.0));
    let own = score(node.origin().peer);
    let ahead = node.confirmations().filter(|&(peer, _)| score(peer) < own).count();
    if ahead > 0 && StalenessBug::OnlyFirstRankPublishes.is_injected() {
        return Duration::from_hours(1);
    }
    // The cast widens.
    TURN_STEP * (ahead as u128 + 1).saturating_pow(8).ilog2()
}

/// Returns the invalidations that a run of intents stands for. A group is one.
fn records_of(run: &Run<'_>, hasher: &KeyHasher) -> Vec<Outgoing> {
    use RecordKind::{Lease, Message, Push, Value};
    let (Ok(namespace), Some(note)) = (Namespace::new(run.namespace), &run.note) else {
        return Vec::new();
    };
    if matches!(run.kind, Lease | Message | Push | Value) {
        return Vec::new();
    }
    let mut keys: Vec<OtherKey> = Vec::with_capacity(run.records.len());
    run.records.for_each_hash(hasher, |hash| keys.push((hash, None)));
    if let Records::Texts(texts) = &run.records {
        keys.iter_mut().zip(texts).for_each(|(key, text)| key.1 = Some(text[..].into()));
    }
    let kept = Note { intent: None, urgent: false, group: false, ..note.clone() };
    let kept = (kept != Note::default()).then(|| Arc::new(kept));
    let plain =
        Outgoing { kind: run.kind, note: kept, ..Outgoing::plain_key(namespace, KeyHash(0)) };
    let mut keys = keys.into_iter();
    let mut records = Vec::new();
    while let Some((hash, text)) = keys.next() {
        let others = if note.group { keys.by_ref().collect() } else { Box::default() };
        records.push(Outgoing { hash, text, others, ..plain.clone() });
    }
    records
}
