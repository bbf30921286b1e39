//! Runs the causal workload in one mesh, under the fault schedule of a random run.

use std::cmp::Reverse;
use std::time::Duration;

use super::Run;
use super::actions::Action;
use super::deadlines::Expiring;
use super::plan::{Plan, WORKLOAD_DURATION};
use crate::sim::causal::{CausalBug, Outcome, Workload};
use crate::sim::faults::{Fault, FaultKind};
use crate::sim::findings::catch_panic;
use crate::sim::rng::Draw;

const NAMESPACE: &str = "causal";
const TICK: Duration = Duration::from_millis(5);
/// The time that the first replicas need to establish that there are no others.
const WARM_UP: Duration = Duration::from_secs(4);
/// The range of durations of the partition that every run includes.
const PARTITION: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_secs(8);
/// The time allowed for replicas to converge on a healthy network, and how often that is checked.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs one seed of the causal workload in a single mesh, optionally with an injected bug.
#[must_use]
pub fn play_causal(seed: u64, bug: Option<CausalBug>) -> Outcome {
    catch_panic(|| run(seed, bug)).unwrap_or_else(Outcome::failed)
}

fn run(seed: u64, bug: Option<CausalBug>) -> Outcome {
    let mut plan = Plan { holds: false, merges: None, loads_once: false, ..Plan::new(seed) };
    let mut rng = Draw::new(plan.seed).fork();
    let from = WORKLOAD_DURATION.mul_f64(rng.share() / 2.0);
    let to = from + rng.time(PARTITION);
    plan.faults.push(Fault { kind: FaultKind::Split, from, to, seed: rng.bits() });
    let mut run = Run::new(plan, Expiring::default(), Default::default());
    let mut workload = Workload::new(NAMESPACE, seed, bug);
    workload.maintain(0, &mut run.sim);
    run.wait_for_membership();
    run.run_until(run.sim.now() + WARM_UP);
    run.schedule_faults();
    let end = run.sim.now() + WORKLOAD_DURATION;
    while run.sim.now() < end {
        run.run_until(run.sim.now() + TICK);
        workload.maintain(0, &mut run.sim);
        workload.act((0, &mut run.sim), TICK, 0);
        if workload.has_failed() {
            return workload.finish(Ok(()));
        }
    }
    run.actions.retain(|Reverse((.., action))| matches!(action, Action::Started(_)));
    run.heal();
    let deadline = run.sim.now() + CONVERGENCE_TIMEOUT;
    let converged = loop {
        workload.maintain(0, &mut run.sim);
        let converged = workload.check_converged(|_| &run.sim);
        if converged.is_ok() || workload.has_failed() || run.sim.now() >= deadline {
            break converged;
        }
        run.run_until(run.sim.now() + CHECK_INTERVAL);
    };
    run.sim.check_invariants();
    let mut outcome = workload.finish(converged);
    outcome.findings.extend(run.checker.findings);
    outcome
}
