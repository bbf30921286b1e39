//! Tests of `COMMAND`, `CONFIG`, `INFO`, `ROLE` and the cluster commands.

use redis_protocol::{resp2, resp3};

use crate::config::Config;
use crate::engine::Command;
use crate::engine::testing::Fleet;

#[test]
fn command_describes_arity_flags_and_keys() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    let get = "*2 *10 $3 get :2 *2 +readonly +fast :1 :1 :1 *3 +@read +@string +@fast *0 *1 *6 $5 flags *2 +RO +access $12 begin_search *4 $4 type $5 index $4 spec *2 $5 index :1 $9 find_keys *4 $4 type $5 range $4 spec *6 $7 lastkey :0 $7 keystep :1 $5 limit :0 *0 $-1";
    fleet.check(client, &[
        ("COMMAND INFO GET nope", get),
        ("COMMAND INFO mset", "*1 *10 $4 mset :-3 *2 +write +denyoom :1 :-1 :2"),
        ("COMMAND INFO config|get", "*1 *10 $10 config|get :-3 *2 +admin +noscript :0 :0 :0 *3 +@admin +@slow +@dangerous"),
        (&format!("COMMAND INFO{}", " get".repeat(1_025)), "-ERR more than 1024 command names"),
        ("COMMAND COUNT", &format!(":{}", Command::all().count())),
        ("COMMAND DOCS nope set", "*2 $3 set *4 $7 summary $19 Runs on the leader. $5 group $6 string"),
        ("COMMAND LIST FILTERBY PATTERN CONFIG|?ET", "*2 $10 config|get $10 config|set"),
        ("COMMAND LIST FILTERBY ACLCAT transaction", "*5 $5 multi"),
        ("COMMAND LIST FILTERBY MODULE json", "*0"),
        ("COMMAND LIST FILTERBY x y", "-ERR syntax error"),
    ]);
}

#[test]
fn command_getkeys_finds_fixed_and_movable_keys() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.check(
        client,
        &[
            ("COMMAND GETKEYS MSET a 1 b 2", "*2 $1 a $1 b"),
            ("COMMAND GETKEYS EVAL x 1 a b", "*1 $1 a"),
            ("COMMAND GETKEYS EVAL x 0", "*0"),
            ("COMMAND GETKEYSANDFLAGS GET a", "*1 *2 $1 a *2 +RO +access"),
            ("COMMAND GETKEYS nope a", "-ERR Invalid command specified"),
            ("COMMAND GETKEYS ECHO a", "-ERR The command has no key arguments"),
            ("COMMAND GETKEYS GET a b", "-ERR Invalid number of arguments specified for command"),
        ],
    );
}

#[test]
fn nested_replies_are_single_frames_in_both_protocols() {
    let mut fleet = Fleet::single();
    for version in [2, 3] {
        let client @ (_, id) = fleet.connect();
        fleet.run(client, &format!("HELLO {version}"));
        for command in [
            "COMMAND",
            "COMMAND DOCS",
            "COMMAND HELP",
            "CONFIG GET *",
            "CONFIG HELP",
            "ACL HELP",
            "HELLO",
            "INFO",
            "ROLE",
        ] {
            fleet.send(client, command);
            let output = fleet.engines[0].output(id);
            let len = match version {
                2 => resp2::decode::decode(output).unwrap().unwrap().1,
                _ => resp3::decode::complete::decode(output).unwrap().unwrap().1,
            };
            assert_eq!(len, output.len(), "{command}");
            assert!(!fleet.read(client).starts_with('-'), "{command}");
        }
    }
}

