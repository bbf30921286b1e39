//! A model of three candidates around the production [`Machine`]: their streams and logs, the
//! replicated cursor, a network that partitions, and a target that fails.

use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;

use super::checker::{Checker, PEERS, PREFIX, Position, RecordId, Subject};
use crate::sink::change::{Change, Gap};
use crate::sink::event::Event;
use crate::sink::machine::{Machine, OnGap, Rules};
use crate::sink::target::{Accepts, Batch, Receipt, SinkInfo};
use crate::sink::work::Item;

const STEP: Duration = Duration::from_millis(20);
const STEPS_WITH_FAULTS: usize = 600;
/// Covers the longest backoff and the replay of every record, in batches of one.
const STEPS_TO_SETTLE_MAX: usize = 20_000;
const REFUSED_KEY: &[u8] = b"p:13";

/// A mistake in the use of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    SavesBeforeDelivery,
    StartsAtHeadWithoutCursor,
    IgnoresFailures,
    OmitsSecondDelete,
}

/// How often the situations of interest occurred.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) saves: u64,
    pub(super) saves_with_two_active: u64,
    pub(super) crashes_in_flight: u64,
    pub(super) restarts_without_cursor: u64,
    pub(super) missed: u64,
    pub(super) refusals: u64,
}

#[derive(Default)]
struct Peer {
    is_down: bool,
    started_at: usize,
    side: bool,
    /// The records that this peer has applied, and those that its log lacks.
    applied: Position,
    floor: Position,
    /// This replica's cursor, with the time of its write by a skewed clock.
    saved: Option<(usize, Position)>,
    term: Option<Term>,
}

struct Term {
    machine: Machine<Position>,
    position: Position,
    stage: Stage,
}

/// The next action of a driver. A crash can fall between any two.
enum Stage {
    Poll,
    Read,
    Send(Batch),
    Acknowledge(Batch, Receipt, bool),
    Save(Position),
}

pub(super) struct World<'a> {
    rng: Rng,
    step: usize,
    rules: Rules,
    bug: Option<Bug>,
    streams: [Vec<Subject>; PEERS],
    peers: [Peer; PEERS],
    /// The probability that the target fails on an item.
    failure_rate: f64,
    checker: Checker,
    coverage: &'a mut Coverage,
}

