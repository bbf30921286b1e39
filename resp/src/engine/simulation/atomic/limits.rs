//! A transaction or script that reaches a limit of the server has no effect.

use std::time::Duration;

use super::super::cluster::{Cluster, ConnectionId, Settings};
use super::super::guarantees::three_agents;
use super::super::millis;
use super::super::value::Value::{self, Integer};
use crate::config::{Config, Eviction};
use crate::engine::testing::Fleet;

const SETUP: &[&str] = &[
    "MSET from 100 to 0",
    "HSET hash a 1 b 2",
    "SADD set a b",
    "RPUSH list a b",
    "ZADD zset 1 a 2 b",
    "SETRANGE large 30000 x",
    "COPY large large DB 1",
    "XADD stream 1-1 a 1",
    "XGROUP CREATE stream group 0",
    "WAIT 2 0",
];
const WRITES: &[&str] = &[
    "DECRBY from 30",
    "HDEL hash a",
    "SMOVE set other a",
    "LMOVE list queue LEFT LEFT",
    "ZINCRBY zset 5 a",
    "XADD stream MAXLEN 1 1-2 b 2",
    "XREADGROUP GROUP group ann STREAMS stream >",
    "PUBLISH news moved",
];

fn lua_call(command: &str) -> String {
    format!("redis.call('{}') ", command.replace(' ', "','"))
}

fn eval(cluster: &mut Cluster, id: ConnectionId, source: &str) -> Value {
    cluster.send_args(id, &["EVAL", source, "0"]);
    cluster.reply(id)
}

/// Runs `attempt` through the leader and a follower. It must change no key, publish nothing and
/// break no watch.
fn assert_no_effect(attempt: impl Fn(&mut Cluster, ConnectionId)) {
    let mut settings = Settings { has_low_value_limit: true, ..Settings::default() };
    (settings.config.script_memory_bytes, settings.config.max_output_bytes) = (4 << 20, 100_000);
    let (mut cluster, agents) = three_agents(settings);
    cluster.call(agents[0], "CONFIG SET notify-keyspace-events KEA");
    cluster.pipeline(agents[0], SETUP);
    let before = cluster.converge();
    let (subscriber, watcher) = (cluster.connect(agents[2]), cluster.connect(agents[2]));
    for (id, command) in [(subscriber, "PSUBSCRIBE *"), (watcher, "WATCH from hash queue")] {
        cluster.send(id, command);
        cluster.reply(id);
    }
    for agent in &agents[..2] {
        let id = cluster.connect(*agent);
        attempt(&mut cluster, id);
    }
    cluster.run_for(millis(100));
    assert!(cluster.converge() == before, "the data has changed");
    assert_eq!(cluster.receive(subscriber), None);
    let replies = ["MULTI", "EXEC"].map(|command| {
        cluster.send(watcher, command);
        cluster.reply(watcher)
    });
    assert_eq!(replies[1], Value::Array(Vec::new()));
}

#[test]
fn script_that_reaches_a_limit_has_no_effect() {
    let writes: String = WRITES.iter().copied().map(lua_call).collect();
    let cases = [
        ("local t = {} for i = 1, 1e9 do t[i] = i end", "memory limit"),
        ("pcall(string.rep, 'x', 1e9)", "memory limit"),
        ("pcall(function() local s = 'x' while true do s = s .. s end end)", "memory limit"),
        ("redis.call('SET', ('k'):rep(32001), 1)", "key of 32001 bytes"),
        ("redis.pcall('SADD', 'set', ('m'):rep(32000))", "member of 32000 bytes"),
        ("pcall(redis.call, 'SETRANGE', 'to', 2e6, 'x')", "value of 2000001 bytes"),
        ("redis.call('PUBLISH', 'news', ('m'):rep(70000))", "channel and message"),
        ("redis.call('MGET', 'large', 'large', 'large', 'large')", "output limit"),
        ("redis.call('SRANDMEMBER', 'set', -2^25)", "out of range"),
        ("redis.call('LCS', 'large', 'large')", "too long for LCS"),
        ("return ('x'):rep(2e5)", "output limit"),
        ("cjson.decode(('['):rep(200) .. (']'):rep(200))", "too many nested"),
        ("loadstring('return 1')", "nonexistent global"),
        ("redis.call('GEOADD', 'places', 1, 1, 'a')", "Unknown Redis command"),
        ("return redis.pcall('INFO')", "Unknown Redis command"),
    ];
    assert_no_effect(|cluster, id| {
        for (source, cause) in cases {
            let reply = eval(cluster, id, &format!("{writes} {source}"));
            assert!(matches!(&reply, Value::Error(text) if text.contains(cause)), "{reply:?}");
        }
    });
}

#[test]
fn transaction_that_reaches_a_limit_has_no_effect() {
    let long = "x".repeat(70_000);
    let cases = [
        format!("SET {long} 1"),
        format!("HSET hash {long} 1"),
        format!("ZADD zset 1 {long}"),
        format!("PUBLISH news {long}"),
        "SETRANGE to 2000000 x".to_owned(),
        "MGET large large large large".to_owned(),
        "EVAL return(('x'):rep(1e9)) 0".to_owned(),
        format!("EVAL return({}1) 0", "(1)or".repeat(10_001)),
    ];
    assert_no_effect(|cluster, id| {
        for last in &cases {
            let commands = [&["MULTI"], WRITES, &["SELECT 1", last, "INCR to", "EXEC"]].concat();
            commands.iter().for_each(|command| cluster.send(id, command));
            let reply = commands.iter().map(|_| cluster.reply(id)).collect::<Vec<_>>().pop();
            assert!(reply.is_some_and(|reply| reply.is_error("EXECABORT")), "{last:.40}");
            cluster.send(id, "GET from");
            assert_eq!(cluster.reply(id), "100".into());
        }
    });
}

