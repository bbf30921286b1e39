//! The commands and limits of a strong database, without faults.

use weft::strong::raw::{Command, Expiry, Key, Op, OpResult, Reply, Request, Txn};

use super::super::cluster::{Cluster, ConnectionId};
use super::super::value::Value;
use super::super::{millis, seconds};
use super::settings;

const FIXTURE: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/strong-v1.txt"));

/// Returns a voter and another agent, with a connection to each.
fn pair() -> (Cluster, [ConnectionId; 2]) {
    let mut cluster = Cluster::strong(1, 2, settings(1));
    let connections = [0, 1].map(|index| cluster.connect_strong(cluster.agents()[index]));
    (cluster, connections)
}

/// Runs one operation on a key of the database's namespace.
fn operate(cluster: &mut Cluster, key: &str, op: impl FnOnce(Key) -> Op) -> OpResult {
    let key = Key::new("redis1", key.as_bytes()).expect("a short key");
    let txn = Txn { then: vec![op(key)], ..Txn::default() };
    let client = cluster.sim.strong_client(cluster.agents()[0]);
    let call = client.call(Request::Command(Command::Txn(txn)), seconds(5));
    cluster.run_for(seconds(1));
    match futures_util::FutureExt::now_or_never(call) {
        Some(Ok(Reply::Txn(mut result))) => result.results.remove(0),
        other => panic!("the operation failed: {other:?}"),
    }
}

#[test]
fn fixture_of_format_1_is_read_and_written() {
    let (mut cluster, [a, _]) = pair();
    let entries = || FIXTURE.lines().map(|line| line.split_once(' ').unwrap());
    for (key, image) in entries() {
        let image = hex::decode(image).unwrap().into();
        operate(&mut cluster, key, |key| Op::Put(key, image, Expiry::Never));
    }
    cluster.check(
        a,
        &[
            ("MGET string expiring", "[plain v]"),
            ("EXPIRETIME expiring", "32503680000"),
            ("HGETALL hash", "[a 1 b 2]"),
            ("SMEMBERS set", "[a b]"),
            ("LRANGE list 0 -1", "[a b]"),
            ("ZRANGE zset 0 -1 WITHSCORES", "[a -1.5 b 2]"),
        ],
    );
    for (key, image) in entries() {
        cluster.check(a, &[(&format!("COPY {key} copy REPLACE"), "1")]);
        let OpResult::Value(Some(copy)) = operate(&mut cluster, "copy", Op::Get) else { panic!() };
        assert_eq!(hex::encode(copy.bytes), image, "{key}");
    }
    operate(&mut cluster, "foreign", |key| Op::Put(key, "text".into(), Expiry::Never));
    cluster.check(a, &[("GET foreign", "ERR the strong database refused the command: the value")]);
}

#[test]
fn commands_that_cross_the_boundary_are_refused() {
    let (mut cluster, [_, strong]) = pair();
    let weak = cluster.connect(cluster.agents()[1]);
    cluster.check(
        strong,
        &[
            ("SET k strong", "OK"),
            ("MOVE k 0", "ERR MOVE cannot"),
            ("COPY k k DB 0", "ERR COPY cannot"),
            ("SWAPDB 0 2", "ERR SWAPDB cannot"),
            ("SORT k BY w*", "ERR SORT cannot"),
            ("EVAL redis.call('select',0) 0", "ERR a transaction or script cannot"),
            ("EVAL redis.call('flushdb') 0", "ERR FLUSHDB cannot be part"),
            ("EVAL redis.call('publish','c','m') 0", "ERR PUBLISH cannot be part"),
            ("WATCH k", "OK"),
            ("SELECT 0", "ERR cannot enter or leave"),
            ("UNWATCH", "OK"),
            ("CLIENT TRACKING ON", "OK"),
            ("GET k", "ERR a strong database does not support client-side caching"),
            ("CLIENT TRACKING OFF", "OK"),
        ],
    );
    cluster.check(
        weak,
        &[
            ("SET k weak", "OK"),
            ("MOVE k 1", "ERR MOVE cannot"),
            ("SWAPDB 2 1", "ERR SWAPDB cannot"),
            ("FLUSHALL", "ERR FLUSHALL cannot"),
            ("EVAL redis.call('select',1) 0", "ERR a transaction or script cannot"),
            ("MULTI", "OK"),
            ("SELECT 1", "ERR a transaction or script cannot"),
            ("DEL k", "QUEUED"),
            ("EXEC", "EXECABORT"),
            ("GET k", "weak"),
        ],
    );
    // A follower gathers the commands after a message or a write into one request for the leader.
    for agent in cluster.agents() {
        let replies =
            cluster.pipeline(agent, &["SET j 1", "MOVE j 1", "SELECT 1", "PUBLISH c m", "GET k"]);
        assert!(replies[1].is_error("ERR MOVE cannot"), "{replies:?}");
        assert_eq!(replies[3..], [Value::Integer(0), "strong".into()]);
    }
}

