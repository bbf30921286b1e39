//! Starts `redis-server` and two Weft agents on loopback.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use weft_resp::Config;
use weft_test_support::{ports, wait_until};

use crate::client::Client;
use crate::common::{Node, TIMEOUT, cluster, wait_for_leader};

/// Every keyspace event that Weft emits.
const EVENTS: &str = "KEAn";

/// The servers stop when this is dropped.
pub(crate) struct Servers {
    pub(crate) redis: SocketAddr,
    pub(crate) leader: SocketAddr,
    pub(crate) follower: SocketAddr,
    process: Child,
    _nodes: Vec<Node>,
    _directory: TempDir,
}

impl Servers {
    pub(crate) fn start() -> Self {
        let mut config = Config::default();
        config.keyspace_events = EVENTS.parse().expect("valid event classes");
        Self::beside(cluster(2, &config), tempfile::tempdir().expect("a temporary directory"))
    }

    /// Starts agents whose database 0 is strong. One of them is the only voter.
    #[cfg(feature = "strong")]
    pub(crate) fn start_strong() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut config = Config::default();
        config.strong_databases[0] = true;
        let nodes = crate::common::cluster_with(2, &config, |index, peer| match index {
            0 => peer.voters(["n0"]).strong_dir(directory.path().join("voter")),
            _ => peer,
        });
        for node in &nodes {
            wait_until("the group serves", TIMEOUT, || {
                let reply = Client::connect(node.addr()).and_then(|mut it| it.call(&["FLUSHDB"]));
                reply.is_ok_and(|reply| reply.is("+OK"))
            });
        }
        Self::beside(nodes, directory)
    }

    /// Starts Redis in `directory`.
    fn beside(nodes: Vec<Node>, directory: TempDir) -> Self {
        let leader = wait_for_leader(&nodes);
        let redis = ports::reserve();
        let process = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--port", &redis.port().to_string(), "--save", ""])
            .args(["--notify-keyspace-events", EVENTS])
            // Blocking commands time out on the next tick.
            .args(["--hz", "500"])
            // SORT ALPHA follows the locale; Weft compares bytes.
            .env("LC_ALL", "C")
            .current_dir(directory.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("cannot run redis-server; scripts/install-tools.sh installs it");
        let servers = Self {
            redis,
            leader: nodes[leader].addr(),
            follower: nodes[1 - leader].addr(),
            process,
            _nodes: nodes,
            _directory: directory,
        };
        wait_until("redis-server accepts clients", TIMEOUT, || Client::connect(redis).is_ok());
        let info = Client::connect(redis).and_then(|mut client| client.call(&["INFO", "server"]));
        let info = info.expect("a reply to INFO").text();
        assert!(info.contains("redis_version:7.0."), "this test needs Redis 7.0, not:\n{info}");
        servers
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
