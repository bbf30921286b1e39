//! Starts and runs the services, and compares their caches with the database at the end.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use weft_proto::key::Key;

use super::checker::Read;
use super::context::Context;
use super::plan::{MS, PEERS_MAX, Plan, SECOND};
use super::requests::{RECENT_ROWS, await_acks, rows_end, serve};
use super::schema::{CACHES, Row};
use super::service::{NAME_PREFIX, Role, Service};
use super::steady_reads::read_steadily;
use crate::mesh::Mesh;
use crate::region::{Gateway, Stage};
use crate::sim::options::{PeerAt, StartOptions};
use crate::sim::wake_flag::lock;
use crate::sim::world::{CLUSTER, Sim};

const REGIONS: [&str; 2] = ["eu", "us"];
/// The time within which a healthy mesh must converge.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two inspections of all caches, after the requests have ended.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(700);

pub(super) struct Fleet {
    pub(super) sim: Sim,
    pub(super) context: Arc<Context>,
    services: Vec<Arc<Service>>,
    gateways: Vec<Gateway>,
}

impl Fleet {
    /// Starts the servers, which handle requests once they have formed their meshes.
    pub(super) fn start(plan: Plan) -> Self {
        let mut sim = Sim::new(plan.seed);
        let context = Context::new(plan, sim.rng.fork(), Arc::clone(&sim.transport.shared_now));
        let mut fleet =
            Self { sim, context: Arc::new(context), services: Vec::new(), gateways: Vec::new() };
        for id in 0..plan.peers {
            let is_released = id == 0 && plan.has_released_peer;
            fleet.launch(
                if is_released { Role::Released } else { Role::Server },
                id % plan.regions,
                None,
            );
        }
        if plan.peers >= PEERS_MAX {
            // Until gossip no longer repeats the members to a joiner.
            fleet.run_for(10 * SECOND);
        }
        fleet.await_membership();
        if plan.regions > 1 {
            fleet.link_regions();
        }
        fleet.services.iter().for_each(start_requests);
        fleet
    }

    /// Starts a service that writes as soon as it is ready.
    pub(super) fn join(&mut self, role: Role, region: usize) -> Arc<Service> {
        let service = self.launch(role, region, None);
        start_requests(&service);
        service
    }

    /// Starts a server at the address of one that has ended. It must be the last to start.
    pub(super) fn replace(&mut self, ended: &Service) {
        start_requests(&self.launch(Role::Server, ended.region, Some(ended.id)));
    }

    pub(super) fn kill(&mut self, service: &Service) {
        self.sim.crash(PeerAt(service.id));
        self.record_stop(service);
    }

    /// Shuts a service down, and waits until it has left.
    pub(super) fn leave(&mut self, service: &Service) {
        let peer = PeerAt(service.id);
        // A peer that is leaving caches nothing.
        service.is_serving.store(false, Relaxed);
        self.sim.leave(peer);
        self.await_that("the service has left", |fleet| !fleet.sim.is_alive(peer));
        self.record_stop(service);
    }

    fn record_stop(&self, service: &Service) {
        let caller = &mut lock(&self.context.checker).callers[service.id];
        caller.stays = false;
        caller.stopped = Some(self.context.now());
    }

    fn launch(&mut self, role: Role, region: usize, host: Option<usize>) -> Arc<Service> {
        let plan = &self.context.plan;
        let mut builder = Mesh::builder(CLUSTER).min_members(2);
        if plan.regions > 1 {
            builder = builder.region(REGIONS[region]).separate_regions();
        }
        let seeds = [region, region + plan.regions].into_iter();
        let options = StartOptions {
            seeds: Some(seeds.filter(|&host| host < self.sim.hosts()).collect()),
            host,
            log_age: plan.log_age,
            queue_records: plan.queue_records,
            // Only this policy keeps the bound during a partition.
            strict: plan.partitions && plan.max_staleness.is_some(),
            ..StartOptions::new(format!("{NAME_PREFIX}{}", self.services.len()))
        };
        let peer = self.sim.start_from(builder, options);
        if plan.slews {
            self.sim.drift(peer, self.context.pick(&[-100_000, 0, 100_000]));
        }
        let service = Service::new(Arc::clone(&self.context), self.sim.mesh(peer), role, region);
        self.services.push(Arc::clone(&service));
        service
    }

    /// Makes the first server of each region its gateway.
    fn link_regions(&mut self) {
        for (own, other) in [(0, 1), (1, 0)] {
            let builder = Gateway::builder(&self.services[own].mesh)
                .carry(CACHES)
                .listen(([0, 0, 0, 0], 7_947).into())
                .link(REGIONS[other], Key::from_bytes([7; 32]))
                .dial(REGIONS[other], format!("{}:7947", self.sim.transport.addr(other).ip()));
            self.gateways.push(self.sim.block_on(builder.start()).expect("valid settings"));
        }
        for Service { mesh, .. } in self.services[..2].iter().map(Arc::as_ref) {
            let regions = self.sim.block_on(mesh.regions()).expect("a running peer");
            mesh.invalidate(CACHES[0], "index").try_now().expect("room in the queue");
            let applied = regions.wait(Stage::Applied).timeout(RECOVERY_TIMEOUT);
            self.sim.block_on(applied).expect("the regions link up");
        }
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_until(time, || false);
    }

    /// Runs until the event after which `is_done` holds. Returns false after `timeout`.
    pub(super) fn run_until(&mut self, timeout: Duration, is_done: impl Fn() -> bool) -> bool {
        let deadline = self.sim.now() + timeout;
        self.sim.wake_publishers();
        while !is_done() {
            if self.sim.next_at().is_none_or(|next| next > deadline) {
                self.sim.run_to(deadline);
                return false;
            }
            self.sim.step();
            if self.context.is_confirmed.swap(false, Relaxed) {
                let end = rows_end(self.sim.now());
                self.check_cached(end - RECENT_ROWS..end);
            }
        }
        true
    }