impl<'a> World<'a> {
    pub(super) fn new(seed: u64, bug: Option<Bug>, coverage: &'a mut Coverage) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (accepts, on_gap) = [
            (Accepts::Keys, OnGap::Alert),
            (Accepts::KeysAndPrefixes, OnGap::Alert),
            (Accepts::KeysAndPrefixes, OnGap::Clear),
            (Accepts::Events, OnGap::Alert),
        ][(seed % 4) as usize];
        let sink = SinkInfo::new("model", accepts).prefix(PREFIX).batch_items_max(rng.usize(1..9));
        let second_delete =
            (accepts != Accepts::Events && rng.bool()).then(|| STEP * rng.u32(1..99));
        let mut rules = Rules { namespace: "pages".to_owned(), sink, on_gap, second_delete };
        rules.second_delete.take_if(|_| bug == Some(Bug::OmitsSecondDelete));
        let checker = Checker::new(second_delete);
        let (streams, peers) = Default::default();
        Self { rng, step: 0, rules, bug, streams, peers, failure_rate: 0.0, checker, coverage }
    }

    /// Runs with random faults, crashing the active peers at step `crash_at`, and then without.
    pub(super) fn run(mut self, crash_at: Option<usize>) -> Result<(), String> {
        while self.step < STEPS_WITH_FAULTS {
            self.publish();
            self.inject_fault();
            for index in 0..PEERS {
                if crash_at == Some(self.step) && self.peers[index].term.is_some() {
                    self.crash(index);
                }
            }
            self.advance()?;
        }
        self.failure_rate = 0.0;
        for index in 0..PEERS {
            self.restart(index);
            self.peers[index].side = false;
        }
        let heads = self.checker.heads();
        for _ in 0..STEPS_TO_SETTLE_MAX {
            self.advance()?;
            if self.peers.iter().all(|peer| peer.saved.is_some_and(|(_, saved)| saved == heads)) {
                return Ok(());
            }
        }
        Err("the saved cursor never reached the last record".to_owned())
    }

    fn now(&self) -> Duration {
        STEP * self.step as u32
    }

    fn publish(&mut self) {
        let index = self.rng.usize(..PEERS);
        if self.peers[index].is_down || self.rng.f64() > 0.3 {
            return;
        }
        let subject = match self.rng.u8(..20) {
            0 => Subject::Unknown,
            1 => Subject::Prefix(self.rng.u8(1..10).to_string()),
            2..6 => Subject::Foreign,
            _ => Subject::Key(self.rng.u8(..60).to_string()),
        };
        self.streams[index].push(subject.clone());
        self.checker.published(index, subject);
    }

    fn inject_fault(&mut self) {
        let index = self.rng.usize(..PEERS);
        match self.rng.u16(..400) {
            0..3 => self.crash(index),
            3..12 => self.restart(index),
            12..17 => self.peers[index].side ^= true,
            17..22 => self.failure_rate = [0.0, 0.0, 0.2, 1.0][self.rng.usize(..4)],
            22 => self.peers[index].floor = self.peers[index].applied,
            23 if self.rng.bool() => (0..PEERS).for_each(|index| self.crash(index)),
            _ => {}
        }
    }

    fn crash(&mut self, index: usize) {
        let peer = std::mem::take(&mut self.peers[index]);
        let is_in_flight =
            |term: Term| matches!(term.stage, Stage::Send(_) | Stage::Acknowledge(..));
        self.coverage.crashes_in_flight += u64::from(peer.term.is_some_and(is_in_flight));
        self.peers[index] = Peer { is_down: true, side: peer.side, ..Peer::default() };
    }

    fn restart(&mut self, index: usize) {
        if self.peers[index].is_down {
            // A joining peer may skip the records before it.
            let floor = if self.rng.bool() { self.checker.heads() } else { [0; PEERS] };
            let (started_at, side) = (self.step, self.peers[index].side);
            self.peers[index] = Peer { started_at, side, floor, applied: floor, ..Peer::default() };
        }
    }

    fn advance(&mut self) -> Result<(), String> {
        self.step += 1;
        let heads = self.checker.heads();
        for (index, head) in heads.into_iter().enumerate() {
            if self.peers[index].is_down {
                continue;
            }
            self.peers[index].applied[index] = head;
            let other = self.rng.usize(..PEERS);
            if self.reaches(index, other) {
                let Peer { applied, saved, .. } = self.peers[other];
                let peer = &mut self.peers[index];
                peer.applied = std::array::from_fn(|at| peer.applied[at].max(applied[at]));
                peer.saved = peer.saved.max(saved);
            }
            // Peers notice changes of membership late, and at different times.
            if self.rng.u8(..10) == 0 {
                self.elect(index);
            }
            if let Some(mut term) = self.peers[index].term.take() {
                let stage = std::mem::replace(&mut term.stage, Stage::Poll);
                let next = self.drive(index, &mut term, stage);
                term.stage = next.map_err(|error| format!("step {}: {error}", self.step))?;
                self.peers[index].term = Some(term);
            }
        }
        Ok(())
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.peers[to].is_down && self.peers[from].side == self.peers[to].side
    }

    fn elect(&mut self, index: usize) {
        let live = (0..PEERS).filter(|&other| self.reaches(index, other));
        let is_elected = live.min_by_key(|&other| self.peers[other].started_at) == Some(index);
        let peer = &mut self.peers[index];
        if !is_elected {
            peer.term = None;
        } else if peer.term.is_none() {
            let mut machine = Machine::new(self.rules.clone(), self.rng.u64(..));
            let position = peer.saved.map(|(_, position)| position).unwrap_or_else(|| {
                self.coverage.restarts_without_cursor += u64::from(peer.started_at > 0);
                machine.handle_change(Change::Gap(Gap::NoCursor));
                let skips = self.bug == Some(Bug::StartsAtHeadWithoutCursor);
                if skips { peer.applied } else { [0; PEERS] }
            });
            peer.term = Some(Term { machine, position, stage: Stage::Read });
        }
    }

    fn drive(&mut self, index: usize, term: &mut Term, stage: Stage) -> Result<Stage, String> {
        let now = self.now();
        match stage {
            Stage::Poll => {
                // A driver sleeps until the deadline, so the machine gets no call before it.
                if term.machine.deadline().is_some_and(|deadline| deadline <= now) {
                    if let Some(position) = term.machine.poll_save(now) {
                        return Ok(Stage::Save(position));
                    }
                    return Ok(term.machine.poll_batch(now).map_or(Stage::Poll, Stage::Send));
                }
                if term.machine.has_capacity() {
                    return Ok(Stage::Read);
                }
            }
            Stage::Read => {
                while term.machine.has_capacity() && self.rng.u8(..12) > 0 {
                    self.read(index, term);
                }
                term.machine.handle_cursor(term.position);
                if self.bug == Some(Bug::SavesBeforeDelivery) {
                    return Ok(Stage::Save(term.position));
                }
            }
            Stage::Send(batch) => {
                let mut receipt = Receipt::default();
                let is_ok = self.apply(&batch, &mut receipt)?;
                return Ok(Stage::Acknowledge(batch, receipt, is_ok));
            }
            Stage::Acknowledge(batch, receipt, is_ok) => {
                let is_ok = is_ok || self.bug == Some(Bug::IgnoresFailures);
                let outcome = term.machine.handle_attempt(now, batch, receipt, is_ok);
                self.coverage.refusals += outcome.refused.len() as u64;
            }
            Stage::Save(position) => {
                self.checker.check_covered(position)?;
                self.peers[index].saved = Some((self.step + 40 * index, position));
                self.coverage.saves += 1;
                let has_rival = self.peers.iter().any(|peer| peer.term.is_some());
                self.coverage.saves_with_two_active += u64::from(has_rival);
            }
        }
        Ok(Stage::Poll)
    }

    /// Passes the next record of a random stream to the machine.
    fn read(&mut self, index: usize, term: &mut Term) {
        let (stream, peer) = (self.rng.usize(..PEERS), &self.peers[index]);
        let at = term.position[stream];
        if at >= peer.applied[stream] {
            return;
        }
        term.position[stream] += 1;
        let (id, accepts) = (format!("{stream}-{at}"), self.rules.sink.accepts);
        let (change, may_alert) = match &self.streams[stream][at] {
            _ if at < peer.floor[stream] => {
                self.coverage.missed += 1;
                (Change::Gap(Gap::Missed(id)), true)
            }
            Subject::Foreign => return,
            _ if accepts == Accepts::Events => {
                (Change::Event(Event::new(id, "pages", "key", None, [].into())), false)
            }
            Subject::Key(key) => (Change::Key(key.clone().into()), false),
            Subject::Prefix(text) => {
                (Change::Prefix(text.clone().into()), accepts == Accepts::Keys)
            }
            Subject::Unknown => (Change::Gap(Gap::Unnamed), true),
        };
        let is_gap = term.machine.handle_change(change).is_some();
        if is_gap && may_alert && self.rules.on_gap == OnGap::Alert && accepts != Accepts::Events {
            self.checker.alerted((stream, at));
        }
    }

    /// Applies a batch to the target, which can fail before or after any item.
    fn apply(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<bool, String> {
        let (now, items) = (self.now(), Item::all(batch.clone()));
        if !(1..=self.rules.sink.batch_items_max).contains(&items.len()) {
            return Err(format!("a batch has {} items", items.len()));
        }
        let has_receipts = self.rng.bool();
        for (index, item) in items.iter().enumerate() {
            if self.rng.f64() < self.failure_rate {
                return Ok(false);
            }
            let is_refused = item.name() == REFUSED_KEY;
            match item {
                Item::Key(key) => self.checker.deleted(now, key, false, is_refused)?,
                Item::Prefix(prefix) => self.checker.deleted(now, prefix, true, false)?,
                Item::Event(event) => {
                    record_of(event).map_or(Ok(()), |id| self.checker.appended(now, id))?;
                }
            }
            if is_refused {
                receipt.refuse(index, "too long");
            } else if has_receipts {
                receipt.accept(index);
            }
        }
        Ok(self.rng.f64() >= self.failure_rate)
    }
}

/// Returns the record that an event carries, or that a gap event reports.
fn record_of(event: &Event) -> Option<RecordId> {
    let json: Value = serde_json::from_str(event.json()).ok()?;
    let field = if event.kind() == "gap" { "reason" } else { "id" };
    let (stream, index) = json[field].as_str()?.split_once('-')?;
    Some((stream.parse().ok()?, index.parse().ok()?))
}
