//! A release whose Redis sidecars have no streams or large values.

use weft_test_support::ports;

use super::{released, spec};
use crate::agents::Agent;
use crate::loopback::resp::{connect, query, run, wait_for_leader};
use crate::support::WEFT;

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn streams_and_large_values_are_refused_in_the_name_of_the_released_agent() {
    let (old, new) = ((released(), "old"), (WEFT.to_owned(), "new"));
    for (order, current) in [([&old, &new], 1), ([&new, &old], 0)] {
        let address = ports::reserve();
        let [first, second] = order.map(|(binary, name)| {
            spec(binary, name, &["--resp=127.0.0.1:0", "--failure-detector=wan"])
        });
        let mut agents = vec![Agent::start(first.with("--bind", address))];
        wait_for_leader(&agents);
        agents.push(Agent::start(second.with("--seed", address)));
        wait_for_leader(&agents);
        let (mut client, long) = (connect(&agents[current]), "x".repeat(70_000));
        for command in [
            "XADD stream * field value",
            "EVAL redis.call('XADD','stream','*','field','value') 0",
            "SETRANGE string 2000000 x",
            &format!("ZADD zset 1 {long}"),
            &format!("PUBLISH channel {long}"),
        ] {
            let error = query::<()>(&mut client, command).unwrap_err().to_string();
            assert!(error.contains("the agent old runs an earlier release"), "{error}");
        }
        assert_eq!(run::<u32>(&mut client, "DBSIZE"), 0);
    }
}
