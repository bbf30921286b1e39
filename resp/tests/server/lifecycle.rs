//! Loading, statistics, leaving and stopping.

use std::net::TcpStream;
use std::pin::pin;
use std::task::{Context, Waker};

use pollster::block_on;
use weft_resp::{Config, Listen, Server, StartError};
use weft_test_support::wait_until;

use crate::common::{Client, Node, TIMEOUT, cluster, peer, wait_for_leader};

#[test]
fn commands_fail_with_loading_until_the_databases_are_open() {
    let node = Node::start(peer("n0"), Config::default(), &[]);
    let mut client = node.client();
    assert!(client.run("GET k").starts_with("-LOADING"));
    assert!(node.server.stats().is_loading);
    block_on(node.open());
    assert!(!node.server.stats().is_loading);
    assert_eq!(client.run("SET k v"), "+OK");
    block_on(node.open());
    assert_eq!(client.run("GET k"), "$1 v");
}

#[test]
fn second_server_on_a_mesh_is_refused() {
    let node = Node::single(Config::default());
    let result = Server::start(&node.mesh, Config::default(), Vec::new());
    assert!(matches!(result, Err(StartError::Mesh(_))), "{result:?}");
}

#[test]
fn stats_include_every_answered_command() {
    let node = Node::single(Config::default());
    let mut client = node.client();
    for count in 1..=100 {
        client.run("GET k");
        let stats = node.server.stats();
        assert_eq!((stats.commands, stats.connections), (count, 1));
    }
    drop(client);
    wait_until("the connection is gone", TIMEOUT, || node.server.stats().connections == 0);
}

#[test]
fn leave_closes_sockets_and_removes_the_socket_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let unix = [Listen::Unix(path.clone())];
    let node = Node::start(peer("n0"), Config::default(), &unix);
    block_on(node.open());
    let mut client = Client::connect(&unix[0], TIMEOUT);
    assert_eq!(client.run("SET k v"), "+OK");
    assert!(node.server.is_running());
    block_on(node.server.leave());
    assert!(!node.server.is_running() && !path.exists());
    assert_eq!(client.read_to_end(), "");
    assert!(TcpStream::connect(node.addr()).is_err());
}

#[test]
fn drop_disconnects_clients() {
    let node = Node::single(Config::default());
    let mut client = node.client();
    assert_eq!(client.run("PING"), "+PONG");
    drop(node.server);
    assert_eq!(client.read_to_end(), "");
}

#[test]
fn leave_hands_leadership_and_data_over() {
    let mut nodes = cluster(2, &Config::default());
    let leader = nodes.remove(wait_for_leader(&nodes));
    let mut client = nodes[0].client();
    assert_eq!(client.run("INCR n"), ":1");
    assert_eq!(leader.client().run("INCR n"), ":2");
    block_on(leader.server.leave());
    assert_eq!(client.run("INCR n"), ":3");
    assert!(nodes[0].server.stats().is_leader);
}

#[test]
fn leave_accepts_connections_while_a_consumer_has_an_item() {
    let node = Node::single(Config::default());
    let mut consumer = node.client();
    assert_eq!(consumer.run("RPUSH jobs first"), ":1");
    assert!(consumer.run("BLPOP jobs 0").ends_with("first"));
    // The first poll makes the request, which the server has seen by the second `PING`.
    let mut leave = pin!(node.server.leave());
    assert!(leave.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    (0..2).for_each(|_| assert_eq!(consumer.run("PING"), "+PONG"));
    assert_eq!(node.client().run("SADD unacked first"), ":1");
    drop(consumer);
    block_on(leave);
    assert!(TcpStream::connect(node.addr()).is_err());
}
