//! Edits that avoid rewriting their key, through restarts, crashes and partitions.

use weft::sim::PeerAt;

use super::cluster::{Cluster, Settings};
use super::guarantees::partition;
use super::value::Value::{self, Integer};
use super::{millis, seconds};
use crate::bugs::Bug;
use crate::config::Eviction;

const HASHES: usize = 100;

/// Starts two agents, and returns them with the leader first.
fn two_agents(settings: Settings) -> (Cluster, [PeerAt; 2]) {
    let cluster = Cluster::new(1, 2, settings);
    let agents = cluster.by_role().try_into().expect("two agents");
    (cluster, agents)
}

/// Runs a command on each hash, whose key replaces `$`.
fn on_hashes(cluster: &mut Cluster, agent: PeerAt, template: &str) -> Vec<Value> {
    let commands = (0..HASHES).map(|key| template.replace('$', &format!("hash:{key}")));
    cluster.pipeline(agent, &Vec::from_iter(commands))
}

fn used_bytes(cluster: &mut Cluster, agent: PeerAt) -> i64 {
    on_hashes(cluster, agent, "MEMORY USAGE $").iter().map(Value::number).sum()
}

/// Crashes the follower, and perhaps restarts the leader from a snapshot. Returns the agent left.
fn leave_alone(
    cluster: &mut Cluster,
    [mut leader, follower]: [PeerAt; 2],
    restarts: bool,
) -> PeerAt {
    let snapshot = cluster.save(leader);
    cluster.crash(follower);
    if restarts {
        cluster.crash(leader);
        cluster.settings.snapshot = Some(snapshot.to_path_buf());
        leader = cluster.start(cluster.sim.host(leader));
        cluster.settings.snapshot = None;
    }
    cluster.run_for(seconds(15));
    leader
}

#[test]
fn edited_hashes_still_fit_after_a_crash_or_restart() {
    for (eviction, restarts) in [(Eviction::AllKeysLru, false), (Eviction::NoEviction, true)] {
        let mut settings = Settings::default();
        (settings.config.max_memory, settings.config.eviction) = (Some(100_000), eviction);
        let (mut cluster, [leader, follower]) = two_agents(settings);
        let fields = String::from_iter((0..10).map(|field| format!(" field{field} 1000")));
        on_hashes(&mut cluster, leader, &format!("HSET ${fields}"));
        let before = used_bytes(&mut cluster, leader);
        let leader = leave_alone(&mut cluster, [leader, follower], restarts);
        let edited = vec![Integer(1001); HASHES];
        assert_eq!(on_hashes(&mut cluster, leader, "HINCRBY $ field3 1"), edited);
        assert_eq!(cluster.entries(leader), 2 * HASHES);
        cluster.pipeline(leader, &["SWAPDB 0 1"; 2]);
        let successor = cluster.start(cluster.sim.host(follower));
        assert_eq!(cluster.converge().unwrap().len(), HASHES);
        for agent in [leader, successor] {
            assert_eq!(cluster.call(agent, "HGET hash:7 field3"), "1001".into());
            assert!(used_bytes(&mut cluster, agent) <= 2 * before);
        }
        on_hashes(&mut cluster, leader, "DEL $");
        assert_eq!(cluster.entries(leader), 0);
    }
}

const MAX_MEMORY: usize = 100_000;

/// Fills hashes of 30 fields to about three quarters of the limit, and crashes one agent or both.
/// Returns the survivor, or the agent that has restarted.
fn alone_with_hashes(eviction: Eviction, restarts: bool) -> (Cluster, PeerAt) {
    let mut settings = Settings::default();
    (settings.config.max_memory, settings.config.eviction) = (Some(MAX_MEMORY), eviction);
    let (mut cluster, [leader, follower]) = two_agents(settings);
    let fields = String::from_iter((0..30).map(|field| format!(" field{field} 10000000")));
    on_hashes(&mut cluster, leader, &format!("HSET ${fields}"));
    let leader = leave_alone(&mut cluster, [leader, follower], restarts);
    (cluster, leader)
}