#[test]
fn config_set_changes_all_parameters_or_none() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    let failed = |name, reason| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
    };
    fleet.check(
        client,
        &[
            ("CONFIG GET SAVE appendonly nope s?ve", "*4 $4 save $0  $10 appendonly $2 no"),
            ("CONFIG SET maxmemory 2KB maxmemory-policy allkeys-lru save ''", "+OK"),
            (
                "CONFIG SET maxmemory 1 maxclients 0",
                &failed("maxclients", "argument must be between 1 and"),
            ),
            ("CONFIG SET maxmemory 1 maxmemory 2", &failed("maxmemory", "duplicate parameter")),
            ("CONFIG SET maxmemory -1", &failed("maxmemory", "argument must be a memory value")),
            (
                "CONFIG SET maxmemory 99999999999999999gb",
                &failed("maxmemory", "argument must be a memory"),
            ),
            ("CONFIG SET maxmemory-policy allkeys-lfu", &failed("maxmemory-policy", "unsupported")),
            ("CONFIG SET appendonly yes", &failed("appendonly", "can't set immutable config")),
            (
                "CONFIG SET nope 1",
                "-ERR Unknown option or number of arguments for CONFIG SET - 'nope'",
            ),
            ("CONFIG SET maxmemory 1 x", "-ERR syntax error"),
            (
                "CONFIG GET maxmemory maxmemory-p*",
                "*4 $9 maxmemory $4 2048 $16 maxmemory-policy $11 allkeys-lru",
            ),
            ("CONFIG SET maxmemory 3m;CONFIG GET maxmemory", "+OK *2 $9 maxmemory $7 3000000"),
            ("CONFIG SET min-slaves-to-write 1;SET k v", "+OK -NOREPLICAS"),
        ],
    );
}

#[test]
fn config_set_on_a_follower_reaches_the_leader() {
    let mut fleet = Fleet::new(2, &Config::default());
    let follower = fleet.engines.iter().position(|engine| !engine.stats().is_leader).unwrap();
    let [writer, subscriber] = [(); 2].map(|()| fleet.connect_to(follower).unwrap());
    fleet.run(subscriber, "SUBSCRIBE __keyevent@0__:set");
    fleet.run(writer, "CONFIG SET notify-keyspace-events E$ maxclients 2;SET k v");
    assert_eq!(fleet.read(subscriber), "*3 $7 message $18 __keyevent@0__:set $1 k");

    assert!(fleet.connect_to(follower).is_err());
    let on_leader = fleet.connect_to(1 - follower).unwrap();
    fleet.check_words(on_leader, "CONFIG GET notify* maxclients", "$E 10000");
}

#[test]
fn info_reports_the_selected_sections() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.run(client, "MSET a 1 b 2");
    fleet.run(client, "EXPIRE a 100");
    fleet.run(client, "CONFIG SET maxmemory 1536kb");
    let expected = "redis_version:7.4.0 weft_name:agent0 tcp_port:6380 connected_clients:1 maxmemory_human:1.50M maxmemory_policy:noeviction loading:0 role:master";
    fleet.check_words(client, "INFO", expected);
    fleet.check_words(client, "INFO everything", expected);
    let expected = "$76 # Cluster cluster_enabled:0  # Keyspace db0:keys=2,expires=1,avg_ttl=0";
    assert_eq!(fleet.run(client, "INFO keyspace CLUSTER"), expected);
    assert_eq!(fleet.run(client, "INFO nope"), "$0");
}

#[test]
fn every_agent_is_a_master_and_names_the_leader() {
    let mut fleet = Fleet::new(2, &Config::default());
    let leader = fleet.engines.iter().position(|engine| engine.stats().is_leader).unwrap();
    for agent in 0..2 {
        let (client, is_leader) = (fleet.connect_to(agent).unwrap(), u8::from(agent == leader));
        let expected = format!(
            "role:master connected_slaves:1 weft_agents:2 weft_leader:agent{leader} weft_is_leader:{is_leader}"
        );
        fleet.check_words(client, "INFO replication", &expected);
        assert_eq!(fleet.run(client, "ROLE"), "*3 $6 master :0 *0");
    }
}

#[test]
fn config_resetstat_affects_info_but_not_metrics() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.run(client, "GET a;GET b;NOPE");
    fleet.check_words(
        client,
        "INFO stats",
        "keyspace_misses:2 total_error_replies:1 total_commands_processed:4",
    );
    fleet.run(client, "CONFIG RESETSTAT;GET a");
    fleet.check_words(
        client,
        "INFO stats",
        "keyspace_misses:1 total_error_replies:0 total_commands_processed:2",
    );
    assert_eq!(fleet.engines[0].stats().misses, 3);
}

#[test]
fn cluster_commands_report_that_support_is_disabled() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    for command in ["CLUSTER SLOTS", "READONLY", "READWRITE"] {
        assert_eq!(fleet.run(client, command), "-ERR This instance has cluster support disabled");
    }
}

#[test]
fn invalidate_reports_the_outcome_of_the_host() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    assert_eq!(fleet.run(client, "WEFT.INVALIDATE users a b"), ":2");
    assert_eq!(
        fleet.run(client, "WEFT.INVALIDATE x a"),
        "-ERR cannot invalidate: no such namespace"
    );
}
