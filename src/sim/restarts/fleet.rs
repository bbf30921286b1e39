//! The replicas of a run, their clients and the schedule of faults.

use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::checker::{Checker, Contents, Value};
use crate::bugs::Bugs;
use crate::replicated::{Replicated, ReplicatedError};
use crate::sim::causal::SnapshotDir;
use crate::sim::{Draw, PeerAt, Sim, StartOptions};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: u8 = 48;
const LIMIT_BYTES: usize = 1 << 20;
/// The time between two writes, which lets each reach the connected replicas before the next.
const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// The time for each replica to run a periodic round of anti-entropy.
const SETTLE: Duration = Duration::from_secs(12);
/// The longest wait for something that must happen.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What goes wrong when a peer starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    None,
    Partitioned,
    OtherKey,
    TooFewMembers,
}

struct Host {
    peer: PeerAt,
    replica: Replicated<Vec<u8>>,
    /// The saved files, oldest first, with their contents.
    snapshots: Vec<(PathBuf, Contents)>,
}

pub(super) struct Fleet {
    sim: Sim,
    rng: Draw,
    bugs: Bugs,
    dir: SnapshotDir,
    hosts: Vec<Host>,
    size: usize,
    /// Whether host 0 has no seed and is the only seed of the others. Otherwise all are seeds.
    has_founder: bool,
    checker: Checker,
    last_number: u32,
    /// The faults so far, for findings.
    log: Vec<String>,
}

impl Fleet {
    pub(super) fn start(seed: u64, bugs: Bugs) -> Result<Self, String> {
        let mut rng = Draw::new(!seed);
        let mut fleet = Self {
            sim: Sim::new(seed),
            size: 2 + rng.below(3),
            has_founder: rng.chance(0.6),
            rng,
            bugs,
            dir: SnapshotDir::create().map_err(|error| format!("no directory: {error}"))?,
            hosts: Vec::new(),
            checker: Checker::default(),
            last_number: 0,
            log: Vec::new(),
        };
        // The last host comes first, which gives all hosts their addresses.
        for host in (0..fleet.size).rev() {
            let (peer, replica) = fleet.launch(host, Trouble::None, None)?;
            fleet.hosts.insert(0, Host { peer, replica, snapshots: Vec::new() });
        }
        fleet.settle().map(|()| fleet)
    }

    /// Runs one fault from its beginning until the replicas agree again.
    pub(super) fn suffer_fault(&mut self) -> Result<(), String> {
        let victim = self.rng.below(self.size);
        let result = self.save(victim).and_then(|()| {
            self.run_clients(3..10, None, false)?;
            if self.size > 2 && self.rng.chance(0.2) {
                self.break_link(victim)?;
            } else {
                self.restart(victim)?;
            }
            self.settle()
        });
        result.map_err(|finding| format!("{finding}; after {}", self.log.join("; ")))
    }

    fn break_link(&mut self, victim: usize) -> Result<(), String> {
        let other = (victim + 1 + self.rng.below(self.size - 1)) % self.size;
        self.log.push(format!("{victim} loses its link to {other}"));
        self.sim.split(&[victim], &[other], true);
        // One writer, because the two ends of the link can see each other's writes late.
        for _ in 0..self.rng.within(10..60) {
            self.write(victim, false)?;
            self.sim.run_for(WRITE_INTERVAL);
        }
        Ok(())
    }

