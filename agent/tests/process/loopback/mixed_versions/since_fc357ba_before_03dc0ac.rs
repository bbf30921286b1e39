//! A release whose Redis sidecars have no streams or large values.

use weft_test_support::ports;

use super::{released, spec};
use crate::agents::Agent;
use crate::loopback::resp::{connect, query, run, wait_for_leader};
use crate::support::{TIMEOUT, WEFT};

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

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn joining_released_agent_cannot_overwrite_a_stream() {
    let flags = ["--resp=127.0.0.1:0", "--failure-detector=wan"];
    let mut agents = vec![Agent::start(spec(WEFT, "new", &flags))];
    wait_for_leader(&agents);
    run::<()>(&mut connect(&agents[0]), "XADD stream * field value");
    agents.push(Agent::start(spec(&released(), "old", &flags).with("--seed", agents[0].mesh())));
    wait_for_leader(&agents);
    let mut client = connect(&agents[1]);
    let mut refusal = || query::<()>(&mut client, "SET stream x").unwrap_err().to_string();
    assert!(refusal().contains("the agent old runs an earlier release"));
    agents.remove(0).terminate(TIMEOUT);
    wait_for_leader(&agents);
    assert!(refusal().contains("NOREPLICAS"));

    agents.push(Agent::start(spec(WEFT, "new", &flags).with("--seed", agents[0].mesh())));
    weft_test_support::wait_until("the upgraded agent leads", TIMEOUT, || {
        wait_for_leader(&agents) == 1
    });
    assert_eq!(run::<u32>(&mut connect(&agents[1]), "XLEN stream"), 1);
    assert_eq!(run::<u32>(&mut client, "INCR counter"), 1);
}
