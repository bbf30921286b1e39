//! Compares the events of `weft trace` with captured packets, in a lossy mesh that uses relays.
//!
//! The checker ignores the flag that marks repairs. A batch that is sent in the iteration in which
//! its sender issued or received it is direct or relayed, and any later copy is a repair.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::limits::DIRECT_RECEIVERS_MAX;
use weft_proto::wire::bytes::Reader;
use weft_proto::wire::packet::{HEADER_BYTES, decode_prelude};
use weft_proto::wire::seal::PLAIN_TAG_BYTES;
use weft_proto::wire::section::{self, BatchHead, Fragment, Kind, WholeBatch};

use super::key_trace::trace;
use crate::bugs::Bug;
use crate::key_trace::TraceRequest;
use crate::sim::{Draw, Note, PeerAt, Sim};

/// Enough that each origin needs relays.
const PEERS: usize = DIRECT_RECEIVERS_MAX + 3;
const ROUNDS: usize = 24;

/// For each peer and description of an event, the number of times that it happened or, for a send,
/// its number of receivers.
type Events = BTreeMap<(usize, String), u64>;

/// The events that the simulator has observed.
#[derive(Default)]
struct Checker {
    /// The origin and sequence number of each record that covers the key, with its reason.
    covering: BTreeMap<(Origin, u64), String>,
    /// The sender of each batch in each packet, and its route.
    carried: BTreeMap<(Vec<u8>, Origin, u64), (usize, &'static str)>,
    /// When each peer installed its filter, in microseconds on its own clock.
    installed_at: Vec<u64>,
    events: Events,
}

impl Checker {
    fn run_for(&mut self, sim: &mut Sim, duration: Duration) {
        let (end, mut notes) = (sim.now() + duration, Vec::new());
        while sim.next_at().is_some_and(|next| next <= end) {
            let (arrived, sent) = sim.step_captured();
            sim.take_notes(&mut notes);
            let obtained: Vec<_> = notes.iter().filter_map(Note::records).collect();
            for &(peer, batch) in &obtained {
                let at_us = micros(sim, peer) - self.installed_at[peer.0];
                let event = if batch.origin == sim.node(peer).origin() {
                    format!("publish at {at_us}")
                } else {
                    let packet = arrived.clone().expect("a batch arrives in a packet");
                    let (from, route) = self.carried[&(packet, batch.origin, batch.first.0)];
                    format!("apply {route} from p{from} at {at_us}")
                };
                self.add(peer.0, (batch.origin, batch.first.0, batch.count), &event, 1);
            }
            for (host, receivers, packet) in sent {
                for (head, is_start) in batches_in(&packet) {
                    let id = (head.origin, head.first);
                    let route = match obtained.iter().find(|(_, new)| (new.origin, new.first) == id)
                    {
                        None => "repaired",
                        Some((peer, _)) if sim.node(*peer).origin() == head.origin => "direct",
                        Some(_) => "relayed",
                    };
                    self.carried.insert((packet.clone(), head.origin, head.first.0), (host, route));
                    if is_start {
                        let batch = (head.origin, head.first.0, head.count);
                        self.add(host, batch, &format!("send {route}"), receivers);
                    }
                }
            }
        }
    }

