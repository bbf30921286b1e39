//! Writes resume soon after most agents fail at once.

use super::cluster::{Cluster, Settings};
use super::seconds;

fn assert_writes_resume(failures: usize, agents: usize) {
    let mut cluster = Cluster::new(1, agents, Settings::default());
    let (agents, failed_at) = (cluster.by_role(), cluster.now());
    agents[..failures].iter().for_each(|&agent| cluster.crash(agent));
    cluster.run_until("the survivors agree on a leader", |cluster| cluster.is_settled());
    for (count, &agent) in (1..).zip(&agents[failures..]) {
        assert_eq!(cluster.call(agent, "INCR visits").number(), count);
    }
    let outage = cluster.now() - failed_at;
    println!("{failures} of {}: {outage:?}", agents.len());
    assert!(outage < seconds(8), "{outage:?}");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn writes_resume_within_eight_seconds_of_losing_24_of_30_agents() {
    assert_writes_resume(24, 30);
}
