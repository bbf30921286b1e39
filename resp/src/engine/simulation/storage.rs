//! Packed collections, and commands whose cost must not follow the size of their key.

use std::collections::BTreeSet;

use weft_test_support::seeds::long_sweep;

use super::cluster::{Cluster, Settings};
use super::guarantees::{partition, three_agents, write_everywhere};
use super::value::Value::{self, Integer};
use super::{millis, seconds};
use crate::bugs::Bug;
use crate::config::Eviction;

/// `$` is one of a few keys, `#` a number, and `*` up to 160 numbers.
const TEMPLATES: &str = "HSET h$ *;HSET h$ # #;HDEL h$ *;HINCRBY h$ # 1;SADD s$ *;SADD s$ #;\
    SREM s$ *;SMOVE s$ s$ #;SINTERSTORE s$ s$ s$;ZADD z$ *;ZINCRBY z$ # #;ZPOPMIN z$ #;\
    RPUSH l$ # # # # # # # #;LPOP l$ 9;LMOVE l$ l$ LEFT RIGHT;LSET l$ 3 #;RENAME h$ h$;\
    RENAME s$ s$;COPY z$ z$ REPLACE;EXPIRE z$ 9000;DEL h$ l$";

fn random_commands(rng: &mut fastrand::Rng, count: usize) -> Vec<String> {
    let templates = Vec::from_iter(TEMPLATES.split(';'));
    let command = |_| {
        let template = templates[rng.usize(..templates.len())];
        let fill = |symbol| match symbol {
            '$' => rng.u8(..2).to_string(),
            '#' => rng.u8(..).to_string(),
            '*' => Vec::from_iter((0..2 * rng.u8(1..80)).map(|_| rng.u8(..).to_string())).join(" "),
            other => other.to_string(),
        };
        template.chars().map(fill).collect()
    };
    (0..count).map(command).collect()
}

/// Returns text that compresses little.
pub(super) fn random_text(len: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(len as u64);
    (0..len).map(|_| rng.alphanumeric()).collect()
}

#[test]
fn packing_changes_no_reply_and_no_agents_data() {
    for seed in long_sweep(0..1, 0..3) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut cluster, agents) = three_agents(Settings::default());
        let oracle = Settings { bug: Some(Bug::NeverPacks), ..Settings::default() };
        let mut unpacked = Cluster::new(1, 1, oracle);
        let reference = unpacked.agents()[0];
        for phase in 0..4 {
            match phase {
                1 => partition(&mut cluster, agents[2]),
                2 => drop(cluster.start(3)),
                // The leader edits packed collections without packing any.
                3 => cluster.inject(Some(Bug::NeverPacks)),
                _ => {}
            }
            let commands = random_commands(&mut rng, 120);
            assert_eq!(
                cluster.pipeline(agents[1], &commands),
                unpacked.pipeline(reference, &commands)
            );
            assert_eq!(cluster.converge(), unpacked.converge(), "seed {seed}, phase {phase}");
        }
        // Once the headers of emptied collections are gone, no entry may outlive the keys.
        for key in cluster.converge().unwrap().keys() {
            cluster.call(agents[1], &format!("DEL {key}"));
        }
        cluster.run_for(seconds(70));
        assert_eq!(cluster.entries(agents[0]), 0);
    }
}

#[test]
fn small_collection_is_one_entry() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let writes = ["HSET h a 1 b 2", "SADD s a b", "RPUSH l a b", "ZADD z 1 a 2 b"];
    cluster.pipeline(agents[1], &writes);
    cluster.converge().unwrap();
    assert_eq!(cluster.entries(agents[2]), 4);
}

#[test]
fn unpacked_collection_is_packed_at_its_next_edit() {
    let (mut cluster, agents) =
        three_agents(Settings { bug: Some(Bug::NeverPacks), ..Settings::default() });
    cluster.pipeline(agents[1], &["HSET h a 1 b 2", "SADD s a b", "WAIT 2 0"]);
    assert_eq!(cluster.entries(agents[2]), 6);
    cluster.inject(None);
    cluster.run_for(seconds(1));
    assert_eq!(cluster.pipeline(agents[0], &["HSET h c 3", "WAIT 2 0"])[1], Integer(2));
    assert_eq!(cluster.entries(agents[2]), 4);
}

