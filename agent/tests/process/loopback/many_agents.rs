//! Scale test with many agents on one host.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use weft_test_support::wait_until;

use crate::agents::Agent;
use crate::support::{
    flushes, loopback_agent, membership_agrees, publish, publish_on_all, wait_for_convergence,
};

const PROCESSES: usize = 50;
/// Number of agents that publish while membership is still converging.
const PUBLISHERS: usize = 3;
/// Generous, because fifty processes share a few cores.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(100);
const RECORDS_EACH: usize = 100;

#[test]
#[ignore = "needs an idle machine"]
fn fifty_agents_on_one_host_converge_under_load() {
    let first = Agent::start(loopback_agent("p-0"));
    let seed = first.mesh();
    let start = |n: usize| Agent::start(loopback_agent(&format!("p-{n}")).with("--seed", seed));
    let agents: Vec<Agent> = std::iter::once(first).chain((1..PROCESSES).map(start)).collect();
    let (agreed, published) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for agent in &agents[..PUBLISHERS] {
            scope.spawn(|| {
                while !agreed.load(Ordering::Acquire) {
                    publish(agent, "while they meet", RECORDS_EACH);
                    published.fetch_add(RECORDS_EACH as u64, Ordering::AcqRel);
                }
            });
        }
        let result = std::panic::catch_unwind(|| {
            wait_until("membership converges", CONVERGENCE_TIMEOUT, || membership_agrees(&agents));
        });
        agreed.store(true, Ordering::Release);
        result.expect("membership converges");
    });
    let flushed = flushes(&agents);
    publish_on_all(&agents, "together", RECORDS_EACH);
    let records = published.into_inner() + (PROCESSES * RECORDS_EACH) as u64;
    wait_for_convergence(&agents, records, CONVERGENCE_TIMEOUT);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
}
