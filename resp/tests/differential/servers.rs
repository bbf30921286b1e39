//! Starts a reference server and two Weft agents on loopback.

use std::net::SocketAddr;

use tempfile::TempDir;
use weft_resp::Config;
use weft_test_support::servers::Server;

use crate::client::Client;
use crate::common::{Node, cluster, wait_for_leader};
use crate::reference::Reference;

/// Every keyspace event that Weft emits.
const EVENTS: &str = "KEAn";

/// The servers stop when this is dropped.
pub(crate) struct Servers {
    pub(crate) reference: Reference,
    pub(crate) redis: SocketAddr,
    pub(crate) leader: SocketAddr,
    pub(crate) follower: SocketAddr,
    _redis: Server,
    _nodes: Vec<Node>,
    _voter_directory: Option<TempDir>,
}

impl Servers {
    pub(crate) fn start(reference: Reference) -> Self {
        let mut config = Config::default();
        config.keyspace_events = EVENTS.parse().expect("valid event classes");
        Self::beside(reference, cluster(2, &config), None)
    }

    /// Starts agents whose database 0 is strong. One of them is the only voter.
    #[cfg(feature = "strong")]
    pub(crate) fn start_strong(reference: Reference) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut config = Config::default();
        config.strong_databases[0] = true;
        let nodes = crate::common::cluster_with(2, &config, |index, peer| match index {
            0 => peer.voters(["n0"]).strong_dir(directory.path().join("voter")),
            _ => peer,
        });
        for node in &nodes {
            weft_test_support::wait_until("the group serves", crate::common::TIMEOUT, || {
                let reply = Client::connect(node.addr()).and_then(|mut it| it.call(&["FLUSHDB"]));
                reply.is_ok_and(|reply| reply.is("+OK"))
            });
        }
        Self::beside(reference, nodes, Some(directory))
    }

    /// Starts Redis.
    fn beside(reference: Reference, nodes: Vec<Node>, voter_directory: Option<TempDir>) -> Self {
        let leader = wait_for_leader(&nodes);
        // Blocking commands time out on the next tick, which `--hz` brings forward.
        let server = Server::start(
            reference.program(),
            &[
                "--bind",
                "127.0.0.1",
                "--port",
                "{port}",
                "--save",
                "",
                "--notify-keyspace-events",
                EVENTS,
                "--hz",
                "500",
                "--sanitize-dump-payload",
                "yes",
            ],
        );
        let redis = server.addr();
        let info = Client::connect(redis).and_then(|mut client| client.call(&["INFO", "server"]));
        let info = info.expect("a reply to INFO").text();
        assert!(info.contains(reference.version()), "expected {}:\n{info}", reference.version());
        Self {
            reference,
            redis,
            leader: nodes[leader].addr(),
            follower: nodes[1 - leader].addr(),
            _redis: server,
            _nodes: nodes,
            _voter_directory: voter_directory,
        }
    }
}
