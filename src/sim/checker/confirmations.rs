//! Checks acknowledgements and graceful leaves: a peer that is reported to have applied a record
//! must have applied it.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proto::id::{Origin, Seq};
use weft_proto::range_set::RangeSet;

use super::{Checker, PeerState};
use crate::ops::{Ack, Acks};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// The minimum latency of a packet.
const LATENCY_MIN: Duration = Duration::from_micros(100);

impl Checker {
    /// Checks that a wait was for a record that exists, and that it covered everything up to
    /// `head`, the publisher's latest record when the wait began.
    pub(in crate::sim) fn check_awaited_seq(
        &mut self,
        sim: &Sim,
        publisher: PeerAt,
        acks: &Acks,
        (origin, head): (Origin, Seq),
    ) {
        let issued = self.streams.get(&origin).map_or(0, |writes| writes.len() as u64);
        if origin.boot.0 == acks.boot && !(head.0..=issued).contains(&acks.seq) {
            let (seq, head) = (acks.seq, head.0);
            self.report(
                sim,
                &format!("{publisher:?} waited for record {seq}, outside {head}..={issued}"),
            );
        }
    }

    /// Checks the result of a wait for acknowledgements.
    ///
    /// It must include the requested numbers of peers and zones, and each of those peers must have
    /// applied the records or flushed what they affected. If the write targeted `only_zone`, no
    /// peer outside that zone may count. The check is skipped if the writer has been renamed since.
    pub(in crate::sim) fn check_acks(
        &mut self,
        sim: &Sim,
        publisher: PeerAt,
        acks: &Acks,
        (peers, zones): (Option<usize>, usize),
        only_zone: Option<&str>,
    ) {
        let origin = sim.node(publisher).origin();
        let Some(writes) = self.streams.get(&origin).filter(|_| origin.boot.0 == acks.boot) else {
            return;
        };
        let last_seq = acks.seq.min(writes.len() as u64);
        // An acknowledgement takes time to arrive, so a flush after it was sent cannot justify it.
        let sent_by = sim.now().saturating_sub(LATENCY_MIN);
        let empty = RangeSet::new();
        let has_all = |&process: &PeerAt| {
            let state = &self.peers[process.0];
            let applied = state.applied.get(&origin).unwrap_or(&empty);
            applied.gaps(1, last_seq).all(|gap| self.count_missed(state, writes, gap, sent_by) == 0)
        };
        let process_of = |ack: &Ack| {
            let processes = (0..self.peers.len()).map(PeerAt);
            // After a name conflict, the process that lost has a suffix on its name.
            let had_name = |name: &str| {
                name.strip_prefix(&*ack.peer)
                    .is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('~'))
            };
            let mut processes =
                processes.filter(|&process| had_name(sim.node(process).config().name.as_str()));
            processes.find(has_all)
        };
        let (mut names, mut acked_zones) = (BTreeSet::new(), BTreeSet::new());
        for ack in &acks.by {
            let Some(process) = process_of(ack) else {
                let (peer, seq) = (&ack.peer, acks.seq);
                let text = format!(
                    "{publisher:?} got an ack for {seq} from {peer}, which is missing records"
                );
                return self.report(sim, &text);
            };
            names.insert(&ack.peer);
            acked_zones.insert(sim.node(process).config().zone.as_str());
        }
        if let Some(only_zone) =
            only_zone.filter(|only_zone| acked_zones.iter().any(|zone| zone != only_zone))
        {
            let text = format!(
                "{publisher:?} targeted zone {only_zone} but counted other zones: {acks:?}"
            );
            self.report(sim, &text);
        }
        acked_zones.remove("");
        if names.len() < peers.unwrap_or(0) || acked_zones.len() < zones {
            let text =
                format!("{publisher:?} required {peers:?} acks in {zones} zones but got {acks:?}");
            self.report(sim, &text);
        }
    }

    /// Checks that another peer has all records of a process that left with confirmation.
    pub(super) fn check_confirmed_leave(&mut self, sim: &Sim, publisher: PeerAt) {
        let origin = sim.node(publisher).origin();
        let Some(writes) = self.streams.get(&origin) else { return };
        let empty = RangeSet::new();
        let has_all = |state: &PeerState| {
            let applied = state.applied.get(&origin).unwrap_or(&empty);
            let mut gaps = applied.gaps(1, writes.len() as u64);
            gaps.all(|gap| self.count_missed(state, writes, gap, sim.now()) == 0)
        };
        // That peer may have crashed since, so dead processes count too.
        let mut others = self.peers.iter().enumerate().filter(|&(other, _)| other != publisher.0);
        if !others.any(|(_, state)| has_all(state)) {
            self.report(
                sim,
                &format!("{publisher:?} left as confirmed, but no peer has all its records"),
            );
        }
    }
}