    pub(super) fn stop_requests(&self) {
        self.live().for_each(|service| service.is_serving.store(false, Relaxed));
    }

    /// Stops a service's requests, and waits until its writes have ended.
    pub(super) fn drain(&mut self, service: &Service) {
        service.is_serving.store(false, Relaxed);
        self.await_that("writes end", |fleet| {
            let changes = &lock(&fleet.context.checker).changes;
            changes.iter().all(|change| change.writer != service.id || change.ended.is_some())
        });
    }

    /// Waits until the members agree. The network must have no partition.
    pub(super) fn await_membership(&mut self) {
        self.await_that("membership converges", |fleet| fleet.sim.agree());
        lock(&self.context.checker).connected_since.get_or_insert_with(|| self.context.now());
    }

    pub(super) fn await_that(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = self.sim.now() + RECOVERY_TIMEOUT;
        while !holds(self) {
            assert!(self.sim.now() < deadline, "timed out waiting until {what}");
            self.run_for(50 * MS);
        }
    }

    /// Ends the workload, and requires every cache to become equal to the database.
    pub(super) fn settle(&mut self) {
        let rows = 0..rows_end(self.sim.now());
        let live: Vec<_> = self.live().cloned().collect();
        self.sim.mend();
        self.stop_requests();
        live.iter().for_each(|service| self.drain(service));
        self.await_late_commits(&rows);
        self.await_that("reads end", |Self { context, sim, .. }| {
            lock(&context.costs).have_reads_ended(context.now(), |id| sim.is_alive(PeerAt(id)))
        });
        self.check_cached(rows.clone());
        self.await_membership();
        if self.context.plan.max_staleness.is_some() {
            self.restore_horizons();
        }
        self.sim.block_on(join_all(live.iter().map(|service| await_acks(service, true))));
        self.check_cached(rows.clone());
        let repeat_bound = lock(&self.context.checker).repeat_bound();
        self.run_for(repeat_bound.unwrap_or_default() + MS);
        self.await_convergence(&rows);
        self.sim.check_invariants();
    }

    /// Waits until all changes are published. Until each is visible, readers keep caching its rows.
    fn await_late_commits(&mut self, rows: &Range<Row>) {
        let context = Arc::clone(&self.context);
        let quiet_at = lock(&context.checker).quiet_at();
        while self.sim.now() < quiet_at {
            self.check_cached(rows.clone());
            if self.sim.agree() {
                self.await_membership();
            }
            let unsettled = lock(&context.checker).unsettled_rows(context.now());
            for row in unsettled {
                let live = Vec::from_iter(self.live());
                let reader = Arc::clone(context.pick(&live));
                let runtime = reader.mesh.runtime().clone();
                runtime
                    .spawn(async move { reader.read(reader.context.plan.outermost(), row).await });
            }
            self.run_for(INSPECTION_INTERVAL.min(quiet_at - self.sim.now()));
        }
    }

    /// Waits for what no call confirms: dead writers, other regions and times to live.
    fn await_convergence(&mut self, rows: &Range<Row>) {
        let deadline = self.sim.now() + RECOVERY_TIMEOUT;
        loop {
            let reads = self.check_cached(rows.clone());
            let mut checker = lock(&self.context.checker);
            let pause = match reads.iter().find_map(|read| checker.difference(read)) {
                _ if !checker.findings.is_empty() => return,
                Some(text) if self.sim.now() >= deadline => {
                    checker.findings.insert("convergence", text);
                    return;
                }
                Some(_) => INSPECTION_INTERVAL,
                None if reads.iter().any(|read| checker.must_expire(read)) => 10 * SECOND,
                None => return,
            };
            drop(checker);
            self.run_for(pause);
        }
    }

    /// Forgets the dead peers, because a bounded cache hides its entries while it waits for them.
    fn restore_horizons(&mut self) {
        let peers = (0..self.services.len()).map(PeerAt);
        let (live, dead): (Vec<_>, Vec<_>) = peers.partition(|&peer| self.sim.is_alive(peer));
        for (&peer, dead) in live.iter().flat_map(|peer| dead.iter().map(move |it| (peer, it))) {
            self.sim.forget(peer, self.services[dead.0].mesh.name());
        }
        self.await_that("horizons advance", |Self { sim, .. }| {
            sim.live().all(|peer| sim.horizon_lag(peer).is_some_and(|lag| lag < 2 * SECOND))
        });
    }

    pub(super) fn live(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.sim.live().map(|peer| &self.services[peer.0])
    }

    /// Checks and returns the cached entries of `rows` on all running services.
    fn check_cached(&self, rows: Range<Row>) -> Vec<Read> {
        let mut reads = Vec::new();
        for service in self.live() {
            for &kind in self.context.plan.kinds {
                reads.extend(rows.clone().filter_map(|row| service.peek(kind, row)));
            }
        }
        reads.iter().for_each(|read| lock(&self.context.checker).check(read));
        reads
    }

    pub(super) fn findings(&self) -> Vec<String> {
        let (checker, costs) = (lock(&self.context.checker), lock(&self.context.costs));
        checker
            .findings
            .iter()
            .chain(&costs.findings)
            .map(|(rule, text)| format!("{rule}: {text}"))
            .collect()
    }
}

fn start_requests(service: &Arc<Service>) {
    let runtime = service.mesh.runtime();
    if service.context.plan.drill.is_some() {
        runtime.spawn(read_steadily(Arc::clone(service)));
    } else {
        runtime.spawn(serve(Arc::clone(service)));
    }
}
