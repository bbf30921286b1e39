//! Workload of last-writer-wins replicated values.
//!
//! Most peers open the namespace at startup, some later and some never. Reports replicas that fail
//! to converge, values that are lost although a survivor had them, and values that reappear after a
//! deletion that had observed them.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::limits::{KEY_BYTES_MAX, PACKET_BYTES_MAX};

use super::Run;
use super::calls::{Call, Does};
use super::workload::Act;
use crate::replicated::Replicated;
use crate::sim::checker::replicated::NAMESPACE;
use crate::sim::links::nanos;
use crate::sim::options::PeerAt;

/// The size limit of each replica.
const LIMIT: usize = 16 << 20;
/// The number of keys, and of writes in a run.
const KEYS: usize = 2_000;
const WRITES: u64 = 600;
/// The number of keys that a deletion tries in order to find one that exists.
const LOOKS: usize = 50;
/// The number of times that a random peer opens or reopens the namespace.
const OPENS: usize = 24;
/// The fractions of writes that delete, that clear, that exceed a packet, and that exceed a record.
const DELETES: f64 = 0.4;
const CLEARS: f64 = 0.002;
const LONG: f64 = 0.1;
const VERY_LONG: f64 = 0.01;
/// The delay after which late peers open the namespace.
const OPENS_WITHIN: std::ops::Range<Duration> = Duration::ZERO..Duration::from_secs(10);
/// The time allowed for replicas to converge on a healthy network. Each runs anti-entropy every ten
/// seconds, with the other replicas in rotation.
const AGREE_MOST: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The contents of a replica: the write number of each key's value.
type Shown = BTreeMap<Vec<u8>, u32>;

fn number_of(value: &[u8]) -> u32 {
    let bytes = value.first_chunk().expect("value starts with its write number");
    u32::from_le_bytes(*bytes)
}

fn shown_by(held: &Replicated<Vec<u8>>) -> Shown {
    let all = held
        .scan("")
        .map(|(key, value)| (key, number_of(&value.expect("raw values always decode"))));
    all.collect()
}

impl Run {
    /// Opens the namespace at a new process now, later or never, depending on its name.
    pub(super) fn hold(&mut self, at: PeerAt, name: usize) {
        self.held.push(None);
        self.shared.push(None);
        if !self.plan.holds {
            return;
        }
        match name % 5 {
            4 => {}
            3 => {
                let opens = self.sim.now() + self.draw.time(OPENS_WITHIN);
                self.at(opens, Act::Open(at));
            }
            _ => self.open_held(at),
        }
    }

    /// Opens or reopens the replicated namespaces, unless that would discard the last synchronised
    /// replica.
    pub(super) fn open_held(&mut self, at: PeerAt) {
        let is_whole = |held: &Option<Replicated<Vec<u8>>>| {
            held.as_ref().is_some_and(|held| held.state().is_whole)
        };
        let others = self.live().into_iter().filter(|&other| other != at);
        let is_last =
            is_whole(&self.held[at.0]) && !others.clone().any(|at| is_whole(&self.held[at.0]));
        let is_last = is_last || self.is_last_of_shared(at);
        if self.sim.is_alive(at) && !self.sim.is_paused(at) && !is_last {
            // Dropping the last handle discards the replica.
            (self.held[at.0], self.shared[at.0]) = (None, None);
            self.sim.run_for(Duration::ZERO);
            self.look();
            self.held[at.0] = Some(self.sim.replicated(at, NAMESPACE, LIMIT));
            self.judge.held.opened(at);
            self.open_shared(at);
            self.open_expiring(at);
        }
    }

    /// Schedules all writes and reopenings until `end`.
    pub(super) fn plan_held(&mut self, end: Duration) {
        let now = self.sim.now();
        if !self.plan.holds {
            return;
        }
        for _ in 0..WRITES {
            let when = now + Duration::from_nanos(self.draw.within(0..nanos(end - now)));
            self.at(when, Act::Hold);
        }
        self.plan_shared(end);
        self.plan_expiring(end);
        for _ in 0..OPENS {
            let when = now + Duration::from_nanos(self.draw.within(0..nanos(end - now)));
            let at = *self.draw.pick(&self.live());
            self.at(when, Act::Open(at));
        }
    }

    fn any_held_key(&mut self) -> Vec<u8> {
        format!("cart-{}", self.draw.below(KEYS)).into_bytes()
    }

    /// Writes at a random peer, if its replica is synchronised.
    pub(super) fn write_held(&mut self) {
        for at in self.live() {
            if self.held[at.0].as_ref().is_some_and(|held| held.state().is_whole) {
                self.judge.held.is_whole(at);
            }
        }
        let Some(at) = self.any_peer() else { return };
        let Some(held) = self.held[at.0].clone().filter(|held| held.state().is_whole) else {
            return;
        };
        let (deletes, clears) = (self.draw.chance(DELETES), self.draw.chance(CLEARS));
        // Most keys are written only once, so a lost write is not masked by a later one. Deletions
        // mostly target keys that exist.
        let mut key = self.any_held_key();
        let mut shown = Shown::new();
        if clears {
            shown = shown_by(&held);
        } else if deletes {
            for _ in 0..LOOKS {
                if let Some(value) = held.get(&key).expect("replica is open") {
                    shown.insert(key.clone(), number_of(&value));
                    break;
                }
                key = self.any_held_key();
            }
        }
        let number = self.judge.held.next_number();
        let mut value = number.to_le_bytes().to_vec();
        if self.draw.chance(LONG) {
            value.resize(PACKET_BYTES_MAX * 2, 7);
        } else if self.draw.chance(VERY_LONG) {
            value.resize(KEY_BYTES_MAX + 1, 7);
        }
        if deletes || clears {
            self.judge.held.deletes(at, (!clears).then_some(&key), shown);
        }
        let answer = Box::pin(async move {
            if clears {
                held.clear().await
            } else if deletes {
                held.delete(key).await
            } else {
                held.set(key, &value).await
            }
        });
        self.call(Call { at, does: Does::Hold { answer } });
    }

    /// Checks that all replicas converge to the expected state on the healed network.
    pub(super) fn check_held(&mut self) {
        if !self.plan.holds {
            return;
        }
        let live = self.live();
        let holders: Vec<(PeerAt, Replicated<Vec<u8>>)> =
            live.iter().filter_map(|&at| Some((at, self.held[at.0].clone()?))).collect();
        let Some((first, rest)) = holders.split_first() else { return };
        self.settle(|run| {
            let shown = shown_by(&first.1);
            let agree = |(_, held): &(PeerAt, Replicated<Vec<u8>>)| {
                held.state().is_whole && shown_by(held) == shown
            };
            if agree(first) && rest.iter().all(agree) {
                return run.judge.held.check(&live, &shown);
            }
            let all = holders.iter().map(|(at, held)| (at, held.state(), shown_by(held)));
            Some(format!("replicas diverged: {:?}", all.collect::<Vec<_>>()))
        });
    }

    /// Runs until `check` finds no violation, and reports the violation if it persists until the
    /// timeout.
    pub(super) fn settle(&mut self, wrong: impl Fn(&Self) -> Option<String>) {
        let end = self.sim.now() + AGREE_MOST;
        while let Some(wrong) = wrong(self) {
            if self.sim.now() >= end {
                return self.judge.find(&self.sim, &wrong);
            }
            self.play(self.sim.now() + LOOK_EVERY);
        }
    }
}
