//! The Redis databases, `DUMP` payloads and users file of each release still work.

use std::collections::BTreeMap;

use redis::{Commands as _, Connection};
use serde_json::json;
use weft_test_support::wait_until;

use super::redis_contents::{assert_contents, describe, fields, list};
use super::replicas::dump;
use super::{copy_of, recorded, restore, unpack};
use crate::agents::Agent;
use crate::loopback::resp::{connect, query, run, wait_for_leader};
use crate::support::{TIMEOUT, loopback_agent};

/// Asserts that the selected database has the keys that the README of `fc357ba` lists.
pub(super) fn assert_keys_of_fc357ba(redis: &mut Connection) {
    let long = Vec::from_iter((0..300).map(|number| number.to_string())).join(",");
    for (command, expected) in [
        ("MGET string empty counter float expiring persisted", "Grüße 東京,,42,1.5,v,v"),
        ("HMGET hash name age", "Ann,36"),
        ("HGETALL renamed", "f,v"),
        ("HGETALL expiring-hash", "f,v"),
        ("SORT set ALPHA", "a,b,c"),
        ("ZRANGE zset 0 -1 WITHSCORES", "low,-inf,a,-1.5,b,2,c,2,high,inf"),
        ("LRANGE list 0 -1", "a,b,c,d"),
        ("LRANGE long 0 -1", &long),
        ("LRANGE retyped 0 -1", "y"),
    ] {
        assert_eq!(run::<Vec<String>>(redis, command).join(","), expected, "{command}");
    }
    for (command, expected) in
        [("DBSIZE", 17), ("BITPOS bitmap 1", 100), ("PFCOUNT hll", 3), ("TTL persisted", -1)]
    {
        assert_eq!(run::<i64>(redis, command), expected, "{command}");
    }
    for key in ["expiring", "expiring-hash"] {
        assert_eq!(run::<i64>(redis, &format!("PEXPIRETIME {key}")), 4_102_444_800_000, "{key}");
    }
    assert_eq!(redis.get::<_, Vec<u8>>(b"\xff\0").expect("a reply"), b"\0\xff\n");
}

#[test]
fn released_redis_databases_and_users_are_loaded() {
    let copy = copy_of("fc357ba");
    let spec = loopback_agent("a")
        .with("--resp", "127.0.0.1:0")
        .with("--resp-database", "2=profiles:json")
        .with("--resp-users", copy.path().join("users.acl").display());
    let agent = restore("fc357ba", spec, &copy.path().join("replicated-dir"));
    let redis = &mut connect(&agent);
    run::<()>(redis, "AUTH example-default");
    assert_keys_of_fc357ba(redis);
    for (database, key, value) in [(15, "last", "database 15"), (2, "ann", r#"{"age":36}"#)] {
        run::<()>(redis, &format!("SELECT {database}"));
        assert_eq!(run::<String>(redis, &format!("GET {key}")), value);
    }

    for (login, allowed, refused) in [
        ("web example-web", "GET session:1", "GET ann"),
        ("reader example-reader", "GET ann", "KEYS *"),
        ("guest any", "PING", "GET ann"),
    ] {
        run::<()>(redis, &format!("AUTH {login}"));
        run::<()>(redis, allowed);
        assert_eq!(query::<()>(redis, refused).unwrap_err().code(), Some("NOPERM"), "{login}");
    }
    for login in ["AUTH reader old", "AUTH retired example-retired"] {
        assert_eq!(query::<()>(redis, login).unwrap_err().code(), Some("WRONGPASS"), "{login}");
    }
}

#[test]
fn released_packed_collections_streams_and_large_values_are_loaded() {
    let (copy, recorded) = (copy_of("03dc0ac"), recorded("03dc0ac"));
    for name in ["stopped", "appended"] {
        let spec = loopback_agent("a").with("--resp", "127.0.0.1:0");
        let agent = restore("03dc0ac", spec, &unpack(&copy, name));
        let redis = &mut connect(&agent);
        assert_contents(redis, &recorded[name]);
        for database in 1..16 {
            run::<()>(redis, &format!("SELECT {database}"));
            assert_eq!(run::<u32>(redis, "DBSIZE"), 0, "{name}: database {database}");
        }
    }
}

#[test]
fn released_dump_payloads_are_restored() {
    let agents = [Agent::start(loopback_agent("a").with("--resp", "127.0.0.1:0"))];
    wait_for_leader(&agents);
    let (redis, recorded) = (&mut connect(&agents[0]), recorded("03dc0ac"));
    for (key, payload) in recorded["dump"].as_object().unwrap() {
        let payload = hex::decode(payload.as_str().unwrap()).unwrap();
        redis::cmd("RESTORE").arg(key).arg(0).arg(payload).exec(redis).unwrap();
        assert_eq!(describe(redis, key), recorded["stopped"][key], "{key}");
    }
}

#[test]
fn released_checkpoint_keeps_its_keys_and_counts() {
    let (copy, recorded) = (copy_of("714bcfd"), recorded("714bcfd"));
    let spec = loopback_agent("a").with("--resp", "127.0.0.1:0").with("--replicated", "carts");
    let agent = restore("714bcfd", spec, &unpack(&copy, "checkpoint"));
    assert_eq!(dump(&agent, "carts"), json!({"ann": "3 apples", "bob": "1 pear"}));
    let redis = &mut connect(&agent);
    assert_contents(redis, &recorded["checkpoint"]);

    let [sparse, dense, bits] =
        ["PFCOUNT sparse", "PFCOUNT dense", "BITCOUNT bitmap"].map(|it| run::<u32>(redis, it));
    let groups = list(redis, "XINFO GROUPS stream");
    let lags = Vec::from_iter(groups.iter().map(|it| fields(it, ["name", "entries-read", "lag"])));
    assert_eq!(json!([sparse, dense, bits, lags]), recorded["checkpoint_counts"]);
}

#[test]
fn released_witness_tags_keep_a_lone_start_from_hiding_packed_fields() {
    let copy = copy_of("714bcfd");
    let spec = |name| loopback_agent(name).with("--resp", "127.0.0.1:0");
    let directory = |name| copy.path().join("witness").join(name);
    let hash =
        |agent: &Agent| json!(run::<BTreeMap<String, String>>(&mut connect(agent), "HGETALL hash"));
    let lone = restore("714bcfd", spec("lone"), &directory("lone"));
    let edited = json!({"added": "lone", "both": "lone", "lone": "lone", "others": "old"});
    assert_eq!(hash(&lone), edited);

    let others = spec("others").with("--seed", lone.mesh());
    let agents = [lone, restore("714bcfd", others, &directory("others"))];
    wait_for_leader(&agents);
    let merged = json!({
        "added": "lone", "both": "others", "lone": "lone", "others": "others", "removed": "others",
    });
    for agent in &agents {
        wait_until("the packed fields prevail", TIMEOUT, || hash(agent) == merged);
    }
}