/// The old leader edits packed sets before and after it notices a partition, and its successor too.
fn edits_merge(bug: Option<Bug>) -> bool {
    let (mut cluster, [old, other, _]) = three_agents(Settings { bug, ..Settings::default() });
    let many = Vec::from_iter((0..200).map(|member| member.to_string())).join(" ");
    let edit = |cluster: &mut Cluster, agent, added: &str, removed: &str| {
        for key in ["small", "growing"] {
            cluster
                .pipeline(agent, &[format!("SADD {key} {added}"), format!("SREM {key} {removed}")]);
        }
    };
    edit(&mut cluster, old, "a b c d", "none");
    cluster.run_for(seconds(2));
    cluster.isolate(&[old]);
    edit(&mut cluster, old, "early", "a");
    cluster.call(old, &format!("SADD growing {many}"));
    partition(&mut cluster, old);
    edit(&mut cluster, other, "other", "b");
    edit(&mut cluster, old, "late", "c");
    let dump = cluster.converge().unwrap();
    let members = |key: &str| BTreeSet::from_iter(dump[key].1.iter().map(Value::text));
    let expected = BTreeSet::from(["d", "early", "late", "other"]);
    members("small") == expected && members("growing") == &expected | &many.split(' ').collect()
}

#[test]
fn edits_of_a_packed_collection_merge_after_a_partition() {
    assert!(edits_merge(None) && !edits_merge(Some(Bug::PacksWhileApart)));
}

#[test]
fn small_changes_of_a_large_value_cost_little_traffic() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let (large, medium) = (random_text(100_000), random_text(20_000));
    cluster.pipeline(agents[0], &[format!("SET k {large}"), format!("SET m {medium}")]);
    cluster.run_for(seconds(2));
    for commands in [
        &["EXPIRE k 900", "EXPIRE k 800", "EXPIRE m 900", "PERSIST m"][..],
        &["APPEND k tail", "SETRANGE k 50000 middle"],
        &["MULTI", "EXPIRE k 700", "INCR counter", "EXEC"],
        &["RENAME k renamed"],
    ] {
        let before = cluster.sim.totals().bytes;
        let replies = cluster.pipeline(agents[1], &[commands, &["WAIT 2 0"]].concat());
        let bytes = cluster.sim.totals().bytes - before;
        assert!(
            replies.last() == Some(&Integer(2)) && bytes < 10_000,
            "{commands:?}: {bytes} bytes"
        );
    }
    let changed = [&large[..50_000], "middle", &large[50_006..], "tail"].concat();
    let replies =
        cluster.pipeline(agents[2], &["GET renamed", "TTL renamed", "TTL m", "GET counter"]);
    assert!(replies == [changed.as_str().into(), Integer(700), Integer(-1), "1".into()]);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn large_collection_is_deleted_in_steps_between_other_writes() {
    let (mut cluster, agents) = three_agents(Settings::default());
    let members = Vec::from_iter((0..20_000).map(|member| member.to_string())).join(" ");
    write_everywhere(&mut cluster, agents[0], &format!("SADD k {members}"));
    let replies = cluster.pipeline(agents[0], &["UNLINK k", "SADD k 1", "SCARD k"]);
    assert_eq!(replies, [1, 1, 1].map(Integer));
    assert!(cluster.entries(agents[0]) > 15_000);
    cluster.run_for(millis(500));
    assert_eq!(agents.map(|agent| cluster.entries(agent)), [1; 3]);
}

/// Returns commands that create 100 sets, which take about 25 kB if packed and 300 kB otherwise.
fn small_sets() -> Vec<String> {
    (0..100).map(|key| format!("SADD {key} a b c d e f g h i j")).collect()
}

fn limited(eviction: Eviction) -> Settings {
    let mut settings = Settings::default();
    (settings.config.max_memory, settings.config.eviction) = (Some(100_000), eviction);
    settings
}

#[test]
fn edits_while_an_agent_is_missing_neither_evict_nor_fail() {
    for eviction in [Eviction::NoEviction, Eviction::AllKeysLru] {
        let (mut cluster, [leader, _, missing]) = three_agents(limited(eviction));
        cluster.pipeline(leader, &small_sets());
        cluster.run_for(seconds(2));
        partition(&mut cluster, missing);
        let edits = Vec::from_iter((0..100).map(|key| format!("SADD {key} here")));
        cluster.pipeline(missing, &["SADD 7 there", "SREM 7 a b"]);
        assert_eq!(cluster.pipeline(leader, &edits), vec![Integer(1); 100]);
        let dump = cluster.converge().unwrap();
        assert_eq!((dump.len(), dump["7"].1.len(), dump["8"].1.len()), (100, 10, 11));
    }
}
