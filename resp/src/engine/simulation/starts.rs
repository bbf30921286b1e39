//! An agent that starts alone, or with other settings, does not harm the data of the others.

use std::path::Path;

use weft::sim::PeerAt;

use super::cluster::{Cluster, START_UNIX_MS, Settings};
use super::guarantees::{converged, partition, three_agents};
use super::value::Value::{self, Integer, Null};
use super::{millis, seconds};
use crate::bugs::Bug;
use crate::config::{Config, Eviction};

#[test]
fn founder_that_restarts_behind_a_broken_link_neither_wins_nor_leads() {
    let mut cluster =
        Cluster::new(1, 1, Settings { has_seedless_founder: true, ..Settings::default() });
    let (founder, other) = (cluster.agents()[0], cluster.start(1));
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    cluster.pipeline(other, &["SET counter 1000", "RPUSH list a b c", "SET lock first"]);
    cluster.crash(founder);
    cluster.run_until("the other agent leads", |cluster| cluster.is_settled());
    cluster.isolate(&[other]);
    let founder = cluster.start(0);
    cluster.run_until("the founder serves", |cluster| cluster.leaders().len() == 2);
    cluster.pipeline(founder, &["INCR counter", "RPUSH list d", "SET lock second NX", "SET own 1"]);
    cluster.heal();
    // Each increment either loses, or has seen the other agent's value.
    let mut last = 0;
    cluster.run_until("an increment sees the old value", |cluster| {
        last = cluster.call(founder, "INCR counter").number();
        last > 1_000
    });
    assert_eq!((last, converged(&mut cluster, "counter")), (1_001, "1001".into()));
    let replies = cluster.pipeline(founder, &["LLEN list", "GET lock", "GET own"]);
    assert_eq!(replies, [Integer(3), "first".into(), "1".into()]);
    assert_eq!(cluster.leaders(), [other]);
}

#[test]
fn agent_below_min_members_says_why_it_is_loading() {
    let mut cluster = Cluster::new(1, 1, Settings::default());
    cluster.settings.min_members = 3;
    let second = cluster.start(1);
    cluster.run_for(seconds(30));
    for command in ["GET key", "INCR key"] {
        let reply = cluster.call(second, command);
        assert!(reply.is_error("LOADING 2 of 3 required members are live"), "{reply:?}");
    }
    cluster.start(2);
    cluster.run_until("all agents have loaded", |cluster| cluster.is_settled());
    assert_eq!(cluster.call(second, "INCR key"), Integer(1));
}

#[test]
fn agent_refuses_a_database_that_is_another_namespace_on_the_leader() {
    let settings = Settings { second_database: Some("users"), ..Settings::default() };
    let mut cluster = Cluster::new(1, 1, settings);
    let leader = cluster.agents()[0];
    cluster.settings.second_database = None;
    let other = cluster.start(1);
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    assert_eq!(cluster.call(other, "SET key 0"), "OK".into());
    let script = "EVAL redis.call('DEL','key')redis.call('SELECT',1)redis.call('SET','key',1) 0";
    for commands in [
        &["SELECT 1", "SET key 1"][..],
        &["SELECT 1", "GET key"],
        &["SET other 1", "MOVE key 1"],
        &["COPY key copy DB 1"],
        &["SWAPDB 0 1"],
        &["FLUSHALL"],
        &[script],
        &["MULTI", "DEL key", "SELECT 1", "SET key 1", "EXEC"],
    ] {
        let reply = cluster.pipeline(other, commands).pop().expect("a reply");
        assert!(format!("{reply:?}").contains("--resp-database"), "{commands:?}: {reply:?}");
    }
    let replies = cluster.pipeline(leader, &["GET key", "SELECT 1", "GET key", "SET key 1"]);
    assert_eq!(replies, ["0".into(), "OK".into(), Null, "OK".into()]);
}

#[test]
fn leader_with_other_databases_yields_to_the_majority() {
    let settings = Settings { second_database: Some("users"), ..Settings::default() };
    let mut cluster = Cluster::new(1, 1, settings);
    cluster.settings.second_database = None;
    let others = [1, 2].map(|host| cluster.start(host));
    cluster.run_for(seconds(10));
    let replies = cluster.pipeline(others[0], &["SELECT 1", "INCR counter"]);
    assert_eq!(replies[1], Integer(1));
}

