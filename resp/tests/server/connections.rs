//! Reading, writing and closing client connections.

use std::fmt::Write as _;

use pollster::block_on;
use weft_resp::{Config, Listen};
use weft_test_support::wait_until;

use crate::common::{Client, Node, TIMEOUT, peer};

/// Runs `test` with a client on TCP, and again with one on a Unix socket.
fn on_both_transports(test: impl Fn(Client)) {
    let dir = tempfile::tempdir().expect("create a directory");
    let unix = Listen::Unix(dir.path().join("socket"));
    let node = Node::start(peer("n0"), Config::default(), &[unix]);
    block_on(node.open());
    for addr in node.server.addrs() {
        assert_eq!(node.client().run("FLUSHALL"), "+OK");
        test(Client::connect(addr, TIMEOUT));
    }
}

#[test]
fn pipeline_longer_than_the_read_buffer_is_answered_in_order() {
    const COUNT: usize = 20_000;
    on_both_transports(|mut client| {
        client.send("INCR counter\r\n".repeat(COUNT).as_bytes()).unwrap();
        for count in 1..=COUNT {
            assert_eq!(client.reply(), format!(":{count}"));
        }
    });
}

#[test]
fn output_larger_than_the_socket_buffer_arrives_whole() {
    const COUNT: usize = 40;
    let value = (0..100_000).fold(String::new(), |mut text, n| {
        write!(text, "{n},").unwrap();
        text
    });
    let len = value.len();
    on_both_transports(|mut client| {
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n{value}\r\n");
        client.send((set + &"GET k\r\n".repeat(COUNT)).as_bytes()).unwrap();
        assert_eq!(client.reply(), "+OK");
        for _ in 0..COUNT {
            assert!(client.reply() == format!("${len} {value}"));
        }
        assert_eq!(client.run("PING"), "+PONG");
    });
}

#[test]
fn half_closed_client_receives_its_replies() {
    on_both_transports(|mut client| {
        client.send(b"SET k v\r\nGET k\r\n").unwrap();
        client.finish();
        assert_eq!(client.read_to_end(), "+OK\r\n$1\r\nv\r\n");
    });
}

#[test]
fn quit_closes_the_connection_after_its_reply() {
    on_both_transports(|mut client| {
        client.send(b"QUIT\r\nPING\r\n").unwrap();
        assert_eq!(client.read_to_end(), "+OK\r\n");
    });
}

#[test]
fn blocked_client_that_disconnects_takes_no_item() {
    let node = Node::single(Config::default());
    let (mut blocked, mut client) = (node.client(), node.client());
    assert_eq!(client.run("PING"), "+PONG");
    assert_eq!(blocked.run("PING\r\nBLPOP jobs 0"), "+PONG");
    drop(blocked);
    wait_until("the connection is gone", TIMEOUT, || node.server.stats().connections == 1);
    assert_eq!(client.run("RPUSH jobs a"), ":1");
    assert_eq!(client.run("LLEN jobs"), ":1");
}

#[test]
fn client_beyond_the_limit_is_refused_until_a_slot_is_free() {
    let mut config = Config::default();
    config.max_clients = 1;
    let node = Node::single(config);
    let mut first = node.client();
    assert_eq!(first.run("PING"), "+PONG");
    assert_eq!(node.client().read_to_end(), "-ERR max number of clients reached\r\n");
    drop(first);
    wait_until("the slot is free", TIMEOUT, || node.server.stats().connections == 0);
    assert_eq!(node.client().run("PING"), "+PONG");
    assert_eq!(node.server.stats().connections_rejected, 1);
}
