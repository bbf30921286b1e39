//! Checks acknowledgements and graceful leaves: a peer that is reported to have applied a record
//! must have applied it.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proto::id::{Origin, Seq};
use weft_proto::range_set::RangeSet;

use super::{Judge, Known};
use crate::ops::{Ack, Acks};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// The minimum latency of a packet.
const TRAVEL_LEAST: Duration = Duration::from_micros(100);

impl Judge {
    /// Checks that a wait was for a record that exists, and that it covered everything up to
    /// `head`, the publisher's latest record when the wait began.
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

    /// Checks the result of a wait for acknowledgements.
    ///
    /// It must include the requested numbers of peers and zones, and each of those peers must have
    /// applied the records or flushed what they affected. If the write targeted `only_zone`, no
    /// peer outside that zone may count. The check is skipped if the writer has been renamed since.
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
        // An acknowledgement takes time to arrive, so a flush after it was sent cannot justify it.
        let then = sim.now().saturating_sub(TRAVEL_LEAST);
        let nothing = RangeSet::new();
        let has_all = |&life: &PeerAt| {
            let known = &self.known[life.0];
            let applied = known.applied.get(&origin).unwrap_or(&nothing);
            applied.gaps(1, upto).all(|gap| self.missed(known, writes, gap, then) == 0)
        };
        let life_of = |ack: &Ack| {
            let lives = (0..self.known.len()).map(PeerAt);
            // After a name conflict, the process that lost has a suffix on its name.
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

    /// Checks that another peer has all records of a process that left with confirmation.
    pub(super) fn left_confirmed(&mut self, sim: &Sim, at: PeerAt) {
        let origin = sim.node(at).origin();
        let Some(writes) = self.streams.get(&origin) else { return };
        let nothing = RangeSet::new();
        let has_all = |known: &Known| {
            let applied = known.applied.get(&origin).unwrap_or(&nothing);
            let mut gaps = applied.gaps(1, writes.len() as u64);
            gaps.all(|gap| self.missed(known, writes, gap, sim.now()) == 0)
        };
        // That peer may have crashed since, so dead processes count too.
        let mut others = self.known.iter().enumerate().filter(|&(other, _)| other != at.0);
        if !others.any(|(_, known)| has_all(known)) {
            self.find(sim, &format!("{at:?} left as confirmed, but no peer has all its records"));
        }
    }
}
