//! Randomised tests of an application that caches a database.
//!
//! Services use only the public API, and the checker knows only the database and the results of
//! their calls. `docs/simulator.md` lists what it checks and assumes.

mod budget;
mod checker;
mod context;
mod costs;
mod database;
mod drills;
mod faults;
mod fleet;
mod incidents;
mod injected_bugs;
mod operations;
mod plan;
mod reference;
mod requests;
mod schema;
mod service;
mod steady_reads;
#[cfg(test)]
mod tests;
mod writes;

use self::fleet::Fleet;
pub use self::injected_bugs::BUGS;
use self::injected_bugs::plan_for;
use self::plan::Plan;
use super::findings::catch_panic;
pub use crate::bugs::StalenessBug;
use crate::bugs::limit_repeats;

/// Runs one seed. Returns the first violation of each rule, followed by the run's settings.
///
/// With a `bug`, the settings are those under which it matters.
#[must_use]
pub fn play(seed: u64, bug: Option<StalenessBug>) -> Vec<String> {
    check(bug.map_or_else(|| Plan::new(seed), |bug| plan_for(bug, seed)), bug)
}

fn check(plan: Plan, bug: Option<StalenessBug>) -> Vec<String> {
    StalenessBug::inject(bug);
    limit_repeats(plan.repeat_bytes);
    let mut findings = catch_panic(|| run(plan).findings()).unwrap_or_else(|panic| vec![panic]);
    StalenessBug::inject(None);
    limit_repeats(None);
    if !findings.is_empty() {
        findings.push(format!("{plan:?}"));
    }
    findings
}

fn run(plan: Plan) -> Fleet {
    let mut fleet = Fleet::start(plan);
    match plan {
        Plan { drill: Some(drill), .. } => drills::perform(&mut fleet, drill),
        Plan { incident: Some(incident), .. } => incidents::stage(&mut fleet, incident),
        Plan { operation: Some(operation), .. } => operations::perform(&mut fleet, operation),
        _ => faults::inject(&mut fleet),
    }
    fleet.settle();
    fleet
}
