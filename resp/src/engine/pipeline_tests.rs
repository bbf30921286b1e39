//! A pipeline's consecutive edits of one packed collection, which share a commit.

use std::time::Duration;

use super::testing::{Connection, Fleet};
use crate::config::{Config, Eviction};

/// Starts agents that pack collections, and connects to each, the leader first.
fn start(agents: usize, config: &Config) -> (Fleet, Vec<Connection>) {
    let mut fleet = Fleet::new(agents, config);
    fleet.run_for(Duration::from_secs(15));
    let mut clients = Vec::from_iter((0..agents).map(|it| fleet.connect_to(it).expect("accepted")));
    clients.sort_by_key(|&(agent, _)| !fleet.engines[agent].stats().is_leader);
    (fleet, clients)
}

#[test]
fn edits_are_one_write_and_their_replies_wait_for_it() {
    // Events between the edits keep one write from superseding another.
    let config = Config { keyspace_events: "KEA".parse().expect("valid"), ..Config::default() };
    let (mut fleet, clients) = start(1, &config);
    let client @ (_, id) = clients[0];
    fleet.run(client, "RPUSH k a");
    fleet.engines[0].receive(id, b"RPUSH k b\r\nLPOP k\r\nRPUSH k c\r\n");
    let batch = format!("{:?}", fleet.engines[0].keyspace.journal());
    assert!(batch.contains("writes: 1, messages: 6"), "{batch}");
    assert_eq!(fleet.read(client), ":2 $1 a :2");

    fleet.check(client, &[("CONFIG SET notify-keyspace-events \"\"", "+OK")]);
    fleet.run_for(Duration::from_secs(1));
    fleet.engines[0].receive(id, b"RPUSH k d\r\n");
    assert_eq!(fleet.engines[0].output(id), b"");
    assert_eq!(fleet.read(client), ":3");
}

#[test]
fn edits_agree_with_those_of_a_transaction_on_every_agent() {
    // `#` is a random number and `*` is many. The last template reads the collection.
    let types = [
        "RPUSH k #;LPUSH k *;LPOP k;RPOP k #;LTRIM k 1 -2;LREM k 0 #;LSET k 0 #;LRANGE k 0 -1",
        "HSET k # #;HSET k * *;HINCRBY k # 1;HDEL k #;HDEL k * *;HGETALL k",
        "SADD k #;SADD k *;SREM k #;SREM k * *;SORT k",
        "ZADD k # #;ZADD k * *;ZINCRBY k 1 #;ZPOPMIN k #;ZREM k *;ZRANGE k 0 -1 WITHSCORES",
    ];
    let others = "DEL k;PERSIST k;EXPIRE k 9000;RENAME k j;RENAME j k;SADD j 1;RPUSH k;SADD k 1";
    let (mut fleet, clients) = start(2, &Config::default());
    let (&[leader, follower], mut rng) = (&clients[..], fastrand::Rng::with_seed(1)) else {
        panic!("two agents")
    };
    for templates in types.repeat(3) {
        let read = templates.rsplit(';').next().expect("a template");
        let mut commands = Vec::new();
        for _ in 0..150 {
            let choices = if rng.u8(..12) == 0 { others } else { templates };
            let template = rng.choice(Vec::from_iter(choices.split(';'))).expect("a template");
            let words = template.split(' ').flat_map(|word| match word {
                "#" => vec![rng.u8(..150).to_string()],
                "*" => Vec::from_iter((0..40).map(|_| rng.u8(..150).to_string())),
                _ => vec![word.to_owned()],
            });
            // A large hash has no order.
            commands.push(Vec::from_iter(words).join(" ").replace("HGETALL", "HLEN"));
        }
        // `EXEC` would refuse to run after the command with too few arguments.
        let valid = Vec::from_iter(commands.iter().map(|it| &it[..]).filter(|&it| it != "RPUSH k"));
        let [expected, actual] = [format!("MULTI;{};EXEC", valid.join(";")), commands.join(";")]
            .map(|pipeline| {
                fleet.run(leader, "FLUSHALL");
                fleet.send(leader, &pipeline);
                fleet.run_for(Duration::from_secs(1));
                let replies = fleet.read(leader);
                let replies = replies
                    .split_once(&format!("+QUEUED *{} ", valid.len()))
                    .map_or(&replies[..], |it| it.1);
                let arity = "-ERR wrong number of arguments for 'rpush' command";
                let replies =
                    Vec::from_iter(replies.replace(arity, "").split_whitespace().map(String::from));
                let states = [leader, follower].map(|client| {
                    let state = fleet.run(client, &format!("{read};DBSIZE"));
                    let mut words = Vec::from_iter(state.split(' ').map(String::from));
                    if read.starts_with("HGETALL") {
                        words.sort();
                    }
                    words
                });
                assert_eq!(states[0], states[1], "{pipeline}");
                (replies, states)
            });
        assert_eq!(actual, expected, "{commands:?}");
    }
}

#[test]
fn edits_survive_the_rollback_of_the_next_command() {
    let (mut fleet, clients) = start(2, &Config::default());
    fleet.run(clients[0], "RPUSH k a");
    let leader = &mut fleet.engines[clients[0].0];
    (leader.config.max_output_bytes, leader.extra_output_bytes) = (2_000, 0);
    let pipeline = format!("RPUSH k {}\r\nLPOP k 2\r\n", "b".repeat(3_000));
    leader.receive(clients[0].1, pipeline.as_bytes());
    assert!(fleet.read(clients[0]).starts_with(":2 -ERR the reply exceeds"));
    fleet.run_for(Duration::from_secs(1));
    clients.iter().for_each(|&client| fleet.check(client, &[("LLEN k", ":2")]));
}

#[test]
fn edits_stay_near_the_memory_limit() {
    let config =
        Config { max_memory: Some(2_000), eviction: Eviction::NoEviction, ..Config::default() };
    let (mut fleet, clients) = start(1, &config);
    let replies =
        fleet.run(clients[0], &vec![format!("RPUSH k {}", "a".repeat(100)); 200].join(";"));
    let accepted = replies.split(' ').filter(|it| it.starts_with(':')).count();
    assert!((10..=40).contains(&accepted) && replies.contains("-OOM"), "{replies}");
    fleet.check(clients[0], &[("LLEN k", &format!(":{accepted}"))]);
}