#[test]
fn one_agent_with_a_low_memory_limit_evicts_nothing() {
    let (mut cluster, [leader, follower, _]) = three_agents(Settings::default());
    let fill: Vec<_> = (0..100).map(|key| format!("SET key:{key} 1")).collect();
    cluster.pipeline(leader, &fill);
    let config = &mut cluster.settings.config;
    (config.max_memory, config.eviction) = (Some(5_000), Eviction::AllKeysLru);
    let odd = cluster.start(3);
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    partition(&mut cluster, odd);
    assert_eq!(cluster.call(odd, "SET other 1"), "OK".into());
    assert_eq!(cluster.converge().expect("the agents converge").len(), 101);

    // A change for all agents takes effect at once.
    let commands = ["CONFIG SET maxmemory 5000 maxmemory-policy allkeys-lru", "SET a 1", "DBSIZE"];
    assert!(cluster.pipeline(follower, &commands)[2].number() < 50);
}

/// Starts an agent without seeds, and one that joins it.
fn founder_and_other(bug: Option<Bug>) -> (Cluster, [PeerAt; 2]) {
    let mut cluster =
        Cluster::new(1, 1, Settings { has_seedless_founder: true, bug, ..Settings::default() });
    let (founder, other) = (cluster.agents()[0], cluster.start(1));
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    (cluster, [founder, other])
}

/// Restarts the first of two agents from a snapshot, behind a broken link. `seen` runs before the
/// snapshot and `unseen` after it. Returns the restarted agent and the other.
fn restore_alone(
    seen: &[impl AsRef<str>],
    unseen: &[&str],
    config: Config,
) -> (Cluster, [PeerAt; 2]) {
    restore_alone_with(seen, unseen, config, None)
}

fn restore_alone_with(
    seen: &[impl AsRef<str>],
    unseen: &[&str],
    config: Config,
    bug: Option<Bug>,
) -> (Cluster, [PeerAt; 2]) {
    let (mut cluster, [founder, other]) = founder_and_other(bug);
    cluster.pipeline(other, seen);
    let snapshot = cluster.save(founder);
    cluster.crash(founder);
    cluster.run_until("the other agent leads", |cluster| cluster.is_settled());
    cluster.pipeline(other, unseen);
    cluster.isolate(&[other]);
    cluster.run_for(millis(2));
    (cluster.settings.snapshot, cluster.settings.config) = (Some(snapshot.to_path_buf()), config);
    let founder = cluster.start(0);
    cluster.run_until("the founder serves", |cluster| cluster.leaders().len() == 2);
    (cluster, [founder, other])
}

fn fill() -> Vec<String> {
    (0..100).map(|key| format!("SET key:{key} 1")).collect()
}

