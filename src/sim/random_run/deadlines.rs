//! Replicated values that expire, and the check that each has one deadline on all replicas.
//!
//! The checker derives a value's true deadline from the simulation's own clock at the moment that
//! the value was first published. Updates that keep the deadline must not move it.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::time::SLEW_ONE_IN;
use weft_proto::wire::batch::Records;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::Run;
use super::actions::Action;
use super::calls::{Call, CallKind};
use crate::bugs::Bug;
use crate::replicated::Replicated;
use crate::sim::faults::FaultKind;
use crate::sim::links::nanos;
use crate::sim::options::{Note, PeerAt};

const NAMESPACE: &str = "sessions";
const LIMIT_BYTES: usize = 1 << 20;
/// The number of writes in a run, and the fraction of them that update an existing value.
const WRITES: usize = 80;
const UPDATE_RATE: f64 = 0.3;
/// Some values expire during the faults, and most outlive the run.
const TTL: std::ops::Range<Duration> = Duration::from_secs(1)..Duration::from_secs(400);
/// The error that transit times may cause.
const TOLERANCE: Duration = Duration::from_secs(1);

/// The replicas of the namespace, and the checker's model of its values.
#[derive(Default)]
pub(super) struct Expiring {
    replicas: BTreeMap<PeerAt, Replicated<Vec<u8>>>,
    values: BTreeMap<Vec<u8>, Value>,
    keys: usize,
    has_injected_bug: bool,
}

struct Value {
    /// The true deadline.
    deadline: Duration,
    ttl: Duration,
    /// The process that published the value, until it reopens the namespace or the value is
    /// updated.
    writer: Option<(PeerAt, Origin)>,
}

impl Expiring {
    #[cfg(test)]
    pub(super) fn with_injected_bug() -> Self {
        Self { has_injected_bug: true, ..Self::default() }
    }

    pub(super) fn observe(&mut self, now: Duration, event: &Note) {
        let Note::Issued(peer, arrival) = event else { return };
        if !self.replicas.contains_key(peer) {
            return;
        }
        arrival.body.for_each_run(|run| {
            let (NAMESPACE, Records::Texts(texts)) = (run.namespace, run.records) else { return };
            for record in texts.iter().filter_map(|text| ValueRecord::read(text)) {
                let ValueChange::Set { lives_ms, .. } = record.change else { continue };
                let (ttl, writer) =
                    (Duration::from_millis(lives_ms.into()), (*peer, arrival.origin));
                let value = self.values.entry(record.key.to_vec());
                let new = Value { deadline: now + ttl, ttl, writer: Some(writer) };
                // The deadline of an update is only as exact as its writer's was.
                let is_exact = |value: &Value| value.deadline + TOLERANCE / 4 >= new.deadline;
                let value =
                    value.and_modify(|value| value.writer = is_exact(value).then_some(writer));
                value.or_insert(new);
            }
        });
    }
}

impl Run {
    /// Opens the namespace at a peer, discarding its previous replica.
    pub(super) fn open_expiring(&mut self, peer: PeerAt) {
        self.expiring.replicas.remove(&peer);
        for value in self.expiring.values.values_mut() {
            value.writer = value.writer.filter(|&(writer, _)| writer != peer);
        }
        let switches = &mut self.sim.processes[peer.0].station.peer.services.replicas.bugs;
        switches.add(Bug::DeadlinesUnverified, self.expiring.has_injected_bug);
        let replica = self.sim.replicated(peer, NAMESPACE, LIMIT_BYTES);
        self.expiring.replicas.insert(peer, replica);
    }

    pub(super) fn schedule_expiring_writes(&mut self, end: Duration) {
        let now = self.sim.now();
        for _ in 0..WRITES {
            let when = now + Duration::from_nanos(self.rng.within(0..nanos(end - now)));
            self.schedule(when, Action::WriteExpiring);
        }
    }

    /// Sets a new key with a time to live, or updates an existing one.
    pub(super) fn write_expiring(&mut self) {
        let Some(peer) = self.pick_peer() else { return };
        let replica = self.expiring.replicas.get(&peer).filter(|replica| replica.state().is_whole);
        let Some(replica) = replica.cloned() else { return };
        let (is_update, ttl) =
            (self.expiring.keys > 0 && self.rng.chance(UPDATE_RATE), self.rng.time(TTL));
        let number =
            if is_update { self.rng.below(self.expiring.keys) } else { self.expiring.keys };
        self.expiring.keys += usize::from(!is_update);
        let key = format!("session-{number}");
        if is_update && !matches!(replica.get(&key), Ok(Some(_))) {
            return;
        }
        let future = Box::pin(async move {
            if is_update {
                replica.update(key, |value| value).await.map(drop)
            } else {
                replica.set(key, &vec![1]).ttl(ttl).await
            }
        });
        self.call(Call { peer, kind: CallKind::ReplicatedWrite { future } });
    }

    /// On a healed network, no deadline is early, and all replicas agree on each. While the writer
    /// of a value is still a replica, the deadline is not late either.
    pub(super) fn check_deadlines(&mut self) {
        if self.plan.holds {
            self.check_eventually(|run| {
                run.expiring.values.iter().find_map(|(key, value)| run.check_deadline(key, value))
            });
        }
    }

    /// Returns a violation if the replicas disagree on a deadline or differ from the true one.
    fn check_deadline(&self, key: &[u8], value: &Value) -> Option<String> {
        let live = self.expiring.replicas.iter().filter(|(peer, _)| self.sim.is_alive(**peer));
        let remaining = live.filter_map(|(_, replica)| replica.meta(key).ok()??.ends_in);
        let deadlines: Vec<Duration> =
            remaining.map(|remaining| self.sim.now() + remaining).collect();
        let (first, last) = (*deadlines.iter().min()?, *deadlines.iter().max()?);
        // Each replica counts on its own monotonic clock.
        let drift = u32::from(self.plan.has(FaultKind::Clocks)) * value.ttl / SLEW_ONE_IN;
        let tolerance = TOLERANCE + 3 * drift;
        let has_writer = value.writer.is_some_and(|(peer, origin)| {
            self.sim.is_alive(peer) && self.sim.node(peer).origin() == origin
        });
        let latest = if has_writer { value.deadline } else { first };
        (first + tolerance < value.deadline || last > latest + tolerance).then(|| {
            let key = String::from_utf8_lossy(key);
            format!("{key} expires at {deadlines:?} instead of {:?}", value.deadline)
        })
    }
}