/// Removes all but one field of each hash, in turn by a command, a transaction and a script. Checks
/// that memory stays near the limit, and returns the number of hashes for which it was refused.
fn remove_fields(cluster: &mut Cluster, agent: PeerAt) -> usize {
    let fields = String::from_iter((1..30).map(|field| format!(" field{field}")));
    let script = "EVAL return(redis.call('HDEL',KEYS[1],unpack(ARGV))) 1";
    let refusals = (0..HASHES).filter(|&key| {
        let verb = if key % 3 == 2 { script } else { "HDEL" };
        let command = format!("{verb} hash:{key}{fields}");
        let commands: &[&str] =
            if key % 3 == 1 { &["MULTI", &command, "EXEC"] } else { &[&command] };
        let reply = cluster.pipeline(agent, commands).pop();
        let info = cluster.call(agent, "INFO memory");
        let used = info.text().lines().find_map(|line| line.strip_prefix("used_memory:"));
        let used: usize = used.expect("a field").parse().expect("a number");
        assert!(used < MAX_MEMORY + MAX_MEMORY / 5, "{used} bytes after {key} hashes");
        format!("{reply:?}").contains("OOM")
    });
    refusals.count()
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn restarted_agent_packs_its_edits_before_it_evicts_or_refuses() {
    for eviction in [Eviction::AllKeysLru, Eviction::NoEviction] {
        let (mut cluster, agent) = alone_with_hashes(eviction, true);
        for field in 0..3 {
            let replies = on_hashes(&mut cluster, agent, &format!("HINCRBY $ field{field} 1"));
            assert_eq!(replies, vec![Integer(10_000_001); HASHES]);
        }
        assert_eq!(remove_fields(&mut cluster, agent), 0);
        assert_eq!(cluster.call(agent, "SET other value"), "OK".into());
        assert_eq!(on_hashes(&mut cluster, agent, "HLEN $"), vec![Integer(1); HASHES]);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn removals_that_cannot_be_packed_obey_the_memory_limit() {
    let (mut cluster, agent) = alone_with_hashes(Eviction::AllKeysLru, false);
    assert_eq!(remove_fields(&mut cluster, agent), 0);

    let (mut cluster, agent) = alone_with_hashes(Eviction::NoEviction, false);
    let refused = remove_fields(&mut cluster, agent);
    let lengths = on_hashes(&mut cluster, agent, "HLEN $");
    assert!(refused > 0 && lengths.iter().filter(|&it| *it == Integer(30)).count() == refused);
    assert_eq!(cluster.call(agent, "DEL hash:99"), Integer(1));
    cluster.start(2);
    cluster.start(3);
    cluster.run_for(seconds(15));
    assert_eq!(remove_fields(&mut cluster, agent), 0);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn edits_that_fill_the_memory_are_reported_until_a_majority_is_back() {
    for eviction in [Eviction::AllKeysLru, Eviction::NoEviction] {
        let (mut cluster, agent) = alone_with_hashes(eviction, false);
        assert!(!cluster.reports(agent, "redis_unpacked"));
        for field in 0..3 {
            on_hashes(&mut cluster, agent, &format!("HINCRBY $ field{field} 1"));
        }
        assert!(cluster.reports(agent, "redis_unpacked"), "{eviction}");
        cluster.start(2);
        cluster.start(3);
        cluster.run_for(seconds(15));
        assert!(!cluster.reports(agent, "redis_unpacked"));
    }
}

#[test]
fn eviction_that_packing_would_not_avoid_is_not_reported() {
    for restarts in [false, true] {
        let (mut cluster, agent) = alone_with_hashes(Eviction::AllKeysLru, restarts);
        if restarts {
            on_hashes(&mut cluster, agent, "HINCRBY $ field0 1");
        }
        on_hashes(&mut cluster, agent, "SETRANGE text:$ 1000 x");
        assert!(cluster.call(agent, "DBSIZE") != Integer(200));
        assert!(!cluster.reports(agent, "redis_unpacked"));
    }
}

fn two_agents_with_a_long_list(bug: Option<Bug>) -> (Cluster, [PeerAt; 2]) {
    let (mut cluster, agents) = two_agents(Settings { bug, ..Settings::default() });
    cluster.pipeline(agents[0], &[&*format!("RPUSH k{} last", " x".repeat(8_300)), "WAIT 1 0"]);
    (cluster, agents)
}

#[test]
fn large_trim_deletes_its_elements_between_other_writes() {
    let (mut cluster, agents) = two_agents_with_a_long_list(None);
    cluster.call(agents[0], "LTRIM k -1 -1");
    assert!(cluster.entries(agents[0]) > 5_000);
    assert_eq!(cluster.converge().unwrap()["k"].1, ["last".into()]);
    assert_eq!(agents.map(|agent| cluster.entries(agent)), [1; 2]);
}

#[test]
fn deletion_steps_slow_down_for_a_follower_that_is_behind() {
    let (mut cluster, [leader, follower]) = two_agents_with_a_long_list(None);
    cluster.stall(follower, seconds(5));
    cluster.call(leader, "LTRIM k -1 -1");
    cluster.run_for(millis(250));
    assert!(cluster.entries(follower) > 4_000, "{} entries", cluster.entries(follower));
    cluster.run_for(seconds(2));
    assert_eq!(cluster.entries(leader), 1);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn large_trim_in_a_partition_keeps_the_other_sides_items() {
    for bug in [None, Some(Bug::PacksWhileApart)] {
        let (mut cluster, [leader, alone]) = two_agents_with_a_long_list(bug);
        partition(&mut cluster, alone);
        cluster.run_for(seconds(5));
        cluster.call(alone, "RPUSH k pushed");
        cluster.call(leader, "LTRIM k -1 -1");
        let is_merged = cluster.converge().unwrap()["k"].1 == ["last".into(), "pushed".into()];
        assert_eq!(is_merged, bug.is_none());
    }
}

#[test]
fn pushes_of_two_leaders_take_different_places() {
    let (mut cluster, [leader, alone]) = two_agents(Settings::default());
    cluster.call(alone, "RPUSH k first");
    partition(&mut cluster, alone);
    for (agent, name) in [(leader, "a"), (alone, "b")] {
        cluster.call(agent, &format!("RPUSH k {name}1 {name}2"));
    }
    let mut items = cluster.converge().unwrap()["k"].1.clone();
    items[1..3].sort();
    items[3..].sort();
    assert_eq!(items, ["first", "a1", "b1", "a2", "b2"].map(Value::from));
}

#[test]
fn edits_of_a_large_string_reach_followers_and_their_watches() {
    let (mut cluster, [leader, follower]) = two_agents(Settings::default());
    let mut model = "-".repeat(1_090_000);
    cluster.call(follower, &format!("SET k {model}"));
    let tracker = cluster.connect(follower);
    for command in ["HELLO 3", "CLIENT TRACKING ON", "STRLEN k"] {
        cluster.send(tracker, command);
        cluster.reply(tracker);
    }
    cluster.call(leader, "SETRANGE k 64510 across");
    model.replace_range(64_510..64_516, "across");
    assert!(
        matches!(cluster.reply(tracker), Value::Push(items) if items[0] == "invalidate".into())
    );
    // The second round needs a further part.
    for letter in ["a", "b", "c"] {
        let tail = letter.repeat(2_000);
        cluster.pipeline(follower, &[format!("APPEND k {tail}"), format!("APPEND k {tail}")]);
        model += &tail.repeat(2);
        assert!(cluster.call(follower, "GET k").text() == model);
    }
    cluster.start(2);
    assert!(cluster.converge().unwrap()["k"].1[0].text() == model);
}

#[test]
fn edits_of_a_large_string_by_two_leaders_do_not_mix() {
    for bug in [None, Some(Bug::PacksWhileApart)] {
        let (mut cluster, [old, other]) = two_agents(Settings { bug, ..Settings::default() });
        cluster.call(other, "SETRANGE k 1099999 z");
        cluster.isolate(&[old]);
        cluster.call(old, "SETRANGE k 0 early");
        partition(&mut cluster, old);
        cluster.call(other, "SETRANGE k 500000 late");
        let dump = cluster.converge().unwrap();
        let value = dump["k"].1[0].text();
        assert_eq!((value.len(), &value[500_000..500_004]), (1_100_000, "late"));
        assert_eq!(value.starts_with("early"), bug.is_some());
    }
}

#[test]
fn stream_entries_that_another_leader_displaces_are_reported() {
    for (theirs, is_lost) in [("5-1", true), ("5-2", true), ("5-3", true), ("5-4", false)] {
        let (mut cluster, [leader, alone]) = two_agents(Settings::default());
        for command in ["XADD s 1-1 n 1", "XADD s 1-2 n 2", "XADD s 1-3 n 3", "XDEL s 1-2"] {
            cluster.call(alone, command);
        }
        partition(&mut cluster, alone);
        cluster.pipeline(leader, &["XADD s 5-1 n ours", "XADD s 5-3 n ours"]);
        cluster.run_for(seconds(1));
        cluster.call(alone, &format!("XADD s {theirs} n theirs"));
        cluster.converge().unwrap();
        assert_eq!(cluster.call(leader, "XLEN s") != Integer(5), is_lost);
        let is_reported = |agent| cluster.reports(agent, "redis_stream_conflict");
        assert_eq!(is_reported(leader), is_lost, "{theirs}");
        assert!(is_lost || !is_reported(alone));
    }
}

#[test]
fn pipelined_edits_of_one_key_survive_a_failover() {
    let (mut cluster, [leader, follower]) = two_agents(Settings::default());
    // Each collection is packed, outgrows that and shrinks again, within one batch.
    let mut commands = Vec::new();
    for (add, remove) in [
        ("RPUSH list #", "LPOP list"),
        ("HSET hash # 1", "HDEL hash #"),
        ("SADD set #", "SREM set #"),
        ("ZADD sorted # #", "ZPOPMIN sorted"),
    ] {
        for (template, count) in [(add, 140), (remove, 137)] {
            commands.extend((0..count).map(|index| template.replace('#', &index.to_string())));
        }
    }
    let rest = "RPUSH a 1;EXPIRE a 900;RPUSH a 2;RENAME a b;RPUSH b 3;RPUSH a 4;DEL a;RPUSH a 5;\
        MULTI;RPUSH a 6;LMOVE a b LEFT RIGHT;EXEC;RPUSH b 7;RPUSH c 8;EXPIRE c 900;PERSIST c";
    commands.extend(rest.split(';').map(String::from));
    cluster.pipeline(leader, &commands);
    let before = cluster.converge().unwrap();
    cluster.crash(leader);
    cluster.run_for(seconds(15));
    assert_eq!(cluster.dump(follower), Some(before));
    let reads =
        ["LLEN list", "HLEN hash", "SCARD set", "ZCARD sorted", "LLEN a", "RPUSH b 9", "TTL c"];
    assert_eq!(cluster.pipeline(follower, &reads), [3, 3, 3, 3, 1, 6, -1].map(Integer));
    assert!((1..900).contains(&cluster.call(follower, "TTL b").number()));
}

#[test]
fn edits_that_cancel_each_other_abort_a_watch() {
    let (mut cluster, agents @ [leader, _]) = two_agents(Settings::default());
    cluster.call(leader, "RPUSH list a");
    for agent in agents {
        let client = cluster.connect(agent);
        cluster.send(client, "WATCH list");
        cluster.reply(client);
        cluster.pipeline(leader, &["RPUSH list b", "RPOP list"]);
        for command in ["MULTI", "DEL list", "EXEC"] {
            cluster.send(client, command);
            cluster.reply(client);
        }
        assert_eq!(cluster.call(agent, "LLEN list"), Integer(1));
    }
}