#[test]
fn request_over_a_limit_fails_alone() {
    let (mut cluster, [a, _]) = pair();
    let keys: Vec<_> = (0..127).map(|index| format!("k{index}")).collect();
    cluster.check(
        a,
        &[
            (&format!("EXISTS {}", keys[1..].join(" ")), "0"),
            (&format!("DEL {}", keys.join(" ")), "ERR a request to a strong database can use"),
            (&format!("GET {}", "k".repeat(1_025)), "ERR a key in a strong database can have"),
            ("EVAL for\ti=1,200\tdo\tredis.call('set',i,1)\tend 0", "ERR a request to a strong"),
            ("DBSIZE", "0"),
        ],
    );
    // The last two wait for the first, and then share a batch.
    let clients = ["APPEND k a", "SETRANGE k 600000 b", "APPEND k c"]
        .map(|command| (cluster.connect_strong(cluster.agents()[1]), command));
    clients.iter().for_each(|&(id, command)| cluster.send(id, command));
    let replies = clients.map(|(id, _)| cluster.reply(id));
    assert!(replies[1].is_error("ERR the strong database refused the command"), "{replies:?}");
    cluster.check(a, &[("GET k", "ac")]);
}

#[test]
fn script_may_use_undeclared_keys() {
    let (mut cluster, [a, b]) = pair();
    cluster.check(a, &[("MSET first second second third third 5", "OK")]);
    let script = "return redis.call('incr', redis.call('get', redis.call('get', 'first')))";
    cluster.send_args(b, &["EVAL", script, "0"]);
    assert_eq!(cluster.reply(b), Value::Integer(6));
    cluster.check(a, &[("GET third", "6")]);
}

#[test]
fn watch_aborts_after_a_change_on_another_agent() {
    let (mut cluster, [a, b]) = pair();
    let exec = |expected| [("MULTI", "OK"), ("INCR n", "QUEUED"), ("EXEC", expected)];
    cluster.check(a, &[("WATCH k", "OK")]);
    cluster.check(b, &[("SET k 1", "OK")]);
    cluster.check(a, &exec("nil"));
    cluster.check(a, &[("WATCH k gone", "OK")]);
    cluster.check(a, &exec("[1]"));

    cluster.check(a, &[("WATCH gone", "OK")]);
    cluster.check(b, &[("SET gone 1", "OK")]);
    cluster.check(a, &[("GET gone", "1")]);
    cluster.check(b, &[("DEL gone", "1")]);
    cluster.check(a, &exec("nil"));
}

#[test]
fn blocked_client_gets_an_item_from_another_agent() {
    let (mut cluster, [a, b]) = pair();
    cluster.check(a, &[("BLPOP list 0.3", "nil")]);
    cluster.send(a, "BLPOP list 0");
    cluster.run_for(seconds(7));
    cluster.check(b, &[("RPUSH list x y", "2")]);
    assert_eq!(cluster.reply(a), Value::Array(vec!["list".into(), "x".into()]));
    cluster.check(b, &[("LRANGE list 0 -1", "[y]")]);
}

#[test]
fn listings_cover_several_pages() {
    let (mut cluster, [a, _]) = pair();
    for batch in 0..101 {
        let pairs: String = (0..100).map(|index| format!(" k{batch}:{index} v")).collect();
        cluster.check(a, &[(&format!("MSET{pairs}"), "OK")]);
    }
    cluster.check(
        a,
        &[
            ("SADD z member", "1"),
            ("DBSIZE", "10101"),
            ("KEYS k99:9[89]", "[k99:98 k99:99]"),
            ("SCAN 0 TYPE set", "[0 [z]]"),
            ("FLUSHDB", "OK"),
            ("DBSIZE", "0"),
            ("RANDOMKEY", "nil"),
        ],
    );
}

#[test]
fn skewed_clock_does_not_end_a_ttl() {
    let mut settings = settings(1);
    settings.clock_skew = seconds(30);
    let mut cluster = Cluster::strong(1, 2, settings);
    let [slow, fast] = [0, 1].map(|index| cluster.connect_strong(cluster.agents()[index]));
    cluster.check(slow, &[("SET lock 1 NX PX 3000", "OK")]);
    cluster.run_for(millis(2_500));
    cluster.check(fast, &[("SET lock 5 NX PX 3000", "nil"), ("INCR lock", "2")]);
    cluster.run_for(millis(200));
    cluster.check(slow, &[("GET lock", "2")]);
    cluster.run_for(seconds(1));
    cluster.check(slow, &[("GET lock", "nil")]);
}

