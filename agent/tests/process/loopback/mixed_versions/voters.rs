//! A rolling upgrade and a rollback of voters.

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::fleet::{Fleet, NAMES};
use super::post;
use crate::agents::Agent;
use crate::loopback::strong::group_status;
use crate::support::TIMEOUT;

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn rolling_upgrade_of_voters_keeps_acknowledged_writes_and_locks() {
    // Returns the index of the leader and the IDs of the voters, once the group is healthy.
    let healthy = |agents: &[Agent]| {
        let mut status = Value::Null;
        for agent in agents {
            wait_until("the group is healthy", TIMEOUT, || {
                status = group_status(agent);
                status["healthy"] == true
            });
        }
        let leader = NAMES.iter().position(|&name| status["leader"] == name).unwrap();
        (leader, [0, 1, 2].map(|at| status["voters"][at]["id"].as_str().unwrap().to_owned()))
    };
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::start_released(|spec, name| {
        spec.with("--voters", NAMES.join(","))
            .with("--strong-dir", dir.path().join(name).display())
            .with("--resp-strong-databases", 0)
    });
    let (_, first_ids) = healthy(&fleet.agents);
    let owner = "07".repeat(16);
    let request = json!({"name": "job", "owner": owner, "ttl_ms": 300_000});
    let lock = post(&fleet.agents[0], "/v1/strong/locks/acquire", &request);

    // Each writer has its own list, because the fastest would starve the others on one strong key.
    fleet.upgrade_and_roll_back(
        |writer| NAMES[writer],
        |agents| {
            let (leader, ids) = healthy(agents);
            assert_eq!(
                ids, first_ids,
                "a voter was replaced, instead of continuing from its directory"
            );
            leader
        },
    );
    for agent in &fleet.agents {
        let renewed = post(agent, "/v1/strong/locks/renew", &json!({"owner": owner}));
        assert!(renewed["state"] == "held" && renewed["token"] == lock["token"], "{renewed}");
    }
}