    /// Counts an event for each covering record of a batch.
    fn add(
        &mut self,
        peer: usize,
        (origin, first, count): (Origin, u64, u32),
        event: &str,
        n: u64,
    ) {
        let seqs = (origin, first)..(origin, first + u64::from(count));
        for ((_, seq), reason) in self.covering.range(seqs) {
            *self.events.entry((peer, format!("{event}: {seq} {reason}"))).or_default() += n;
        }
    }
}

fn micros(sim: &Sim, peer: PeerAt) -> u64 {
    sim.clock_at(peer).as_nanos() / 1_000
}

/// Returns the batches in an unencrypted packet, each with whether this is its first fragment.
fn batches_in(packet: &[u8]) -> Vec<(BatchHead, bool)> {
    let mut reader = Reader::new(&packet[HEADER_BYTES..packet.len() - PLAIN_TAG_BYTES]);
    let sender = decode_prelude(&mut reader).expect("a prelude");
    let mut batches = Vec::new();
    while let Some(section) = section::next(&mut reader).expect("a valid packet") {
        if section.kind == Kind::Batch {
            batches.push((WholeBatch::take(&section, sender).expect("a batch").head, true));
        } else if section.kind == Kind::Fragment {
            let fragment = Fragment::take(&section, sender).expect("a fragment");
            batches.push((fragment.head, fragment.part.offset == 0));
        }
    }
    batches
}

/// Runs the scenario, and returns the events that were traced and those that were observed.
fn traced_and_observed(seed: u64, ignores_route: bool) -> (Events, Events) {
    let (mut sim, mut rng) = (Sim::new(seed), Draw::new(seed));
    let peers: Vec<_> = (0..PEERS).map(|index| sim.start(&format!("p{index}"))).collect();
    sim.run_until("membership converges", Duration::from_secs(30), Sim::agree);
    // Incompressible, so that a batch with the full key needs several packets.
    let key: Vec<u8> = (0..400).flat_map(|_| rng.bits().to_le_bytes()).collect();
    let (request, mut checker) = (TraceRequest::new("users", &key), Checker::default());
    for &peer in &peers {
        sim.processes[peer.0].station.peer.traced_keys.bugs.add(Bug::IgnoresRoute, ignores_route);
        trace(&sim, peer, &request);
        checker.installed_at.push(micros(&sim, peer));
    }
    let writers = [(peers[5], false), (peers[40], true)].map(|(peer, has_full_keys)| {
        let cache = sim.cache_builder::<u8>(peer, "users").full_keys(has_full_keys).build();
        (peer, cache.expect("valid settings"))
    });
    let mut lanes = vec![(request.clone(), Vec::new()); PEERS];
    let mut poll = |sim: &Sim| {
        for (&peer, (request, events)) in peers.iter().zip(&mut lanes) {
            let lane = trace(sim, peer, request);
            assert_eq!((lane.lost, lane.earlier.len()), (0, 0));
            request.after = lane.position;
            events.extend(lane.events);
        }
    };
    sim.watch();
    sim.links_mut().loss = 0.2;
    for round in 0..ROUNDS {
        let (peer, cache) = &writers[round % 2];
        let reason = format!("p{} round {round}", peer.0);
        cache.invalidate("other").try_now().expect("the queue has capacity");
        cache.invalidate(&key).reason(&reason).try_now().expect("the queue has capacity");
        let seq = 2 * (round as u64 / 2 + 1);
        checker.covering.insert((sim.node(*peer).origin(), seq), reason);
        sim.wake(*peer);
        checker.run_for(&mut sim, Duration::from_millis(30));
        poll(&sim);
    }
    sim.mend();
    checker.run_for(&mut sim, Duration::from_secs(2));
    poll(&sim);

    let mut traced = Events::new();
    for (peer, (_, events)) in peers.iter().zip(lanes) {
        for event in events {
            let (route, at_us) = (event.route.unwrap_or_default(), event.at_us);
            let (text, count) = match (event.event.as_str(), event.from) {
                ("send", _) => (format!("send {route}"), event.receivers),
                (name, Some(from)) => (format!("{name} {route} from {from} at {at_us}"), 1),
                (name, None) => (format!("{name} at {at_us}"), 1),
            };
            let record = event.record.expect("only records are expected");
            let reason = record.reason.unwrap_or_default();
            assert!(reason.starts_with(&format!("{} ", record.origin)), "{reason}");
            *traced.entry((peer.0, format!("{text}: {} {reason}", record.seq))).or_default() +=
                count;
        }
    }
    (traced, checker.events)
}

/// Returns the events on which the trace and the simulator disagree.
fn differences<'a>(traced: &'a Events, observed: &'a Events) -> Vec<&'a (usize, String)> {
    let all = traced.keys().chain(observed.keys());
    all.filter(|event| traced.get(event) != observed.get(event)).collect()
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn traced_events_match_captured_packets_under_loss_and_relays() {
    let (traced, observed) = traced_and_observed(1, false);
    assert_eq!(differences(&traced, &observed), [] as [&(usize, String); 0]);
    let count = |start| observed.keys().filter(|(_, event)| event.starts_with(start)).count();
    assert_eq!((count("publish"), count("apply")), (ROUNDS, ROUNDS * (PEERS - 1)));
    for start in
        ["apply direct", "apply relayed", "apply repaired", "send relayed", "send repaired"]
    {
        assert!(count(start) > 10, "the scenario should have many events `{start}`");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_detects_a_trace_that_ignores_routes() {
    let (traced, observed) = traced_and_observed(1, true);
    let differences = differences(&traced, &observed);
    assert!(differences.iter().any(|(_, event)| event.starts_with("apply repaired")));
    assert!(differences.iter().all(|(_, event)| event.starts_with("apply")), "{differences:?}");
}
