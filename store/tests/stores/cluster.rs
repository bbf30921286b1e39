//! A Redis Cluster of three primaries on loopback.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, FromRedisValue, cmd};
use tokio::time::{sleep, timeout};
use weft_test_support::ports;
use weft_test_support::servers::Server;

/// The first and last hash slot of each primary.
const SLOTS: [(u16, u16); 3] = [(0, 5_460), (5_461, 10_922), (10_923, 16_383)];

/// How long the cluster may take to form on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running cluster. Dropping it kills the servers and removes their data.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    replicas: Vec<Node>,
}

impl Cluster {
    /// Starts the servers, and waits until each of them reports that all slots are served.
    pub(crate) async fn start() -> Self {
        let nodes = SLOTS.iter().map(|_| Node::start()).collect();
        let cluster = Self { nodes, replicas: Vec::new() };
        timeout(START_TIMEOUT, cluster.form()).await.expect("the cluster forms");
        cluster
    }

    /// Returns the URL of each primary.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(Node::url).collect()
    }

    /// Returns a connection to the primary that serves `key`.
    pub(crate) async fn primary_of(&self, key: &str) -> MultiplexedConnection {
        let slot: u16 = self.nodes[0].run(&format!("CLUSTER KEYSLOT {key}")).await;
        let index = SLOTS.iter().position(|&(_, last)| slot <= last).expect("a valid slot");
        self.nodes[index].connect().await
    }

    /// Adds a replica of the primary with `index`, and returns its URL once all nodes know it.
    pub(crate) async fn add_replica(&mut self, index: usize) -> String {
        let replica = Node::start();
        let joining = async {
            let id: String = replica.run("CLUSTER MYID").await;
            let primary: String = self.nodes[index].run("CLUSTER MYID").await;
            for node @ Node { port, bus_port, .. } in &self.nodes {
                replica.run::<()>(&format!("CLUSTER MEET 127.0.0.1 {port} {bus_port}")).await;
                node.until_contains("CLUSTER NODES", &id).await;
            }
            replica.until_contains("CLUSTER INFO", "cluster_state:ok").await;
            replica.run::<()>(&format!("CLUSTER REPLICATE {primary}")).await;
        };
        timeout(START_TIMEOUT, joining).await.expect("the replica joins");
        let url = replica.url();
        self.replicas.push(replica);
        url
    }

    async fn form(&self) {
        for (index, (node, (first, last))) in self.nodes.iter().zip(SLOTS).enumerate() {
            node.run::<()>(&format!("CLUSTER ADDSLOTSRANGE {first} {last}")).await;
            node.run::<()>(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1)).await;
        }
        // Introducing every pair is faster than waiting for gossip.
        for (index, node) in self.nodes.iter().enumerate() {
            for Node { port, bus_port, .. } in &self.nodes[..index] {
                node.run::<()>(&format!("CLUSTER MEET 127.0.0.1 {port} {bus_port}")).await;
            }
        }
        for node in &self.nodes {
            node.until_contains("CLUSTER INFO", "cluster_state:ok").await;
        }
    }
}

struct Node {
    port: u16,
    bus_port: u16,
    _server: Server,
}

impl Node {
    fn start() -> Self {
        let bus_port = ports::reserve().port();
        let server =
            Server::redis(&["--cluster-enabled", "yes", "--cluster-port", &bus_port.to_string()]);
        Self { port: server.addr().port(), bus_port, _server: server }
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    async fn connect(&self) -> MultiplexedConnection {
        let client = Client::open(self.url()).expect("a valid URL");
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(START_TIMEOUT))
            .set_response_timeout(Some(START_TIMEOUT));
        let connection = client.get_multiplexed_async_connection_with_config(&config).await;
        connection.expect("the node accepts connections")
    }

    async fn until_contains(&self, command: &str, text: &str) {
        while !self.run::<String>(command).await.contains(text) {
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs a command whose arguments are separated by spaces.
    async fn run<T: FromRedisValue>(&self, line: &str) -> T {
        let mut words = line.split(' ');
        let mut command = cmd(words.next().expect("a command"));
        command.arg(words.collect::<Vec<_>>());
        let reply = command.query_async(&mut self.connect().await).await;
        reply.unwrap_or_else(|error| panic!("{line}: {error}"))
    }
}

#[tokio::test]
async fn cluster_fixture_serves_keys_on_every_primary() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.urls().len(), 3);
    // These keys hash to one primary each.
    for key in ["b", "c", "a"] {
        let mut primary = cluster.primary_of(key).await;
        cmd("SET").arg(key).arg(1).exec_async(&mut primary).await.expect("the node owns the slot");
        assert_eq!(cmd("DBSIZE").query_async(&mut primary).await, Ok(1));
    }
}