#[test]
fn skewed_clock_does_not_change_the_time_left() {
    let mut settings = settings(1);
    settings.clock_skew = seconds(30);
    let mut cluster = Cluster::strong(1, 2, settings);
    let [slow, fast] = [0, 1].map(|index| cluster.connect_strong(cluster.agents()[index]));
    let extend = "EVAL return\tredis.call('pexpire','lock',redis.call('pttl','lock')+20000) 0";
    for (holder, other) in [(slow, fast), (fast, slow)] {
        cluster.check(holder, &[("SET lock 1 EX 15", "OK")]);
        cluster.check(other, &[("TTL lock", "15"), (extend, "1")]);
        cluster.check(holder, &[("TTL lock", "35"), ("RENAME lock moved", "OK")]);
        cluster.run_for(seconds(34));
        cluster.check(other, &[("EXISTS moved", "1")]);
        cluster.run_for(seconds(2));
        cluster.check(other, &[("EXISTS moved", "0")]);
    }
}

#[test]
fn deadline_survives_an_edit_under_a_skewed_clock_and_an_outage() {
    let mut settings = settings(3);
    settings.clock_skew = seconds(30);
    let mut cluster = Cluster::strong(1, 3, settings);
    let [right, fast] = [0, 1].map(|index| cluster.connect_strong(cluster.agents()[index]));
    let exact = ("PEXPIRETIME n", "4102444800000");
    cluster.check(right, &[("SET n 1 EXAT 4102444800", "OK"), ("SET short 1 EX 20", "OK")]);
    cluster.check(fast, &[("INCR n", "2")]);
    cluster.check(right, &[exact]);
    cluster.agents().into_iter().for_each(|agent| cluster.crash(agent));
    cluster.run_for(seconds(60));
    let [agent, ..] = [0, 1, 2].map(|host| cluster.start(host));
    let right = cluster.wait_for_group(agent);
    cluster.check(right, &[("GET short", "nil"), ("DBSIZE", "1"), exact]);
}

#[test]
fn settings_of_replicated_databases_do_not_apply() {
    let mut settings = settings(1);
    settings.config.max_memory = Some(1);
    settings.config.min_replicas_to_write = 5;
    let mut cluster = Cluster::strong(1, 1, settings);
    cluster.settings.load_time = seconds(1_000);
    cluster.settings.config.max_staleness = Some(millis(1));
    let loading = cluster.start(1);
    let id = cluster.wait_for_group(loading);
    cluster.check(
        id,
        &[
            ("RPUSH k a", "1"),
            ("RPUSH k b", "2"),
            ("EVAL_RO return\tredis.call('llen','k') 0", "2"),
            ("SELECT 0", "OK"),
            ("GET k", "LOADING"),
        ],
    );
}

#[test]
fn agent_without_the_setting_refuses_the_database() {
    let mut cluster = Cluster::strong(1, 1, settings(1));
    let strong = cluster.agents()[0];
    cluster.settings.config.strong_databases = Default::default();
    let other = cluster.start(1);
    cluster.run_until("the agents agree on a leader", |cluster| cluster.is_settled());
    let id = cluster.connect_strong(other);
    let refusal = "ERR database 1 is strong on agent-1-0 but not on every agent";
    cluster.check(id, &[("GET k", refusal), ("SET k v", refusal), ("KEYS *", refusal)]);
    assert_eq!(cluster.call(other, "SET k v"), "OK".into());

    cluster.leave(strong);
    cluster.run_for(seconds(10));
    cluster.check(id, &[("SET k v", "OK")]);
}

#[test]
fn consumer_records_its_job_and_gets_no_other_during_shutdown() {
    let mut cluster = Cluster::strong(1, 3, settings(3));
    let agents = cluster.agents();
    let [consumer, other] = [0, 1].map(|index| cluster.connect_strong(agents[index]));
    cluster.check(consumer, &[("RPUSH jobs a b", "2"), ("BLPOP jobs 0", "[jobs a]")]);
    cluster.leave(agents[0]);
    cluster.run_for(seconds(1));
    cluster.check(consumer, &[("SET unacked a", "OK")]);
    cluster.send(consumer, "BLPOP jobs 0");
    cluster.run_for(seconds(5));
    assert_eq!(cluster.receive(consumer), None);
    cluster.check(other, &[("GET unacked", "a"), ("LPOP jobs", "b")]);
}