fn low_limit() -> Config {
    Config { max_memory: Some(5_000), eviction: Eviction::AllKeysLru, ..Config::default() }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn lone_starter_removes_only_the_elements_that_it_has_seen() {
    let seen = ["RPUSH l $", "SADD s $", "HSET h 0 $", "ZADD z 0 $"];
    let unseen = ["RPUSH l 1 2", "SADD s 1 2", "HSET h 1 1 2 2", "ZADD z 1 1 2 2"];
    let lengths = ["LLEN l", "SCARD s", "HLEN h", "ZCARD z"];
    for (commands, added) in [
        (&["LPOP l", "SREM s $", "HDEL h 0", "ZPOPMIN z"][..], 0),
        (&["DEL l", "DEL l", "RENAME s t", "EXPIRE h 0", "MOVE z 1"], 0),
        (&["DEL l s h z", "RPUSH l x", "SADD s x", "HSET h x x", "ZADD z 9 x"], 1),
    ] {
        // The longer element is too large to be packed.
        for element in ["0".to_owned(), "0".repeat(5_000)] {
            let fill = |command: &&str| command.replace('$', &element);
            let (mut cluster, [founder, other]) =
                restore_alone(&seen.each_ref().map(fill), &unseen, Config::default());
            cluster.pipeline(founder, &Vec::from_iter(commands.iter().map(fill)));
            assert_eq!(cluster.call(founder, "EXISTS l s h z"), Integer(4 * added));
            cluster.converge().expect("the agents converge");
            assert_eq!(
                cluster.pipeline(other, &lengths),
                [2 + added; 4].map(Integer),
                "{commands:?}"
            );
        }
    }
}

/// A lone starter runs a command on three restored sets, of which the other agent has added to two.
/// Returns whether those keep the additions for good, while the command applies to the third.
fn keeps_unseen_elements(command: &str, bug: Option<Bug>) -> bool {
    let large = format!("SADD large {}", "0".repeat(5_000));
    let seen = ["SADD packed 0", &large, "SADD quiet 0", "SADD source 9"];
    let unseen = ["SADD packed 1", "SADD large 1"];
    let (mut cluster, [founder, other]) =
        restore_alone_with(&seen, &unseen, Config::default(), bug);
    cluster.pipeline(founder, &["packed", "large", "quiet"].map(|key| command.replace('$', key)));
    cluster.run_for(seconds(2));
    cluster.converge().expect("the agents converge");
    let reads = ["SISMEMBER packed 1", "SISMEMBER large 1", "TTL packed", "TTL large"];
    cluster.pipeline(other, &reads) == [1, 1, -1, -1].map(Integer)
        && cluster.pipeline(other, &["SISMEMBER quiet 0", "TTL quiet"]) != [1, -1].map(Integer)
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn lone_starter_does_not_expire_flush_or_replace_unseen_elements() {
    for command in [
        "EXPIRE $ 1",
        "EXPIRE $ 900",
        "FLUSHALL",
        "SWAPDB 0 1",
        "SET $ text",
        "SUNIONSTORE $ source",
        "COPY source $ REPLACE",
    ] {
        assert!(keeps_unseen_elements(command, None), "{command}");
    }
    assert!(!keeps_unseen_elements("EXPIRE $ 1", Some(Bug::ForgetsDisplaced)));
}

#[test]
fn lone_starter_does_not_replace_a_large_string_that_was_edited_in_place() {
    for command in ["SETBIT bits 2 1", "DEL bits"] {
        let mut cluster =
            Cluster::new(1, 1, Settings { has_seedless_founder: true, ..Settings::default() });
        let (founder, other) = (cluster.agents()[0], cluster.start(1));
        cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
        cluster.call(other, "SETBIT bits 9000000 1");
        let snapshot = cluster.save(founder);
        cluster.run_for(seconds(1));
        cluster.call(other, "SETBIT bits 1 1");
        cluster.crash(founder);
        cluster.isolate(&[other]);
        cluster.settings.snapshot = Some(snapshot.to_path_buf());
        let founder = cluster.start(0);
        cluster.run_until("both agents serve", |cluster| cluster.leaders().len() == 2);
        cluster.call(founder, command);
        cluster.heal();
        cluster.run_for(seconds(20));
        for agent in [founder, other] {
            let bits =
                cluster.pipeline(agent, &[1, 2, 9_000_000].map(|it| format!("GETBIT bits {it}")));
            assert_eq!(bits, [1, 0, 1].map(Integer), "{command}");
        }
    }
}

#[test]
fn lone_starter_does_not_rename_unseen_writes() {
    let seen = [format!("RPUSH list{}", " old".repeat(150)), "SETBIT bits 9000000 1".to_owned()];
    let (mut cluster, [founder, other]) =
        restore_alone(&seen, &["RPUSH list new", "SETBIT bits 1 1"], Config::default());
    cluster.pipeline(founder, &["RENAME list moved", "RENAME bits copy"]);
    cluster.heal();
    cluster.run_for(seconds(20));
    let reads = ["LLEN list", "LLEN moved", "BITCOUNT bits", "BITCOUNT copy"];
    for agent in [founder, other] {
        assert_eq!(cluster.pipeline(agent, &reads), [1, 150, 2, 1].map(Integer));
    }
}

#[test]
fn lone_starter_does_not_overwrite_edits_made_after_it_left() {
    let mut cluster =
        Cluster::new(1, 1, Settings { has_seedless_founder: true, ..Settings::default() });
    let (founder, other) = (cluster.agents()[0], cluster.start(1));
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    cluster.pipeline(other, &["HSET hash f old g old", "RPUSH list old"]);
    let snapshot = cluster.save(founder);
    cluster.leave(founder);
    cluster.run_for(seconds(10));
    cluster.pipeline(other, &["HSET hash f new g new", "RPUSH list new"]);
    cluster.isolate(&[other]);
    cluster.settings.snapshot = Some(snapshot.to_path_buf());
    let founder = cluster.start(0);
    cluster.run_until("both agents serve", |cluster| cluster.leaders().len() == 2);
    cluster.pipeline(founder, &["HSET hash f lone", "HDEL hash g", "RPUSH list lone"]);
    cluster.converge().expect("the agents converge");
    assert_eq!(
        cluster.pipeline(other, &["HGET hash f", "HGET hash g"]),
        ["new"; 2].map(Into::into)
    );
    assert_ne!(cluster.call(other, "LPOS list new"), Null);
}

/// Two agents run `packed` after a snapshot, from which the first restarts behind a broken link.
fn restore_before_packing(
    seen: &[impl AsRef<str>],
    packed: &[&str],
    bug: Option<Bug>,
) -> (Cluster, [PeerAt; 2]) {
    let (mut cluster, [founder, other]) = founder_and_other(bug);
    cluster.pipeline(other, seen);
    let snapshot = cluster.save(founder);
    cluster.run_for(seconds(1));
    cluster.pipeline(other, packed);
    cluster.isolate(&[other]);
    let founder = restart_from(&mut cluster, founder, &snapshot);
    (cluster, [founder, other])
}

/// Crashes one of two agents that cannot reach each other, and starts it from a snapshot.
fn restart_from(cluster: &mut Cluster, agent: PeerAt, snapshot: &Path) -> PeerAt {
    cluster.crash(agent);
    cluster.settings.snapshot = Some(snapshot.to_path_buf());
    let agent = cluster.start(cluster.sim.host(agent));
    cluster.settings.snapshot = None;
    cluster.run_until("both agents serve", |cluster| cluster.leaders().len() == 2);
    agent
}

/// Returns the data after a lone starter's edits have met those that the other agent had packed.
/// It runs `last` after them, and may then restart again.
fn merge_with_packed_edits(last: &[&str], restarts_again: bool, bug: Option<Bug>) -> Vec<String> {
    let seen = [
        "HSET h changed old kept old large old quiet old removed old".to_owned(),
        "RPUSH l old".to_owned(),
        "ZADD z 1 changed 2 quiet".to_owned(),
        format!("RPUSH long{}", " old".repeat(150)),
    ];
    let packed = [
        "HSET h added new changed new kept new large new",
        "HDEL h removed",
        "RPUSH l new",
        "LSET l 0 new",
        "ZINCRBY z 8 changed",
        "LTRIM long -1 -1",
        "RPUSH long new",
    ];
    let (mut cluster, [mut founder, _]) = restore_before_packing(&seen, &packed, bug);
    let large = format!("HSET h large {}", "x".repeat(1_100_000));
    let edits = ["HSET h added lone changed lone own lone quiet lone removed lone", "HDEL h kept"];
    cluster.pipeline(founder, &edits);
    cluster.pipeline(founder, &[&*large, "RPUSH l lone", "ZPOPMIN z 2", "RPUSH long lone"]);
    cluster.call(founder, "LSET l 0 lone");
    cluster.pipeline(founder, last);
    if restarts_again {
        let snapshot = cluster.save(founder);
        founder = restart_from(&mut cluster, founder, &snapshot);
        assert_eq!(cluster.call(founder, "HGET h changed"), "lone".into());
    }
    let dump = cluster.converge().expect("the agents converge");
    let text = |items: &[Value]| Vec::from_iter(items.iter().map(|it| format!("{:.9}", it.text())));
    dump.iter().map(|(key, (_, items))| format!("{key}: {}", text(items).join(" "))).collect()
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn lone_starter_does_not_overwrite_edits_that_were_packed() {
    let expected = [
        "h: added new changed new kept new large new own lone quiet lone",
        "l: new new lone",
        "long: old new lone",
        "z: changed 9",
    ];
    for (last, restarts_again) in [(&[][..], false), (&[], true), (&["SWAPDB 0 1"; 2], false)] {
        assert_eq!(merge_with_packed_edits(last, restarts_again, None), expected, "{last:?}");
    }
    assert_ne!(merge_with_packed_edits(&[], false, Some(Bug::TrustsLoneEdits)), expected);
}

#[test]
fn lone_starter_reports_the_collections_that_its_restart_made_it_forget() {
    for (command, restarts_again) in [("FLUSHALL", false), ("FLUSHALL", true), ("SET a b", true)] {
        let (mut cluster, [mut founder, _]) =
            restore_alone(&["SADD a 0", "SADD b 0"], &["SADD a 1"], Config::default());
        cluster.call(founder, command);
        if restarts_again {
            let snapshot = cluster.save(founder);
            founder = restart_from(&mut cluster, founder, &snapshot);
        }
        cluster.converge().expect("the agents converge");
        let is_lost = cluster.call(founder, "SISMEMBER a 1") != Integer(1);
        let is_reported = cluster.reports(founder, "redis_lone_start");
        assert_eq!([is_lost, is_reported], [restarts_again; 2], "{command}");
    }
}

#[test]
fn lone_starter_reports_that_it_has_packed_beside_unseen_edits() {
    let seen = Vec::from_iter((0..20).map(|key| format!("HSET {key} old 1")));
    for (max_memory, packs) in [(Some(5_000), true), (None, false)] {
        let config = Config { max_memory, ..Config::default() };
        let (mut cluster, [founder, other]) = restore_alone(&seen, &["HSET 7 new 1"], config);
        cluster.pipeline(founder, &Vec::from_iter((0..20).map(|key| format!("HSET {key} own 1"))));
        cluster.converge().expect("the agents converge");
        assert_eq!(cluster.call(other, "HLEN 7"), Integer(3));
        assert_eq!(cluster.reports(founder, "redis_lone_start"), packs);
    }
}

#[test]
fn lone_starter_keeps_its_replacement_if_the_others_have_added_nothing() {
    for unseen in [&["SREM k a"][..], &["SADD k c", "SREM k c"]] {
        let (mut cluster, [founder, other]) =
            restore_alone(&["SADD k a b"], unseen, Config::default());
        cluster.call(founder, "SUNIONSTORE k k");
        cluster.converge().expect("the agents converge");
        assert_eq!(cluster.call(other, "SISMEMBER k b"), Integer(1), "{unseen:?}");
    }
}

#[test]
fn lone_starter_does_not_undo_the_ttl_that_has_replaced_its_own() {
    let unseen = ["HSET k new 1", "EXPIRE k 8000", "EXPIRE k 9000"];
    let seen = [vec!["HSET k old 1".to_owned()], fill()].concat();
    let (mut cluster, [founder, other]) = restore_alone(&seen, &unseen, Config::default());
    cluster.call(founder, "EXPIRE k 500");
    cluster.converge().expect("the agents converge");
    assert!(cluster.call(other, "TTL k").number() > 8_000);
}

#[test]
fn lone_starter_loses_no_job_that_it_moves_or_pushes() {
    let seen = ["RPUSH waiting a b", "RPUSH active c", "RPUSH drained d e"];
    let unseen = ["RPUSH active f", "LPUSH active g", "LPOP drained"];
    let (mut cluster, [founder, other]) = restore_alone(&seen, &unseen, Config::default());
    let moves = ["LMOVE waiting active LEFT RIGHT", "LMOVE waiting active LEFT LEFT"];
    cluster.pipeline(founder, &moves);
    cluster.pipeline(founder, &["LPOP drained 2", "RPUSH drained h"]);
    cluster.converge().expect("the agents converge");
    for (key, jobs) in [("active", "abcfg"), ("drained", "h")] {
        let sorted = cluster.call(other, &format!("SORT {key} ALPHA"));
        assert_eq!(String::from_iter(sorted.items().iter().map(Value::text)), jobs);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn increments_during_a_merge_never_continue_from_a_lone_starters_value() {
    let (mut cluster, [founder, other]) =
        restore_before_packing(&["HSET h count 0"], &["HSET h count 1000"], None);
    assert_eq!(cluster.call(founder, "HINCRBY h count 1"), Integer(1));
    cluster.heal();
    // Any write of the field would supersede the lone starter's, so this writes only after it has
    // seen that one.
    let script = "EVAL local\tn=redis.call('HGET','h','count')+0;\
                  if(n<1000)then\tredis.call('HINCRBY','h','count',1)end;return(n) 0";
    let end = cluster.now() + seconds(15);
    while cluster.now() < end {
        assert_eq!(cluster.call(other, script), Integer(1_000));
        cluster.run_for(millis(5));
    }
    assert_eq!(cluster.converge().unwrap()["h"].1, ["count".into(), "1000".into()]);
}

#[test]
fn lone_starters_edits_survive_an_older_snapshot() {
    let mut cluster = Cluster::new(1, 2, Settings::default());
    let [first, second] = cluster.agents().try_into().expect("two agents");
    let snapshots = [first, second].map(|agent| {
        cluster.call(agent, "HINCRBY h count 10");
        cluster.save(agent)
    });
    cluster.isolate(&[second]);
    restart_from(&mut cluster, first, &snapshots[0]);
    let second = restart_from(&mut cluster, second, &snapshots[1]);
    assert_eq!(cluster.call(second, "HINCRBY h count 1"), Integer(21));
    assert_eq!(cluster.converge().unwrap()["h"].1, ["count".into(), "21".into()]);
}

#[test]
fn lone_starter_keeps_the_keys_that_it_creates_after_a_flush() {
    let (mut cluster, [founder, other]) =
        restore_alone(&["SET old 1"], &["FLUSHDB"], Config::default());
    cluster.pipeline(founder, &["SET new 1", "XADD stream * f v", "HSET hash f v"]);
    let dump = cluster.converge().expect("the agents converge");
    assert!(dump.keys().eq(["hash", "new", "stream"]), "{dump:?}");
    assert_eq!(cluster.call(other, "XLEN stream"), Integer(1));
}

#[test]
fn lone_starter_does_not_replace_keys_that_the_others_have_extended() {
    let writes = ["SET k 0", "RPUSH l 0", "SADD s 0", "HSET h 0 0", "ZADD z 0 0"];
    let expire = |seconds| ["k", "l", "s", "h", "z"].map(|key| format!("EXPIRE {key} {seconds}"));
    let seen = [writes.map(str::to_owned), expire(30)].concat();
    let extend = expire(900);
    let (mut cluster, [founder, other]) =
        restore_alone(&seen, &extend.each_ref().map(String::as_str), Config::default());
    cluster.run_for(seconds(30));
    assert_eq!(cluster.call(founder, "EXISTS k l s h z"), Integer(0));
    let writes = ["SET k 1", "RPUSH l 1", "SADD s 1", "HSET h 1 1", "ZADD z 1 1"];
    cluster.pipeline(founder, &[writes.map(str::to_owned), expire(600)].concat());
    assert_eq!(cluster.pipeline(founder, &["GET k", "LINDEX l 0"]), ["1".into(), "1".into()]);
    cluster.converge().expect("the agents converge");
    let reads = ["GET k", "LINDEX l -1", "SRANDMEMBER s", "HGET h 0", "ZSCORE z 0"];
    assert_eq!(cluster.pipeline(other, &reads), ["0"; 5].map(Into::into));
}

#[test]
fn lone_starter_evicts_down_to_a_lower_limit_only_when_told() {
    let (mut cluster, [founder, _]) = restore_alone(&fill(), &["PING"], low_limit());
    assert_eq!(cluster.pipeline(founder, &["SET a 1", "DBSIZE"])[1], Integer(101));
    cluster.pipeline(founder, &Vec::from_iter((0..20).map(|key| format!("SET new:{key} 1"))));
    assert!((99..=102).contains(&cluster.call(founder, "DBSIZE").number()), "it does not grow");
    let commands = ["CONFIG SET maxmemory 5000", "SET a 1", "DBSIZE"];
    assert!(cluster.pipeline(founder, &commands)[2].number() < 50);
}

#[test]
fn low_memory_limit_evicts_nothing_while_the_other_agent_restarts() {
    let mut cluster = Cluster::new(1, 1, Settings::default());
    cluster.settings.config = low_limit();
    let (healthy, odd) = (cluster.agents()[0], cluster.start(1));
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    cluster.pipeline(healthy, &fill());
    cluster.leave(healthy);
    cluster.run_for(seconds(30));
    assert_eq!(cluster.pipeline(odd, &["SET a 1", "SET b 1", "DBSIZE"])[2], Integer(102));
}

#[test]
fn leader_with_a_fast_clock_keeps_the_absolute_deadlines_of_other_agents() {
    let mut cluster =
        Cluster::new(1, 1, Settings { clock_skew: seconds(3_600), ..Settings::default() });
    let (first, fast) = (cluster.agents()[0], cluster.start(1));
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    let healthy = cluster.start(2);
    cluster.leave(first);
    cluster.run_for(seconds(15));
    assert_eq!(cluster.leaders(), [fast]);
    let at = START_UNIX_MS / 1_000 + cluster.now().as_secs().cast_signed() + 600;
    cluster.pipeline(
        healthy,
        &["HSET a f 1", &format!("EXPIREAT a {at}"), &format!("SET b 1 EXAT {at}")],
    );
    for agent in [healthy, fast] {
        let ttls = cluster.pipeline(agent, &["TTL a", "TTL b"]);
        assert!(ttls.iter().all(|ttl| (598..=601).contains(&ttl.number())), "{ttls:?}");
    }
}
