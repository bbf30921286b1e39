//! In-process servers on loopback meshes, and a minimal blocking client.
//!
//! Opening the databases of a new mesh takes a few seconds, so start one cluster per test.

mod client;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use pollster::block_on;
use weft::{Mesh, MeshBuilder, Raw};
use weft_resp::{Config, DATABASES, Listen, Listener, Server};
use weft_test_support::wait_until;

pub use self::client::Client;

/// Time allowed for any condition, on a machine that is busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A mesh peer with a server on a free loopback port.
pub struct Node {
    /// The server. It is dropped before the mesh.
    pub server: Server,
    /// The peer.
    pub mesh: Mesh,
}

impl Node {
    /// Starts a server that has not loaded its databases. It also listens on `more`.
    pub fn start(mesh: MeshBuilder, config: Config, more: &[Listen]) -> Self {
        let mesh = block_on(mesh.start()).expect("start the mesh");
        let tcp = Listen::Tcp(([127, 0, 0, 1], 0).into());
        let listeners = [tcp].iter().chain(more).map(Listener::bind).collect::<Result<_, _>>();
        let server = Server::start(&mesh, config, listeners.expect("bind"));
        Self { server: server.expect("start the server"), mesh }
    }

    /// Starts the only server of a new mesh, and waits until it leads.
    pub fn single(config: Config) -> Self {
        let node = Self::start(peer("n0"), config, &[]);
        block_on(node.open());
        wait_for_leader(std::slice::from_ref(&node));
        node
    }

    /// Opens the namespaces `redis0` to `redis15`, and waits until the server has loaded them.
    pub async fn open(&self) {
        let open = async |index| {
            let replica = self.mesh.replicated(&format!("redis{index}"), Raw).open().await;
            replica.expect("open the namespace")
        };
        let databases = join_all((0..DATABASES).map(open)).await;
        assert!(self.server.open(databases.try_into().expect("one replica per database")).await);
    }

    /// Returns the server's TCP address.
    pub fn addr(&self) -> SocketAddr {
        match self.server.addrs() {
            [Listen::Tcp(addr), ..] => *addr,
            other => panic!("the first address is not TCP: {other:?}"),
        }
    }

    /// Opens a connection.
    pub fn client(&self) -> Client {
        Client::connect(&self.server.addrs()[0], TIMEOUT)
    }
}

/// Returns a builder for a peer on a free loopback port.
pub fn peer(name: &str) -> MeshBuilder {
    // Peers keep contacting the ports of stopped members, which another test may have been given
    // since. A cluster name per test thread keeps the meshes apart.
    let cluster = format!("resp-{}-{:?}", std::process::id(), std::thread::current().id());
    Mesh::builder(cluster).name(name).bind(([127, 0, 0, 1], 0).into())
}

/// Starts `count` servers named `n0`, `n1` and so on, and waits until they agree on a leader.
pub fn cluster(count: usize, config: &Config) -> Vec<Node> {
    cluster_with(count, config, |_, builder| builder)
}

/// Like [`cluster`], but passes the index and the builder of each peer to `configure`.
pub fn cluster_with(
    count: usize,
    config: &Config,
    configure: impl Fn(usize, MeshBuilder) -> MeshBuilder,
) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for index in 0..count {
        let seed = nodes.first().map(|seed| seed.mesh.status().addr.to_string());
        let builder = configure(index, peer(&format!("n{index}")).seeds(seed));
        nodes.push(Node::start(builder, config.clone(), &[]));
    }
    block_on(join_all(nodes.iter().map(Node::open)));
    wait_for_leader(&nodes);
    nodes
}

/// Waits until all of `nodes` know each other and follow one of them. Returns the leader's index.
pub fn wait_for_leader(nodes: &[Node]) -> usize {
    let leader = || {
        let stats: Vec<_> = nodes.iter().map(|node| node.server.stats()).collect();
        let index = stats.iter().position(|stats| stats.is_leader)?;
        let name = Some(nodes[index].mesh.name());
        let agree = stats.iter().all(|s| s.agents == nodes.len() && s.leader.as_deref() == name);
        agree.then_some(index)
    };
    let mut found = None;
    wait_until("the servers agree on a leader", TIMEOUT, || {
        found = leader();
        found.is_some()
    });
    found.expect("the wait has succeeded")
}
