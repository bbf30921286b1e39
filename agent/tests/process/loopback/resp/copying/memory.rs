//! Targets with too little memory.

use super::super::{resp_agent, start_all};
use super::{Sides, figure, repeat, run};

fn set_limit(sides: &mut Sides, bytes: usize, policy: &str) {
    run::<()>(&mut sides.weft, &format!("CONFIG SET maxmemory {bytes} maxmemory-policy {policy}"));
}

#[test]
#[ignore = "needs redis-server"]
fn import_is_refused_only_if_it_does_not_fit() {
    let mut sides = Sides::start("redis-server");
    repeat(&mut sides.redis, 100, "SET s# v EX 9000;HSET h# a 1 b 2;PFADD p# a;RPUSH short #");
    repeat(&mut sides.redis, 600, "RPUSH l #;SADD t #;ZADD z # #;XADD x # f v");
    repeat(&mut sides.redis, 1, "XGROUP CREATE x g 0;XREADGROUP GROUP g c STREAMS x >;MOVE z 3");
    let own_key = format!("FLUSHALL;SET own {}", "x".repeat(50_000));
    repeat(&mut sides.weft, 1, &own_key);
    sides.import(0);
    let needed = figure(&mut sides.weft, "used_memory");

    repeat(&mut sides.weft, 1, &own_key);
    for policy in ["noeviction", "allkeys-lru"] {
        set_limit(&mut sides, needed - needed / 200, policy);
        let outcome = sides.import(1);
        outcome.assert_one_line("--resp-maxmemory");
        outcome.assert_one_line(&format!("about {:.1} MiB", needed as f64 / 1_048_576.0));
        assert_eq!(outcome.summary["failed"], 305);
        assert_eq!(run::<Vec<String>>(&mut sides.weft, "KEYS *"), ["own"]);
    }
    set_limit(&mut sides, needed + needed / 200, "allkeys-lru");
    assert_eq!(sides.import(0).summary["copied"], 305);
    repeat(&mut sides.redis, 100, "HSET h# a 3");
    assert_eq!(sides.import(0).summary["copied"], 100);

    // The new list is built beside the old one.
    run::<()>(&mut sides.redis, "LSET l 0 x");
    sides.import(1).assert_one_line("nothing was copied");
    assert_eq!(figure(&mut sides.weft, "evicted_keys"), 0);
}

#[test]
#[ignore = "needs redis-server"]
fn import_obeys_the_limit_on_which_the_agents_agree() {
    let limits = [("a", "2MiB"), ("b", "2MiB"), ("c", "64MiB")];
    let mut agents =
        start_all(limits.map(|(name, it)| resp_agent(name).with("--resp-maxmemory", it)));
    let mut sides = Sides::beside("redis-server", agents.remove(2));
    repeat(&mut sides.redis, 30, "SETRANGE k# 100000 x");
    sides.import(1).assert_one_line("its limit is 2.0 MiB");
    assert_eq!(run::<usize>(&mut sides.weft, "DBSIZE"), 0);
}

#[test]
#[ignore = "needs redis-server"]
fn export_stops_when_redis_is_full_or_evicts() {
    let mut sides = Sides::start("redis-server");
    repeat(&mut sides.weft, 1_000, "SETRANGE k# 2000 x");
    for (policy, event) in [("noeviction", "is full"), ("allkeys-lru", "has evicted keys")] {
        run::<()>(&mut sides.redis, &format!("CONFIG SET maxmemory 2mb maxmemory-policy {policy}"));
        let outcome = sides.copy("export", &sides.url, 1);
        outcome.assert_one_line(event);
        outcome.assert_one_line("set its maxmemory to");
    }
}
