//! Redis clients, `weft get` and embedded Rust peers share their data, which survives restarts.

use std::collections::{BTreeMap, BTreeSet};

use pollster::block_on;
use serde_json::{Value, json};
use weft::{Json, Raw};
use weft_test_support::wait_until;

use super::{cli, cluster, connect, resp_agent, run, start_all, start_one, wait_for_reply};
use crate::agents::Agent;
use crate::loopback::{peer, start};
use crate::support::TIMEOUT;

#[test]
fn resp_writes_through_either_agent_are_read_through_the_other() {
    let agents = start_all(["a", "b"].map(resp_agent));
    let [mut a, mut b] = [&agents[0], &agents[1]].map(connect);
    run::<()>(&mut a, "SET from-a 1");
    run::<()>(&mut b, "HSET from-b field 2");
    wait_for_reply(&mut b, "GET from-a", "1");
    wait_for_reply(&mut a, "HGET from-b field", "2");
    for count in (1..100).step_by(2) {
        assert_eq!(run::<u32>(&mut a, "INCR counter"), count);
        assert_eq!(run::<u32>(&mut b, "INCR counter"), count + 1);
    }

    assert!(cli(&agents[0], &["set", "-n", "redis0", "from-cli", "3"]).status.success());
    wait_for_reply(&mut b, "GET from-cli", "3");
    assert_eq!(cli(&agents[1], &["get", "-n", "redis0", "from-a", "--raw"]).stdout, b"1");
    run::<()>(&mut b, "SELECT 15");
    run::<()>(&mut b, "SET last 4");
    wait_until("weft get finds the key in database 15", TIMEOUT, || {
        cli(&agents[0], &["get", "-n", "redis15", "last", "--raw"]).stdout == b"4"
    });
}

#[test]
fn resp_clients_share_values_and_invalidations_with_an_embedded_peer() {
    let agent = start_one(resp_agent("a").with("--resp-database", "1=users:json"));
    let mesh = block_on(start(peer(&cluster(), "service").seed(agent.mesh().to_string())));
    let prices = mesh.cache::<u32>("prices").unwrap();
    let strings = block_on(mesh.replicated::<String>("redis0", Raw).open()).unwrap();
    let users = block_on(mesh.replicated::<Value>("users", Json).open()).unwrap();
    let mut client = connect(&agent);

    run::<()>(&mut client, "SET greeting hello");
    wait_until("the peer has the string", TIMEOUT, || {
        strings.get("greeting").unwrap().as_deref() == Some("hello")
    });
    block_on(strings.set("greeting", &"goodbye".to_owned()).into_future()).unwrap();
    wait_for_reply(&mut client, "GET greeting", "goodbye");

    run::<()>(&mut client, "SELECT 1");
    run::<()>(&mut client, r#"SET ann {"age":30}"#);
    wait_until("the peer decodes the JSON", TIMEOUT, || {
        users.get("ann").unwrap() == Some(json!({"age": 30}))
    });
    block_on(users.set("bob", &json!([1, 2])).into_future()).unwrap();
    wait_for_reply(&mut client, "GET bob", "[1,2]");

    for key in ["apple", "pear", "plum"] {
        block_on(prices.get_or_load(key, async || Ok::<_, std::io::Error>(1))).unwrap();
        assert_eq!(prices.get(key), Some(1));
    }
    run::<()>(&mut client, "WEFT.INVALIDATE prices apple pear");
    wait_until("the keys are invalidated", TIMEOUT, || {
        prices.get("apple").is_none() && prices.get("pear").is_none()
    });
    assert_eq!(prices.get("plum"), Some(1));

    // The namespace is JSON on its other replicas, so an agent that expects raw values must stop.
    let spec = resp_agent("b").with("--resp-database", "2=users").with("--seed", agent.mesh());
    let mismatched = Agent::start(spec);
    let message = "database 2 (--resp-database): cannot open replicated namespace users: codec";
    wait_until("the agent gives up", TIMEOUT, || mismatched.log().contains(message));
    assert_eq!(mismatched.terminate(TIMEOUT).code(), Some(4));
}

#[test]
fn resp_snapshots_restore_every_type_after_a_restart() {
    const DEADLINE_MS: u64 = 4_102_444_800_000;
    let dir = tempfile::tempdir().unwrap();
    let spec = resp_agent("a").with("--replicated-dir", dir.path().display());
    let agent = start_one(spec.clone());
    let mut client = connect(&agent);
    for command in [
        "SET string text",
        &format!("SET dated text PXAT {DEADLINE_MS}"),
        "SET expiring text EX 3600",
        "HSET hash a 1 b 2",
        "SADD set a b c",
        "SREM set b",
        "RPUSH list b c",
        "LPUSH list a",
        "ZADD sorted 2.5 a -1 b",
        "SADD deleted a",
        "DEL deleted",
        "SELECT 9",
        "SET other 9",
    ] {
        run::<()>(&mut client, command);
    }
    assert!(agent.terminate(TIMEOUT).success());

    let agent = start_one(spec);
    let client = &mut connect(&agent);
    assert_eq!(run::<u32>(client, "DBSIZE"), 7);
    assert_eq!(run::<String>(client, "GET string"), "text");
    assert_eq!(run::<u64>(client, "PEXPIRETIME dated"), DEADLINE_MS);
    assert!((1..=3600).contains(&run::<i64>(client, "TTL expiring")));
    let hash = BTreeMap::from([("a".to_owned(), 1), ("b".to_owned(), 2)]);
    assert_eq!(run::<BTreeMap<String, u32>>(client, "HGETALL hash"), hash);
    assert_eq!(Vec::from_iter(run::<BTreeSet<String>>(client, "SMEMBERS set")), ["a", "c"]);
    assert_eq!(run::<u32>(client, "RPUSH list d"), 4);
    assert_eq!(run::<Vec<String>>(client, "LRANGE list 0 -1"), ["a", "b", "c", "d"]);
    assert_eq!(
        run::<Vec<String>>(client, "ZRANGE sorted 0 -1 WITHSCORES"),
        ["b", "-1", "a", "2.5"]
    );
    run::<()>(client, "SELECT 9");
    assert_eq!(run::<u32>(client, "INCR other"), 10);
}
