//! Corner cases of limits, invalidations, pauses and shutdown, on simulated agents.

use std::time::Duration;

use weft::extension::{ENTRY_BYTES_MAX, Entry};

use super::testing::{Connection, Fleet};
use crate::config::{Config, Eviction};

const INVALIDATION: &str = ">2 $10 invalidate *1 $1 k";

/// Returns two agents, with a client of the leader and one of the follower.
fn pair(config: &Config) -> (Fleet, Connection, Connection) {
    let mut fleet = Fleet::new(2, config);
    let leader = usize::from(fleet.engines[1].stats().is_leader);
    let [first, second] =
        [leader, 1 - leader].map(|agent| fleet.connect_to(agent).expect("accepted"));
    (fleet, first, second)
}

#[test]
fn transaction_reply_is_bounded_even_for_writes() {
    let (mut fleet, _, client) = pair(&Config { max_output_bytes: 100_000, ..Config::default() });
    fleet.run(client, "SETRANGE big 30000 x");
    fleet.run(client, &format!("MULTI{}", ";GETEX big".repeat(100)));
    let reply = fleet.run(client, "EXEC");
    assert!(reply.starts_with("-EXECABORT") && reply.contains("output limit"), "{reply}");
}

#[test]
fn largest_value_of_a_rust_peer_can_take_a_longer_key() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    let entry = Entry::new(b"a", &vec![1; ENTRY_BYTES_MAX - 1], &[]).unwrap();
    fleet.engines[0].keyspace.reload(0, |load| load(entry, None));
    fleet.check(
        client,
        &[
            ("RPUSH list a", ":1"),
            ("COPY a bb", ":1"),
            ("BITOP NOT bb a", ":1048575"),
            ("SORT list BY no GET * STORE bb", ":1"),
            ("RENAME a bb", "+OK"),
            ("STRLEN bb", ":1048575"),
        ],
    );
}

#[test]
fn request_that_outlasts_shutdown_gets_an_error() {
    let (mut fleet, _, client @ (agent, id)) = pair(&Config::default());
    fleet.sim.links_mut().loss = 1.0;
    fleet.send(client, "INCR n");
    let engine = &mut fleet.engines[agent];
    engine.leave();
    engine.take_ready();
    engine.now += Duration::from_secs(3);
    engine.end_pass();
    assert_eq!(engine.take_ready(), [id]);
    assert!(engine.output(id).starts_with(b"-ERR contact with the leader was lost"));
}

#[test]
fn pause_within_a_pass_stops_writes() {
    let (mut fleet, (agent, id), _) = pair(&Config::default());
    fleet.sim.run_for(Duration::from_secs(2));
    fleet.engines[agent].receive(id, b"SET k v\r\n");
    assert!(!fleet.engines[agent].keyspace.contains(b"k"));
    assert_eq!(fleet.read((agent, id)), "+OK");
}

#[test]
fn noloop_invalidation_survives_a_failed_request() {
    let (mut fleet, _, client @ (agent, _)) = pair(&Config::default());
    fleet.run(client, "HELLO 3;CLIENT TRACKING ON NOLOOP;GET k");
    fleet.sim.links_mut().loss = 1.0;
    fleet.send(client, "SET other v");
    fleet.engines[agent].invalidate_key(b"k", None);
    fleet.engines[agent].expire_requests(Duration::MAX);
    fleet.run_for(Duration::from_millis(200));
    assert!(fleet.read(client).contains(INVALIDATION));
}

#[test]
fn skipped_reply_does_not_skip_an_invalidation() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.run(client, "HELLO 3;CLIENT TRACKING ON;GET k");
    fleet.send(client, r#"CLIENT REPLY SKIP;EVAL "redis.call('SET', 'k', 1)" 0"#);
    assert_eq!(fleet.read(client), INVALIDATION);
}

#[test]
fn noloop_client_learns_what_its_write_evicted() {
    let config =
        Config { max_memory: Some(1), eviction: Eviction::AllKeysLru, ..Config::default() };
    let (mut fleet, first, second) = pair(&config);
    for client in [first, second] {
        fleet.run(client, "SET k v");
        fleet.run(client, "HELLO 3;CLIENT TRACKING ON NOLOOP;GET k");
        fleet.send(client, "SET other v");
        fleet.run_for(Duration::from_millis(200));
        assert!(fleet.read(client).contains(INVALIDATION));
    }
}

#[test]
fn stale_agent_refuses_a_read_behind_a_forwarded_write() {
    let config = Config { max_staleness: Some(Duration::from_millis(1)), ..Config::default() };
    let (mut fleet, _, client) = pair(&config);
    fleet.send(client, "SET k v;GET k");
    fleet.run_for(Duration::from_millis(200));
    assert!(fleet.read(client).starts_with("+OK -STALE"));
}

#[test]
fn parked_client_is_read_so_that_its_disconnection_shows() {
    let mut fleet = Fleet::single();
    let client @ (agent, id) = fleet.connect();
    fleet.send(client, &format!("BLPOP jobs 0{}", ";PING".repeat(20_000)));
    assert!(fleet.engines[agent].wants_input(id));
}

#[test]
fn pipeline_that_is_sent_before_any_reply_is_read_may_exceed_the_output_limit() {
    let mut fleet = Fleet::new(1, &Config { max_output_bytes: 100_000, ..Config::default() });
    let client = fleet.connect();
    (0..10).for_each(|_| fleet.send(client, &["EXISTS a-long-missing-key"; 1_000].join(";")));
    assert!(!fleet.is_closed(client));
    assert_eq!(fleet.read(client), [":0"; 10_000].join(" "));
}

#[test]
fn redirection_is_broken_as_soon_as_its_target_has_quit() {
    let mut fleet = Fleet::single();
    let [target, reader, writer] = [(); 3].map(|()| fleet.connect());
    fleet.run(reader, "HELLO 3;CLIENT TRACKING ON REDIRECT 1;GET k");
    fleet.run(target, "QUIT");
    fleet.run(writer, "SET k v");
    assert_eq!(fleet.read(reader), ">2 $21 tracking-redir-broken :1");
}
