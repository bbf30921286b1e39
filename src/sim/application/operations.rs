//! Everyday events on a healthy network, during which unchanged keys must stay cached.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::fleet::Fleet;
use super::plan::{FIRST_EXPIRY, MS, Operation, SECOND};
use super::requests::await_acks;
use super::service::{Role, Service};
use crate::sim::wake_flag::lock;

/// The namespace of the unchanged keys.
const CATALOGUE: &str = "catalogue";
/// The staleness bound that the manual's example uses.
const BOUND: Duration = Duration::from_secs(5);
/// The longest time between a crash and the restart.
const DOWNTIME_MAX: Duration = SECOND;
/// Long enough for a horizon that has stopped to exceed the bound.
const OBSERVATION: Duration = Duration::from_secs(7);

pub(super) fn perform(fleet: &mut Fleet, operation: Operation) {
    let context = Arc::clone(&fleet.context);
    let peers = context.plan.peers;
    for server in fleet.live() {
        server.mesh.runtime().spawn(read_catalogue(Arc::clone(server), operation));
    }
    fleet.run_for(context.time(SECOND..2 * SECOND));
    match operation {
        Operation::CutLink => {
            lock(&context.checker).connected_since = None;
            let from = context.below(peers);
            let to = (from + 1 + context.below(peers - 1)) % peers;
            fleet.sim.cut(from, to, true);
            fleet.sim.cut(to, from, context.chance(0.7));
            fleet.run_for(2 * SECOND);
        }
        Operation::Deployment => (0..2).for_each(|_| run_job(fleet, 0)),
        Operation::Restart => {
            let job = start_job(fleet);
            while fleet.sim.block_on(await_acks(&job, true)).is_none() {}
            fleet.kill(&job);
            fleet.run_for(context.time(MS..DOWNTIME_MAX));
            fleet.replace(&job);
        }
        Operation::Absence => {
            lock(&context.checker).connected_since = None;
            let others = Vec::from_iter((0..peers + 3).filter(|&host| host != peers - 1));
            fleet.sim.split(&[peers - 1], &others, true);
            fleet.stop_requests();
            (0..3).for_each(|_| run_job(fleet, 600));
            fleet.run_for(context.time(3 * SECOND..30 * SECOND));
            fleet.sim.mend();
        }
    }
    fleet.stop_requests();
    fleet.run_for(OBSERVATION);
}

/// Starts a job, and returns it when its writes have ended.
fn start_job(fleet: &mut Fleet) -> Arc<Service> {
    let job = fleet.join(Role::Job, 0);
    fleet.await_that("the job writes", |_| job.write_steps.load(Relaxed) > 0);
    fleet.run_for(fleet.context.time(MS..SECOND));
    fleet.drain(&job);
    job
}

/// Runs a job that also invalidates `records` other keys of the catalogue, and then leaves.
fn run_job(fleet: &mut Fleet, records: usize) {
    let job = start_job(fleet);
    for record in 0..records {
        let published = job.mesh.invalidate(CATALOGUE, format!("{}/{record}", job.id));
        fleet.sim.block_on(published).expect("a running peer");
    }
    fleet.leave(&job);
}

async fn read_catalogue(service: Arc<Service>, operation: Operation) {
    service.mesh.ready().await;
    let builder = service.mesh.cache_builder::<()>(CATALOGUE).capacity(64);
    let builder = match operation {
        // An absent peer cannot keep a bound.
        Operation::Absence => builder,
        // Under any name, the quiet period begins only at the restart.
        Operation::Restart => builder.max_staleness(BOUND + DOWNTIME_MAX),
        Operation::CutLink | Operation::Deployment => builder.max_staleness(BOUND),
    };
    let (cache, context) = (builder.build().expect("valid settings"), &service.context);
    while context.now() < FIRST_EXPIRY {
        for key in 0..2 {
            let load = async || {
                lock(&context.costs).count_unchanged(service.id, key, context.now());
                Ok::<_, Infallible>(())
            };
            cache.read_through([key], load).await.expect("an infallible loader");
        }
        service.sleep(200 * MS).await;
    }
}
