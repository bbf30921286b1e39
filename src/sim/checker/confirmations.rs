//! Confirmations: whether those who are said to have a record had it.
//!
//! In: what a writer, or a process that leaves, was told. Out: a finding where that was not so.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proto::id::{Origin, Seq};
use weft_proto::range_set::RangeSet;

use super::{Judge, Known};
use crate::ops::{Ack, Acks};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// No packet arrives sooner.
const TRAVEL_LEAST: Duration = Duration::from_micros(100);

impl Judge {
    /// Checks that a wait was for a record that exists, and that it covered everything up to `head`,
    /// the publisher's latest record when the wait began.
    pub(in crate::sim) fn awaited(
        &mut self,
        sim: &Sim,
        at: PeerAt,
        acks: &Acks,
        (origin, head): (Origin, Seq),
    ) {
        let issued = self.streams.get(&origin).map_or(0, |writes| writes.len() as u64);
        if origin.boot.0 == acks.boot && !(head.0..=issued).contains(&acks.seq) {
            let (seq, head) = (acks.seq, head.0);
            self.find(sim, &format!("{at:?} waited for record {seq}, outside {head}..={issued}"));
        }
    }

    /// Somebody was told who has applied a record: as many peers as it wanted, in as many zones, and each
    /// of them has, or has dropped what it touched. A peer that took another name since is not asked after.
    /// Where `only` the peers in one zone were told, nobody else counts.
    pub(in crate::sim) fn acked(
        &mut self,
        sim: &Sim,
        at: PeerAt,
        acks: &Acks,
        (peers, zones): (Option<usize>, usize),
        only: Option<&str>,
    ) {
        let origin = sim.node(at).origin();
        let Some(writes) = self.streams.get(&origin).filter(|_| origin.boot.0 == acks.boot) else {
            return;
        };
        let upto = acks.seq.min(writes.len() as u64);
        // What a peer says has travelled; what it flushed meanwhile does not make it true.
        let then = sim.now().saturating_sub(TRAVEL_LEAST);
        let nothing = RangeSet::new();
        let has_all = |&life: &PeerAt| {
            let known = &self.known[life.0];
            let applied = known.applied.get(&origin).unwrap_or(&nothing);
            applied.gaps(1, upto).all(|gap| self.missed(known, writes, gap, then) == 0)
        };
        let life_of = |ack: &Ack| {
            let lives = (0..self.known.len()).map(PeerAt);
            // Where two processes had one name, the one that gave way has something behind it since.
            let had_name = |name: &str| {
                name.strip_prefix(&*ack.peer)
                    .is_some_and(|more| more.is_empty() || more.starts_with('~'))
            };
            let mut lives = lives.filter(|&life| had_name(sim.node(life).config().name.as_str()));
            lives.find(has_all)
        };
        let (mut names, mut places) = (BTreeSet::new(), BTreeSet::new());
        for ack in &acks.by {
            let Some(life) = life_of(ack) else {
                let (peer, seq) = (&ack.peer, acks.seq);
                let text =
                    format!("{at:?} got an ack for {seq} from {peer}, which is missing records");
                return self.find(sim, &text);
            };
            names.insert(&ack.peer);
            places.insert(sim.node(life).config().zone.as_str());
        }
        if let Some(only) = only.filter(|only| places.iter().any(|place| place != only)) {
            let text = format!("{at:?} targeted zone {only} but counted other zones: {acks:?}");
            self.find(sim, &text);
        }
        places.remove("");
        if names.len() < peers.unwrap_or(0) || places.len() < zones {
            let text = format!("{at:?} required {peers:?} acks in {zones} zones but got {acks:?}");
            self.find(sim, &text);
        }
    }

    /// A process has left, and was told that somebody has all that it published.
    pub(super) fn left_confirmed(&mut self, sim: &Sim, at: PeerAt) {
        let origin = sim.node(at).origin();
        let Some(writes) = self.streams.get(&origin) else { return };
        let nothing = RangeSet::new();
        let has_all = |known: &Known| {
            let applied = known.applied.get(&origin).unwrap_or(&nothing);
            let mut gaps = applied.gaps(1, writes.len() as u64);
            gaps.all(|gap| self.missed(known, writes, gap, sim.now()) == 0)
        };
        // A peer that has it may have died since.
        let mut others = self.known.iter().enumerate().filter(|&(other, _)| other != at.0);
        if !others.any(|(_, known)| has_all(known)) {
            self.find(sim, &format!("{at:?} left as confirmed, but no peer has all its records"));
        }
    }
}
