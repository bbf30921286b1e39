//! A scripted scenario in which more processes write a key than its clock can list.

use std::time::Duration;

use super::plan::Plan;
use super::{Outcome, Workload};
use crate::sim::{Draw, Sim};

const TICK: Duration = Duration::from_millis(20);

/// Replaces one of three peers after every few writes, with a partition in every fourth round.
fn write_from_many_processes() -> Outcome {
    let plan = Plan {
        keys: 1,
        call_interval: 2 * TICK,
        reopen_interval: Duration::MAX,
        has_resolver: true,
        ..Plan::default()
    };
    let mut workload = Workload::with_plan("carts", plan, Draw::new(1), None);
    let mut sim = Sim::new(1);
    let [oldest, _, mut newest] = ["a", "b", "c"].map(|name| sim.start(name));
    workload.maintain(0, &mut sim);
    sim.run_for(Duration::from_secs(10));
    for round in 0..50 {
        for tick in 0..40 {
            let is_partitioned = round % 4 == 0 && (10..30).contains(&tick);
            sim.split(&[0], &[1, sim.host(newest)], is_partitioned);
            sim.run_for(TICK);
            workload.maintain(0, &mut sim);
            workload.act((0, &mut sim), TICK, 0);
        }
        sim.leave(newest);
        newest = sim.start(&format!("peer-{round}"));
    }
    for _ in 0..30 {
        workload.maintain(0, &mut sim);
        sim.run_for(Duration::from_secs(1));
    }
    let findings = sim.processes[oldest.0].mesh.status().findings;
    assert!(findings.iter().any(|it| it.message.contains("prunes vector clocks")), "{findings:?}");
    let converged = workload.check_converged(|_| &sim);
    workload.finish(converged)
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn pruned_clocks_claim_no_false_order_and_lose_no_write() {
    let outcome = write_from_many_processes();
    assert_eq!(outcome.findings, [""; 0]);
    assert!(outcome.full_clocks > 100 && outcome.reads_with_siblings > 100, "{outcome:?}");
}
