//! The faults of the network and of processes, while the services handle requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::fleet::Fleet;
use super::plan::{MS, Repeat, SECOND};
use super::requests::await_acks;
use super::service::{Role, Service};
use crate::sim::wake_flag::lock;

/// The time after which no further fault begins.
const WORKLOAD: Duration = Duration::from_millis(2_500);
/// A job is killed within this many polls of its writes, which cover several whole writes.
const KILL_STEPS_MAX: usize = 24;
/// A write waits a second for an acknowledgement, but it may have begun earlier, on a fast clock.
const ACK_WAIT_MIN: Duration = Duration::from_millis(700);

pub(super) fn inject(fleet: &mut Fleet) {
    let (context, end) = (Arc::clone(&fleet.context), fleet.sim.now() + WORKLOAD);
    let (plan, links) = (&context.plan, fleet.sim.links_mut());
    (links.loss, links.doubled, links.held) = (plan.loss, plan.loss, plan.loss);
    (links.delay, links.held_by) = (context.time(MS / 5..20 * MS), 100 * MS);
    let end = match plan.repeat {
        // The initial clear would hide what goes wrong before it.
        Repeat::After(delay) => end + delay / 2,
        Repeat::Unset | Repeat::Disabled => end,
    };
    while fleet.sim.now() < end {
        fleet.run_for(context.time(400 * MS..1_500 * MS));
        if fleet.sim.agree() {
            lock(&context.checker).connected_since.get_or_insert_with(|| context.now());
        }
        if plan.partitions && context.chance(0.6) {
            partition(fleet);
        } else {
            change_members(fleet);
        }
    }
    fleet.run_for(plan.lag + 300 * MS);
}

/// Cuts one link of a server or all, sometimes for long enough that it is declared down.
fn partition(fleet: &mut Fleet) {
    let context = Arc::clone(&fleet.context);
    let isolated = [context.below(context.plan.peers)];
    // Includes the host that may join meanwhile.
    let mut others = Vec::from_iter((0..=fleet.sim.hosts()).filter(|it| !isolated.contains(it)));
    if context.plan.cuts_links {
        others = vec![context.pick(&others)];
    }
    lock(&context.checker).connected_since = None;
    fleet.sim.split(&isolated, &others, true);
    if context.chance(0.2) {
        change_members(fleet);
    }
    fleet.run_for(context.time(300 * MS..8 * SECOND));
    fleet.sim.split(&isolated, &others, false);
}

/// Adds a server or runs a job. Jobs do not overlap, so their acknowledgers survive.
fn change_members(fleet: &mut Fleet) {
    let context = Arc::clone(&fleet.context);
    let region = context.below(context.plan.regions);
    if context.chance(0.35) {
        fleet.join(Role::Server, region);
        return;
    }
    let job = fleet.join(Role::Job, region);
    fleet.run_until(3 * SECOND, || job.write_steps.load(Relaxed) > 0);
    if context.plan.kills_jobs && context.chance(0.8) {
        return kill(fleet, &job);
    }
    fleet.run_for(context.time(MS..500 * MS));
    fleet.drain(&job);
    if context.chance(0.3) && fleet.sim.block_on(await_acks(&job, false)).is_some() {
        fleet.kill(&job);
    } else {
        fleet.leave(&job);
    }
}

/// Kills a job at a random step of its writes. Before that, it may reach one peer or none.
fn kill(fleet: &mut Fleet, job: &Service) {
    let context = &job.context;
    let first_cut = match context.below(4) {
        _ if context.plan.has_released_peer && job.region == 0 => 1,
        0 => 0,
        _ => fleet.sim.hosts(),
    };
    fleet.sim.split(&[job.id], &Vec::from_iter(first_cut..job.id), true);
    // The one peer may be partitioned, or the job may not have met it yet.
    if first_cut < job.id {
        lock(&context.checker).callers[job.id].unanswered = Some(context.now() + ACK_WAIT_MIN);
    }
    let step = 1 + context.below(KILL_STEPS_MAX);
    fleet.run_until(SECOND, || job.write_steps.load(Relaxed) >= step);
    fleet.kill(job);
}
