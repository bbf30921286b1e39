//! How the databases are stored: the format, size limits, eviction and the removal of elements.

use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use pollster::block_on;
use weft::{Mesh, Raw, Replicated};
use weft_resp::{Config, DATABASES, Eviction};
use weft_test_support::wait_until;

use crate::common::{Node, TIMEOUT, wait_for_leader};
use crate::pair::{both_ways, expect, pair, write};

fn replica(node: &Node) -> Replicated<Vec<u8>> {
    block_on(node.mesh.replicated("redis0", Raw).open()).expect("the namespace is open")
}

#[test]
fn snapshot_of_format_1_opens_with_every_type() {
    check_fixture(&fixture("redis0-v1.held"), &[("DBSIZE", ":6")]);
}

#[test]
fn snapshot_of_format_2_opens_with_every_type() {
    check_fixture(&fixture("redis0-v2.held"), &[("DBSIZE", ":6")]);
}

#[test]
fn snapshot_of_format_3_opens_with_streams_and_large_values() {
    let (packed, file) = (
        std::fs::File::open(fixture("redis0-v3.held.zst")).unwrap(),
        tempfile::NamedTempFile::new().unwrap(),
    );
    zstd::stream::copy_decode(packed, &file).unwrap();
    check_fixture(
        file.path(),
        &[
            ("DBSIZE", ":9"),
            ("XRANGE stream - +", "*2 *2 $3 1-1 *2 $1 a $1 1 *2 $3 1-2 *2 $1 b $1 2"),
            ("XPENDING stream g", "*4 :1 $3 1-1 $3 1-1 *1 *2 $3 ann $1 1"),
            (
                "XREADGROUP GROUP g bob STREAMS stream >",
                "*1 *2 $6 stream *1 *2 $3 1-2 *2 $1 b $1 2",
            ),
            ("XADD stream 2-* d 4", "$3 2-1"),
            ("GETRANGE large 1016576 -1", "$1 x"),
            (&format!("HGET long {}", "m".repeat(32_000)), "$1 v"),
        ],
    );
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

#[expect(clippy::unwrap_used, reason = "a test")]
fn check_fixture(fixture: &Path, further_cases: &[(&str, &str)]) {
    // A snapshot opens only in the cluster that wrote it.
    let mesh = Mesh::builder("test").bind(([127, 0, 0, 1], 0).into());
    let node = Node::start(mesh, Config::default(), &[]);
    let open = async |index| {
        let builder = node.mesh.replicated(&format!("redis{index}"), Raw);
        if index == 0 { builder.restore(fixture) } else { builder }.open().await.unwrap()
    };
    let databases = block_on(join_all((0..DATABASES).map(open)));
    assert!(block_on(node.server.open(databases.try_into().unwrap())));
    wait_for_leader(std::slice::from_ref(&node));
    expect(&mut node.client(), further_cases);
    expect(
        &mut node.client(),
        &[
            ("GET string", "$5 plain"),
            ("EXPIRETIME expiring", ":32503680000"),
            ("HMGET hash a b", "*2 $1 1 $1 2"),
            ("HLEN hash", ":2"),
            ("SMISMEMBER set a b c", "*3 :1 :1 :0"),
            ("LRANGE list 0 -1", "*3 $1 a $1 b $1 c"),
            ("EXPIRETIME list", ":32503680000"),
            ("ZRANGE zset 0 -1 WITHSCORES", "*4 $1 a $4 -1.5 $1 b $1 2"),
        ],
    );
}

#[test]
fn rust_peer_sees_strings_but_no_collections() {
    both_ways(|here, there| {
        write(&mut here.client(), "SET string v EX 100");
        write(&mut here.client(), "HSET hash a 1");
        let replica = replica(there);
        assert_eq!(replica.get("string").unwrap(), Some(b"v".to_vec()));
        assert!(replica.get("hash").is_err());
        assert_eq!(replica.scan("").map(|(key, _)| key).collect::<Vec<_>>(), [b"string"]);
    });
}

#[test]
fn elements_are_removed_with_their_key() {
    both_ways(|here, there| {
        let mut client = here.client();
        for removal in ["DEL k", "SET k v PX 1", "PEXPIRE k 20", "SPOP k 5", "SINTERSTORE k none"] {
            write(&mut client, "SADD old a b c");
            write(&mut client, "RENAME old k");
            assert_eq!(there.client().run("SCARD k"), ":3");
            write(&mut client, removal);
            for node in [here, there] {
                let is_empty = || replica(node).is_empty() && node.server.stats().used_bytes == 0;
                wait_until(removal, TIMEOUT, is_empty);
            }
        }
    });
}

#[test]
fn largest_value_replicates_and_a_larger_one_is_refused() {
    both_ways(|here, there| {
        let mut client = here.client();
        write(&mut client, "SETRANGE k 33554431 x");
        write(&mut client, "EXPIRE k 100");
        assert!(client.run("APPEND k x").contains("exceeds the maximum allowed size of 33554432"));
        let long_key = format!("SET {} v", "k".repeat(32_001));
        assert!(client.run(&long_key).starts_with("-ERR key of 32001 bytes exceeds"));
        expect(&mut there.client(), &[("STRLEN k", ":33554432"), ("PERSIST k", ":1")]);
    });
}

#[test]
fn full_memory_refuses_growth_or_evicts_by_policy() {
    let mut config = Config::default();
    (config.max_memory, config.eviction) = (Some(20_000), Eviction::NoEviction);
    let [leader, follower] = pair(&config);
    let (mut admin, mut client) = (leader.client(), follower.client());
    let mut set = |key: &str, options| client.run(&format!("SET {key} {:0800} {options}", 0));
    let accepted = (0..100).take_while(|key| set(&format!("kept{key}"), "") == "+OK").count();
    assert_eq!(accepted, 21);

    assert_eq!(admin.run("CONFIG SET maxmemory-policy volatile-lru"), "+OK");
    assert!(set("more", "").starts_with("-OOM"), "no key has a deadline");
    assert_eq!(admin.run("DEL kept0 kept1 kept2 kept3 kept4"), ":5");
    assert!((0..100).all(|key| set(&format!("volatile{key}"), "EX 1000") == "+OK"));
    assert!(admin.run("KEYS kept*").starts_with("*16 "));

    assert_eq!(admin.run("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    assert!((0..100).all(|key| set(&format!("any{key}"), "") == "+OK"));
    write(&mut client, "PING");
    assert!(follower.server.stats().used_bytes < 21_000);
    assert_eq!(client.run("DBSIZE"), admin.run("DBSIZE"));
}
