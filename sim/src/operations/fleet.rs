//! The fleet, its clients and the operator's events.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tempfile::TempDir;
use weft::sim::regions::ElectionBug;
use weft::sim::{Draw, Sim};

use super::Event;
use super::process::{Cdn, Place, Process, REGIONS, SINK_REGION, SLOTS, Services, lock};

const TICK: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);
/// Longer than a start, a shutdown or a failover may take.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(45);
const PAGES: usize = 200;

pub(super) struct Fleet {
    pub(super) sim: Sim,
    pub(super) rng: Draw,
    bug: Option<ElectionBug>,
    dir: TempDir,
    pub(super) processes: BTreeMap<Place, Process>,
    pub(super) ended: Vec<Process>,
    /// The version of each page in the database.
    pub(super) source: [u64; PAGES],
    /// The result of the last acknowledged write of each cart. One with a write in flight is absent.
    pub(super) carts: Arc<Mutex<BTreeMap<u64, Option<u64>>>>,
    pub(super) cdn: Cdn,
    pub(super) last_number: u64,
}

impl Fleet {
    pub(super) fn start(sim: Sim, seed: u64, bug: Option<ElectionBug>) -> Result<Self, String> {
        let mut fleet = Self {
            sim,
            rng: Draw::new(!seed),
            bug,
            dir: tempfile::tempdir().map_err(|error| error.to_string())?,
            processes: BTreeMap::new(),
            ended: Vec::new(),
            source: [0; PAGES],
            carts: Arc::default(),
            cdn: Cdn::default(),
            last_number: 0,
        };
        fleet.sim.links_mut().loss = *fleet.rng.pick(&[0.0, 0.0, 0.02]);
        (0..REGIONS.len()).flat_map(places).for_each(|place| fleet.launch(place));
        fleet.settle()?;
        fleet.serve_for(2 * SECOND);
        for (&place, process) in &fleet.processes {
            let carts = &process.services().ok_or("a process has no replica")?.carts;
            let snapshot =
                fleet.sim.block_on(carts.snapshot()).map_err(|error| error.to_string())?;
            snapshot.write_to(fleet.path(place, "old")).map_err(|error| error.to_string())?;
        }
        Ok(fleet)
    }

    /// Runs an event under load, and checks that the fleet converges afterwards.
    pub(super) fn undergo(&mut self, event: Event) -> Result<(), String> {
        let region = self.rng.below(REGIONS.len());
        let place = Place { region, slot: self.rng.below(SLOTS) };
        let visitor = Place { region, slot: SLOTS + self.ended.len() };
        self.serve_for(SECOND);
        match event {
            Event::Visit | Event::HastyVisit => {
                self.launch(visitor);
                if event == Event::Visit {
                    self.wait_until_started(visitor)?;
                }
                self.stop(&[visitor])?;
            }
            Event::RollingRestart => {
                places(region).try_for_each(|place| self.restart(place, "kept"))?
            }
            Event::WipedRestart => self.restart(place, "wiped")?,
            Event::OldRestart => self.restart(place, "old")?,
            Event::ImporterCrash => {
                // Only a graceful exit sends the records of its last moments.
                self.settle()?;
                let place = self.find(region, |it| {
                    it.gateway.as_ref().is_some_and(|gateway| gateway.status().regions[0].imports)
                })?;
                let process = self.processes.remove(&place).ok_or("the importer has ended")?;
                self.sim.crash(process.peer);
                self.ended.push(process);
                self.serve_for(3 * SECOND);
                self.settle()?;
                self.launch(place);
            }
            Event::BacklogExit | Event::BacklogShutdown => {
                self.settle()?;
                let is_active =
                    |it: &Services| it.sink.as_ref().is_some_and(|it| it.status().active);
                let runner = self.find(SINK_REGION, is_active)?;
                lock(&self.cdn.0).is_down = true;
                self.serve_for(2 * SECOND);
                let mut stopped = Vec::from_iter(places(SINK_REGION));
                stopped.retain(|&place| place == runner || event == Event::BacklogShutdown);
                self.stop(&stopped)?;
                lock(&self.cdn.0).is_down = false;
                stopped.into_iter().for_each(|place| self.launch(place));
            }
        }
        if event != Event::HastyVisit {
            self.serve_for(SECOND);
        }
        self.settle()
    }

    fn find(&self, region: usize, is_wanted: impl Fn(&Services) -> bool) -> Result<Place, String> {
        let has_role = |place: &Place| self.processes[place].services().is_some_and(&is_wanted);
        places(region).find(has_role).ok_or_else(|| "no peer has the role".to_owned())
    }

