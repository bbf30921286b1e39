//! Workload of last-writer-wins replicated values.
//!
//! Most peers open the namespace at startup, some later and some never. Reports replicas that fail
//! to converge, values that are lost although a survivor had them, and values that reappear after a
//! deletion that had observed them.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::limits::{KEY_BYTES_MAX, PACKET_BYTES_MAX};
use weft_proto::rng::mix;

use super::Run;
use super::actions::Action;
use super::calls::{Call, CallKind};
use crate::replicated::Replicated;
use crate::sim::checker::replicated::NAMESPACE;
use crate::sim::links::nanos;
use crate::sim::options::PeerAt;

/// The size limit of each replica.
const LIMIT_BYTES: usize = 16 << 20;
/// The number of keys, and of writes in a run.
const KEYS: usize = 2_000;
const WRITES: u64 = 600;
/// The number of keys that a deletion tries in order to find one that exists.
const DELETE_ATTEMPTS: usize = 50;
/// The number of times that a random peer opens or reopens the namespace.
const OPENS: usize = 24;
/// The fractions of writes that delete, that clear, that exceed a packet, and that exceed a record.
const DELETE_RATE: f64 = 0.4;
const CLEAR_RATE: f64 = 0.002;
const LARGE_RATE: f64 = 0.1;
const HUGE_RATE: f64 = 0.01;
/// The fraction of writes that are batches, and the most keys in one. The largest exceed the
/// smallest send window.
const BATCH_RATE: f64 = 0.03;
const BATCH_KEYS_MAX: usize = 12;
/// The delay after which late peers open the namespace.
const OPEN_DELAY: std::ops::Range<Duration> = Duration::ZERO..Duration::from_secs(10);
/// The time allowed for replicas to converge on a healthy network. Each runs anti-entropy every ten
/// seconds, with the other replicas in rotation.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The contents of a replica: the write number of each key's value.
type Contents = BTreeMap<Vec<u8>, u32>;

fn number_of(value: &[u8]) -> u32 {
    let bytes = value.first_chunk().expect("value starts with its write number");
    u32::from_le_bytes(*bytes)
}

fn contents_of(replica: &Replicated<Vec<u8>>) -> Contents {
    let all = replica
        .scan("")
        .map(|(key, value)| (key, number_of(&value.expect("raw values always decode"))));
    all.collect()
}

impl Run {
    /// Opens the namespace at a new process now, later or never, depending on its name.
    pub(super) fn init_replicas(&mut self, peer: PeerAt, name: usize) {
        self.replicas.push(None);
        self.crdt_replicas.push(None);
        if !self.plan.holds {
            return;
        }
        match name % 5 {
            4 => {}
            3 => {
                let open_at = self.sim.now() + self.rng.time(OPEN_DELAY);
                self.schedule(open_at, Action::OpenReplicas(peer));
            }
            _ => self.open_replicas(peer),
        }
    }

    /// Opens or reopens the replicated namespaces, unless that would discard the last synchronised
    /// replica.
    pub(super) fn open_replicas(&mut self, peer: PeerAt) {
        let is_synced = |replica: &Option<Replicated<Vec<u8>>>| {
            replica.as_ref().is_some_and(|replica| replica.state().is_whole)
        };
        let others = self.live().into_iter().filter(|&other| other != peer);
        let is_last = is_synced(&self.replicas[peer.0])
            && !others.clone().any(|peer| is_synced(&self.replicas[peer.0]));
        let is_last = is_last || self.is_last_synced_crdt_replica(peer);
        if self.sim.is_alive(peer) && !self.sim.is_paused(peer) && !is_last {
            // Dropping the last handle discards the replica.
            (self.replicas[peer.0], self.crdt_replicas[peer.0]) = (None, None);
            self.sim.run_for(Duration::ZERO);
            self.process_events();
            self.replicas[peer.0] = Some(self.sim.replicated(peer, NAMESPACE, LIMIT_BYTES));
            self.checker.replicated.on_open(peer);
            self.open_crdt(peer);
            self.open_expiring(peer);
        }
    }

    /// Schedules all writes and reopenings until `end`.
    pub(super) fn schedule_replicated(&mut self, end: Duration) {
        let now = self.sim.now();
        if !self.plan.holds {
            return;
        }
        for _ in 0..WRITES {
            let when = now + Duration::from_nanos(self.rng.within(0..nanos(end - now)));
            self.schedule(when, Action::WriteReplicated);
        }
        self.schedule_crdt_writes(end);
        self.schedule_expiring_writes(end);
        for _ in 0..OPENS {
            let when = now + Duration::from_nanos(self.rng.within(0..nanos(end - now)));
            let peer = *self.rng.pick(&self.live());
            self.schedule(when, Action::OpenReplicas(peer));
        }
    }

