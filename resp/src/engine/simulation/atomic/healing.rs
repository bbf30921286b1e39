//! Commands on the two sides of a partition that together could leave an invalid database.

use weft::sim::PeerAt;

use super::super::cluster::{Cluster, Settings};
use super::super::guarantees::{partition, three_agents};
use super::super::seconds;
use super::super::value::Value::{self, Integer};

/// For each type, the commands that add an element to the key `$`, and that count its elements.
pub(super) const TYPES: [(&str, &str); 4] =
    [("SADD $ #", "SCARD"), ("HSET $ # 1", "HLEN"), ("RPUSH $ #", "LLEN"), ("ZADD $ 1 #", "ZCARD")];
/// More elements than `RENAME` copies.
pub(super) const LARGE: i64 = 130;

fn add(kind: usize, key: &str, element: impl ToString) -> String {
    TYPES[kind].0.replace('$', key).replace('#', &element.to_string())
}

pub(super) fn fill(kind: usize, key: &str, len: i64) -> Vec<String> {
    (0..len).map(|element| add(kind, key, element)).collect()
}

/// Runs `setup` everywhere and each list of commands on one side of a partition, and heals it.
pub(super) fn diverge(
    settings: Settings,
    setup: &[String],
    sides: [&[String]; 2],
) -> (Cluster, [PeerAt; 3]) {
    let (mut cluster, agents) = three_agents(settings);
    cluster.pipeline(agents[0], setup);
    assert_eq!(cluster.call(agents[0], "WAIT 2 0"), Integer(2));
    partition(&mut cluster, agents[2]);
    cluster.pipeline(agents[0], sides[0]);
    cluster.pipeline(agents[2], sides[1]);
    cluster.converge().expect("the agents converge");
    (cluster, agents)
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn keys_renamed_from_one_collection_are_independent() {
    let changes = ["add", "DEL $", "PEXPIRE $ 1", "SET $ 1"];
    let cases: Vec<_> = (0..TYPES.len()).flat_map(|kind| changes.map(|it| (kind, it))).collect();
    let (mut setup, mut sides) = (Vec::new(), [Vec::new(), Vec::new()]);
    for (index, &(kind, _)) in cases.iter().enumerate() {
        setup.extend(fill(kind, &format!("pending{index}"), LARGE));
        setup.push(format!("EXPIRE pending{index} 9000"));
        sides[0].push(format!("RENAME pending{index} a{index}"));
        sides[1].push(format!("RENAME pending{index} b{index}"));
    }
    let settings = Settings { bug: Some(crate::bugs::Bug::RenamesInPlace), ..Settings::default() };
    let (mut cluster, agents) = diverge(settings, &setup, [&sides[0], &sides[1]]);
    for (index, &(kind, change)) in cases.iter().enumerate() {
        let key = format!("a{index}");
        let command =
            if change == "add" { add(kind, &key, "x") } else { change.replace('$', &key) };
        assert!(!cluster.call(agents[1], &command).is_error(""), "{command}");
    }
    cluster.run_for(seconds(2));
    for (index, &(kind, change)) in cases.iter().enumerate() {
        for agent in agents {
            let mut len = |side| cluster.call(agent, &format!("{} {side}{index}", TYPES[kind].1));
            assert_eq!(len("b"), Integer(LARGE), "{kind} {change}");
            if change == "add" {
                assert_eq!(len("a"), Integer(LARGE + 1));
                assert!(cluster.call(agent, &format!("TTL a{index}")).number() > 8_000);
            }
        }
    }
}

#[test]
fn small_collections_are_independent_from_their_renaming() {
    let commands = |lines: &[&str]| lines.iter().map(|&line| line.to_owned()).collect::<Vec<_>>();
    let (mut cluster, agents) = diverge(
        Settings::default(),
        &commands(&["SADD pending 1 2", "SADD done 1 2"]),
        [
            &commands(&["RENAME pending a", "SADD a 3", "RENAME done c"]),
            &commands(&["RENAME pending b", "SREM b 1", "RENAME done d", "DEL d"]),
        ],
    );
    let lengths = cluster.pipeline(agents[1], &["SCARD a", "SCARD b", "SCARD c"]);
    assert_eq!(lengths, [3, 1, 2].map(Integer));
}

#[test]
fn collection_that_two_sides_have_emptied_does_not_exist() {
    let setup = (0..TYPES.len()).flat_map(|kind| {
        let key = format!("k{kind}");
        [add(kind, &key, 0), add(kind, &key, 1), format!("EXPIRE {key} 9000")]
    });
    let left = ["SREM k0 0", "HDEL k1 0", "LPOP k2", "ZREM k3 0"].map(str::to_owned);
    let right = ["SREM k0 1", "HDEL k1 1", "RPOP k2", "ZREM k3 1"].map(str::to_owned);
    let (mut cluster, agents) =
        diverge(Settings::default(), &setup.collect::<Vec<_>>(), [&left, &right]);
    for agent in agents {
        let queries = ["DBSIZE", "EXISTS k0 k1 k2 k3", "TYPE k0", "KEYS *", "RANDOMKEY"];
        let empty = [Integer(0), Integer(0), "none".into(), Value::Array(Vec::new()), Value::Null];
        assert_eq!(cluster.pipeline(agent, &queries), empty);
    }
    let replies = cluster.pipeline(agents[1], &["RPUSH k0 x", "TTL k0", "DBSIZE"]);
    assert_eq!(replies, [1, -1, 1].map(Integer));
    assert!(cluster.call(agents[1], "INFO keyspace").text().contains("db0:keys=1,expires=0"));
}