    fn restart(&mut self, victim: usize) -> Result<(), String> {
        let troubles = [Trouble::Partitioned, Trouble::OtherKey, Trouble::TooFewMembers];
        let trouble =
            *self.rng.pick(&[[Trouble::None, Trouble::Partitioned].as_slice(), &troubles].concat());
        self.stop(victim)?;
        self.run_clients(0..20, Some(victim), false)?;
        let saved = &self.hosts[victim].snapshots;
        let snapshot = saved.get(self.rng.below(saved.len() * 3 / 2 + 1)).cloned();
        self.checker.on_start(snapshot.as_ref().map(|(_, contents)| contents));
        let path = snapshot.map(|(path, _)| path);
        self.relaunch(victim, trouble, path.clone())?;
        match trouble {
            Trouble::None => {}
            Trouble::Partitioned => return self.run_clients(12..40, Some(victim), true),
            Trouble::OtherKey | Trouble::TooFewMembers => {
                self.run_clients(12..20, Some(victim), false)?;
                let Host { peer, replica, .. } = &self.hosts[victim];
                // A peer gets no evidence unless another has its address and looks for it.
                let has_evidence =
                    trouble == Trouble::TooFewMembers || !self.has_founder || victim == 0;
                if has_evidence && (replica.state().is_whole || replica.get([0]).is_ok()) {
                    return Err(format!("replica {victim} serves although it has not joined"));
                }
                self.sim.crash(*peer);
                self.relaunch(victim, Trouble::None, path)?;
            }
        }
        // A replica that can reach the others has their values as soon as it serves.
        self.wait("the replica opens", |fleet| fleet.hosts[victim].replica.state().is_whole)?;
        self.checker.check(&self.contents(victim)?, self.sim.now())
    }

    fn stop(&mut self, host: usize) -> Result<(), String> {
        let peer = self.hosts[host].peer;
        if self.rng.chance(0.5) {
            self.log.push(format!("{host} crashes"));
            self.sim.crash(peer);
            return Ok(());
        }
        self.log.push(format!("{host} leaves"));
        self.save(host)?;
        self.sim.leave(peer);
        self.wait("the peer exits", |fleet| !fleet.sim.is_alive(peer))
    }

    fn relaunch(
        &mut self,
        host: usize,
        trouble: Trouble,
        path: Option<PathBuf>,
    ) -> Result<(), String> {
        (self.hosts[host].peer, self.hosts[host].replica) = self.launch(host, trouble, path)?;
        Ok(())
    }

    fn launch(
        &mut self,
        host: usize,
        trouble: Trouble,
        snapshot: Option<PathBuf>,
    ) -> Result<(PeerAt, Replicated<Vec<u8>>), String> {
        let others: Vec<usize> = (0..self.size).filter(|&other| other != host).collect();
        self.sim.split(&[host], &others, trouble == Trouble::Partitioned);
        let mut options = StartOptions::new(format!("peer-{host}"));
        let is_seed = |&other: &usize| other == 0 || !self.has_founder;
        (options.host, options.seeds) =
            (Some(host), Some(others.into_iter().filter(is_seed).collect()));
        options.key = Some([u8::from(trouble == Trouble::OtherKey); 32]);
        if self.rng.chance(0.3) {
            options.calendar_wrong =
                (self.rng.time(5 * SECOND..7_200 * SECOND), self.rng.chance(0.3));
        }
        let (clock, file) =
            (options.calendar_wrong, snapshot.as_ref().and_then(|it| it.file_name()));
        self.log.push(format!("{host} starts: {trouble:?}, clock {clock:?}, snapshot {file:?}"));
        let peer = self.sim.start_with(options);
        self.sim.processes[peer.0].station.peer.services.replicas.bugs = self.bugs;
        if trouble == Trouble::TooFewMembers {
            self.sim.set_min_members(peer, self.size + 1);
        }
        let replica = match snapshot {
            Some(path) => self.sim.replicated_from(peer, "carts", LIMIT_BYTES, &path),
            None => Ok(self.sim.replicated(peer, "carts", LIMIT_BYTES)),
        };
        Ok((peer, replica.map_err(|error| error.to_string())?))
    }

    fn save(&mut self, host: usize) -> Result<(), String> {
        let Host { peer, replica, snapshots } = &self.hosts[host];
        let (path, replica) = (self.dir.file(snapshots.len(), host), replica.clone());
        let snapshot = self.finish(*peer, replica.snapshot())?;
        snapshot.write_to(&path).map_err(|error| format!("cannot save: {error}"))?;
        let contents = self.contents(host)?;
        self.hosts[host].snapshots.push((path, contents));
        Ok(())
    }

