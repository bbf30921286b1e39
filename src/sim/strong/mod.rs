//! Randomised tests of strong mode: values, locks and changes of the voters under faults.
//!
//! Clients, faults and an operator are tasks on a deterministic executor. They use the public API
//! of [`crate::strong`], and the checkers see only what those clients see. See `docs/simulator.md`.

mod executor;
mod faults;
mod hosts;
mod locks;
mod mistakes;
mod operator;
mod plan;
mod run;
mod values;

use std::rc::Rc;
use std::time::Duration;

use weft_strong::Bug;

use self::hosts::Hosts;
pub use self::plan::Plan;
use self::plan::WORKLOAD;
pub use self::run::Outcome;
use self::run::Run;
use super::findings::catch_panic;

/// The virtual time after the last fault within which all checks must be complete.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The real time for the linearizability check of one set of keys, which needs far less.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one seed, optionally with an injected bug. A panic is caught and reported as a finding.
#[must_use]
pub fn play(seed: u64, bug: Option<Bug>) -> Outcome {
    catch_panic(|| run(Plan::new(seed), bug))
        .unwrap_or_else(|finding| Outcome { findings: vec![finding], ..Outcome::default() })
}

fn run(plan: Plan, bug: Option<Bug>) -> Outcome {
    let run = Rc::new(Run::new(plan, bug));
    let hosts = Rc::new(Hosts::new(Rc::clone(&run)));
    hosts.all().into_iter().for_each(|host| hosts.start(host));
    for &fault in &run.plan.faults {
        run.executor.spawn("fault", None, faults::inject(Rc::clone(&hosts), fault));
    }
    run.executor.spawn("operator", None, operate(Rc::clone(&hosts)));
    let mut unfinished = run.executor.run(run.executor.now() + WORKLOAD + RECOVERY_TIMEOUT);
    if unfinished.is_empty() {
        hosts.all().into_iter().for_each(|host| hosts.check_running(host));
        run.executor.spawn("mistake", None, mistakes::commit(Rc::clone(&hosts)));
        unfinished = run.executor.run(run.executor.now() + RECOVERY_TIMEOUT);
    }
    if !unfinished.is_empty() {
        let problems = hosts.problems.borrow();
        run.report(format_args!("{unfinished:?} did not finish; the last status had {problems:?}"));
    }
    hosts.all().into_iter().for_each(|host| hosts.inspect(host));
    run.sim().check_invariants();
    let (mut outcome, totals) = (run.outcome.take(), run.sim().totals());
    outcome
        .findings
        .extend(run.history.borrow().check(CHECK_TIMEOUT).err().map(|it| it.to_string()));
    Outcome { steps: totals.steps, trace: totals.trace, ..outcome }
}

/// Changes the voters if the plan says so, and checks that the group recovers after the faults.
async fn operate(hosts: Rc<Hosts>) {
    let run = &hosts.run;
    if run.plan.changes_voters {
        operator::change_voters(&hosts).await;
    }
    run.executor.sleep(WORKLOAD.saturating_sub(run.now()) + Duration::from_millis(1)).await;
    operator::wait_until_settled(&hosts).await;
    hosts.use_everywhere().await;
    let locks = hosts.lock_client(0);
    while let Err(error) = locks.hold().await {
        hosts.problems.replace(vec![error.to_string()]);
        run.sleep_ms(256..512).await;
    }
}