#[test]
fn command_that_reaches_a_limit_has_no_effect() {
    let (name, value) = ("n".repeat(32_001), "v".repeat(1 << 20));
    let cases = [
        format!("MSET from 1 {name} 2"),
        format!("MSETNX a 1 b {value}"),
        format!("HSET hash a 5 {name} 1"),
        format!("SADD set c {name}"),
        format!("ZADD zset 5 a 1 {name}"),
        format!("RPUSH list c {value}"),
        format!("DEL from {name}"),
        format!("RENAME hash {name}"),
        format!("SMOVE set {name} a"),
        format!("LMOVE list {name} LEFT LEFT"),
        format!("SUNIONSTORE {name} set"),
        "BITFIELD from SET u8 0 1 SET u8 #2000000 1".to_owned(),
    ];
    assert_no_effect(|cluster, id| {
        for command in &cases {
            cluster.send(id, command);
            assert!(cluster.reply(id).is_error("ERR"), "{command:.40}");
        }
    });
}

#[test]
fn errors_that_redis_also_gives_keep_earlier_writes() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    let failures = ["redis.call('lpop', 'n')", "error('x')", "redis.call('nosuch')"];
    for (failure, count) in failures.into_iter().zip(1..) {
        let script = format!("EVAL \"redis.call('incr', 'n') {failure}\" 0");
        fleet.check(client, &[(&script, "-"), ("GET n", &format!("$1 {count}"))]);
    }
    fleet.run(client, "MULTI;INCR n;LPOP n;SETRANGE n 536870912 x;INCR n");
    let reply = fleet.run(client, "EXEC");
    assert!(reply.starts_with("*4 :4 -WRONGTYPE") && reply.ends_with(":5"), "{reply}");
}

#[test]
fn slow_script_has_no_effect() {
    let config = Config { script_timeout: Duration::from_millis(20), ..Config::default() };
    let mut fleet = Fleet::new(1, &config);
    let client = fleet.connect();
    let script = "EVAL \"redis.call('decrby', 'from', 30) while true do end\" 0";
    fleet.check(client, &[("SET from 100", "+OK"), (script, "-ERR Script aborted at the time")]);
    fleet.run(client, &format!("MULTI;INCR to;{script}"));
    fleet.check(client, &[("EXEC", "-EXECABORT"), ("MGET from to", "*2 $3 100 $-1")]);
}

#[test]
fn script_at_the_memory_limit_applies_wholly_or_not_at_all() {
    let mut fleet = Fleet::new(1, &Config { max_memory: Some(5_000), ..Config::default() });
    let client = fleet.connect();
    let enqueue = "EVAL \"redis.call('lpush', 'queue', redis.call('spop', 'jobs'))\" 0";
    // The first command crosses the limit.
    let fill = "EVAL \"redis.call('setrange', 'pad', 6000, 'x') redis.call('sadd', 'jobs', 1)\" 0";
    fleet.check(client, &[(fill, "$-1"), (enqueue, "-OOM"), ("SCARD jobs", ":1")]);
    fleet.run(client, "MULTI;SPOP jobs;EVAL \"redis.call('lpush', 'queue', 1)\" 0");
    fleet.check(client, &[("EXEC", "-EXECABORT"), ("SCARD jobs", ":1")]);
    let replace = "EVAL \"redis.call('del', 'pad') redis.call('set', 'pad', 1)\" 0";
    fleet.check(client, &[(replace, "$-1"), (enqueue, "$-1"), ("LLEN queue", ":1")]);
}

#[test]
fn script_does_not_evict_what_it_has_written() {
    let mut settings = Settings::default();
    (settings.config.max_memory, settings.config.eviction) = (Some(5_000), Eviction::AllKeysLru);
    let mut cluster = Cluster::new(1, 1, settings);
    let id = cluster.connect(cluster.agents()[0]);
    let source = ["SETRANGE a 6000 x", "SET b 1"].map(lua_call).concat();
    let reply = eval(&mut cluster, id, &format!("{source} return redis.call('EXISTS', 'a', 'b')"));
    assert_eq!(reply, Integer(2));
    // The next script makes room before it starts.
    assert_eq!(eval(&mut cluster, id, "return redis.call('EXISTS', 'a')"), Integer(0));
}

#[test]
fn transaction_with_an_evicted_script_has_no_effect() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    let scripts = &mut fleet.engines[0].scripts;
    let sha = scripts.load(b"redis.call('incr', 'to')").unwrap();
    (0..2_048).for_each(|number| drop(scripts.load(format!("return {number}").as_bytes())));
    fleet.run(client, &format!("MULTI;DECR from;EVALSHA {sha} 0"));
    fleet.check(client, &[("EXEC", "-EXECABORT"), ("EXISTS from", ":0")]);
}
