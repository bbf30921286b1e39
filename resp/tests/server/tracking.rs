//! Client tracking in each mode, with writes through another server.

use pollster::block_on;
use weft::Raw;
use weft_resp::Config;

use crate::common::{Client, Node};
use crate::pair::{both_ways, expect, pair, unread, write};

fn tracking_client(node: &Node, options: &str) -> Client {
    let mut client = node.client();
    client.run("HELLO 3");
    assert_eq!(client.run(&format!("CLIENT TRACKING ON {options}")), "+OK");
    client
}

fn invalidation(key: &str) -> String {
    format!(">2 $10 invalidate *1 ${} {key}", key.len())
}

#[test]
fn tracking_invalidates_a_read_key_once() {
    both_ways(|here, there| {
        let (mut reader, mut writer) = (tracking_client(here, ""), there.client());
        write(&mut writer, "HSET hash a 1");
        expect(&mut reader, &[("GET missing", "_"), ("HGET hash a", "$1 1")]);
        for command in ["SET unread 1", "SET missing 1", "SET missing 2", "HSET hash b 2"] {
            write(&mut writer, command);
        }
        assert_eq!(unread(&mut reader), ["missing", "hash"].map(invalidation));
        write(&mut writer, "FLUSHDB");
        assert_eq!(unread(&mut reader), [">2 $10 invalidate _"]);
    });
}

#[test]
fn tracking_follows_expiry_and_rust_peers() {
    both_ways(|here, there| {
        let mut reader = tracking_client(here, "");
        assert_eq!(reader.run("GET k"), "_");
        let replica = block_on(there.mesh.replicated::<Vec<u8>>("redis0", Raw).open()).unwrap();
        block_on(replica.set("k", &b"v".to_vec()).into_future()).unwrap();
        assert_eq!(reader.reply(), invalidation("k"));

        let mut listener = tracking_client(here, "BCAST PREFIX short");
        write(&mut there.client(), "SET short v PX 300");
        assert_eq!([listener.reply(), listener.reply()], ["short", "short"].map(invalidation));
        assert_eq!(listener.run("GET short"), "_");
    });
}

#[test]
fn tracking_modes_select_the_keys() {
    both_ways(|here, there| {
        let mut opt_in = tracking_client(here, "OPTIN");
        expect(&mut opt_in, &[("CLIENT CACHING YES", "+OK"), ("GET a", "_"), ("GET b", "_")]);
        let mut opt_out = tracking_client(here, "OPTOUT");
        expect(&mut opt_out, &[("CLIENT CACHING NO", "+OK"), ("GET a", "_"), ("GET b", "_")]);
        let mut broadcast = tracking_client(here, "BCAST PREFIX c PREFIX d");
        write(&mut there.client(), "MSET a 1 b 1 c1 1 d1 1 e 1");
        assert_eq!(unread(&mut opt_in), [invalidation("a")]);
        assert_eq!(unread(&mut opt_out), [invalidation("b")]);
        assert_eq!(unread(&mut broadcast), ["c1", "d1"].map(invalidation));
    });
}

#[test]
fn tracking_redirects_to_a_resp2_subscriber() {
    both_ways(|here, there| {
        let (mut receiver, mut reader) = (here.client(), here.client());
        let id = receiver.run("CLIENT ID")[1..].to_owned();
        receiver.run("SUBSCRIBE __redis__:invalidate");
        let enable = format!("CLIENT TRACKING ON REDIRECT {id}");
        expect(&mut reader, &[(&enable, "+OK"), ("GET k", "$-1")]);
        write(&mut there.client(), "SET k v");
        assert_eq!(unread(&mut receiver), ["*3 $7 message $20 __redis__:invalidate *1 $1 k"]);
    });
}

#[test]
fn noloop_omits_only_the_clients_own_writes() {
    both_ways(|here, there| {
        let mut client = tracking_client(here, "BCAST NOLOOP");
        // A follower delivers the invalidation anyway if the leader's reply is slow.
        let is_quiet = |_| client.run("SET k v") == "+OK" || client.reply() != "+OK";
        assert!((0..100).any(is_quiet));
        assert_eq!(unread(&mut client), [""; 0]);
        write(&mut there.client(), "SET k other");
        assert_eq!(unread(&mut client), [invalidation("k")]);
    });
}

#[test]
fn key_read_by_a_script_is_never_left_cached() {
    both_ways(|here, there| {
        let mut client = tracking_client(here, "");
        assert_eq!(client.run(r#"EVAL "return redis.call('GET', 'k')" 0"#), "_");
        write(&mut there.client(), "SET k v");
        assert_eq!(unread(&mut client), [invalidation("k")]);
    });
}

#[test]
fn full_tracking_table_invalidates_what_it_forgets() {
    let mut config = Config::default();
    config.max_tracked_keys = 10;
    let [leader, _follower] = pair(&config);
    let mut client = tracking_client(&leader, "");
    (0..50).for_each(|key| client.send(format!("GET {key}\r\n").as_bytes()).unwrap());
    let forgotten = unread(&mut client).iter().filter(|reply| reply.starts_with('>')).count();
    assert_eq!((forgotten, leader.server.stats().tracked_keys), (40, 10));
}