    fn pick_replicated_key(&mut self) -> Vec<u8> {
        format!("cart-{}", self.rng.below(KEYS)).into_bytes()
    }

    /// Writes at a random peer, if its replica is synchronised.
    pub(super) fn write_replicated(&mut self) {
        for peer in self.live() {
            if self.replicas[peer.0].as_ref().is_some_and(|replica| replica.state().is_whole) {
                self.checker.replicated.on_synced(peer);
            }
        }
        let Some(peer) = self.pick_peer() else { return };
        let Some(replica) =
            self.replicas[peer.0].clone().filter(|replica| replica.state().is_whole)
        else {
            return;
        };
        if self.rng.chance(BATCH_RATE) {
            return self.write_batch(peer, replica);
        }
        let (deletes, clears) = (self.rng.chance(DELETE_RATE), self.rng.chance(CLEAR_RATE));
        // Most keys are written only once, so a lost write is not masked by a later one. Deletions
        // mostly target keys that exist.
        let mut key = self.pick_replicated_key();
        let mut observed = Contents::new();
        if clears {
            observed = contents_of(&replica);
        } else if deletes {
            for _ in 0..DELETE_ATTEMPTS {
                if let Some(value) = replica.get(&key).expect("replica is open") {
                    observed.insert(key.clone(), number_of(&value));
                    break;
                }
                key = self.pick_replicated_key();
            }
        }
        let number = self.checker.replicated.next_number();
        let mut value = number.to_le_bytes().to_vec();
        if self.rng.chance(LARGE_RATE) {
            value.resize(PACKET_BYTES_MAX * 2, 7);
        } else if self.rng.chance(HUGE_RATE) {
            value.resize(KEY_BYTES_MAX + 1, 7);
        }
        if deletes || clears {
            self.checker.replicated.on_delete(peer, (!clears).then_some(&key), observed);
        }
        let future = Box::pin(async move {
            if clears {
                replica.clear().await
            } else if deletes {
                replica.delete(key).await
            } else {
                replica.set(key, &value).await
            }
        });
        self.call(Call { peer, kind: CallKind::ReplicatedWrite { future } });
    }

    fn write_batch(&mut self, peer: PeerAt, replica: Replicated<Vec<u8>>) {
        let value_len = if self.rng.chance(LARGE_RATE) { 60_000 } else { 300 };
        let mut entries = Vec::new();
        for _ in 0..=self.rng.below(BATCH_KEYS_MAX) {
            let mut value = self.checker.replicated.next_number().to_le_bytes().to_vec();
            let seed = self.rng.bits();
            value.extend((0..value_len / 8).flat_map(|index| mix(seed ^ index).to_le_bytes()));
            entries.push((self.pick_replicated_key(), value));
        }
        let future = Box::pin(async move { replica.set_many(entries).await });
        self.call(Call { peer, kind: CallKind::ReplicatedWrite { future } });
    }

    /// Checks that all replicas converge to the expected state on the healed network.
    pub(super) fn check_replicated(&mut self) {
        if !self.plan.holds {
            return;
        }
        let live = self.live();
        let replicas: Vec<(PeerAt, Replicated<Vec<u8>>)> =
            live.iter().filter_map(|&peer| Some((peer, self.replicas[peer.0].clone()?))).collect();
        let Some((first, rest)) = replicas.split_first() else { return };
        self.check_eventually(|run| {
            let contents = contents_of(&first.1);
            let agree = |(_, replica): &(PeerAt, Replicated<Vec<u8>>)| {
                replica.state().is_whole && contents_of(replica) == contents
            };
            if agree(first) && rest.iter().all(agree) {
                return run.checker.replicated.check(&live, &contents);
            }
            let all = replicas
                .iter()
                .map(|(peer, replica)| (peer, replica.state(), contents_of(replica)));
            Some(format!("replicas diverged: {:?}", all.collect::<Vec<_>>()))
        });
    }

    /// Runs until `check` finds no violation, and reports the violation if it persists until the
    /// timeout.
    pub(super) fn check_eventually(&mut self, check: impl Fn(&Self) -> Option<String>) {
        let end = self.sim.now() + CONVERGENCE_TIMEOUT;
        while let Some(violation) = check(self) {
            if self.sim.now() >= end {
                return self.checker.report(&self.sim, &violation);
            }
            self.run_until(self.sim.now() + POLL_INTERVAL);
        }
    }
}