    /// Writes for some `seconds` on all hosts but `victim`, and on that one too if it `is_alone`.
    fn run_clients(
        &mut self,
        seconds: std::ops::Range<u32>,
        victim: Option<usize>,
        is_alone: bool,
    ) -> Result<(), String> {
        let end = self.sim.now() + self.rng.time(SECOND * seconds.start..SECOND * seconds.end);
        while self.sim.now() < end {
            let host = self.rng.below(self.size);
            if Some(host) != victim || is_alone && self.hosts[host].replica.state().is_whole {
                self.write(host, Some(host) == victim)?;
            }
            self.sim.run_for(WRITE_INTERVAL);
        }
        Ok(())
    }

    fn write(&mut self, host: usize, is_alone: bool) -> Result<(), String> {
        let (peer, replica) = (self.hosts[host].peer, self.hosts[host].replica.clone());
        if is_alone && self.rng.chance(0.03) {
            self.checker.on_clear(0..KEYS);
            return self.finish(peer, replica.clear().into_future());
        }
        let key = u8::try_from(self.rng.below(KEYS.into())).unwrap_or_default();
        if is_alone && matches!(replica.get([key]), Ok(None)) {
            self.checker.on_miss(key);
        }
        if self.rng.chance(0.2) {
            self.checker.on_write(key, None, is_alone);
            return self.finish(peer, replica.delete([key]).into_future());
        }
        self.last_number += 1;
        let (number, mut deadline) = (self.last_number, Duration::MAX);
        let mut write = replica.set([key], &number.to_le_bytes().to_vec());
        if self.rng.chance(0.4) {
            let ttl = self.rng.time(10 * SECOND..600 * SECOND);
            (write, deadline) = (write.ttl(ttl), self.sim.now() + ttl);
        }
        self.checker.on_write(key, Some(Value { number, deadline }), is_alone);
        self.finish(peer, write.into_future())
    }

    /// Heals the network, and checks the values once the replicas agree.
    fn settle(&mut self) -> Result<(), String> {
        self.sim.mend();
        self.wait("all peers meet", |fleet| fleet.sim.agree())?;
        self.sim.run_for(SETTLE);
        self.wait("the replicas agree", |fleet| {
            let first = fleet.contents(0);
            (1..fleet.size).all(|host| fleet.contents(host) == first)
        })?;
        let contents = self.contents(0)?;
        self.checker.check(&contents, self.sim.now())?;
        self.checker.settle(&contents);
        Ok(())
    }

    fn contents(&self, host: usize) -> Result<Contents, String> {
        let decode = |(key, value): (Vec<u8>, Result<Vec<u8>, ReplicatedError>)| {
            let bytes = value.map_err(|error| format!("cannot read replica {host}: {error}"))?;
            Ok((key[0], u32::from_le_bytes(bytes.try_into().map_err(|_| "corrupt value")?)))
        };
        self.hosts[host].replica.scan("").map(decode).collect()
    }

    fn wait(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.sim.now() + WAIT_MAX;
        while !is_done(self) {
            if self.sim.now() >= end {
                return Err(format!("timed out until {what}"));
            }
            self.sim.run_for(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Runs a call, which must succeed within a second.
    fn finish<T>(
        &mut self,
        peer: PeerAt,
        call: impl Future<Output = Result<T, ReplicatedError>>,
    ) -> Result<T, String> {
        let (mut call, end) = (pin!(call), self.sim.now() + SECOND);
        while self.sim.now() < end {
            if let Poll::Ready(result) = call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return result.map_err(|error| format!("a call failed: {error}"));
            }
            self.sim.wake(peer);
            self.sim.run_for(Duration::from_millis(1));
        }
        Err("a call took over a second".to_owned())
    }
}