    fn path(&self, place: Place, version: &str) -> PathBuf {
        self.dir.path().join(format!("{}.{version}", place.name()))
    }

    pub(super) fn launch(&mut self, place: Place) {
        let (path, cdn) = (self.path(place, "kept"), self.cdn.clone());
        self.processes.insert(place, Process::start(&mut self.sim, place, path, cdn, self.bug));
    }

    fn wait_until_started(&mut self, place: Place) -> Result<(), String> {
        self.serve_until(&format!("{} never starts", place.name()), |fleet| {
            fleet.processes[&place].services().is_some()
        })
    }

    /// Stops processes gracefully and at once, just after each has invalidated a page.
    fn stop(&mut self, places: &[Place]) -> Result<(), String> {
        for &place in places {
            self.write_page(place);
            self.ended.extend(self.processes.remove(&place).inspect(Process::stop));
        }
        self.serve_until("a process never exits", |fleet| {
            fleet.ended.iter().all(|process| !fleet.sim.is_alive(process.peer))
        })
    }

    /// Restarts a process with this version of its snapshot, or none if there is no such file.
    pub(super) fn restart(&mut self, place: Place, version: &str) -> Result<(), String> {
        self.stop(&[place])?;
        let (from, to) = (self.path(place, version), self.path(place, "kept"));
        let replaced =
            fs::read(from).map_or_else(|_| fs::remove_file(&to), |it| fs::write(&to, it));
        replaced.map_err(|error| error.to_string())?;
        self.launch(place);
        self.wait_until_started(place)
    }

    /// Runs without clients until every check passes.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        let deadline = self.sim.now() + SETTLE_TIME_MAX;
        loop {
            self.sim.run_for(SECOND);
            let result = self.check();
            if result.is_ok() || self.sim.now() >= deadline {
                return result;
            }
        }
    }

    fn serve_for(&mut self, time: Duration) {
        (0..time.as_millis() / TICK.as_millis()).for_each(|_| self.serve());
    }

    fn serve_until(
        &mut self,
        failure: &str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let deadline = self.sim.now() + SETTLE_TIME_MAX;
        while !is_done(self) && self.sim.now() < deadline {
            self.serve();
        }
        if is_done(self) { Ok(()) } else { Err(failure.to_owned()) }
    }

    /// Runs one tick, in which a client writes through one of the processes that have started.
    fn serve(&mut self) {
        let started = self.processes.iter().filter(|(_, process)| process.services().is_some());
        let started = Vec::from_iter(started.map(|(&place, _)| place));
        if !started.is_empty() {
            let place = *self.rng.pick(&started);
            if self.rng.chance(0.5) { self.write_page(place) } else { self.write_cart(place) }
        }
        self.sim.run_for(TICK);
    }

    /// Changes a page that every process has just cached.
    pub(super) fn write_page(&mut self, place: Place) {
        let page = self.rng.below(PAGES);
        let key = page.to_string();
        for process in self.processes.values().filter(|it| it.services().is_some()) {
            process
                .pages
                .get(&key)
                .is_none()
                .then(|| process.pages.reserve(&key).fill(self.source[page]));
        }
        self.source[page] += 1;
        let gaps = self.gaps();
        lock(&self.cdn.0).stale.insert(key.clone().into_bytes(), gaps);
        self.processes[&place].pages.invalidate(key).try_now().expect("the queue has room");
    }

    /// Creates a cart, or deletes one that the process has.
    fn write_cart(&mut self, place: Place) {
        let (process, carts) = (&self.processes[&place], Arc::clone(&self.carts));
        let Some(replica) = process.services().map(|it| it.carts.clone()) else { return };
        self.last_number += 1;
        let old = self.rng.within(0..self.last_number);
        let exists = replica.get(old.to_string()).is_ok_and(|it| it.is_some());
        let deletes = exists && self.rng.chance(0.5) && lock(&carts).remove(&old).is_some();
        let key = if deletes { old } else { self.last_number };
        process.mesh.runtime().spawn(async move {
            let name = key.to_string();
            let write = if deletes { replica.delete(name) } else { replica.set(name, &key) };
            if write.await.is_ok() {
                lock(&carts).insert(key, (!deletes).then_some(key));
            }
        });
    }
}

fn places(region: usize) -> impl Iterator<Item = Place> {
    (0..SLOTS).map(move |slot| Place { region, slot })
}
