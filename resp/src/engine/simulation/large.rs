//! Values, members and messages that do not fit in one entry or record.

use super::cluster::{Cluster, Settings};
use super::guarantees::{partition, three_agents, write_everywhere};
use super::storage::random_text;
use super::value::Value::{self, Integer};
use super::{millis, seconds};
use crate::bugs::Bug;

/// Returns 1.1 MB that differ from part to part, but compress well.
fn value(letter: char) -> String {
    (0..110).map(|part| format!("{letter}{part:03}").repeat(2_500)).collect()
}

fn writes(letter: char) -> [String; 6] {
    let (value, member) = (value(letter), "m".repeat(70_000));
    [
        format!("SET string {value}"),
        format!("HSET hash short {value} {member} {letter}"),
        format!("RPUSH list {value}"),
        format!("SADD set {member}{letter}"),
        format!("ZADD zset {} {member}", u32::from(letter)),
        format!("XADD stream * field {value}"),
    ]
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn large_elements_reach_every_agent_and_leave_nothing_behind() {
    let (mut cluster, agents) = three_agents(Settings::default());
    cluster.pipeline(agents[0], &[writes('a'), writes('b')].concat());
    let (member, edits) =
        ("m".repeat(70_000), ["LPOP list", "HSET hash short x", "RENAME string k"]);
    cluster.pipeline(agents[0], &edits);
    cluster
        .pipeline(agents[1], &[format!("SREM set {member}a"), format!("ZINCRBY zset 1 {member}")]);
    let aborted = ["MULTI", "DEL k list", "ZPOPMIN zset", "SETRANGE x 99999999 x", "EXEC"];
    assert!(cluster.pipeline(agents[0], &aborted)[4].is_error("EXECABORT"));
    cluster.pipeline(agents[0], &["SWAPDB 0 1"; 2]);
    cluster.start(3);
    let dump = cluster.converge().unwrap();
    let texts = |key: &str| Vec::from_iter(dump[key].1.iter().map(Value::text));
    assert!(texts("k") == [value('b')] && texts("list") == texts("k"));
    assert!(texts("hash") == [&member, "b", "short", "x"] && texts("zset") == [&member, "99"]);
    assert!(texts("set") == [member + "b"]);
    cluster.pipeline(agents[1], &["DEL hash list set zset stream", "PEXPIRE k 100"]);
    cluster.run_for(seconds(2));
    assert_eq!(agents.map(|agent| cluster.entries(agent)), [0; 3]);
}

/// Both sides of a partition overwrite large values, and then copy each other's entries in any order.
fn reads_are_whole(bug: Option<Bug>) -> bool {
    let settings = Settings { bug, log_age: Some(seconds(2)), ..Settings::default() };
    let (mut cluster, [leader, _, alone]) = three_agents(settings);
    write_everywhere(&mut cluster, leader, "HSET hash other 1");
    partition(&mut cluster, alone);
    cluster.pipeline(alone, &writes('a')[..2]);
    cluster.run_for(seconds(1));
    cluster.pipeline(leader, &writes('b')[..2]);
    cluster.run_for(seconds(20));
    cluster.heal();
    let mut is_whole = true;
    cluster.run_until("the later writes have won", |cluster| {
        let replies = cluster
            .pipeline(alone, &["STRLEN string", "HSTRLEN hash short", "GETRANGE string 0 0"]);
        is_whole &= replies[..2].iter().all(|len| matches!(len, Integer(1_100_000)));
        cluster.run_for(millis(1));
        replies == [Integer(1_100_000), Integer(1_100_000), "b".into()]
    });
    let dump = cluster.converge().unwrap();
    assert!(dump["string"].1[0].text() == value('b') && dump["hash"].1[5].text() == value('b'));
    cluster.call(leader, "DEL string hash");
    cluster.run_for(seconds(70));
    assert_eq!(cluster.entries(leader), 0, "the loser's parts are deleted too");
    is_whole
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn concurrent_large_values_never_appear_in_part() {
    assert!(reads_are_whole(None) && !reads_are_whole(Some(Bug::ShowsIncompleteValues)));
}

#[test]
fn small_change_of_a_large_string_costs_little_traffic() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let text = random_text(1_100_000);
    write_everywhere(&mut cluster, agents[1], &format!("SET k {text}"));
    cluster.run_for(seconds(2));
    let before = cluster.sim.totals().bytes;
    cluster.pipeline(
        agents[0],
        &["APPEND k a", "APPEND k b", "EXPIRE k 900", "RENAME k l", "WAIT 2 0"],
    );
    assert!(cluster.sim.totals().bytes - before < 30_000);
    assert!(cluster.call(agents[2], "GET l").text() == text + "ab");
}

#[test]
fn large_messages_arrive_whole_and_in_order() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let subscriber = cluster.connect(agents[2]);
    cluster.send(subscriber, "PSUBSCRIBE *");
    cluster.reply(subscriber);
    let long = random_text(200_000);
    let messages = [("a", &*long), ("b", "short"), (&long, ""), ("\0weft.fragment\x01", "text")];
    cluster
        .pipeline(agents[1], &messages.map(|(channel, text)| format!("PUBLISH {channel} {text}")));
    for (channel, text) in messages {
        assert!(cluster.reply(subscriber).items()[2..] == [channel.into(), text.into()]);
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn previous_values_stay_if_the_source_of_their_successors_dies() {
    let settings = Settings { log_age: Some(seconds(2)), ..Settings::default() };
    let mut cluster = Cluster::new(1, 2, settings);
    let [leader, survivor] = cluster.by_role().try_into().unwrap();
    cluster.pipeline(survivor, &writes('a')[..2]);
    partition(&mut cluster, survivor);
    cluster.pipeline(leader, &writes('b')[..2]);
    cluster.run_for(seconds(20));
    cluster.heal();
    let before = cluster.sim.totals().bytes;
    cluster.run_until("half is copied", |cluster| cluster.sim.totals().bytes > before + 1_400_000);
    cluster.crash(leader);
    let lengths = ["STRLEN string", "HSTRLEN hash short"];
    cluster.run_for(seconds(10));
    assert_eq!(cluster.pipeline(survivor, &lengths), [1_100_000; 2].map(Integer));
    assert!(cluster.reports(survivor, "redis_incomplete"));
    let successor = cluster.start(cluster.sim.host(leader));
    cluster.converge().unwrap();
    assert_eq!(cluster.pipeline(successor, &lengths), [1_100_000; 2].map(Integer));
    assert!(!cluster.reports(survivor, "redis_incomplete"));
}

#[test]
fn output_limit_pauses_a_pipeline_and_undoes_a_pop() {
    let mut settings = Settings::default();
    settings.config.max_output_bytes = 100_000;
    let (mut cluster, agents) = three_agents(settings);
    let item = "x".repeat(30_000);
    cluster.pipeline(agents[1], &vec![format!("RPUSH list {item}"); 5]);
    for agent in &agents[..2] {
        assert!(cluster.call(*agent, "LPOP list 9").is_error("ERR the reply exceeds"));
        assert!(
            cluster.pipeline(*agent, &["LINDEX list 4"; 20]).iter().all(|it| it.text() == item)
        );
    }
}
